"""The change feed and watch replay on real servers, with a consumer that is written from docs/internals/client-protocol.md alone."""

import contextlib
import itertools
import os
import random
import shutil
import subprocess
import threading
import time

import pytest
import servers
import wire
from feed_consumer import (
    ACL_CHANGED,
    ANN,
    CREATED,
    DATA_CHANGED,
    DELETED,
    FEED,
    FEED_CREDIT,
    FEED_STOP,
    NOT_IN_HISTORY,
    OTHER_ENSEMBLE,
    POSITION,
    REPLAY,
    REVOKED,
    SETTINGS,
    SNAPSHOT,
    TOO_OLD,
    ZXID,
    Consumer,
    connect,
    error_of,
    feed_record,
    kill_and_restart,
    last_zxid,
    metric,
    restore_watches,
)
from test_java import COMPILE_LIMIT_S, SOURCES, class_path
from wire import i32, string

pytestmark = [pytest.mark.also_in(part="feed"), pytest.mark.falconer_only("ZooKeeper has no change feed")]
# Kills in each test of an ensemble. `.ci/long feed` raises it.
KILLS = int(os.environ.get("FEED_KILLS", "3"))


def test_every_kind_of_change_is_the_same_live_and_after_a_restart(make_server):
    server = make_server(SETTINGS).start()
    client, owner = connect(server.port), connect(server.port)
    for path in ("/app", "/app/old", "/app/tree", "/app/tree/leaf"):
        client.create(path)
    owner.create("/app/owned", flags=wire.EPHEMERAL)
    live, single = Consumer(server.port, "/app").reach(), Consumer(server.port, "/app/old", recursive=False).reach()
    start = live.position

    stat = client.set_data("/app/old", b"new")
    client.create("/application")
    client.create("/app/old/child")
    client.multi((wire.CREATE, wire.create_record("/app/m", b"1")), (wire.SET_DATA, wire.set_data_record("/app/m", b"22")))
    client.ok(503, string("/app/tree") + i32(10))
    owner.ok(wire.CLOSE_SESSION)
    client.ok(wire.CREATE_TTL, wire.ttl_record("/app/ttl", 1))
    wire.eventually(lambda: not client.exists("/app/ttl"))
    client.ok(wire.CREATE_CONTAINER, wire.create_record("/app/box", flags=wire.CONTAINER))
    client.create("/app/box/x")
    client.delete("/app/box/x")
    wire.eventually(lambda: not client.exists("/app/box"))
    end = last_zxid(client)

    assert live.reach(end).summary() == [
        [(DATA_CHANGED, "/app/old")],
        [(CREATED, "/app/old/child")],
        [(CREATED, "/app/m"), (DATA_CHANGED, "/app/m")],
        [(DELETED, "/app/tree/leaf"), (DELETED, "/app/tree")],
        [(DELETED, "/app/owned")],
        [(CREATED, "/app/ttl")],
        [(DELETED, "/app/ttl")],
        [(CREATED, "/app/box")],
        [(CREATED, "/app/box/x")],
        [(DELETED, "/app/box/x")],
        [(DELETED, "/app/box")],
    ]
    first = live.groups[0]
    assert (first.position.zxid, first.time, first.changes) == (stat.mzxid, stat.mtime, [(DATA_CHANGED, "/app/old", b"new", stat)])
    assert [(change.data, change.stat.version) for change in live.groups[2].changes] == [(b"1", 0), (b"22", 1)]
    assert single.reach(end).groups == live.groups[:1]
    assert (metric(server, "feed_rebuilds"), metric(server, "feed_consumers")) == (0, 2)

    server.kill()
    server.start()
    assert Consumer(server.port, "/app", POSITION, start).reach(end).groups == live.groups
    assert Consumer(server.port, "/app", ZXID, (0, stat.mzxid, 0)).reach(end).groups == live.groups[1:]
    assert metric(server, "feed_rebuilds") == 0


def test_a_consumer_sees_only_what_it_may_read(make_server):
    server = make_server(SETTINGS).start()
    ann = connect(server.port)
    ann.auth("digest", b"ann:pw")
    ann.create("/secret", b"s", acl=ANN)
    ann.create("/secret/open")
    ann.create("/shared", b"1")
    assert connect(server.port).code(FEED, feed_record("/secret")) == wire.NO_AUTH
    live = Consumer(server.port, "/", SNAPSHOT).reach()
    assert [node.path for node in live.nodes if not node.path.startswith("/zookeeper")] == ["/", "/shared"]
    start = live.position

    ann.set_data("/secret", b"t")
    ann.ok(wire.SET_ACL, wire.set_acl_record("/shared", ANN))
    ann.set_data("/shared", b"hidden")
    ann.set_data("/shared", b"2")
    ann.ok(wire.SET_ACL, wire.set_acl_record("/shared", wire.OPEN))
    ann.delete("/secret/open")
    ann.delete("/secret")
    end = last_zxid(ann)
    assert live.reach(end).summary() == [[(REVOKED, "/shared")], [(ACL_CHANGED, "/shared")]]
    assert live.groups[1].changes[0].data == b"2"

    server.terminate()
    server.start()
    assert Consumer(server.port, "/", POSITION, start).reach(end).groups == live.groups
    assert len(Consumer(server.port, "/", POSITION, start, credentials=b"ann:pw").reach(end).groups) == 7


def test_bad_requests_and_foreign_positions_are_errors(make_server, tmp_path):
    server, other = make_server(SETTINGS).start(), make_server(SETTINGS).start()
    client = connect(server.port)
    for record in (feed_record("no-slash"), feed_record("/" + "x" * 4096)):
        assert client.code(FEED, record) == wire.BAD_ARGUMENTS
    for record in (feed_record("/", start=4), feed_record("/", credit=-1), feed_record("/")[:-1]):
        assert client.code(FEED, record) == wire.MARSHALLING
    assert (client.code(FEED_CREDIT, i32(1)), client.code(FEED_STOP)) == (wire.OK, wire.OK)
    assert error_of(other.port, POSITION, Consumer(server.port, "/").reach().position)[0] == OTHER_ENSEMBLE
    assert error_of(server.port, ZXID, (0, 1 << 60, 0))[0] == NOT_IN_HISTORY

    # A copy of the data directory is put back, and the server then uses the same zxids for another history.
    def position_after_creating(name):
        writer = connect(server.start().port)
        writer.create(name)
        position = Consumer(server.port, "/").reach().position
        writer.create(f"{name}/later")
        return position

    server.terminate()
    shutil.copytree(server.data_dir, tmp_path / "copy")
    lost = position_after_creating("/first")
    server.terminate()
    shutil.rmtree(server.data_dir)
    shutil.move(tmp_path / "copy", server.data_dir)
    assert position_after_creating("/second").zxid == lost.zxid
    assert error_of(server.port, POSITION, lost)[0] == NOT_IN_HISTORY


def test_a_slow_consumer_holds_no_memory_and_misses_nothing(make_server):
    server = make_server({**SETTINGS, "feed.buffer_mb": 1}).start()
    client = connect(server.port)
    client.create("/big")
    paused, deaf = Consumer(server.port, "/big", credit=1).reach(), Consumer(server.port, "/big").reach()
    for _ in range(100):
        end = client.set_data("/big", bytes(200_000)).mzxid
    assert metric(server, "queued_bytes") < 1 << 20
    assert paused.connection.call(wire.PING, xid=-2).err == wire.OK, "a consumer without credit gets no message"
    paused.connection.send(FEED_CREDIT, i32(1 << 30))
    for consumer in (paused, deaf):
        assert [group.changes[0].stat.version for group in consumer.reach(end).groups] == list(range(1, 101))
    assert metric(server, "feed_rebuilds") == 0


@pytest.mark.long_only(part="feed")
@pytest.mark.time_limit(300)
@pytest.mark.parametrize("retention_s", [0, 3600])
def test_retention_decides_whether_a_position_is_too_old(make_server, retention_s):
    server = make_server({**REPLAY, "feed.retention_s": retention_s}).start()
    client, watcher = connect(server.port), connect(server.port)
    client.create("/big")
    seen = watcher.call(wire.ADD_WATCH, string("/small") + i32(0)).zxid
    watcher.close()
    start = Consumer(server.port, "/small").reach().position
    client.create("/small")
    for _ in range(400):
        end = client.set_data("/big", bytes(1_000_000)).mzxid
        # The change files yield to writes that outpace them.
        time.sleep(0.02)
    server.terminate()
    watcher = restore_watches(server.start().port, watcher.hello, seen, persistent=["/small"])
    oldest = metric(server, "feed_oldest_zxid")
    if retention_s:
        assert Consumer(server.port, "/small", POSITION, start).reach(end).summary() == [[(CREATED, "/small")]]
        assert (oldest, watcher.take_events()) == (0, [(wire.CREATED, "/small")])
    else:
        assert error_of(server.port, POSITION, start) == (TOO_OLD, oldest)
        assert Consumer(server.port, "/big", ZXID, (0, oldest, 0)).reach(end).groups[0].position.zxid == oldest + 1
        assert (watcher.take_events(), metric(server, "watch_replays_failed")) == ([], 1)
        assert "cannot replay missed watch events" in server.log()


@pytest.mark.parametrize("replay", ["false", "true"])
def test_missed_events_precede_the_response_to_set_watches(make_server, replay):
    server = make_server({**SETTINGS, "watch.replay": replay}).start()
    client, watcher = connect(server.port), connect(server.port)
    client.auth("digest", b"ann:pw")
    seen = watcher.call(wire.ADD_WATCH, string("/r") + i32(1)).zxid
    watcher.close()
    for path in ("/p", "/p/child", "/r", "/r/child"):
        client.create(path)
    client.create("/r/secret", acl=ANN)
    changed = client.set_data("/r/child", b"x").mzxid
    watcher = restore_watches(server.port, watcher.hello, seen, ["/p"], ["/r"])
    missed = [(wire.CREATED, "/p"), (wire.CHILDREN_CHANGED, "/p"), (wire.CREATED, "/r"), (wire.CREATED, "/r/child")]
    missed.append((wire.DATA_CHANGED, "/r/child"))
    assert [(event.kind, event.path) for event in watcher.events] == (missed if replay == "true" else [])
    if replay == "true":
        assert (watcher.events[-1].zxid, watcher.set_watches_zxid) == (changed, seen)
    client.delete("/r/child")
    watcher.call(wire.SYNC, string("/"))
    assert watcher.take_events()[-1] == (wire.DELETED, "/r/child")


def test_a_client_that_freezes_during_a_replay_loses_its_session(make_server):
    server = make_server(REPLAY).start()
    client, watcher = connect(server.port), wire.open_session(server.port, timeout_ms=4000)
    path = client.create("/" + "x" * 2000)
    watcher.create("/lock", flags=wire.EPHEMERAL)
    seen, hello = watcher.call(wire.ADD_WATCH, string(path) + i32(0)).zxid, watcher.hello
    watcher.close()
    # More events than the sockets can buffer.
    for _ in range(20):
        client.multi(*[(wire.SET_DATA, wire.set_data_record(path, b""))] * 200)
    frozen = wire.open_session(server.port, session=hello.session, password=hello.password, last_zxid=seen, timeout_ms=4000)
    frozen.send(wire.SET_WATCHES2, wire.set_watches_record(seen, [], [], [], [path], []), xid=-8)
    wire.eventually(lambda: not client.exists("/lock"))


def test_the_watermark_is_found_across_snapshots(make_server):
    server = make_server({**REPLAY, "tickTime": 100, "snapCount": 10, "autopurge.snapRetainCount": 100}).start()
    client, watcher = connect(server.port), wire.open_session(server.port, timeout_ms=1500)
    seen = watcher.call(wire.ADD_WATCH, string("/") + i32(1)).zxid
    client.create("/early")
    # Long enough for three delivery marks, with several snapshots between them.
    deadline = time.monotonic() + 12
    while time.monotonic() < deadline:
        client.set_data("/", b"")
        watcher.take_events()
        time.sleep(0.05)
    watcher.close()
    client.create("/missed")
    server.kill()
    events = restore_watches(server.start().port, watcher.hello, seen, recursive=["/"]).take_events()
    assert events[-1] == (wire.CREATED, "/missed") and (wire.CREATED, "/early") not in events


def test_the_watermark_bounds_repeats_even_after_a_restart(make_server):
    server = make_server({**REPLAY, "tickTime": 100}).start()
    client, watcher = connect(server.port), wire.open_session(server.port, timeout_ms=800)
    seen = watcher.call(wire.ADD_WATCH, string("/") + i32(1)).zxid
    client.create("/early")
    created = last_zxid(client)

    def is_marked_twice():
        watcher.call(wire.PING, xid=-2)
        # One more transaction identifies the client of the marks.
        return last_zxid(client) >= created + 3

    wire.eventually(is_marked_twice)
    client.create("/late")
    assert watcher.take_events()[0] == (wire.CREATED, "/early")
    for restarts in (False, True):
        if restarts:
            server.kill()
            server.start()
        watcher = restore_watches(server.port, watcher.hello, seen, recursive=["/"])
        assert watcher.take_events() == [(wire.CREATED, "/late")]


@contextlib.contextmanager
def ensemble_under_load(settings):
    """Yields an ensemble and two functions. One starts creating /load/N with rising N. The other stops and returns a zxid and the nodes."""
    ensemble, stop = servers.Ensemble(3, {**settings, "snapCount": 200, "feed.retention_s": 3600}), threading.Event()

    def write():
        numbers = itertools.count()
        for server in itertools.cycle(ensemble.servers):
            with contextlib.suppress(OSError, wire.Closed, wire.Refused), contextlib.closing(connect(server.port)) as client:
                while not stop.wait(0.002):
                    client.create(f"/load/{next(numbers):08}")
            if stop.wait(0.02):
                return

    def finish():
        stop.set()
        writer.join()
        client = connect(ensemble.leader().port)
        return last_zxid(client), [f"/load/{name}" for name in sorted(client.children("/load")[0])]

    writer = threading.Thread(target=write)
    try:
        connect(ensemble.start().leader().port).create("/load")
        yield ensemble, writer.start, finish
    finally:
        stop.set()
        ensemble.remove()


@pytest.mark.time_limit(60 + 10 * KILLS)
def test_a_consumer_gets_every_change_once_across_kills_and_elections():
    dice, paths = random.Random(1), []
    with ensemble_under_load(SETTINGS) as (ensemble, start_writing, finish):
        position = Consumer(ensemble.leader().port, "/load").reach().position
        start_writing()
        for kill in range(KILLS):
            server = dice.choice(ensemble.servers)
            consumer = Consumer(server.port, "/load", POSITION, position)
            while len(consumer.groups) < 50:
                consumer.receive()
            kill_and_restart(ensemble, ensemble.leader() if kill % 2 == 0 else server)
            consumer.connection.close()
            paths += [change.path for group in consumer.groups for change in group.changes]
            position = consumer.position
        end, created = finish()
        for server in ensemble.servers:
            rest = Consumer(server.port, "/load", POSITION, position).reach(end).groups
            assert paths + [change.path for group in rest for change in group.changes] == created


@pytest.mark.long_only(part="feed")
@pytest.mark.time_limit(120 + 10 * KILLS)
def test_the_stock_java_client_misses_nothing_and_curator_cache_stays_exact(tmp_path):
    jars = class_path()
    subprocess.run(["javac", "-d", tmp_path, "-cp", jars, SOURCES / "Replay.java"], timeout=COMPILE_LIMIT_S, check=True)
    with ensemble_under_load(REPLAY) as (ensemble, start_writing, finish):
        command = ["java", "-Xmx512m", "-XX:+UseSerialGC", "-cp", f"{tmp_path}:{jars}", "Replay", ensemble.hosts, "/load"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as java:
            try:
                assert java.stdout.readline() == "watching\n"
                start_writing()
                for kill in range(KILLS):
                    kill_and_restart(ensemble, ensemble.servers[kill % 3])
                _, created = finish()
                report, _ = java.communicate(timeout=60)
            finally:
                java.kill()
        events, cached, reconnects = (line.split() for line in report.splitlines())
        assert (events, cached) == (created, created)
        assert int(reconnects[0]) > 0
