"""SASL with Kerberos (GSSAPI) against a real key distribution center: kazoo, Apache's Java client and single tokens; what names
in access control lists become of principals. True for ZooKeeper, too.
"""

import base64
import os
import subprocess

import kdc
import pytest
import servers
import wire
from conftest import QUICK
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError
from kazoo.security import ACL, Id
from namespaces import unshare
from test_auth import FAILED, REQUIRED, authentication_fails, by_sasl, sasl, started, stopped
from test_secured_clients import c_client, needs_c

pytestmark = pytest.mark.needs("kerberos")
ALICE = f"alice@{kdc.REALM}"
SERVICE = "zookeeper/localhost"
NO_AUTH = -102
LOGIN = """
Server {{
    {users}
    com.sun.security.auth.module.Krb5LoginModule required
    useKeyTab=true keyTab="{keytab}" storeKey=true useTicketCache=false principal="{principal}";
}};
"""
BOB = 'org.apache.zookeeper.server.auth.DigestLoginModule required user_bob="bobsecret";'


@pytest.fixture(scope="module")
def realm():
    """Everything that this process starts belongs to it, and clients of this process, too."""
    found = kdc.Realm()
    with pytest.MonkeyPatch.context() as patch:
        for name in ("KRB5_CONFIG", "KRB5RCACHEDIR"):
            patch.setenv(name, found.environment[name])
        found.service = found.keytab(SERVICE)
        found.users = {name: found.log_in(name) for name in ("alice", "hbase/h1", "other")}
        yield found
    found.remove()


def with_kerberos(server, realm, users="", **more):
    """A login configuration beside the server, and the settings that name it: ZooKeeper has them as properties of its machine."""
    login = server.home / "jaas.conf"
    login.write_text(LOGIN.format(users=users, keytab=realm.service, principal=f"{SERVICE}@{kdc.REALM}"))
    login.chmod(0o600)
    if server.apache:
        properties = {"java.security.auth.login.config": login, "java.security.krb5.conf": realm.configuration}
        properties |= {f"zookeeper.{key}": value for key, value in more.items()}
        server.java_options += [f"-D{key}={value}" for key, value in properties.items()]
        server.settings = {**server.settings, "authProvider.1": "org.apache.zookeeper.server.auth.SASLAuthenticationProvider"}
    else:
        server.settings = {**server.settings, "java.security.auth.login.config": login, **more}
    return server


@pytest.fixture(scope="module")
def server(realm):
    found = with_kerberos(servers.Server(settings=QUICK), realm)
    yield found.start()
    found.remove()


@pytest.fixture
def log_in(realm, monkeypatch):
    """A function that makes a client of kazoo for one of the realm's users."""
    opened = []

    def start(server, user="alice"):
        monkeypatch.setenv("KRB5CCNAME", realm.users[user]["KRB5CCNAME"])
        opened.append(KazooClient(hosts=f"localhost:{server.port}", timeout=10, sasl_options={"mechanism": "GSSAPI"}))
        # It says that it is connected before it authenticates.
        started(opened[-1]).exists("/")
        return opened[-1]

    yield start
    stopped(*opened)


def own_entry(client, path="/own"):
    """Whom a list with `auth` means."""
    client.create(path, acl=[ACL(31, Id("auth", ""))])
    entries = client.get_acls(path)[0]
    client.delete(path)
    return [entry.id.id for entry in entries]


def test_users_in_lists(server, log_in):
    alice, other = log_in(server), log_in(server, "other")
    nobody = started(KazooClient(hosts=server.hosts))
    alice.create("/hers", b"x", acl=[ACL(31, Id("sasl", ALICE))])
    assert alice.get("/hers")[0] == b"x"
    assert own_entry(alice) == [ALICE]
    for client in (other, nobody):
        with pytest.raises(NoAuthError):
            client.get("/hers")
    stopped(nobody)


def first_token(realm, monkeypatch, user="alice", service="zookeeper@localhost"):
    """What a client says first."""
    monkeypatch.setenv("KRB5CCNAME", realm.users[user]["KRB5CCNAME"])
    import kerberos

    _, context = kerberos.authGSSClientInit(service)
    kerberos.authGSSClientStep(context, "")
    return base64.b64decode(kerberos.authGSSClientResponse(context))


def test_a_token_is_good_once(server, realm, monkeypatch):
    token = first_token(realm, monkeypatch)
    first, second = wire.open_session(server.port), wire.open_session(server.port)
    accepted, proof = sasl(first, token)
    assert (accepted.zxid, accepted.err) == (0, 0) and proof.startswith(b"\x60")
    # Whoever has listened and says the same gets nowhere.
    refused, nothing = sasl(second, token)
    assert (refused.zxid, refused.err, nothing) == (0, FAILED, None)
    assert second.is_closed()
    first.close()


@pytest.mark.needs("namespaces")
def test_logins_need_no_writable_directory(make_server, realm, log_in, monkeypatch):
    read_only = [*unshare("--mount"), "sh", "-ec", 'mount -t tmpfs -o ro tmpfs /var/tmp; exec env -u KRB5RCACHEDIR -u TMPDIR "$@"', "sh"]
    server = with_kerberos(make_server(prefix=read_only), realm).start()
    assert own_entry(log_in(server)) == [ALICE]
    test_a_token_is_good_once(server, realm, monkeypatch)


def test_what_is_no_token_is_refused(server, realm, monkeypatch):
    good = first_token(realm, monkeypatch)
    # Changed at the end, where it is signed; cut off; no token; none at all, which asks for another mechanism.
    for token in (good[:-1] + bytes([good[-1] ^ 1]), good[:100], b"\x60\x82\xff\xff" + bytes(2000), b""):
        connection = wire.open_session(server.port)
        refused, nothing = sasl(connection, token)
        assert (refused.err, nothing) == (FAILED, None), token[:8]
        assert connection.is_closed()


RULES = "RULE:[2:$1](hb.*)s/base/ee/ RULE:[1:$1](alice)s/^(.)/$1$1/"


@pytest.mark.parametrize(
    "settings, alice, hbase",
    [
        ({"kerberos.removeRealmFromPrincipal": "true"}, "alice", "hbase/h1"),
        ({"kerberos.removeHostFromPrincipal": "true"}, ALICE, f"hbase@{kdc.REALM}"),
        ({"security.auth_to_local": RULES}, f"aalice@{kdc.REALM}", f"hee/h1@{kdc.REALM}"),
    ],
    ids=["no realm", "no host", "rules"],
)
def test_names_are_made_of_principals(make_server, realm, log_in, settings, alice, hbase):
    server = with_kerberos(make_server(QUICK), realm, **settings).start()
    assert own_entry(log_in(server)) == [alice]
    assert own_entry(log_in(server, "hbase/h1")) == [hbase]


@pytest.mark.falconer_only("ZooKeeper lets them in with the name of their principal")
def test_who_has_no_name_is_refused(make_server, realm, log_in, caplog):
    server = with_kerberos(make_server(QUICK), realm, **{"security.auth_to_local": "RULE:[1:$1](alice)"}).start()
    log_in(server)
    with authentication_fails(caplog):
        log_in(server, "other")


@pytest.mark.time_limit(150)
@pytest.mark.needs("jdk")
def test_java(server, realm, log_in):
    """Apache's client wants no proof of the server's, and says other tokens than kazoo."""
    from test_java import class_path

    login = server.home / "client.conf"
    module = "com.sun.security.auth.module.Krb5LoginModule"
    keytab = realm.home / "alice.keytab"
    login.write_text(f'Client {{ {module} required useKeyTab=true keyTab="{keytab}" principal="{ALICE}"; }};\n')
    flags = [f"-Djava.security.auth.login.config={login}", f"-Djava.security.krb5.conf={realm.configuration}"]
    main = ["java", *flags, "-cp", class_path(), "org.apache.zookeeper.ZooKeeperMain", "-server", f"localhost:{server.port}"]
    ran = subprocess.run([*main, "create", "/java", "x", "auth::cdrwa"], capture_output=True, text=True, timeout=100)
    assert ran.returncode == 0 and "Created /java" in ran.stdout + ran.stderr, ran.stdout + ran.stderr
    assert log_in(server).get_acls("/java")[0] == [ACL(31, Id("sasl", ALICE))]


@needs_c
def test_c_client(server, realm, log_in):
    log_in(server).create("/for-c", b"x", acl=[ACL(31, Id("sasl", ALICE))])
    options = ["--mechlist", "GSSAPI", "--service", "zookeeper", "--server-fqdn", "localhost"]
    codes = [c_client(server.port, "/for-c", *options, environment=realm.users[user]) for user in ("alice", "other")]
    assert codes == [0, NO_AUTH]


def run(server, *words, login="kerberos"):
    """A client command of ours, by the host name that the server's principal has."""
    command = [str(servers.BINARY), words[0], "--server", f"localhost:{server.port}", "--sasl", login, *words[1:]]
    return subprocess.run(command, capture_output=True, text=True, timeout=20)


def test_client_commands(server, realm, monkeypatch):
    monkeypatch.setenv("KRB5CCNAME", realm.users["alice"]["KRB5CCNAME"])
    made = run(server, "create", "/by-command", "x", "auth::cdrwa")
    assert made.returncode == 0, made.stderr
    assert run(server, "getacl", "/by-command").stdout.strip() == f"sasl:{ALICE}:cdrwa"
    monkeypatch.setenv("KRB5CCNAME", realm.users["other"]["KRB5CCNAME"])
    assert "Insufficient permission" in run(server, "get", "/by-command").stderr
    monkeypatch.setenv("KRB5CCNAME", "FILE:/no/ticket")
    nobody = run(server, "get", "/by-command")
    assert nobody.returncode != 0 and "--sasl kerberos: " in nobody.stderr


def test_a_new_key_needs_no_restart(server, realm, log_in):
    before = log_in(server)
    assert realm.keytab(SERVICE) == realm.service
    realm.users["newcomer"] = realm.log_in("newcomer")
    assert own_entry(log_in(server, "newcomer")) == [f"newcomer@{kdc.REALM}"]
    assert own_entry(before) == [ALICE]


@pytest.mark.falconer_only("ZooKeeper has one mechanism for all")
def test_passwords_beside_kerberos(make_server, realm, log_in):
    server = with_kerberos(make_server(QUICK), realm, users=BOB, sessionRequireClientSASLAuth="true").start()
    bob = started(by_sasl(server.port))
    assert (own_entry(bob), own_entry(log_in(server))) == (["bob"], [ALICE])
    stopped(bob)
    connection = wire.open_session(server.port)
    assert connection.call(wire.EXISTS, wire.path_watch("/", False)).err == REQUIRED


@pytest.mark.falconer_only("these are its own settings")
def test_keytab_in_toml(make_server, realm, log_in):
    server = make_server(None)
    server.config = server.home / "falconer.toml"
    about = f'[sasl]\nkeytab = "{realm.service}"\nprincipal = "{SERVICE}"\n'
    server.config.write_text(f'[client]\nport = {server.port}\n[data]\ndir = "{server.data_dir}"\n{about}')
    assert own_entry(log_in(server.start())) == [ALICE]


@pytest.mark.falconer_only("these are its own messages")
def test_what_cannot_work_stops_the_start(make_server, realm, monkeypatch):
    def said(server):
        assert server.spawn().wait() != 0
        return server.log()

    server = with_kerberos(make_server(QUICK), realm)
    # A library that is none.
    broken = server.home / "broken"
    broken.mkdir()
    (broken / "libgssapi_krb5.so.2").touch()
    with monkeypatch.context() as patch:
        patch.setenv("LD_LIBRARY_PATH", str(broken))
        assert "install it (Debian package libgssapi-krb5-2)" in said(server)
    with monkeypatch.context() as patch:
        patch.setenv("KRB5_CONFIG", os.devnull)
        assert "Kerberos is not configured on this machine" in said(server)
    login = server.home / "jaas.conf"
    login.write_text(login.read_text().replace(SERVICE, "zookeeper/elsewhere"))
    assert "zookeeper/elsewhere" in said(server)
    login.write_text(login.read_text().replace(str(realm.service), "/no/keytab"))
    assert "/no/keytab: No such file" in said(server)
