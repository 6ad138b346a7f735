"""Who clients are and must be: names of certificates and SASL users in access control lists, super users, required schemes with
ZooKeeper's error codes. With kazoo, with Apache's Java client, and byte by byte. Falconer only: the settings are given in its
zoo.cfg, which ZooKeeper takes from the JVM's command line.
"""

import contextlib
import queue
import subprocess
import urllib.error
import urllib.request

import pytest
import servers
import wire
from conftest import QUICK
from kazoo.client import KazooClient
from kazoo.exceptions import AuthFailedError, ConnectionClosedError, NoAuthError
from kazoo.handlers.threading import KazooTimeoutError
from kazoo.security import ACL, Id
from test_tls import CONNECT_LIMIT_S, FILES, kazoo, tls_settings

pytestmark = pytest.mark.falconer_only("ZooKeeper takes these settings from the JVM's command line")
ALICE = "CN=alice,OU=Ops,O=Falconer,ST=Some\\, State,C=DE"
USERS = """
Server {
    org.apache.zookeeper.server.auth.DigestLoginModule required
    user_bob="bobsecret"
    user_zoe="geheim"
    user_super="secret of super";
};
"""
REQUIRED, FAILED = -124, -115


def sasl_settings(server, **more):
    """A file of users beside the server's zoo.cfg, and the settings that name it."""
    users = server.home / "jaas.conf"
    users.write_text(USERS)
    users.chmod(0o600)
    server.settings = {**server.settings, "java.security.auth.login.config": users, **more}
    return server


@pytest.fixture(scope="module")
def server():
    """Certificates and SASL on one server, nothing required."""
    found = sasl_settings(servers.Server(settings=tls_settings(X509AuthenticationProvider__superUser="CN=server,O=Falconer", superUser="zoe")))
    found.secure = found.settings["secureClientPort"]
    yield found.start()
    found.remove()


def started(client):
    client.start(timeout=CONNECT_LIMIT_S)
    return client


@contextlib.contextmanager
def authentication_fails(caplog):
    """kazoo authenticates after it has reported the connection, so the error depends on how far the caller has got by then."""
    with caplog.at_level("WARNING", "kazoo"), pytest.raises((AuthFailedError, ConnectionClosedError, KazooTimeoutError)):
        yield
    assert "AUTH_FAILED" in caplog.text


def stopped(*clients):
    for client in clients:
        client.stop()
        client.close()


def by_sasl(port, user="bob", password="bobsecret"):
    options = {"mechanism": "DIGEST-MD5", "username": user, "password": password}
    return KazooClient(hosts=f"127.0.0.1:{port}", timeout=10, sasl_options=options)


def test_certificates_in_lists(server):
    alice, nobody, admin = started(kazoo(server.secure)), started(KazooClient(hosts=server.hosts)), started(kazoo(server.secure, "server"))
    alice.create("/x509", b"hers", acl=[ACL(31, Id("x509", ALICE))])
    alice.create("/x509-auth", b"hers", acl=[ACL(31, Id("auth", ""))])
    assert alice.get_acls("/x509-auth")[0] == [ACL(31, Id("x509", ALICE))]
    assert alice.get("/x509")[0] == b"hers"
    with pytest.raises(NoAuthError):
        nobody.get("/x509")
    assert admin.get("/x509")[0] == b"hers"
    stopped(alice, nobody, admin)


def test_sasl_users_in_lists(server):
    bob, nobody, zoe = started(by_sasl(server.port)), started(KazooClient(hosts=server.hosts)), started(by_sasl(server.port, "zoe", "geheim"))
    root = started(by_sasl(server.port, "super", "secret of super"))
    bob.create("/sasl", b"his", acl=[ACL(31, Id("sasl", "bob"))])
    bob.create("/sasl-auth", b"his", acl=[ACL(31, Id("auth", ""))])
    assert bob.get_acls("/sasl-auth")[0] == [ACL(31, Id("sasl", "bob"))]
    with pytest.raises(NoAuthError):
        nobody.get("/sasl")
    # One is a super user of the server, the other matches every entry with this scheme.
    assert zoe.get("/sasl")[0] == root.get("/sasl")[0] == b"his"
    stopped(bob, nobody, zoe, root)


def test_a_wrong_password_ends_the_client(server, caplog):
    client = by_sasl(server.port, password="guessed")
    with authentication_fails(caplog):
        started(client).get("/")
    stopped(client)
    assert "bobsecret" not in server.log() and "guessed" not in server.log()


def sasl(connection, token):
    """One step: the reply, and its token. There is one behind an error, too."""
    connection.send(wire.SASL, wire.buffer(token))
    reply = connection.receive_reply()
    found = reply.body.buffer()
    reply.body.end()
    return reply, found


def test_sasl_byte_by_byte(server):
    connection = wire.open_session(server.port)
    first, challenge = sasl(connection, b"")
    assert (first.xid, first.zxid, first.err) == (1, 0, 0)
    assert challenge.startswith(b'realm="zk-sasl-md5",nonce="') and challenge.endswith(b'",charset=utf-8,algorithm=md5-sess')
    # Another challenge, another nonce.
    assert sasl(connection, b"")[1] != challenge
    refused, nothing = sasl(connection, b'username="bob"')
    assert (refused.xid, refused.zxid, refused.err, nothing) == (3, 0, FAILED, None)
    assert connection.is_closed()


@pytest.mark.parametrize(
    "required",
    [{"sessionRequireClientSASLAuth": "true"}, {"enforce.auth.enabled": "true", "enforce.auth.schemes": "sasl,digest"}],
    ids=["session", "schemes"],
)
def test_nobody_is_served_without(make_server, required):
    http = servers.free_port()
    server = sasl_settings(make_server({**QUICK, "admin.enableServer": "true", "admin.serverPort": http}), **required).start()
    with pytest.raises(urllib.error.HTTPError) as refused:
        urllib.request.urlopen(f"http://127.0.0.1:{http}/api/node?path=/", timeout=10)
    assert refused.value.code == 401
    for op, record in [(wire.EXISTS, wire.path_watch("/", False)), (wire.CREATE, wire.create_record("/x")), (wire.PING, b"")]:
        connection = wire.open_session(server.port)
        refused = connection.call(op, record, xid=7)
        assert (refused.xid, refused.zxid, refused.err) == (7, 0, REQUIRED)
        assert connection.is_closed()
    bob = started(by_sasl(server.port))
    bob.create("/served")
    stopped(bob)
    if "enforce.auth.schemes" in required:
        connection = wire.open_session(server.port)
        assert connection.auth("digest", b"ann:x").err == 0
        assert connection.exists("/served")
        connection.close()
    # Failing at what is required has the same code.
    connection = wire.open_session(server.port)
    sasl(connection, b"")
    assert sasl(connection, b"x=y")[0].err == REQUIRED


def test_who_fails_may_be_kept(make_server):
    server = sasl_settings(make_server(QUICK), allowSaslFailedClients="true").start()
    connection = wire.open_session(server.port)
    kept, nothing = sasl(connection, b"x=y")
    assert (kept.err, nothing) == (0, None)
    connection.create("/still-here")
    connection.close()


def test_clients_of_another_ensemble_are_turned_away(make_server):
    server = make_server({**QUICK, "ensembleAuthName": "here, also here"}).start()
    own, lost = started(KazooClient(hosts=server.hosts)), started(KazooClient(hosts=server.hosts))
    states = queue.SimpleQueue()
    lost.add_listener(states.put)
    assert own.add_auth("ensemble", "also here") and own.exists("/")
    lost.add_auth_async("ensemble", "there")
    # No error, which would end it: it is to try its other servers.
    assert states.get(timeout=CONNECT_LIMIT_S) == "SUSPENDED"
    stopped(own, lost)


@pytest.mark.time_limit(150)
@pytest.mark.needs("jdk")
def test_java(server):
    """Apache's client with a login configuration of its own."""
    from test_java import class_path

    login = server.home / "client.conf"
    module = "org.apache.zookeeper.server.auth.DigestLoginModule"
    login.write_text(f'Client {{ {module} required username="bob" password="bobsecret"; }};\n')
    flags = [f"-Djava.security.auth.login.config={login}", "-Dzookeeper.fips-mode=false"]
    main = ["java", *flags, "-cp", class_path(), "org.apache.zookeeper.ZooKeeperMain", "-server", f"localhost:{server.port}"]
    ran = subprocess.run([*main, "create", "/java-sasl", "x", "auth::cdrwa"], capture_output=True, text=True, timeout=100)
    assert ran.returncode == 0 and "Created /java-sasl" in ran.stdout + ran.stderr, ran.stdout + ran.stderr
    bob = started(by_sasl(server.port))
    assert bob.get_acls("/java-sasl")[0] == [ACL(31, Id("sasl", "bob"))]
    stopped(bob)


@pytest.mark.time_limit(90)
@pytest.mark.needs("zookeeper")
def test_lists_made_on_zookeeper_mean_the_same(make_server):
    """Both servers have the same certificates and users, and the data directory goes from one to the other."""
    java = ["-Dzookeeper.authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider", "-Dzookeeper.fips-mode=false"]
    settings = tls_settings(serverCnxnFactory="org.apache.zookeeper.server.NettyServerCnxnFactory")
    old = sasl_settings(make_server(settings, apache=True))
    old.java_options = [*java, f"-Djava.security.auth.login.config={old.home / 'jaas.conf'}"]
    old.start()
    alice, bob = started(kazoo(old.settings["secureClientPort"])), started(by_sasl(old.port))
    alice.create("/hers", b"x", acl=[ACL(31, Id("auth", ""))])
    bob.create("/his", b"x", acl=[ACL(31, Id("auth", ""))])
    lists = [alice.get_acls("/hers")[0], bob.get_acls("/his")[0]]
    assert lists == [[ACL(31, Id("x509", ALICE))], [ACL(31, Id("sasl", "bob"))]]
    stopped(alice, bob)
    old.kill()

    new = sasl_settings(make_server(tls_settings()))
    imported = [servers.BINARY, "import", "--from", old.data_dir, "--data-dir", new.data_dir]
    subprocess.run(imported, check=True, timeout=30)
    new.start()
    alice, bob = started(kazoo(new.settings["secureClientPort"])), started(by_sasl(new.port))
    assert [alice.get_acls("/hers")[0], bob.get_acls("/his")[0]] == lists
    assert (alice.get("/hers")[0], bob.get("/his")[0]) == (b"x", b"x")
    for who, path in [(alice, "/his"), (bob, "/hers")]:
        with pytest.raises(NoAuthError):
            who.get(path)
    stopped(alice, bob)
