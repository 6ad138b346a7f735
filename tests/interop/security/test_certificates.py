"""Certificates as openssl and keytool make them get the same verdict from Falconer as from ZooKeeper."""

import socket
import ssl
import subprocess

import pytest
import servers
from copies import falconer

pytestmark = [
    pytest.mark.slow,
    pytest.mark.falconer_only("runs a ZooKeeper beside Falconer"),
    pytest.mark.needs("zookeeper"),
    pytest.mark.time_limit(180),
]
EC, RSA = "EC -pkeyopt ec_paramgen_curve:P-256", "RSA -pkeyopt rsa_keygen_bits:"
CA, LEAF, PSS = "basicConstraints=critical,CA:TRUE", "basicConstraints=CA:FALSE", "-sigopt rsa_padding_mode:pss"
ROOTS = {"ca": RSA + "2048", "large": RSA + "3072", "ec": EC, "pss": "RSA-PSS"}
INTERMEDIATES = {
    "middle": {"extensions": CA},
    "pss-middle": {"extensions": CA, "options": PSS},
    "v1-middle": {},
    "leaf-middle": {"extensions": LEAF},
    "signing-middle": {"extensions": f"{CA} keyUsage=digitalSignature"},
}
# Without extensions, OpenSSL 3.0 makes version 1.
ACCEPTED = {
    "v1": {},
    "v1-rsa": {"key": RSA + "2048"},
    "v1-ed25519": {"key": "ED25519"},
    "v1-by-ec-sha512": {"issuer": "ec", "options": "-sha512"},
    "v1-by-intermediate": {"issuer": "middle"},
    "v1-pss": {"options": PSS},
    "v3": {"extensions": LEAF},
    "pss-default-salt": {"extensions": LEAF, "options": PSS},
    "pss-digest-salt": {"extensions": LEAF, "options": f"{PSS} -sigopt rsa_pss_saltlen:digest"},
    "pss-sha384": {"extensions": LEAF, "options": f"{PSS} -sha384"},
    "pss-sha512-3072": {"issuer": "large", "options": f"{PSS} -sha512"},
    "by-pss-key": {"issuer": "pss"},
    "by-pss-intermediate": {"issuer": "pss-middle"},
    "marked-as-ca": {"extensions": CA},
    "any-usage": {"extensions": "extendedKeyUsage=anyExtendedKeyUsage"},
    "critical-policy": {"extensions": "certificatePolicies=critical,1.2.3.4"},
    "for-clients": {"extensions": "extendedKeyUsage=critical,clientAuth keyUsage=critical,digitalSignature nsCertType=client"},
}
REJECTED = {
    "v1-expired": {"options": "-days -1"},
    "v1-self-signed": {"issuer": None},
    "v1-by-namesake": {"issuer": "namesake"},
    "pss-by-namesake": {"issuer": "namesake", "options": PSS},
    "ca-by-namesake": {"issuer": "namesake", "extensions": CA},
    "by-v1": {"issuer": "v1-middle"},
    "by-leaf": {"issuer": "leaf-middle"},
    "by-ca-without-cert-sign": {"issuer": "signing-middle"},
    "no-signing": {"extensions": "keyUsage=keyAgreement"},
    "ca-without-signing": {"extensions": f"{CA} keyUsage=keyCertSign"},
    "for-servers": {"extensions": "extendedKeyUsage=serverAuth"},
    "ca-for-servers": {"extensions": f"{CA} extendedKeyUsage=serverAuth"},
    "netscape-server": {"extensions": "nsCertType=server"},
    "unknown-critical": {"extensions": f"{CA} 1.2.3.4=critical,ASN1:NULL"},
    "md5": {"options": "-md5"},
}


class Pki:
    def __init__(self, home):
        self.home = home

    def run(self, command):
        done = subprocess.run(command.split(), cwd=self.home, capture_output=True, text=True)
        assert done.returncode == 0, done

    def join(self, name, *parts):
        (self.home / name).write_text("".join((self.home / part).read_text() for part in parts))
        (self.home / name).chmod(0o600)
        return self.home / name

    def issue(self, name, issuer="ca", key=EC, extensions="", options="", cn=None):
        """Returns a file with the key and the chain."""
        self.run(f"openssl genpkey -algorithm {key} -out {name}.key")
        self.run(f"openssl req -new -key {name}.key -subj /CN={cn or name} -out {name}.csr")
        (self.home / "extensions").write_text("\n".join(extensions.split()))
        signer = f"-CA {issuer}.crt -CAkey {issuer}.key" if issuer else f"-key {name}.key"
        self.run(f"openssl x509 -req -in {name}.csr {signer} {options} -out {name}.crt {'-extfile extensions' if extensions else ''}")
        return self.join(f"{name}.pem", f"{name}.key", f"{name}.crt", *([f"{issuer}.crt"] if issuer in INTERMEDIATES else []))

    def settings(self, own="localhost.pem"):
        stores = {"ssl.keyStore.location": self.home / own, "ssl.trustStore.location": self.home / "trust.pem"}
        netty = "org.apache.zookeeper.server.NettyServerCnxnFactory"
        return {"secureClientPort": servers.free_port(), "serverCnxnFactory": netty, "ssl.enabledProtocols": "TLSv1.2,TLSv1.3", **stores}


@pytest.fixture(scope="module")
def pki(tmp_path_factory):
    pki = Pki(tmp_path_factory.mktemp("pki"))
    for name, key in ROOTS.items():
        pki.issue(name, None, key, CA)
    for name, how in INTERMEDIATES.items():
        pki.issue(name, **how)
    pki.issue("namesake", None, ROOTS["ca"], CA, cn="ca")
    pki.issue("pinned", None)
    pki.issue("localhost")
    pki.join("trust.pem", *(f"{name}.crt" for name in [*ROOTS, "pinned"]))
    return pki


@pytest.fixture(scope="module")
def both(pki):
    pair = [servers.Server(pki.settings(), apache=apache) for apache in (True, False)]
    try:
        yield [server.start() for server in pair]
    finally:
        for server in pair:
            server.remove()


def accepts(server, certificate, version=ssl.TLSVersion.TLSv1_3):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode, context.maximum_version = False, ssl.CERT_NONE, version
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    context.load_cert_chain(certificate)
    with socket.create_connection(("127.0.0.1", server.settings["secureClientPort"]), timeout=30) as plain:
        try:
            with context.wrap_socket(plain) as tls:
                tls.sendall(b"srvr")
                return tls.recv(100) != b""
        except (ssl.SSLError, ConnectionError):
            return False


def verdicts(both, certificate):
    """Returns ZooKeeper's and Falconer's verdicts, over both versions of TLS."""
    return [{accepts(server, certificate, version) for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3)} for server in both]


@pytest.mark.parametrize("name", ACCEPTED | REJECTED)
def test_made_with_openssl(pki, both, name):
    assert verdicts(both, pki.issue(name, **(ACCEPTED | REJECTED)[name])) == [{name in ACCEPTED}] * 2


@pytest.mark.parametrize("options, expected", [("", True), ("-sigalg RSASSA-PSS", True), ("-ext KU=keyEncipherment", False)])
def test_made_with_keytool(pki, both, options, expected):
    pki.run("openssl pkcs12 -export -in ca.pem -name ca -passout pass:secret -out ca.p12")
    pki.run(f"keytool -gencert -rfc -keystore ca.p12 -storepass secret -alias ca -infile localhost.csr -outfile keytool.crt {options}")
    assert verdicts(both, pki.join("keytool.pem", "localhost.key", "keytool.crt")) == [{expected}] * 2


def test_a_pinned_version_1(pki, both):
    assert verdicts(both, pki.home / "pinned.pem") == [{True}] * 2


@pytest.mark.parametrize("how", [{"options": "-sha1"}, {"key": RSA + "1024"}])
def test_weak_cryptography_is_accepted_only_by_zookeeper(pki, both, how):
    assert verdicts(both, pki.issue("weak", **how)) == [{True}, {False}]


def test_a_version_1_can_be_revoked(pki, make_server):
    revoked = pki.issue("revoked")
    (pki.home / "ca.cnf").write_text("[ca]\ndefault_ca=own\n[own]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\n")
    (pki.home / "index").touch()
    (pki.home / "number").write_text("01\n")
    for action in ("-revoke revoked.crt", f"-gencrl -crldays 1 {PSS} -out list.pem"):
        pki.run(f"openssl ca -config ca.cnf -cert ca.crt -keyfile ca.key {action}")
    server = make_server({**pki.settings(), "ssl.crl": "true", "ssl.crlFile": pki.home / "list.pem"}).start()
    assert accepts(server, pki.home / "localhost.pem") and not accepts(server, revoked)


@pytest.mark.parametrize("name", ["v1-pss", "marked-as-ca"])
def test_peers_and_commands_accept_the_same(pki, name, request):
    own, trust = pki.issue("peer", cn="127.0.0.1", **ACCEPTED[name]), pki.home / "trust.pem"
    links = {"sslQuorum": "true", "ssl.quorum.keyStore.location": own, "ssl.quorum.trustStore.location": trust}
    ensemble = servers.Ensemble(2, {**servers.QUICK, **links})
    request.addfinalizer(ensemble.remove)
    settings = ensemble.servers[0].settings
    settings |= pki.settings(own)
    ensemble.start()
    address, files = f"127.0.0.1:{settings['secureClientPort']}", ("--tls-ca", trust, "--tls-cert", own)
    assert b"CN=127.0.0.1" in falconer("whoami", "--server", address, *files).stdout
    assert b"common name matches" in falconer("tls", "check", address, *files).stdout


def test_client_properties_can_skip_the_host_but_not_the_issuer(pki, both):
    def run(trust, verifies):
        stores = f"ssl.keyStore.location={pki.home}/localhost.pem\nssl.trustStore.location={pki.home / trust}"
        (pki.home / "client.properties").write_text(f"client.secure=true\n{stores}\nzookeeper.ssl.hostnameVerification={verifies}\n")
        address = f"127.0.0.1:{both[1].settings['secureClientPort']}"
        return falconer("ls", "/", "--server", address, "--client-config", pki.home / "client.properties", code=None)

    assert run("ca.crt", "false").returncode == 0
    assert b"another host" in run("ca.crt", "true").stderr and b"not issued by" in run("ec.crt", "false").stderr


CONSTRAINTS = servers.ROOT / "tests" / "tls" / "constraints"
# ZooKeeper's and Falconer's verdicts. docs/operating/tls.md lists the differences.
CHAINS = {
    (True, True): "name-inside address-inside not-a-host outside-with-host outside-of-anchor server-only-issuer six-intermediates large",
    (False, False): "name-outside address-outside outside-with-address server-only-leaf false-intermediates false-and-large",
    (True, False): "directory-name policy-constraints seven-intermediates host-outside-of-anchor",
    (False, True): "mail-outside",
}


def test_constraints_of_intermediates(pki, make_server):
    trust = pki.join("constraints.pem", CONSTRAINTS / "root.crt", CONSTRAINTS / "constrained-root.crt")
    pair = [make_server(pki.settings() | {"ssl.trustStore.location": trust}, apache=apache).start() for apache in (True, False)]
    expected = {name: verdict for verdict, names in CHAINS.items() for name in names.split()}
    assert {name: tuple(accepts(server, CONSTRAINTS / f"{name}.pem") for server in pair) for name in expected} == expected
