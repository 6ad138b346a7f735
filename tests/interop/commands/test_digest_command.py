"""`falconer digest` prints a line that makes its user the super user, and never shows the password."""

import os
import pty
import subprocess
import termios

import pytest
import servers
import wire
from kazoo.security import make_digest_acl
from sessions import end, kazoo_client

pytestmark = pytest.mark.falconer_only("this is Falconer's own command")

KEY = "DigestAuthenticationProvider.superDigest"
SUPER_SECRET = "super:lK75jTNcA+U9vtVEw5vB51mj/w4="


def digest(*words, password="secret\n"):
    command = [servers.BINARY, "digest", *map(str, words)]
    return subprocess.run(command, input=password, capture_output=True, encoding="utf-8", timeout=20, check=False)


def assert_is_super_user(server, credentials):
    client = kazoo_client(server, auth_data=[("digest", credentials)])
    try:
        client.create("/secret", b"x", acl=[make_digest_acl("ann", "pw", all=True)])
        assert client.get("/secret")[0] == b"x"
    finally:
        end(client)


@pytest.mark.parametrize("password", ["secret", "secret\n", "secret\r\n"])
def test_the_line_ending_is_not_part_of_the_password(password):
    assert digest("super", password=password).stdout == f"{KEY}={SUPER_SECRET}\n"
    assert digest("super", "--toml", password=password).stdout == f'super_digest = "{SUPER_SECRET}"\n'


@pytest.mark.needs("zookeeper")
@pytest.mark.parametrize("algorithm", ["SHA1", "SHA3-256"])
def test_zookeeper_accepts_the_line(make_server, algorithm):
    key, _, value = digest("root", "--algorithm", algorithm, password=" a:b \n").stdout.strip().partition("=")
    zookeeper = make_server({key: value, "DigestAuthenticationProvider.digestAlg": algorithm}, apache=True)
    assert_is_super_user(zookeeper.start(), "root: a:b ")


@pytest.mark.parametrize("name", ["zoo.cfg", "falconer.toml"])
def test_the_line_defines_the_super_user(make_server, name):
    server = make_server()
    server.config = server.home / name
    texts = {
        "zoo.cfg": f"clientPort={server.port}\ndataDir={server.data_dir}\nDigestAuthenticationProvider.digestAlg=SHA-256\n",
        "falconer.toml": f'[client]\nport = {server.port}\n[data]\ndir = "{server.data_dir}"\n[digest_auth]\nalgorithm = "SHA-256"\n',
    }
    server.config.write_text(texts[name])
    server.config.write_text(texts[name] + digest("root", "--config", server.config, password="pässword\n").stdout)
    assert_is_super_user(server.start(), "root:pässword")


@pytest.mark.parametrize(
    ("words", "password", "message"),
    [
        (["super:hunter2"], "x", "without colons"),
        (["super"], "\n", "the password is empty"),
        (["super"], "hunter2\nmore\n", "one line"),
        (["super"], "x" * 5000, "at most 4096 bytes"),
        (["super", "--algorithm", "CRC32"], "x", "expected SHA1"),
        (["super", "--config", "/nonexistent/zoo.cfg"], "x", "/nonexistent/zoo.cfg"),
    ],
    ids=["password as argument", "empty", "two lines", "too long", "algorithm", "missing file"],
)
def test_bad_input_is_a_usage_error(words, password, message):
    result = digest(*words, password=password)
    assert (result.returncode, result.stdout) == (2, "")
    assert message in result.stderr and "hunter2" not in result.stderr


@pytest.mark.parametrize(("repeated", "code", "message"), [("secret", 0, SUPER_SECRET), ("secrets", 2, "do not match")])
def test_the_prompt_does_not_echo(repeated, code, message):
    terminal, device = pty.openpty()
    command = ["setsid", "--ctty", servers.BINARY, "digest", "super"]
    child = subprocess.Popen(command, stdin=device, stdout=device, stderr=device)
    shown = ""
    try:
        for prompt, typed in (("Password: ", "secret"), ("Repeat password: ", repeated)):
            while prompt not in shown:
                shown += os.read(terminal, 1024).decode()
            wire.eventually(lambda: not termios.tcgetattr(terminal)[3] & termios.ECHO)
            os.write(terminal, f"{typed}\n".encode())
        while message not in shown:
            shown += os.read(terminal, 1024).decode()
        assert child.wait(timeout=10) == code
        assert "secret" not in shown
        assert termios.tcgetattr(terminal)[3] & termios.ECHO
    finally:
        child.kill()
        child.wait()
        os.close(terminal)
        os.close(device)
