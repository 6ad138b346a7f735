"""`load` gives back exactly the tree that `dump` read, or writes nothing. Endless input ends with an error."""

import json
import random
import subprocess

import pytest
import servers
from copies import SETTINGS, falconer
from kazoo.security import ACL, OPEN_ACL_UNSAFE, Id, make_digest_acl, make_digest_acl_credential
from sessions import end, kazoo_client

pytestmark = pytest.mark.falconer_only("these are Falconer's own commands")

IDS = [
    Id("x509", "CN=system:node:a,O=system:nodes"),
    Id("x509", "CN=app,O=Example\\, Inc"),
    Id("sasl", "ops:r,world:anyone"),
    Id("sasl", 'a,b "c"\u2028'),
    Id("digest", "a,b:aGFzaA=="),
    Id("ip", "10.0.0.0/8"),
    Id("world", "anyone"),
]
CHARACTERS = "a \"\\\n\r\t\0\x1a\x1b\x7f\x9bé\u2028\u202e\ufeff\ufffd\U0001f600\U000e0001{}"


@pytest.fixture(scope="module")
def server():
    settings = {
        **SETTINGS,
        "DigestAuthenticationProvider.superDigest": make_digest_acl_credential("super", "secret"),
        "authProvider.1": "org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
        "authProvider.2": "org.apache.zookeeper.server.auth.X509AuthenticationProvider",
    }
    server = servers.Server(settings=settings).start()
    yield server
    server.remove()


@pytest.fixture(scope="module")
def admin(server):
    client = kazoo_client(server, auth_data=[("digest", "super:secret")])
    yield client
    end(client)


@pytest.fixture(scope="module")
def run(server):
    return lambda *words, **options: falconer(*words, "--server", server.hosts, "--auth", "digest:super:secret", **options)


def plant(client, root, rng, count):
    paths = [client.create(root)]
    for _ in range(count):
        data = rng.choice([None, b"", rng.randbytes(5), "".join(rng.choices(CHARACTERS, k=6)).encode()])
        acl = rng.choice([OPEN_ACL_UNSAFE, [ACL(rng.randrange(64), id) for id in rng.sample(IDS, rng.randint(1, 3))]])
        name = "".join(rng.choices('ab "\\é\u2028{', k=3))
        path = client.create(f"{rng.choice(paths)}/{name}-", data, acl, sequence=True)
        if rng.random() < 0.2:
            client.delete(path)
        else:
            paths.append(path)


def tree(client, path):
    data, stat = client.get(path)
    children = {name: tree(client, f"{path}/{name}") for name in client.get_children(path)}
    return data, client.get_acls(path)[0], stat.cversion, children


@pytest.mark.parametrize("seed", range(4))
def test_any_tree_comes_back_exactly(admin, run, seed):
    root = f"/exact{seed}"
    plant(admin, root, random.Random(seed), 50)
    for copy, options in [("lines", []), ("archive", ["--archive"])]:
        run("load", f"{root}-{copy}", stdin=run("dump", root, *options).stdout)
        assert tree(admin, f"{root}-{copy}") == tree(admin, root)


@pytest.mark.parametrize("seed", range(2))
def test_no_prefix_of_a_dump_is_loaded(admin, run, seed):
    rng, root = random.Random(seed), f"/prefix{seed}"
    plant(admin, root, rng, 8)
    dump = run("dump", root).stdout
    line_ends = [at + 1 for at, byte in enumerate(dump[:-1]) if byte == ord("\n")]
    for length in [0, *line_ends, *rng.sample(range(len(dump) - 1), 8)]:
        errors = run("load", f"{root}-copy/below", stdin=dump[:length], code=1).stderr
        assert not admin.exists(f"{root}-copy") and (length not in line_ends or b"--allow-partial" in errors)
    run("load", f"{root}-copy", "--allow-partial", stdin=dump[: line_ends[1]])
    assert len(admin.get_children(f"{root}-copy")) == 1
    assert all("path" in json.loads(line) for line in dump.splitlines())


def test_the_output_of_a_failed_dump_is_not_loaded(server, admin, run):
    admin.create("/failed/a", makepath=True)
    admin.create("/failed/b", acl=[make_digest_acl("ann", "secret", all=True)])
    dump = falconer("dump", "/failed", "--server", server.hosts, code=1).stdout
    assert b"end mark" in run("load", "/failed-copy", stdin=dump, code=1).stderr and not admin.exists("/failed-copy")


def test_an_older_dump_with_colons_in_a_certificate_name_loads(admin, run):
    run("load", "/older", stdin=b'{"path":"/","acl":"x509:CN=system:node:a,O=system:nodes:r,world:anyone:c"}\n')
    assert admin.get_acls("/older")[0] == [ACL(1, IDS[0]), ACL(4, Id("world", "anyone"))]


def test_utf16_needs_a_byte_order_mark(run):
    for encoding in ("utf-16-le", "utf-16-be"):
        errors = run("load", "/unmarked", stdin='{"path":"/"}\n'.encode(encoding), code=1).stderr
        assert b"line 1" in errors and b"UTF-16 without a byte order mark" in errors


def test_overwriting_does_not_depend_on_the_version_of_the_source(admin, run):
    admin.create("/versions/from", makepath=True)
    admin.create("/versions/to")
    admin.set("/versions/from", b"new")
    run("cp", "/versions/from", "/versions/to", "--overwrite")
    assert admin.get("/versions/to")[0] == b"new"


def pipeline(server, producer, command, prefix=()):
    """Returns the errors of a command that must fail. The limit on its address space keeps a defect from exhausting the machine."""
    script = f'ulimit -v 3000000; {producer} | "$@" {command} --server {server.hosts}'
    done = subprocess.run(["bash", "-c", script, "-", *prefix, servers.BINARY], capture_output=True, text=True, timeout=280, check=False)
    assert done.returncode == 1, done
    return done.stderr


@pytest.mark.time_limit(300)
@pytest.mark.parametrize(
    ("producer", "command", "message"),
    [
        ("cat /dev/zero", "set / --stdin", "exceeds 96 MiB"),
        ("cat /dev/zero", "create /endless --stdin -b", "exceeds 96 MiB"),
        ("cat /dev/zero", "shell", "line 1: longer than the limit of 96 MiB"),
        ("cat /dev/zero", "load /endless", "line 1: contains a NUL"),
        ("yes", "load /endless", "line 1: expected value"),
        ("""yes '{"path":"/a"}'""", "load /endless", "contains /a twice"),
        pytest.param("""(echo -n '{"path":"'; tr '\\0' a </dev/zero)""", "load /endless", "within 400 MiB", marks=pytest.mark.slow),
    ],
)
def test_endless_input_is_refused(server, admin, producer, command, message):
    assert message in pipeline(server, producer, command) and not admin.exists("/endless")


def test_an_endless_configuration_file_is_refused():
    assert b"limit of 16 MiB" in falconer("serve", "/dev/zero", "--check", code=2).stderr


@pytest.mark.slow
@pytest.mark.time_limit(300)
def test_endless_nodes_are_refused_before_memory_ends(server, admin, memory_limit):
    producer = f"""seq -f '{{"path":"/%.0f","data":"{"x" * 1000}"}}' inf"""
    assert "half of the available memory" in pipeline(server, producer, "load /endless", memory_limit(128))
    assert not admin.exists("/endless")
