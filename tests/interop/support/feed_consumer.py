"""A consumer of the change feed that is written from docs/internals/client-protocol.md alone, and helpers for its tests."""

from collections import namedtuple

import pytest
import servers
import wire
from wire import boolean, i32, i64, string

FEED, FEED_CREDIT, FEED_STOP, FEED_XID = 2020, 2021, 2022, -32
NOW, SNAPSHOT, ZXID, POSITION = range(4)
CREATED, DELETED, DATA_CHANGED, ACL_CHANGED, REVOKED, EXISTING = 1, 2, 3, 5, 6, 7
TOO_OLD, RESTORED, OTHER_ENSEMBLE, NOT_IN_HISTORY = 1, 2, 3, 4
# The raw clients do not ping.
SESSION_MS = 600_000
SETTINGS = {**servers.QUICK, "maxSessionTimeout": SESSION_MS, "extendedTypesEnabled": "true", "znode.container.checkIntervalMs": 100}
REPLAY = {**SETTINGS, "watch.replay": "true"}
ANN = [(31, "auth", "")]

Position = namedtuple("Position", "cluster zxid chain")
Change = namedtuple("Change", "kind path data stat")
Group = namedtuple("Group", "position time changes")


class FeedEndedError(Exception):
    pass


def connect(port):
    return wire.open_session(port, timeout_ms=SESSION_MS)


def read_changes(reader):
    def one():
        kind, path = reader.take(1)[0], reader.string()
        return Change(kind, path, None, None) if kind in (DELETED, REVOKED) else Change(kind, path, reader.buffer(), reader.stat())

    return [one() for _ in range(reader.i32())]


def feed_record(path, start=NOW, position=(0, 0, 0), credit=0, recursive=True):
    return string(path) + boolean(recursive) + bytes([start]) + b"".join(map(i64, position)) + i32(credit) + i32(20)


class Consumer:
    def __init__(self, port, path, start=NOW, position=(0, 0, 0), credentials=None, **options):
        self.connection = connect(port)
        self.position, self.nodes, self.groups = None, [], []
        if credentials:
            self.connection.auth("digest", credentials)
        self.connection.ok(FEED, feed_record(path, start, position, **options)).end()

    def receive(self):
        frame = self.connection.receive_reply()
        if frame.xid != FEED_XID:
            return
        reader = frame.body
        kind = reader.take(1)[0]
        if kind == 1:
            reader.i64()
            self.nodes += read_changes(reader)
        elif kind == 2:
            self.position = Position(reader.i64(), reader.i64(), reader.i64())
            for _ in range(reader.i32()):
                self.groups.append(Group(Position(self.position.cluster, reader.i64(), reader.i64()), reader.i64(), read_changes(reader)))
        else:
            raise FeedEndedError(reader.take(1)[0], reader.i64())
        reader.end()

    def reach(self, zxid=0):
        while self.position is None or self.position.zxid < zxid:
            self.receive()
        return self

    def summary(self):
        return [[(change.kind, change.path) for change in group.changes] for group in self.groups]


def last_zxid(client):
    return client.call(wire.SYNC, string("/")).zxid


def metric(server, name):
    lines = servers.four_letters(server.port, b"mntr").splitlines()
    return int(dict(line.split("\t") for line in lines)[f"zk_falconer_{name}"])


def error_of(port, start, position):
    with pytest.raises(FeedEndedError) as ended:
        Consumer(port, "/", start, position).reach(1 << 62)
    return ended.value.args


def restore_watches(port, hello, seen, persistent=(), recursive=()):
    client = wire.open_session(port, session=hello.session, password=hello.password, last_zxid=seen, timeout_ms=hello.timeout_ms)
    reply = client.call(wire.SET_WATCHES2, wire.set_watches_record(seen, [], [], [], persistent, recursive), xid=-8)
    assert reply.err == wire.OK
    client.set_watches_zxid = reply.zxid
    return client


def kill_and_restart(ensemble, server):
    server.kill()
    ensemble.leader()
    ensemble.wait_until_serving(server.spawn())
