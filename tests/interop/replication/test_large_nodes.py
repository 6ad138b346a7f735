"""Nodes above 8 MiB, which need a raised jute.maxbuffer and format version 4."""

import itertools
import multiprocessing
import os
import socket
import time

import pytest
import servers
import tiers
import timing
import wire
from kazoo.client import KazooState
from sessions import end, kazoo_client

processes = multiprocessing.get_context("spawn")
MIB = 1 << 20
SETTINGS = {**servers.QUICK, "tickTime": 2000, "jute.maxbuffer": 65 * MIB}


def long_timeout_session(server):
    session = wire.open_session(server.port, timeout_ms=40_000)
    session.sock.settimeout(60)
    return session


def pattern(size):
    return (os.urandom(4099) * (size // 4099 + 1))[:size]


@tiers.SLOWNESS
@pytest.mark.time_limit(180)
def test_a_node_of_64_mib_is_written_and_survives_a_crash(make_server):
    server, data = make_server(SETTINGS).start(), pattern(64 * MIB)
    client = long_timeout_session(server)
    client.create("/large", data)
    client.create("/after", b"small")
    server.kill()
    client = long_timeout_session(server.start())
    assert client.get_data("/large")[0] == data and client.get_data("/after")[0] == b"small"


def test_large_writes_of_several_clients_keep_their_order_and_outlast_a_dropped_one(make_server):
    server = make_server(SETTINGS, flags=["--shards", "1"]).start()
    clients, values = [kazoo_client(server, timeout_s=40) for _ in range(2)], [pattern(5 * MIB + n) for n in range(2)]
    dropped = kazoo_client(server, timeout_s=40)
    dropped.create_async("/dropped", pattern(9 * MIB))
    results = []
    for number, (client, data) in enumerate(zip(clients, values, strict=True)):
        path = f"/large-{number}"
        client.create_async(path, b"first")
        results.append([client.set_async(path, data), client.get_async(path), client.set_async(path, b"")])
    dropped._connection._socket.shutdown(socket.SHUT_RDWR)
    for (large, read, last), data in zip(results, values, strict=True):
        assert (large.get(30).version, read.get(30)[0] == data, last.get(30).version) == (1, True, 2)
    assert clients[0].set("/large-0", values[1]).dataLength == len(values[1])
    for client in (*clients, dropped):
        end(client)


def test_a_multi_may_be_as_large_as_the_limit(make_server):
    client, data = kazoo_client(make_server(SETTINGS).start(), timeout_s=40), pattern(7 * MIB)
    multi = client.transaction()
    for path in ("/a", "/b"):
        multi.create(path, data)
    assert multi.commit() == ["/a", "/b"] and client.get("/b")[0] == data
    end(client)


def measure_reads(port, stop, longest_s):
    """Reads on several connections in turn, so that every shard has one."""
    sessions = itertools.cycle([wire.open_session(port, timeout_ms=40_000) for _ in range(8)])
    while not stop.wait(0.002):
        begin = time.monotonic()
        next(sessions).get_data("/")
        longest_s.value = max(longest_s.value, time.monotonic() - begin)


@tiers.SLOWNESS
@pytest.mark.time_limit(180)
def test_large_nodes_cause_no_election_and_reach_a_server_that_was_down():
    ensemble, data = servers.Ensemble(3, SETTINGS, apache=servers.ORACLE), pattern(64 * MIB)
    try:
        leader = ensemble.start().leader()
        follower, late = (server for server in ensemble.servers if server is not leader)
        bystander = kazoo_client(leader, timeout_s=40)
        epoch = bystander.set("/", b"").mzxid >> 32
        # A thread would measure this interpreter, whose lock is held while it copies 64 MiB.
        stop, longest_s = processes.Event(), processes.Value("d")
        reader = processes.Process(target=measure_reads, args=(leader.port, stop, longest_s), daemon=True)
        reader.start()
        wire.eventually(lambda: longest_s.value > 0)
        long_timeout_session(leader).create("/direct", data)
        late.kill()
        long_timeout_session(follower).create("/forwarded", data)
        ensemble.wait_until_serving(late.spawn())
        client = long_timeout_session(late)
        assert client.get_data("/direct")[0] == data and client.get_data("/forwarded")[0] == data
        stop.set()
        reader.join()
        assert reader.exitcode == 0
        print(f"the longest read at the leader took {longest_s.value:.3f} s")
        timing.record("longest read at the leader", longest_s.value)
        assert bystander.set("/", b"").mzxid >> 32 == epoch and bystander.states == [KazooState.CONNECTED], ensemble.logs()
        end(bystander)
    finally:
        ensemble.remove()
