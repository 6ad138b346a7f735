"""Changes bytes in the memory of a server that a test has started, and observes the repair."""

import json
import os
import re
import signal
from contextlib import contextmanager, suppress
from mmap import PAGESIZE
from pathlib import Path

import prerequisites
import pytest
import servers
import wire
from sessions import end, kazoo_client

NAME, VALUE = "victim", b"a value that must not change"
PATH = f"/{NAME}"
OFTEN_MS, RARELY_MS = 200, 3_600_000
OLD_BINARY = prerequisites.release_binary("0.1.0")


def flip(server, in_name=False):
    """Changes one byte of the node at PATH. Only the tree stores a name between its length and its data."""
    wire.eventually(lambda: read(server) == VALUE)
    block = bytes([len(NAME)]) + NAME.encode() + VALUE
    assert flip_copies(server, block, 1 if in_name else len(block) - 1), "the node is not in the server's memory"


def flip_copies(server, text, index):
    """Changes byte `index` of each copy of `text` in the server's memory, and returns their number."""
    count = 0
    with open(f"/proc/{server.pid}/mem", "r+b", buffering=0) as memory:
        for start, size in resident_ranges(server):
            # The server may have unmapped the range since.
            with suppress(OSError):
                for match in re.finditer(re.escape(text), os.pread(memory.fileno(), size, start)):
                    count += os.pwrite(memory.fileno(), bytes([text[index] ^ 1]), start + match.start() + index)
    return count


def resident_ranges(server):
    """Yields the start and size of each run of anonymous pages in use. The allocator reserves far more than it uses."""
    maps = re.findall(r"^(\w+)-(\w+) rw-p 0+ 00:00 0 ", Path(f"/proc/{server.pid}/maps").read_text(), re.MULTILINE)
    with open(f"/proc/{server.pid}/pagemap", "rb", buffering=0) as pagemap:
        for first, last in ((int(start, 16) // PAGESIZE, int(stop, 16) // PAGESIZE) for start, stop in maps):
            # Each page has eight bytes. The top two bits mean present and swapped.
            flags = os.pread(pagemap.fileno(), (last - first) * 8, first * 8)[7::8]
            for run in re.finditer(rb"[\x40-\xff]+", flags):
                yield (first + run.start()) * PAGESIZE, len(run[0]) * PAGESIZE


@contextmanager
def connected(target):
    client = kazoo_client(target)
    try:
        yield client
    finally:
        end(client)


def read(server):
    with connected(server) as client:
        client.sync(PATH)
        return client.get(PATH)[0]


def metric(server, name):
    """Returns None while the server does not serve."""
    try:
        found = re.search(rf"^zk_falconer_{name}\t(\d+)$", servers.four_letters(server.port, b"mntr", timeout_s=1), re.MULTILINE)
    except OSError:
        return None
    return found and int(found[1])


def wait_for_repair(server):
    """Returns the server's record of the repair."""
    wire.eventually(lambda: server.log().count(servers.SERVING) == 2 and metric(server, "tree_repairs") == 1)
    record = json.loads(servers.four_letters(server.port, b"stts"))["integrity"]["last_repair"]
    assert (server.data_dir / "damaged-1" / "superblock").exists() == record["quarantined"]
    return record


def scrub_every(server, interval_ms, profile=""):
    path = server.home / "scrub.toml"
    path.write_text(f"[data]\nscrub_interval_ms = {interval_ms}\n{profile}")
    server.flags += ["--profile", str(path)]
    return server


def run_old_release(server):
    server.falconer_command = lambda: [OLD_BINARY, "serve", str(server.write_config(server.settings)), "--shards", "1"]
    return server


def create_victim(target):
    with connected(target) as client:
        client.create(PATH, VALUE)


@pytest.fixture
def make_ensemble():
    made = []

    def make(count, interval_ms, profile=""):
        made.append(servers.Ensemble(count, servers.QUICK))
        for server in made[-1].servers:
            scrub_every(server, interval_ms, profile)
        create_victim(made[-1].start())
        return made[-1]

    yield make
    for ensemble in made:
        print(ensemble.logs())
        ensemble.remove()


def followers(ensemble):
    leader = ensemble.leader()
    return [server for server in ensemble.servers if server is not leader]


def first_log_bytes(server):
    with (server.data_dir / "log.0000").open("rb") as log:
        return log.read(1 << 20)


def suspend(server):
    server.child.send_signal(signal.SIGSTOP)
    os.waitpid(server.pid, os.WUNTRACED)


def flip_uncommitted(leader, follower, client, value):
    """Sets PATH through the leader, and changes `value` on the follower before it applies the write. The third server must not respond.

    The leader stays suspended. It applies its own writes at once, so only a follower's copy can change that early.
    """
    suspend(follower)
    written = client.set_async(PATH, value)
    wire.eventually(lambda: value in first_log_bytes(leader))
    suspend(leader)
    follower.child.send_signal(signal.SIGCONT)
    wire.eventually(lambda: value in first_log_bytes(follower))
    assert flip_copies(follower, value, 0)
    return written
