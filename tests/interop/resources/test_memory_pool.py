"""Clients can use the memory that is free. When it runs out, the largest pay, and the server survives its cgroup's limit."""

import contextlib
import itertools
import queue
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import servers
import test_tls
import wire
from attacks import framed
from crowds import SETTINGS, Crowd, batches, failure_of, watch_megabyte
from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss, SystemZookeeperError
from sessions import end
from test_admin import metrics, wait_for
from test_java import SOURCES, class_path
from tiers import RESOURCES

pytestmark = [
    pytest.mark.also_in(part="resources"),
    pytest.mark.falconer_only("capacity.py compares with ZooKeeper"),
    pytest.mark.time_limit(240),
]

VALUE = bytes(900_000)
PATHS = [f"/services/{number:050}" for number in range(10_000)]
CERTIFICATE = str(test_tls.FILES / "alice.pem")
KAZOO_TLS = {"use_ssl": True, "ca": str(test_tls.FILES / "ca.pem"), "certfile": CERTIFICATE, "keyfile": CERTIFICATE}
CROWDS = {
    "shared watches": Crowd(20, shared_watches=15_000),
    "failover": Crowd(18, private_watches=15_000, failover=True),
    "large writes": Crowd(30, value_bytes=900_000, writes=3),
    "many writers": Crowd(200, value_bytes=100_000, writes=3, link_bytes_per_s=100_000),
}


@pytest.fixture
def kazoo(make_server):
    """A function that connects a client, and returns it with the list of its later states. It uses TLS if the server offers it."""

    def connect(*members, timeout=600):
        hosts = ",".join(f"127.0.0.1:{server.settings.get('secureClientPort', server.port)}" for server in members)
        options = KAZOO_TLS if "secureClientPort" in members[0].settings else {}
        client, states = KazooClient(hosts, timeout=timeout, randomize_hosts=False, **options), []
        client.start(60)
        client.add_listener(states.append)
        clients.callback(end, client)
        return client, states

    with contextlib.ExitStack() as clients:
        yield connect


def open_session(server, timeout_ms=600_000, **options):
    connection = wire.Connection(server.port, **options)
    connection.sock.settimeout(60)
    connection.handshake(timeout_ms=timeout_ms)
    return connection


def settings(has_tls):
    return test_tls.tls_settings(**SETTINGS) if has_tls else SETTINGS


def create_paths(server):
    writer = open_session(server)
    writer.create("/services")
    for paths in batches(PATHS, 1000):
        writer.ok(wire.MULTI, wire.multi_record(*((wire.CREATE, wire.create_record(path)) for path in paths)))
    return writer


def start_ensemble(memory_limit, after_servers, mib, more_settings=None):
    """Returns the leader and the two followers."""
    ensemble = servers.Ensemble(3, SETTINGS | (more_settings or {}))
    after_servers.callback(ensemble.remove)
    for server in ensemble.servers:
        server.prefix = memory_limit(mib)
    leader = ensemble.start().leader()
    return leader, *(server for server in ensemble.servers if server is not leader)


def watch_count(server):
    return int(servers.four_letters(server.port, b"mntr", 60).split("zk_watch_count")[1].split()[0])


@pytest.mark.parametrize("name", CROWDS)
def test_an_ordinary_crowd_is_served(memory_limit, name):
    # Skips the test without root.
    memory_limit(512)
    assert failure_of(CROWDS[name], 512, apache=False) is None


@RESOURCES
@pytest.mark.parametrize("memory_mib, clients, bytes_per_s", [(128, 150, 200_000), (512, 800, 312_500)])
def test_slow_readers_take_turns_when_their_responses_exceed_the_memory(memory_limit, memory_mib, clients, bytes_per_s):
    memory_limit(memory_mib)
    # Under cgroup v2, a client may wait for two turns of the others.
    crowd = Crowd(clients, value_bytes=900_000, reads=2, link_bytes_per_s=bytes_per_s, session_ms=30_000)
    assert failure_of(crowd, memory_mib, apache=False) is None


@RESOURCES
@pytest.mark.parametrize("session_ms, bytes_per_s", [(15_000, 400_000), (60_000, 100_000)])
def test_slow_writers_take_turns_when_their_requests_exceed_the_memory(memory_limit, session_ms, bytes_per_s):
    memory_limit(128)
    crowd = Crowd(130, value_bytes=900_000, writes=2, link_bytes_per_s=bytes_per_s, session_ms=session_ms)
    assert failure_of(crowd, 128, apache=False) is None


@RESOURCES
@pytest.mark.time_limit(600)
def test_twenty_tree_caches_hold_every_node(memory_limit, make_server):
    server = make_server(SETTINGS, prefix=memory_limit(512)).start()
    writer = create_paths(server)

    command = ["java", "-XX:TieredStopAtLevel=1", "-cp", class_path(), SOURCES / "TreeCaches.java", server.hosts, "/services", "20"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as caches:
        try:
            assert list(itertools.islice(caches.stdout, 20)) == ["INITIALIZED 10000\n"] * 20
            assert watch_count(server) >= 20 * 2 * len(PATHS)

            for path in PATHS[::100]:
                writer.set_data(path, b"new")
            assert list(itertools.islice(caches.stdout, 2000)) == ["NODE_UPDATED\n"] * 2000
        finally:
            caches.kill()


@RESOURCES
def test_data_watches_continue_after_a_failover(memory_limit, after_servers, kazoo):
    leader, staying, failing = start_ensemble(memory_limit, after_servers, 512)
    writer = create_paths(leader)
    crowd = [open_session(server) for server in [failing] * 6 + [staying] * 12]
    all_paths = wire.set_watches_record(writer.exists(PATHS[-1]).mzxid, data=PATHS)
    for connection in crowd:
        connection.ok(wire.SET_WATCHES, all_paths)

    # More than a small client could keep if the server rejected watches.
    watched = PATHS[:1000]
    (unmoved, unmoved_states), (moved, moved_states) = kazoo(staying), kazoo(failing, staying)
    versions = {}
    for key in itertools.product((unmoved, moved), watched):
        client, path = key
        client.DataWatch(path, lambda _data, stat, _event, key=key: versions.update({key: stat.version}))

    failing.kill()
    for lost in crowd[:6]:
        connection = wire.Connection(staying.port)
        connection.handshake(timeout_ms=600_000, session=lost.hello.session, password=lost.hello.password)
        connection.ok(wire.SET_WATCHES, all_paths)
        crowd.append(connection)
    wire.eventually(lambda: watch_count(staying) == 182_000, within_s=90, every_s=0.5)

    for version in (1, 2, 3):
        writer.ok(wire.MULTI, wire.multi_record(*((wire.SET_DATA, wire.set_data_record(path, b"")) for path in watched)))
        wire.eventually(lambda version=version: set(versions.values()) == {version}, within_s=60)
    assert (unmoved_states, moved_states) == ([], ["SUSPENDED", "CONNECTED"])


@RESOURCES
@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.parametrize("count, value_bytes", [(30, 900_000), (200, 100_000)])
def test_kazoo_writers_keep_their_connections(memory_limit, make_server, kazoo, count, value_bytes, has_tls):
    server = make_server(settings(has_tls), prefix=memory_limit(512)).start()
    open_session(server).create("/large")
    writers = [kazoo(server) for _ in range(count)]

    writes = [client.set_async("/large", VALUE[:value_bytes]) for client, _ in writers * 3]
    assert sorted(write.get(timeout=120).version for write in writes) == list(range(1, 3 * count + 1))
    assert not any(states for _, states in writers)


@pytest.mark.parametrize("has_tls", [False, pytest.param(True, marks=RESOURCES)])
def test_kazoo_pipelines_large_reads_and_then_large_writes(memory_limit, make_server, kazoo, has_tls):
    client, states = kazoo(make_server(settings(has_tls), prefix=memory_limit(512)).start())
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
        read = framed(wire.GET_DATA, wire.path_watch("/large"))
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


@RESOURCES
@pytest.mark.parametrize("at_once", [1, 900])
def test_long_identities_count_as_the_memory_of_their_connections(memory_limit, make_server, kazoo, at_once):
    server = make_server(SETTINGS, prefix=memory_limit(128)).start()
    bystander, states = kazoo(server)

    connections = [open_session(server) for _ in range(900)]
    login = framed(wire.AUTH, wire.i32(0) + wire.string("digest") + wire.string("u" * 60_000 + ":password"))
    write = framed(wire.SET_DATA, wire.set_data_record("/", b""))
    for group in batches(connections, at_once):
        for request, connection in itertools.product((login, write), group):
            with contextlib.suppress(ConnectionError):
                connection.send_raw(request)

    wire.eventually(lambda: "closing connections to free memory" in server.log() or not server.alive(), within_s=60)
    assert server.alive(), server.log()

    bystander.add_auth("digest", "alice:password")
    bystander.create("/small", b"value")
    assert (bystander.get("/small")[0], states) == (b"value", [])


@RESOURCES
def test_a_long_identity_is_accepted_while_others_fill_the_memory(memory_limit, make_server, kazoo):
    server = make_server(settings(has_tls=True), prefix=memory_limit(128)).start()
    client, states = kazoo(server)

    watchers = []
    status = Path(f"/proc/{server.pid}/status")
    while int(status.read_text().split("RssAnon:")[1].split()[0]) < 106 << 10:
        watchers.append(open_session(server))
        watch_megabyte(watchers[-1], 0)
    # Every shard has measured the memory by then.
    time.sleep(0.3)

    client.add_auth_async("digest", "u" * 6000 + ":password").get(timeout=30)
    assert (client.create("/small"), states) == ("/small", [])


def write_and_begin_another(connection):
    request = framed(wire.SET_DATA, wire.set_data_record("/large", VALUE[:200_000]))
    connection.send_raw(request + request[:10])
    assert connection.receive_reply().err == wire.OK


def read_and_begin_another(connection):
    connection.get_data("/large")
    connection.send_raw(wire.i32(100))


def queue_reads_behind_a_sync(connection):
    connection.send_raw(framed(wire.SYNC, wire.string("/")) + framed(wire.EXISTS, wire.path_watch("/".ljust(50, "x"))) * 900)
    assert [connection.receive_reply().err for _ in range(901)].count(wire.OK) == 1


@RESOURCES
@pytest.mark.sample(activity=read_and_begin_another, has_tls=False)
@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.parametrize("activity", [write_and_begin_another, read_and_begin_another, queue_reads_behind_a_sync])
def test_an_idle_connection_keeps_no_memory_of_earlier_requests(make_server, activity, has_tls):
    server = make_server(settings(has_tls)).start()
    port = wire.SecurePort(server.settings["secureClientPort"]) if has_tls else server.port
    open_session(server).create("/large", VALUE[:100_000])
    connections = [wire.open_session(port, timeout_ms=600_000) for _ in range(700)]

    resident_mib = []
    for half in batches(connections, 350):
        for connection in half:
            activity(connection)
        resident_mib.append(server.resident_mib())
    assert resident_mib[1] - resident_mib[0] < 12, resident_mib


@pytest.mark.parametrize("value_bytes", [700_000, 900_000, 1_040_000])
def test_an_unread_response_takes_little_more_memory_than_its_size(memory_limit, make_server, value_bytes):
    admin_port = servers.free_port()
    server = make_server({**SETTINGS, "admin.enableServer": "true", "admin.serverPort": admin_port}, prefix=memory_limit(512)).start()
    wait_for(admin_port, "/readyz")
    open_session(server).create("/large", bytes(value_bytes))
    readers = [open_session(server, receive_bytes=4096) for _ in range(150)]
    idle_mib = server.resident_mib()

    # More than the kernel takes, so that a response of each reader stays in the server.
    for reader in readers:
        reader.send_raw(framed(wire.GET_DATA, wire.path_watch("/large")) * 40)

    def unread_mib():
        return metrics(admin_port)['falconer_memory_part_bytes{part="replies"}'] / 2**20

    def overhead():
        return (server.resident_mib() - idle_mib) / unread_mib()

    wire.eventually(lambda: unread_mib() > 0.9 * len(readers) * value_bytes / 2**20, describe=unread_mib)
    wire.eventually(lambda: overhead() < 1.3, describe=overhead)


def read_slowly(connection):
    connection.send_raw(framed(wire.GET_DATA, wire.path_watch("/large")) * 10)
    while connection.sock.recv(16384):
        connection.send(wire.PING, b"")
        yield


def write_slowly(connection):
    request = framed(wire.SET_DATA, wire.set_data_record("/large", VALUE))
    connection.send_raw(request[:300_000])
    for start in range(300_000, len(request), 16384):
        connection.send_raw(request[start : start + 16384])
        yield


@RESOURCES
@pytest.mark.parametrize("crowd_timeout_ms", [10_000, 600_000])
@pytest.mark.parametrize("transfer", [read_slowly, write_slowly])
def test_a_bystander_does_not_time_out_while_it_waits_for_memory(memory_limit, make_server, kazoo, transfer, crowd_timeout_ms):
    server = make_server(settings(has_tls=True), prefix=memory_limit(128)).start()
    create_paths(server).create("/large", VALUE)
    requests = {
        "get": lambda client: client.get("/large"),
        "set": lambda client: client.set("/large", VALUE),
        "children": lambda client: client.get_children("/services"),
    }
    bystanders = {(name, timeout): kazoo(server, timeout=timeout) for name in requests for timeout in (4, 10)}
    crowd = [open_session(server, crowd_timeout_ms, receive_bytes=65536) for _ in range(300)]
    until = time.monotonic() + 20

    def pace(steps):
        with contextlib.suppress(ConnectionError, ConnectionLoss):
            for _ in itertools.takewhile(lambda _: time.monotonic() < until, steps):
                time.sleep(0.3)

    loops = [map(requests[name], itertools.repeat(client)) for (name, _), (client, _) in bystanders.items()]
    with ThreadPoolExecutor(len(loops) + len(crowd)) as pool:
        list(pool.map(pace, [*loops, *map(transfer, crowd)]))
    assert {key: states for key, (_, states) in bystanders.items() if states} == {}, server.log()


# cgroup v1 does not count socket buffers.
@pytest.mark.needs("cgroup-v2")
def test_unread_responses_do_not_wait_in_the_kernel(memory_limit, make_server):
    server = make_server(SETTINGS, prefix=memory_limit(512)).start()
    reader = open_session(server, receive_bytes=4096)
    reader.create("/large", VALUE)
    reader.send(wire.GET_DATA, wire.path_watch("/large"))
    reader.sock.recv(1)
    # Gives the server the time to finish its send.
    open_session(server).create("/later")

    sockets = [line.split() for table in Path("/proc/net").glob("tcp*") for line in table.read_text().splitlines()]
    unsent = [int(queues.split(":")[0], 16) for _, local, _, _, queues, *_ in sockets if local.endswith(f":{server.port:04X}")]
    assert 0 < max(unsent) < 200_000


@RESOURCES
def test_the_application_and_the_operator_see_an_eviction(memory_limit, make_server, kazoo):
    admin_port = servers.free_port()
    server = make_server({**SETTINGS, "admin.enableServer": "true", "admin.serverPort": admin_port}, prefix=memory_limit(128)).start()
    client, states = kazoo(server)
    with contextlib.suppress(ConnectionLoss):
        for number in itertools.takewhile(lambda _: not states, range(3000)):
            client.exists(f"/{number}".ljust(50_000, "x"), watch=lambda _: None)
    wire.eventually(lambda: states == ["SUSPENDED", "CONNECTED"])

    status = subprocess.run([servers.BINARY, "status", "--server", server.hosts], capture_output=True, text=True, timeout=60)
    assert "closing connections to free memory" in status.stdout, status


@RESOURCES
def test_the_application_and_the_operator_see_a_rejected_request(memory_limit, make_server, kazoo):
    server = make_server({**SETTINGS, "jute.maxbuffer": 64 << 20}, prefix=memory_limit(128)).start()
    client, _ = kazoo(server)
    with pytest.raises(SystemZookeeperError):
        client.create("/large", bytes(55 << 20))

    status = subprocess.run([servers.BINARY, "status", "--server", server.hosts], capture_output=True, text=True, timeout=60)
    assert "rejecting requests for lack of memory" in status.stdout, server.log()


@RESOURCES
def test_a_very_large_multi_on_each_server_kills_none(memory_limit, after_servers):
    members = start_ensemble(memory_limit, after_servers, 600, {"jute.maxbuffer": 65 << 20})

    def write(server):
        connection, path = open_session(server), f"/{server.port}"
        connection.create(path, bytes(60 << 20))
        connection.multi(*[(wire.SET_DATA, wire.set_data_record(path, bytes(30 << 20)))] * 2)
        return connection.exists(path).version

    with ThreadPoolExecutor(3) as pool:
        assert list(pool.map(write, members)) == [2, 2, 2]


@RESOURCES
def test_the_throughput_profile_survives_little_memory_with_many_shards(memory_limit, make_server):
    server = make_server(SETTINGS, flags=["--profile", "throughput", "--shards", "16"], prefix=memory_limit(128)).start()
    for number, connection in enumerate([open_session(server) for _ in range(32)]):
        connection.create(f"/n{number}", bytes(100_000))
    assert "not using huge pages" in server.log()


def test_a_follower_takes_memory_from_its_clients_for_the_tree(memory_limit, after_servers):
    leader, follower, _ = start_ensemble(memory_limit, after_servers, 256)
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
