"""Runs the recovery procedures of the manual with default settings. The commands come from the pages and from the program's output."""

import os
import re

import procedures
import pytest
import test_members
import tiers
from directories import (
    log_dir,
    read,
    remove,
    until,
    wait_for_service,
    wait_for_voters,
    write,
)
from procedures import (
    CHECK,
    DISCARD,
    INSPECT,
    RECOVER,
    assert_is_fenced,
    assert_tolerates_a_failure,
    blocks,
    commands,
    install_empty_disk,
    kill_all,
    last_zxid,
    make_conflict,
    naming_all,
    roll_back_log,
    shell,
    with_log_flag,
)

pytestmark = [pytest.mark.falconer_only("Falconer's own procedures"), pytest.mark.time_limit(120)]
make_ensemble = procedures.make_ensemble


@pytest.mark.parametrize(
    "separate_log, reconfig",
    [(False, False), pytest.param(True, False, marks=tiers.RECOVERY), pytest.param(False, True, marks=tiers.RECOVERY)],
)
def test_rebuild_from_a_surviving_server(make_ensemble, separate_log, reconfig):
    ensemble = make_ensemble(separate_log, **(test_members.SETTINGS if reconfig else {}))
    wiped, survivor, behind = ensemble.servers
    nodes = write(survivor, "early")
    behind.kill()
    ensemble.leader()
    nodes |= write(survivor, "late")
    kill_all(ensemble)
    install_empty_disk(wiped)
    (wiped.data_dir / "myid").write_text("1\n")

    assert max(ensemble.servers, key=last_zxid) is survivor
    install, add_members = blocks(shell(with_log_flag(RECOVER, survivor), survivor))
    shell(install, survivor)
    assert read(wait_for_service(survivor.spawn())) == nodes
    nodes |= write(survivor, "alone")

    # A server that returns with its old data stops, and does not disturb the new ensemble.
    shell(DISCARD, wiped)
    wiped.spawn()
    assert_is_fenced(behind.spawn())
    nodes |= write(survivor, "meanwhile")

    shell(DISCARD, behind)
    behind.spawn()
    if reconfig:
        shell(add_members, survivor, FALCONER_AUTH="digest:super:secret")
    wait_for_voters(ensemble)
    shell(naming_all(CHECK, ensemble), survivor)
    assert_tolerates_a_failure(ensemble, survivor, nodes)


def test_rebuild_from_quarantined_files(make_ensemble):
    (recover,) = commands("recover-from-disaster", "Rebuild from quarantined files")
    ensemble = make_ensemble(separate_log=True)
    first, *others = ensemble.servers
    nodes = write(first, "kept")
    kill_all(ensemble)
    for server in ensemble.servers:
        log_dir(server).rename(server.home / "volume")
        server.spawn()
    for server in ensemble.servers:
        until(ensemble.logs, lambda server=server: "quarantined" in server.log() and (server.data_dir / "superblock.copy").exists())
    kill_all(ensemble)
    for server in ensemble.servers:
        assert not server.serves()
        remove(log_dir(server))
        (server.home / "volume").rename(log_dir(server))

    shell(blocks(shell(recover, first))[0], first)
    wait_for_service(first.spawn())
    for server in others:
        shell(DISCARD, server)
        server.spawn()
    assert_tolerates_a_failure(ensemble, first, nodes)


def test_resolve_a_conflicting_history(make_ensemble):
    _, list_writes, discard = commands("recover-from-disaster", "Resolve a conflicting history")
    ensemble = make_ensemble()
    witness, _, absent = ensemble.servers
    nodes, lost, zxid = make_conflict(ensemble)
    witness.terminate()
    listed = shell(list_writes.replace("ZXID", zxid), witness)
    assert set(re.findall(r" /(\S+)  created\n  \+ \1\n", listed)) == lost, listed
    shell(discard, witness)
    witness.spawn()
    assert_tolerates_a_failure(ensemble, absent, nodes)
    assert (witness.data_dir / "damaged-1" / "superblock").exists()


@pytest.mark.parametrize("source", ["manual", pytest.param("error message", marks=tiers.RECOVERY)])
def test_continue_from_an_old_log(make_server, source):
    recover, _ = commands("recover-from-disaster", "Continue from an old log")
    server = make_server({})
    nodes, _ = roll_back_log(server, snapshot=False)
    assert "incomplete" in shell(with_log_flag(INSPECT, server), server, code=3)
    assert "add --log-dir" in shell(INSPECT, server, code=3)
    if source == "error message":
        recover = re.search("`(falconer recover .*?)`", server.log())[1].replace("NEW_DIR", f"'{server.home}/a new directory'")
    output = shell(recover, server)
    assert "are lost" in output.splitlines()[1]
    (install,) = blocks(output)
    shell(install, server)
    assert read(server.start()) == nodes


def test_continue_from_an_old_log_with_fewer_segments(make_server):
    recover, _ = commands("recover-from-disaster", "Continue from an old log")
    server = make_server({})
    nodes, _ = roll_back_log(server, snapshot=False)
    (log_dir(server) / "log.0003").unlink()
    os.truncate(log_dir(server) / "log.0002", 1 << 20)
    assert server.spawn().wait() == 3
    assert re.search("^incomplete: .*log.0002", shell(with_log_flag(INSPECT, server), server, code=3))
    output = shell(recover, server)
    assert "log.0002" in output and "are lost" in output
    (install,) = blocks(output)
    shell(install, server)
    assert read(server.start()) == nodes


def test_continue_from_a_snapshot_that_is_newer_than_the_log(make_server):
    recover, restore = commands("recover-from-disaster", "Continue from an old log")
    server = make_server({})
    _, nodes = roll_back_log(server, snapshot=True)
    shell(re.search("`(falconer recover .*?)`", server.log())[1], server, code=3)
    shell(recover, server, code=3)
    newest = re.search(r"snapshot\.(\w+)", shell("falconer inspect /var/lib/falconer/superblock", server))[1]
    shell(restore.replace("ZXID", newest), server)
    server.data_dir = server.settings["dataLogDir"] = server.data_dir / "recovered"
    assert read(server.start()) == nodes


@pytest.mark.parametrize("method", ["replace", pytest.param("quarantine", marks=tiers.RECOVERY)])
def test_replace_a_disk(make_ensemble, method):
    status, write_id, wait = commands("repair-a-corrupt-server", "Replace a disk")
    (discard,) = commands("repair-a-corrupt-server", "Quarantined files")
    ensemble = make_ensemble(separate_log=True)
    first, _, third = ensemble.servers
    nodes = write(third, "before")
    assert "Server 3 can be stopped" in shell(status, third)
    third.terminate()
    if method == "replace":
        install_empty_disk(third)
    shell(write_id if method == "replace" else discard, third)
    nodes |= write(first, "meanwhile")
    shell(wait, third.spawn())
    assert (log_dir(third) / "damaged-1" / "log.0000").exists() == (method == "quarantine")
    assert_tolerates_a_failure(ensemble, first, nodes)
