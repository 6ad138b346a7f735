"""What the client commands print and store: foreign text stays text, passwords stay hidden, and errors name their cause."""

import json
import os
import pty
import subprocess

import prerequisites
import pytest
import servers
from command_line import ZXID_OF_COPY
from kazoo.security import make_acl, make_digest_acl
from sessions import end, kazoo_client
from test_cli import Cli
from test_java import class_path

CONTROLS = "\x1b]0;title\x07\x1b[31m\rforged\x9b2J\x7f\u2028"
ESCAPED = r"\u001b]0;title\u0007\u001b[31m\rforged\u009b2J\u007f\u2028"


@pytest.fixture
def cli(server, tmp_path):
    return Cli(server, tmp_path)


@pytest.fixture
def kazoo(server):
    client = kazoo_client(server)
    yield client
    end(client)


def on_terminal(cli, line, typed=b""):
    """Returns what a command writes to a terminal."""
    ours, theirs = pty.openpty()
    process = cli.start(line, stdin=theirs, stdout=theirs, stderr=theirs)
    os.close(theirs)
    os.write(ours, typed)
    shown = b""
    try:
        while chunk := os.read(ours, 4096):
            shown += chunk
    except OSError:
        pass
    process.wait(30)
    os.close(ours)
    return shown.decode().replace("\r\n", "\n")


def test_data_and_acl_ids_are_escaped(cli, kazoo, base):
    forger = make_acl("digest", f"{CONTROLS}\nworld:hash", read=True)
    kazoo.create(f"{base}/a", f"x{CONTROLS}\ny".encode(), acl=[make_acl("world", "anyone", all=True), forger])
    for run in (lambda line: cli.run(line)[0], lambda line: on_terminal(cli, line)):
        assert run(f"falconer grep x {base}") == f"{base}/a: x{ESCAPED}\n"
        assert run(f"falconer getacl {base}/a") == f"world:anyone:cdrwa\ndigest:{ESCAPED}\\nworld:hash:r\n"
        for command in ("get --json", "grep --json x", "dump"):
            line = ZXID_OF_COPY.sub("", run(f"falconer {command} {base}/a"))
            assert line[:-1].isprintable() and json.loads(line)["data"] == f"x{CONTROLS}\ny"


def test_names_and_identities_are_escaped(cli, kazoo, base):
    kazoo.create(f"{base}/a\u2028b\u202e", acl=[make_acl("world", "anyone", all=True)])
    kazoo.create(f"{base}/c\u2028d", acl=[make_digest_acl("ann", "secret", all=True)])
    for command in ("ls", "ls -R", "tree", "find", "du"):
        text, _ = cli.run(f"falconer {command} {base}")
        assert text.replace("\n", "").isprintable() and r"a\u2028b\u202e" in text and r"c\u2028d" in text, command
    cli.environment["FALCONER_AUTH"] = f"digest:{CONTROLS}\nsuper:secret"
    assert f"digest: {ESCAPED}\\nsuper\n" in cli.run("falconer whoami")[0]


def test_data_is_exact_in_a_pipe_and_harmless_on_a_terminal(cli, kazoo, base):
    for data, shown in [(b"a\rb", "61 0d 62"), (b"\x1b[31m", "1b 5b 33 31 6d"), (b"one\r\n\ttwo", "one\n\ttwo\n")]:
        kazoo.set(base, data)
        assert cli.start(f"falconer get {base}", text=False).communicate()[0] == data
        kazoo.create(f"{base}/items/item-", data, sequence=True, makepath=True)
        for command in ("get", "queue take"):
            assert shown in on_terminal(cli, f"falconer {command} {base}")


def test_passwords_are_not_printed(cli):
    (cli.folder / "client.toml").write_text("auth = 'digest:ann:hunter2'\n")
    for line in (
        "falconer ls --auth hunter2",
        "falconer ls --sasl hunter2",
        "FALCONER_SASL=hunter2 falconer ls",
        "falconer ls --client-config client.toml",
        "echo addauth digest ann:my hunter2 | falconer shell",
    ):
        text, code = cli.run(line)
        assert code == 2 and "hunter2" not in text, text
    cli.prints("printf 'addauth digest ann:hunter2\\nhistory\\n' | falconer shell", "0 - addauth (credentials hidden)\n1 - history\n")


def test_the_history_file_is_private(cli):
    history = cli.folder / "falconer" / "history"
    history.parent.mkdir()
    history.write_text("#V2\nls /\n")
    history.chmod(0o644)
    on_terminal(cli, f"TERM=dumb XDG_STATE_HOME={cli.folder} falconer shell", b"'addauth' digest ann:hunter2\nquit\n")
    assert (history.stat().st_mode & 0o777, history.read_text()) == (0o600, "#V2\nls /\nquit\n")


def test_an_unreadable_node_hides_no_match_and_prevents_changes(cli, kazoo, base):
    for name in ("a", "z"):
        kazoo.create(f"{base}/{name}", b"hay\nneedle\n")
    kazoo.create(f"{base}/m", b"needle", acl=[make_digest_acl("ann", "secret", all=True)])
    errors = f"falconer: Insufficient permission : {base}/m\nfalconer: nodes that could not be read: 1\n"
    assert cli.run(f"falconer grep '^needle$' {base} 2>errors") == (f"{base}/a: needle\n{base}/z: needle\n", 1)
    assert (cli.folder / "errors").read_text() == errors
    for command in ("ls -R", "find"):
        assert cli.run(f"falconer {command} {base} 2>errors") == (f"{base}\n{base}/a\n{base}/z\n", 1)
    for created in [kazoo.create_async(f"{base}/a/{number}") for number in range(300)]:
        created.get()
    assert cli.run(f"falconer setacl -Ry {base} world:anyone:ra") == (errors, 1)
    assert kazoo.exists(base).aversion == 0


@pytest.mark.falconer_only("ZooKeeper closes the connection without a reply")
@pytest.mark.parametrize("limit, size", [(2048, 3000), (0xFFFFF, 1_100_000), (0xFFFFF, 30_000_000)])
def test_oversized_data_is_named(make_server, tmp_path, limit, size):
    cli = Cli(make_server({**servers.QUICK, "jute.maxbuffer": limit}).start(), tmp_path)
    for command in ("create /large", "set /"):
        text, code = cli.run(f"head -c {size} /dev/zero | falconer {command} --stdin")
        assert code == 1 and "the data is too large" in text and "jute.maxbuffer" in text, text
    if limit == 2048:
        text, code = cli.run(f"falconer queue put /queue {'x' * size}")
        assert code == 1 and "the data is too large" in text, text
        # A large request can be invalid for another reason.
        assert cli.run(f"falconer create /{'x' * 1500}/ -s -t 0 -p")[0].count("too large") == 0


WORDS = {
    '{"item":"pear"}': '{"item":"pear"}',
    "it's": "it's",
    r"C:\new\dir": r"C:\new\dir",
    "'{\"a\": 1}'": '{"a": 1}',
    r'"two\\ words\"': "two\\\\ words\\",
    '""': "",
    "#ff0000": "#ff0000",
}


@pytest.mark.parametrize("shell", ["falconer", "zkCli"])
def test_the_shell_splits_words_as_zkcli_does(cli, kazoo, server, base, shell):
    if shell == "zkCli":
        prerequisites.require("jdk")
    (cli.folder / "script").write_text("".join(f"create {base}/{number} {word}\n" for number, word in enumerate(WORDS)) + "quit\n")
    zkcli = f"java -XX:TieredStopAtLevel=1 -cp '{class_path()}' org.apache.zookeeper.ZooKeeperMain -server {server.hosts}"
    cli.start(f"{zkcli if shell == 'zkCli' else 'falconer shell'} < script", stdout=subprocess.DEVNULL).wait(50)
    assert [kazoo.get(f"{base}/{number}")[0].decode() for number in range(len(WORDS))] == list(WORDS.values())


def test_a_zkcli_script_continues_after_errors(server, base):
    lines = [f"create {base}/a 1", f"create {base}/a 2", f"create {base}/b", f"get {base}/a", f"ls {base}", f"ls {base}/a"]
    for last, code in (("quit", 0), (f"get {base}/missing", 1)):
        command = [servers.BINARY, "shell", "--zkcli", "--server", server.hosts]
        done = subprocess.run(command, input="\n".join([*lines, last, ""]), capture_output=True, text=True, timeout=30)
        assert (done.returncode, done.stdout) == (code, "1\n[a, b]\n[]\n"), done
        assert "line 2:" in done.stderr and (f"Created {base}/b\n" in done.stderr) == (code == 0)
