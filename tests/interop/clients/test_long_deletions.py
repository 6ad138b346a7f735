"""A bulk deletion stores each long path only once, and watches, the change feed and the audit log still report every one in full."""

import base64

import pytest
import wire
from admin_client import audit_lines, wait_for_audit, wait_until_ready, with_admin_port
from feed_consumer import SETTINGS, connect
from feed_stream import Stream

pytestmark = pytest.mark.falconer_only("ZooKeeper has no change feed")

REMOVE_RECURSIVE = 503
PARENT = "/top/" + "p" * 3000
# Long and short paths alternate, in the order of their deletion.
PATHS = ["/top/a", *(f"{PARENT}/{number:03}" for number in range(200)), "/top/q", "/top/" + "r" * 300]


def deletions(stream):
    """Returns the path and the previous data of the deletions in the stream's next transaction."""
    changes = stream.next()[1]["changes"]
    return [(change["path"], base64.b64decode(change["previous"]["data"])) for change in changes]


@pytest.mark.parametrize("way", ["close", "delete", "multi"])
def test_every_long_path_is_reported(make_server, tmp_path, way):
    audit = tmp_path / "audit.log"
    settings = with_admin_port(SETTINGS) | {"audit.enable": "true", "audit.file": audit, "watch.replay": "true"}
    server = wait_until_ready(make_server(settings).start())
    owner = connect(server.port)
    watcher = connect(server.port)
    data = {path: path[-3:].encode() for path in ["/top", PARENT, *PATHS]}
    for path in data:
        owner.create(path, data[path], flags=wire.EPHEMERAL if path in PATHS else 0)
        watcher.exists(path, watch=True)
    feed = "path=/&from=0&kinds=deleted&previous=true"
    live = Stream(server, feed)

    remove = wire.string("/top") + wire.i32(1000)
    if way == "close":
        owner.ok(wire.CLOSE_SESSION)
        deleted = PATHS
        wait_for_audit(audit, znode=PATHS[-1], operation="ephemeralZNodeDeletionOnSessionCloseOrExpire")
        assert [line["znode"] for line in audit_lines(audit) if line["operation"].startswith("ephemeral")] == PATHS
    else:
        if way == "multi":
            owner.ok(wire.MULTI, wire.multi_record((REMOVE_RECURSIVE, remove)))
        else:
            owner.ok(REMOVE_RECURSIVE, remove)
        deleted = [*PATHS[:-2], PARENT, *PATHS[-2:], "/top"]

    events = [watcher.next_event() for _ in deleted]
    assert [(event.kind, event.path) for event in events] == [(wire.DELETED, path) for path in deleted]
    expected = [(path, data[path]) for path in deleted]
    assert deletions(live) == expected
    server.terminate()
    assert deletions(Stream(wait_until_ready(server.start()), feed)) == expected
