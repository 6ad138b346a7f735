"""A copy is the subtree of one moment, with its versions, quotas and top node, or the command says why not."""

import contextlib
import json
import re
import subprocess
import threading

import prerequisites
import pytest
import servers
import wire
from command_line import connected, run
from copies import SETTINGS, describe, falconer, start, with_admin_port
from feed_consumer import metric
from kazoo.exceptions import NoAuthError
from kazoo.security import make_acl, make_digest_acl
from lockstep_proxy import LockstepProxy

pytestmark = pytest.mark.falconer_only("these are Falconer's own commands")

ANN = ("--auth", "digest:ann:pw")
ANN_ACL = [make_digest_acl("ann", "pw", all=True)]


@pytest.fixture(scope="module")
def server():
    server = start(with_admin_port(servers.Server, {"enforceQuota": "true", "4lw.commands.whitelist": "*"}))
    yield server
    server.remove()


@pytest.fixture
def kazoo(server):
    with connected(server.hosts) as client:
        client.add_auth("digest", "ann:pw")
        yield client


def paths_of(dump):
    return [record["path"] for record in map(json.loads, dump.splitlines()) if "path" in record]


def plant_queues(client, root, filler):
    multi = client.transaction()
    for path in ["", "/a", "/a/job", "/m", "/z", *(f"/m/{number}" for number in range(filler))]:
        multi.create(root + path, bytes(500))
    multi.commit()


def move_job(client, root):
    source, target = ("a", "z") if client.exists(f"{root}/a/job") else ("z", "a")
    multi = client.transaction()
    multi.delete(f"{root}/{source}/job")
    multi.create(f"{root}/{target}/job")
    multi.commit()


@contextlib.contextmanager
def moving_job(client, root):
    stop = threading.Event()

    def move():
        while not stop.is_set():
            move_job(client, root)

    thread = threading.Thread(target=move)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def test_a_dump_has_a_moving_node_exactly_once_and_names_its_zxid(server, kazoo, base):
    plant_queues(kazoo, f"{base}/q", 1500)
    oldest = metric(server, "feed_oldest_zxid")
    zxids = set()
    with moving_job(kazoo, f"{base}/q"):
        for _ in range(15):
            done = falconer("dump", f"{base}/q", "--server", server.hosts)
            paths = paths_of(done.stdout)
            assert len(paths) == 1505 and sum(path.endswith("/job") for path in paths) == 1
            zxids.add(re.search(rb"as of zxid (0x\w+)", done.stderr)[1])
    assert len(zxids) > 1 and metric(server, "feed_oldest_zxid") == oldest


def test_an_unreadable_node_is_named_and_fails_the_dump(server, kazoo, base):
    kazoo.create(f"{base}/private", b"secret", ANN_ACL)
    kazoo.create(f"{base}/private/hidden-name", b"secret")
    done = falconer("dump", base, "--server", server.hosts, code=1)
    assert f"{base}/private".encode() in done.stderr
    assert not re.search(rb"secret|hidden-name", done.stdout + done.stderr)
    assert b"hidden-name" in falconer("dump", base, "--server", server.hosts, *ANN).stdout


@pytest.mark.parametrize("moves", [1, 10**6], ids=["once", "always"])
def test_a_dump_of_zookeeper_reads_again_what_has_changed(make_server, moves):
    prerequisites.require("zookeeper")
    server = make_server(SETTINGS, apache=True).start()
    with connected(server.hosts) as client:
        plant_queues(client, "/q", 3)
        remaining = iter(range(moves))

        def move_after_listing(opcode, request):
            if opcode == wire.GET_CHILDREN2 and b"/q/a" in request and next(remaining, None) is not None:
                move_job(client, "/q")

        with LockstepProxy(server.port, move_after_listing) as proxy:
            done = falconer("dump", "/q", "--server", proxy.hosts)
    assert (b"kept changing" in done.stderr) == (moves > 1)
    if moves == 1:
        assert [path for path in paths_of(done.stdout) if path.endswith("/job")] == ["/z/job"]


def undo_deletion(server, kazoo, root, backup, *options):
    falconer("backup", backup, "--server", server.hosts)
    kazoo.delete(root, recursive=True)
    return falconer("restore", backup, "--path", root, "--yes", "--server", server.hosts, *options).stderr.decode()


def set_often(kazoo, path, data, count):
    kazoo.create(path, makepath=True)
    for result in [kazoo.set_async(path, data) for _ in range(count)]:
        result.get()


def test_an_undo_gives_back_the_versions_in_one_transaction(server, kazoo, base, tmp_path):
    versions = {"metadata": (b"schema", 3), "at-limit": (b"", 1000), "above": (b"", 1001), "large": (bytes(300_000), 5)}
    for name, (data, version) in versions.items():
        set_often(kazoo, f"{base}/table/{name}", data, version)
    named = undo_deletion(server, kazoo, f"{base}/table", tmp_path / "backup")

    nodes = {name: kazoo.get(f"{base}/table/{name}") for name in versions}
    assert {name: stat.version for name, (_, stat) in nodes.items()} == {"metadata": 3, "at-limit": 1000, "above": 0, "large": 0}
    assert all(data == versions[name][0] for name, (data, _) in nodes.items())
    assert len({zxid for _, stat in nodes.values() for zxid in (stat.czxid, stat.mzxid)}) == 1
    assert sorted(re.findall(r"/table/(\S+) starts at version 0", named)) == ["above", "large"]


def test_an_undo_in_steps_gives_back_the_versions(server, kazoo, base, tmp_path):
    for number in range(4):
        set_often(kazoo, f"{base}/table/{number}", bytes(400_000), number)
    assert "version 0" not in undo_deletion(server, kazoo, f"{base}/table", tmp_path / "backup", "--in-steps")
    assert [kazoo.exists(f"{base}/table/{number}").version for number in range(4)] == [0, 1, 2, 3]


def test_a_read_only_node_is_restored_without_its_version(server, kazoo, base, tmp_path):
    set_often(kazoo, f"{base}/table/frozen", b"x", 2)
    set_often(kazoo, f"{base}/table/open", b"x", 2)
    kazoo.set_acls(f"{base}/table/frozen", [make_acl("world", "anyone", read=True)])
    assert "frozen starts at version 0 instead of 2" in undo_deletion(server, kazoo, f"{base}/table", tmp_path / "backup")
    assert kazoo.exists(f"{base}/table/open").version == 2


@pytest.mark.parametrize("command", ["cp", "load"])
def test_a_tree_of_clickhouse_needs_reset_versions(server, kazoo, base, command):
    kazoo.create(f"{base}/table/block_numbers", makepath=True)
    dump = falconer("dump", f"{base}/table", "--server", server.hosts).stdout
    words = {"cp": ["cp", "-r", f"{base}/table"], "load": ["load"]}[command] + [f"{base}/copy", "--server", server.hosts]
    assert b"--reset-versions" in falconer(*words, stdin=dump, code=1).stderr
    assert not kazoo.exists(f"{base}/copy")
    falconer(*words, "--reset-versions", stdin=dump)
    assert kazoo.exists(f"{base}/copy/block_numbers")


def test_no_parent_is_created_without_the_admin_permission(server, kazoo, base):
    words = ("create", "-p", f"{base}/app/version", "1", "world:anyone:r", "--server", server.hosts)
    assert "--acl" in run(*words, code=2)
    assert not kazoo.exists(f"{base}/app")
    run(*words, "--acl", "world:anyone:cdrwa")
    kazoo.create(f"{base}/app/other")


def test_a_subtree_that_fills_its_quota_is_restored(server, kazoo, base, tmp_path):
    kazoo.create(f"{base}/queue")
    for _ in range(5):
        kazoo.delete(kazoo.create(f"{base}/queue/item-", sequence=True))
    kazoo.create(f"{base}/queue/item-", sequence=True)
    run("setquota", base, "-N", 3, "--server", server.hosts)
    session = wire.open_session(server.port)
    before = describe(session, base)
    undo_deletion(server, kazoo, f"{base}/queue", tmp_path / "backup")
    assert describe(session, f"{base}/queue") == {path.removeprefix("/queue"): node for path, node in before.items() if path}


def test_the_top_node_passes_between_chroots(server, kazoo, base):
    kazoo.create(f"{base}/from", b"top", ANN_ACL)
    kazoo.create(f"{base}/from/child", b"below", ANN_ACL)
    kazoo.create(f"{base}/to")
    kazoo.create(f"{base}/used", b"other")
    dump = falconer("dump", "/", "--server", f"{server.hosts}{base}/from", *ANN).stdout
    falconer("load", "/", "--server", f"{server.hosts}{base}/to", *ANN, stdin=dump)
    assert (kazoo.get(f"{base}/to")[0], kazoo.get_acls(f"{base}/to")[0]) == (b"top", ANN_ACL)

    falconer("load", "/", "--server", f"{server.hosts}{base}/used", *ANN, stdin=dump, code=1)
    assert (kazoo.get(f"{base}/used")[0], kazoo.get_children(f"{base}/used")) == (b"other", [])
    kazoo.create(f"{base}/busy/live", makepath=True)
    assert b"is in use" in falconer("load", "/", "--server", f"{server.hosts}{base}/busy", *ANN, stdin=dump, code=1).stderr
    assert kazoo.get_acls(f"{base}/busy")[1].aversion == 0


def test_a_mirror_soon_protects_what_the_source_has_protected(server, kazoo, base):
    kazoo.create(f"{base}/from/node", b"secret", makepath=True)
    ends = [f"{server.hosts}{base}/{name}" for name in ("from", "to")]
    command = [servers.BINARY, "mirror", *ends, *ANN, "--source-auth", ANN[1]]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as mirror, connected(server.hosts) as stranger:
        try:
            assert any(b"equal" in line for line in mirror.stdout)
            kazoo.set_acls(f"{base}/from/node", ANN_ACL)
            wire.eventually(lambda: kazoo.get_acls(f"{base}/to/node")[0] == ANN_ACL, within_s=20)
            with pytest.raises(NoAuthError):
                stranger.get(f"{base}/to/node")
        finally:
            mirror.terminate()


def test_a_masked_id_and_a_quota_on_the_root_are_refused(server, kazoo, base):
    kazoo.set_acls(base, [*ANN_ACL, make_acl("world", "anyone", read=True)])
    masked = ",".join(run("getacl", base, "--server", server.hosts).split())
    assert "is masked" in run("setacl", base, masked, "--server", server.hosts, *ANN, code=2)
    line = json.dumps({"path": "/", "acl": masked}).encode()
    assert b"is masked" in falconer("load", f"{base}/copy", "--server", server.hosts, *ANN, stdin=line, code=2).stderr
    assert "block other quotas" in run("setquota", "/zookeeper", "-N", 5, "--server", server.hosts, code=2)
    assert "no server applies" in run("setquota", "/", "-N", 5, "--server", server.hosts, code=2)
