"""A snapshot is verified against the device, and not against the page cache."""

import random
import re
from pathlib import Path

import pytest
from directories import superblock, until, wait_for_segments
from sessions import end, kazoo_client

pytestmark = pytest.mark.falconer_only("ZooKeeper does not read its snapshots back")


def device_read_bytes(server):
    return int(re.search(r"^read_bytes: (\d+)", Path(f"/proc/{server.pid}/io").read_text(), re.MULTILINE)[1])


def test_a_snapshot_is_read_back_from_the_device(make_server):
    server = wait_for_segments(make_server({"snapCount": 1000}).start())
    client = kazoo_client(server)
    for number in range(10):
        client.create(f"/{number}", random.Random(number).randbytes(500_000))

    before = device_read_bytes(server)
    for write in [client.set_async("/", b"") for _ in range(1100)]:
        write.get()
    until(lambda: superblock(server), lambda: re.search(r"^snapshot +snapshot", superblock(server), re.MULTILINE))
    end(client)
    assert device_read_bytes(server) - before >= 5_000_000
