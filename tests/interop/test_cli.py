"""The client commands, as people and scripts run them, against Falconer and, where there is one, a real Apache ZooKeeper. The
examples of docs/reference/cli.md and docs/getting-started/one-machine.md are among them. Refuses to look at anything but what the commands print and how they end.
"""

import json
import os
import pty
import re
import select
import signal
import subprocess
import time
from types import SimpleNamespace

import pytest
import servers
from command_line import ZXID_OF_COPY
from pages import examples
from path_examples import blocks, commands
from wire import eventually


@pytest.fixture(scope="module", params=["falconer", pytest.param("zookeeper", marks=pytest.mark.needs("zookeeper"))])
def cli(request, tmp_path_factory):
    """A server of the kind, and a function that runs a line of shell with `falconer` talking to it."""
    settings = {"tickTime": 500, "4lw.commands.whitelist": "*", "enforceQuota": "true"}
    server = servers.Server(settings=settings, apache=request.param == "zookeeper").start()
    folder = tmp_path_factory.mktemp("cli")
    yield Cli(server, folder)
    server.remove()


class Cli:
    def __init__(self, server, folder):
        self.server, self.folder = server, folder
        (folder / "bin").mkdir()
        (folder / "bin" / "falconer").symlink_to(servers.BINARY)
        self.environment = {**os.environ, "PATH": f"{folder}/bin:{os.environ['PATH']}", "FALCONER_SERVER": server.hosts}

    def start(self, line, **options):
        options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True, **options}
        return subprocess.Popen(["sh", "-c", line], cwd=self.folder, env=self.environment, **options)

    def run(self, line):
        """What it prints and its exit code."""
        process = self.start(line)
        text, _ = process.communicate(timeout=60)
        return text, process.returncode

    def prints(self, line, text=""):
        printed, code = self.run(line)
        assert (ZXID_OF_COPY.sub("", printed), code) == (text, 0), line


@pytest.mark.time_limit(90)
def test_the_manual_tells_the_truth(cli):
    shown = list(examples("docs/reference/cli.md"))
    assert len(shown) > 30
    for line, expected in shown:
        text, _ = cli.run(line)
        # ZooKeeper cannot read a subtree at one zxid.
        assert len(ZXID_OF_COPY.findall(text)) == (0 if cli.server.apache else len(ZXID_OF_COPY.findall(expected))), line
        assert ZXID_OF_COPY.sub("", text).rstrip() == ZXID_OF_COPY.sub("", expected).rstrip(), line


def first_step():
    return [example for block in blocks("docs/getting-started/one-machine.md") for example in commands(block.text)]


def test_the_first_session_is_as_the_readme_shows_it(make_server, tmp_path):
    cli = Cli(make_server().start(), tmp_path)
    # The others start an ensemble on the usual ports, or need one.
    alone = re.compile("falconer (ls /|.* /greeting.*)")
    shown = [(line, expected) for line, expected in first_step() if alone.fullmatch(line)]
    assert len(shown) == 5
    for line, expected in shown:
        text, code = cli.run(line)
        assert (text.rstrip(), code) == (expected.rstrip(), 0), line


@pytest.mark.time_limit(90)
def test_the_readmes_ensemble_goes_on_without_its_leader(tmp_path):
    """With other ports, and with the number of the server that leads."""
    port = servers.free_port()
    shown = [line for line, _ in first_step() if "three" in line or "/here" in line or line == "falconer status"]
    start, create, status, kill, get = shown
    here = Cli(SimpleNamespace(hosts=",".join(f"127.0.0.1:{port + n}" for n in range(3))), tmp_path)
    with here.start(f"exec {start.replace('/tmp/three', f'{tmp_path}/three')} --base-port {port}") as ensemble:
        try:
            assert any("serving clients on" in line and line.startswith("falconer") for line in ensemble.stdout)
            here.prints(create, "/here\n")
            leader = re.search(r"^Server (\d) has been the leader", here.run(status)[0], re.MULTILINE)[1]
            # Not as it stands: that would be found in the command line of this shell, too.
            here.environment["LEADER"] = f"{tmp_path}/three/{leader}"
            here.prints(kill.replace("three/3", "$LEADER"))
            here.prints(get, "x")
        finally:
            ensemble.terminate()
            ensemble.communicate(timeout=30)


def test_more_than_a_handful_needs_a_yes(cli):
    cli.prints("for n in 0 1 2 3 4 5 6 7 8 9; do falconer create -p /many/$n; done | wc -l", "10\n")
    text, code = cli.run("falconer delete -r /many")
    assert (text, code) == ("falconer: /many: 11 nodes will be deleted: use --yes to confirm, or --dry-run to preview\n", 2)
    cli.prints("falconer count /many", "10\n")
    # On a terminal somebody is there to ask.
    for answer, left in [("n\n", "10\n"), ("y\n", None)]:
        ours, theirs = pty.openpty()
        asked = cli.start("falconer delete -r /many", stdin=theirs, stdout=theirs, stderr=theirs)
        os.close(theirs)
        seen = b""
        while b"Continue? [y/N]" not in seen:
            seen += os.read(ours, 1000)
        os.write(ours, answer.encode())
        asked.wait(30)
        os.close(ours)
        if left:
            cli.prints("falconer count /many", left)
    assert cli.run("falconer stat /many") == ("falconer: Node does not exist: /many\n", 1)
    # Everything is more than a handful, however little it is.
    cli.prints("falconer create -p /small/only", "/small/only\n")
    text, code = cli.run("falconer delete -r / --server $FALCONER_SERVER/small")
    assert (text, code) == ("falconer: Everything: 1 nodes will be deleted: use --yes to confirm, or --dry-run to preview\n", 2)


def test_what_is_missing_or_closed_is_named_and_hides_nothing_else(cli):
    missing = "falconer: Node does not exist: /open (use --parents to create the missing parents of /open/a)\n"
    assert cli.run("falconer create /open/a x") == (missing, 1)
    cli.prints("falconer create -p /open/a x && falconer create /open/closed xyz digest:ann:nobody:cdrwa", "/open/a\n/open/closed\n")
    text, code = cli.run("falconer du /open")
    assert "Insufficient permission : /open/closed" in text and re.search(r"1 +2 /open\n", text) and code == 1, text
    cli.prints("falconer delete /open/closed")  # others here change everything that there is
    # Not even that nobody hears of it.
    cli.prints("falconer stat /missing 2>/dev/full; echo $?", "1\n")
    cli.prints("falconer completions bash >/dev/full; echo $?", "falconer: No space left on device (os error 28)\n1\n")
    cli.prints("falconer find /open/a -name 'a*'", "/open/a\n")
    cli.prints("falconer dump --archive /open/a >whole && head -c 100 whole >cut")
    text, code = cli.run("falconer verify cut")
    assert text.startswith("falconer: cut: the archive is corrupt") and code == 3
    assert cli.run("falconer dump /open/a >lines.json && falconer verify lines.json")[1] == 1


def test_nobody_is_locked_out_of_everything_by_mistake(cli):
    cli.prints("for n in 0 1 2 3 4 5 6 7 8 9; do falconer create -p /lists/$n; done | wc -l", "10\n")
    for path in ("/", "/lists"):
        text, code = cli.run(f"falconer setacl -R {path} world:anyone:r")
        assert code == 2 and "nodes will get the new ACL: use --yes" in text
    shown, _ = cli.run("falconer setacl -R / world:anyone:r --dry-run")
    assert shown.startswith("/\n") and "\n/lists/9\n" in shown and "/zookeeper" not in shown
    cli.prints("falconer getacl /lists/9", "world:anyone:cdrwa\n")
    cli.prints("falconer setacl -R /lists world:anyone:cdra --yes", "/lists: 11 nodes changed\n")
    cli.prints("falconer setacl -R /lists/9 world:anyone:r --json", '{"path":"/lists/9","nodes_changed":1}\n')
    # What was done before an error is told.
    refused = ("falconer: Insufficient permission : /lists/9; 10 nodes were changed\n", 1)
    assert cli.run("falconer setAcl -Ry /lists world:anyone:cdrwa") == refused


@pytest.mark.slow
@pytest.mark.sample(cli="falconer")
@pytest.mark.time_limit(120)
def test_large_directories_come_and_go(cli):
    lines = ['{"path":"/"}', *(f'{{"path":"/n{n:05}","data":"x"}}' for n in range(12_000))]
    (cli.folder / "large.jsonl").write_text("\n".join(lines) + "\n")
    cli.prints("falconer load /large < large.jsonl")
    listed, _ = cli.run("falconer ls /large")
    assert listed.splitlines() == [f"n{n:05}" for n in range(12_000)]
    cli.prints("falconer ls /large | head -1", "n00000\n")
    cli.prints("falconer dump /large | sed -E 's/,\"(expect_)?end_mark\":true//' | cmp - large.jsonl")
    cli.prints("falconer cp -r /large /copy && falconer du -d 0 /copy", "       BYTES     NODES PATH\n       12000     12001 /copy\n")
    cli.prints("falconer delete -ry /large /copy && falconer ls / | grep -c -e large -e copy || true", "0\n")


def test_data_is_passed_on_byte_for_byte(cli):
    data = bytes(range(256)) * 10
    (cli.folder / "data").write_bytes(data)
    cli.prints("falconer create /bytes --stdin < data", "/bytes\n")
    cli.prints("falconer get /bytes | cmp - data")
    cli.prints("falconer get -b /bytes | falconer set /bytes --stdin -b && falconer get /bytes | cmp - data")
    cli.prints("falconer dump /bytes | falconer load /again && falconer get /again | cmp - data")
    cli.prints("falconer dump --archive /bytes > archive && falconer load /third < archive && falconer get /third | cmp - data")
    text, code = cli.run("head -c -1 archive | falconer load /fourth")
    assert "the archive is corrupt" in text and code == 3
    assert "data_base64" in json.loads(cli.run("falconer get --json /bytes")[0])


def test_a_server_without_ttl_nodes_says_what_allows_them(cli):
    for line in ("falconer create -t 5000 /ttl x", "echo '{\"path\":\"/\",\"ttl_ms\":5000}' | falconer load /ttl"):
        text, code = cli.run(line)
        assert "extendedTypesEnabled" in text and code == 1


def test_one_holder_at_a_time(cli):
    work = "falconer lock /mutex -- sh -c 'mkdir held && echo $FALCONER_TOKEN >> tokens && sleep 0.05 && rmdir held'"
    contenders = [cli.start(work) for _ in range(8)]
    assert [process.wait(30) for process in contenders] == [0] * 8
    tokens = [int(token) for token in (cli.folder / "tokens").read_text().split()]
    assert tokens == sorted(set(tokens)) and len(tokens) == 8
    cli.prints("falconer lock /mutex -- sh -c 'exit 7' || echo $?", "7\n")
    assert cli.run("falconer lock /mutex -- nosuchcommand")[1] == 127
    assert cli.run("falconer lock /mutex -- /")[1] == 126
    holder = cli.start("exec falconer lock /mutex -- sleep 60")
    eventually(lambda: cli.run("falconer ls /mutex")[0])
    assert cli.run("falconer lock --wait 0 /mutex -- true") == ("falconer: timed out waiting for the lock /mutex: another client holds it\n", 75)
    # The command gets what the holder is sent, and the lock is free at once.
    holder.send_signal(signal.SIGTERM)
    assert holder.wait(10) == 128 + signal.SIGTERM
    cli.prints("falconer lock --wait 5 /mutex -- true")


def test_what_depends_on_a_node_is_stopped_with_it(cli):
    member = cli.start("exec falconer member /group/one --data here -- sh -c 'echo $$ > pid; sleep 60 & wait'")
    eventually(lambda: cli.run("falconer get /group/one") == ("here", 0) and (cli.folder / "pid").exists())
    pid = eventually(lambda: (cli.folder / "pid").read_text().strip())
    cli.prints("falconer delete /group/one")
    assert member.wait(10) == 75
    assert not os.path.exists(f"/proc/{pid}")


def test_changes_are_told(cli):
    cli.prints("falconer create /seen", "/seen\n")
    watcher = cli.start("exec falconer watch -R /seen")
    waiting = cli.start("exec falconer get -w /seen")
    eventually(lambda: "Total watches:2" in servers.four_letters(cli.server.port, b"wchs"))
    cli.prints("falconer set /seen x && falconer create /seen/below", "/seen/below\n")
    assert watcher.stdout.readline() == "NodeDataChanged /seen\n"
    assert watcher.stdout.readline() == "NodeCreated /seen/below\n"
    watcher.terminate()
    assert waiting.communicate(timeout=10)[0] == "NodeDataChanged /seen\n"


def test_the_shell_has_commands_of_its_own(cli):
    lines = [
        "addAuth digest ann:secret",
        "create /typed 0 auth::cdrwa",
        "addWatch /typed",
        "set /typed 1",
        "printwatches off",
        "set /typed 3",
        "printwatches",
        "removeWatches /typed",
        "set /typed 2",
        "redo 3",
        "getAcl /typed",
        "get /typed",
    ]
    (cli.folder / "lines").write_text("\n".join(lines))
    text, code = cli.run("falconer shell < lines")
    created, seen, telling, acl, data = text.split("\n")
    assert (created, seen, data, code) == ("/typed", "NodeDataChanged /typed", "1", 0) and acl.startswith("digest:ann:")
    assert telling == "printwatches is off"
    assert cli.run("echo redo 7 | falconer shell") == ("falconer: line 1:\nfalconer: the history has no line 7\n", 2)


PASTED = "create /pasted 1\ncreate /pasted/too 2\nls /pasted"


@pytest.mark.parametrize("pasted", [f"{PASTED}\n", f"\x1b[200~{PASTED}\x1b[201~\r"])
def test_every_line_that_is_pasted_is_a_command(cli, pasted):
    """As terminals paste that tell programs so, and others."""
    child, terminal = pty.fork()
    if child == 0:
        os.execve(servers.BINARY, ["falconer", "shell"], {**cli.environment, "TERM": "xterm"})
    shown = b""
    try:
        while b"> " not in shown:
            shown += os.read(terminal, 4096)
        os.write(terminal, pasted.encode())
        deadline = time.monotonic() + 20
        while not re.search(rb"\ntoo\r?\n", shown):
            assert time.monotonic() < deadline and select.select([terminal], [], [], 20)[0], shown
            shown += os.read(terminal, 4096)
    finally:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
        os.close(terminal)
    cli.prints("falconer delete -r /pasted")


def test_items_are_handled_once_and_stay_until_then(cli):
    cli.prints("falconer queue put /work a b c")
    assert cli.run("falconer queue take /work -- false") == ("", 1)
    cli.prints("falconer queue put /json pear --json && falconer queue take /json --json | cut -d, -f2", '"data":"pear"}\n')
    takers = [cli.start("falconer queue take /work") for _ in range(3)]
    assert sorted(taker.communicate(timeout=30)[0] for taker in takers) == ["a\n", "b\n", "c\n"]
    cli.prints("falconer ls /work/items")


@pytest.mark.time_limit(60)
def test_a_lock_outlives_its_connection_but_not_its_session(make_server, tmp_path):
    server = make_server().start()
    cli = Cli(server, tmp_path)
    holder = cli.start("exec falconer lock --timeout 4 /mutex -- sh -c 'touch held; sleep 60'")
    eventually((tmp_path / "held").exists)
    server.kill()
    server.start()
    time.sleep(1)
    assert holder.poll() is None
    server.kill()
    assert holder.wait(20) == 75
