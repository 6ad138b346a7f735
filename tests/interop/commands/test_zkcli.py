"""The same scripts run through ZooKeeper's zkCli on ZooKeeper, and through our zkCli.sh on Falconer.

Exit codes and the resulting trees are equal, except for the scripts in REFUSED. Each script has a fresh subtree, which `@` stands for.
"""

import os
import re
import shlex
import subprocess

import pytest
import servers
from command_line import connected
from kazoo.exceptions import NoNodeError

pytestmark = [pytest.mark.falconer_only("compares the two itself"), pytest.mark.needs("jdk", "zookeeper"), pytest.mark.time_limit(600)]

SETTINGS = {"tickTime": 2000, "maxClientCnxns": 0, "extendedTypesEnabled": "true", "admin.enableServer": "false"}

# What follows the path in a valid use of each command.
ON_NODES = {
    **dict.fromkeys(
        ["addWatch", "delete", "deleteall", "delquota", "get", "getAcl", "getAllChildrenNumber", "listquota", "ls", "stat"], ""
    ),
    **{"sync": "", "create": "x world:anyone:r", "set": "x", "setAcl": "world:anyone:r", "setquota": "-n 5", "getEphemerals": ""},
}
PATHS = ["", "''", "@/t", "@/t/", "@/t/a", "@/t//a", "@/new", "@/new/", "t", '"@/t/a"', "'@/t/a b'", "@/t/..", "-x @/t/a", "-- @/t/a"]
EVERY_PATH = [f"{name} {path} {rest}".strip() for name, rest in ON_NODES.items() for path in PATHS]
SURPLUS = [f"{name} @/{'new' if name == 'create' else 't/a'} {rest} @/other" for name, rest in ON_NODES.items()]
OPTIONS = [
    *[
        "create -s @/t/",
        "create -s @/t//",
        "create -s @/t/n ''",
        "create -c @/n",
        "create -c -s @/n",
        "create -t 90000 @/n",
        "create -t 0 @/n",
    ],
    *["create -t x @/n", "create -p @/n/m", "create @/n x ''", "create @/n -1", "create @/n -", "create @/n --stdin", "create @/n 1 # why"],
    *['create @/n {"a":1}', "create @/n 'a \"b\"'", "create @/n it's", "create @/n/m", "create --help", "create -b @/n eA=="],
    *["set @/t", "set @/t ''", "set @/t a b", "set @/t # a", "set -v 0 @/t x", "set -v1 @/t x", "set @/t x -v -1", "set -v x @/t y"],
    *["set -s @/t x", "set -b @/t eA==", "set -b @/t !", "set @/t -- -x", "set @/t --json x"],
    *[
        "delete -v 1 @/t/a",
        "delete @/t/a 1",
        "delete -r @/t",
        "delete -v @/t/a",
        "deleteall @/t -b 1",
        "deleteall @/t -b x",
        "deleteall -y @/t",
    ],
    *["setAcl -R @/t world:anyone:ra", "setAcl -v 1 @/t world:anyone:r", "setAcl @/t", "setAcl @/t ''", "setAcl @/t world"],
    *[
        "setquota @/t",
        "setquota -N 5 @/t",
        "setquota -n 1 -b 1 @/t",
        "delquota -n -b @/t",
        "ls -R @/t",
        "ls -s -w @/t",
        "get -s -w @/t",
        "stat -w @/t",
    ],
    *["removewatches @/t", "removewatches", "addWatch -m PERSISTENT @/t", "addWatch -m x @/t", "whoami x", "version", "version x"],
    *["history", "printwatches", "addauth", "addauth digest a:b", "rmr @/t", "cp -r @/t @/u", "setacl @/t world:anyone:r", "help", "''"],
]
COMMANDS = EVERY_PATH + SURPLUS + OPTIONS
SCRIPTS = [
    "deleteall @/t/\nquit",
    "deleteall @/t/\ncreate @/next",
    "create @/t\ncreate @/next\nquit\ncreate @/never",
    "delete -v x @/t/a\ncreate @/never",
    "set -b @/t !\ncreate @/never",
    "redo x\ncreate @/never",
    "create -s @/n\nredo 0\nredo 7",
    "# a comment\ncreate -s @/n\nredo 1\n# the last line",
    "create -e @/mine\ngetEphemerals\nclose",
    "close\nconnect\ncreate @/n",
    "addauth digest a:b\ncreate @/n x auth::r\nget @/n",
    "setquota -n 5 @/t\nlistquota @/t\ndelquota @/t\ndelquota @/t",
    "addWatch @/t\nremovewatches @/t -a",
]
# Ours fails and changes nothing. ZooKeeper's goes on, mostly by a guess, or reports a failure only in its output.
REFUSED = [
    'deleteall "@/t"/a',
    "set @/t 'a b",
    "setAcl @/t world:anyone:rx",
    "setAcl -R -v 0 @/t world:anyone:r",
    "setquota -n x @/t",
    "ls -R -s @/t",
    *[f"{name} {path}" for name in ("delquota", "listquota") for path in ("''", "t")],
    # A standalone server has no membership.
    "config -s",
    "printwatches maybe",
    "redo",
    "close\ncreate @/n",
]


def tree(client, path):
    try:
        data, stat = client.get(path)
    except NoNodeError:
        return {}
    nodes = {path: (data, stat.version, stat.aversion, client.get_acls(path)[0])}
    for name in client.get_children(path):
        nodes |= tree(client, f"{path}/{name}")
    return nodes


class Pair:
    """ZooKeeper and Falconer, each with its own zkCli."""

    def __init__(self, hosts, clients, zkcli):
        self.hosts, self.clients, self.zkcli = hosts, clients, zkcli
        self.count = 0

    def new_subtree(self):
        self.count += 1
        base = f"/case{self.count}"
        for client in self.clients:
            creation = client.transaction()
            for path in ("", "/t", "/t/a", "/t/a b", "/other"):
                creation.create(base + path, b"old")
            creation.commit()
        return base

    def state(self, side, base):
        client = self.clients[side]
        client.sync(base)
        quotas = tree(client, f"/zookeeper/quota{base}")
        # ZooKeeper also writes the hard limits that are not set, as -1.
        limits = {path: sorted(re.findall(rb"\w+=\d+", node[0])) for path, node in quotas.items() if path.endswith("limits")}
        return tree(client, base), limits

    def theirs(self, script, arguments):
        print(script.replace("\n", "\r"), "-server", self.hosts[0], *arguments, sep="\t", file=self.zkcli.stdin, flush=True)
        return int(self.zkcli.stdout.readline())

    def ours(self, script, arguments):
        command = [servers.ROOT / "packaging/zookeeper/bin/zkCli.sh", "-server", self.hosts[1], *arguments]
        environment = {**os.environ, "PATH": f"{servers.BINARY.parent}:{os.environ['PATH']}"}
        return subprocess.run(command, input=script, env=environment, capture_output=True, text=True, timeout=50, check=False).returncode

    def run(self, script, as_arguments=False):
        """The tree before, and the exit code and the tree of each side."""
        base = self.new_subtree()
        before = self.state(1, base)
        script = script.replace("@", base)
        given = ("", shlex.split(script)) if as_arguments else (script + "\n", [])
        return before, (self.theirs(*given), self.state(0, base)), (self.ours(*given), self.state(1, base))

    def assert_agree(self, scripts, as_arguments=False):
        lines = []
        for script in scripts:
            _, theirs, ours = self.run(script, as_arguments)
            if theirs != ours:
                lines.append(f"{script!r}: ZooKeeper exits with {theirs[0]}, ours with {ours[0]}; equal trees: {theirs[1] == ours[1]}")
        assert not lines, "\n".join(lines)


@pytest.fixture
def pair(make_server):
    both = [make_server(SETTINGS, apache=is_apache).start() for is_apache in (True, False)]
    program = servers.ROOT / "tests/interop/java/ZkCliScripts.java"
    command = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{servers.CLASSPATH}/*", program]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
    with subprocess.Popen(command, text=True, **pipes) as zkcli, connected(both[0].hosts) as theirs, connected(both[1].hosts) as ours:
        ours.add_auth("digest", "a:b")
        theirs.add_auth("digest", "a:b")
        yield Pair([server.hosts for server in both], [theirs, ours], zkcli)


@pytest.mark.slow
def test_scripts_and_deletions_have_the_same_effect(pair):
    deletions = [command for command in COMMANDS if command.startswith(("deleteall", "rmr"))]
    pair.assert_agree(SCRIPTS + deletions)
    pair.assert_agree(deletions, as_arguments=True)

    for script in REFUSED:
        before, theirs, ours = pair.run(script)
        assert (theirs[0], ours) == (0, (1, before)), script

    everything = tree(pair.clients[1], "/")
    assert [pair.ours("deleteall /\n", []), pair.ours("", ["deleteall", "/"])] == [1, 1]
    assert tree(pair.clients[1], "/") == everything


@pytest.mark.slow
@pytest.mark.parametrize("as_arguments", [False, True], ids=["input", "arguments"])
def test_every_command_has_the_same_effect(pair, as_arguments):
    # A shell would not pass on a lone quote.
    commands = [command for command in COMMANDS if command not in REFUSED and not (as_arguments and "it's" in command)]
    pair.assert_agree(commands, as_arguments)
