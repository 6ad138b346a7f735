"""Operator rights come from the configuration, or from a root ACL that an operator set or that the data already had.

The upgrade tests need release 0.1.0, which `.ci/long upgrade` builds.
"""

import subprocess
import urllib.error
import urllib.request
from pathlib import Path

import prerequisites
import pytest
import servers
import tiers
import wire
from kazoo.exceptions import NoAuthError
from kazoo.security import make_acl, make_digest_acl, make_digest_acl_credential
from sessions import end, kazoo_client

pytestmark = [pytest.mark.falconer_only("ZooKeeper has no operator rights"), pytest.mark.time_limit(120)]

PREVIOUS = prerequisites.release_binary("0.1.0")
needs_previous = pytest.mark.needs("release-0.1.0")

SETTINGS = {**servers.QUICK, "DigestAuthenticationProvider.superDigest": make_digest_acl_credential("super", "pw")}
WORLD = make_acl("world", "anyone", all=True)
ANN, EVE = (make_digest_acl(user, "pw", all=True) for user in ("ann", "eve"))
REPLACE = 2002
NO_AUTH, BAD_ARGUMENTS = -102, -8


@pytest.fixture
def login():
    """Returns a function that opens a kazoo client for a user, or an anonymous one."""
    clients = []

    def connect(server, user=None):
        clients.append(kazoo_client(server, auth_data=[("digest", f"{user}:pw")] if user else None))
        return clients[-1]

    yield connect
    for client in clients:
        end(client)


@pytest.fixture
def new_server(make_server):
    return lambda **settings: make_server({**SETTINGS, "admin.serverPort": servers.free_port(), **settings})


def url(server):
    return f"http://127.0.0.1:{server.settings['admin.serverPort']}"


def http(server, path, user=None, body=None):
    """Returns the status and the body. The status is 0 if the port is not open yet."""
    request = urllib.request.Request(url(server) + path, body, {"Authorization": f"digest {user}:pw"} if user else {})
    try:
        with urllib.request.urlopen(request, timeout=20) as response:
            return response.status, response.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()
    except urllib.error.URLError:
        return 0, b""


def falconer(*words):
    return subprocess.run([servers.BINARY, *map(str, words)], capture_output=True, text=True, timeout=60, check=False)


def replace_tree(server, user):
    """Requests a tree replacement without uploading a tree, which is BAD_ARGUMENTS for an operator."""
    session = wire.open_session(server.port)
    session.auth("digest", f"{user}:pw".encode())
    code = session.code(REPLACE)
    session.close()
    return code


def operators(server):
    """Returns the users that have operator rights, after checking that the client port and the admin port agree."""
    wire.eventually(lambda: http(server, "/readyz")[0] == 200, within_s=30)
    outcomes = {user: (replace_tree(server, user), http(server, "/backup", user)[0]) for user in ("ann", "eve")}
    assert set(outcomes.values()) <= {(BAD_ARGUMENTS, 200), (NO_AUTH, 401)}, outcomes
    return [user for user, (_, status) in outcomes.items() if status == 200]


def appoint_ann_and_let_eve_add_herself(server, login):
    login(server, "super").set_acls("/", [WORLD, ANN])
    login(server, "eve").set_acls("/", [WORLD, ANN, EVE])


@pytest.mark.parametrize("skip_acl", ["no", "yes"])
def test_a_client_cannot_make_itself_an_operator(new_server, login, skip_acl):
    server = new_server(skipACL=skip_acl).start()
    login(server, "ann").create("/secret", b"hunter2", acl=[ANN])
    eve = login(server, "eve")
    for acl in ([WORLD, EVE], [make_acl("auth", "", all=True)], [EVE, make_acl("ip", "127.0.0.1", all=True)]):
        eve.set_acls("/", acl)
        assert operators(server) == []
    for path in ("/backup/past", "/backup/changes?after=0-0", "/commands/snapshot", "/api/identity"):
        assert http(server, path, "eve")[0] == 401, path
    for path in ("/commands/restore", "/commands/shed_connections", "/api/node?path=/new"):
        assert http(server, path, "eve", b"{}")[0] == 401, path
    history = falconer("history", "/secret", "--http", url(server), "--auth", "digest:eve:pw")
    assert history.returncode == 1 and "hunter2" not in history.stdout
    assert "grant no operator rights" in server.log()


def test_set_acl_on_the_root_behaves_as_in_zookeeper(new_server, login):
    server = new_server().start()
    eve, anonymous = login(server, "eve"), login(server)
    acl = [EVE, make_acl("world", "anyone", read=True)]
    assert eve.set_acls("/", acl, version=0).aversion == 1
    assert eve.get_acls("/")[0] == acl
    assert [(entry.perms, entry.id.id) for entry in anonymous.get_acls("/")[0]] == [(31, "eve:x"), (1, "anyone")]
    with pytest.raises(NoAuthError):
        anonymous.create("/a")
    with pytest.raises(NoAuthError):
        anonymous.set_acls("/", [WORLD])
    eve.create("/a")
    eve.delete("/a")
    eve.set("/", b"x")
    eve.set_acls("/", eve.get_acls("/")[0], version=1)
    assert operators(server) == []


def test_an_operator_grants_and_revokes_rights(new_server, login):
    server = new_server().start()
    appoint_ann_and_let_eve_add_herself(server, login)
    assert operators(server) == ["ann"]
    login(server, "ann").set_acls("/", [WORLD, EVE])
    assert operators(server) == ["eve"]
    login(server, "ann").set_acls("/", [WORLD, ANN, EVE])
    assert operators(server) == ["eve"]


def test_rights_survive_restarts_snapshots_backups_and_restores(new_server, login, tmp_path):
    server = new_server(snapCount=10).start()
    appoint_ann_and_let_eve_add_herself(server, login)
    client = login(server)
    for _ in range(100):
        client.set("/", b"x")
    wire.eventually(lambda: list(server.data_dir.glob("snap*")))
    server.kill()
    assert operators(server.start()) == ["ann"]

    assert falconer("backup", tmp_path / "backup", "--http", url(server), "--auth", "digest:ann:pw").returncode == 0
    restored = new_server()
    assert falconer("restore", tmp_path / "backup", "--data-dir", restored.data_dir).returncode == 0
    assert operators(restored.start()) == ["ann"]

    running = new_server().start()
    assert operators(running) == []
    in_zookeeper_format = http(server, "/commands/snapshot", "ann")[1]
    assert http(running, "/commands/restore", "super", in_zookeeper_format)[0] == 200
    assert operators(running) == ["ann"]
    assert login(running).get_acls("/")[0] == [WORLD, ANN, EVE]


@pytest.mark.needs("zookeeper")
def test_an_imported_root_acl_grants_rights(make_server, new_server, login):
    zookeeper = make_server(apache=True).start()
    login(zookeeper).set_acls("/", [WORLD, ANN])
    zookeeper.kill()
    server = new_server()
    imported = falconer("import", "--from", zookeeper.data_dir, "--data-dir", server.data_dir)
    assert imported.returncode == 0, imported.stderr
    login(server.start(), "eve").set_acls("/", [WORLD, ANN, EVE])
    assert operators(server) == ["ann"]


def spawn_previous(server):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(servers, "BINARY", Path(PREVIOUS))
        server.spawn()


@needs_previous
@tiers.UPGRADE
def test_the_root_acl_of_the_previous_release_grants_rights(new_server, login):
    server = new_server()
    spawn_previous(server)
    wire.eventually(server.serves, within_s=30)
    login(server).set_acls("/", [WORLD, ANN])
    server.terminate()
    login(server.start(), "eve").set_acls("/", [WORLD, ANN, EVE])
    assert operators(server) == ["ann"]


def test_all_servers_of_an_ensemble_decide_alike(login):
    ensemble = servers.Ensemble(3, SETTINGS)
    try:
        for server in ensemble.servers:
            server.settings["admin.serverPort"] = servers.free_port()
        ensemble.start()
        appoint_ann_and_let_eve_add_herself(ensemble.servers[0], login)
        assert [operators(server) for server in ensemble.servers] == [["ann"]] * 3
        ensemble.leader().kill()
        ensemble.leader()
        survivors = [server for server in ensemble.servers if server.alive()]
        assert [operators(server) for server in survivors] == [["ann"]] * 2
        wire.eventually(lambda: len({servers.four_letters(server.port, b"hash").splitlines()[0] for server in survivors}) == 1)
    finally:
        ensemble.remove()
