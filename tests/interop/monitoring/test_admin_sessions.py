"""The admin API for sessions, and for a node's kind and history."""

import base64
import json

import pytest
import servers
import wire
from admin_client import get_json, request, session_id, token, wait_for_audit, wait_until_ready, with_admin_port
from sessions import end, kazoo_client

pytestmark = pytest.mark.falconer_only("ZooKeeper has no such API")


@pytest.fixture
def ensemble(request, tmp_path):
    """Three servers with the default whitelist, which do not know each other's client ports."""
    settings = {**servers.QUICK, "maxSessionTimeout": 60_000, "4lw.commands.whitelist": "srvr", **getattr(request, "param", {})}
    ensemble = servers.Ensemble(3, settings)
    for number, server in enumerate(ensemble.servers):
        server.settings.update({"admin.serverPort": servers.free_port(), "audit.enable": "true", "audit.file": tmp_path / f"{number}.log"})
    try:
        yield ensemble.start()
    finally:
        ensemble.remove()


def end_session(server, session):
    return request(server, "DELETE", f"/api/sessions?id={session}", token(server)).status


def test_an_operator_ends_a_session_of_any_server(ensemble, tmp_path):
    first = wait_until_ready(ensemble.servers[0])
    bystander = wire.open_session(first.port)
    for server in ensemble.servers:
        client = kazoo_client(server)
        client.create("/lock", ephemeral=True)
        session = f"0x{client.client_id[0]:x}"
        assert request(first, "DELETE", f"/api/sessions?id={session}").status == 401
        assert end_session(first, session) == 200
        assert bystander.exists("/lock") is None
        wire.eventually(lambda client=client: "LOST" in client.states)
        wait_for_audit(tmp_path / "0.log", user="token", operation="closeSession", closed_session=session, result="success")
        assert end_session(first, session) == 404
        end(client)
    assert [end_session(first, text) for text in ("", "17", "0x", "0xg", "0x" + "f" * 17)] == [400] * 5


@pytest.mark.parametrize("ensemble", [{"localSessionsEnabled": "true"}], indirect=True)
def test_a_local_session_is_ended_by_its_own_server(ensemble):
    own, other = (wait_until_ready(server) for server in ensemble.servers[:2])
    client = wire.open_session(own.port)
    assert [end_session(server, session_id(client)) for server in (other, own)] == [409, 200]
    assert client.is_closed()


def test_disconnected_sessions_are_listed_and_unknown_is_not_disconnected(ensemble):
    leader = wait_until_ready(ensemble.leader())
    follower = next(server for server in ensemble.servers if server is not leader)
    gone, connected = (wire.open_session(follower.port, timeout_ms=60_000) for _ in range(2))
    gone.create("/gone", flags=wire.EPHEMERAL)
    connected.create("/connected", flags=wire.EPHEMERAL)
    gone.close()

    def states():
        return {entry["id"]: (entry["state"], entry["paths"]) for entry in get_json(leader, "/api/sessions")["disconnected"]}

    wire.eventually(lambda: states() == {session_id(gone): ("disconnected", ["/gone"])})
    assert [entry["id"] for entry in get_json(leader, "/api/sessions")["sessions"]] == [session_id(connected)]
    assert end_session(leader, session_id(gone)) == 200
    follower.kill()
    assert states() == {session_id(connected): ("unknown", ["/connected"])}
    assert end_session(leader, session_id(connected)) == 200
    assert states() == {}


def test_a_nodes_kind_and_history(make_server):
    server = wait_until_ready(make_server(with_admin_port(extendedTypesEnabled="true")).start())
    client = wire.open_session(server.port)
    client.auth("digest", b"ann:pw")
    client.create("/a")
    client.create("/a/n", b"one", flags=wire.EPHEMERAL)
    client.ok(wire.CREATE_CONTAINER, wire.create_record("/container", flags=wire.CONTAINER))
    client.ok(wire.CREATE_TTL, wire.ttl_record("/ttl", 600_000))
    nodes = [get_json(server, f"/api/node?path={path}") for path in ("/a", "/a/n", "/container", "/ttl")]
    kinds = [(node["kind"], node["ttl_ms"]) for node in nodes]
    assert kinds == [("persistent", None), ("ephemeral", None), ("container", None), ("ttl", 600_000)]

    client.multi((wire.SET_DATA, wire.set_data_record("/a/n", b"\xfftwo")), (wire.CREATE, wire.create_record("/a/n2")))
    client.set_data("/a/n", bytes(100_000))
    client.ok(wire.CLOSE_SESSION)
    operator = token(server)
    acl = [{"scheme": "digest", "id": "last, first:aGFzaA==", "perms": 31}]
    assert request(server, "POST", "/api/node?path=/a/n", operator, b"").status == 201
    assert request(server, "PUT", "/api/acl?path=/a/n", operator, json.dumps(acl)).status == 200
    assert get_json(server, "/api/node?path=/a/n", operator)["acl"] == acl
    assert request(server, "DELETE", "/api/node?path=/a&below=true", operator).status == 200

    history = get_json(server, "/api/node/history?path=/a/n", operator)
    changes = history["changes"][::-1]
    assert 0 <= changes[0]["time_ms"] - history["since_ms"] < 60_000
    names = [change["change"] for change in changes]
    assert names == ["create", "set_data", "set_data", "session_ended", "create", "set_acl", "delete_ancestor"]
    assert changes[3]["cause"] == "closed"
    values = [(change["data"] and base64.b64decode(change["data"]), change["data_length"]) for change in changes[:3]]
    assert values == [(b"one", 3), (b"\xfftwo", 4), (None, 100_000)]
    assert (changes[0]["user"], changes[0]["address"], changes[0]["session"]) == ("digest:ann", "127.0.0.1", session_id(client))
    assert request(server, "GET", "/api/node/history?path=a", operator).status == 400
    assert (changes[0]["acl"], "is_uncertain" in changes[-1]) == (["world:anyone:cdrwa"], False)
    assert get_json(server, "/api/node/history?path=/a/never", operator)["changes"] == []


def test_history_does_not_claim_a_node_that_the_log_does_not_show(make_server):
    server = wait_until_ready(make_server(with_admin_port()).start())
    operator = token(server)
    assert request(server, "POST", "/api/node?path=/a", operator, b"").status == 201
    snapshot = request(server, "GET", "/commands/snapshot", operator).body
    assert request(server, "POST", "/commands/restore", operator, snapshot).status == 200
    assert request(server, "DELETE", "/api/node?path=/a&below=true", operator).status == 200
    latest = get_json(server, "/api/node/history?path=/a/n", operator)["changes"][0]
    assert (latest["change"], latest["is_uncertain"]) == ("delete_ancestor", True)
