"""Client-supplied text reaches the screen of `top`, the shell's completion and the server's log only in escaped form."""

import fcntl
import json
import os
import pty
import select
import struct
import subprocess
import termios
import urllib.parse
from contextlib import contextmanager

import pytest
import servers
import wire
from admin_client import request, token, wait_until_ready, with_admin_port

pytestmark = pytest.mark.falconer_only("tests Falconer's output")

TITLE = "\x1b]0;title\x07"
ESCAPED_TITLE = r"\u001b]0;title\u0007"
# Node names cannot contain control characters, but can contain these.
NAME = "a\u2028b\u202ec"
ESCAPED_NAME = r"a\u2028b\u202ec"


class Terminal:
    def __init__(self, descriptor):
        self.descriptor, self.shown = descriptor, b""

    def type(self, keys):
        os.write(self.descriptor, keys.encode())

    def shows(self, text):
        while select.select([self.descriptor], [], [], 0.05)[0]:
            self.shown += os.read(self.descriptor, 65536)
        return text.encode() in self.shown


@contextmanager
def on_terminal(server, command):
    ours, theirs = pty.openpty()
    fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", 40, 200, 0, 0))
    environment = {**os.environ, "TERM": "xterm", "XDG_STATE_HOME": str(server.home)}
    words = ["setsid", "--ctty", servers.BINARY, command, "--server", server.hosts]
    with subprocess.Popen(words, stdin=theirs, stdout=theirs, stderr=theirs, env=environment) as child:
        try:
            yield Terminal(ours)
        finally:
            child.kill()
            os.close(ours)
            os.close(theirs)


def test_top_escapes_identities_and_paths(make_server):
    server = make_server().start()
    client = wire.open_session(server.port)
    client.auth("digest", f"user{TITLE}:secret".encode())

    def is_sampled():
        for _ in range(50):
            client.exists(f"/path{TITLE}")
        return "/path" in servers.four_letters(server.port, b"wtop")

    wire.eventually(is_sampled)
    with on_terminal(server, "top") as terminal:
        wire.eventually(lambda: terminal.shows("127.0.0.1"))
        for key, text in [("2", "user"), ("3", "/path")]:
            terminal.shown = b""
            terminal.type(key)
            wire.eventually(lambda text=text: terminal.shows(text) and terminal.shows("u0007"), within_s=10)
            assert not terminal.shows("\x1b]") and not terminal.shows("\x07")
    line = subprocess.check_output([servers.BINARY, "top", "--json", "--server", server.hosts], text=True, timeout=30)
    assert line[:-1].isprintable() and f"/path{TITLE}" in [entry["name"] for entry in json.loads(line)["prefixes"]]


def test_completion_offers_no_name_that_needs_escaping(server, client, base):
    for name in (NAME, "also", "another"):
        client.create(f"{base}/{name}")
    with on_terminal(server, "shell") as terminal:
        wire.eventually(lambda: terminal.shows("> "))
        terminal.type(f"ls {base}/a\t\t")
        wire.eventually(lambda: terminal.shows("also") and terminal.shows("another"), within_s=10)
        assert not terminal.shows("\u2028") and not terminal.shows("\u202e")


def test_the_text_log_escapes_paths_and_acls(make_server):
    server = wait_until_ready(make_server(with_admin_port()).start())
    wire.open_session(server.port).create(f"/{NAME}")
    query = f"?path=/{urllib.parse.quote(NAME)}"
    assert request(server, "PUT", f"/api/node{query}", token(server), b"x").status == 200
    acl = [{"scheme": "digest", "id": f"{TITLE}\nforged:hash", "perms": 1}]
    assert request(server, "PUT", f"/api/acl{query}", token(server), json.dumps(acl)).status == 200
    assert f"sets /{ESCAPED_NAME} to 1 bytes" in server.log() and f"digest:{ESCAPED_TITLE}\\nforged:x:r" in server.log()
    assert server.log().replace("\n", "").isprintable()
