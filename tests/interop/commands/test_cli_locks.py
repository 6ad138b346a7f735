"""`lock`, `elect` and their relatives: mutual exclusion with kazoo and Curator, and what happens to the program's descendants."""

import os
import pty
import select
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor, wait

import prerequisites
import pytest
from locked_programs import is_running, pid_in
from sessions import end, kazoo_client
from test_cli import Cli
from test_java import SOURCES, class_path
from wire import eventually

# How long a contender must stay blocked to count as excluded.
BLOCKED_S = 0.4
# Starts a grandchild in a session of its own, which no signal to a process group reaches.
WRAPPER = "sh -c 'echo $PPID > supervisor; echo $$ > wrapper; setsid sh -c \"echo \\$\\$ > worker; exec sleep 30\" & wait'"


@pytest.fixture
def cli(server, tmp_path):
    return Cli(server, tmp_path)


@pytest.fixture
def kazoo(server):
    client = kazoo_client(server)
    yield client
    end(client)


class KazooContender:
    def __init__(self, client):
        self.client, self.pool = client, ThreadPoolExecutor(1)

    def request(self, command, path):
        self.lock = self.client.Lock(path) if command == "lock" else self.client.Election(path).lock
        self.acquired = self.pool.submit(self.lock.acquire, timeout=30)

    def acquires_within(self, seconds):
        return bool(wait([self.acquired], seconds).done) and self.acquired.result()

    def release(self):
        self.lock.release()


class CuratorContender:
    def __init__(self, process):
        self.process = process

    def request(self, command, path):
        self.process.stdin.write(f"{command} {path}\n".encode())

    def acquires_within(self, seconds):
        return bool(select.select([self.process.stdout], [], [], seconds)[0]) and self.process.stdout.readline() == b"done\n"

    def release(self):
        self.request("release", "")
        assert self.acquires_within(30)


@pytest.fixture(params=["kazoo", "curator"])
def other(request, server, kazoo):
    if request.param == "kazoo":
        yield KazooContender(kazoo)
        return
    prerequisites.require("jdk")
    command = ["java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", class_path(), SOURCES / "CuratorContender.java", server.hosts]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        yield CuratorContender(process)
        process.kill()


@pytest.mark.time_limit(120)
def test_other_libraries_are_excluded_in_both_directions(cli, kazoo, other, base):
    for command in ("lock", "elect"):
        path = f"{base}/{command}"

        def join(start, path=path):
            before = set(kazoo.exists(path) and kazoo.get_children(path) or [])
            started = start()
            eventually(lambda: kazoo.exists(path) and set(kazoo.get_children(path)) - before)
            return started

        def holder(name, command=command, path=path):
            return cli.start(f"exec falconer {command} {path} -- sh -c 'touch {name}; cat'", stdin=subprocess.PIPE)

        first = holder(f"first-{command}")
        eventually((cli.folder / f"first-{command}").exists)
        join(lambda command=command, path=path: other.request(command, path))
        second = join(lambda command=command: holder(f"second-{command}"))
        assert not other.acquires_within(BLOCKED_S)
        first.communicate()
        # A later contender in the queue does not block the library's.
        assert other.acquires_within(30)
        with pytest.raises(subprocess.TimeoutExpired):
            second.wait(BLOCKED_S)
        assert not (cli.folder / f"second-{command}").exists()
        other.release()
        assert (second.communicate(timeout=30)[0], second.returncode) == ("", 0)
        assert (cli.folder / f"second-{command}").exists()


def test_a_wait_that_runs_out_differs_from_a_failed_program(cli, kazoo, base):
    with kazoo.Lock(base):
        assert cli.run(f"falconer lock --wait 0 {base} -- touch ran")[1] == 75
        assert len(kazoo.get_children(base)) == 1 and not (cli.folder / "ran").exists()
    assert cli.run(f"falconer lock --wait {2**64 - 1} {base} -- false") == ("", 1)


@pytest.mark.parametrize("victim", ["command", "group", "supervisor", "wrapper"])
@pytest.mark.parametrize("command", ["lock", "member", "queue take", "watch"])
def test_no_descendant_survives_a_kill(cli, kazoo, base, command, victim):
    path = f"{base}/node"
    if command == "queue take":
        cli.prints(f"falconer queue put {path} item")
    holder = cli.start(f"exec falconer {command} {path} -- {WRAPPER}", start_new_session=True)
    if command == "watch":
        kazoo.create(path)
        eventually(lambda: kazoo.set(path, b"") and (cli.folder / "wrapper").exists())
    worker = pid_in(cli, "worker")
    os.kill({"command": holder.pid, "group": -holder.pid}.get(victim) or pid_in(cli, victim), signal.SIGKILL)
    code = holder.wait(20)
    if victim in ("command", "group"):
        eventually(lambda: not is_running(worker), within_s=3)
    else:
        assert (code, is_running(worker)) == (128 + signal.SIGKILL, False)


@pytest.mark.parametrize("node", [0, 1])
def test_on_a_terminal_descendants_stop_when_the_lock_is_lost(cli, kazoo, base, node):
    ours, theirs = pty.openpty()
    holder = cli.start(f"exec falconer lock {base} -- {WRAPPER}", stdin=theirs)
    worker = pid_in(cli, "worker")
    kazoo.delete(f"{base}/{sorted(kazoo.get_children(base))[node]}")
    assert (holder.wait(20), is_running(worker)) == (75, False)
    os.close(ours)
    os.close(theirs)


def test_the_program_can_read_the_terminal_and_gets_ctrl_c_once(cli, base):
    program = "trap 'echo interrupted >> log' INT; read line; echo $line > log; sleep 20; sleep 0.3; exit 3"
    child, terminal = pty.fork()
    if child == 0:
        os.chdir(cli.folder)
        os.execvpe("falconer", ["falconer", "lock", base, "--", "sh", "-c", program], cli.environment)
    log = cli.folder / "log"
    os.write(terminal, b"typed\n")
    eventually(lambda: log.exists() and log.read_text())
    select.select([], [], [], 0.2)
    os.write(terminal, b"\x03")
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 3
    assert log.read_text() == "typed\ninterrupted\n"
    os.close(terminal)


def test_descendants_may_clean_up_before_the_lock_is_released(cli, base):
    (cli.folder / "work").write_text("trap 'trap \"\" TERM; sleep 0.3; touch clean; exit' TERM; touch ready; sleep 30 & wait\n")
    holder = cli.start(f"exec falconer lock {base} -- sh -c 'sh work; true'")
    eventually((cli.folder / "ready").exists)
    holder.terminate()
    cli.prints(f"falconer lock {base} -- ls clean", "clean\n")
    assert holder.wait(20) == 128 + signal.SIGTERM


def test_a_program_that_succeeds_may_leave_a_daemon(cli, base):
    cli.prints(f"falconer lock {base} -- sh -c 'sleep 30 >/dev/null 2>&1 & echo $! > daemon'")
    daemon = pid_in(cli, "daemon")
    assert is_running(daemon)
    os.kill(daemon, signal.SIGKILL)


def test_earlier_children_of_the_calling_shell_are_spared(cli, base):
    line = f"sleep 30 >/dev/null 2>&1 & echo $! > unrelated; exec falconer lock {base} -- sh -c 'kill -9 $$'"
    assert cli.run(line) == ("", 128 + signal.SIGKILL)
    unrelated = pid_in(cli, "unrelated")
    assert is_running(unrelated)
    os.kill(unrelated, signal.SIGKILL)
