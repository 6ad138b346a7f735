"""Clients can use the memory that is free. When it runs out, the largest pay, and the server survives its cgroup's limit."""

import contextlib
import itertools
import queue
from concurrent.futures import ThreadPoolExecutor

import cgroups
import pytest
import servers
import wire
from crowds import SETTINGS, Crowd, failure_of
from kazoo.client import KazooClient
from sessions import end

pytestmark = [
    pytest.mark.falconer_only("capacity.py compares with ZooKeeper"),
    pytest.mark.may_skip("needs root"),
    pytest.mark.time_limit(240),
]
memory_limit = cgroups.memory_limit

VALUE = bytes(900_000)
CROWDS = {
    "shared watches": Crowd(20, shared_watches=15_000),
    "failover": Crowd(18, private_watches=15_000, failover=True),
    "large writes": Crowd(30, value_bytes=900_000, writes=3),
    "many writers": Crowd(200, value_bytes=100_000, writes=3, link_bytes_per_s=100_000),
}


@pytest.fixture
def kazoo(make_server):
    """A function that connects a client, and returns it with the list of its later states."""

    def connect(server):
        client, states = KazooClient(server.hosts, timeout=600), []
        client.start(60)
        client.add_listener(states.append)
        clients.callback(end, client)
        return client, states

    with contextlib.ExitStack() as clients:
        yield connect


def open_session(server, **options):
    connection = wire.Connection(server.port, **options)
    connection.sock.settimeout(60)
    connection.handshake(timeout_ms=600_000)
    return connection


def watch_megabyte(connection, name):
    paths = [f"/{connection.hello.session}-{name}-{number}".ljust(930, "x") for number in range(1000)]
    connection.ok(wire.SET_WATCHES, wire.set_watches_record(0, exist=paths))


@pytest.mark.parametrize("name", CROWDS)
def test_an_ordinary_crowd_is_served(memory_limit, name):
    # Skips the test without root.
    memory_limit(512)
    assert failure_of(CROWDS[name], 512, apache=False) is None


def test_kazoo_pipelines_large_reads_and_then_large_writes(memory_limit, make_server, kazoo):
    client, states = kazoo(make_server(SETTINGS, prefix=memory_limit(512)).start())
    client.create("/large", VALUE)
    reads = [client.get_async("/large") for _ in range(100)]
    writes = [client.set_async("/large", bytes([number]) * len(VALUE)) for number in range(100)]
    assert [write.get(timeout=60).version for write in writes] == list(range(1, 101))
    assert {read.get()[1].version for read in reads} == {0}
    assert (client.get("/large")[0], states) == (bytes([99]) * len(VALUE), [])


def endless_watches(server):
    for _ in range(3):
        connection = open_session(server)
        with pytest.raises((wire.Closed, ConnectionError)):
            for megabytes in range(200):
                watch_megabyte(connection, megabytes)
        assert megabytes > 50


def unread_responses(server):
    connections = [open_session(server, receive_bytes=4096) for _ in range(150)]
    for connection in connections:
        read = wire.buffer(wire.i32(1) + wire.i32(wire.GET_DATA) + wire.path_watch("/large"))
        connection.send(wire.SYNC, wire.string("/"))
        connection.send_raw(read * 10)
    return connections


def unfinished_requests(server):
    def begin(connection):
        with contextlib.suppress(ConnectionError):
            connection.send_raw(wire.i32(1_000_000) + VALUE)
        return connection

    with ThreadPoolExecutor(16) as pool:
        return list(pool.map(begin, [open_session(server) for _ in range(130)]))


def unread_events(server):
    writer, *watchers = (open_session(server, receive_bytes=4096) for _ in range(11))
    path = writer.create("/" + "n" * 50_000)
    for watcher in watchers:
        watcher.ok(wire.ADD_WATCH, wire.string(path) + wire.i32(0))
    for _ in range(400):
        writer.set_data(path, b"")
    return watchers


@pytest.mark.parametrize("greed", [endless_watches, unread_responses, unfinished_requests, unread_events])
def test_the_largest_consumers_pay(memory_limit, make_server, kazoo, greed):
    server = make_server(SETTINGS, prefix=memory_limit(128)).start()
    bystander, states = kazoo(server)
    bystander.create("/large", VALUE)
    versions = queue.Queue()
    bystander.DataWatch("/large", lambda _, stat: versions.put(stat.version))

    connections = greed(server)
    wire.eventually(lambda: "closing connection: memory is short" in server.log() or not server.alive())
    assert server.alive(), server.log()

    bystander.set("/large", VALUE[:200_000])
    assert ([versions.get(timeout=120) for _ in range(2)], states) == ([0, 1], [])
    assert open_session(server).exists("/large").version == 1
    del connections


def test_a_follower_takes_memory_from_its_clients_for_the_tree(memory_limit, after_servers):
    ensemble = servers.Ensemble(3, SETTINGS)
    after_servers.callback(ensemble.remove)
    for server in ensemble.servers:
        server.prefix = memory_limit(256)
    leader = ensemble.start().leader()
    follower = next(server for server in ensemble.servers if server is not leader)
    small, *large = (open_session(follower) for _ in range(5))
    watch_megabyte(small, 0)
    for megabytes, connection in itertools.product(range(38), large):
        watch_megabyte(connection, megabytes)

    writer = open_session(leader)
    for number in range(110):
        writer.create(f"/n{number}", VALUE)
    wire.eventually(lambda: small.exists("/n109"))
    assert "closing connection: memory is short" in follower.log()
    assert "lowering the limit of the tree" not in follower.log()
