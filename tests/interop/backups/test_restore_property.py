"""For a random history with every node type, each route restores a random point exactly, or fails and changes nothing.

The same holds after any one file of the backup is deleted, truncated or corrupted.

RESTORE_SEEDS sets the number of histories, and RESTORE_FIRST_SEED the first seed.
"""

import contextlib
import itertools
import os
import random
import re
import shutil
import threading

import pytest
import wire
from copies import Follower, admin_request, describe, falconer, now, start, with_admin_port

pytestmark = [pytest.mark.also_in(part="recovery"), pytest.mark.falconer_only("these are Falconer's own commands")]
FIRST_SEED = int(os.environ.get("RESTORE_FIRST_SEED", "0"))
SEEDS = range(FIRST_SEED, FIRST_SEED + int(os.environ.get("RESTORE_SEEDS", "3")))
ROOT = "/app"
STEPS = 120
# Every ACL lets the tools read it. The last ones forbid deleting and creating children, so that some routes must fail.
ACLS = [wire.OPEN, [*wire.OPEN, (1, "ip", "10.0.0.0/8")], [(3, "digest", "ann:hash"), *wire.OPEN]]
STRICT_ACLS = [[(23, "world", "anyone")], [(19, "world", "anyone")]]
DATA = [None, b"", b"text", b"\xff\x00binary", "line\r\né".encode()]


class History:
    """Random writes by two sessions. The server rejects some of them."""

    def __init__(self, server, rng):
        self.server, self.rng, self.paths = server, rng, [ROOT]
        self.acls = ACLS * 4 + (STRICT_ACLS if rng.random() < 0.3 else [])
        self.sessions = [wire.open_session(server.port) for _ in range(2)]
        self.sessions[0].create(ROOT)

    def step(self):
        rng = self.rng
        session, path = rng.choice(self.sessions), rng.choice(self.paths)
        (action,) = rng.choices(["create", "delete", "set", "acl", "churn", "close"], [12, 5, 3, 1, 2, 0.3])
        if action == "create":
            self.create(session, path)
        elif action == "delete" and path != ROOT:
            if session.code(wire.DELETE, wire.path_version(path)) in (wire.OK, wire.NO_NODE):
                self.paths.remove(path)
        elif action == "set":
            session.call(wire.SET_DATA, wire.set_data_record(path, rng.choice(DATA)))
        elif action == "acl":
            session.call(wire.SET_ACL, wire.set_acl_record(path, rng.choice(self.acls)))
        elif action == "churn":
            pair = [(wire.CREATE, wire.create_record(f"{path}/t")), (wire.DELETE, wire.path_version(f"{path}/t"))]
            session.multi(*pair * rng.randint(1, 30))
        elif action == "close":
            session.ok(wire.CLOSE_SESSION)
            self.sessions[self.sessions.index(session)] = wire.open_session(self.server.port)

    def create(self, session, parent):
        rng = self.rng
        path, data, acl = f"{parent}/{rng.choice('abc')}", rng.choice(DATA), rng.choice(self.acls)
        # Persistent, ephemeral, their sequential forms, container, TTL, and sequential TTL.
        flags = rng.choice([0, 0, 0, 1, 2, 3, 4, 5, 6])
        if flags >= wire.TTL:
            reply = session.call(wire.CREATE_TTL, wire.ttl_record(path, rng.randint(10**7, 10**9), flags, data, acl))
        else:
            opcode = wire.CREATE_CONTAINER if flags == wire.CONTAINER else wire.CREATE
            reply = session.call(opcode, wire.create_record(path, data, acl, flags))
        if reply.err == wire.OK:
            self.paths.append(reply.body.string())

    def point(self):
        """Returns the present as a zxid or a time, and the subtree."""
        zxid = self.sessions[0].set_data("/", b"").mzxid
        return self.rng.choice([hex(zxid), now()]), describe(self.sessions[0], ROOT)

    def has_strict_acls(self):
        return STRICT_ACLS[0] in self.acls


def snapshot(server, root=ROOT):
    session = wire.open_session(server.port)
    nodes = describe(session, root)
    session.ok(wire.CLOSE_SESSION)
    return nodes


def check_restore_in_place(source, history, backup, moment, expected):
    """Nodes that have ephemeral descendants stay, and the counter of a node that stays never decreases."""
    before = snapshot(source)
    done = falconer("restore", backup, "--at", moment, "--path", ROOT, "--yes", "--server", source.hosts, code=None)
    after = snapshot(source)
    if done.returncode != 0:
        assert after == before and (history.has_strict_acls() or b"ephemeral node" in done.stderr), done.stderr
        return
    for path in after.keys() - expected.keys():
        assert f"keeping {ROOT}{path}," in done.stderr.decode()
    for path, node in expected.items():
        assert after[path][:3] == node[:3], path
        created = sum(child.rpartition("/")[0] == path for child in expected if child)
        reached = before[path].next_sequence + created if path in before else 0
        assert node.next_sequence <= after[path].next_sequence <= max(node.next_sequence, reached), path


@pytest.mark.time_limit(120)
@pytest.mark.parametrize("seed", SEEDS)
def test_every_route_restores_a_random_point(make_server, tmp_path, seed):
    rng, backup = random.Random(seed), tmp_path / "backup"
    source, target = start(with_admin_port(make_server)), start(with_admin_port(make_server))
    with Follower(backup, "--server", source.hosts) as follower:
        follower.wait_until_following()
        history, stop = History(source, rng), rng.randrange(10, STEPS)
        for step in range(STEPS):
            history.step()
            if step == stop:
                moment, expected = history.point()
        follower.wait_until_current()
        follower.stop()
    check_restore_in_place(source, history, backup, moment, expected)

    restored = with_admin_port(make_server)
    falconer("restore", backup, "--at", moment, "--data-dir", restored.data_dir)
    assert snapshot(start(restored)) == expected

    def check(root, *words, **options):
        done = falconer(*words, "--server", target.hosts, code=None, **options)
        assert done.returncode == 0 or history.has_strict_acls(), done.stderr
        assert snapshot(target, root) == (expected if done.returncode == 0 else {}), (words, done.stderr)

    check(ROOT, "restore", backup, "--at", moment, "--path", ROOT, "--yes")
    check("/cp", "cp", "-r", restored.hosts + ROOT, "/cp")
    for root, options in [("/dump", []), ("/archive", ["--archive"])]:
        check(root, "load", root, stdin=falconer("dump", ROOT, "--server", restored.hosts, *options).stdout)
    # A mirror works incrementally, so it keeps what it has copied when it fails.
    if not history.has_strict_acls():
        check("/mirror", "mirror", restored.hosts + ROOT, "/mirror", "--once")

    (tmp_path / "console").write_bytes(admin_request(restored, "/commands/snapshot"))
    falconer("backup", tmp_path / "file", "--server", restored.hosts)
    for restore in (
        lambda: falconer("restore", backup, "--at", moment, "--everything", "--yes", "--server", target.hosts),
        lambda: falconer("restore", tmp_path / "console", "--everything", "--yes", "--server", target.hosts),
        lambda: admin_request(target, "/commands/restore", (tmp_path / "file").read_bytes()),
    ):
        falconer("create", "/replaced", "--server", target.hosts)
        restore()
        assert (snapshot(target), snapshot(target, "/replaced")) == (expected, {})


@contextlib.contextmanager
def moving_job(server):
    """Each multi moves a node between the first and the last directory of the subtree, and writes its number to both."""
    session, stop, ends = wire.open_session(server.port), threading.Event(), [f"{ROOT}/0", f"{ROOT}/z"]
    for path in (*ends, f"{ends[0]}/job"):
        session.create(path, b"0")

    def move():
        for number in itertools.takewhile(lambda _: not stop.wait(0.005), itertools.count(1)):
            delete = (wire.DELETE, wire.path_version(f"{ends[1 - number % 2]}/job"))
            create = (wire.CREATE, wire.create_record(f"{ends[number % 2]}/job"))
            session.multi(delete, create, *((wire.SET_DATA, wire.set_data_record(end, b"%d" % number)) for end in ends))

    thread = threading.Thread(target=move)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def without_job(nodes):
    """Checks that the job and its directories are from one moment, and returns the other nodes."""
    number = int(nodes["/0"].data)
    assert nodes["/z"].data == nodes["/0"].data
    assert [path for path in nodes if path.endswith("/job")] == ["/z/job" if number % 2 else "/0/job"]
    assert nodes["/0"].next_sequence + nodes["/z"].next_sequence == number + 1
    return {path: node for path, node in nodes.items() if not path.startswith(("/0", "/z"))}


@pytest.mark.time_limit(120)
@pytest.mark.parametrize("seed", SEEDS)
def test_every_copy_of_a_changing_tree_is_one_moment(make_server, tmp_path, seed):
    """Each target is below a chroot or not, and has a hard quota that the copy fills or not."""
    rng = random.Random(seed)
    source, target = (start(with_admin_port(make_server, {"enforceQuota": "true"})) for _ in range(2))
    history = History(source, rng)
    for _ in range(STEPS):
        history.step()
    history.sessions[0].call(wire.SET_ACL, wire.set_acl_record(ROOT, wire.OPEN))
    static = snapshot(source)

    def check(name, command, **options):
        """`command` maps the path of the copy, as seen from the chroot, to the words that write it."""
        falconer("create", f"/{name}", "--server", target.hosts)
        if rng.random() < 0.5:
            falconer("setquota", f"/{name}", "-N", len(static) + 4, "--server", target.hosts)
        chroot = f"/{name}" if rng.random() < 0.5 else ""
        words = command(f"/{name}{ROOT}".removeprefix(chroot))
        done = falconer(*words, "--server", target.hosts + chroot, code=None, **options)
        # A mirror copies the nodes first, and then has no room to advance a counter.
        lacks_room = name == "mirror" and b"raise the quota by one node" in done.stderr
        assert done.returncode == 0 or history.has_strict_acls() or lacks_room, done.stderr
        if done.returncode == 0:
            copy = without_job(snapshot(target, f"/{name}{ROOT}"))
            assert copy == static | {"": static[""]._replace(next_sequence=static[""].next_sequence + 2)}, words

    with moving_job(source):
        check("cp", lambda path: ["cp", "-r", source.hosts + ROOT, path])
        for name, options in [("dump", []), ("archive", ["--archive"])]:
            check(name, lambda path: ["load", path], stdin=falconer("dump", "/", "--server", source.hosts + ROOT, *options).stdout)
        falconer("backup", tmp_path / "backup", "--server", source.hosts)
    check("mirror", lambda path: ["mirror", source.hosts + ROOT, path, "--once"])

    done = falconer("restore", tmp_path / "backup", "--path", ROOT, "--yes", "--in-steps", "--server", target.hosts, code=None)
    assert done.returncode == 0 or history.has_strict_acls(), done.stderr
    if done.returncode == 0:
        assert without_job(snapshot(target)).keys() == static.keys()


def damage(file, how, rng):
    contents = bytearray(file.read_bytes())
    if how == "delete":
        file.unlink()
    elif contents and how == "truncate":
        file.write_bytes(contents[: rng.randrange(len(contents))])
    elif contents:
        # Half of the flips hit the first header.
        contents[rng.randrange(min(len(contents), rng.choice([64, len(contents)])))] ^= 1 << rng.randrange(8)
        file.write_bytes(contents)


@pytest.mark.slow
@pytest.mark.time_limit(180)
@pytest.mark.parametrize("seed", SEEDS)
def test_a_damaged_backup_restores_the_right_state_or_names_what_is_left(make_server, tmp_path, seed):
    rng, backup, copy = random.Random(seed), tmp_path / "backup", tmp_path / "copy"
    source, target = start(with_admin_port(make_server)), start(with_admin_port(make_server))
    with Follower(backup, "--server", source.hosts, "--every", "1500ms") as follower:
        follower.wait_until_following()
        history, points = History(source, rng), []
        while len(points) < 3 or len(list(backup.glob("*.base"))) < 3:
            follower.wait_until_current()
            for _ in range(20):
                history.step()
            history.sessions[0].set_data("/", b"")
            points.append(history.point())
        history.sessions[0].set_data(ROOT, b"last")
        latest = describe(history.sessions[0], ROOT)
        follower.stop()
    intact = falconer("verify", backup).stdout.decode()

    def restore(*at):
        return falconer("restore", copy, *at, "--everything", "--yes", "--server", target.hosts, code=None)

    for name in sorted(file.name for file in backup.iterdir() if file.name != "lock"):
        for how in ("delete", "truncate", "corrupt"):
            shutil.rmtree(copy, ignore_errors=True)
            damage(shutil.copytree(backup, copy) / name, how, rng)
            verified = falconer("verify", copy, code=None)
            moment, state = rng.choice(points)
            for at, expected in [((), latest), (("--at", moment), state)]:
                done = restore(*at)
                case = (name, how, at, done.stderr, verified.stdout, verified.stderr)
                if done.returncode == 0:
                    assert snapshot(target) == expected, case
                elif done.returncode == 3:
                    ranges = re.findall(r"zxid (0x\w+) to (0x\w+)", done.stderr.decode().partition("Still restorable")[2])
                    assert verified.returncode == 3 and ranges, case
                    assert all(restore("--at", zxid).returncode == 0 for ends in ranges for zxid in ends), case
                else:
                    assert at and b"is not available: the backup" in done.stderr, case
            if verified.returncode == 0 and name.endswith(".changes"):
                assert verified.stdout.decode().replace(str(copy), str(backup)) == intact, (name, how)
