"""What the history of the change feed reveals, what resuming costs, and the filters."""

import base64

import pytest
import servers
import wire
from admin_client import request, wait_until_ready, with_admin_port
from feed_consumer import ANN, POSITION, REVOKED, SETTINGS, ZXID, Consumer, connect, feed_record, last_zxid, metric, restore_watches
from feed_stream import Stream
from kazoo.client import KazooClient
from kazoo.security import make_digest_acl

pytestmark = pytest.mark.falconer_only("ZooKeeper has no change feed")


@pytest.mark.parametrize("replay", ["false", "true"])
def test_history_reveals_nothing_that_is_protected_now(make_server, replay):
    server = make_server(with_admin_port(SETTINGS) | {"watch.replay": replay}).start()
    watcher = connect(server.port)
    seen = watcher.call(wire.ADD_WATCH, wire.string("/") + wire.i32(1)).zxid
    watcher.close()
    ann = KazooClient(server.hosts, auth_data=[("digest", "ann:pw")])
    ann.start()
    protected = ["/password", "/parent", "/deleted", "/reused"]
    for path in protected:
        ann.create(path, b"secret")
        ann.create(f"{path}/child", b"secret")
        ann.set_acls(path, [make_digest_acl("ann", "pw", all=True)])
    ann.set("/parent/child", b"secret")
    ann.delete("/deleted", recursive=True)
    ann.delete("/reused", recursive=True)
    ann.create("/reused", b"public")
    ann.stop()
    # The first round reads memory or rebuilds, and the second reads the change files.
    for _ in range(2):
        wait_until_ready(server)
        expected = [[(REVOKED, path)] for path in protected] + [[(wire.CREATED, "/reused")]]
        assert Consumer(server.port, "/", ZXID).reach(last_zxid(connect(server.port))).summary() == expected
        stream = Stream(server, "path=/&from=0&previous=true")
        assert [stream.changes() for _ in protected] == [[("revoked", path, None)] for path in protected]
        assert stream.changes() == [("created", "/reused", b"public")]
        assert len(Consumer(server.port, "/", ZXID, credentials=b"ann:pw").reach(last_zxid(connect(server.port))).groups) == 18
        if replay == "true":
            assert restore_watches(server.port, watcher.hello, seen, recursive=["/"]).take_events() == [(wire.CREATED, "/reused")]
        server.kill()
        server.start()


def test_a_disabled_feed_has_no_opcodes_and_no_route(make_server):
    server = wait_until_ready(make_server(with_admin_port(SETTINGS) | {"feed.enabled": "false", "feed.retention_mb": 300}).start())
    client = connect(server.port)
    assert [client.code(opcode, feed_record("/")) for opcode in range(2020, 2024)] == [-6] * 4
    assert request(server, "GET", "/api/feed?path=/").status == 404
    client.create("/a")
    assert not list(server.data_dir.glob("changes.*"))


def test_a_member_without_consumers_resumes_without_a_second_tree():
    ensemble = servers.Ensemble(3, {**SETTINGS, "feed.buffer_mb": 1})
    try:
        leader = ensemble.start().leader()
        client = connect(leader.port)
        client.create("/big")
        assert not any(list(server.data_dir.glob("changes.*")) for server in ensemble.servers)
        position = Consumer(leader.port, "/big").reach().position
        for _ in range(50):
            end = client.set_data("/big", bytes(50_000)).mzxid
        for server in (server for server in ensemble.servers if server is not leader):
            for _ in range(2):
                groups = Consumer(server.port, "/big", POSITION, position).reach(end).groups
                assert ([group.changes[0].stat.version for group in groups], metric(server, "feed_rebuilds")) == (list(range(1, 51)), 0)
                server.kill()
                ensemble.wait_until_serving(server.spawn())
    finally:
        ensemble.remove()


def test_a_member_keeps_recording_after_a_restart_without_any_change():
    ensemble = servers.Ensemble(3, SETTINGS)
    try:
        leader = ensemble.start().leader()
        client, consumer = connect(leader.port), Consumer(leader.port, "/").reach()
        follower = next(server for server in ensemble.servers if server is not leader)
        wire.eventually((follower.data_dir / "changes.active").exists)
        follower.terminate()
        ensemble.wait_until_serving(follower.spawn())
        client.create("/a")
        resumed = Consumer(follower.port, "/", POSITION, consumer.position).reach(last_zxid(client))
        assert (resumed.summary(), metric(follower, "feed_rebuilds")) == ([[(wire.CREATED, "/a")]], 0)
    finally:
        ensemble.remove()


def test_multis_that_delete_restricted_nodes_neither_reveal_names_nor_shorten_the_history(make_server):
    server = make_server({**SETTINGS, "feed.buffer_mb": 1}).start()
    ann, start = connect(server.port), Consumer(server.port, "/").reach().position
    ann.auth("digest", b"ann:pw")

    def create_and_delete(acls):
        creates = [(wire.CREATE, wire.create_record(path, acl=acl)) for path, acl in acls.items()]
        ann.multi(*creates, *[(wire.DELETE, wire.path_version(path)) for path in reversed(acls)])

    create_and_delete({"/hidden": ANN, "/hidden/open": wire.OPEN})
    for _ in range(4):
        create_and_delete({f"/{number:01000}": ANN for number in range(200)})
    end = last_zxid(ann)
    assert Consumer(server.port, "/", POSITION, start).reach(end).groups == []
    groups = Consumer(server.port, "/", POSITION, start, credentials=b"ann:pw").reach(end).groups
    assert [len(group.changes) for group in groups] == [4] + [400] * 4


def test_several_paths_previous_values_and_filters(make_server):
    server = wait_until_ready(make_server(with_admin_port(SETTINGS)).start())
    client = connect(server.port)
    for path in ("/a", "/a/x", "/b", "/c"):
        client.create(path, b"0")
    both, deletions = Stream(server, "path=/b&path=/a&path=/a/x&from=snapshot&previous=true"), Stream(server, "path=/&kinds=deleted")
    bare = Stream(server, "path=/b&data=false")
    assert [path for _, path, _ in both.snapshot()] == ["/a", "/a/x", "/b"]
    start = both.last_id
    client.set_data("/c", b"1")
    client.multi(*[(wire.SET_DATA, wire.set_data_record("/b", data)) for data in (b"1", b"2")])
    client.ok(503, wire.string("/a") + wire.i32(10))
    changes = both.next()[1]["changes"] + both.next()[1]["changes"]
    previous = [(change["path"], base64.b64decode(change["previous"]["data"])) for change in changes]
    assert previous == [("/b", b"0"), ("/b", b"1"), ("/a/x", b"0"), ("/a", b"0")]
    assert deletions.changes() == [("deleted", "/a/x", None), ("deleted", "/a", None)]
    assert bare.changes() == [("data_changed", "/b", None)] * 2
    for query in ("path=/&kinds=existing", "path=/&data=no", "path=/&path=x", "&".join(["path=/a"] * 65)):
        assert request(server, "GET", f"/api/feed?{query}").status == 400
    server.terminate()
    stored = Stream(wait_until_ready(server.start()), f"path=/&from={start}&previous=true")
    assert base64.b64decode(stored.next()[1]["changes"][0]["previous"]["data"]) == b"0"
    assert stored.next()[1]["changes"] + stored.next()[1]["changes"] == changes
