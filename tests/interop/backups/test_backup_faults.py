"""Whatever time a continuous backup calls restorable, a restore to that time has every write that was acknowledged before it."""

import contextlib
import json
import os
import random
import shutil
import signal
import threading
import time

import pytest
import tiers
import wire
from copies import Follower, falconer, now, responds
from kazoo.exceptions import KazooException
from outages import FaultyEnsemble
from sessions import end, kazoo_client

pytestmark = [pytest.mark.falconer_only("ZooKeeper has no continuous backup"), pytest.mark.time_limit(240)]


def wait_for_admin_ports(ensemble):
    for server in ensemble.servers:
        server.url = f"http://127.0.0.1:{server.settings['admin.serverPort']}"
        wire.eventually(lambda server=server: responds(f"{server.url}/readyz"))


def create_nodes(server, prefix, count):
    """Returns the zxid of each create, and a time after its acknowledgement."""
    session = wire.open_session(server.port)
    acknowledged = []
    for number in range(count):
        session.create(f"/{prefix}-{number}")
        time_after = now()
        acknowledged.append((session.get_data(f"/{prefix}-{number}")[1].czxid, time_after))
    session.ok(wire.CLOSE_SESSION)
    return acknowledged


def assert_restorable_times_are_complete(backup, acknowledged, ensemble):
    """Checks both ends of each range, and returns the ranges. A dry run selects the same state as a restore."""
    records = map(json.loads, falconer("verify", backup, "--json").stdout.splitlines())
    ranges = [record for record in records if "from" in record]
    for moment in (record[side] for record in ranges for side in ("from", "to")):
        restore = falconer("restore", backup, "--at", moment, "--everything", "--dry-run", "--json", "--server", ensemble.leader().hosts)
        required = max((zxid for zxid, time_after in acknowledged if time_after <= moment), default=0)
        assert int(json.loads(restore.stdout)["zxid"], 16) >= required, (backup, moment, ranges)
    return ranges


@pytest.mark.needs("root")
def test_a_hung_disk_delays_the_backup_and_leaves_no_false_claim(tmp_path):
    running, started = tmp_path / "running", tmp_path / "started"
    with FaultyEnsemble(has_volumes=True) as ensemble:
        ensemble.settle(victim_leads=False)
        wait_for_admin_ports(ensemble)
        source, leader = ensemble.victim, ensemble.leader()
        with Follower(running, "--server", source.hosts) as first:
            acknowledged = create_nodes(leader, "before", 1)
            first.wait_until_current()
            with ensemble.hung_disk():
                acknowledged += create_nodes(leader, "hung", 20)
                # This backup starts from a tree that is ahead of the server's log.
                with Follower(started, "--server", source.hosts) as second:
                    wire.eventually(lambda: "following from" in second.log() or second.child.poll() is not None)
                    acknowledged += create_nodes(leader, "later", 1)
                    wire.eventually(lambda: "no server can continue" in second.log() or second.child.poll() is not None)
                    # On a busy machine, the server may be unable to provide the first full backup.
                    assert second.child.poll() in (None, 75), second.log()
                    first.stop()
        assert assert_restorable_times_are_complete(running, acknowledged, ensemble)
        assert "diverges" not in second.log()

        for backup in (running, started):
            with Follower(backup, "--server", source.hosts) as resumed:
                resumed.wait_until_current(60)
                resumed.stop()
            (whole,) = assert_restorable_times_are_complete(backup, acknowledged, ensemble)
            assert whole["to"] > acknowledged[-1][1]


@contextlib.contextmanager
def writing(server):
    """Writes steadily through `server`. Yields the growing list of acknowledgements, as `create_nodes` returns it."""
    client, acknowledged, done = kazoo_client(server), [], threading.Event()
    client.create("/counter")

    def write():
        while not done.wait(0.05):
            with contextlib.suppress(KazooException):
                acknowledged.append((client.set("/counter", b"").mzxid, now()))

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield acknowledged
    finally:
        done.set()
        end(client)
        writer.join()


@contextlib.contextmanager
def leader_change(ensemble):
    leader = ensemble.leader()
    leader.kill()
    yield
    leader.spawn()


FAULTS = [
    FaultyEnsemble.hung_disk,
    FaultyEnsemble.partition,
    FaultyEnsemble.inbound_partition,
    FaultyEnsemble.stopped_process,
    leader_change,
]


@tiers.RECOVERY
@pytest.mark.needs("root")
@pytest.mark.time_limit(900)
@pytest.mark.parametrize("victim_leads", [False, True])
def test_a_backup_that_is_stopped_at_any_moment_of_a_fault_claims_only_what_it_has(tmp_path, victim_leads):
    seed = int(os.environ.get("FALCONER_FAULT_SEED", random.randrange(1 << 32)))
    print(f"FALCONER_FAULT_SEED={seed}")
    rng, backup = random.Random(seed), tmp_path / "backup"
    with FaultyEnsemble(has_volumes=True) as ensemble, writing(ensemble.others[0]) as acknowledged:
        for number, fault in enumerate(FAULTS):
            ensemble.settle(victim_leads)
            wait_for_admin_ports(ensemble)
            # The backup starts on the victim, and may be able to leave it.
            sources = [ensemble.victim, *rng.choice([[], ensemble.others])]
            with Follower(backup, "--server", ",".join(server.hosts for server in sources), "--every", "2s") as follower:
                follower.wait_until_current(60)
                with fault(ensemble):
                    time.sleep(rng.uniform(0, 4))
                    assert follower.child.poll() is None, follower.log()
                    follower.child.send_signal(rng.choice([signal.SIGTERM, signal.SIGKILL]))
                    follower.child.wait(30)
            shutil.copytree(backup, tmp_path / f"stopped-{number}")

        ensemble.settle(victim_leads)
        wait_for_admin_ports(ensemble)
        assert len(acknowledged) > 10 * len(FAULTS)
        for stopped in tmp_path.glob("stopped-*"):
            assert assert_restorable_times_are_complete(stopped, acknowledged, ensemble)
