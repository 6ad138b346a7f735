"""On a terminal, `lock` and its relatives leave job control as it is for a program that runs without them."""

import contextlib
import os
import pty
import signal
from pathlib import Path

import pytest
from locked_programs import is_running, pid_in
from test_cli import Cli
from wire import eventually

CTRL_Z = b"\x1a"
INTERACTIVE_SHELL = "bash --norc +o history -i"
PROGRAM = "sh -c 'echo $PPID > supervisor; echo $$ > program; read line < /dev/tty; echo $line > line'"


@pytest.fixture
def cli(server, tmp_path):
    return Cli(server, tmp_path)


@contextlib.contextmanager
def on_terminal(cli, line):
    """Runs a line without job control in a new session, as `ssh -t` does. Yields the terminal."""
    leader, terminal = pty.fork()
    if leader == 0:
        # The test runner may ignore these, as under nohup.
        for number in (signal.SIGHUP, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU):
            signal.signal(number, signal.SIG_DFL)
        os.chdir(cli.folder)
        os.execvpe("sh", ["sh", "-c", f"echo $$ > leader; {line}"], cli.environment)
    try:
        yield terminal
    finally:
        os.killpg(leader, signal.SIGKILL)
        os.waitpid(leader, 0)
        os.close(terminal)


def wait_for_program(cli):
    """Returns the program's process id, once the supervisor has left its process group."""
    supervisor = pid_in(cli, "supervisor")
    eventually(lambda: os.getpgid(supervisor) == supervisor)
    return pid_in(cli, "program")


def is_stopped(pid):
    return is_running(pid) and "State:\tT" in Path(f"/proc/{pid}/status").read_text()


def assert_program_reads(cli, terminal):
    os.write(terminal, b"typed\n")
    line = cli.folder / "line"
    assert eventually(lambda: line.exists() and line.read_text()) == "typed\n"


@pytest.mark.parametrize("command", ["lock", "elect", "member", "watch --from snapshot"])
def test_a_stopped_process_of_the_caller_gets_no_signal(cli, base, command):
    path = f"{base}/node" if command == "member" else base
    line = f"sleep 60 & echo $! > bystander; falconer {command} {path} -- {PROGRAM}; sleep 60"
    with on_terminal(cli, line) as terminal:
        wait_for_program(cli)
        bystander = pid_in(cli, "bystander")
        os.kill(bystander, signal.SIGSTOP)
        eventually(lambda: is_stopped(bystander))
        assert_program_reads(cli, terminal)
        eventually(lambda: not is_running(pid_in(cli, "supervisor")))
        assert is_stopped(bystander)


def test_a_program_in_a_pipeline_can_ask_on_the_terminal(cli, base):
    with on_terminal(cli, f"echo input | falconer lock {base} -- {PROGRAM}; sleep 60") as terminal:
        wait_for_program(cli)
        assert_program_reads(cli, terminal)


def test_ctrl_z_is_ignored_if_no_shell_could_resume_the_program(cli, base):
    with on_terminal(cli, f"falconer lock {base} -- {PROGRAM}") as terminal:
        wait_for_program(cli)
        os.write(terminal, CTRL_Z)
        assert_program_reads(cli, terminal)


@pytest.mark.parametrize("shell", [INTERACTIVE_SHELL, f"falconer lock {{base}}/outer -- {INTERACTIVE_SHELL}"], ids=["plain", "locked"])
def test_a_shell_suspends_and_resumes_the_program(cli, base, shell):
    with on_terminal(cli, f"exec {shell.format(base=base)}") as terminal:
        os.write(terminal, f"falconer lock {base}/node -- {PROGRAM}\n".encode())
        program = wait_for_program(cli)
        os.write(terminal, CTRL_Z)
        eventually(lambda: is_stopped(program))
        os.write(terminal, b"fg\n")
        eventually(lambda: not is_stopped(program))
        assert_program_reads(cli, terminal)


def test_a_suspended_program_ends_with_its_shell(cli, base):
    with on_terminal(cli, f"exec {INTERACTIVE_SHELL}") as terminal:
        os.write(terminal, f"falconer lock {base} -- {PROGRAM}; touch suspended\n".encode())
        program = wait_for_program(cli)
        job = os.getpgid(program)
        try:
            os.write(terminal, CTRL_Z)
            eventually(lambda: is_stopped(program) and (cli.folder / "suspended").exists())
            os.kill(pid_in(cli, "leader"), signal.SIGKILL)
            eventually(lambda: not is_running(program))
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(job, signal.SIGKILL)
