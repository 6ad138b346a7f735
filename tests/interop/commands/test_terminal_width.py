"""Tables and messages fit a terminal of 80 columns and lose nothing. In a pipe, each row stays on one line."""

import fcntl
import os
import pty
import re
import struct
import subprocess
import termios

import pytest
import servers
import wire

pytestmark = pytest.mark.falconer_only("tests Falconer's output")


def on_terminal(*words):
    """Returns the lines that a command writes to a terminal of 80 columns, without colours."""
    ours, theirs = pty.openpty()
    fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", 24, 80, 0, 0))
    shown = b""
    with subprocess.Popen([servers.BINARY, *words], stdout=theirs):
        os.close(theirs)
        try:
            while chunk := os.read(ours, 4096):
                shown += chunk
        except OSError:
            pass  # The command has closed the terminal.
    os.close(ours)
    return re.sub(r"\x1b\[\d+m", "", shown.decode()).splitlines()


def in_pipe(*words):
    return subprocess.run([servers.BINARY, *words], stdout=subprocess.PIPE, text=True, timeout=60, check=False).stdout.splitlines()


def headings(lines, first):
    """Returns the column headings of each table whose first column is `first`."""
    return [re.split(r"  +", line)[1:] for line in lines if line.startswith(first)]


@pytest.fixture(scope="module")
def ensemble():
    """Three servers, of which one is down."""
    started = servers.Ensemble(3, {"admin.enableServer": "true", "admin.serverPort": 0}).list_client_ports()
    try:
        started.start()
        leader = started.leader()
        next(server for server in started.servers if server is not leader).kill()
        yield started
    finally:
        started.remove()


@pytest.mark.parametrize("command, first", [("status", "SERVER"), ("members", "SERVER"), ("sessions", "SESSION")])
def test_a_wide_table_is_divided_only_on_a_terminal(ensemble, command, first):
    leader = ensemble.leader()
    client = wire.open_session(leader.port)
    client.exists("/")
    words = (command, "--server", leader.hosts)
    shown = on_terminal(*words)
    assert max(map(len, shown)) <= 80, shown
    [piped] = headings(in_pipe(*words), first)
    tables = headings(shown, first)
    assert len(tables) > 1
    assert [heading for table in tables for heading in table] == piped


def test_findings_keep_their_words(ensemble):
    words = ("status", "--timeout=5s", "--server", ensemble.leader().hosts)

    def missing_server(lines):
        return next(part for part in "\n".join(lines).split("\n\n") if "is not responding" in part and part.startswith("!"))

    shown = missing_server(on_terminal(*words))
    piped = missing_server(in_pipe(*words))
    assert len(piped.splitlines()) == 2 < len(shown.splitlines())
    assert shown.split() == piped.split()


def test_doctor_indents_the_rest_of_a_long_finding(tmp_path):
    shown = on_terminal("doctor", "--seconds", "0", "--data-dir", str(tmp_path))
    assert max(map(len, shown)) <= 80, shown
    assert {line[:7].strip() for line in shown} - {"advice", "BAD"} == {"ok", ""}
