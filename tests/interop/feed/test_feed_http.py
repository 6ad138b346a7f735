"""`GET /api/feed`: its events, resumption, permissions and limits."""

import json
import subprocess
from contextlib import ExitStack, closing

import pytest
import servers
import wire
from admin_client import get_json, request, token, wait_until_ready, with_admin_port
from feed_stream import Stream

pytestmark = pytest.mark.falconer_only("ZooKeeper has no change feed")


@pytest.fixture
def served(make_server):
    server = wait_until_ready(make_server(with_admin_port()).start())
    return server, wire.open_session(server.port, timeout_ms=10_000)


def test_a_snapshot_is_followed_by_every_change_across_a_restart(served):
    server, client = served
    client.create("/app", b"\xff\n\n")
    client.create("/app/null", None)
    stream = Stream(server, "path=/app&from=snapshot")
    assert stream.snapshot() == [("existing", "/app", b"\xff\n\n"), ("existing", "/app/null", None)]
    client.create("/application")
    stat = client.set_data("/app", b"one")
    name, group = stream.next()
    assert (name, group["zxid"], group["time_ms"]) == ("changes", hex(stat.mzxid), stat.mtime)
    assert group["changes"][0]["stat"] == get_json(server, "/api/node?path=/app")["stat"]

    create, delete = (wire.CREATE, wire.create_record("/app/new", b"two")), (wire.DELETE, wire.path_version("/app/null"))
    client.ok(wire.MULTI, wire.multi_record(create, delete))
    server.kill()
    client = wire.open_session(wait_until_ready(server.start()).port)
    client.set_data("/app/new", b"three")
    resumed = Stream(server, "path=/app&from=snapshot", {"Last-Event-ID": stream.last_id})
    assert resumed.changes() == [("created", "/app/new", b"two"), ("deleted", "/app/null", None)]
    assert resumed.changes() == [("data_changed", "/app/new", b"three")]

    single = Stream(server, f"path=/app&recursive=false&from={stat.mzxid}")
    client.set_data("/app", b"four")
    assert single.changes() == [("data_changed", "/app", b"four")]


def test_progress_advances_an_idle_consumer(served):
    server, client = served
    stream = Stream(server, "path=/absent")
    assert stream.event()[0] == "progress"
    zxid = client.set_data("/", b"").mzxid
    while int((event := stream.event())[1]["zxid"], 16) < zxid:
        assert event[0] == "progress"
    assert event[0] == "progress" and f"-{int(event[1]['zxid'], 16):x}-" in stream.last_id


def test_an_invalid_or_foreign_start_is_an_error(served, make_server):
    server, _ = served
    for query in ("", "path=app", "path=/a/", "path=/&from=yesterday", "path=/&recursive=1", "path=/" + "x" * 4096):
        assert request(server, "GET", f"/api/feed?{query}").status == 400, query
    assert request(server, "GET", "/api/feed?path=/", {"Last-Event-ID": "7"}).status == 400
    foreign = Stream(wait_until_ready(make_server(with_admin_port()).start()), "path=/")
    foreign.event()
    response = request(server, "GET", "/api/feed?path=/", {"Last-Event-ID": foreign.last_id})
    assert (response.status, json.loads(response.body)["reason"]) == (410, "other_ensemble")


def test_a_position_from_before_a_restore_is_an_error(served):
    server, _ = served
    stream = Stream(server, "path=/")
    stream.event()
    backup = request(server, "GET", "/commands/snapshot", token(server)).body
    assert request(server, "POST", "/commands/restore", token(server), backup).status == 200
    assert b"event: changes" not in stream.response.read()
    response = request(server, "GET", "/api/feed?path=/", {"Last-Event-ID": stream.last_id})
    assert (response.status, json.loads(response.body)["reason"]) == (410, "restored")


def test_a_zxid_that_an_offline_restore_discarded_is_an_error(served, make_server, tmp_path):
    server, client = served
    kept = client.set_data("/", b"kept").mzxid
    (tmp_path / "backup").write_bytes(request(server, "GET", "/commands/snapshot", token(server)).body)
    discarded = client.set_data("/", b"discarded").mzxid
    restored = make_server(with_admin_port())
    subprocess.run([servers.BINARY, "restore", tmp_path / "backup", "--data-dir", restored.data_dir], check=True, timeout=30)
    assert wire.open_session(wait_until_ready(restored.start()).port).set_data("/", b"new").mzxid > discarded > kept
    response = request(restored, "GET", f"/api/feed?path=/&from={discarded}")
    assert response.status == 410
    assert json.loads(response.body)["reason"] in ("not_in_history", "too_old")


def test_an_anonymous_consumer_sees_only_world_readable_nodes(served):
    server, client = served
    local = [(31, "ip", "127.0.0.1")]
    client.create("/app")
    client.create("/app/old", b"secret", acl=local)
    assert request(server, "GET", "/api/feed?path=/app/old").status == 403
    anonymous, operator = (Stream(server, "path=/app&from=snapshot", headers) for headers in ({}, token(server)))
    assert [path for _, path, _ in anonymous.snapshot()] == ["/app"]
    assert [path for _, path, _ in operator.snapshot()] == ["/app", "/app/old"]
    client.create("/app/new", b"secret", acl=local)
    client.delete("/app/old")
    client.ok(wire.SET_ACL, wire.set_acl_record("/app", local))
    assert anonymous.changes() == [("revoked", "/app", None)]
    assert [operator.changes()[0][0] for _ in range(3)] == ["created", "deleted", "acl_changed"]


def test_stalled_consumers_are_limited_and_delay_no_other_request(served):
    server, client = served
    client.create("/app")
    with ExitStack() as stack:
        streams = [stack.enter_context(closing(Stream(server, "path=/app"))) for _ in range(32)]
        assert request(server, "GET", "/api/feed?path=/app").status == 429
        values = [bytes([number]) * 50_000 for number in range(4)]
        for value in values:
            client.set_data("/app", value)
        for _ in range(200):
            stack.enter_context(wire.connect(server.settings["admin.serverPort"]))
        assert [request(server, "GET", path).status for path in ("/livez", "/readyz", "/metrics", "/api/node?path=/app")] == [200] * 4
        assert [streams[0].changes()[0][2] for _ in values] == values
    # The sessions of consumers that have disconnected are closed, without waiting for their timeout.
    wire.eventually(lambda: "zk_global_sessions\t1\n" in servers.four_letters(server.port, b"mntr"), within_s=8)
    assert request(server, "GET", "/api/feed?path=/app").status == 200


def test_a_consumer_that_falls_far_behind_misses_nothing(served):
    server, client = served
    client.create("/app")
    stream = Stream(server, "path=/app")
    values = [bytes([number]) * 500_000 for number in range(20)]
    for value in values:
        client.set_data("/app", value)
    assert all(stream.changes()[0][2] == value for value in values)


def test_consumers_count_against_the_connection_limit(make_server):
    server = wait_until_ready(make_server(with_admin_port(maxClientCnxns=2)).start())
    with closing(Stream(server, "path=/")), closing(Stream(server, "path=/")):
        assert request(server, "GET", "/api/feed?path=/").status == 503
        assert request(server, "GET", "/readyz").status == 200
