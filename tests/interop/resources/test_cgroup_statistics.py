"""Reading a cgroup's statistics can be slow, and no client waits for it."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest
import servers
import wire
from namespaces import unshare

pytestmark = [pytest.mark.falconer_only("ZooKeeper does not read the statistics"), pytest.mark.needs("namespaces")]

LIMIT_BYTES = 1 << 30
# `exec` keeps the process id, so the server finds these files as its own.
MOUNT = 'mount --bind "$0/cgroup" /proc/$$/cgroup && mount --bind "$0/mountinfo" /proc/$$/mountinfo && exec "$@"'


def fake_cgroup(group: Path, socket_bytes: int) -> list[str]:
    """Returns the prefix that makes a command take the directory for its cgroup of version 2."""
    (group / "cgroup").write_text("0::/\n")
    (group / "mountinfo").write_text(f"31 25 0:27 / {group} rw - cgroup2 cgroup2 rw\n")
    (group / "memory.max").write_text(f"{LIMIT_BYTES}\n")
    (group / "memory.stat").write_text(f"sock {socket_bytes}\n")
    return [*unshare("--mount"), "sh", "-c", MOUNT, str(group)]


def test_clients_are_served_while_the_statistics_hang(make_server: Callable[..., servers.Server], tmp_path: Path) -> None:
    # Above half of the limit, the shards want fresh statistics.
    server = make_server(prefix=fake_cgroup(tmp_path, socket_bytes=LIMIT_BYTES // 2)).start()
    assert "memory: 1024 MiB" in server.log()

    # Opening a FIFO without a writer blocks.
    os.mkfifo(tmp_path / "fifo")
    (tmp_path / "fifo").replace(tmp_path / "memory.stat")

    session = wire.open_session(server.port)
    value = bytes(900_000)
    # A shard measures the process whenever the tree has grown by a step.
    for number in range(20):
        path = session.create(f"/{number}", value)
        assert session.get_data(path)[0] == value
