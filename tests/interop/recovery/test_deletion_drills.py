"""Deletes the files of young and old servers, running and stopped. A server goes on with all its data, or exits and names the file."""

import os
import re
import time

import drills
import pytest
from copies import falconer
from directories import copy, read, remove, superblock, until, wait_for_segments, wait_for_service, wait_for_voters, write
from sessions import end, kazoo_client

pytestmark = drills.MARKS
make_ensemble = drills.make_ensemble

UNUSED = "log.000[123]"
SEGMENT_BYTES = 64 << 20


def fill_a_segment(server):
    client = kazoo_client(server, timeout_s=40)
    client.create("/filler")
    for _ in range(70):
        client.retry(client.set, "/filler", bytes(1_000_000))
    client.delete("/filler")
    end(client)


def populate(server, age):
    """Only an old server has a snapshot and an obsolete segment."""
    nodes = write(wait_for_segments(server), "early")
    if age == "old":
        fill_a_segment(server)
        fill_a_segment(server)
        until(server.log, lambda: any(server.data_dir.glob("snapshot.*")))
    return nodes | write(server, "late")


def files(server, pattern="*"):
    return sorted(path for path in server.data_dir.glob(pattern) if path.is_file() and path.name != "myid")


def delete(server, pattern):
    for path in files(server, pattern):
        path.unlink(missing_ok=True)


def is_whole(segment):
    try:
        return segment.stat().st_size >= SEGMENT_BYTES
    except FileNotFoundError:
        return False


def wait_for_replacement(server):
    def is_complete():
        text = superblock(server)
        count = re.search(r"^segments +(\d+)$", text, re.MULTILINE)
        segments = [server.data_dir / f"log.{slot:04}" for slot in range(int(count[1]) if count else 0)]
        others = ["lock", "superblock.copy", *re.findall(r"snapshot\.\w+", text)]
        time.sleep(0.1)
        return count and all(map(is_whole, segments)) and all((server.data_dir / name).exists() for name in others)

    until(server.log, lambda: not server.alive() or is_complete())
    assert server.alive(), server.log()


@pytest.mark.sample(then="kill")
@pytest.mark.parametrize("then", ["kill", "terminate", "write"])
def test_a_clean_up_job_from_zookeeper_days(make_server, then):
    server = make_server({}).start()
    nodes = populate(server, "young")
    delete(server, UNUSED)
    if then == "write":
        fill_a_segment(server)
        nodes |= write(server, "in the next segment")
    assert "log.0001" in drills.status(server)
    if then == "terminate":
        server.terminate()
    else:
        server.kill()
    assert read(server.start()) == nodes


@pytest.mark.parametrize("age", ["young", "old"])
def test_a_running_server_replaces_each_file(make_server, age):
    server = make_server({}).start()
    nodes = populate(server, age)
    for number, pattern in enumerate([*(path.name for path in files(server)), "snapshot.*", "*"]):
        delete(server, pattern)
        nodes |= write(server, f"round{number}", number % 2)
        wait_for_replacement(server)
        assert b"in use" in falconer("recover", "--data-dir", server.data_dir, "--show", code=1).stderr
        server.kill()
        assert read(server.start()) == nodes, pattern


def test_a_running_server_replaces_truncated_segments(make_server):
    server = make_server({}).start()
    nodes = populate(server, "young")
    for path in files(server, "log.*"):
        os.truncate(path, 0)
    nodes |= write(server, "afterwards")
    wait_for_replacement(server)
    server.kill()
    assert read(server.start()) == nodes


@pytest.mark.parametrize("age", ["young", "old"])
def test_a_stopped_server_starts_without_each_file_or_names_it(make_server, age):
    server = make_server({}).start()
    nodes = populate(server, age)
    server.kill()
    copy(server.data_dir, server.home / "complete")
    needed = []
    for path in files(server):
        remove(server.data_dir)
        copy(server.home / "complete", server.data_dir)
        path.unlink()
        server.spawn()
        until(server.log, lambda: server.serves() or not server.alive())
        if server.alive():
            assert read(server) == nodes, path
            server.kill()
        else:
            assert server.wait() == 3
            assert f"{path}: " in server.log()
            assert path.name in falconer("recover", "--data-dir", server.data_dir, "--show", code=3).stdout.decode()
            needed.append(path.name)
    assert needed in ([["log.0000"]] if age == "young" else [["log.0002"], ["log.0001", "log.0002"], ["log.0000", "log.0001", "log.0002"]])


@pytest.mark.parametrize("patterns", [[UNUSED, "newest-segment"], ["superblock*"]], ids=["segments", "superblock"])
def test_recover_salvages_what_a_server_cannot_prove_complete(make_server, patterns):
    server = make_server({}).start()
    nodes = populate(server, "young")
    server.kill()
    for pattern in patterns:
        delete(server, pattern)
    assert server.spawn().wait() == 3
    assert read(drills.rebuild(server)) == nodes


@pytest.mark.parametrize("count", [1, 3])
def test_the_members_of_an_ensemble_keep_their_votes(make_ensemble, count):
    ensemble = make_ensemble()
    first = ensemble.servers[0]
    nodes = populate(first, "young")
    # Only a new server has a fixed number of segments. One that replaces deleted segments may add another.
    for server in ensemble.servers:
        wait_for_segments(server)

    def restart(deleted_meanwhile="nothing"):
        for server in ensemble.servers:
            server.kill()
        for server in ensemble.servers[:count]:
            delete(server, deleted_meanwhile)
        wait_for_voters(ensemble.start())
        assert all(read(server) == nodes for server in ensemble.servers)

    for pattern in (UNUSED, "superblock", "newest-segment"):
        restart(deleted_meanwhile=pattern)
    for number, pattern in enumerate([UNUSED, "log.*", "snapshot.*", "superblock*", "*"]):
        for server in ensemble.servers[:count]:
            delete(server, pattern)
        nodes |= write(first, f"round{number}")
        for server in ensemble.servers:
            wait_for_replacement(server)
        restart()
    assert not list(ensemble.home.glob("*/data/damaged*"))

    # A member that may have lost acknowledged writes fetches the data instead.
    first.kill()
    delete(first, "log.*")
    assert read(wait_for_service(first.spawn())) == nodes
    assert "the file is missing" in first.log()
