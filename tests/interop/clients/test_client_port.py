"""Oversized multis, the `ensemble` scheme without names, read-only sessions after a loss of quorum, and the session share of an address."""

import socket

import pytest
import servers
import wire
from command_line import connected
from kazoo.exceptions import BadArgumentsError, ConnectionLoss, RolledBackError, RuntimeInconsistency
from wire import create_record, multi_record, path_watch

NOT_READ_ONLY = -119
keeps_the_connection = pytest.mark.falconer_only("ZooKeeper closes the connection")


def commit_creates(client, parent, sizes):
    multi = client.transaction()
    for number, size in enumerate(sizes):
        multi.create(f"{parent}/{number}", bytes(size))
    return multi.commit()


@keeps_the_connection
def test_a_multi_is_executed_if_each_operation_fits(server, base):
    with connected(server.hosts) as client:
        results = commit_creates(client, base, [600_000, 1_100_000, 1])
        assert [type(result) for result in results] == [RolledBackError, BadArgumentsError, RuntimeInconsistency]
        assert commit_creates(client, base, [1000] * 1700) == [f"{base}/{number}" for number in range(1700)]


@pytest.mark.parametrize("count", [9, 20])
def test_a_multi_above_the_limit_on_transactions_closes_the_connection(server, client, base, count):
    with connected(server.hosts) as kazoo, pytest.raises(ConnectionLoss):
        commit_creates(kazoo, base, [1_000_000] * count)
    assert client.children(base)[0] == []


@pytest.mark.falconer_only("ZooKeeper does not limit responses")
def test_a_multi_read_is_answered_whole_or_closes_the_connection(client, base):
    client.set_data(base, bytes(1_000_000))
    read = (wire.GET_DATA, path_watch(base))
    assert len(client.ok(wire.MULTI_READ, multi_record(*[read] * 12)).data) > 12_000_000
    client.send(wire.MULTI_READ, multi_record(*[read] * 40))
    assert client.is_closed()


@keeps_the_connection
def test_oversized_multis_are_answered_in_request_order(connect):
    client = connect()
    long_path = "/" + "x" * 600_000
    client.send(wire.CREATE, create_record("/before-oversized", flags=wire.EPHEMERAL), xid=1)
    client.send(wire.MULTI, multi_record((wire.CREATE, create_record(long_path * 2))), xid=2)
    client.send(wire.MULTI_READ, multi_record(*[(wire.GET_DATA, path_watch(long_path))] * 2), xid=3)
    client.send(wire.MULTI, bytes(wire.FRAME_MAX), xid=4)
    client.send(wire.EXISTS, path_watch("/before-oversized"), xid=5)
    replies = [client.receive_reply() for _ in range(5)]
    assert [(reply.xid, reply.err) for reply in replies] == [(1, 0), (2, 0), (3, 0), (4, wire.BAD_ARGUMENTS), (5, 0)]
    assert [result[1] for result in wire.multi_results(replies[1].body)] == [wire.BAD_ARGUMENTS]
    assert [result[1] for result in wire.multi_results(replies[2].body)] == [wire.NO_NODE] * 2


def test_the_ensemble_scheme_without_names_admits_every_client(make_server):
    provider = "org.apache.zookeeper.server.auth.EnsembleAuthenticationProvider"
    server = make_server({**servers.QUICK, "authProvider.1": provider}).start()
    client = wire.open_session(server.port)
    assert client.code(wire.AUTH, wire.auth_record("ensemble", b"any name")) == wire.OK
    assert client.exists("/")
    assert "zk_ensemble_auth_skip\t1\n" in servers.four_letters(server.port, b"mntr")


@pytest.mark.falconer_only("ZooKeeper does not limit sessions")
def test_one_address_gets_half_of_the_sessions(make_server):
    server = make_server()
    server.config = server.home / "falconer.toml"
    server.config.write_text("[limits]\nsessions_max = 20\n")
    server.flags = ["--shards", "1", "--client-port", str(server.port), "--data-dir", str(server.data_dir)]
    server.start()
    for _ in range(10):
        wire.open_session(server.port).close()
    with pytest.raises(wire.Closed):
        wire.open_session(server.port)
    with socket.create_connection(("127.0.0.1", server.port), timeout=10, source_address=("127.0.0.2", 0)) as other:
        other.sendall(wire.buffer(wire.Connection.handshake_record()))
        assert other.recv(100)


@pytest.mark.falconer_only("ZooKeeper waits two seconds, and closes all connections")
@pytest.mark.parametrize("survivor_leads", [True, False])
def test_a_server_without_a_quorum_grants_read_only_sessions_at_once(survivor_leads):
    ensemble = servers.Ensemble(3, {**servers.QUICK, "readonlymode.enabled": "true"})
    try:
        leader = ensemble.start().leader()
        survivor = leader if survivor_leads else next(server for server in ensemble.servers if server is not leader)
        wire.open_session(survivor.port, read_only=True).create("/a", b"1")
        others = [server for server in ensemble.servers if server is not survivor]
        for server in others:
            server.kill()
        # On the first attempt: a server closes the handshakes that are still waiting when `leaderless_ms` has passed.
        reader = wire.open_session(survivor.port, read_only=True)
        assert reader.hello.read_only
        assert reader.get_data("/a")[0] == b"1"
        assert reader.code(wire.CREATE, create_record("/b")) == NOT_READ_ONLY
        others[0].spawn()
        assert reader.is_closed(within_s=20)
        ensemble.wait_until_serving(survivor)
        wire.open_session(survivor.port, read_only=True).create("/b")
    finally:
        ensemble.remove()
