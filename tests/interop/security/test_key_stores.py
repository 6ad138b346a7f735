"""Key stores as keytool and OpenSSL write them, on the client port, the admin port and peer links. See tests/tls/keytool/make.sh."""

import subprocess

import pytest
import servers
from test_secured_clients import java, needs_java

pytestmark = [pytest.mark.slow, pytest.mark.falconer_only("uses Falconer's command line")]

TLS = servers.ROOT / "tests" / "tls"
KEYTOOL = TLS / "keytool"
KEYS = ["p256", "p384", "p521", "rsa", "ed25519"]
PROBE = "GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"


def run(*words, text=""):
    done = subprocess.run(list(map(str, words)), input=text, capture_output=True, text=True, errors="replace", timeout=25, check=False)
    return done.stdout + done.stderr


def stores(own, prefix="ssl", trust=KEYTOOL / "ca.pem"):
    return {f"{prefix}.keyStore.location": own, f"{prefix}.keyStore.password": "changeit", f"{prefix}.trustStore.location": trust}


def settings(own, **more):
    https = {"admin.serverPort": servers.free_port(), "admin.forceHttps": "true", "admin.needClientAuth": "true"}
    return {"secureClientPort": servers.free_port(), **https, **stores(own), **more}


def s_client(port, key, request, *options):
    """Connects with the certificate `key`, verifies the server, and returns OpenSSL's summary followed by the response."""
    files = ["-cert", KEYTOOL / f"{key}.p12", "-pass", "pass:changeit", "-CAfile", KEYTOOL / "ca.pem"]
    wait = ["-ign_eof"] if request else []
    return run("openssl", "s_client", "-connect", f"127.0.0.1:{port}", "-brief", *wait, *files, *options, text=request)


@pytest.mark.parametrize("key", KEYS)
def test_openssl_connects_with_every_key_type(make_server, key):
    server = make_server(settings(KEYTOOL / f"{key}.p12")).start()
    for version in ["-tls1_2", "-tls1_3"]:
        for port, request, response in [("secureClientPort", "srvr", "Mode: standalone"), ("admin.serverPort", PROBE, "200 OK")]:
            output = s_client(server.settings[port], key, request, version)
            assert "Verification: OK" in output and response in output, output
    files = ["--tls-ca", KEYTOOL / "ca.pem", "--tls-cert", TLS / "foreign.pem"]
    output = run(servers.BINARY, "tls", "check", f"localhost:{server.settings['secureClientPort']}", *files)
    assert "supports TLSv1.3 and TLSv1.2" in output and "is trusted by --tls-ca" in output and "does not trust the issuer" in output


@pytest.mark.parametrize("version", ["-tls1_2", "-tls1_3"])
def test_slow_key_exchanges_are_used_only_if_needed(make_server, version):
    server = make_server(settings(KEYTOOL / "rsa.p12")).start()
    for offered, chosen in [("P-384", "secp384r1"), ("P-521", "secp521r1"), ("X25519:P-384:P-521", "X25519")]:
        output = s_client(server.settings["secureClientPort"], "rsa", "srvr", version, "-groups", offered)
        assert chosen in output and "Mode: standalone" in output, output
        output = s_client(server.settings["admin.serverPort"], "rsa", PROBE, version, "-groups", offered)
        assert chosen in output and "200 OK" in output, output


@needs_java
@pytest.mark.time_limit(120)
def test_java_connects_with_every_key_type(make_server):
    server = make_server(settings(KEYTOOL / "p521.p12")).start()
    secure = {"client.secure": "true", "clientCnxnSocket": "org.apache.zookeeper.ClientCnxnSocketNetty", "sasl.client": "false"}
    clients = {
        f"{key}-{version}": {**secure, **stores(KEYTOOL / f"{key}.p12"), "ssl.protocol": version, "ssl.enabledProtocols": version}
        for key in KEYS
        for version in ["TLSv1.2", "TLSv1.3"]
    }
    groups = "-Djdk.tls.namedGroups=secp384r1,secp521r1,secp256r1"
    assert java(server.settings["secureClientPort"], clients, "-XX:TieredStopAtLevel=1", groups) == dict.fromkeys(clients, "served")


def test_peers_connect_with_every_curve():
    ensemble = servers.Ensemble(3, {**servers.QUICK, "sslQuorum": "true"})
    try:
        for server, key in zip(ensemble.servers, KEYS, strict=False):
            server.settings.update(stores(KEYTOOL / f"{key}.p12", "ssl.quorum"))
        ensemble.start()
        port = ensemble.servers[2].settings["server.3"].split(":")[1]
        output = s_client(port, "p384", "", "-groups", "P-384")
        assert "Verification: OK" in output and "secp384r1" in output, output
    finally:
        ensemble.remove()


@pytest.mark.parametrize("file", ["aliases.p12", "aliases.jks"])
@pytest.mark.sample
def test_the_alias_that_suits_the_role_is_chosen(make_server, tmp_path, file):
    trust = {"ssl.trustStore.location": KEYTOOL / file, "ssl.trustStore.password": "changeit"}
    server = make_server(settings(KEYTOOL / file, **trust)).start()
    client = tmp_path / "client.properties"
    client.write_text("".join(f"{key}={value}\n" for key, value in {"client.secure": "true", **stores(KEYTOOL / file), **trust}.items()))
    output = run(servers.BINARY, "tls", "check", f"localhost:{server.settings['secureClientPort']}", "--client-config", client)
    assert "server certificate: CN=server," in output and "client certificate: CN=client," in output and "FAIL" not in output, output


@pytest.mark.parametrize(
    "command",
    [
        "pkcs12 -export -legacy -certpbe PBE-SHA1-RC2-128 -keypbe PBE-SHA1-RC2-128",
        "pkcs12 -export -certpbe aes-128-cbc -keypbe aes-192-cbc -macalg sha384",
        "pkcs12 -export -certpbe NONE -keypbe NONE -macalg sha512 -nomaciter",
        "pkcs12 -export -macalg md5",
        "pkcs12 -export -nomac",
        "pkcs8 -topk8 -v2 des3 -v2prf hmacWithSHA1",
        "pkcs8 -topk8 -v2 aes256 -v2prf hmacWithSHA512",
    ],
)
def test_openssl_encryption_options(tmp_path, command):
    file, password = tmp_path / "store", "pässword🔑"
    assert run("openssl", *command.split(), "-in", TLS / "server.pem", "-passout", f"pass:{password}", "-out", file) == ""
    if command.startswith("pkcs8"):
        file.write_text(file.read_text() + run("openssl", "x509", "-in", TLS / "server.pem"))

    def check(password):
        (tmp_path / "password").write_text(password)
        lines = {"dataDir": tmp_path, "secureClientPort": 2281, "ssl.clientAuth": "none", "ssl.keyStore.location": file}
        lines["ssl.keyStore.passwordPath"] = tmp_path / "password"
        (tmp_path / "zoo.cfg").write_text("".join(f"{key}={value}\n" for key, value in lines.items()))
        return subprocess.run([servers.BINARY, "serve", tmp_path / "zoo.cfg", "--check"], capture_output=True, text=True, check=False)

    assert check(password).returncode == 0
    wrong = check("guessed")
    assert wrong.returncode != 0 and str(file) in wrong.stderr and "guessed" not in wrong.stderr
