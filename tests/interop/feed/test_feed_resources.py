"""The change feed beside a large tree, a full or stalled disk, and servers of release 0.7.0."""

import contextlib
import fcntl
import os
import re
import signal
import subprocess
import time
from pathlib import Path

import prerequisites
import pytest
import servers
import tiers
import wire
from feed_consumer import (
    ANN,
    POSITION,
    REPLAY,
    REVOKED,
    SETTINGS,
    SNAPSHOT,
    TOO_OLD,
    ZXID,
    Consumer,
    FeedEndedError,
    connect,
    error_of,
    last_zxid,
    metric,
)
from test_disk import DISK_MIB, MIB, small_disk, take_all_room  # noqa: F401

pytestmark = [pytest.mark.slow, pytest.mark.falconer_only("ZooKeeper has no change feed")]

RELEASE = prerequisites.release_binary("0.7.0")
SNAPSHOT_STALLED = 5
REMOVE_RECURSIVE = 503
MEGABYTE = bytes(1_000_000)


def fill(client):
    """Makes the tree larger than the memory that consumers may cost."""
    for number in range(80):
        client.create(f"/large-{number}", MEGABYTE)


def versions(consumer, end):
    return [group.changes[0].stat.version for group in consumer.reach(end).groups]


def change_files(server):
    return sorted(server.data_dir.glob("changes.0*"))


def change_file_bytes(server):
    with contextlib.suppress(FileNotFoundError):
        return sum(path.stat().st_size for path in change_files(server))
    return change_file_bytes(server)


@contextlib.contextmanager
def within_64_mb(server):
    # Resets the peak to the current size.
    Path(f"/proc/{server.pid}/clear_refs").write_text("5")
    before = server.resident_mib() * MIB
    yield
    peak = int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{server.pid}/status").read_text())[1]) * 1024
    assert peak - before <= 64e6


@contextlib.contextmanager
def stalled(path):
    """Holds a lease on the file, so that the server blocks when it opens it. Yields a function that tells whether it has."""
    handler = signal.signal(signal.SIGIO, signal.SIG_IGN)
    with path.open("r+b") as file:
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        yield lambda: fcntl.fcntl(file, fcntl.F_GETLEASE) != fcntl.F_WRLCK
    signal.signal(signal.SIGIO, handler)


def assert_watch_gives_up(server, position):
    start = "{:016x}-{:x}-{:016x}".format(*(field % 2**64 for field in position))
    command = [servers.BINARY, "watch", "-R", "/", "--from", start, "--server", server.hosts]
    assert subprocess.run(command, capture_output=True, timeout=20).returncode == 1


@pytest.mark.time_limit(120)
def test_no_recorded_position_costs_a_copy_of_a_large_tree(make_server):
    server = make_server({**SETTINGS, "feed.buffer_mb": 1}).start()
    client = connect(server.port)
    fill(client)
    client.create("/small")
    live = Consumer(server.port, "/small").reach()
    for _ in range(100):
        end = client.set_data("/small", bytes(20_000)).mzxid
    groups = live.reach(end).groups
    server.terminate()
    with within_64_mb(server.start()):
        consumers = {number: Consumer(server.port, "/small", POSITION, groups[number].position) for number in range(0, 100, 5)}
        for number, consumer in consumers.items():
            assert consumer.reach(end).groups == groups[number + 1 :]
        assert metric(server, "feed_rebuilds") == 0


@pytest.mark.time_limit(120)
def test_changes_from_before_the_first_consumer_and_from_a_corrupt_file_are_rebuilt_beside_a_large_tree(make_server):
    server = make_server({**SETTINGS, "feed.buffer_mb": 1}).start()
    client = connect(server.port)
    fill(client)
    client.create("/small")
    end = [client.set_data("/small", b"").mzxid for _ in range(3)][-1]
    assert versions(Consumer(server.port, "/small", ZXID, (0, end - 1, 0)), end) == [3]
    assert versions(Consumer(server.port, "/small", ZXID), end) == [0, 1, 2, 3]
    assert metric(server, "feed_rebuilds") == 1
    server.terminate()
    os.truncate(change_files(server)[0], 100)
    assert versions(Consumer(server.start().port, "/small", ZXID), end) == [0, 1, 2, 3]


@pytest.mark.time_limit(120)
def test_a_rebuild_may_take_more_than_the_usual_size_of_the_files(make_server):
    server = make_server({**SETTINGS, "feed.retention_mb": 400}).start()
    client = connect(server.port)
    client.create("/small")
    client.create("/large", MEGABYTE)
    for _ in range(300):
        client.ok(wire.SET_ACL, wire.set_acl_record("/large", wire.OPEN))
    end = client.set_data("/small", b"").mzxid
    assert versions(Consumer(server.port, "/small", ZXID), end) == [0, 1]
    assert 300e6 < change_file_bytes(server) <= 400 * MIB


@pytest.mark.time_limit(120)
def test_one_rebuild_shows_which_positions_do_not_fit(make_server):
    server = make_server({**SETTINGS, "feed.retention_mb": 256}).start()
    client = connect(server.port)
    client.create("/small")
    client.create("/large", MEGABYTE)
    zxids = [client.call(wire.SET_ACL, wire.set_acl_record("/large", wire.OPEN)).zxid for _ in range(300)]
    end = client.set_data("/small", b"").mzxid
    for zxid in zxids[:3]:
        assert error_of(server.port, ZXID, (0, zxid, 0))[0] == TOO_OLD
    assert metric(server, "feed_rebuilds") == 1
    assert versions(Consumer(server.port, "/small", ZXID, (0, zxids[100], 0)), end) == [1]


@pytest.mark.time_limit(120)
def test_a_rebuild_without_the_memory_for_it_names_the_remedy(make_server):
    server = make_server(SETTINGS, prefix=["prlimit", f"--as={600 * MIB}"]).start()
    client = connect(server.port)
    for number in range(metric(server, "tree_limit_bytes") * 9 // 10 // len(MEGABYTE)):
        client.create(f"/large-{number}", MEGABYTE)
    assert error_of(server.port, ZXID, (0, 0, 0))[0] == TOO_OLD
    assert "give the server more memory" in server.log()
    client.create("/more")


@pytest.mark.time_limit(120)
def test_deletions_of_restricted_nodes_end_no_consumer_and_invalidate_no_position(make_server):
    server = make_server({**SETTINGS, "feed.buffer_mb": 1}).start()
    client = connect(server.port)
    client.auth("digest", b"ann:pw")
    client.create("/orders")
    client.create("/jobs")
    for first in range(0, 5000, 1000):
        paths = [f"/jobs/{number}{child}" for number in range(first, first + 1000) for child in ("", "/state")]
        client.multi(*[(wire.CREATE, wire.create_record(path, acl=wire.OPEN if "state" in path else ANN)) for path in paths])
    live = Consumer(server.port, "/orders").reach()
    saved = live.position
    client.set_data("/jobs/7/state", b"secret")
    client.ok(REMOVE_RECURSIVE, wire.string("/jobs") + wire.i32(20_000))
    for _ in range(10):
        client.create("/x")
        client.ok(wire.SET_ACL, wire.set_acl_record("/x", [(31, "digest", "u" * 900_000 + ":x")]))
        client.ok(wire.DELETE, wire.path_version("/x"))
    end = client.set_data("/orders", b"").mzxid
    assert versions(live, end) == [1]
    for _ in range(2):
        expected = [[(wire.DELETED, "/jobs")], *[[(REVOKED, "/x")]] * 10, [(wire.DATA_CHANGED, "/orders")]]
        assert Consumer(server.port, "/", POSITION, saved).reach(end).summary() == expected
        server.terminate()
        server.start()


def test_a_live_consumer_receives_set_acls_of_large_nodes_on_a_small_server(make_server):
    server = make_server(SETTINGS, prefix=["prlimit", f"--as={600 * MIB}"]).start()
    client = connect(server.port)
    paths = [client.create(f"/{number}", bytes([number]) * 700_000) for number in range(40)]
    live = Consumer(server.port, "/").reach()
    client.send_raw(b"".join(wire.buffer(wire.i32(1) + wire.i32(wire.SET_ACL) + wire.set_acl_record(path, wire.OPEN)) for path in paths))
    end = [client.receive_reply().zxid for _ in paths][-1]
    assert [group.changes[0].data for group in live.reach(end).groups] == [bytes([number]) * 700_000 for number in range(40)]


def test_a_server_without_memory_for_copies_resumes_feeds_and_survives_pipelined_set_acls(make_server):
    server = make_server(SETTINGS, prefix=["prlimit", f"--as={600 * MIB}"]).start()
    client = connect(server.port)
    for number in range(metric(server, "tree_limit_bytes") * 2 // 3 // len(MEGABYTE)):
        client.create(f"/large-{number}", MEGABYTE)
    position = Consumer(server.port, "/").reach().position
    client.create("/missed")
    server.terminate()
    client = connect(server.start().port)
    assert Consumer(server.port, "/", POSITION, position).reach(last_zxid(client)).summary() == [[(wire.CREATED, "/missed")]]

    elsewhere = Consumer(server.port, "/missed").reach()
    client.send_raw(wire.buffer(wire.i32(1) + wire.i32(wire.SET_ACL) + wire.set_acl_record("/large-0", wire.OPEN)) * 600)
    assert [client.receive_reply().err for _ in range(600)] == [wire.OK] * 600
    assert versions(elsewhere, client.set_data("/missed", b"").mzxid) == [1]


def test_a_paused_snapshot_ends_when_its_version_of_the_tree_takes_too_much_memory(make_server):
    server = make_server(SETTINGS, prefix=["prlimit", f"--as={600 * MIB}"]).start()
    client = connect(server.port)
    paths = [client.create(f"/{number}", MEGABYTE) for number in range(metric(server, "tree_limit_bytes") * 2 // 3 // len(MEGABYTE))]
    paused = Consumer(server.port, "/", SNAPSHOT, credit=1)
    for path in paths:
        client.set_data(path, MEGABYTE)
    with pytest.raises(FeedEndedError) as ended:
        paused.reach()
    assert ended.value.args == (SNAPSHOT_STALLED, 0)


@pytest.mark.time_limit(120)
@pytest.mark.parametrize("is_recorded", [False, True])
def test_a_history_larger_than_the_disk_does_not_fill_it(make_server, small_disk, is_recorded):  # noqa: F811
    server = make_server(SETTINGS, data_dir=small_disk / "data").start()
    client = connect(server.port)
    client.create("/large", MEGABYTE)
    if is_recorded:
        Consumer(server.port, "/other").reach()
    for _ in range(600):
        client.ok(wire.SET_ACL, wire.set_acl_record("/large", wire.OPEN))
    assert error_of(server.port, ZXID, (0, 0, 0))[0] == TOO_OLD
    assert change_file_bytes(server) <= DISK_MIB * MIB / 16
    client.create("/more", MEGABYTE)
    assert "No space left" not in server.log()


def test_on_a_full_disk_the_files_give_way_and_live_consumers_continue(make_server, small_disk):  # noqa: F811
    server = make_server({**SETTINGS, "feed.buffer_mb": 1}, data_dir=small_disk / "data").start()
    client, live = connect(server.port), Consumer(server.port, "/a").reach()
    old = live.position
    client.create("/a")

    def write(count):
        for _ in range(count):
            live.reach(client.set_data("/a", bytes(100_000)).mzxid)
        return live.position

    wire.eventually(lambda: any(b"/a" in path.read_bytes() for path in change_files(server)))
    time.sleep(0.2)
    # The disk fills up after the server has measured its free space.
    with stalled(change_files(server)[0]) as is_waiting:
        write(1)
        wire.eventually(is_waiting)
        ballast = take_all_room(small_disk)
    recent = write(19)
    wire.eventually(lambda: not change_files(server))
    assert versions(Consumer(server.port, "/a", POSITION, recent), write(1).zxid) == [21]
    assert metric(server, "disk_reserve_in_use") == 0
    assert error_of(server.port, POSITION, old)[0] == TOO_OLD
    assert_watch_gives_up(server, old)

    ballast.unlink()
    wire.eventually(lambda: write(1) and change_files(server), every_s=0.2)
    recovered, end = live.position, write(10).zxid
    assert Consumer(server.port, "/a", POSITION, recovered).reach(end).groups == live.groups[-10:]
    assert versions(live, end) == list(range(len(live.groups)))


def test_pings_and_writes_are_answered_while_a_replay_waits_for_the_disk(make_server):
    server = make_server(REPLAY).start()
    watcher = connect(server.port)
    seen, hello = watcher.call(wire.ADD_WATCH, wire.string("/") + wire.i32(1)).zxid, watcher.hello
    watcher.close()
    connect(server.port).create("/missed")
    wire.eventually(lambda: any(b"/missed" in path.read_bytes() for path in change_files(server)))
    server.terminate()
    with stalled(change_files(server.start())[0]):
        watcher = wire.open_session(server.port, session=hello.session, password=hello.password, last_zxid=seen, timeout_ms=2000)
        watcher.send(wire.SET_WATCHES2, wire.set_watches_record(seen, [], [], [], [], ["/"]), xid=-8)
        connect(server.port).create("/meanwhile")
        # Longer than the session timeout.
        for _ in range(10):
            assert (watcher.call(wire.PING, xid=-2).zxid, list(watcher.events)) == (seen, [])
            time.sleep(0.25)
    assert watcher.receive_reply().xid == -8
    assert watcher.take_events() == [(wire.CREATED, "/missed"), (wire.CREATED, "/meanwhile")]


@pytest.mark.time_limit(240)
@tiers.UPGRADE
@pytest.mark.needs("release-0.7.0")
def test_positions_stay_valid_on_every_member_during_an_upgrade_and_back():
    ensemble = servers.Ensemble(3, {**SETTINGS, "replication.election_timeout_ms": 2000})

    def use(server, binary):
        server.falconer_command = lambda: [binary, "serve", server.write_config(server.settings), "--shards", "1"]

    try:
        for server in ensemble.servers:
            use(server, RELEASE)
        client = connect(ensemble.start().leader().port)
        fill(client)
        client.create("/a")
        positions = [Consumer(ensemble.leader().port, "/a").reach(last_zxid(client)).position]
        for binary in (servers.BINARY, RELEASE):
            for server in ensemble.servers:
                server.terminate()
                use(server, binary)
                ensemble.wait_until_serving(server.spawn())
                stat = connect(server.port).set_data("/a", b"")
                for member in ensemble.servers:
                    for version in (0, stat.version - 1):
                        consumer = Consumer(member.port, "/a", POSITION, positions[version])
                        assert versions(consumer, stat.mzxid) == list(range(version + 1, stat.version + 1))
                positions.append(Consumer(server.port, "/a").reach().position)
    finally:
        ensemble.remove()
