"""Backups of the real binary: taken while kazoo writes, followed, cut off by kill -9, damaged, refused to strangers, restored into
new servers and into running ones, and what was changed by whom.
"""

import base64
import hashlib
import json
import os
import re
import shutil
import signal
import subprocess
import threading
import time
import urllib.error
import urllib.request

import pytest
import servers
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError
from kazoo.security import make_acl, make_digest_acl
from pages import examples
from test_admin import wait_for
from wire import CLOSE_SESSION, eventually, open_session

pytestmark = pytest.mark.falconer_only("these are Falconer's own commands")
SETTINGS = {"tickTime": 500, "4lw.commands.whitelist": "*"}


def run(*words, code=0, **options):
    """Standard output of a command, or standard error of one that must fail with this exit code."""
    done = subprocess.run([str(servers.BINARY), *map(str, words)], capture_output=True, text=True, timeout=60, **options)
    assert done.returncode == code, (words, done.returncode, done.stdout, done.stderr)
    return done.stdout if code == 0 else done.stderr


class Backed:
    """A server with a port for operators."""

    def __init__(self, make_server, settings=None, **more):
        self.http = servers.free_port()
        self.server = make_server({**SETTINGS, "admin.serverPort": self.http, **(settings or {})}, **more).start()
        wait_for(self.http, "/readyz")
        self.url = f"http://127.0.0.1:{self.http}"
        self.clients = []

    def client(self, **options):
        client = KazooClient(self.server.hosts, timeout=5, **options)
        client.start()
        self.clients.append(client)
        return client

    def run(self, *words, **options):
        return run(*words, "--http", self.url, **options)

    def close(self):
        for client in self.clients:
            client.stop()
            client.close()


@pytest.fixture
def backed(make_server):
    made = []

    def make(settings=None, **more):
        made.append(Backed(make_server, settings, **more))
        return made[-1]

    yield make
    for one in made:
        one.close()


@pytest.fixture
def folder():
    path = servers.fresh_dir()
    yield path
    shutil.rmtree(path, ignore_errors=True)


def restored(make_server, backup, *words):
    """A server that begins with a backup."""
    server = make_server(None)
    run("restore", backup, "--data-dir", server.data_dir, *words)
    server.start()
    client = KazooClient(server.hosts, timeout=5)
    client.start()
    return client


def same_numbers(text):
    """Without times, zxids, sizes and the like, which no page can know."""
    return re.sub(r"0x[0-9a-f]+|[0-9][0-9.:-]*", "N", text).rstrip()


def test_the_page_tells_the_truth(backed, folder):
    source = backed()
    (folder / "bin").mkdir()
    (folder / "bin" / "falconer").symlink_to(servers.BINARY)
    path = f"{folder}/bin:{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "FALCONER_SERVER": source.server.hosts, "FALCONER_HTTP": source.url}
    shown = list(examples("docs/operating/back-up-and-restore.md"))
    assert len(shown) > 8
    for line, expected in shown:
        done = subprocess.run(line, shell=True, cwd=folder, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=30)
        assert same_numbers(done.stdout) == same_numbers(expected), line


def test_a_backup_is_one_moment_while_clients_write(backed, make_server, folder):
    source = backed()
    client = source.client()
    client.create("/one")
    client.create("/two")
    client.create("/secret", b"s", acl=[make_digest_acl("ann", "a", all=True)])
    for created in [client.create_async(f"/filler-{number}", b"x" * 500) for number in range(2000)]:
        created.get()
    stop = threading.Event()

    def write():
        number = 0
        while not stop.is_set():
            number += 1
            with client.transaction() as both:
                both.set_data("/one", str(number).encode())
                both.set_data("/two", str(number).encode())

    writer = threading.Thread(target=write)
    writer.start()
    try:
        said = source.run("backup", folder / "b")
        assert "verified" in said and "2007 nodes" in said, said
        assert (folder / "b").stat().st_mode & 0o777 == 0o600
        assert "already exists" in source.run("backup", folder / "b", code=1)
        assert json.loads(source.run("backup", folder / "b", "--overwrite", "--json"))["file"] == str(folder / "b")
    finally:
        stop.set()
        writer.join()
    assert "ok  " in run("verify", folder / "b")
    assert json.loads(run("verify", folder / "b", "--json"))["nodes"] == 2007
    assert "--everything" in run("restore", folder / "b", code=2)
    found = restored(make_server, folder / "b")
    assert found.get("/one")[0] == found.get("/two")[0] != b""
    assert len(found.get_children("/")) == 2004
    # What a list protects stays protected.
    with pytest.raises(NoAuthError):
        found.get("/secret")
    found.add_auth("digest", "ann:a")
    assert found.get("/secret")[0] == b"s"
    # What was there can be changed, and clients that know later zxids are served.
    found.set("/one", b"new")
    found.stop()


def test_who_may_not(backed, folder):
    source = backed({"DigestAuthenticationProvider.superDigest": "super:" + digest("super:s")})

    def status(path, header=None):
        request = urllib.request.Request(source.url + path, headers={"Authorization": header} if header else {})
        try:
            with urllib.request.urlopen(request, timeout=10) as answer:
                return answer.status, answer.read()
        except urllib.error.HTTPError as error:
            return error.code, error.read()

    for path in ("/backup", "/backup/past", "/backup/changes?after=0-0", "/commands/snapshot"):
        assert status(path)[0] == 401
        assert status(path, "digest super:s")[0] == 200
        assert status(path, "Bearer " + (source.server.data_dir / "token").read_text())[0] == 200
    for wrong in ("digest eve:e", "digest super:x", "Bearer " + "0" * 64):
        assert status("/backup", wrong)[0] == 401, wrong
    # Whom the list of / names with everything is trusted with everything.
    client = source.client(auth_data=[("digest", "super:s")])
    client.set_acls("/", [make_acl("world", "anyone", all=True), make_digest_acl("ann", "a", all=True), make_digest_acl("bob", "b", read=True)])
    assert (status("/backup", "digest ann:a")[0], status("/backup", "digest bob:b")[0]) == (200, 401)
    assert "no operator rights" in source.run("backup", folder / "b", "--auth", "digest:bob:b", code=1)
    (source.server.data_dir / "token").unlink()
    said = source.run("backup", folder / "b", code=1)
    assert "--auth" in said and "--token-file" in said
    assert os.listdir(folder) == []


def digest(credentials):
    return base64.b64encode(hashlib.sha1(credentials.encode()).digest()).decode()


def test_damage_is_refused_by_name(backed, folder):
    source = backed()
    client = source.client()
    for number in range(200):
        client.create(f"/n{number}", b"x" * 1000)
    source.run("backup", folder / "b")
    whole = (folder / "b").read_bytes()
    for what, bytes_ in {
        "flipped": whole[:100_000] + bytes([whole[100_000] ^ 1]) + whole[100_001:],
        "cut": whole[:-1],
        "head": b"x" + whole[1:],
        "empty": b"",
    }.items():
        (folder / what).write_bytes(bytes_)
        assert str(folder / what) in run("verify", folder / what, code=3)
        assert str(folder / what) in run("restore", folder / what, "--data-dir", folder / "data", code=3)
        assert not (folder / "data").exists()


@pytest.mark.time_limit(120)
def test_kill_9_leaves_nothing_that_looks_whole(backed, make_server, folder):
    source = backed()
    client = source.client()
    for _ in range(30):
        with client.transaction() as many:
            for number in range(1000):
                many.create(f"/n{number:04}-", b"x" * 800, sequence=True)
    for pause in (0.01, 0.05, 0.1, 0.2):
        taking = subprocess.Popen([str(servers.BINARY), "backup", str(folder / "b"), "--http", source.url], stdout=subprocess.DEVNULL)
        time.sleep(pause)
        taking.kill()
        taking.wait()
        if (folder / "b").exists():
            run("verify", folder / "b")
            (folder / "b").unlink()
    source.run("backup", folder / "b")
    for pause in (0.02, 0.1, 0.2, 0.4):
        server = make_server(None)
        making = subprocess.Popen([str(servers.BINARY), "restore", str(folder / "b"), "--data-dir", str(server.data_dir)], stdout=subprocess.DEVNULL)
        time.sleep(pause)
        making.kill()
        making.wait()
        if not (server.data_dir / "superblock").exists():
            run("restore", folder / "b", "--data-dir", server.data_dir)
        server.start()
        client = KazooClient(server.hosts, timeout=5)
        client.start()
        assert len(client.get_children("/")) == 30_001
        client.stop()
        server.remove()


def test_followed_to_any_moment(backed, make_server, folder):
    source = backed()
    client = source.client()
    client.create("/app", b"0")
    follow = [str(servers.BINARY), "backup", "--follow", str(folder / "f"), "--http", source.url]

    def follower():
        return subprocess.Popen(follow, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def wait_until_saved(data):
        deadline = time.monotonic() + 20
        while data not in b"".join(path.read_bytes() for path in (folder / "f").glob("*.changes")):
            assert time.monotonic() < deadline
            time.sleep(0.05)

    first = follower()
    while not list(folder.glob("f/*.changes")):
        time.sleep(0.05)
    zxids = []
    for number in range(1, 30):
        zxids.append((client.set("/app", b"value-%d" % number).last_modified_transaction_id, number))
    wait_until_saved(b"value-29")
    first.kill()
    first.wait()
    # What was written only in part is fetched again.
    newest = max(folder.glob("f/*.changes"))
    newest.write_bytes(newest.read_bytes()[:-100])
    for number in range(30, 40):
        zxids.append((client.set("/app", b"value-%d" % number).last_modified_transaction_id, number))
    second = follower()
    wait_until_saved(b"value-39")
    assert "another process" in source.run("backup", "--follow", folder / "f", code=1)
    # The server is away for a while.
    source.server.kill()
    time.sleep(1.5)
    source.server.start()
    client.set("/app", b"value-40")
    wait_until_saved(b"value-40")
    second.send_signal(signal.SIGTERM)
    assert second.wait(10) == 0, second.stdout.read()
    assert "restorable from" in run("verify", folder / "f")
    for zxid, number in zxids[:: len(zxids) // 3]:
        found = restored(make_server, folder / "f", "--at", hex(zxid))
        assert found.get("/app")[0] == b"value-%d" % number
        found.stop()
    lines = [json.loads(line) for line in run("history", "/app", "--from", folder / "f", "--json").splitlines()]
    assert [line["new"] for line in lines if line["change"] == "set"] == [{"data": f"value-{number}"} for number in range(1, 41)]
    # Damage has a name.
    (folder / "f" / "x").write_bytes(b"")
    whole = newest.read_bytes()
    newest.write_bytes(whole[:5000] + bytes([whole[5000] ^ 1]) + whole[5001:])
    assert str(newest) in run("verify", folder / "f", code=3)


def test_a_subtree_of_a_running_server_becomes_what_it_was(backed, folder):
    source = backed()
    client = source.client()
    client.create("/app/a/deep", b"1", makepath=True)
    client.create("/app/b", b"2", acl=[make_digest_acl("ann", "a", all=True), make_acl("world", "anyone", all=True)])
    client.create("/other", b"3")
    source.run("backup", folder / "b")
    client.delete("/app/a", recursive=True)
    client.set("/app/b", b"changed")
    client.set_acls("/app/b", [make_acl("world", "anyone", all=True)])
    client.create("/app/new/x", makepath=True)
    client.set("/other", b"stays")
    restore = ("restore", folder / "b", "--path", "/app", "--server", source.server.hosts)
    shown = run(*restore, "--dry-run")
    assert shown.splitlines() == ["- /app/new/x", "- /app/new", "+ /app/a", "+ /app/a/deep", "~ /app/b", "a /app/b"]
    assert json.loads(run(*restore, "--dry-run", "--json").splitlines()[0]) == {"change": "delete", "path": "/app/new/x"}
    assert "--yes" in run(*restore, code=2)
    assert client.exists("/app/new")
    assert run(*restore, "--yes") == "/app: 2 created, 1 set, 2 deleted, 1 with a changed ACL\n"
    assert (client.get("/app/a/deep")[0], client.get("/app/b")[0], client.get("/other")[0]) == (b"1", b"2", b"stays")
    assert not client.exists("/app/new") and len(client.get_acls("/app/b")[0]) == 2
    assert run(*restore, "--yes") == "/app already matches the backup\n"
    assert json.loads(run(*restore, "--yes", "--json")) == {"path": "/app", "created": 0, "set": 0, "deleted": 0, "acl_set": 0}


def test_what_was_changed_by_whom(backed):
    source = backed()
    client = source.client()
    client.create("/app/db", b"one", makepath=True)
    client.set("/app/db", b"two")
    session = f"0x{client.client_id[0]:x}"
    client.create("/app/here", b"", ephemeral=True)
    client.stop()
    # It does not wait for what the end of its session does.
    other = source.client()
    eventually(lambda: not other.exists("/app/here"))
    lines = [json.loads(line) for line in source.run("history", "/app", "--json").splitlines()]
    assert [(line["change"], line["path"]) for line in lines] == [
        ("created", "/app"),
        ("created", "/app/db"),
        ("set", "/app/db"),
        ("created, ephemeral", "/app/here"),
        ("session ended", "/app/here"),
    ]
    assert all(line["session"] == session and line["client"] == "127.0.0.1" for line in lines)
    assert (lines[2]["old"], lines[2]["new"]) == ({"data": "one"}, {"data": "two"})
    ann = source.client(auth_data=[("digest", "ann:secret")])
    ann.set_acls("/app/db", [make_acl("world", "anyone", read=True), make_digest_acl("bob", "b", all=True)])
    last = json.loads(source.run("history", "/app/db", "--json").splitlines()[-1])
    assert (last["client"], last["old"]) == ("digest:ann@127.0.0.1", {"acl": "world:anyone:cdrwa"})
    assert last["new"]["acl"].startswith("world:anyone:r,digest:bob:")
    changed = source.run("diff", "/app", "--since", lines[1]["zxid"], "--until", lines[2]["zxid"])
    assert changed == "/app/db  set\n  - one\n  + two\n"
    for since, until in [("5s", "20s"), (lines[2]["zxid"], lines[1]["zxid"]), (lines[2]["zxid"], "1h")]:
        assert "--until is earlier" in source.run("diff", "/app", "--since", since, "--until", until, code=2)


def test_a_snapshot_for_zookeeper(backed, folder):
    source = backed()
    client = source.client()
    client.create("/app/db", b"one", makepath=True)
    token = (source.server.data_dir / "token").read_text()
    request = urllib.request.Request(f"{source.url}/commands/snapshot?streaming=true", headers={"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(request, timeout=10) as answer:
        body = answer.read()
        assert int(answer.headers["snapshot_size"]) == len(body)
        zxid = int(answer.headers["last_zxid"], 16)
    (folder / "version-2").mkdir()
    (folder / "version-2" / f"snapshot.{zxid:x}").write_bytes(body)
    run("import", "--from", folder, "--data-dir", folder / "new", "--accept-doubts")


def ensemble_for_operators():
    """Three servers that are not started yet, and where they answer to operators."""
    ensemble = servers.Ensemble(3, SETTINGS)
    urls = []
    for server in ensemble.servers:
        port = servers.free_port()
        urls.append(f"http://127.0.0.1:{port}")
        server.settings = {**server.settings, "admin.serverPort": port}
    return ensemble, urls


def catch_up(server):
    """A backup holds what its server has applied. Opening a session is a write, so it waits for all earlier ones."""
    open_session(server.port).ok(CLOSE_SESSION)


@pytest.mark.time_limit(120)
def test_everything_in_a_running_ensemble_goes_back_in_one_step(folder):
    ensemble, urls = ensemble_for_operators()
    try:
        ensemble.start()
        client = KazooClient(ensemble.hosts, timeout=10)
        client.start()
        client.create("/app/db", b"saved" * 100_000, makepath=True)
        for number in range(500):
            client.create(f"/app/{number}", b"x" * 1000)
        client.create("/lock", ephemeral=True)
        before = client.get("/app/db")
        catch_up(ensemble.servers[0])
        run("backup", folder / "b", "--http", urls[0])
        client.set("/app/db", b"later")
        client.delete("/app", recursive=True)
        client.create("/new")
        servers_now, session = client.get("/zookeeper/config")[0], client.client_id[0]
        restore = ("restore", folder / "b", "--everything")
        assert "every session ends" in run(*restore, "--dry-run", "--http", urls[0])
        assert "--yes" in run(*restore, "--http", urls[0], code=2)
        # Any server will do, with a token of its own.
        token = ensemble.servers[1].data_dir / "token"
        assert "no operator rights" in run(*restore, "--yes", "--http", urls[2], "--token-file", token, code=1)
        run(*restore, "--yes", "--http", urls[1])
        eventually(lambda: "/new  deleted by a backup" in run("history", "/new", "--http", urls[0]))
        eventually(lambda: client.connected and client.client_id[0] != session)
        assert client.get("/app/db") == before and len(client.get_children("/app")) == 501
        assert sorted(client.get_children("/")) == ["app", "zookeeper"]
        assert client.get("/zookeeper/config")[0] == servers_now
        client.set("/app/db", b"goes on")
        # Each of them has it, also after a start from its log.
        for server in ensemble.servers:
            server.kill()
            server.start()
            alone = KazooClient(server.hosts, timeout=10)
            alone.start(timeout=30)
            alone.sync("/")
            assert alone.get("/app/db")[0] == b"goes on" and len(alone.get_children("/app")) == 501
            alone.stop()
        client.stop()
    finally:
        ensemble.remove()


def test_a_snapshot_of_zookeepers_takes_the_place_of_everything(backed):
    source = backed()
    client = source.client()
    client.create("/app/db", b"one", makepath=True)
    client.create("/app/held", ephemeral=True)
    headers = {"Authorization": f"Bearer {(source.server.data_dir / 'token').read_text()}", "Content-Type": "application/octet-stream"}

    def ask(command, **more):
        return urllib.request.urlopen(urllib.request.Request(f"{source.url}/commands/{command}", **more), timeout=20)

    body = ask("snapshot", headers=headers).read()
    client.set("/app/db", b"two")
    session = client.client_id[0]
    with pytest.raises(urllib.error.HTTPError) as refused:
        ask("restore", headers={**headers, "Authorization": "Bearer x"}, data=body)
    assert refused.value.code == 401
    with pytest.raises(urllib.error.HTTPError) as refused:
        ask("restore", headers=headers, data=body[:-5])
    assert refused.value.code == 400 and "error" in json.loads(refused.value.read())
    assert client.get("/app/db")[0] == b"two"
    answer = json.loads(ask("restore", headers=headers, data=body).read())
    assert answer["error"] is None and int(answer["last_zxid"], 16) > 0
    eventually(lambda: client.connected and client.client_id[0] != session)
    assert client.get("/app/db")[0] == b"one" and client.get_children("/app") == ["db"]


@pytest.mark.time_limit(120)
def test_an_ensemble_begins_again_with_a_backup(folder):
    ensemble, urls = ensemble_for_operators()
    try:
        ensemble.start()
        client = KazooClient(ensemble.hosts, timeout=10)
        client.start()
        client.create("/app", b"saved")
        nobody = f"http://127.0.0.1:{servers.free_port()}"
        catch_up(ensemble.servers[0])
        run("backup", folder / "b", "--http", ",".join([nobody, *urls]))
        client.set("/app", b"later")
        for server in ensemble.servers:
            server.kill()
        for server in ensemble.servers:
            server.data_dir.rename(server.home / "old")
            server.data_dir.mkdir()
            shutil.copy(server.home / "old" / "myid", server.data_dir)
            run("restore", folder / "b", server.config or server.write_config(server.settings), "--every-server")
        ensemble.start()
        # The client comes back with its session, though it has seen later transactions than the backup holds.
        eventually(lambda: client.connected and client.get("/app")[0] == b"saved")
        ensemble.leader().kill()
        ensemble.leader()
        eventually(lambda: client.connected)
        client.stop()
    finally:
        ensemble.remove()
