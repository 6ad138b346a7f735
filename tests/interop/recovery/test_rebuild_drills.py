"""Varies the procedures of recover-from-disaster.md beyond the cases of `test_recovery_mistakes`. See `drills`."""

import re

import drills
import procedures
import pytest
import test_members
from directories import log_dir, read, remove, until, wait_for_service, wait_for_voters, write
from drills import assert_exits, rebuild, rejoin, wait_a_minute, wait_for_status
from procedures import (
    CHECK,
    DISCARD,
    INSPECT,
    RECOVER,
    assert_is_fenced,
    assert_tolerates_a_failure,
    blocks,
    commands,
    kill_all,
    make_conflict,
    naming_all,
    refusal,
    roll_back_log,
    shell,
)

pytestmark = drills.MARKS
make_ensemble = procedures.make_ensemble

(FROM_QUARANTINE,) = commands("recover-from-disaster", "Rebuild from quarantined files")
_, LIST_WRITES, DISCARD_CONFLICT = commands("recover-from-disaster", "Resolve a conflicting history")
FROM_OLD_LOG, _ = commands("recover-from-disaster", "Continue from an old log")


def rebuild_from_quarantine(server):
    """For a server without a separate log directory."""
    server.terminate()
    return rebuild(server, FROM_QUARANTINE.replace(" --log-dir /var/lib/falconer-log", ""))


def test_a_rebuild_with_a_wait_before_the_other_servers(make_ensemble):
    ensemble = make_ensemble()
    survivor, *others = ensemble.servers
    nodes = write(survivor, "kept")
    assert "stop" in refusal(INSPECT, survivor)
    kill_all(ensemble)
    nodes |= write(rebuild(survivor), "alone")
    wait_a_minute()
    for server in others:
        rejoin(server)
    assert_tolerates_a_failure(ensemble, survivor, nodes)


def test_the_fence_holds_after_a_second_rebuild(make_ensemble):
    """Server 1 is dialled by the new ensemble, and server 3 dials it. Neither has met the first rebuild."""
    ensemble = make_ensemble()
    first, survivor, third = ensemble.servers
    nodes = write(survivor, "kept")
    kill_all(ensemble)
    nodes |= write(rebuild(survivor), "first rebuild")
    survivor.terminate()
    rebuild(survivor)
    for server in (first, third):
        assert_is_fenced(server.spawn())
        rejoin(server)
    assert_tolerates_a_failure(ensemble, survivor, nodes)


@pytest.mark.parametrize("reconfig", [False, True])
def test_every_server_is_rebuilt(make_ensemble, reconfig):
    ensemble = make_ensemble(**(test_members.SETTINGS if reconfig else {}))
    first, second, third = ensemble.servers
    nodes = write(first, "kept")
    assert read(second) == nodes
    kill_all(ensemble)
    for server in ensemble.servers:
        rebuild(server)
    assert "separate ensembles" in refusal(naming_all(CHECK, ensemble), first)
    for server in ensemble.servers:
        wait_for_status(server, "separate ensembles")
        refusal("falconer status --ready", server)
    for server in (second, third):
        server.terminate()
        rejoin(server)
    assert all(read(wait_for_service(server)) == nodes for server in ensemble.servers)


def test_the_wrong_server_is_rebuilt(make_ensemble):
    """Step 2 is skipped. The newer data is quarantined, and can still be chosen."""
    ensemble = make_ensemble()
    behind, newest, third = ensemble.servers
    early = write(behind, "early")
    behind.terminate()
    ensemble.leader()
    nodes = early | write(newest, "late")
    kill_all(ensemble)
    rebuild(behind)
    for server in (newest, third):
        rejoin(server)
    wait_for_voters(ensemble)
    assert read(newest) == early

    for server in (behind, third):
        server.terminate()
    rebuild_from_quarantine(newest)
    for server in (behind, third):
        rejoin(server)
    assert_tolerates_a_failure(ensemble, newest, nodes)


def test_every_server_is_quarantined(make_ensemble):
    """Step 6 also runs on the survivor, before its start."""
    ensemble = make_ensemble()
    survivor, *others = ensemble.servers
    nodes = write(survivor, "kept")
    kill_all(ensemble)
    shell(blocks(shell(RECOVER, survivor))[0], survivor)
    for server in ensemble.servers:
        rejoin(server)
    wait_for_status(survivor, "from the quarantined files")
    assert not any(server.serves() for server in ensemble.servers)
    rebuild_from_quarantine(survivor)
    assert_tolerates_a_failure(ensemble, others[0], nodes)


@pytest.mark.parametrize("mistake", ["no mount", "no quarantine directory", "a start after the mount"])
def test_a_rebuild_from_quarantined_files_with_a_mistake(make_ensemble, mistake):
    ensemble = make_ensemble(separate_log=True)
    first, *others = ensemble.servers
    nodes = write(first, "kept")
    kill_all(ensemble)
    for server in ensemble.servers:
        log_dir(server).rename(server.home / "volume")
        server.spawn()
    until(ensemble.logs, lambda: all("looking for a leader" in server.log() for server in ensemble.servers))
    wait_for_status(first, "from the quarantined files")
    kill_all(ensemble)
    if mistake == "no mount":
        assert "mounted" in refusal(FROM_QUARANTINE, first)
    for server in ensemble.servers:
        remove(log_dir(server))
        (server.home / "volume").rename(log_dir(server))
    if mistake == "no quarantine directory":
        assert "damaged-1" in refusal(FROM_QUARANTINE.replace("/damaged-1", ""), first)
    elif mistake == "a start after the mount":
        for server in ensemble.servers:
            assert_exits(server, "#rebuild-from-quarantined-files")
    rebuild(first, FROM_QUARANTINE)
    for server in others:
        shell(DISCARD, server)
        server.spawn()
    assert_tolerates_a_failure(ensemble, first, nodes)


@pytest.mark.parametrize("mistake", ["a wait and a restart", "no list", "the wrong host"])
def test_a_conflict_is_resolved_with_a_mistake(make_ensemble, mistake):
    ensemble = make_ensemble()
    witness, rolled_back, absent = ensemble.servers
    nodes, lost, zxid = make_conflict(ensemble)
    if mistake == "a wait and a restart":
        wait_a_minute()
        witness.terminate()
        wait_for_status(witness.spawn(), f"after zxid {zxid}")
    elif mistake == "the wrong host":
        absent.terminate()
        shell(DISCARD_CONFLICT, absent)
        absent.spawn()
    witness.terminate()
    shell(DISCARD_CONFLICT, witness)
    witness.spawn()
    if mistake == "the wrong host":
        wait_for_status(rolled_back, "`falconer recover --from-this-server` on server 2")
        rolled_back.terminate()
        rebuild(rolled_back)
    assert_tolerates_a_failure(ensemble, absent, nodes)
    listed = shell(LIST_WRITES.replace("ZXID", zxid).replace("/log.*", "/damaged-1/log.*"), witness)
    assert set(re.findall(r" /(\S+)  created\n  \+ \1\n", listed)) == lost


@pytest.mark.parametrize("mistake", ["repeated steps", "no move", "no log directory", "a quarantine"])
def test_an_old_log_is_continued_with_a_mistake(make_server, mistake):
    server = make_server({})
    nodes, _ = roll_back_log(server, snapshot=False)
    if mistake == "no log directory":
        assert "add --log-dir" in refusal(FROM_OLD_LOG.replace(" --log-dir /var/lib/falconer-log", ""), server)
    elif mistake == "a quarantine":
        shell(DISCARD, server)
        assert_exits(server, "damaged")
        (server.data_dir / "damaged").rmdir()
    (install,) = blocks(shell(FROM_OLD_LOG, server))
    if mistake == "repeated steps":
        assert "move its files" in refusal(FROM_OLD_LOG, server)
    elif mistake == "no move":
        assert_exits(server, "falconer recover")
    shell(install, server)
    if mistake == "repeated steps":
        refusal(install, server)
    assert read(server.start()) == nodes
