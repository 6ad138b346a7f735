"""A trust store entry that is not a CA authenticates only itself, and only while it is valid, wherever a trust store is used."""

import subprocess
import time

import pytest
import servers
from certificate_checks import responds

pytestmark = pytest.mark.falconer_only("uses Falconer's command line")

TLS = servers.ROOT / "tests" / "tls"
ANCHORS = TLS / "anchors"
# Each kind of entry in tests/tls/anchors, and whether it is a CA.
KINDS = {"root": True, "intermediate": True, "v1-root": True, "leaf": False, "v1-leaf": False, "no-cert-sign": False, "keytool": False}


def falconer(*words):
    done = subprocess.run([servers.BINARY, *map(str, words)], capture_output=True, text=True, timeout=25, check=False)
    return done.returncode, done.stdout + done.stderr


@pytest.fixture
def start():
    """Starts a server with TLS on its client port and its admin port."""
    started = []

    def start(trust, own=TLS / "server.pem", **more):
        settings = {
            "secureClientPort": servers.free_port(),
            "ssl.keyStore.location": own,
            "ssl.trustStore.location": trust,
            "admin.serverPort": servers.free_port(),
            "admin.forceHttps": "true",
            "admin.needClientAuth": "true",
            **more,
        }
        started.append(servers.Server(settings=settings))
        return started[-1].start()

    yield start
    for server in started:
        server.remove()


def accepted(server, certificate):
    """Returns whether the client port and the admin port accept the certificate."""
    return [
        responds(server.settings["secureClientPort"], certificate, b"srvr"),
        responds(server.settings["admin.serverPort"], certificate, b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"),
    ]


@pytest.mark.parametrize("kind", KINDS)
def test_a_server_accepts_only_what_a_ca_has_signed(start, kind):
    assert accepted(start(ANCHORS / f"{kind}.crt"), ANCHORS / f"by-{kind}.pem") == [KINDS[kind]] * 2


@pytest.mark.parametrize("kind", ["leaf", "keytool"])
def test_a_pinned_certificate_authenticates_itself(start, kind):
    assert accepted(start(ANCHORS / f"{kind}.crt"), ANCHORS / f"{kind}.pem") == [True, True]


def test_a_pinned_certificate_must_be_valid_and_not_revoked(start, tmp_path):
    names = ["alice.pem", "expired.pem", "revoked.pem"]
    trust = tmp_path / "trust.pem"
    trust.write_text("".join((TLS / name).read_text() for name in names))
    server = start(trust, **{"ssl.crl": "true", "ssl.crlFile": TLS / "revocations.pem"})
    assert [accepted(server, TLS / name) for name in names] == [[True, True], [False, False], [False, False]]


@pytest.mark.parametrize("kind", KINDS)
def test_the_command_line_accepts_only_what_a_ca_has_signed(start, kind):
    server = start(TLS / "ca.pem", own=ANCHORS / f"by-{kind}.pem")
    address = f"localhost:{server.settings['secureClientPort']}"
    files = ["--tls-ca", ANCHORS / f"{kind}.crt", "--tls-cert", TLS / "alice.pem"]
    code, said = falconer("ls", "/", "--server", address, *files)
    assert (code == 0) == KINDS[kind], said
    code, said = falconer("tls", "check", address, *files)
    assert (code == 0) == KINDS[kind] and ("not a CA" in said) != KINDS[kind], said


def test_the_command_line_accepts_a_pinned_server(start):
    server = start(TLS / "ca.pem", own=ANCHORS / "leaf.pem")
    address = f"localhost:{server.settings['secureClientPort']}"
    files = ["--tls-ca", ANCHORS / "leaf.crt", "--tls-cert", TLS / "alice.pem"]
    assert falconer("ls", "/", "--server", address, *files)[0] == 0
    assert falconer("tls", "check", address, *files)[0] == 0


def test_a_pinned_peer_cannot_sign_for_another_peer():
    pinned = {
        "sslQuorum": "true",
        "ssl.quorum.keyStore.location": ANCHORS / "leaf.pem",
        "ssl.quorum.trustStore.location": ANCHORS / "leaf.crt",
    }
    ensemble = servers.Ensemble(3, {**servers.QUICK, **pinned})
    try:
        ensemble.start()
        first, _, third = ensemble.servers
        third.kill()
        # With portUnification a server does not verify its own certificate at startup.
        third.settings.update({"ssl.quorum.keyStore.location": ANCHORS / "by-leaf.pem", "portUnification": "true"})
        third.spawn()
        deadline = time.monotonic() + 10
        while "was not issued by a CA" not in first.log():
            assert third.alive() and not servers.mode(third) and time.monotonic() < deadline, ensemble.logs()
            time.sleep(0.05)
    finally:
        ensemble.remove()
