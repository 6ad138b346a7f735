"""A standalone server that ends while it replaces deleted files starts again with all its data."""

import signal

import pytest
import wire
from directories import read, wait_for_segments, write

pytestmark = pytest.mark.falconer_only("ZooKeeper does not replace deleted files")


def has_complete_snapshot(server):
    return any(file.read_bytes()[-64:].startswith(b"FEND") for file in server.data_dir.glob("snapshot.*"))


@pytest.fixture
def emptied(make_server):
    """Returns a server whose files were just deleted, and its nodes."""
    server = wait_for_segments(make_server({}).start())
    nodes = write(server, "kept")
    # The server must not replace a file that is then deleted again.
    server.child.send_signal(signal.SIGSTOP)
    for file in server.data_dir.iterdir():
        file.unlink()
    server.child.send_signal(signal.SIGCONT)
    return server, nodes


def test_a_stop_finishes_the_repair(emptied):
    server, nodes = emptied
    wire.eventually(lambda: (server.data_dir / "acknowledged").exists() or has_complete_snapshot(server), every_s=0.001)
    assert server.terminate()[0] == 0
    assert "stopping before the missing data files are replaced" not in server.log()
    assert read(server.start()) == nodes


def test_a_crash_after_the_snapshot_loses_nothing(emptied):
    server, nodes = emptied
    wire.eventually(lambda: has_complete_snapshot(server), every_s=0.001)
    server.kill()
    assert read(server.start()) == nodes
