"""One byte changes in the memory of a server that the test has started. The server must notice, stop serving and repair itself, and no
acknowledged write may be lost.
"""

import os
import re
import shutil
import subprocess
import threading
from contextlib import contextmanager
from pathlib import Path

import bit_flips
import pytest
import servers
import tiers
import wire
from admin_client import request, token, wait_until_ready, with_admin_port
from bit_flips import (
    OFTEN_MS,
    PATH,
    RARELY_MS,
    VALUE,
    connected,
    create_victim,
    flip,
    flip_uncommitted,
    followers,
    metric,
    read,
    run_old_release,
    scrub_every,
    suspend,
    wait_for_repair,
)
from kazoo.exceptions import KazooException

pytestmark = pytest.mark.falconer_only("ZooKeeper does not repair itself")


def upgrade(server):
    server.terminate()
    del server.falconer_command
    return server.spawn()


def write_a_snapshot(server):
    """Needs snapCount=20."""
    with connected(server) as client:
        for _ in range(30):
            client.create("/filler-", sequence=True)
    wire.eventually(lambda: snapshots_written(server) > 0)


def snapshots_written(server):
    return int(re.search(r"^zk_cnt_snapshottime\t(\d+)$", servers.four_letters(server.port, b"mntr"), re.MULTILINE)[1])


make_ensemble = bit_flips.make_ensemble


@contextmanager
def writes_that_must_survive(target):
    """Creates nodes in the background, and checks afterwards that each acknowledged one exists."""
    acknowledged, stop = [], threading.Event()

    def write(client):
        while not stop.wait(0.002):
            try:
                acknowledged.append(client.create("/written/n-", sequence=True).rpartition("/")[2])
            except KazooException:
                continue

    with connected(target) as client:
        client.create("/written")
        writer = threading.Thread(target=write, args=(client,), daemon=True)
        writer.start()
        try:
            wire.eventually(lambda: acknowledged)
            yield
            before = len(acknowledged)
            wire.eventually(lambda: len(acknowledged) > before)
        finally:
            stop.set()
        writer.join(30)
        assert "LOST" not in client.states
    for server in getattr(target, "servers", [target]):
        if server.alive():
            with connected(server) as client:
                client.sync("/written")
                assert set(acknowledged) <= set(client.get_children("/written"))


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_corrupt_replica_quarantines_its_files_and_resynchronises(make_ensemble, role):
    ensemble = make_ensemble(3, OFTEN_MS)
    victim = ensemble.leader() if role == "leader" else followers(ensemble)[0]
    with writes_that_must_survive(ensemble):
        wire.eventually(lambda: all(metric(server, "digests_confirmed") and metric(server, "scrubs_passed") for server in ensemble.servers))
        flip(victim)
        record = wait_for_repair(victim)
    assert record["quarantined"] and "failed its scrub" in record["cause"]
    assert [read(server) for server in ensemble.servers] == [VALUE] * 3
    assert [metric(server, "tree_repairs") for server in ensemble.servers if server is not victim] == [0, 0]
    command = [servers.BINARY, "status", "--timeout=5s", "--server", ensemble.leader().hosts]
    status = subprocess.run(command, capture_output=True, text=True, timeout=30)
    print(status.stdout)
    assert status.returncode == 1 and "quarantined its files" in status.stdout
    (victim.data_dir / "repairs.json").unlink()
    assert "quarantined" not in subprocess.run(command, capture_output=True, text=True, timeout=30).stdout


def test_a_leader_whose_wrong_data_matches_its_digest_is_outvoted(make_ensemble):
    # A follower holds the write without applying it, and then inherits the leadership.
    ensemble = make_ensemble(3, RARELY_MS, profile="[replication]\nelection_timeout_ms = 12000\nleaderless_ms = 24000\n")
    first, (leader, other), value = ensemble.leader(), followers(ensemble), b"a value that changes before it is applied"
    with connected(first) as client:
        suspend(other)
        flip_uncommitted(first, leader, client, value)
        other.kill()
        first.kill()

        # The other follower has never read the write, so it cannot win the election.
        other.spawn()
        wire.eventually(lambda: "elected leader" in leader.log())
        first.spawn()
    record = wait_for_repair(leader)
    assert record["quarantined"] and "differs from that of a quorum" in record["cause"]
    assert read(leader) == value


def test_a_follower_that_alone_skips_a_multi_resynchronises(make_ensemble):
    ensemble = make_ensemble(3, RARELY_MS)
    follower = followers(ensemble)[0]
    flip(follower, in_name=True)
    with connected(ensemble.leader()) as client:
        multi = client.transaction()
        multi.create("/first")
        multi.set_data(PATH, b"new")
        multi.commit()
    assert wait_for_repair(follower)["quarantined"] and "skipping a change" in follower.log()
    assert read(follower) == b"new"


@pytest.mark.parametrize("count", [2, 3])
def test_a_corrupt_server_that_the_quorum_needs_keeps_its_log_and_its_vote(make_ensemble, count):
    ensemble = make_ensemble(count, OFTEN_MS)
    leader = ensemble.leader()
    for server in followers(ensemble)[1:]:
        server.kill()
    with writes_that_must_survive(ensemble):
        flip(leader)
        assert not wait_for_repair(leader)["quarantined"]
    assert read(leader) == VALUE


@pytest.mark.time_limit(180)
def test_a_leader_that_cannot_send_its_corrupt_log_restarts_and_repairs_it(make_ensemble):
    ensemble = make_ensemble(3, 0)
    leader, lagging = ensemble.leader(), followers(ensemble)[0]
    lagging.kill()
    marker = os.urandom(32)
    with connected(leader) as client:
        client.create("/marked", marker)
        # Pushes that batch out of the leader's memory.
        for _ in range(40):
            client.set(PATH, bytes(1_000_000))
    for path in leader.data_dir.glob("log.*"):
        if (offset := path.read_bytes().find(marker)) >= 0:
            with path.open("r+b") as file:
                file.seek(offset)
                file.write(bytes(len(marker)))
    lagging.spawn()
    wire.eventually(lambda: leader.log().count(servers.SERVING) == 2 and lagging.serves(), within_s=120)
    assert "restarting: " in leader.log() and "corrupt at byte" in leader.log()
    for server in (leader, lagging):
        with connected(server) as client:
            assert client.get("/marked")[0] == marker


def test_a_standalone_server_reloads_its_files(make_server):
    server = scrub_every(make_server(), OFTEN_MS).start()
    create_victim(server)
    with writes_that_must_survive(server):
        flip(server)
        assert not wait_for_repair(server)["quarantined"]
    assert read(server) == VALUE


def test_a_snapshot_of_a_corrupt_tree_is_discarded(make_server):
    server = scrub_every(make_server({**servers.QUICK, "snapCount": 40}), 0).start()
    create_victim(server)
    flip(server)
    assert read(server) != VALUE
    with writes_that_must_survive(server):
        wait_for_repair(server)
    assert "discarding a snapshot" in server.log() and "corrupt snapshot" not in server.log()
    assert read(server) == VALUE


@tiers.UPGRADE
@pytest.mark.needs("release-0.1.0")
def test_a_corrupt_snapshot_of_the_old_release_is_bypassed_at_startup(make_server):
    server = run_old_release(make_server({**servers.QUICK, "snapCount": 20})).start()
    create_victim(server)
    flip(server)
    write_a_snapshot(server)
    upgrade(server)
    wire.eventually(server.serves)
    assert read(server) == VALUE and list(server.data_dir.glob("corrupt-snapshot.*"))


def test_a_corrupt_tree_is_not_exported_in_zookeepers_format(make_server):
    server = wait_until_ready(scrub_every(make_server(with_admin_port()), RARELY_MS).start())
    create_victim(server)
    flip(server)
    response = request(server, "GET", "/commands/snapshot?streaming=true", token(server))
    assert response.status == 500 and b"corrupt" in response.body


def test_a_server_repairs_itself_after_its_binary_was_replaced(make_server, monkeypatch):
    server = scrub_every(make_server(), OFTEN_MS)
    monkeypatch.setattr(servers, "BINARY", Path(shutil.copy(servers.BINARY, server.home)))
    create_victim(server.start())
    servers.BINARY.unlink()
    flip(server)
    wait_for_repair(server)
    assert read(server) == VALUE
