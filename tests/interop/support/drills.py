"""What the drills share that vary a procedure of the manual as a tired operator would: repeat a step, skip one, swap two, run one on the
wrong host, or wait between two. Each variant must end with the right data, or with a message that names the next step."""

import time

import procedures
import pytest
import tiers
from directories import until, wait_for_service
from procedures import DISCARD, RECOVER, blocks, commands, run_on, shell

MARKS = [pytest.mark.falconer_only("Falconer's own procedures"), pytest.mark.time_limit(300), tiers.RECOVERY]
VERIFY, MOVE_ASIDE, RESTORE, STATUS = commands("recover-from-disaster", "Restore to stopped servers")
make_ensemble = procedures.make_ensemble


def wait_a_minute():
    """Outlasts the default timeouts of sessions and elections."""
    time.sleep(61)


def status(server):
    """Returns the output of `falconer status` with single spaces."""
    return " ".join(run_on("falconer status", server).stdout.split())


def wait_for_status(server, text):
    def says_it():
        time.sleep(0.2)
        return text in status(server)

    until(lambda: f"no {text!r} in: {status(server)}", says_it)
    return status(server)


def assert_exits(server, advice):
    assert server.spawn().wait() != 0
    assert advice in server.log(), server.log()


def move_aside(server, name="before-restore"):
    """Step 3 of a restore."""
    shell(MOVE_ASIDE.replace("before-restore", name), server)


def restore_command(backup, server):
    """Returns step 4 for `server`. The home directory of a member is named after its id."""
    own_id = f"--id {server.home.name}" if server.home.name.isdigit() else ""
    command = RESTORE.strip().replace("--id 1", own_id).replace("/backup/zk", str(backup))
    return command.replace("/etc/falconer/zoo.cfg", str(server.write_config(server.settings)))


def restore(backup, server):
    shell(restore_command(backup, server), server)


def rebuild(server, command=RECOVER):
    """Steps 3 to 5 of a rebuild."""
    shell(blocks(shell(command, server))[0], server)
    return wait_for_service(server.spawn())


def rejoin(server):
    """Steps 6 and 7 of a rebuild."""
    shell(DISCARD, server)
    return server.spawn()
