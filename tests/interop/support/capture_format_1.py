"""Writes tests/releases/format-1.tar.xz with the binary of commit 3e4d1ca, which writes data format version 1:

    FALCONER_BIN=/path/to/3e4d1ca/falconer tests/interop/run capture_format_1

That commit has no backup command. A full backup has the format of a snapshot, so the fixture's backup is a snapshot of the whole tree.
Needs GNU tar, xz and fallocate.
"""

import json
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

import release
import servers
import wire
from capture_release import copy_data, describe, populate

SETTINGS = {key: value for key, value in release.SETTINGS.items() if not key.startswith("replication.")} | {
    "snapCount": 150,
    "znode.container.checkIntervalMs": 3_600_000,
}


def set_quota(server):
    """Creates the nodes that `setquota -N 2 /limited` would. That commit has no such command."""
    client = wire.open_session(server.port)
    client.create("/zookeeper/quota/limited")
    client.create("/zookeeper/quota/limited/zookeeper_limits", b"count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=2")
    client.create("/zookeeper/quota/limited/zookeeper_stats", b"count=0,bytes=0")
    client.ok(wire.CLOSE_SESSION)


def take_snapshot(server):
    """Logs transactions that leave the tree unchanged until the server writes a snapshot, and returns that file."""
    before = set(server.data_dir.glob("snapshot.*"))
    while not (new := set(server.data_dir.glob("snapshot.*")) - before):
        wire.open_session(server.port).ok(wire.CLOSE_SESSION)
    time.sleep(1)
    return max(new)


def capture(staging):
    server, ensemble = servers.Server(settings=SETTINGS), release.fixture_ensemble(SETTINGS)
    try:
        holders = populate(server.start(), set_quota)
        expected = {"standalone": describe(server, holders)}
        server.kill()
        copy_data(server, staging / "standalone")
        shutil.copy(take_snapshot(server.start()), staging / "full.backup")

        leader = ensemble.start().leader()
        holders = populate(leader, set_quota)
        expected["ensemble"] = describe(leader, holders)
        for number, member in enumerate(ensemble.servers, 1):
            assert member.terminate()[0] == 0
            copy_data(member, staging / "ensemble" / str(number))
        (staging / "expected.json").write_text(json.dumps(expected))
    finally:
        server.remove()
        ensemble.remove()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        capture(Path(directory))
        archive = release.RELEASES / "format-1.tar.xz"
        subprocess.run(["tar", "-cJSf", archive, "--owner=0", "--group=0", "-C", directory, "."], check=True)
