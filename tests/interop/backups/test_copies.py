"""`cp`, `dump`, `load`, `mirror` and `restore --path` preserve sequence counters and node types, or fail before they change anything."""

import codecs
import json
import signal
import subprocess

import prerequisites
import pytest
import servers
import wire
from copies import CONTAINER_OWNER, SETTINGS, describe, falconer, start, with_admin_port

pytestmark = pytest.mark.falconer_only("these are Falconer's own commands")
READ_ONLY = [(1, "world", "anyone")]
NO_DELETE = [(23, "world", "anyone")]


@pytest.fixture(scope="module")
def source():
    server = start(with_admin_port(servers.Server))
    yield server
    server.remove()


@pytest.fixture(scope="module", params=["falconer", "zookeeper"])
def target(request):
    if request.param == "zookeeper":
        prerequisites.require("zookeeper")
    server = servers.Server(settings=SETTINGS, apache=request.param == "zookeeper").start()
    yield server
    server.remove()


@pytest.fixture
def session(source):
    session = wire.open_session(source.port)
    yield session
    session.close()


@pytest.fixture
def root(request):
    return "/" + request.node.name.replace("[", "-").replace("]", "")


def use_numbers(session, parent, count):
    step = [(wire.CREATE, wire.create_record(f"{parent}/used")), (wire.DELETE, wire.path_version(f"{parent}/used"))]
    assert all(err == 0 for _, err, _ in session.multi(*step * count))


def create_container(session, path):
    session.ok(wire.CREATE_CONTAINER, wire.create_record(path, flags=wire.CONTAINER))


def populate(session, root):
    """A queue whose first items are consumed, an empty queue, a held lock in a container, and a TTL node."""
    for path in ("", "/queue", "/drained"):
        session.create(root + path)
    use_numbers(session, f"{root}/queue", 5)
    session.create(f"{root}/queue/item-", b"oldest", wire.SEQUENTIAL)
    use_numbers(session, f"{root}/drained", 3)
    create_container(session, f"{root}/lock")
    session.create(f"{root}/lock/lock-", flags=wire.EPHEMERAL | wire.SEQUENTIAL)
    session.ok(wire.CREATE_TTL, wire.ttl_record(f"{root}/lease", 3_600_000))


def copy(route, source, target, root, folder):
    if route == "cp":
        falconer("cp", "-r", source.hosts + root, target.hosts + root, FALCONER_SERVER=f"127.0.0.1:{servers.free_port()}")
    elif route == "mirror":
        falconer("mirror", source.hosts + root, target.hosts + root, "--once")
    elif route == "restore":
        falconer("backup", folder / "backup", "--server", source.hosts)
        falconer("restore", folder / "backup", "--path", root, "--yes", "--server", target.hosts)
    else:
        dump = falconer("dump", root, "--server", source.hosts, *(["--archive"] if route == "archive" else [])).stdout
        falconer("load", root, "--server", target.hosts, stdin=dump)


@pytest.mark.parametrize("route", ["cp", "dump", "archive", "mirror", "restore"])
def test_a_copy_continues_the_sequence(source, target, session, root, route, tmp_path):
    populate(session, root)
    copy(route, source, target, root, tmp_path)
    there = wire.open_session(target.port)
    assert describe(there, root, types=not target.apache) == describe(session, root, types=not target.apache)
    assert there.create(f"{root}/queue/item-", flags=wire.SEQUENTIAL) == f"{root}/queue/item-0000000006"


def test_a_counter_that_needs_several_transactions(source, target, session, root, tmp_path):
    session.create(root)
    for _ in range(3):
        use_numbers(session, root, 3000)
    copy("restore", source, target, root, tmp_path)
    assert wire.open_session(target.port).create(f"{root}/", flags=wire.SEQUENTIAL) == f"{root}/0000009000"


def test_a_running_mirror_copies_counters(source, target, session, root):
    populate(session, root)
    there = wire.open_session(target.port)
    with subprocess.Popen([servers.BINARY, "mirror", source.hosts + root, target.hosts + root], stdout=subprocess.PIPE) as mirror:
        try:
            assert any(b"equal" in line for line in mirror.stdout)
            use_numbers(session, f"{root}/queue", 10)
            session.create(f"{root}/queue/item-", flags=wire.SEQUENTIAL)
            wire.eventually(lambda: describe(there, f"{root}/queue", False) == describe(session, f"{root}/queue", False), within_s=10)
        finally:
            mirror.terminate()


def test_a_restore_leaves_equal_nodes_and_held_locks_alone(source, target, session, root, tmp_path):
    populate(session, root)
    copy("restore", source, target, root, tmp_path)
    restore = ("restore", tmp_path / "backup", "--path", root, "--yes", "--server", target.hosts)
    assert falconer(*restore).stdout.decode() == f"{root} already matches the backup\n"
    there = wire.open_session(target.port)
    create_container(there, f"{root}/new-lock")
    held = [there.create(f"{root}/{lock}/lock-", flags=wire.EPHEMERAL | wire.SEQUENTIAL) for lock in ("lock", "new-lock")]
    there.set_data(f"{root}/lease", b"typo")
    created = [there.exists(f"{root}/{name}").czxid for name in ("lock", "lease")]
    done = falconer(*restore)
    assert done.stdout.decode() == f"{root}: 1 set\n" and f"keeping {root}/new-lock" in done.stderr.decode()
    assert all(map(there.exists, held)) and [there.exists(f"{root}/{name}").czxid for name in ("lock", "lease")] == created


def test_a_restore_corrects_the_type_of_a_node(source, session, root, tmp_path):
    session.create(root)
    create_container(session, f"{root}/lock")
    falconer("backup", tmp_path / "backup", "--server", source.hosts)
    session.delete(f"{root}/lock")
    session.create(f"{root}/lock")
    held = session.create(f"{root}/lock/held", flags=wire.EPHEMERAL)
    restore = ("restore", tmp_path / "backup", "--path", root, "--yes", "--server", source.hosts)
    assert held.encode() in falconer(*restore, code=1).stderr
    session.delete(held)
    falconer(*restore)
    assert describe(session, root)["/lock"].owner == CONTAINER_OWNER


def test_a_restore_that_may_not_set_an_acl_changes_nothing(source, session, root, tmp_path):
    session.create(root, b"saved")
    session.create(f"{root}/locked")
    falconer("backup", tmp_path / "backup", "--server", source.hosts)
    session.set_data(root, b"later")
    session.ok(wire.SET_ACL, wire.set_acl_record(f"{root}/locked", READ_ONLY))
    done = falconer("restore", tmp_path / "backup", "--path", root, "--yes", "--server", source.hosts, code=1)
    assert b"nothing was changed" in done.stderr and session.get_data(root)[0] == b"later"


@pytest.mark.parametrize(
    "last, message",
    [
        ("{", "line 5"),
        ('{"path":"/b0"}', "twice"),
        ('{"path":"/z/orphan"}', "Node does not exist"),
        ('{"path":"/z","acl":"world:anyone:r"}\n{"path":"/z/child","acl":"unknown:scheme:r"}', "Acl is not valid"),
        ('{"path":"/z","acl":"unknown:scheme:r"}', "Acl is not valid"),
        ('{"path":"/z","next_sequence":2000000000}', "--large-counters"),
        (json.dumps({"path": "/z", "data": "x" * 2_000_000}), "jute.maxbuffer"),
    ],
    ids=["syntax", "duplicate", "orphan", "below-read-only", "acl", "large-counter", "large-data"],
)
def test_a_load_that_cannot_finish_writes_nothing(target, root, last, message):
    lines = ['{"path":"/"}', *(json.dumps({"path": f"/b{number}", "data": "x" * 600_000}) for number in range(3)), last]
    done = falconer("load", f"{root}/below", "--server", target.hosts, stdin="\n".join(lines).encode(), code=None)
    assert done.returncode in (1, 2) and message in done.stderr.decode()
    assert not wire.open_session(target.port).exists(root)


def read_only_dump(child_bytes):
    lines = [
        {"path": "/", "acl": "world:anyone:r"},
        {"path": "/a", "acl": "world:anyone:cr", "next_sequence": 9},
        {"path": "/b", "acl": "world:anyone:r"},
        *({"path": f"/b/{number}", "data": "x" * child_bytes} for number in range(3)),
    ]
    return "\n".join(map(json.dumps, lines)).encode()


@pytest.mark.parametrize("child_bytes", [1, 600_000])
def test_read_only_parents_are_loaded_and_copied(target, root, child_bytes):
    wire.open_session(target.port).create(root)
    falconer("load", f"{root}/loaded", "--server", target.hosts, stdin=read_only_dump(child_bytes))
    falconer("cp", "-r", f"{root}/loaded", f"{root}/copy", "--server", target.hosts)
    nodes = describe(wire.open_session(target.port), f"{root}/copy", types=False)
    assert sorted(node.acl[0][0] for node in nodes.values()) == [1, 1, 5, 31, 31, 31]
    assert all(len(node.acl) == 1 for node in nodes.values())
    assert sorted(node.next_sequence for node in nodes.values()) == [0, 0, 0, 2, 3, 9]


def test_read_only_parents_are_loaded_with_another_digest_algorithm(make_server):
    server = make_server({"DigestAuthenticationProvider.digestAlg": "SHA3-256"}).start()
    falconer("load", "/loaded", "--server", server.hosts, stdin=read_only_dump(1))
    assert wire.open_session(server.port).exists("/loaded/b/2")


def test_a_load_below_an_existing_read_only_node_writes_nothing(source, session, root):
    session.create(root, acl=READ_ONLY)
    done = falconer("load", f"{root}/loaded", "--server", source.hosts, stdin=read_only_dump(1), code=1)
    assert b"Insufficient permission" in done.stderr and not session.children(root)[0]


@pytest.mark.parametrize("interruption", [signal.SIGINT, signal.SIGKILL])
def test_an_interrupted_load_leaves_no_parent_open(source, session, root, interruption):
    # The counter keeps the command busy for minutes.
    dump = read_only_dump(1) + b'\n{"path":"/c","acl":"world:anyone:r","next_sequence":9000000}'
    with subprocess.Popen([servers.BINARY, "load", root, "--server", source.hosts], stdin=subprocess.PIPE) as load:
        load.stdin.write(dump)
        load.stdin.close()
        wire.eventually(lambda: session.exists(f"{root}/c"))
        load.send_signal(interruption)
    assert load.returncode != 0
    for parent in (root, f"{root}/b", f"{root}/c"):
        assert session.code(wire.CREATE, wire.create_record(f"{parent}/intruder")) == wire.NO_AUTH
    if interruption == signal.SIGINT:
        assert describe(session, f"{root}/c").popitem()[1].acl == READ_ONLY


def test_a_large_counter_can_be_skipped(source, session, root):
    done = falconer("load", root, "--server", source.hosts, "--large-counters", "skip", stdin=b'{"path":"/","next_sequence":2000000000}')
    assert b"stays 2000000000 behind" in done.stderr and session.exists(root)


def test_a_mirror_that_cannot_copy_a_counter_fails(source, target, session, root):
    session.create(root)
    use_numbers(session, root, 2)
    session.ok(wire.SET_ACL, wire.set_acl_record(root, NO_DELETE))
    done = falconer("mirror", source.hosts + root, target.hosts + root, "--once", code=1)
    assert b"sequence counter" in done.stderr and b"equal" not in done.stdout


def test_a_mirror_accepts_a_read_only_subtree_that_was_loaded(source, target, session, root):
    for server in (source, target):
        wire.open_session(server.port).create(root)
    falconer("load", f"{root}/fixed", "--server", source.hosts, stdin=read_only_dump(1))
    mirror = ("mirror", source.hosts + root, target.hosts + root, "--once")
    assert b"`dump` and `load`" in falconer(*mirror, code=1).stderr

    dump = falconer("dump", f"{root}/fixed", "--server", source.hosts).stdout
    falconer("load", f"{root}/fixed", "--server", target.hosts, stdin=dump)
    session.create(f"{root}/changing")
    assert b"equal" in falconer(*mirror).stdout
    assert describe(wire.open_session(target.port), root, types=False) == describe(session, root, types=False)


def test_a_dump_without_counters_implies_them(source, session, root):
    falconer("load", root, "--server", source.hosts, stdin=b'{"path":"/"}\n{"path":"/item-0000000007"}\n')
    assert session.create(f"{root}/item-", flags=wire.SEQUENTIAL) == f"{root}/item-0000000008"


DUMP = '{"path":"/"}\n{"path":"/db","data":"café"}\n'
SAVED = {
    "blank-lines": f"\n{DUMP} \n\n".encode(),
    "no-final-newline": DUMP.rstrip().encode(),
    "notepad": codecs.BOM_UTF8 + DUMP.replace("\n", "\r\n").encode(),
    "powershell": DUMP.replace("\n", "\r\n").encode("utf-16"),
    "big-endian": codecs.BOM_UTF16_BE + DUMP.encode("utf-16-be"),
    "carriage-returns": DUMP.replace("\n", "\r").encode(),
    "indented": "\n".join(json.dumps(json.loads(line), indent=2) for line in DUMP.splitlines()).encode(),
    "reversed": "\n".join(DUMP.splitlines()[::-1]).encode(),
}


@pytest.mark.parametrize("editor", SAVED)
def test_load_reads_what_editors_save(source, session, root, editor):
    falconer("load", root, "--server", source.hosts, stdin=SAVED[editor])
    assert session.get_data(f"{root}/db")[0] == "café".encode()


def test_load_rejects_what_it_cannot_read(source, session, root):
    for content, message in [(DUMP.encode("cp1252"), b"line 2: not UTF-8"), (b"\n", b"no nodes"), (b"FSNP", b"falconer restore")]:
        assert message in falconer("load", root, "--server", source.hosts, stdin=content, code=1).stderr
    assert not session.exists(root)


def test_overwriting_keeps_the_type_and_the_protection_or_fails(source, session, root):
    session.create(root)
    for name, options in [("plain", {}), ("target", {}), ("protected", {"acl": NO_DELETE}), ("ephemeral", {"flags": wire.EPHEMERAL})]:
        session.create(f"{root}/{name}", name.encode(), **options)
    create_container(session, f"{root}/container")

    def overwrite(origin, target, *options, code=0):
        return falconer("cp", f"{root}/{origin}", f"{root}/{target}", "--overwrite", "--server", source.hosts, *options, code=code).stderr

    before = describe(session, root)
    assert b"ACL differs" in overwrite("protected", "target", code=1)
    assert b"TTL differs" in overwrite("container", "target", code=1) and b"TTL differs" in overwrite("plain", "container", code=1)
    assert b"ephemeral" in overwrite("plain", "ephemeral", code=1)
    assert describe(session, root) == before
    overwrite("protected", "target", "--no-acl")
    assert session.get_data(f"{root}/target")[0] == b"protected"
