"""Commands on whole trees: their round trips and memory, and their exit codes after a signal or a closed pipe."""

import json
import os
import random
import signal
import subprocess
import sys

import pytest
import servers
import wire
from command_line import ZXID_OF_COPY
from copies import SETTINGS, SUBTREE_PAGE, falconer, start, with_admin_port
from lockstep_proxy import LockstepProxy
from sessions import end, kazoo_client

pytestmark = pytest.mark.falconer_only("these are Falconer's own commands")


@pytest.fixture
def kazoo(server):
    client = kazoo_client(server)
    yield client
    end(client)


def load(server, root, paths):
    """Creates the nodes and their ancestors, and returns all their paths in walk order."""
    nodes = {"/".join(path.split("/")[:length]) for path in paths for length in range(1, path.count("/") + 2)}
    dump = "".join(json.dumps({"path": path or "/", "data": "x"}) + "\n" for path in nodes)
    falconer("load", root, "--server", server.hosts, stdin=dump.encode())
    return sorted((root + path for path in nodes), key=lambda path: path.split("/"))


def random_paths():
    rng, paths = random.Random(1), [""]
    for number in range(10_000):
        paths.append(f"{rng.choice(paths)}/{number}")
    return paths


# Each has about 10,000 nodes.
SHAPES = {
    "kafka": lambda: [f"/topics/t{topic}/partitions/{partition}/state" for topic in range(1250) for partition in range(3)],
    "flat": lambda: [f"/n{number}" for number in range(10_000)],
    "pairs": lambda: [f"/n{number}/child" for number in range(5000)],
    "binary": lambda: ["".join(f"/{bit}" for bit in f"{number:013b}") for number in range(5000)],
    "random": random_paths,
}
# The server would otherwise grant sessions of 10 s, and shorten the command's timeout with them.
LONG_SESSIONS = {**SETTINGS, "maxSessionTimeout": 90_000}


def through_proxy(server, round_trips_max, *words):
    with LockstepProxy(server.port) as proxy:
        output = falconer(*words, "--server", proxy.hosts, "--timeout", "60").stdout.decode()
    print(f"{words[0]}: {proxy.round_trips} round trips")
    # ZooKeeper throttles above a thousand outstanding requests.
    assert proxy.round_trips <= round_trips_max and proxy.largest_batch < 1000
    return output.splitlines()


@pytest.mark.slow
@pytest.mark.sample(shape="kafka")
@pytest.mark.time_limit(300)
@pytest.mark.parametrize("shape", SHAPES)
def test_a_walk_needs_few_round_trips_whatever_the_shape(make_server, shape):
    server = make_server(LONG_SESSIONS).start()
    paths = load(server, "/tree", SHAPES[shape]())
    assert through_proxy(server, 100, "ls", "-R", "/tree") == paths
    assert through_proxy(server, 100, "du", "-d", "0", "/tree")[1].split() == [str(len(paths))] * 2 + ["/tree"]
    assert len(through_proxy(server, 300, "dump", "/tree")) == len(paths)


@pytest.mark.slow
@pytest.mark.time_limit(300)
@pytest.mark.parametrize("shape", SHAPES)
def test_a_mirror_needs_few_round_trips_whatever_the_shape(make_server, shape):
    """Counts those to both sides."""
    server = make_server(LONG_SESSIONS).start()
    paths = load(server, "/tree", SHAPES[shape]())
    assert f"equal: {len(paths)} nodes" in through_proxy(server, 1000, "mirror", "/tree", "/copy", "--once")[-1]


@pytest.mark.slow
@pytest.mark.time_limit(300)
def test_every_other_walk_needs_few_round_trips(make_server, tmp_path):
    server = start(with_admin_port(make_server, LONG_SESSIONS))
    paths = load(server, "/tree", SHAPES["kafka"]())
    falconer("backup", tmp_path / "backup", "--server", server.hosts)
    for words in (["tree"], ["find"], ["grep", "x"]):
        assert len(through_proxy(server, 300, *words, "/tree")) == len(paths)
    assert through_proxy(server, 300, "restore", tmp_path / "backup", "--path", "/tree") == ["/tree already matches the backup"]
    through_proxy(server, 300, "cp", "-r", "/tree", "/copy")
    assert through_proxy(server, 300, "setacl", "-Ry", "/copy", "world:anyone:cdrw") == [f"/copy: {len(paths)} nodes changed"]
    through_proxy(server, 1000, "mirror", "/tree", "--to-backup", tmp_path / "exact", "--once")


def peak_bytes(*words, stdin=b""):
    """A child inherits the peak of its parent, so a small process starts the command."""
    script = "import os, sys\n_, status, used = os.wait4(os.spawnv(os.P_NOWAIT, sys.argv[1], sys.argv[1:]), 0)\n"
    script += "print(status, used.ru_maxrss)"
    command = [sys.executable, "-S", "-c", script, servers.BINARY, *map(str, words)]
    done = subprocess.run(command, input=stdin, capture_output=True, check=True)
    status, kib = map(int, done.stdout.split()[-2:])
    assert status == 0, done.stderr
    return kib << 10


@pytest.mark.slow
@pytest.mark.time_limit(900)
def test_large_trees_need_little_memory(make_server, tmp_path):
    """Judges the growth between two sizes, with values of 100 bytes. The limits are per node."""
    server = start(with_admin_port(make_server))
    target = ("--server", server.hosts, "--timeout", "60")
    peaks = {"load": [], "cp": [], "restore": []}
    sizes = (1000, int(os.environ.get("TREE_NODES", "200000")))
    for nodes in sizes:
        parents = [f"/parent-{number}" for number in range(nodes // 1000)]
        paths = ["/", *parents, *(f"{parent}/node-{number}" for parent in parents for number in range(999))]
        dump = "".join(json.dumps({"path": path, "data": "x" * 100}) + "\n" for path in paths)
        peaks["load"].append(peak_bytes("load", f"/tree{nodes}", *target, stdin=dump.encode()))
        falconer("backup", tmp_path / str(nodes), "--server", server.hosts)
        peaks["cp"].append(peak_bytes("cp", "-r", f"/tree{nodes}", f"/copy{nodes}", *target))
        falconer("set", f"/tree{nodes}/parent-0", "changed", *target)
        peaks["restore"].append(peak_bytes("restore", tmp_path / str(nodes), "--path", f"/tree{nodes}", "--yes", *target))
        assert falconer("get", f"/tree{nodes}/parent-0", *target).stdout == b"x" * 100
    per_node = {command: (large - small) // (sizes[1] - sizes[0]) for command, (small, large) in peaks.items()}
    print(peaks, per_node)
    assert per_node["load"] < 400 and per_node["cp"] < 400 and per_node["restore"] < 500, per_node


def test_a_walk_does_not_hold_many_large_listings(make_server):
    server = make_server(LONG_SESSIONS).start()
    session = wire.open_session(server.port, timeout_ms=90_000)
    paths = [session.create("/wide")]
    for parent in range(10, 70):
        children = [f"/wide/{parent}/{number}{'x' * 2000}" for number in range(100, 500)]
        paths += [session.create(f"/wide/{parent}"), *children]
        session.multi(*((wire.CREATE, wire.create_record(path)) for path in children))
    target = ("--server", server.hosts, "--timeout", "60")
    assert falconer("ls", "-R", "/wide", *target).stdout.decode().split() == paths
    # The listings have 48 MB.
    assert peak_bytes("du", "-d", "0", "/wide", *target) - peak_bytes("du", "-d", "0", "/wide/10", *target) < 32 << 20


def test_a_walk_skips_what_is_deleted_under_it(server, base, kazoo):
    paths = load(server, f"{base}/tree", [f"/{outer}/{inner}/leaf" for outer in "abc" for inner in "xy"])

    def delete_after_its_parent_was_listed(opcode, request):
        if request == wire.path_watch(f"{base}/tree/b"):
            kazoo.delete(f"{base}/tree/b/x", recursive=True)

    with LockstepProxy(server.port, delete_after_its_parent_was_listed) as proxy:
        listed = falconer("ls", "-R", f"{base}/tree", "--server", proxy.hosts).stdout.decode().split()
    assert listed == [path for path in paths if "/b/x" not in path]


@pytest.mark.parametrize("apache", [False, pytest.param(True, marks=pytest.mark.needs("zookeeper"))])
def test_a_subtree_with_very_long_paths_is_deleted(make_server, apache):
    server = make_server({}, apache=apache).start()
    load(server, "/long", [f"/{number}{'x' * 20_000}/{leaf}" for number in range(10) for leaf in range(10)])
    falconer("delete", "-r", "/long", "--yes", "--server", server.hosts)
    assert not wire.open_session(server.port).exists("/long")


@pytest.mark.parametrize(("ending", "code"), [("quit\n", 1), ("# comment\n", 127), ("", 1), ("ls /\nquit\n", 0)])
def test_a_zkcli_script_exits_with_the_code_of_its_last_command(server, ending, code):
    done = falconer("shell", "--zkcli", "--server", server.hosts, stdin=f"create /missing/parent x\n{ending}".encode(), code=code)
    assert done.stderr.count(b"Node does not exist") == 1


def test_a_long_word_with_an_open_quote_is_rejected(server):
    done = falconer("shell", "--server", server.hosts, stdin=b'set /a "b"" ' + b"c " * 500_000, code=2)
    assert b"unterminated quote" in done.stderr


def with_closed_pipe(server, *words, stdin=""):
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer) as pipe:
        command = [servers.BINARY, *words, "--server", server.hosts]
        return subprocess.run(command, input=stdin, stdout=pipe, stderr=subprocess.PIPE, text=True, timeout=30, check=False)


def test_a_closed_pipe_is_a_failure_only_if_work_remains(server, base, kazoo):
    load(server, f"{base}/from", [f"/{number}" for number in range(600)])
    mirror = ("mirror", f"{base}/from", f"{base}/to")
    for words, stdin, code in [
        (("dump", base), "", 0),
        (("cp", f"{base}/from", f"{base}/copy"), "", 0),
        (("load", f"{base}/loaded"), '{"path":"/"}', 0),
        (("shell",), "ls /\nquit\n", 0),
        ((*mirror, "--dry-run"), "", 0),
        (("shell",), f"ls /\ncreate {base}/skipped\n", 1),
        ((*mirror, "--once"), "", 1),
        (mirror, "", 1),
        (("setacl", "-Rsy", f"{base}/from", "world:anyone:cdrwa", "--json"), "", 1),
    ]:
        done = with_closed_pipe(server, *words, stdin=stdin)
        assert (done.returncode, bool(ZXID_OF_COPY.sub("", done.stderr))) == (code, code != 0), done
    assert sorted(kazoo.get_children(base)) == ["copy", "from", "loaded"]


@pytest.mark.parametrize("stop", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("command", ["dump", "cp", "load", "mirror", "shell"])
def test_a_signal_in_the_middle_is_a_failure(server, base, kazoo, command, stop):
    """The source needs several transactions, and the signal arrives before the response to the first."""
    for number in range(4):
        kazoo.create(f"{base}/from/{number}/leaf", b"x" * 600_000, makepath=True)
    words, stdin = {
        "dump": (["dump", f"{base}/from"], b""),
        "cp": (["cp", "-r", f"{base}/from", f"{base}/to"], b""),
        "load": (["load", f"{base}/to"], falconer("dump", f"{base}/from", "--server", server.hosts).stdout),
        "mirror": (["mirror", f"{base}/from", f"{base}/to", "--once"], b""),
        "shell": (["shell"], f"cp -r {base}/from {base}/to\ncreate {base}/next\n".encode()),
    }[command]

    def interrupt(opcode, request):
        is_in_the_middle = opcode == SUBTREE_PAGE and base.encode() in request if command == "dump" else kazoo.exists(f"{base}/to")
        if is_in_the_middle and unsent:
            child.send_signal(unsent.pop())

    unsent = [stop]
    with LockstepProxy(server.port, interrupt) as proxy:
        # A shell starts a background job with SIGINT ignored, and the command would inherit that from pytest.
        line = ["env", "--default-signal", servers.BINARY, *words, "--server", proxy.hosts]
        child = subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        output, errors = child.communicate(stdin, timeout=60)
    assert child.returncode != 0 and b"end_mark" not in output and not kazoo.exists(f"{base}/next")
    assert command in ("dump", "mirror") or b"nodes were written" in errors


@pytest.mark.parametrize("stop", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_ends_a_script_after_a_command_that_deferred_signals(server, base, kazoo, stop):
    kazoo.create(f"{base}/from")
    with subprocess.Popen(
        [servers.BINARY, "shell", "--server", server.hosts], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as shell:
        print(f"cp {base}/from {base}/to\ncreate {base}/done", file=shell.stdin, flush=True)
        assert shell.stdout.readline() == f"{base}/done\n"
        shell.send_signal(stop)
        assert shell.wait(30) == -stop


def test_a_mirror_refuses_clickhouses_tree_before_its_first_write(make_server, server, base, kazoo):
    target = make_server().start()
    there = wire.open_session(target.port)
    before = there.children("/")
    kazoo.create(f"{base}/tables/events/block_numbers", makepath=True)
    mirror = ("mirror", server.hosts + base, f"{target.hosts}/copy")
    for options in ([], ["--once"], ["--once", "--overwrite"]):
        assert b"--reset-versions" in falconer(*mirror, *options, code=1).stderr
    assert b"+ /copy/tables/events/block_numbers" in falconer(*mirror, "--dry-run").stdout
    assert there.children("/") == before
    falconer(*mirror, "--once", "--exclude", f"{base}/tables")
    falconer(*mirror, "--once", "--reset-versions")
    assert there.exists("/copy/tables/events/block_numbers")

    # An existing copy is neither continued nor called equal.
    kazoo.create(f"{base}/added")
    assert b"--reset-versions" in falconer(*mirror, "--once", code=1).stderr and not there.exists("/copy/added")


def test_a_running_mirror_stops_at_the_first_replicated_table(server, base, kazoo):
    kazoo.create(f"{base}/from")
    command = [servers.BINARY, "mirror", f"{base}/from", f"{base}/to", "--server", server.hosts]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as mirror:
        try:
            assert any(b"equal" in line for line in mirror.stdout)
            kazoo.create(f"{base}/from/block_numbers")
            assert mirror.wait(30) == 1 and b"--reset-versions" in mirror.stderr.read()
        finally:
            mirror.kill()
    assert not kazoo.exists(f"{base}/to/block_numbers")
