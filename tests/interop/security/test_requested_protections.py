"""Keys of ZooKeeper's and Kafka's clients, and of newer ZooKeeper servers, that restrict access are honoured or refused."""

import json
import os
import subprocess
import urllib.request

import pytest
import servers
import wire
from command_line import run

pytestmark = pytest.mark.falconer_only("these are Falconer's own scripts and commands")

TLS = servers.ROOT / "tests/tls"
KAFKA = {"ssl.client.enable": "true", "ssl.truststore.location": TLS / "ca.pem", "ssl.keystore.location": TLS / "alice.pem"}
JAVA = {"client.secure": "true", "ssl.trustStore.location": TLS / "ca.pem", "ssl.keyStore.location": TLS / "alice.pem"}


def with_tls(make_server, **more):
    """A server whose one port takes both TLS and plain text, so that a client which falls back would succeed."""
    stores = {"ssl.keyStore.location": TLS / "server.pem", "ssl.trustStore.location": TLS / "ca.pem"}
    return make_server({"client.portUnification": "true", "admin.enableServer": "false", **stores, **more})


def whoami(server, keys, encoding="utf-8", **variables):
    file = server.home / "client.properties"
    file.write_text("".join(f"zookeeper.{key}={value}\n" for key, value in keys.items()), encoding)
    command = [servers.ROOT / "packaging/zookeeper/bin/zookeeper-shell", f"localhost:{server.port}", "-zk-tls-config-file", file]
    environment = {**os.environ, "PATH": f"{servers.BINARY.parent}:{os.environ['PATH']}", **variables}
    return subprocess.run([*command, "-timeout", "3000", "whoami"], env=environment, capture_output=True, text=True, check=False)


def test_a_client_honours_its_keys(make_server):
    server = with_tls(make_server).start()
    for keys in (
        KAFKA,
        KAFKA | {"ssl.endpoint.identification.algorithm": "HTTPS", "ssl.protocol": "TLSv1.2", "ssl.crl.enable": "false"},
        JAVA | {"ssl.keyStore.location": TLS / "foreign.pem", "ssl.client.keyStore.location": TLS / "alice.pem"},
        JAVA | {"ssl.clientAuth": "need", "ssl.quorum.ocsp": "true", "ssl.server.trustStore.location": "/nonexistent"},
        JAVA | {"ssl.crl": "true", "ssl.crlFile": TLS / "revocations.pem"},
    ):
        done = whoami(server, keys)
        assert "CN=alice" in done.stdout, (keys, done)

    stores = {key: value for key, value in JAVA.items() if key != "client.secure"}
    assert "CN=alice" in whoami(server, stores, KAFKA_OPTS="-Dzookeeper.client.secure=true").stdout


def test_the_options_of_the_jvm_hide_no_key_of_the_file(make_server):
    server = with_tls(make_server).start()
    for encoding in ("utf-8-sig", "utf-16"):
        done = whoami(server, KAFKA, encoding, KAFKA_OPTS="-Dzookeeper.ssl.hostnameVerification=true")
        assert "CN=alice" in done.stdout, (encoding, done)


def test_a_client_finds_its_login_as_java_does(make_server, tmp_path):
    jaas = tmp_path / "jaas.conf"
    jaas.write_text('Client { org.apache.zookeeper.server.auth.DigestLoginModule required username="bob" password="wrong"; };\n')
    server = with_tls(make_server).start()
    for name in (jaas, f"={jaas}", f"file:{jaas}", f"file://{jaas}"):
        done = whoami(server, {}, KAFKA_OPTS=f"-Djava.security.auth.login.config={name}")
        assert done.returncode == 1 and "DIGEST-MD5" in done.stderr, (name, done)


def test_a_client_refuses_what_it_cannot_honour(make_server):
    server = with_tls(make_server).start()
    for keys, named in (
        (KAFKA | {"ssl.crl.enable": "true"}, "ssl.crl.enable"),
        (KAFKA | {"ssl.ocsp.enable": "true"}, "ssl.ocsp.enable"),
        (KAFKA | {"ssl.client.enable": "yes"}, "true or false"),
        ({"ssl.client.enable": "true"}, "ssl.truststore.location"),
        (JAVA | {"ssl.context.supplier.class": "a.B"}, "supplier"),
    ):
        done = whoami(server, keys)
        assert (done.returncode, done.stdout) == (2, "") and named in done.stderr, done


@pytest.mark.parametrize("keys", [{"ssl.enabled.protocols": "TLSv1.3"}, {"ssl.cipher.suites": "TLS_AES_256_GCM_SHA384"}])
def test_a_client_keeps_to_its_versions_and_ciphers(make_server, keys):
    server = with_tls(make_server, **{"ssl.enabledProtocols": "TLSv1.2"}).start()
    assert [whoami(server, KAFKA | more).returncode for more in ({}, keys)] == [0, 1]


def test_only_the_servers_own_trust_store_admits_clients(make_server):
    server = with_tls(make_server, **{"ssl.server.trustStore.location": TLS / "self.pem"}).start()
    codes = [whoami(server, JAVA | {"ssl.keyStore.location": TLS / name}).returncode for name in ("self.pem", "alice.pem")]
    assert codes == [0, 1]


def test_the_general_trust_store_still_verifies_other_servers(make_server):
    """The members list different ports for each other, so only the client port can tell the status of the other one."""
    pair = [make_server({}), make_server({})]
    admin_ports = [servers.free_port() for _ in pair]
    # A member guesses that the other has the same TLS port. The certificate is valid for the second address.
    hosts = ["127.0.0.2", "127.0.0.1"]
    for number, server in enumerate(pair, 1):
        server.data_dir.mkdir()
        (server.data_dir / "myid").write_text(f"{number}\n")
        lines = {
            "dataDir": server.data_dir,
            "secureClientPort": pair[0].port,
            "secureClientPortAddress": hosts[number - 1],
            "admin.serverPort": admin_ports[number - 1],
            "4lw.commands.whitelist": "*",
            "ssl.clientAuth": "want",
            "ssl.keyStore.location": TLS / "server.pem",
            "ssl.trustStore.location": TLS / "ca.pem",
            "ssl.server.trustStore.location": TLS / "self.pem",
            **{f"server.{n}": f"{host}:{servers.free_port()}:{servers.free_port()}" for n, host in enumerate(hosts, 1)},
        }
        server.config = server.home / "zoo.cfg"
        server.config.write_text("".join(f"{key}={value}\n" for key, value in lines.items()))
        server.spawn()

    def both_have_a_status():
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{admin_ports[0]}/api/ensemble", timeout=10) as response:
                report = json.load(response)
        except OSError:
            return False
        print(report["findings"])
        return [bool(seen.get("status")) for seen in report["servers"]] == [True, True]

    wire.eventually(both_have_a_status)


@pytest.mark.parametrize(
    ("options", "verifies"),
    [
        ([], {"clients", "servers"}),
        (["-addtrust", "anyExtendedKeyUsage", "-setalias", "ours"], {"clients", "servers"}),
        (["-addtrust", "clientAuth"], {"clients"}),
        (["-addreject", "clientAuth"], {"servers"}),
        (["-addtrust", "emailProtection"], set()),
    ],
)
def test_a_trusted_certificate_counts_for_its_purposes(make_server, tmp_path, options, verifies):
    store = tmp_path / "trusted.pem"
    subprocess.run(["openssl", "x509", "-in", TLS / "ca.pem", "-trustout", *options, "-out", store], check=True)
    server = with_tls(make_server, **{"ssl.trustStore.location": store})
    if "clients" in verifies:
        assert "CN=alice" in whoami(server.start(), JAVA).stdout
    else:
        assert "no certificate to trust" in run("serve", server.write_config(server.settings), "--check", code=2)
        server = with_tls(make_server).start()
    assert (whoami(server, JAVA | {"ssl.trustStore.location": store}).returncode == 0) == ("servers" in verifies)


@pytest.mark.parametrize(
    ("settings", "gets_max"),
    [({"multiRead.maxOps": 3}, 3), ({"multiRead.maxResponseBytes": 50}, 5), ({}, None), ({"multiRead.maxOps": -5}, None)],
)
def test_the_limits_of_a_multi_read_apply_only_when_they_are_set(make_server, settings, gets_max):
    session = wire.open_session(make_server({"admin.enableServer": "false", **settings}).start().port)
    session.create("/a", b"x" * 10)

    def code(count):
        return session.code(wire.MULTI_READ, wire.multi_record(*[(wire.GET_DATA, wire.path_watch("/a"))] * count))

    if gets_max:
        assert [code(gets_max + 1), code(gets_max)] == [wire.BAD_ARGUMENTS, wire.OK]
    else:
        assert code(2000) == wire.OK
