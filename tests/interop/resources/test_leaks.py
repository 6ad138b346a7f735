"""A leak harms only the client that leaks, and leaves nothing behind."""

import contextlib
import itertools
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest
import servers
import wire
from attacks import framed
from crowds import SETTINGS, watch_megabyte
from feed_consumer import SNAPSHOT, Consumer, connect, metric
from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss, KazooException, SystemZookeeperError
from old_releases import run_release
from sessions import end
from tiers import RESOURCES

pytestmark = [
    pytest.mark.also_in(part="resources"),
    pytest.mark.falconer_only("a leak ends ZooKeeper's heap"),
    pytest.mark.time_limit(300),
]

VALUE = bytes(900_000)
EVICTION = "closing connection: memory is short"


@contextlib.contextmanager
def kazoo(server):
    """Yields a client, and the list of its later states."""
    client, states = KazooClient(server.hosts, timeout=600), []
    client.start(60)
    client.add_listener(states.append)
    try:
        yield client, states
    finally:
        client.remove_listener(states.append)
        end(client)


def anonymous_mib(server):
    return int(Path(f"/proc/{server.pid}/status").read_text().split("RssAnon:")[1].split()[0]) >> 10


def findings(server):
    command = [servers.BINARY, "status", "--json", "--server", server.hosts]
    report = json.loads(subprocess.run(command, capture_output=True, timeout=60).stdout)
    return [finding["what"] for finding in report["findings"] if "memory" in finding["what"]]


def ignore(_event):
    pass


def watch_many(connection, name, count):
    paths = [f"/{name}-{number}".ljust(160, "x") for number in range(count)]
    connection.ok(wire.SET_WATCHES, wire.set_watches_record(0, exist=paths))


def fill_tree(client, server, share):
    for number in range(int(metric(server, "tree_limit_bytes") * share) // len(VALUE)):
        client.create(f"/node-{number}", VALUE)


@RESOURCES
def test_closing_a_leaker_closes_no_bystander(memory_limit, make_server):
    server = make_server(SETTINGS, prefix=memory_limit(192)).start()
    with contextlib.ExitStack() as clients:
        watchers = [clients.enter_context(kazoo(server)) for _ in range(20)]
        leaker, writer = connect(server.port), connect(server.port)
        names = itertools.count()
        # The leak must stay below the level at which the server closes it. Under cgroup v2, that is just under 162 MiB.
        while anonymous_mib(server) < 160:
            name = next(names)
            watch_many(leaker, name, count=200)
            # One of two watchers that connected in a row is on the leaker's shard.
            for client, _ in watchers[name % 10 * 2 :][:2]:
                client.exists_async(f"/kept-{name}".ljust(160, "x"), watch=ignore)

        # The tree takes the server over the level, and keeps growing while the watches are dropped.
        for number in range(100):
            writer.create(f"/{number}", VALUE[:200_000])
        assert EVICTION in server.log()

        for client, _ in watchers:
            client.exists("/")
        assert [states for _, states in watchers if states] == []


def test_the_memory_of_a_leak_comes_back_although_other_watches_lie_among_it(memory_limit, make_server):
    server = make_server(SETTINGS, flags=["--shards", "1"], prefix=memory_limit(128)).start()
    with kazoo(server) as (client, states):
        leaker, events, paths = connect(server.port), [], []
        with pytest.raises((wire.Closed, ConnectionError)):
            for name in range(10_000):
                paths.append(f"/kept-{name}".ljust(160, "x"))
                client.exists(paths[-1], watch=events.append)
                watch_many(leaker, name, count=150)

        wire.eventually(lambda: anonymous_mib(server) < 45, within_s=20, describe=lambda: f"{anonymous_mib(server)} MiB")
        fill_tree(client, server, 0.9)

        for created in [client.create_async(path) for path in paths]:
            created.get(timeout=60)
        wire.eventually(lambda: [event.path for event in events] == paths)
        assert (states, "lowering the limit of the tree" in server.log()) == ([], False)


@RESOURCES
def test_many_slow_snapshots_keep_only_their_own_versions(memory_limit, make_server):
    server = make_server(SETTINGS, prefix=memory_limit(256)).start()
    with kazoo(server) as (client, _):
        for number in range(20):
            client.create(f"/{number}", VALUE)

        consumers = []
        for _ in range(10):
            consumers.append(Consumer(server.port, "/", SNAPSHOT))
            client.set("/0", VALUE[:200_000])

        client.create("/other")
        before_mib = anonymous_mib(server)
        for _ in range(400):
            client.set("/other", VALUE[:200_000])

    assert anonymous_mib(server) - before_mib < 50
    assert all(len(consumer.reach().nodes) > 20 for consumer in consumers)


@contextlib.contextmanager
def program(prefix, mib):
    code = f"import sys; held = b'x' * ({mib} << 20); print(flush=True); sys.stdin.read()"
    with subprocess.Popen([*prefix, sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        yield
        assert process.poll() is None, "the kernel has killed the neighbour"


@contextlib.contextmanager
def file_in(directory, prefix, mib):
    with tempfile.NamedTemporaryFile(dir=directory) as file:
        subprocess.run([*prefix, "dd", "if=/dev/zero", f"of={file.name}", "bs=1M", f"count={mib}", "conv=fsync", "status=none"], check=True)
        yield


def tmpfs_file(prefix, mib):
    return file_in("/dev/shm", prefix, mib)


def cached_file(prefix, mib):
    return file_in(servers.ROOT / "target", prefix, mib)


def megabytes_until_closed(server):
    leaker = connect(server.port)
    with pytest.raises((wire.Closed, ConnectionError)):
        for megabytes in range(1000):
            watch_megabyte(leaker, megabytes)
    return megabytes


@pytest.mark.parametrize(
    "neighbour, least_mib", [(program, 50), pytest.param(tmpfs_file, 50, marks=RESOURCES), pytest.param(cached_file, 150, marks=RESOURCES)]
)
def test_a_leak_takes_only_what_a_neighbour_leaves(memory_limit, make_server, neighbour, least_mib):
    prefix = memory_limit(256)
    with neighbour(prefix, 120):
        server = make_server(SETTINGS, prefix=prefix).start()
        with kazoo(server) as (client, states):
            client.exists("/watched", watch=ignore)
            assert findings(server) == []

            assert megabytes_until_closed(server) > least_mib
            assert server.alive(), server.log()
            assert (client.create("/watched"), states) == ("/watched", [])


@RESOURCES
def test_a_greedy_neighbour_leaves_the_tree_its_limit_and_the_clients_their_reserves(memory_limit, make_server):
    prefix = memory_limit(512)
    server = make_server(SETTINGS, prefix=prefix).start()
    with program(prefix, 430), kazoo(server) as (client, states):
        # The server compares the tree's limit with its memory every two seconds.
        time.sleep(3)
        assert findings(server) == []

        assert megabytes_until_closed(server) >= 35
        assert (client.create("/large", VALUE), states) == ("/large", [])
        assert "lowering the limit of the tree" not in server.log()


def test_a_setting_limits_the_memory_without_a_cgroup(make_server):
    server = make_server({**SETTINGS, "limits.memory_bytes_max": 128 << 20}).start()
    assert metric(server, "memory_limit_bytes") == 128 << 20
    assert 50 < megabytes_until_closed(server) < 112

    mistaken = make_server({**SETTINGS, "limits.memory_bytes_max": 512}).spawn()
    assert mistaken.wait() != 0
    assert "at least 67108864 (64 MiB)" in mistaken.log()


@pytest.mark.parametrize("tree_share", [0, pytest.param(0.88, marks=RESOURCES)])
def test_the_warning_comes_before_the_harm_and_names_the_leaker(memory_limit, make_server, tree_share):
    server = make_server(SETTINGS, prefix=memory_limit(192)).start()
    with kazoo(server) as (client, _):
        fill_tree(client, server, tree_share)
    assert findings(server) == []

    leaker, names = connect(server.port), itertools.count()
    while metric(server, "client_memory_percent") < 85:
        watch_megabyte(leaker, next(names))

    [warning] = findings(server)
    assert "for watches" in warning and f"127.0.0.1:{leaker.sock.getsockname()[1]}," in warning
    assert anonymous_mib(server) < 192 * 13 / 16 and EVICTION not in server.log()

    leaker.sock.close()
    wire.eventually(lambda: findings(server) == [], every_s=0.5)


# Each leak yields whenever a bystander is to have its turn, and ends by closing its clients.


def watches(server):
    with kazoo(server) as (client, _):
        for turn in range(250):
            with contextlib.suppress(ConnectionLoss, SystemZookeeperError):
                for result in [client.exists_async(f"/{turn}-{number}".ljust(8000, "x"), ignore) for number in range(100)]:
                    result.get(timeout=60)
            yield


def ephemeral_nodes(server):
    with kazoo(server) as (client, _):
        for turn in range(150):
            with contextlib.suppress(SystemZookeeperError):
                client.create(f"/ephemeral-{turn}", VALUE[:500_000], ephemeral=True)
            yield


def sessions(server):
    for _ in range(50):
        for _ in range(100):
            with contextlib.suppress(wire.Closed, ConnectionError):
                wire.open_session(server.port, timeout_ms=30_000).sock.close()
        yield


def unread_responses(server):
    with contextlib.ExitStack() as sockets:
        for _ in range(200):
            with contextlib.suppress(wire.Closed, ConnectionError):
                connection = wire.Connection(server.port, receive_bytes=4096)
                sockets.enter_context(connection.sock)
                connection.handshake(timeout_ms=30_000)
                connection.send_raw(framed(wire.GET_DATA, wire.path_watch("/large")) * 10)
            yield


def feed_consumers(server):
    with contextlib.ExitStack() as sockets:
        for _ in range(200):
            sockets.enter_context(Consumer(server.port, "/", SNAPSHOT, credit=1).connection.sock)
            yield


def harm_of(leak, ensemble):
    """Runs a leak on a follower. Returns what went wrong for another client there, and checks that the tree can be filled afterwards."""
    leader = ensemble.start().leader()
    follower = next(server for server in ensemble.servers if server is not leader)
    with kazoo(follower) as (client, states):
        client.create("/large", VALUE)
        client.create("/changing")
        requests = [
            lambda turn: client.exists(f"/kept-{turn}".ljust(8000, "x"), ignore),
            lambda _: client.set("/changing", VALUE[:50_000]),
            lambda turn: client.delete(client.create(f"/brief-{turn}")),
        ]

        errors = set()
        for turn, _ in enumerate(leak(follower)):
            for request in requests:
                try:
                    request(turn)
                except KazooException as error:
                    errors.add(type(error).__name__)
        harm = errors | set(states)

        def has_created(number):
            with contextlib.suppress(SystemZookeeperError):
                return client.create(f"/node-{number}", VALUE)

        # The servers compare the tree's limit with their memory every two seconds.
        time.sleep(3)
        deadline = time.monotonic() + 60
        for number in range(int(metric(leader, "tree_limit_bytes") * 0.85) // len(VALUE)):
            wire.eventually(lambda number=number: has_created(number), within_s=deadline - time.monotonic(), every_s=1)
    return harm


@RESOURCES
@pytest.mark.needs("release-0.5.0")
@pytest.mark.parametrize("leak", [watches, ephemeral_nodes, sessions, unread_responses, feed_consumers])
def test_a_leak_does_no_harm_that_it_did_not_do_on_an_earlier_release(memory_limit, leak):
    def harm(version):
        ensemble = servers.Ensemble(3, SETTINGS)
        for server in ensemble.servers:
            if version:
                run_release(server, version)
            command, prefix = server.falconer_command(), memory_limit(128)
            server.falconer_command = lambda command=command, prefix=prefix: [*prefix, *command]
        try:
            return harm_of(leak, ensemble)
        finally:
            ensemble.remove()

    own = harm(None)
    assert not own or own <= harm("0.5.0")
