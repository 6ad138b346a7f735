"""Varies the procedures of repair-a-corrupt-server.md. See `drills`."""

import signal

import bit_flips
import drills
import procedures
import pytest
import wire
from directories import log_dir, read, remove, wait_for_service, wait_for_voters, write
from drills import assert_exits, rebuild, status, wait_a_minute, wait_for_status
from kazoo.exceptions import ConnectionLoss
from procedures import assert_tolerates_a_failure, commands, install_empty_disk, refusal, run_on, shell

pytestmark = drills.MARKS
make_ensemble = procedures.make_ensemble
make_scrubbed_ensemble = bit_flips.make_ensemble

CAN_STOP, WRITE_ID, WAIT = commands("repair-a-corrupt-server", "Replace a disk")
STATUS, END_WARNING = commands("repair-a-corrupt-server", "Corrupt memory")
(QUARANTINE,) = commands("repair-a-corrupt-server", "Resolve a difference")
VALUE = b"a value that one server applies wrongly"


def replace_disk(server, number=3):
    """Steps 2 to 4."""
    server.terminate()
    install_empty_disk(server)
    shell(WRITE_ID.replace("3", str(number)), server)


@pytest.mark.parametrize("mistake", ["repeated", "a wait", "no myid", "only the data disk", "only the log disk", "myid on the wrong host"])
def test_a_disk_replacement_with_a_mistake(make_ensemble, mistake):
    ensemble = make_ensemble(separate_log=True)
    first, second, third = ensemble.servers
    nodes = write(third, "before")
    # The write needed only one of the other two servers.
    wire.eventually(lambda: run_on(CAN_STOP, third).returncode == 0, every_s=0.5)
    third.terminate()
    if mistake == "only the data disk":
        remove(third.data_dir)
        third.data_dir.mkdir()
    elif mistake == "only the log disk":
        remove(log_dir(third))
    else:
        install_empty_disk(third)
    nodes |= write(wait_for_service(first), "meanwhile")

    if mistake == "myid on the wrong host":
        shell(WRITE_ID, second)
    if mistake in ("no myid", "myid on the wrong host"):
        assert_exits(third, "myid")
    if mistake == "a wait":
        wait_a_minute()
    shell(WRITE_ID, third)
    third.spawn()
    if mistake == "repeated":
        wire.eventually(lambda: (third.data_dir / "superblock").exists())
        replace_disk(third)
        third.spawn()
    shell(WAIT, third)

    if mistake == "myid on the wrong host":
        second.terminate()
        # Unlike real servers, these differ in their client ports.
        second.settings |= {key: line.partition(";")[0] for key, line in second.settings.items() if key.startswith("server.")}
        assert_exits(second, "server 2")
        second.settings |= {key: line for key, line in first.settings.items() if key.startswith("server.")}
        shell(WRITE_ID.replace("3", "2"), second)
        second.spawn()
    assert_tolerates_a_failure(ensemble, first, nodes)


@pytest.mark.parametrize("is_bootstrap_requested", [False, True])
def test_a_disk_is_replaced_while_the_only_other_copy_is_down(make_ensemble, is_bootstrap_requested):
    """Step 1 is skipped. Server 1 lacks the latest writes, and must not elect a leader together with the empty disk."""
    ensemble = make_ensemble()
    behind, second, third = ensemble.servers
    nodes = write(third, "early")
    assert read(behind) == nodes
    behind.terminate()
    ensemble.leader()
    nodes |= write(third, "late")
    assert "cannot be stopped" in refusal(CAN_STOP, third)
    second.terminate()
    replace_disk(third)
    if is_bootstrap_requested:
        (third.data_dir / "initialize").touch()
    behind.spawn()
    third.spawn()
    assert "Start it" in wait_for_status(behind, "new disk")
    assert not behind.serves() and not third.serves()
    second.spawn()
    assert_tolerates_a_failure(ensemble, second, nodes)


def test_two_disks_are_replaced_at_once(make_ensemble):
    """Step 6 is skipped before the next server."""
    ensemble = make_ensemble()
    survivor, second, third = ensemble.servers
    nodes = write(survivor, "kept")
    replace_disk(third)
    assert "cannot be stopped" in refusal(CAN_STOP, second)
    replace_disk(second, 2)
    second.spawn()
    third.spawn()
    assert "server 1" in wait_for_status(survivor, "falconer recover")
    assert not second.serves() and not third.serves()
    survivor.terminate()
    rebuild(survivor)
    assert_tolerates_a_failure(ensemble, survivor, nodes)


@pytest.fixture
def tie(make_scrubbed_ensemble):
    """Returns an ensemble, and its corrupt, its healthy and its stopped server. The corrupt one passes its scrub."""
    profile = "[replication]\nelection_timeout_ms = 6000\nleaderless_ms = 24000\n"
    ensemble = make_scrubbed_ensemble(3, bit_flips.RARELY_MS, profile=profile)
    healthy = ensemble.leader()
    corrupt, stopped = bit_flips.followers(ensemble)
    stopped.terminate()
    with bit_flips.connected(healthy) as client:
        written = bit_flips.flip_uncommitted(healthy, corrupt, client, VALUE)
        healthy.child.send_signal(signal.SIGCONT)
        written.get(30)
    assert "Start any stopped voters" in wait_for_status(corrupt, "has different data than server")
    return ensemble, corrupt, healthy, stopped


def restart(server):
    server.terminate()
    server.spawn()


def has_correct_value(server):
    try:
        return bit_flips.read(server) == VALUE
    except ConnectionLoss:
        # A server that finds itself corrupt closes its connections, and a leader change can close the others'.
        return False


@pytest.mark.parametrize("mistake", [None, "a wait", "the restarts first", "the quarantine first", "a quarantine on the wrong host"])
def test_a_difference_is_resolved(tie, mistake):
    ensemble, corrupt, healthy, stopped = tie
    if mistake == "a wait":
        wait_a_minute()
        assert "has different data" in refusal(STATUS, corrupt)
    elif mistake == "the restarts first":
        for server in (healthy, corrupt):
            restart(server)
            wait_for_service(server)
    elif mistake is not None:
        emptied = corrupt if mistake == "the quarantine first" else healthy
        shell(QUARANTINE, emptied)
        restart(emptied)
        wire.eventually(lambda: (emptied.data_dir / "damaged-1" / "superblock").exists())
    stopped.spawn()
    wire.eventually(lambda: all(has_correct_value(server) for server in ensemble.servers), within_s=90, every_s=0.5)
    wait_for_voters(ensemble)
    wire.eventually(lambda: "different data" not in status(corrupt), every_s=0.5)


def test_the_warning_of_a_repair_ends_only_on_its_server(make_scrubbed_ensemble):
    ensemble = make_scrubbed_ensemble(3, bit_flips.OFTEN_MS)
    corrupt, other = bit_flips.followers(ensemble)
    bit_flips.flip(corrupt)
    bit_flips.wait_for_repair(corrupt)
    restart(corrupt)
    wait_for_service(corrupt)
    assert "repairs.json" in refusal(END_WARNING, other)
    assert "Test the machine's memory" in refusal(STATUS, corrupt)
    shell(END_WARNING, corrupt)
    assert "quarantined" not in run_on(STATUS, corrupt).stdout
    assert [bit_flips.read(server) for server in ensemble.servers] == [bit_flips.VALUE] * 3
