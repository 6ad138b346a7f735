"""`mirror --verify` says "equal" only if that is true, and `restore` refuses a server that could not use the copy."""

import contextlib
import json
import os
import random
import re
import shutil
import socket
import struct
import threading

import pytest
import servers
import wire
from copies import SETTINGS, falconer
from kazoo.security import make_acl
from migrations import copying, restore, tree, verify
from sessions import end, kazoo_client

pytestmark = [
    pytest.mark.also_in(part="uploads"),
    pytest.mark.falconer_only("runs a ZooKeeper beside Falconer"),
    pytest.mark.needs("zookeeper"),
    pytest.mark.time_limit(300),
]
ROUNDS = int(os.environ.get("MIGRATION_ROUNDS", "8"))
SYNC, MULTI = 9, 14
ROLLED_BACK, NO_NODE, NO_AUTH, BAD_VERSION = -2, -101, -102, -103


@pytest.fixture
def old(make_server):
    return make_server({}, apache=True, java_options=["-Djute.maxbuffer=8000000"]).start()


@pytest.fixture
def source(old):
    client = kazoo_client(old)
    yield client
    end(client)


def copy(hosts, file, path="/"):
    falconer("mirror", hosts + path, "--to-backup", file, "--once", "--overwrite")
    return file


def refusal(source_hosts, target_hosts):
    done = falconer("mirror", f"{source_hosts}/", f"{target_hosts}/", "--verify", code=None)
    assert done.returncode in (1, 2) and b"equal" not in done.stdout
    return (done.stdout + done.stderr).decode()


class Listener:
    """Calls `serve` with each connection to a loopback port."""

    def __init__(self):
        self.socket = socket.create_server(("127.0.0.1", 0))
        self.hosts = f"127.0.0.1:{self.socket.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.serve_quietly, args=(self.socket.accept()[0],), daemon=True).start()

    def serve_quietly(self, link):
        with contextlib.suppress(OSError, struct.error), link:
            self.serve(link)

    def close(self):
        self.socket.shutdown(socket.SHUT_RDWR)
        self.socket.close()


def frame(payload):
    return struct.pack(">i", len(payload)) + payload


class Proxy(Listener):
    """Records the opcode of each request, and calls `action` before it forwards request number `moment`."""

    def __init__(self, server, moment=None, action=None):
        self.port, self.moment, self.action, self.opcodes = server.port, moment, action, []
        super().__init__()

    def serve(self, link):
        with socket.create_connection(("127.0.0.1", self.port)) as upstream, link.makefile("rb") as reader:
            responses = threading.Thread(target=self.respond, args=(upstream, link), daemon=True)
            responses.start()
            is_handshake = True
            while head := reader.read(4):
                if head.isalpha():
                    upstream.sendall(head)
                    return responses.join()
                request = reader.read(int.from_bytes(head))
                if not is_handshake:
                    if len(self.opcodes) == self.moment:
                        self.action()
                    self.opcodes.append(int.from_bytes(request[4:8], signed=True))
                is_handshake = False
                upstream.sendall(frame(request))

    def respond(self, upstream, link):
        with contextlib.suppress(OSError):
            while chunk := upstream.recv(65536):
                link.sendall(chunk)
            link.shutdown(socket.SHUT_WR)


def create_and_delete(client, path):
    client.delete(client.create(f"{path}/gone-", sequence=True))


def recreate(client, path):
    data = client.get(path)[0]
    client.delete(path, recursive=True)
    client.create(path, data)


CHANGES = {
    "other data": lambda client, path: client.set(path, b"other"),
    "the same data": lambda client, path: client.set(path, client.get(path)[0]),
    "an ACL": lambda client, path: client.set_acls(path, [make_acl("world", "anyone", all=True), make_acl("ip", "127.0.0.1", read=True)]),
    "a child": lambda client, path: client.create(f"{path}/new-", sequence=True),
    "an ephemeral child": lambda client, path: client.create(f"{path}/new-", sequence=True, ephemeral=True),
    "a counter": create_and_delete,
    "a deletion": lambda client, path: client.delete(path, recursive=True),
    "a replacement": recreate,
}


@pytest.mark.slow
@pytest.mark.time_limit(120 + 5 * ROUNDS)
def test_any_one_change_at_any_moment_is_a_failure(make_server, old, source, tmp_path):
    seed = int(os.environ.get("MIGRATION_SEED", random.randrange(2**32)))
    rng, paths = random.Random(seed), ["/app", "/app/a", "/app/a/b", "/keeper/app", "/zookeeper/app", "/zookeeper/quota/app"]
    for number in range(ROUNDS):
        for path in paths:
            source.ensure_path(path)
        top = rng.choice(["/", "/", "/app"])
        new = restore(copy(old.hosts, tmp_path / "backup", top), make_server()).start()
        target = kazoo_client(new)
        side, client = rng.choice([(old, source), (new, target)])

        def check(proxy, code, top=top, sides=(old, new), side=side):
            with contextlib.closing(proxy):
                return falconer("mirror", *((proxy if one is side else one).hosts + top for one in sides), "--verify", code=code)

        clean = Proxy(side)
        check(clean, 0)
        name = list(CHANGES)[number % len(CHANGES)]
        path = rng.choice([path for path in paths if path.removeprefix("/zookeeper/quota").startswith(top)])
        # The last request that can observe anything is a sync. A run without a change may list again, so count up to the second one.
        syncs = [index for index, opcode in enumerate(clean.opcodes) if opcode == SYNC]
        moment = rng.choice([rng.randint(0, syncs[1]), syncs[1]])
        print(f"MIGRATION_SEED={seed}: {name} at {path} on the {'source' if side is old else 'target'} of {top}, before request {moment}")
        check(Proxy(side, moment, lambda change=CHANGES[name], client=client, path=path: change(client, path)), 1)
        end(target)
        new.kill()
        # The preallocated logs of 200 rounds would fill a disk.
        shutil.rmtree(new.data_dir)


def test_quota_usage_and_nodes_under_system_paths_are_copied(make_server, old, source, tmp_path):
    for path in ["/keeper/clickhouse/table", "/keeper/config", "/zookeeper/app/a", *(f"/q/{number}" for number in range(89))]:
        source.create(path, makepath=True)
    falconer("setquota", "-n", 100, "/q", "--server", old.hosts)
    source.create("/active", ephemeral=True)
    with copying(old, tmp_path / "backup"):
        for number in range(69):
            source.delete(f"/q/{number}")
        source.delete("/active")
    new = restore(tmp_path / "backup", make_server()).start()
    assert "excluded /zookeeper/config" in verify(old, new)
    target = kazoo_client(new)
    assert target.get("/zookeeper/quota/q/zookeeper_stats")[0].startswith(b"count=21,")
    assert all(tree(target, path) == tree(source, path) for path in ("/keeper", "/zookeeper/app"))
    end(target)

    source.create("/q/reader", ephemeral=True)
    new = restore(copy(old.hosts, tmp_path / "backup"), make_server()).start()
    assert "excluded /q/reader: an ephemeral node" in verify(old, new)
    assert falconer("get", "/zookeeper/quota/q/zookeeper_stats", "--server", new.hosts).stdout.startswith(b"count=21,")


def test_a_subtree_moves_while_other_applications_write(make_server, old, source, tmp_path):
    for path in ("/shared/clickhouse/table", "/shared/other/node"):
        source.create(path, b"data", makepath=True)
    source.create("/shared/other/active", ephemeral=True)
    for path in ("/shared/clickhouse", "/shared/other"):
        falconer("setquota", "-n", 100, path, "--server", old.hosts)
    stop = threading.Event()

    def write():
        while not stop.wait(0.002):
            create_and_delete(source, "/shared")

    writer = threading.Thread(target=write)
    writer.start()
    try:
        falconer("mirror", f"{old.hosts}/shared/clickhouse", "--to-backup", tmp_path / "backup")
        new = restore(tmp_path / "backup", make_server()).start()
        done = falconer("mirror", f"{old.hosts}/shared/clickhouse", f"{new.hosts}/shared/clickhouse", "--verify", "--json")
    finally:
        stop.set()
        writer.join()
    assert any("outside /shared/clickhouse" in json.loads(line).get("excluded", "") for line in done.stdout.splitlines())
    target = kazoo_client(new)
    assert tree(target, "/shared/clickhouse") == tree(source, "/shared/clickhouse")
    assert target.get_children("/shared") == target.get_children("/zookeeper/quota/shared") == ["clickhouse"]
    end(target)


def test_a_long_first_pass_shows_progress(old, source, tmp_path):
    source.ensure_path("/a/b/c/d/e")
    assert b"nodes so far" in falconer("mirror", f"{old.hosts}/a", "--to-backup", tmp_path / "backup", "--rate", 2).stdout


def test_the_target_must_be_one_whole_other_ensemble(make_server, old, source, tmp_path, request):
    assert "does not respond as a Falconer server" in refusal(old.hosts, f"localhost:{old.port}")
    stale = copy(old.hosts, tmp_path / "stale")
    source.create("/late")
    file = copy(old.hosts, tmp_path / "backup")
    one, two = (restore(file, make_server()).start() for _ in range(2))
    assert "the same ensemble" in refusal(one.hosts, f"localhost:{one.port}")
    assert "not in one ensemble" in refusal(old.hosts, f"{one.hosts},{two.hosts}")
    assert "equal" in verify(one, two)

    new = servers.Ensemble(3, servers.QUICK)
    request.addfinalizer(new.remove)
    for server, backup in zip(new.servers, (file, file, stale), strict=True):
        restore(backup, server, "--every-server").spawn()
    for server in new.servers[:2]:
        new.wait_until_serving(server)
    for hosts in (new.servers[0].hosts, new.hosts):
        assert "server 3" in refusal(old.hosts, hosts)


def test_a_copy_that_cannot_be_written_is_refused(make_server, old, source, tmp_path):
    source.create("/large", bytes(3_000_000))
    file = copy(old.hosts, tmp_path / "backup")
    small = {"jute.maxbuffer": 4_000_000, "limits.tree_bytes_max": 2_000_000}
    for settings, remedy in (({}, "client.frame_bytes_max"), (small, "limits.tree_bytes_max")):
        server = make_server(settings)
        assert remedy in falconer("restore", file, server.write_config(settings), code=2).stderr.decode()
        assert not server.data_dir.exists()
        falconer("restore", file, "--data-dir", server.data_dir)
        assert remedy in refusal(old.hosts, server.start().hosts)
    assert "equal" in verify(old, restore(file, make_server({"jute.maxbuffer": 4_000_000})).start())


def test_the_directory_of_a_running_zookeeper_is_refused(old, tmp_path):
    file = copy(old.hosts, tmp_path / "backup")
    for target in ([old.home / "zoo.cfg"], ["--data-dir", old.data_dir], ["--data-dir", old.data_dir / "version-2"]):
        assert b"that is running" in falconer("restore", file, *target, code=1).stderr
    assert [path.name for path in old.data_dir.iterdir()] == ["version-2"]
    old.kill()
    assert b"warning" in falconer("restore", file, old.home / "zoo.cfg").stderr


class WrappedSource(Listener):
    """A read-only server whose /log has had `creations` children. By default the last two remain, and it refuses every multi."""

    def __init__(self, creations, names=None, answers=False):
        self.creations, self.answers = creations, answers
        self.names = [b"log-%010d" % (creations - back) for back in (2, 1)] if names is None else names
        super().__init__()

    def failed_multi(self, request):
        """The results of a sequential create, a check of its name, and a check that fails."""
        if not self.answers:
            codes = [NO_AUTH, ROLLED_BACK, ROLLED_BACK]
        elif b"-%010d" % self.creations in request:
            codes = [0, 0, BAD_VERSION]
        else:
            codes = [0, NO_NODE, ROLLED_BACK]
        return b"".join(struct.pack(">i?ii", -1, False, code, code) for code in codes) + struct.pack(">i?i", -1, True, -1)

    def serve(self, link):
        children = {b"/": [b"log"], b"/log": self.names}
        with link.makefile("rb") as reader:
            if (head := reader.read(4)).isalpha():
                return
            reader.read(int.from_bytes(head))
            link.sendall(frame(struct.pack(">iiq", 0, 30000, 5) + frame(bytes(16))))
            while True:
                request = reader.read(int.from_bytes(reader.read(4)))
                opcode, path = struct.unpack(">i", request[4:8])[0], request[12 : 12 + int.from_bytes(request[8:12])]
                if opcode == MULTI:
                    link.sendall(frame(request[:4] + struct.pack(">qi", 7, 0) + self.failed_multi(request)))
                    continue
                names = children.get(path, [])
                cversion = (2 * self.creations - len(names)) % 2**32 if path == b"/log" else len(names)
                stat = struct.pack(">qqqqiIiqiiq", 7, 7, 1, 1, 0, cversion, 0, 0, 0, len(names), 7)
                listing = struct.pack(">i", len(names)) + b"".join(map(frame, names))
                bodies = {-11: b"", 11: b"", 3: stat, 4: frame(b"") + stat, 6: bytes(4) + stat, SYNC: frame(path), 12: listing + stat}
                if opcode not in bodies:
                    return
                exists = path in (b"", b"/") or path.startswith(b"/log")
                link.sendall(frame(request[:4] + struct.pack(">qi", 7, 0 if exists else -101) + (bodies[opcode] if exists else b"")))


def test_a_wrapped_counter_continues_or_is_refused(make_server, tmp_path):
    file, settings = tmp_path / "backup", {"keeper.enabled": "true"}
    with contextlib.closing(WrappedSource(4_400_000_000)) as source:
        assert b"/log has had" in falconer("mirror", f"{source.hosts}/", "--to-backup", file, code=1).stderr
    with contextlib.closing(WrappedSource(2_200_000_000)) as source:
        copy(source.hosts, file)
        assert b"/log has had" in falconer("restore", file, make_server().write_config({}), code=2).stderr
        plain = make_server()
        falconer("restore", file, "--data-dir", plain.data_dir)
        assert "/log: the target would not" in refusal(source.hosts, plain.start().hosts)
        new = restore(file, make_server(settings)).start()
        falconer("mirror", f"{source.hosts}/", f"{new.hosts}/", "--verify")
    assert falconer("create", "-s", "/log/log-", "--server", new.hosts).stdout == b"/log/log-2200000000\n"


def test_the_source_reveals_a_wrapped_counter_that_has_no_children(make_server, tmp_path):
    settings = {"keeper.enabled": "true"}
    with contextlib.closing(WrappedSource(2_200_000_000, names=[], answers=True)) as source:
        first = restore(copy(source.hosts, tmp_path / "first"), make_server(settings)).start()
        falconer("mirror", f"{source.hosts}/", "--to-backup", tmp_path / "low", "--counter", f"/log={2_200_000_000 - 2**31}")
        low = restore(tmp_path / "low", make_server(settings)).start()
        assert "/log: the target would not" in refusal(source.hosts, low.hosts)
    second = restore(copy(first.hosts, tmp_path / "second"), make_server(settings)).start()
    assert "equal" in verify(first, second)
    client = kazoo_client(second)
    assert client.create("/log/block-", sequence=True) == "/log/block-2200000000"
    end(client)


def test_a_name_with_a_large_number_is_no_counter(make_server, old, source, tmp_path):
    source.create("/block_numbers/4294967295", makepath=True)
    before = source.exists("/block_numbers")
    new = restore(copy(old.hosts, tmp_path / "backup"), make_server()).start()
    assert "equal" in verify(old, new)
    assert source.exists("/block_numbers") == before
    assert source.create("/block_numbers/n-", sequence=True).endswith("0000000001")

    with contextlib.closing(WrappedSource(3, names=[b"4294967295"])) as silent:
        command = ["mirror", f"{silent.hosts}/", "--to-backup", tmp_path / "other"]
        advice = re.search(r"--counter \S+", falconer(*command, code=1).stderr.decode())[0].split()
        assert b"/typo is not" in falconer(*command, "--counter", "/typo=1", code=2).stderr
        falconer(*command, *advice)
        new = restore(tmp_path / "other", make_server()).start()
        falconer("mirror", f"{silent.hosts}/", f"{new.hosts}/", "--verify", *advice)
    assert falconer("create", "-s", "/log/n-", "--server", new.hosts).stdout == b"/log/n-0000000003\n"


@pytest.mark.parametrize("apache", [True, False])
def test_containers_that_the_source_reaps_after_the_copy(make_server, tmp_path, apache):
    options = {"apache": True, "java_options": ["-Dznode.container.checkIntervalMs=100"]} if apache else {}
    old = make_server({} if apache else {"znode.container.checkIntervalMs": 100}, **options).start()
    source = kazoo_client(old)
    source.create("/app/plain", makepath=True)
    for path in ("/app/locks", "/app/locks/a"):
        falconer("create", "-c", path, "--server", old.hosts)
    source.create("/app/locks/a/holder", ephemeral=True)
    new = restore(copy(old.hosts, tmp_path / "backup"), make_server(SETTINGS)).start()
    source.delete("/app/locks/a/holder")
    wire.eventually(lambda: not source.exists("/app/locks"))
    command = ["mirror", f"{old.hosts}/", f"{new.hosts}/", "--verify"]
    if apache:
        assert "--allow-reaped" in refusal(old.hosts, new.hosts)
        command.append("--allow-reaped")
    assert b"excluded /app/locks/a: an empty container" in falconer(*command).stdout
    source.delete("/app/plain")
    done = falconer(*command, code=1)
    assert b"/app/plain: only in the target" in done.stdout and b"--allow-reaped" not in done.stderr
    end(source)
