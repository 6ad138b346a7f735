"""The program of `lock` and its relatives ends by the session's deadline, even if the command that holds the session is suspended."""

import contextlib
import signal
import subprocess
import time
from pathlib import Path

import pytest
from locked_programs import is_running, pid_in
from sessions import end, kazoo_client
from test_cli import Cli
from wire import eventually

STUBBORN = "sh -c 'trap \"echo term >> signals\" TERM; echo $PPID > supervisor; echo $$ > program; while :; do sleep 30 & wait; done'"


@pytest.fixture
def cli(server, tmp_path):
    return Cli(server, tmp_path)


@pytest.mark.parametrize("command", ["lock", pytest.param("elect", marks=pytest.mark.slow)])
def test_the_next_holder_never_meets_the_program_of_a_suspended_command(cli, server, base, command):
    holder = cli.start(f"exec env --default-signal falconer {command} --timeout 4 {base} -- {STUBBORN}", process_group=0)
    program = pid_in(cli, "program")
    kazoo = kazoo_client(server)
    try:
        holder.send_signal(signal.SIGTSTP)
        assert kazoo.Lock(base).acquire(timeout=30)
        assert not is_running(program)
    finally:
        end(kazoo)
        holder.send_signal(signal.SIGCONT)
    assert (holder.wait(30), (cli.folder / "signals").read_text()) == (75, "term\n")


@pytest.mark.slow
def test_a_program_that_ends_by_itself_meanwhile_keeps_its_exit_code(cli, server, base):
    holder = cli.start(f"exec falconer lock --timeout 4 {base} -- sh -c 'echo $$ > program; cat'", stdin=subprocess.PIPE)
    pid_in(cli, "program")
    kazoo = kazoo_client(server)
    try:
        holder.send_signal(signal.SIGSTOP)
        holder.stdin.close()
        assert kazoo.Lock(base).acquire(timeout=30)
    finally:
        end(kazoo)
        holder.send_signal(signal.SIGCONT)
    assert holder.wait(30) == 0


@pytest.mark.slow
def test_a_program_may_outlast_many_deadlines(cli, base):
    cli.prints(f"falconer lock --timeout 2 {base} -- sleep 7")


def test_the_deadline_passes_while_the_machine_sleeps(cli, base):
    holder = cli.start(f"exec falconer lock {base} -- sh -c 'echo $PPID > supervisor; echo $$ > program; exec sleep 30'")

    def clocks(name):
        files = []
        for file in Path(f"/proc/{pid_in(cli, name)}/fdinfo").iterdir():
            # While `sleep` starts, it opens and closes its libraries.
            with contextlib.suppress(FileNotFoundError):
                files.append(file.read_text())
        return {int(text.split("clockid:")[1].split()[0]) for text in files if "clockid:" in text}

    try:
        assert (clocks("supervisor"), clocks("program")) == ({time.CLOCK_BOOTTIME}, set())
    finally:
        holder.terminate()
        holder.wait(30)


def test_under_nohup_a_hangup_reaches_nobody(cli, base):
    holder = cli.start(f"exec nohup falconer lock {base} -- sh -c 'kill -HUP $$ $PPID; touch ready; cat'", stdin=subprocess.PIPE)
    eventually(lambda: (cli.folder / "ready").exists() or holder.poll() is not None)
    holder.send_signal(signal.SIGHUP)
    assert (holder.communicate("done", timeout=30)[0], holder.returncode) == ("done", 0)
