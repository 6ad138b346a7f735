"""Servers that run out of descriptors, memory, address space, locked memory and disk space. They must reject clients and keep running.

.ci/run leaves out the slow cases.
"""

import contextlib
import fcntl
import itertools
import os
import resource
import shutil
import signal
import subprocess
import threading
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import admin_client
import prerequisites
import pytest
import servers
import tiers
import wire
from kazoo.client import KazooClient
from kazoo.exceptions import SystemZookeeperError
from sessions import end
from test_disk import small_disk, take_all_room  # noqa: F401

pytestmark = [pytest.mark.also_in(part="resources"), pytest.mark.falconer_only("ZooKeeper has no resource plan")]

MIB = 1 << 20
VALUE = os.urandom(500_000)
SETTINGS = {"tickTime": 2000, "maxClientCnxns": 0, "4lw.commands.whitelist": "*", "admin.enableServer": "false"}


@contextlib.contextmanager
def session(server: servers.Server) -> Iterator[KazooClient]:
    client = KazooClient(server.hosts, timeout=30)
    client.start(20)
    try:
        yield client
    finally:
        client.stop()
        client.close()


def metric(server: servers.Server, name: str) -> int:
    lines = dict(line.split("\t") for line in servers.four_letters(server.port, b"mntr").splitlines())
    return int(lines[f"zk_falconer_{name}"])


def run(*words: object, prefix: tuple[str, ...] = ()) -> subprocess.CompletedProcess[str]:
    return subprocess.run([*prefix, str(servers.BINARY), *map(str, words)], capture_output=True, text=True, timeout=120, check=False)


def accepts(client: KazooClient, path: str, value: bytes = b"") -> bool:
    try:
        client.create(path, value)
    except SystemZookeeperError:
        return False
    return True


def fill(client: KazooClient, most: int) -> int:
    """Creates nodes until one is rejected, and returns their number."""
    count = next((number for number in range(most) if not accepts(client, f"/n{number}", VALUE)), None)
    assert count is not None, f"all {most} nodes were accepted"
    return count


def with_admin_port() -> dict[str, object]:
    return {**SETTINGS, "admin.enableServer": "true", "admin.serverPort": servers.free_port()}


# ---- descriptors


def test_idle_sessions_cannot_take_the_descriptors_of_the_log(make_server):
    server = make_server({**SETTINGS, "snapCount": 100}, prefix=["prlimit", "--nofile=256"]).start()
    limit = metric(server, "connections_limit")
    with session(server) as client, contextlib.ExitStack() as idle:
        opened = 0
        for _ in range(300):
            with contextlib.suppress(wire.Closed, OSError):
                idle.callback(wire.open_session(server.port, timeout_ms=30_000).close)
                opened += 1
        assert 100 < limit < 256 and limit - 3 <= opened < limit
        for number in range(300):
            client.create(f"/n{number}")
        wire.eventually(lambda: list(server.data_dir.glob("snapshot.*")))
        assert server.alive() and "cannot open" not in server.log()


def test_writes_wait_while_no_descriptor_is_free(make_server):
    server = make_server({**SETTINGS, "snapCount": 100}).start()
    with session(server) as client:
        client.create("/node")
        limits = resource.prlimit(server.pid, resource.RLIMIT_NOFILE)
        resource.prlimit(server.pid, resource.RLIMIT_NOFILE, (3, limits[1]))
        # More than one segment holds, and enough transactions for a snapshot.
        writes = [client.set_async("/node", VALUE) for _ in range(150)]
        wire.eventually(lambda: "cannot write the log; retrying" in server.log() or not server.alive(), within_s=30)
        resource.prlimit(server.pid, resource.RLIMIT_NOFILE, limits)
        assert server.alive(), server.log()
        assert [write.get(timeout=30).version for write in writes] == list(range(1, 151))
    assert metric(server, "io_shortages") > 0
    server.kill()
    with session(server.start()) as client:
        assert client.exists("/node").version == 150


@pytest.mark.parametrize(("limit", "remedy"), [("--nofile=40", "ulimit -Hn"), (f"--fsize={64 * MIB}", "ulimit -f")])
def test_a_hopeless_limit_is_reported_at_startup_and_by_doctor(make_server, limit, remedy):
    server = make_server(SETTINGS, prefix=["prlimit", limit]).spawn()
    assert server.wait() == 1 and remedy in server.log()
    doctor = run("doctor", "--seconds", 0, prefix=("prlimit", limit))
    assert doctor.returncode == 1 and any(line.startswith("BAD") and remedy in line for line in doctor.stdout.splitlines())


def test_the_tree_fits_in_the_largest_file(make_server):
    server = make_server(SETTINGS, prefix=["prlimit", f"--fsize={80 * MIB}"]).start()
    assert metric(server, "tree_limit_bytes") == 40 * MIB


# ---- the log


def test_a_stalled_log_reader_does_not_stop_the_server(make_server, tmp_path):
    os.mkfifo(tmp_path / "log")
    pipe = os.open(tmp_path / "log", os.O_RDWR | os.O_NONBLOCK)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(pipe, b"\n" * 4096)
    server = make_server(SETTINGS, prefix=["sh", "-c", 'exec "$@" 2>"$0"', str(tmp_path / "log")]).spawn()
    with session(server) as client:
        client.create("/served")
    with open(pipe, "rb") as log:
        output = bytearray()
        wire.eventually(lambda: output.extend(log.read() or b"") or b"serving clients on" in output)


# ---- address space and locked memory


def test_status_reports_a_full_tree(make_server):
    server = make_server({**SETTINGS, "limits.tree_bytes_max": 4 * MIB}).start()
    with session(server) as client:
        fill(client, 100)
        client.set("/n0", VALUE[::-1])
    status = run("status", "--server", server.hosts, "--timeout", "10s")
    assert status.returncode == 1 and "The tree has reached its memory limit" in status.stdout, status


@tiers.RESOURCES
@pytest.mark.time_limit(300)
def test_fragmentation_lowers_the_limit_of_the_tree(make_server):
    """The surviving nodes keep the allocator from reusing their pages for values of another size."""
    server = make_server(SETTINGS, prefix=["prlimit", f"--as={400 * MIB}"]).start()
    with session(server) as client:
        for size in (5000, 10_000, 20_000, 40_000, 70_000, 140_000):
            paths = (f"/{size}-{number}" for number in itertools.count())
            created = list(itertools.takewhile(lambda path, size=size: accepts(client, path, bytes(size)), paths))
            for deleted in [client.delete_async(path) for number, path in enumerate(created) if number % 12]:
                deleted.get()
            time.sleep(2.5)
    assert server.alive() and "the process is short of memory" in server.log()


@pytest.mark.time_limit(180)
@pytest.mark.parametrize("limit", [f"--as={600 * MIB}", pytest.param(f"--data={400 * MIB}", marks=tiers.RESOURCES)])
def test_limited_address_space(make_server, limit):
    server = make_server(with_admin_port(), prefix=["prlimit", limit]).start()
    with session(server) as client:
        count = fill(client, 1000)
        assert count > 50
        client.delete("/n0")
    backup = server.home / "backup"
    assert run("backup", backup, "--http", f"http://127.0.0.1:{server.settings['admin.serverPort']}").returncode == 0
    verified = run("verify", backup, prefix=("prlimit", limit))
    assert verified.returncode == 0, verified.stderr
    server.kill()
    with session(server.start()) as client:
        assert client.get(f"/n{count - 1}")[0] == VALUE


@pytest.mark.parametrize("limit_mib", [1100, 1200])
def test_the_allocator_does_not_reserve_a_limited_address_space(make_server, limit_mib):
    """Its default arena of 1 GiB just fits within these limits, and would leave nothing for the tree."""
    server = make_server(SETTINGS, prefix=["prlimit", f"--as={limit_mib * MIB}"]).start()
    with session(server) as client:
        for number in range(40):
            client.create(f"/{number}", bytes(500_000))


def test_sixteen_shards_run_on_io_uring_with_8_mib_of_locked_memory(make_server):
    prefix = prerequisites.locked_memory_limit(8 * MIB)
    server = make_server(SETTINGS, flags=["--shards", "16", "--runtime", "uring"], prefix=prefix).start()
    with session(server) as client:
        assert client.create("/node") == "/node"


@pytest.mark.needs("root", "locked-rings")
def test_a_server_names_the_locked_memory_that_other_processes_of_its_user_hold(make_server):
    # The kernel counts by user, and no other test runs as this one.
    user = ["setpriv", "--reuid=65533", "--inh-caps=+dac_override", "--ambient-caps=+dac_override"]
    prefix = [*user, "prlimit", f"--memlock={16 * 128 * 1024}"]

    for _ in range(8):
        server = make_server(SETTINGS, flags=["--shards", "16", "--runtime", "uring"], prefix=prefix).spawn()
        while server.alive() and not server.serves():
            time.sleep(0.01)
        if not server.alive():
            break

    assert server.wait() == 1
    assert "ulimit -l" in server.log()


# ---- memory

def test_a_full_tree_and_greedy_clients_fit_in_128_mib(memory_limit, make_server):
    server = make_server(SETTINGS, prefix=memory_limit(128)).start()
    assert metric(server, "memory_limit_bytes") == 128 * MIB
    with session(server) as client, contextlib.ExitStack() as greedy:
        count = fill(client, 300)
        assert count * len(VALUE) > 40 * MIB
        for number in range(200):
            with contextlib.suppress(wire.Closed, OSError):
                connection = wire.open_session(server.port, timeout_ms=30_000)
                greedy.callback(connection.close)
                if number % 2:
                    connection.sock.sendall((1_000_000).to_bytes(4, "big") + bytes(900_000))
                else:
                    for _ in range(20):
                        connection.send(wire.GET_DATA, wire.path_watch("/n0"))
        assert server.alive(), f"{server.child.returncode}: {server.log()}"
        for number in range(count // 2):
            client.delete(f"/n{number}")
        wire.eventually(lambda: accepts(client, "/later"))
        wire.eventually(lambda: metric(server, "partial_requests_closed") + metric(server, "readers_closed") > 0)


@tiers.RESOURCES
@pytest.mark.sample(feed="true")
@pytest.mark.time_limit(180)
@pytest.mark.parametrize("feed", ["false", "true"])
def test_large_writes_wait_or_fail_within_512_mib(memory_limit, make_server, feed):
    settings = {"jute.maxbuffer": 65 * MIB, "maxSessionTimeout": 600_000, "feed.always_buffer": feed}
    server, value = make_server(SETTINGS | settings, prefix=memory_limit(512)).start(), os.urandom(MIB) * 64
    client = wire.open_session(server.port, timeout_ms=600_000)
    client.sock.settimeout(120)
    client.create("/0", value)
    for _ in range(4):
        client.send(wire.SET_DATA, wire.set_data_record("/0", value))
    assert [client.receive_reply().err for _ in range(4)] == [wire.OK] * 4
    codes = (client.code(wire.CREATE, wire.create_record(f"/{number}", value)) for number in range(1, 8))
    created = len(list(itertools.takewhile(lambda code: code == wire.OK, codes)))
    assert (2 if feed == "true" else 4) <= created < 7, server.log()
    assert client.get_data("/0")[0] == value
    client.delete("/0")
    wire.eventually(lambda: client.code(wire.CREATE, wire.create_record("/again", value)) == wire.OK)


@tiers.RESOURCES
@pytest.mark.time_limit(180)
def test_unread_large_responses_right_after_large_writes_stay_within_512_mib(memory_limit, make_server):
    settings = {"jute.maxbuffer": 65 * MIB, "maxSessionTimeout": 600_000}
    server, value = make_server(SETTINGS | settings, prefix=memory_limit(512)).start(), os.urandom(MIB) * 64
    writer = wire.open_session(server.port, timeout_ms=600_000)
    writer.sock.settimeout(120)
    for path in ("/0", "/1", "/2"):
        writer.create(path, value)
    for _ in range(3):
        readers = [wire.open_session(server.port, timeout_ms=600_000) for _ in range(8)]
        writer.delete("/2")
        wire.eventually(lambda: writer.code(wire.CREATE, wire.create_record("/2", value)) == wire.OK)
        for reader in readers:
            reader.send(wire.GET_DATA, wire.path_watch("/1"))
        time.sleep(1)
        for reader in readers:
            reader.sock.close()
    assert writer.get_data("/0")[0] == value


def large_server(make_server, prefix) -> tuple[servers.Server, KazooClient]:
    settings = {"jute.maxbuffer": 65 * MIB, "maxSessionTimeout": 600_000}
    server = make_server(SETTINGS | settings, prefix=prefix).start()
    client = KazooClient(server.hosts, timeout=600)
    client.start(20)
    return server, client


@tiers.RESOURCES
@pytest.mark.time_limit(180)
def test_long_paths_take_no_memory_from_requests(memory_limit, make_server):
    server, client = large_server(make_server, memory_limit(286))
    parent = client.create("/clickhouse/tables/" + "/".join(["n" * 2000] * 10), makepath=True)
    reader = wire.open_session(server.port, timeout_ms=600_000)
    # The paths add up to the whole memory, although the tree stores each name once.
    for first in range(0, 15_000, 500):
        reader.multi(*((wire.CREATE, wire.create_record(f"{parent}/{first + number}")) for number in range(500)))
    paths = [client.create(f"/n{number}", bytes(900_000)) for number in range(12)]
    client.create("/large", bytes(5_000_000))
    reader.send(wire.MULTI_READ, wire.multi_record(*((wire.GET_DATA, wire.path_watch(path)) for path in paths)))
    reader.send(wire.GET_DATA, wire.path_watch("/large"))
    # The client pauses for longer than the server tolerates above its limit.
    time.sleep(2.5)
    results = reader.receive_reply()
    assert results.err == wire.OK and results.body.take(12 * 900_000)
    assert reader.receive_reply().err == wire.OK
    end(client)


@tiers.RESOURCES
@pytest.mark.time_limit(180)
def test_a_large_node_in_a_nearly_full_tree_is_read_and_rewritten_beside_a_writer(memory_limit, make_server):
    server, client = large_server(make_server, memory_limit(386))
    value = os.urandom(MIB) * 40
    client.create("/large", value)
    client.create("/busy", value[: 5 * MIB])
    for number in range((metric(server, "tree_limit_bytes") * 95 // 100 - 45 * MIB) // len(VALUE)):
        client.create(f"/n{number}", VALUE)
    is_done = threading.Event()

    def write():
        with session(server) as writer:
            while not is_done.wait(0.2):
                writer.set("/busy", value[: 5 * MIB])

    with ThreadPoolExecutor() as pool:
        writing = pool.submit(write)
        try:
            wire.eventually(lambda: client.exists("/busy").version > 0)
            for version in range(1, 5):
                assert client.get_async("/large").get(timeout=60)[0] == value
                assert client.set_async("/large", value).get(timeout=60).version == version
        finally:
            is_done.set()
        writing.result()
    end(client)


@tiers.RESOURCES
@pytest.mark.time_limit(180)
def test_one_address_gets_half_of_the_planned_sessions(memory_limit, make_server):
    # No session may expire before the last one is opened.
    server = make_server({**SETTINGS, "maxSessionTimeout": 180_000}, flags=["--shards", "1"], prefix=memory_limit(64)).start()
    limit = metric(server, "sessions_limit")

    def open_and_leave(_):
        wire.open_session(server.port, timeout_ms=180_000).close()

    with ThreadPoolExecutor(16) as pool:
        list(pool.map(open_and_leave, range(limit // 2)))
    with pytest.raises(wire.Closed):
        wire.open_session(server.port)
    assert metric(server, "sessions_refused") == 1


def overwrite(client: KazooClient, nodes: int, writes: int) -> None:
    """Overwrites the nodes in turn, eight at a time, each time together with a create. No write may fail."""
    for first in range(0, writes, 8):
        pending = [client.set_async(f"/n{number % nodes}", VALUE[::-1]) for number in range(first, first + 8)]
        client.create("/small", sequence=True)
        for write in pending:
            write.get(timeout=30)


@pytest.mark.time_limit(300)
@pytest.mark.parametrize(
    ("limit_mib", "nodes", "role"),
    [
        (128, 90, "leader"),
        pytest.param(512, 400, "leader", marks=tiers.RESOURCES),
        pytest.param(512, 560, "follower", marks=tiers.RESOURCES),
    ],
)
def test_snapshots_and_a_stalled_backup_fail_no_write(memory_limit, ensemble, limit_mib, nodes, role):
    for server in ensemble.servers:
        # The download stalls for as long as the writes take.
        server.settings |= {**with_admin_port(), "snapCount": nodes, "admin.idleTimeout": 300_000}
        server.prefix = memory_limit(limit_mib)
        server.spawn()
    for server in ensemble.servers:
        ensemble.wait_until_serving(server)
    source = next(server for server in ensemble.servers if servers.mode(server) == role)
    with session(source) as client:
        for number in range(nodes):
            client.create(f"/n{number}", VALUE)
        url = f"http://127.0.0.1:{source.settings['admin.serverPort']}/backup"
        with urllib.request.urlopen(urllib.request.Request(url, headers=admin_client.token(source)), timeout=60) as download:
            overwrite(client, nodes, 2 * nodes)
            (source.home / "backup").write_bytes(download.read())
    assert "spilling the rest of a backup" in source.log()
    verified = run("verify", source.home / "backup")
    assert verified.returncode == 0, verified
    assert VALUE[::-1][:100] not in (source.home / "backup").read_bytes()
    for server in ensemble.servers:
        assert server.alive() and list(server.data_dir.glob("snapshot.*")), server.log()


@pytest.mark.parametrize(("limit_mib", "nice"), [(128, 10), (2048, 19)])
def test_a_backup_has_the_lowest_priority_unless_writes_may_wait_for_it(memory_limit, make_server, limit_mib, nice):
    server = make_server(with_admin_port())
    server.prefix = memory_limit(limit_mib)
    server.start()
    with session(server) as client:
        for number in range(60):
            client.create(f"/n{number}", VALUE)
    url = f"http://127.0.0.1:{server.settings['admin.serverPort']}/backup"
    with urllib.request.urlopen(urllib.request.Request(url, headers=admin_client.token(server)), timeout=60):
        threads = subprocess.check_output(["ps", "-L", "-o", "comm=,nice=", str(server.child.pid)], text=True)
    assert [int(line.split()[1]) for line in threads.splitlines() if line.startswith("backup")] == [nice]


@pytest.fixture
def ensemble():
    three = servers.Ensemble(3, {**SETTINGS, "initLimit": 10, "syncLimit": 5})
    yield three
    three.remove()


def lead(ensemble: servers.Ensemble, number: int) -> None:
    """Starts server `number` and the next one, so that the third joins as a follower."""
    pair = ensemble.servers[number - 1 : number + 1]
    for server in pair:
        server.flags += ["--new"]
        server.spawn()
    for server in pair:
        ensemble.wait_until_serving(server)


@tiers.RESOURCES
@pytest.mark.time_limit(180)
def test_the_smallest_member_limits_the_tree_even_while_it_is_down(memory_limit, ensemble):
    small = ensemble.servers[2]
    small.prefix = memory_limit(128)
    lead(ensemble, 1)
    ensemble.wait_until_serving(small.spawn())
    limit = metric(small, "tree_limit_bytes")
    small.kill()
    with session(ensemble.leader()) as client:
        count = fill(client, 300)
    assert limit * 0.9 < count * len(VALUE) < limit * 1.1
    ensemble.wait_until_serving(small.spawn())
    with session(small) as client:
        assert client.get(f"/n{count - 1}")[0] == VALUE


@tiers.RESOURCES
@pytest.mark.time_limit(400)
def test_a_follower_that_cannot_hold_two_trees_restarts_to_install_a_snapshot(memory_limit, ensemble):
    small = ensemble.servers[2]
    small.prefix = memory_limit(128)
    lead(ensemble, 1)
    ensemble.wait_until_serving(small.spawn())
    with session(ensemble.leader()) as client:
        for number in range(60):
            client.create(f"/n{number}", VALUE)
        with session(small):
            pass
        small.kill()
        # More than the log that the leader retains.
        for number in range(1200):
            client.set(f"/n{number % 60}", VALUE)
        last = client.last_zxid
    small.spawn()

    def has_caught_up():
        with contextlib.suppress(OSError):
            lines = servers.four_letters(small.port, b"srvr").splitlines()
            return any(line.startswith("Zxid: ") and int(line[6:], 16) >= last for line in lines)

    wire.eventually(has_caught_up, within_s=120, every_s=0.2)
    assert "does not fit in memory" in small.log(), small.log()
    with session(small) as client:
        assert client.exists("/n59").version == 20


@pytest.mark.time_limit(180)
@pytest.mark.parametrize(("limit_mib", "nodes"), [(128, 60), pytest.param(600, 440, marks=tiers.RESOURCES)])
def test_a_restore_that_does_not_fit_is_rejected_before_it_is_committed(memory_limit, make_server, limit_mib, nodes):
    server = make_server(with_admin_port(), prefix=memory_limit(limit_mib)).start()
    url, backup = f"http://127.0.0.1:{server.settings['admin.serverPort']}", server.home / "backup"
    kept = nodes * 2 // 3
    with session(server) as client:
        for number in range(nodes):
            client.create(f"/n{number}", VALUE)
        assert run("backup", backup, "--http", url).returncode == 0
        for number in range(kept, nodes):
            client.delete(f"/n{number}")
    restore = run("restore", backup, "--everything", "--yes", "--http", url)
    assert restore.returncode == 1 and "lack the memory" in restore.stderr, restore.stderr + server.log()
    # The larger backup already exceeds the tree's limit while it is staged.
    assert ("restore rejected" if limit_mib == 128 else "tree memory exceeds") in server.log()
    with session(server) as client:
        assert not client.exists("/zookeeper/restore") or client.get_children("/zookeeper/restore") == []
    server.kill()
    with session(server.start()) as client:
        assert len(client.get_children("/")) == kept + 1
        for number in range(kept):
            client.delete(f"/n{number}")
        wire.eventually(lambda: metric(server, "part_tree_memory_part_bytes") < 5 * MIB)
    restore = run("restore", backup, "--everything", "--yes", "--http", url)
    assert restore.returncode == 0, restore.stderr + server.log()
    with session(server) as client:
        assert len(client.get_children("/")) == nodes + 1


# ---- disk space


@pytest.fixture(params=[pytest.param("btrfs", marks=pytest.mark.needs("btrfs")), "ext4"])
def volume(request, after_servers):
    """A file system of 1 GiB on a loop device."""
    prerequisites.require("root")
    home = servers.fresh_dir()
    after_servers.callback(shutil.rmtree, home)
    image, point = home / "image", home / "mount"
    point.mkdir()
    with image.open("wb") as file:
        file.truncate(1024 * MIB)
    subprocess.run([f"mkfs.{request.param}", "-q", *(["-m", "0"] if request.param == "ext4" else []), image], check=True)
    subprocess.run(["mount", "-o", "loop", image, point], check=True)
    after_servers.callback(subprocess.run, ["umount", "-l", point], check=True)
    return point


def reports_full_disk(server: servers.Server) -> bool:
    return admin_client.get_json(server, "/statusz")["is_disk_full"]


def test_a_disk_without_room_for_a_snapshot_is_reported_as_full(small_disk, make_server):  # noqa: F811
    server = make_server(with_admin_port() | {"snapSizeLimitInKb": 8192}, data_dir=small_disk / "data").start()
    with session(server) as client:
        wire.eventually(lambda: any(path.stat().st_size >= 64 * MIB for path in small_disk.glob("data/log.0003")))
        assert not reports_full_disk(server)
        take_all_room(small_disk)
        fill(client, 1000)
    assert reports_full_disk(server) and metric(server, "disk_reserve_in_use") == 1


def test_a_disk_without_room_for_a_log_segment_is_reported_as_full(small_disk, make_server):  # noqa: F811
    # The reserve and two segments fit. The log needs three.
    ballast = take_all_room(small_disk)
    os.truncate(ballast, ballast.stat().st_size - 200 * MIB)
    server = make_server(with_admin_port(), data_dir=small_disk / "data").start()
    with session(server) as client:
        wire.eventually(lambda: "cannot allocate a log segment" in server.log())
        assert not accepts(client, "/early") and metric(server, "disk_reserve_in_use") == 0
        assert reports_full_disk(server)
        ballast.unlink()
        wire.eventually(lambda: accepts(client, "/late"), every_s=0.2)
    assert not reports_full_disk(server)


@tiers.RESOURCES
@pytest.mark.time_limit(180)
def test_an_operator_connects_and_deletes_on_a_full_disk(volume, make_server):
    server = make_server(with_admin_port(), data_dir=volume / "data").start()
    with session(server) as client:
        for number in range(20):
            client.create(f"/old{number}", VALUE)
        wire.eventually(lambda: any(path.stat().st_size >= 64 * MIB for path in volume.glob("data/log.0003")))
        ballast = take_all_room(volume)
        count = fill(client, 1000)
    assert reports_full_disk(server)
    with session(server) as operator:
        operator.delete("/old0")
        several = operator.transaction()
        for number in range(1, 10):
            several.delete(f"/old{number}")
        assert several.commit() == [True] * 9
        assert not accepts(operator, "/more")
    server.kill()
    with session(server.start()) as operator:
        operator.delete("/old10")
        assert len(operator.get_children("/")) == 1 + 9 + count
        ballast.unlink()
        wire.eventually(lambda: accepts(operator, "/more"), within_s=60, every_s=0.2)
    assert metric(server, "disk_reserve_in_use") == 0


# ---- recovery


def test_the_liveness_probe_is_answered_during_recovery(make_server):
    server = make_server(with_admin_port()).start()
    assert server.terminate()[0] == 0

    def status(path):
        with contextlib.suppress(OSError):
            return admin_client.request(server, "GET", path).status

    # A lease blocks the server's open of the log, and signals its holder.
    before = signal.signal(signal.SIGIO, signal.SIG_IGN)
    with (server.data_dir / "log.0000").open("rb") as log:
        fcntl.fcntl(log, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        server.spawn()
        wire.eventually(lambda: status("/livez") == 200)
        assert (status("/readyz"), status("/metrics"), server.serves()) == (503, 503, False)
    signal.signal(signal.SIGIO, before)
    admin_client.wait_until_ready(server)
