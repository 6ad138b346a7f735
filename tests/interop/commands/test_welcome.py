"""On a terminal, a start ends with the addresses, the sign-in and a command, all of which work."""

import contextlib
import itertools
import json
import os
import pty
import re
import socket
import subprocess
import urllib.request

import pytest
import servers
import wire
from command_line import connected

pytestmark = pytest.mark.falconer_only("tests Falconer's output")


@contextlib.contextmanager
def on_terminal(directory, *words):
    """Yields the lines up to the command to try."""
    ours, theirs = pty.openpty()
    with open(ours) as terminal, subprocess.Popen([servers.BINARY.absolute(), *words], cwd=directory, stderr=theirs) as process:
        os.close(theirs)
        try:
            lines = [terminal.readline()]
            while not lines[-1].startswith("  Try"):
                lines.append(terminal.readline())
            print(*lines, sep="")
            yield lines
        finally:
            process.terminate()


def shell(directory, command):
    return subprocess.run(command, shell=True, cwd=directory, capture_output=True, text=True, check=True).stdout.strip()


@pytest.mark.parametrize("command", ["--client-port 0 --admin-port 0", "ensemble --data-dir three --base-port 0"])
def test_the_last_lines_can_be_followed(tmp_path, command):
    with on_terminal(tmp_path, *command.split()) as lines:
        assert lines[-5].startswith("falconer: ready") and "Connection refused" not in "".join(lines)
        # A server on a busy disk reports its progress for as long as it takes to start.
        assert len([line for line in lines if "loading data" not in line]) < 20
        clients, console, sign_in, to_try = (re.split(r"\s{2,}", line.strip())[1] for line in lines[-4:])
        with connected(clients) as client:
            client.create("/first")
        assert "zookeeper" in shell(tmp_path, to_try).split()
        token = shell(tmp_path, sign_in.partition(": ")[2])
        request = urllib.request.Request(f"{console.rstrip('/')}/api/identity", headers={"Authorization": f"Bearer {token}"})
        assert json.load(urllib.request.urlopen(request))["user"]


def test_an_ensemble_says_how_to_sign_in_to_each_server_without_a_terminal(tmp_path):
    command = [servers.BINARY.absolute(), "ensemble", "--data-dir", "three", "--base-port", "0"]
    with subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as process:
        try:
            found = (re.search(r"server (\d): console at (\S+), sign in with the token in (.+)", line) for line in process.stderr)
            consoles = [match.groups() for match in itertools.islice(filter(None, found), 3)]
            assert [number for number, _, _ in consoles] == ["1", "2", "3"]
            for _, url, file in consoles:
                token = (tmp_path / file).read_text()
                request = urllib.request.Request(f"{url}/api/identity", headers={"Authorization": f"Bearer {token}"})
                assert json.load(urllib.request.urlopen(request))["user"]
        finally:
            process.terminate()
            process.communicate()


def test_a_console_whose_port_is_taken_is_not_promised(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        with on_terminal(tmp_path, "--client-port", "0", "--admin-port", str(taken.getsockname()[1])) as lines:
            assert "Console   none" in lines[-2] and "--admin-port" in lines[-2]


def test_a_log_has_no_such_lines(make_server):
    server = make_server({"admin.serverPort": 0}).start()
    wire.eventually(lambda: "admin server listening" in server.log())
    server.terminate()
    assert "serving clients on" in server.log() and "Ctrl-C" not in server.log()
