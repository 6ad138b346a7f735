"""Commands that run until they are stopped obey signals, and a closed pipe neither loses their work nor hides their verdict."""

import os
import select
import signal
import subprocess

import pytest
import servers
from command_line import connected
from copies import start, with_admin_port
from test_cli import Cli
from wire import eventually

pytestmark = [pytest.mark.falconer_only("these are Falconer's own commands"), pytest.mark.time_limit(120)]

PROGRAM = "sh -c 'echo started; exec sleep 100'"
# Each prints something once it runs, given that /app changes. A service takes a signal for its regular end.
SERVICES = ["backup --follow backup", "mirror /app {hosts}/copy"]
OTHERS = [
    "watch /app",
    "watch /app --checkpoint at",
    f"watch /app -- {PROGRAM}",
    f"watch /app --from now -- {PROGRAM}",
    f"lock /lock -- {PROGRAM}",
    f"elect /election -- {PROGRAM}",
    f"member /member -- {PROGRAM}",
    "queue take --follow /queue",
]


@pytest.fixture
def cli(make_server, tmp_path):
    cli = Cli(start(with_admin_port(make_server)), tmp_path)
    cli.prints("falconer create /app && falconer queue put /queue item", "/app\n")
    return cli


@pytest.fixture
def run(cli):
    """Returns a function that starts a command and waits for its first output."""
    started = []

    def start_one(words, launcher=""):
        line = f"exec env --default-signal {launcher} falconer {words.format(hosts=cli.server.hosts)}"
        started.append(command := cli.start(line, stderr=None, process_group=0))
        with connected(cli.server.hosts) as kazoo:
            eventually(lambda: kazoo.set("/app", b"") and select.select([command.stdout], [], [], 0.2)[0], 30)
        return command

    yield start_one
    for command in started:
        command.kill()
        command.wait()


def is_stopped(command):
    return os.waitid(os.P_PID, command.pid, os.WSTOPPED | os.WNOHANG | os.WNOWAIT)


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM], ids=["int", "term"])
@pytest.mark.parametrize("words", SERVICES + OTHERS)
def test_a_command_survives_a_suspension_and_ends_at_a_signal(run, words, number):
    command = run(words)
    command.send_signal(signal.SIGTSTP)
    eventually(lambda: is_stopped(command))
    command.send_signal(signal.SIGCONT)
    # A terminal sends SIGINT to the whole group.
    (os.killpg if number == signal.SIGINT else os.kill)(command.pid, number)
    assert command.wait(30) == (0 if words in SERVICES else 128 + number)


@pytest.mark.slow
@pytest.mark.parametrize("words", [*SERVICES, "watch /app", "watch /app --from now"])
def test_under_nohup_a_command_ignores_a_hangup(run, words):
    with open(f"/proc/{run(words, 'nohup').pid}/status") as status:
        ignored = next(int(line.split()[1], 16) for line in status if line.startswith("SigIgn:"))
    assert ignored >> (signal.SIGHUP - 1) & 1


@pytest.mark.slow
@pytest.mark.parametrize("flags", ["", "--from now"])
def test_a_signal_ends_a_watch_whose_output_is_blocked(cli, run, flags):
    command = run(f"watch -R /app {flags}")
    os.read(command.stdout.fileno(), 1000)
    with connected(cli.server.hosts) as kazoo:
        kazoo.create("/app/" + "x" * 200_000)
    eventually(lambda: b"xxx" in os.read(command.stdout.fileno(), 1000))
    command.terminate()
    assert command.wait(30) == 128 + signal.SIGTERM


def test_a_checkpoint_passes_no_change_that_was_not_read(cli):
    cli.prints("falconer create /app/a && falconer create /app/b", "/app/a\n/app/b\n")
    words = "falconer watch -R /app --from 0x0 --checkpoint at"
    watcher = cli.start(f"exec {words}", stderr=None)
    assert os.read(watcher.stdout.fileno(), 1000).endswith(b" NodeCreated /app\n")
    assert select.select([watcher.stdout], [], [], 30)[0]
    watcher.stdout.close()
    assert watcher.wait(30) == 0
    assert cli.run(f"{words} -1")[0].endswith(" NodeCreated /app/a\n")


def test_a_closed_pipe_hides_no_failed_tls_check(server):
    reader, closed = os.pipe()
    os.close(reader)
    command = [servers.BINARY, "tls", "check", server.hosts, "--tls-ca", servers.ROOT / "tests/tls/ca.pem"]
    assert subprocess.run(command, stdout=closed, check=False).returncode == 1
    os.close(closed)
