"""Varies a rebuild as a tired operator would. Each variant ends with the right data, or with a message that names the next step."""

import procedures
import pytest
import tiers
from directories import copy, read, remove, until, wait_for_service, write
from drills import rebuild, rejoin
from procedures import RECOVER, assert_is_fenced, assert_tolerates_a_failure, blocks, kill_all, last_zxid, shell

pytestmark = [pytest.mark.falconer_only("Falconer's own procedures"), pytest.mark.time_limit(120)]
make_ensemble = procedures.make_ensemble


def test_a_plain_recover_on_one_member_leaves_the_others_running(make_ensemble):
    ensemble = make_ensemble()
    first, mistaken, third = ensemble.servers
    nodes = write(mistaken, "before")
    assert "in use" in shell(f"{RECOVER.strip()} 2>&1", mistaken, code=1)
    mistaken.terminate()
    rebuild(mistaken, RECOVER.replace("--supersede", "--no-supersede"))
    until(ensemble.logs, lambda: all("has the replaced history" in server.log() for server in (first, third)))
    nodes |= write(wait_for_service(first), "meanwhile")
    assert "keep servers 1, 3." in shell("falconer status", first, code=1).splitlines()[0]
    mistaken.terminate()
    rejoin(mistaken)
    assert_tolerates_a_failure(ensemble, first, nodes)


def test_the_fence_holds_until_it_is_lifted(make_ensemble):
    """Server 1 is dialled by the new ensemble, and server 3 dials it."""
    ensemble = make_ensemble()
    first, mistaken, third = ensemble.servers
    nodes = write(mistaken, "before")
    mistaken.terminate()
    ensemble.leader()
    nodes |= write(first, "without the second")
    rebuild(mistaken)
    for server in (first, third):
        assert_is_fenced(server)

    (first.data_dir / "superseded").unlink()
    assert_is_fenced(first.spawn())
    mistaken.terminate()
    for server in (first, third):
        assert_is_fenced(server.spawn())
        (server.data_dir / "superseded").unlink()
    for server in (first, third):
        server.spawn()
    rejoin(mistaken)
    assert_tolerates_a_failure(ensemble, third, nodes)


@pytest.mark.parametrize(
    "mistake",
    [
        pytest.param("repeated steps", marks=tiers.RECOVERY),
        pytest.param("the others first", marks=tiers.RECOVERY),
        pytest.param("a skipped move", marks=tiers.RECOVERY),
    ],
)
def test_a_rebuild_with_a_mistake(make_ensemble, mistake):
    ensemble = make_ensemble()
    survivor, *others = ensemble.servers
    nodes = write(survivor, "kept")
    kill_all(ensemble)
    install = blocks(shell(RECOVER, survivor))[0]
    if mistake == "repeated steps":
        assert "recovered" in shell(f"{RECOVER.strip()} 2>&1", survivor, code=1)
    else:
        for server in others:
            rejoin(server)
        until(ensemble.logs, lambda: all("quarantined" in server.log() for server in others))
    if mistake == "a skipped move":
        survivor.spawn()
        until(ensemble.logs, lambda: "recover" in shell("falconer status", survivor, code=1))
        survivor.terminate()
    shell(install, survivor)
    if mistake == "repeated steps":
        shell(install, survivor, code=1)
    wait_for_service(survivor.spawn())
    for server in others if mistake == "repeated steps" else []:
        rejoin(server)
    assert_tolerates_a_failure(ensemble, survivor, nodes)


@pytest.mark.parametrize("is_protected", [False, pytest.param(True, marks=tiers.RECOVERY)])
def test_the_newest_volume_snapshot_wins_however_late_it_starts(make_ensemble, is_protected):
    ensemble = make_ensemble(**({"replication.rollback_protection": "true"} if is_protected else {}))
    newest, *older = ensemble.servers
    nodes = write(newest, "early")
    kill_all(ensemble)
    for server in older:
        copy(server.data_dir, server.home / "snapshot")
    ensemble.start()
    nodes |= write(newest, "late")
    kill_all(ensemble)
    for server in older:
        remove(server.data_dir)
        (server.home / "snapshot").rename(server.data_dir)

    if is_protected:
        for server in older:
            server.spawn()
        until(ensemble.logs, lambda: "rollback_protection is on" in shell("falconer status", older[0], code=1))
        newest.spawn()
    else:
        assert max(ensemble.servers, key=last_zxid) is newest
        assert read(rebuild(newest)) == nodes
        for server in older:
            rejoin(server)
    assert_tolerates_a_failure(ensemble, newest, nodes)
