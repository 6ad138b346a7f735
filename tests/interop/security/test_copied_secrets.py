"""No command that writes nodes shows a secret to an anonymous client, or lets it replace one: not between any two of its requests, and
not after an interruption at any of them."""

import contextlib
import itertools
import signal
import subprocess

import prerequisites
import pytest
import servers
import wire
from command_line import connected
from copies import SETTINGS, SUBTREE_PAGE, TYPED_STAT, falconer, start, with_admin_port
from kazoo.exceptions import NoAuthError, NoNodeError
from kazoo.security import OPEN_ACL_UNSAFE, READ_ACL_UNSAFE, Permissions, make_acl, make_digest_acl, make_digest_acl_credential
from lockstep_proxy import Disconnect, LockstepProxy
from sessions import end, kazoo_client

pytestmark = pytest.mark.falconer_only("these are Falconer's own commands")

SUPER = {"DigestAuthenticationProvider.superDigest": make_digest_acl_credential("super", "secret")}
ANN, BOB, WRITER = (make_digest_acl(name, "secret", all=True) for name in ("ann", "bob", "writer"))
CALLERS = {"anonymous": [], "writer": ["--auth", "digest:writer:secret"]}
# No command creates a parent without the admin permission.
REMOTE_ADMIN = make_acl("ip", "10.0.0.1", admin=True)
ANN_TEXT = f"digest:{ANN.id.id}:cdrwa"
READS = (wire.EXISTS, wire.GET_DATA, wire.GET_ACL, wire.GET_CHILDREN, wire.GET_CHILDREN2, wire.SYNC, wire.AUTH, wire.ADD_WATCH)
READS += (TYPED_STAT, SUBTREE_PAGE)
numbers = itertools.count()


def login(server, name):
    return kazoo_client(server, auth_data=[("digest", f"{name}:secret")])


class Site:
    """A server with a client that may do anything, and two that must not see any secret of Ann's."""

    def __init__(self, server):
        self.server, self.admin, self.strangers = server, login(server, "super"), [kazoo_client(server), login(server, "bob")]

    def remove(self):
        for client in (self.admin, *self.strangers):
            end(client)
        self.server.remove()

    def nodes(self, root):
        """Returns the data and the ACL of each node, by relative path."""
        if not self.admin.exists(root):
            return {}
        nodes = {"": (self.admin.get(root)[0] or b"", self.admin.get_acls(root)[0])}
        for name in self.admin.get_children(root):
            nodes |= {f"/{name}{path}": node for path, node in self.nodes(f"{root}/{name}").items()}
        return nodes

    def check(self, root, invented=()):
        """Fails if a stranger has any access to a secret, or may change the children of one of the `invented` parents."""
        for path, (data, acl) in self.nodes(root).items():
            if data.startswith(b"secret"):
                assert not {entry.id.id for entry in acl} & {"anyone", BOB.id.id}, (path, acl)
                for stranger in self.strangers:
                    with pytest.raises(NoAuthError):
                        stranger.get(root + path)
            if path in invented:
                assert all(entry.perms == 1 for entry in acl if entry.id.scheme == "world"), (path, acl)
                with pytest.raises(NoAuthError):
                    self.strangers[0].create(f"{root}{path}/intruder")


@pytest.fixture(scope="module")
def source():
    site = Site(start(with_admin_port(servers.Server, SUPER)))
    yield site
    site.remove()


@pytest.fixture(scope="module", params=["falconer", pytest.param("zookeeper", marks=pytest.mark.slow)])
def target(request):
    if request.param == "zookeeper":
        prerequisites.require("zookeeper")
    site = Site(servers.Server(settings={**SETTINGS, **SUPER}, apache=request.param == "zookeeper").start())
    yield site
    site.remove()


def new_root(*sites):
    root = f"/case{next(numbers)}"
    for site in sites:
        site.admin.create(root)
    return root


def mirror_words(source, path, copy, *options):
    return ["mirror", source.server.hosts + path, copy, "--source-auth", "digest:super:secret", *options]


def changed_acls(command, source, target, folder):
    """Returns a root whose nodes differ in both data and ACL, and the command that makes them equal."""
    root = new_root(source, target)
    local = make_acl("ip", "127.0.0.1", write=True, admin=True, read=True)
    for name, old, new in [
        ("narrowed", (b"public", OPEN_ACL_UNSAFE), (b"secret", [ANN])),
        ("shifted", (b"public", [BOB, local]), (b"secret", [ANN])),
    ]:
        target.admin.create(f"{root}/{name}", *old)
        source.admin.create(f"{root}/{name}", *new)
    if command == "mirror":
        return root, mirror_words(source, root, root, "--once", "--overwrite")
    backup = folder / root[1:]
    falconer("backup", backup, "--server", source.server.hosts, "--auth", "digest:super:secret")
    return root, ["restore", backup, "--path", root, "--yes"]


def run_watched(target, words, check, stdin=b"", interruption=None, at=None):
    """Runs the command, with `check` after each request that may write. Returns its result, and whether it reached the interruption."""
    requests = itertools.count()
    reached = []

    def after(opcode, request):
        if opcode not in READS:
            check()
        if next(requests) == at:
            reached.append(opcode)
            if interruption == "disconnect":
                raise Disconnect
            child.send_signal(interruption)

    with LockstepProxy(target.server.port, after) as proxy:
        command = [servers.BINARY, *map(str, words), "--server", proxy.hosts]
        child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        _, errors = child.communicate(stdin, timeout=60)
    check()
    return child.returncode, errors.decode(), bool(reached)


def release_mirror_locks(target):
    """Saves waiting for the session of a killed mirror."""
    with contextlib.suppress(NoNodeError):
        target.admin.delete("/falconer-mirrors/running", recursive=True)


def copied_below_new_parents(command, source, target):
    """Returns a root, the command that writes a protected subtree two levels below it, and the command's input."""
    root = new_root(source, target)
    copy = f"{root}/a/b/copy"
    if command == "create":
        return root, ["create", "-p", copy, "secret", ANN_TEXT], b""
    # `cp` reads with the caller's identities, and anonymous callers differ only by address.
    acl = [make_acl("ip", "127.0.0.1", read=True), REMOTE_ADMIN] if command == "cp" else [ANN, WRITER]
    source.admin.create(f"{root}/app", b"local" if command == "cp" else b"secret", acl)
    if command == "mirror":
        return root, mirror_words(source, f"{root}/app", copy, "--once"), b""
    source.admin.create(f"{root}/app/child", b"", acl)
    if command == "cp":
        return root, ["cp", "-r", f"{source.server.hosts}{root}/app", copy], b""
    dump = falconer("dump", f"{root}/app", "--server", source.server.hosts, "--auth", "digest:super:secret").stdout
    return root, ["load", copy], dump


INTERRUPTIONS = [None, *(pytest.param(kind, marks=pytest.mark.slow) for kind in (signal.SIGKILL, signal.SIGTERM, "disconnect"))]


@pytest.mark.time_limit(600)
@pytest.mark.parametrize("interruption", INTERRUPTIONS)
@pytest.mark.parametrize("caller", CALLERS)
@pytest.mark.parametrize("command", ["mirror", "restore"])
def test_a_secret_is_never_written_under_the_old_acl(source, target, tmp_path, command, caller, interruption):
    for at in itertools.count() if interruption else [None]:
        root, words = changed_acls(command, source, target, tmp_path)
        before, wanted = target.nodes(root), source.nodes(root)
        code, errors, reached = run_watched(target, words + CALLERS[caller], lambda root=root: target.check(root), b"", interruption, at)
        after = target.nodes(root)
        if code == 0 or not reached:
            assert after == wanted, errors
        if code > 0:
            assert all(f"the ACL of {root}{path} " in errors for path in after if after[path][1] != before[path][1]), errors
        if interruption == signal.SIGTERM:
            assert all(after[path] in (before[path], wanted[path]) for path in after), errors
        release_mirror_locks(target)
        if not reached:
            return
        falconer(*words, "--server", target.server.hosts, "--auth", "digest:super:secret")
        assert target.nodes(root) == wanted


@pytest.mark.parametrize("command", ["mirror", "restore"])
@pytest.mark.parametrize("new_acl", [OPEN_ACL_UNSAFE, [BOB, WRITER], [BOB]], ids=["open", "shared", "handed-over"])
def test_an_acl_is_never_widened_over_an_old_secret(source, target, tmp_path, command, new_acl):
    root, words = changed_acls("mirror", source, target, tmp_path)
    target.admin.create(f"{root}/widened", b"secret", [ANN, WRITER])
    source.admin.create(f"{root}/widened", b"public", new_acl)
    if command == "restore":
        falconer("backup", tmp_path / "backup", "--server", source.server.hosts, "--auth", "digest:super:secret")
        words = ["restore", tmp_path / "backup", "--path", root, "--yes"]
    _, errors, _ = run_watched(target, words + CALLERS["writer"], lambda: target.check(root))
    assert target.nodes(root) == source.nodes(root), errors


def test_a_rejected_write_restores_the_old_acls(source, target, tmp_path):
    root, words = changed_acls("restore", source, target, tmp_path)
    before = target.nodes(root)

    def overtake():
        data, stat = target.admin.get(f"{root}/shifted")
        if stat.aversion == 1 and stat.version == 0:
            target.admin.set(f"{root}/shifted", data)

    code, errors, _ = run_watched(target, words, overtake)
    assert (code, target.nodes(root)) == (1, before) and "nothing was changed" in errors


def test_a_mirror_that_loses_its_record_keeps_the_old_secret_protected(source, target):
    """The transaction fails at its last operation, which sets the record."""
    root = new_root(source, target)
    target.admin.create(f"{root}/app", b"secret", [ANN, WRITER])
    source.admin.create(f"{root}/app", b"public", [BOB, WRITER])
    # Earlier tests leave hundreds of records. Deleting those while the mirror waits for a response could exceed its timeout.
    target.admin.delete("/falconer-mirrors/copies", recursive=True)

    def delete_the_record():
        target.check(root)
        if target.admin.exists(f"{root}/app").aversion == 1:
            target.admin.delete("/falconer-mirrors/copies", recursive=True)

    code, errors, _ = run_watched(target, mirror_words(source, root, root, "--once", "--overwrite", *CALLERS["writer"]), delete_the_record)
    assert code == 1 and "record" in errors and target.nodes(root)["/app"] == (b"secret", [ANN, WRITER])


def test_a_running_mirror_protects_a_node_before_it_copies_the_secret(source, target):
    root = new_root(source, target)
    for number in range(5):
        source.admin.create(f"{root}/{number}", b"public")

    def check_after_write(opcode, request):
        if opcode not in READS:
            target.check(root)

    with LockstepProxy(target.server.port, check_after_write) as proxy:
        words = mirror_words(source, root, proxy.hosts + root, "--auth", "digest:ann:secret")
        with subprocess.Popen([servers.BINARY, *words], stdout=subprocess.PIPE) as mirror:
            try:
                assert any(b"equal" in line for line in mirror.stdout)
                for number in range(5):
                    source.admin.set_acls(f"{root}/{number}", [ANN])
                    source.admin.set(f"{root}/{number}", b"secret")
                wire.eventually(lambda: target.nodes(root) == source.nodes(root))
            finally:
                mirror.terminate()


@pytest.mark.parametrize("command", ["cp", "dump", "mirror"])
def test_a_secret_is_not_paired_with_the_acl_that_preceded_it(source, target, command):
    root = new_root(source, target)
    source.admin.create(f"{root}/app", b"public")

    def protect_after_the_acl_was_read(opcode, request):
        if opcode in (wire.GET_ACL, SUBTREE_PAGE) and root.encode() in request and source.admin.exists(f"{root}/app").aversion == 0:
            source.admin.set_acls(f"{root}/app", [ANN])
            source.admin.set(f"{root}/app", b"secret")

    ann = ("--auth", "digest:ann:secret", "--server", target.server.hosts)
    with LockstepProxy(source.server.port, protect_after_the_acl_was_read) as proxy:
        if command == "dump":
            falconer("load", f"{root}/app", *ann, stdin=falconer("dump", f"{root}/app", *ann[:3], proxy.hosts).stdout)
        elif command == "cp":
            falconer("cp", f"{proxy.hosts}{root}/app", f"{root}/app", *ann)
        else:
            words = ["mirror", f"{proxy.hosts}{root}/app", f"{root}/app", "--once", "--source-auth", ann[1], *ann[:2]]
            assert run_watched(target, words, lambda: target.check(root))[0] == 0
    # A dump is the subtree as of its first page.
    assert target.nodes(f"{root}/app") == {"": (b"public", OPEN_ACL_UNSAFE) if command == "dump" else (b"secret", [ANN])}


@pytest.mark.time_limit(600)
@pytest.mark.parametrize("interruption", INTERRUPTIONS)
@pytest.mark.parametrize("caller", CALLERS)
@pytest.mark.parametrize("command", ["create", "cp", "load", "mirror"])
def test_the_new_parents_of_a_protected_node_are_protected(source, target, command, caller, interruption):
    for at in itertools.count() if interruption else [None]:
        root, words, stdin = copied_below_new_parents(command, source, target)
        check = lambda root=root: target.check(root, invented=("/a", "/a/b"))  # noqa: E731
        code, errors, reached = run_watched(target, words + CALLERS[caller], check, stdin, interruption, at)
        release_mirror_locks(target)
        if code == 0 or not reached:
            nodes = target.nodes(root)
            wanted = [*nodes["/a/b/copy"][1], *READ_ACL_UNSAFE]
            wanted += [WRITER] if caller == "writer" and WRITER not in wanted else []
            assert nodes["/a"][1] == nodes["/a/b"][1] == wanted, errors
        if not reached:
            # An anonymous mirror cannot read the copy that it has to compare.
            assert code == 0 or (command, caller) == ("mirror", "anonymous"), errors
            return


@pytest.mark.parametrize("command", ["create", "cp", "load", "mirror"])
@pytest.mark.parametrize(
    ("caller", "given", "wanted"), [("writer", "auth::cdrwa", [WRITER]), ("anonymous", "world:anyone:r", READ_ACL_UNSAFE)]
)
def test_new_parents_get_the_given_acl(source, target, command, caller, given, wanted):
    root, words, stdin = copied_below_new_parents(command, source, target)
    code = None if (command, caller) == ("mirror", "anonymous") else 0
    falconer(*words, *CALLERS[caller], "--server", target.server.hosts, stdin=stdin, code=code, FALCONER_ACL=given)
    nodes = target.nodes(root)
    assert nodes["/a"][1] == nodes["/a/b"][1] == wanted and "/a/b/copy" in nodes


def test_an_anonymous_mirror_succeeds_below_protected_parents(source, target):
    root = new_root(source, target)
    acl = [make_acl("ip", "127.0.0.1", read=True), REMOTE_ADMIN]
    source.admin.create(f"{root}/app", b"local", acl)
    falconer(*mirror_words(source, f"{root}/app", f"{target.server.hosts}{root}/a/copy", "--once"))
    assert target.nodes(f"{root}/a") == {"": (b"", [*acl, *READ_ACL_UNSAFE]), "/copy": (b"local", acl)}


def test_an_open_node_gets_open_parents(source, target):
    root = new_root(source, target)
    commands = [("create", "-p"), ("cp", source.server.hosts + root), ("load",), ("mirror", "--once", source.server.hosts + root)]
    for words in commands:
        done = falconer(*words, f"{root}/{words[0]}/x", "--server", target.server.hosts, *CALLERS["writer"], stdin=b'{"path":"/"}')
        assert not done.stderr
    assert [acl for _, acl in target.nodes(root).values()] == [OPEN_ACL_UNSAFE] * 9


def test_a_failed_create_leaves_no_protected_parents(make_server):
    create = [servers.BINARY, "create", "--server", make_server({}).start().hosts, "-p", "/t/v/n", "x", "ip:10.0.0.1:ra"]
    assert subprocess.run([*create, "-t", "0"]).returncode == 1
    assert subprocess.run(create).returncode == 0


def granted_to_strangers(site, root):
    """Returns the entries beyond read for everyone or for an address, in the ACLs below `root`."""
    nodes = site.nodes(root).items()
    entries = {(path, entry.id.id, entry.perms) for path, (_, acl) in nodes for entry in acl if entry.id.scheme in ("world", "ip")}
    return {(path, name, perms) for path, name, perms in entries if path and perms != Permissions.READ}


def test_an_anonymous_shell_opens_the_parents_of_an_ephemeral_node_to_nobody_else(target):
    root, granted = new_root(target), set()
    script = f"create -e -p {root}/a/b/x secret {ANN_TEXT}\nephemerals\nwhoami\n"
    with LockstepProxy(target.server.port, lambda *_: granted.update(granted_to_strangers(target, root))) as proxy:
        output = falconer("shell", "--server", proxy.hosts, stdin=script.encode()).stdout.decode()
    assert output.split() == [f"{root}/a/b/x", f"{root}/a/b/x", "ip:", "127.0.0.1"]
    assert granted == {("/a/b", "127.0.0.1", Permissions.CREATE)}
    assert target.nodes(f"{root}/a") == {path: (b"", [ANN, *READ_ACL_UNSAFE]) for path in ("", "/b")}


def test_without_digests_new_parents_admit_only_the_writers_address(make_server):
    server = make_server({"DigestAuthenticationProvider.enabled": "false"}).start()
    acl, seen = "ip:192.0.2.1:cdrwa", set()

    def note_acls(*_):
        for parent in set(watcher.get_children("/")) - {"zookeeper"}:
            seen.update((entry.id.id, entry.perms) for entry in watcher.get_acls(f"/{parent}")[0])

    with connected(server.hosts) as watcher, LockstepProxy(server.port, note_acls) as proxy:
        falconer("create", "-p", "/create/x", "", acl, "--server", proxy.hosts)
        falconer("load", "/load/x", "--server", proxy.hosts, stdin=b'{"path":"/","acl":"%s"}' % acl.encode())
        falconer("shell", "--server", proxy.hosts, stdin=f"create -e -p /shell/x data {acl}\n".encode())
    writer = Permissions.CREATE | Permissions.DELETE | Permissions.ADMIN
    assert seen == {("192.0.2.1", Permissions.ALL), ("anyone", Permissions.READ), ("127.0.0.1", writer)}
    for parent in ("/create", "/load", "/shell"):
        assert falconer("getacl", parent, "--server", server.hosts).stdout.decode().split() == [acl, "world:anyone:r"]


def test_quotas_and_the_records_of_mirrors_are_as_protected_as_their_parents(source, target):
    site = Site(servers.Server(settings={**SETTINGS, **SUPER}, apache=target.server.apache).start())
    try:
        root = new_root(source, site)
        for path in ("/", "/zookeeper/quota"):
            site.admin.set_acls(path, [*READ_ACL_UNSAFE, WRITER, ANN])
        # The second user continues the work of the first.
        for limit, user in enumerate(("writer", "ann"), 5):
            caller = ("--server", site.server.hosts, "--auth", f"digest:{user}:secret")
            falconer(*mirror_words(source, root, root, "--once"), *caller)
            falconer("setquota", "-n", limit, root, *caller)
        for top in ("/falconer-mirrors", f"/zookeeper/quota{root}"):
            nodes = site.nodes(top)
            assert len(nodes) >= 3
            for path, (_, acl) in nodes.items():
                assert {(entry.id.id, entry.perms) for entry in acl} == {("anyone", 1), (WRITER.id.id, 31), (ANN.id.id, 31)}, path
    finally:
        site.remove()


def test_new_parents_above_a_chroot_are_protected(target):
    root = new_root(target)
    falconer("load", "/", "--server", f"{target.server.hosts}{root}/a/app", stdin=b'{"path":"/","acl":"%s"}' % ANN_TEXT.encode())
    assert target.nodes(f"{root}/a") == {"": (b"", [ANN, *READ_ACL_UNSAFE]), "/app": (b"", [ANN])}
