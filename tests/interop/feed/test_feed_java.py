"""What only the Java client has: its API, and ZooKeeper's properties for TLS and SASL."""

import socket
import subprocess

import kdc
import pytest
from feed_clients import java
from feed_consumer import SETTINGS, connect
from production import LOGIN, USER
from test_auth import ALICE
from test_tls import FILES, tls_settings

pytestmark = [pytest.mark.falconer_only("ZooKeeper has no change feed"), pytest.mark.needs("java-client"), pytest.mark.time_limit(120)]


def output(command):
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=100, check=True).stdout


@pytest.fixture
def snapshot(tmp_path_factory):
    """A function that returns what a consumer with these properties prints about /last."""
    return lambda hosts, *properties: output([*java("Consumer", *properties), hosts, "/last", tmp_path_factory.mktemp("at") / "at"])


def test_the_api(server, base):
    assert output([*java("Checks"), server.hosts + base]) == "passed\n"


def test_certificates(make_server, snapshot):
    server = make_server(tls_settings()).start()
    connect(server.port).create("/last", acl=[(1, "x509", ALICE)])
    port = server.settings["secureClientPort"]

    def properties(key, trust="ca.pem"):
        stores = [f"zookeeper.ssl.keyStore.location={FILES / key}", f"zookeeper.ssl.trustStore.location={FILES / trust}"]
        return ["zookeeper.client.secure=true", *stores]

    assert snapshot(f"localhost:{port}", *properties("alice.pem")) == "/last\n"
    assert snapshot(f"localhost:{port}", *properties("expired.pem")).startswith("Rejected: ")
    assert snapshot(f"localhost:{port}", *properties("alice.pem", trust="self.pem")).startswith("Rejected: ")


def test_a_certificate_for_another_host_is_rejected(make_server, snapshot):
    server = make_server(tls_settings(secureClientPortAddress="127.0.0.9", ssl__clientAuth="none")).start()
    connect(server.port).create("/last")
    hosts = f"127.0.0.9:{server.settings['secureClientPort']}"
    properties = ["zookeeper.client.secure=true", f"zookeeper.ssl.trustStore.location={FILES / 'ca.pem'}"]
    assert snapshot(hosts, *properties).startswith("Rejected: ")
    assert snapshot(hosts, *properties, "zookeeper.ssl.hostnameVerification=false") == "/last\n"


def test_sasl_with_a_password(make_server, snapshot, tmp_path):
    guesser = f'Guesser {{ org.apache.zookeeper.server.auth.DigestLoginModule required username="{USER}" password="wrong"; }};'
    (tmp_path / "jaas").write_text(LOGIN + guesser)
    server = make_server(SETTINGS | {"java.security.auth.login.config": tmp_path / "jaas"}).start()
    connect(server.port).create("/last", acl=[(1, "sasl", USER)])
    jaas = f"java.security.auth.login.config={tmp_path / 'jaas'}"
    assert snapshot(server.hosts, jaas) == "/last\n"
    for section in ("Guesser", "Missing"):
        assert snapshot(server.hosts, jaas, f"zookeeper.sasl.clientconfig={section}").startswith("Rejected: ")


@pytest.mark.needs("kerberos")
def test_sasl_with_kerberos(make_server, after_servers, monkeypatch, snapshot):
    realm = kdc.Realm()
    after_servers.callback(realm.remove)
    for name in ("KRB5_CONFIG", "KRB5RCACHEDIR"):
        monkeypatch.setenv(name, realm.environment[name])

    def section(name, principal):
        keytab = f'useKeyTab=true keyTab="{realm.keytab(principal)}" principal="{principal}"'
        return f"{name} {{ com.sun.security.auth.module.Krb5LoginModule required {keytab}; }};"

    (realm.home / "jaas").write_text(section("Server", "zookeeper/localhost") + section("Client", "alice"))
    server = make_server(SETTINGS | {"java.security.auth.login.config": realm.home / "jaas"}).start()
    connect(server.port).create("/last", acl=[(1, "sasl", f"alice@{kdc.REALM}")])
    properties = [f"java.security.auth.login.config={realm.home / 'jaas'}", f"java.security.krb5.conf={realm.configuration}"]
    assert snapshot(f"localhost:{server.port}", *properties) == "/last\n"
    assert snapshot(f"localhost:{server.port}", *properties, "zookeeper.sasl.client.username=unknown").startswith("Rejected: SASL")


@pytest.mark.slow
def test_a_silent_kdc_does_not_outlast_the_timeout(server, snapshot, monkeypatch, tmp_path):
    # Long enough for the client to reach the KDC on a busy machine.
    monkeypatch.setenv("CONSUMER_TIMEOUT_S", "15")
    with socket.socket(type=socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))
        realm = f"{kdc.REALM} = {{\nkdc = 127.0.0.1:{silent.getsockname()[1]}\n}}"
        (tmp_path / "krb5").write_text(f"[libdefaults]\nkdc_timeout = 600s\n[realms]\n{realm}\n")
        # One AES-256 key of alice, in the keytab format 0x502.
        names = b"".join(len(name).to_bytes(2) + name.encode() for name in (kdc.REALM, "alice"))
        entry = b"\0\1" + names + bytes.fromhex("00000001 00000000 01 0012 0020") + bytes(32)
        (tmp_path / "keytab").write_bytes(b"\5\2" + len(entry).to_bytes(4) + entry)
        keytab = f'useKeyTab=true keyTab="{tmp_path / "keytab"}" principal="alice@{kdc.REALM}"'
        (tmp_path / "jaas").write_text(f"Client {{ com.sun.security.auth.module.Krb5LoginModule required {keytab}; }};")
        properties = [f"java.security.auth.login.config={tmp_path / 'jaas'}", f"java.security.krb5.conf={tmp_path / 'krb5'}"]
        assert snapshot(server.hosts, *properties).startswith("Unreachable: ")
        assert silent.recv(1, socket.MSG_DONTWAIT)
