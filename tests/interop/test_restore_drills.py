"""Varies the procedures of back-up-and-restore.md. See `drills`."""

import re

import drills
import pytest
import servers
import test_recovery_procedures
import wire
from copies import falconer
from directories import read, wait_for_segments, wait_for_service, wait_for_voters, write
from drills import assert_exits, status, wait_a_minute, wait_for_status
from test_recovery_procedures import assert_tolerates_a_failure, commands, kill_all, refusal, shell

pytestmark = drills.MARKS
make_ensemble = test_recovery_procedures.make_ensemble

VERIFY, MOVE_ASIDE, RESTORE, STATUS, COMPARE = commands("back-up-and-restore", "Restore to stopped servers")


def typed(heading):
    """Returns the commands of a section that also shows their output."""
    return re.findall(r"^\$ (.*)", "".join(commands("back-up-and-restore", heading)), re.MULTILINE)


def with_backup(command, backup, server):
    """Fills in the backup, and the last zxid that step 1 prints for it."""
    zxid = re.findall(r"0x\w+", shell(VERIFY.replace("/backup/zk", str(backup)), server))[-1]
    return command.replace("/backup/zk", str(backup)).replace("ZXID", zxid)


def restore_command(backup, server):
    """Returns step 4 for `server`. The home directory of a member is named after its id."""
    command = RESTORE.replace("--id 1", f"--id {server.home.name}" if server.home.name.isdigit() else "")
    return with_backup(command, backup, server).replace("/etc/falconer/zoo.cfg", str(server.write_config(server.settings)))


def differences(backup, server):
    return shell(with_backup(COMPARE, backup, server), server)


def restore(backup, server, aside="before-restore"):
    """Steps 3 and 4."""
    shell(MOVE_ASIDE.replace("before-restore", aside), server)
    shell(restore_command(backup, server), server)


def restore_with_the_first_id(backup, server):
    """Leaves the directory empty again, as the server's refusal advises."""
    own = server.settings
    # Unlike real servers, these differ in their client ports.
    server.settings = {key: str(value).partition(";")[0] for key, value in own.items()}
    shell(re.sub(r"--id \d", "--id 1", restore_command(backup, server)), server)
    server.settings = own
    assert_exits(server, "server 1")
    shell(MOVE_ASIDE.replace("before-restore", "wrong-id"), server)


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
@pytest.mark.parametrize("mistake", [None, "a wait", "repeated steps", "no stop", "no move", "one id for all", "only one restore"])
def test_a_restore_to_stopped_servers(backed_up, mistake):
    ensemble, backup, nodes = backed_up
    first, second, third = ensemble.servers
    if mistake == "no stop":
        assert "stop" in refusal(restore_command(backup, first), first)
    kill_all(ensemble)
    restore(backup, first)
    if mistake == "a wait":
        wait_a_minute()
    elif mistake == "repeated steps":
        assert "before-restore" in refusal(MOVE_ASIDE, first)
        assert "move its files" in refusal(restore_command(backup, first), first)
    elif mistake == "no move":
        assert "move its files" in refusal(restore_command(backup, second), second)
    for server in (second, third):
        shell(MOVE_ASIDE, server)
        if mistake == "one id for all":
            restore_with_the_first_id(backup, server)
        if mistake != "only one restore":
            shell(restore_command(backup, server), server)
    ensemble.start()
    wait_for_voters(ensemble)
    wire.eventually(lambda: "catching up" not in status(first))
    shell(STATUS, first)
    assert_tolerates_a_failure(ensemble, first, nodes)
    assert "intact" in shell("falconer recover --data-dir /var/lib/falconer/before-restore --show", first)


@pytest.mark.parametrize("mistake", ["forgotten", "never stopped", "another backup"])
def test_one_server_is_not_restored_like_the_others(backed_up, tmp_path, mistake):
    ensemble, backup, nodes = backed_up
    first, second, odd = ensemble.servers
    falconer("backup", tmp_path / "other", "--server", first.hosts)
    for server in (first, second):
        server.terminate()
    if mistake != "never stopped":
        odd.terminate()
        if mistake == "another backup":
            restore(tmp_path / "other", odd)
        odd.spawn()
    for server in (first, second):
        restore(backup, server)
        server.spawn()
    wait_for_status(first, "different clusters")
    assert not odd.serves() or mistake == "never stopped"
    kill_all(ensemble)
    for server in ensemble.servers:
        restore(backup, server, aside="again")
    assert_tolerates_a_failure(ensemble.start(), first, nodes)


def epoch(server):
    return int(re.search(r"Zxid: (0x\w+)", servers.four_letters(server.port, b"srvr"))[1], 16) >> 32


def restore_twice(ensemble, backup):
    """The second restore skips the last server, which stays down. Returns the nodes that only this server has, and its epoch."""
    *restored, skipped = ensemble.servers
    kill_all(ensemble)
    for server in ensemble.servers:
        restore(backup, server, aside="first")
    ensemble.start()
    lost = write(skipped, "again")
    last_epoch = epoch(skipped)
    kill_all(ensemble)
    for server in restored:
        restore(backup, server)
    for server in restored:
        server.spawn()
    return lost, last_epoch


@pytest.mark.parametrize("starts_late", [False, True])
def test_a_second_restore_that_skips_a_server(backed_up, starts_late):
    """The skipped server has the cluster id of the restored ones, and a longer log."""
    ensemble, backup, nodes = backed_up
    first, second, skipped = ensemble.servers
    restore_twice(ensemble, backup)
    if starts_late:
        wire.eventually(lambda: first.serves() and second.serves())
    skipped.spawn()
    # The outcome depends on which servers meet first.
    outcomes = "reports data loss" if starts_late else "reports data loss|new disks|(All|Healthy:) 3 servers"
    outcome = wire.eventually(lambda: re.search(outcomes, status(skipped)), every_s=0.2)[0]
    if outcome == "reports data loss":
        assert not skipped.serves() and "already matches the backup" in differences(backup, first)
    elif outcome != "new disks":
        assert "- /again-0" in differences(backup, first)
    kill_all(ensemble)
    for server in ensemble.servers:
        restore(backup, server, aside="again")
    assert "already matches the backup" in differences(backup, ensemble.start().servers[0])
    assert_tolerates_a_failure(ensemble, first, nodes)


@pytest.mark.parametrize("writes", [1, 2, 3, 4, 30])
def test_clients_write_before_the_skipped_server_starts(backed_up, writes):
    """Both histories use the same zxids. The ensemble's ends before, within or after the writes of the skipped server."""
    _, list_writes, discard = commands("recover-from-disaster", "Resolve a conflicting history")
    ensemble, backup, nodes = backed_up
    first, second, skipped = ensemble.servers
    lost, last_epoch = restore_twice(ensemble, backup)
    nodes |= write(wait_for_service(first), "new", writes)
    # While the skipped server has the longer log, either history can prevail.
    while epoch(first) <= last_epoch:
        for server in (first, second):
            server.kill()
        for server in (first, second):
            server.spawn()
        assert read(wait_for_service(first)) == nodes
    report = wait_for_status(skipped.spawn(), "reports data loss")
    assert not skipped.serves()
    skipped.terminate()
    listed = shell(list_writes.replace("ZXID", re.search(r"after zxid (0x\w+)", report)[1]), skipped)
    assert set(re.findall(r" /(\S+)  created\n", listed)) == lost, listed
    shell(discard, skipped)
    skipped.spawn()
    assert_tolerates_a_failure(ensemble, first, nodes)


def test_the_servers_start_before_the_restore(backed_up):
    ensemble, backup, nodes = backed_up
    kill_all(ensemble)
    for server in ensemble.servers:
        shell(MOVE_ASIDE, server)
    first = ensemble.start().servers[0]
    assert "stop" in refusal(restore_command(backup, first), first)
    kill_all(ensemble)
    for server in ensemble.servers:
        assert "before-restore" in refusal(MOVE_ASIDE, server)
        restore(backup, server, aside="empty")
    assert_tolerates_a_failure(ensemble.start(), first, nodes)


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
    for server in ensemble.servers:
        restore(backup, server, aside="again")
    assert_tolerates_a_failure(ensemble.start(), first, nodes)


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
