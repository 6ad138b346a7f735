"""Whatever time a continuous backup calls restorable, a restore to that time has every write that was acknowledged before it."""

import json

import pytest
import wire
from copies import Follower, falconer, now, responds
from outages import FaultyEnsemble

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
    for moment in (record[end] for record in ranges for end in ("from", "to")):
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
