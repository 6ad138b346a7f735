"""An empty shell variable leaves an empty path or a trailing slash. No command that writes or deletes accepts either."""

import os
import subprocess

import pytest
import servers
from command_line import connected, run
from migrations import tree

pytestmark = pytest.mark.falconer_only("these are Falconer's own scripts and commands")

# PATH stands for the path under test, and SOURCE for an existing node.
WRITES = [
    "create PATH",
    "create -p PATH",
    "set PATH data",
    "delete PATH",
    "delete -r --yes PATH",
    "deleteall --yes PATH",
    "rmr --yes PATH",
    "setacl PATH world:anyone:r",
    "setacl -R --yes PATH world:anyone:r",
    "setquota PATH -n 1",
    "delquota PATH",
    "cp -r --overwrite SOURCE PATH",
    "load PATH",
    "mirror --once --overwrite SOURCE PATH",
    "restore /nonexistent --path PATH",
    "lock PATH -- true",
    "elect PATH -- true",
    "member PATH -- true",
    "queue put PATH item",
    "queue take PATH",
]
READS = ["ls PATH", "get PATH", "stat PATH", "tree PATH", "find PATH", "grep x PATH", "du PATH", "count PATH", "getacl PATH", "dump PATH"]


@pytest.fixture
def topics(server, base):
    """A node with a child. Nothing below `base` may change during the test."""
    with connected(server.hosts) as client:
        client.create(f"{base}/topics/orders", b"x", makepath=True)
        before = tree(client, base)
        yield f"{base}/topics"
        assert tree(client, base) == before


def words(command, path, source=""):
    return [{"PATH": path, "SOURCE": source}.get(word, word) for word in command.split()]


def keeper_client(server, query):
    command = [servers.ROOT / "packaging/zookeeper/bin/clickhouse-keeper-client", "-h", "127.0.0.1", "-p", str(server.port), "-q", query]
    environment = {**os.environ, "PATH": f"{servers.BINARY.parent}:{os.environ['PATH']}"}
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=50, check=False)


def test_a_write_rejects_what_an_empty_variable_leaves(server, topics):
    for command in WRITES:
        for path, reason in ((f"{topics}/", "ends with a slash"), ("//", "ends with a slash"), ("", "must start with /")):
            assert reason in run(*words(command, path, f"{topics}/orders"), code=2, FALCONER_SERVER=server.hosts), command


def test_a_write_rejects_a_chroot_with_a_trailing_slash(server, topics):
    for command in ("delete -r --yes /", "set /orders y", "create -p /a/b", "queue put /orders item"):
        assert "ends with a slash" in run(*command.split(), code=2, FALCONER_SERVER=f"{server.hosts}{topics}/")
    assert run("ls", "/", FALCONER_SERVER=f"{server.hosts}{topics}/") == "orders\n"


def test_a_read_accepts_a_trailing_slash(server, topics):
    for command in READS:
        with_slash, without = (run(*words(command, path), FALCONER_SERVER=server.hosts) for path in (f"{topics}/", topics))
        assert with_slash == without


def test_a_source_and_a_sequential_node_may_end_with_a_slash(server, base):
    assert run("create", "-s", f"{base}/", "--server", f"{server.hosts}/") == f"{base}/0000000000\n"
    run("cp", f"{base}/0000000000/", f"{base}/copy", "--server", server.hosts)
    assert run("ls", base, "--server", server.hosts) == "0000000000\ncopy\n"


def test_keepers_client_neither_empties_the_root_nor_drops_a_slash(server, topics):
    for query in ("rmr ''", "rmr /", "rmr '//'", "rmr .", f"rmr '{topics}/'", f"set '{topics}/' x", "set '' x", "touch ''", "rm ''"):
        assert keeper_client(server, query).returncode == 2, query


def test_touch_accepts_an_existing_node(server, base):
    run("set", base, "kept", "--server", server.hosts)
    done = keeper_client(server, f"touch '{base}'; touch '{base}/tables'; get '{base}'; ls '{base}'")
    assert (done.returncode, done.stdout, done.stderr) == (0, "kept\ntables\n", "")
    assert keeper_client(server, f"touch '{base}/no/parent'").returncode == 1
