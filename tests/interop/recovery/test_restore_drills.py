"""Varies the procedures of back-up-and-restore.md. See `drills`."""

import itertools
import re

import drills
import procedures
import pytest
import test_members
import wire
from copies import falconer
from directories import read, remove, until, wait_for_segments, wait_for_service, wait_for_voters, write
from drills import MOVE_ASIDE, STATUS, VERIFY, move_aside, restore, restore_command, status, wait_a_minute, wait_for_status
from procedures import assert_tolerates_a_failure, commands, kill_all, refusal, shell

pytestmark = drills.MARKS
make_ensemble = procedures.make_ensemble


def typed(heading):
    """Returns the commands of a section that also shows their output."""
    return re.findall(r"^\$ (.*)", "".join(commands("back-up-and-restore", heading)), re.MULTILINE)


def restore_ensemble(backup, ensemble, aside="before-restore"):
    """Steps 2 to 5."""
    kill_all(ensemble)
    for server in ensemble.servers:
        move_aside(server, aside)
    restore(backup, ensemble.servers[0])
    wait_for_voters(ensemble.start())


def restore_each(backup, restored, aside):
    """The form without `--new-ensemble`."""
    for server in restored:
        move_aside(server, aside)
        command = restore_command(backup, server).replace("--new-ensemble", "--every-server 2>&1")
        assert "restore every other server" in shell(command, server)


@pytest.fixture
def backed_up(make_ensemble, tmp_path):
    """Returns an ensemble, a backup of it, and the nodes in that backup. The ensemble has later writes too."""
    ensemble = make_ensemble(**{"admin.serverPort": 0})
    first = ensemble.servers[0]
    nodes = write(first, "saved")
    falconer("backup", tmp_path / "backup", "--server", first.hosts)
    write(first, "later")
    return ensemble, tmp_path / "backup", nodes


@pytest.mark.sample(mistake=None)
@pytest.mark.parametrize("mistake", [None, "a wait", "repeated steps", "no stop", "no move", "an old quarantine", "reconfiguration"])
def test_a_restore_to_stopped_servers(backed_up, mistake):
    ensemble, backup, nodes = backed_up
    first, *others = ensemble.servers
    shell(VERIFY.replace("/backup/zk", str(backup)), first)
    if mistake == "no stop":
        assert "stop" in refusal(restore_command(backup, first), first)
    kill_all(ensemble)
    if mistake == "no move":
        assert "move its files" in refusal(restore_command(backup, first), first)
    for server in ensemble.servers:
        if mistake == "an old quarantine":
            (server.data_dir / "damaged-1").mkdir()
        elif mistake == "reconfiguration":
            server.settings |= test_members.SETTINGS
        move_aside(server)
    for server in others:
        server.spawn()
    restore(backup, first)
    if mistake == "a wait":
        wait_a_minute()
    elif mistake == "repeated steps":
        assert "before-restore" in refusal(MOVE_ASIDE, first)
        assert "move its files" in refusal(restore_command(backup, first), first)
    first.spawn()
    wait_for_voters(ensemble)
    wire.eventually(lambda: "catching up" not in status(first))
    shell(STATUS, first)
    assert_tolerates_a_failure(ensemble, first, nodes)
    assert "intact" in shell("falconer recover --data-dir /var/lib/falconer/before-restore --show", first)


def assert_waits_for(odd, ensemble, nodes):
    """No server takes a write until `odd` has followed step 5, so none can be displaced."""
    first = ensemble.servers[0]
    for server in (first, odd):
        assert "--from-this-server" not in wait_for_status(server, "different clusters")
    assert not any(server.serves() for server in ensemble.servers if server is not odd)
    odd.terminate()
    move_aside(odd, "again")
    odd.spawn()
    assert_tolerates_a_failure(ensemble, first, nodes)
    assert not list(ensemble.home.glob("*/data/damaged*"))


@pytest.mark.parametrize("mistake", ["never stopped", "restored too"])
def test_one_server_does_not_start_empty(backed_up, mistake):
    ensemble, backup, nodes = backed_up
    first, second, odd = ensemble.servers
    for server in (first, second):
        server.terminate()
        move_aside(server)
    if mistake == "restored too":
        odd.terminate()
        move_aside(odd)
        restore(backup, odd)
        odd.spawn()
    restore(backup, first)
    first.spawn()
    second.spawn()
    assert_waits_for(odd, ensemble, nodes)


@pytest.mark.parametrize("order", list(itertools.permutations(["restored", "empty", "skipped"])), ids="-".join)
def test_a_second_restore_skips_a_server_with_a_longer_log(backed_up, order):
    ensemble, backup, nodes = backed_up
    restored, empty, skipped = ensemble.servers
    restore_ensemble(backup, ensemble, aside="first")
    write(skipped, "again", 30)
    kill_all(ensemble)
    move_aside(restored)
    move_aside(empty)
    restore(backup, restored)
    for role in order:
        server = {"restored": restored, "empty": empty, "skipped": skipped}[role].spawn()
        # Either line shows that an election has had its time. Only a server that has the cause logs the first.
        until(server.log, lambda server=server: re.search("still no leader|not serving clients: looking", server.log()))
    assert_waits_for(skipped, ensemble, nodes)


@pytest.mark.parametrize("writes", [1, 30])
def test_clients_write_before_the_skipped_server_starts(backed_up, writes):
    """Without `--new-ensemble`, both histories have one cluster id. The files that were moved aside give the second a higher epoch."""
    _, list_writes, discard = commands("recover-from-disaster", "Resolve a conflicting history")
    ensemble, backup, nodes = backed_up
    first, second, skipped = ensemble.servers
    kill_all(ensemble)
    restore_each(backup, ensemble.servers, "first")
    ensemble.start()
    lost = write(skipped, "again")
    kill_all(ensemble)
    restore_each(backup, (first, second), "second")
    second.spawn()
    nodes |= write(wait_for_service(first.spawn()), "new", writes)

    report = wait_for_status(skipped.spawn(), "reports data loss")
    assert not skipped.serves()
    skipped.terminate()
    listed = shell(list_writes.replace("ZXID", re.search(r"after zxid (0x\w+)", report)[1]), skipped)
    assert set(re.findall(r" /(\S+)  created\n", listed)) == lost, listed
    shell(discard, skipped)
    skipped.spawn()
    assert_tolerates_a_failure(ensemble, first, nodes)


@pytest.mark.sample(old_files="deleted")
@pytest.mark.parametrize("old_files", ["deleted", "moved aside"])
def test_a_scheduled_backup_keeps_the_history_of_the_first_restore(make_server, tmp_path, old_files):
    server = make_server({"admin.serverPort": 0}).start()
    write(server, "saved")
    falconer("backup", tmp_path / "origin", "--server", server.hosts)
    for attempt in (1, 2):
        server.kill()
        if old_files == "deleted":
            remove(server.data_dir)
        else:
            move_aside(server, f"before-{attempt}")
        falconer("restore", tmp_path / "origin", "--data-dir", server.data_dir)
        server.start()
        for night in (1, 2):
            write(server, f"attempt{attempt}-{night}", attempt**5)
            falconer("set", "/saved-0", "saved-0", "--server", server.hosts)
            falconer("backup", tmp_path / "nightly", "--overwrite", "--server", server.hosts)
            assert len(list(tmp_path.glob("nightly.kept-*"))) == attempt - 1
            falconer("delete", f"/attempt{attempt}-{night}-0", "--server", server.hosts)


def test_the_servers_start_before_the_restore(backed_up):
    ensemble, backup, nodes = backed_up
    kill_all(ensemble)
    for server in ensemble.servers:
        shell(MOVE_ASIDE, server)
    first = ensemble.start().servers[0]
    assert "stop" in refusal(restore_command(backup, first), first)
    assert "before-restore" in refusal(MOVE_ASIDE, first)
    restore_ensemble(backup, ensemble, aside="empty")
    assert_tolerates_a_failure(ensemble, first, nodes)


def test_the_files_of_a_running_server_are_moved(backed_up):
    """Steps 2 and 3 are swapped."""
    ensemble, backup, nodes = backed_up
    for server in ensemble.servers:
        shell(MOVE_ASIDE, wait_for_segments(server))
    first = ensemble.servers[0]
    assert "stop" in refusal(restore_command(backup, first), first)
    for server in ensemble.servers:
        server.terminate()
    # The running servers have written new files.
    restore_ensemble(backup, ensemble, aside="again")
    assert_tolerates_a_failure(ensemble, first, nodes)


@pytest.fixture
def two_servers(make_server, tmp_path):
    """Returns a function that runs a command in `tmp_path`, a server whose backup is there, and an unrelated server."""
    right, wrong = (make_server({"admin.serverPort": 0}).start() for _ in range(2))
    for command in typed("Take a backup"):
        shell(f"cd {tmp_path}; {command}", right)
    write(wrong, "unrelated")
    return lambda command: f"cd {tmp_path}; {command}", right, wrong


def test_a_running_ensemble_is_restored_twice_and_on_the_wrong_host(two_servers):
    here, right, wrong = two_servers
    save, replace = typed("Restore to a running ensemble")
    nodes = read(wrong)
    assert wrong.hosts in refusal(here(replace.replace(" --yes", " </dev/null")), wrong)
    shell(here(save), wrong)
    shell(here(replace), wrong)
    assert "--overwrite" in refusal(here(save), wrong)
    shell(here(replace.replace("monday", "before-restore")), wrong)
    assert read(wait_for_service(wrong)) == nodes

    write(right, "later")
    for _ in range(2):
        shell(here(replace), right)
        assert shell("falconer ls /", right).split() == ["app", "zookeeper"]


def test_a_subtree_is_restored_twice_and_on_the_wrong_host(two_servers):
    here, right, wrong = two_servers
    typo, preview, replace, get = typed("Restore a subtree")
    shell(typo, right)
    assert "--yes" in refusal(here(replace.replace(" --yes", " </dev/null")), right)
    for _ in range(2):
        shell(here(replace), right)
        assert shell(get, right).strip() == "host=db1"
    assert "/app/db" not in shell(here(preview), right)

    shell("falconer create -p /app/db theirs", wrong)
    shell(here(replace), wrong)
    assert "- theirs" in wire.eventually(lambda: shell("falconer history /app/db", wrong))
