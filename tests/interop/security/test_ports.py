"""The cells of the port table in docs/security.md that no other test covers."""

import socket
import subprocess
import urllib.error
import urllib.request
from contextlib import ExitStack, suppress

import pytest
import servers
import wire
from admin_client import read_to_end
from copies import Follower, start, with_admin_port
from test_learners import Cable
from test_tls import FILES, shake_hands, tls_settings

pytestmark = pytest.mark.falconer_only("these are Falconer's listeners")

STORES = {"ssl.keyStore.location": FILES / "server.pem", "ssl.trustStore.location": FILES / "ca.pem"}
# The start of a TLS record that never ends.
PARTIAL_HELLO = b"\x16\x03\x01\x40\x00"


def stall(stack, port, sent=b""):
    sock = stack.enter_context(socket.create_connection(("127.0.0.1", port), timeout=30))
    sock.sendall(sent)
    return sock


class Wiretap(Cable):
    """A proxy that records the bytes of both directions."""

    def __init__(self, port):
        self.seen = bytearray()
        super().__init__(port)

    def carry(self, source, target):
        with suppress(OSError):
            while piece := source.recv(65536):
                self.seen += piece
                target.sendall(piece)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


def test_a_stalled_tls_handshake_is_closed(make_server):
    server = make_server(tls_settings(nio__sessionlessCnxnTimeout=500)).start()
    port = server.settings["secureClientPort"]
    with ExitStack() as stack:
        stalled = [stall(stack, port, sent) for sent in (b"", PARTIAL_HELLO)]
        shake_hands(port).close()
        # At most an alert.
        assert all(len(read_to_end(sock)) <= 7 for sock in stalled)


@pytest.mark.parametrize("credential", [None, "secret", "certificate"])
def test_peer_traffic_is_encrypted_if_peers_authenticate(tmp_path, credential):
    secret = tmp_path / "secret"
    secret.touch(0o600)
    secret.write_text("the secret of the ensemble, long enough\n")
    certificate = {"sslQuorum": "true", **{key.replace("ssl.", "ssl.quorum."): value for key, value in STORES.items()}}
    settings = {None: {}, "secret": {"peerSecretFile": secret}, "certificate": certificate}[credential]
    ensemble = servers.Ensemble(2, {**servers.QUICK, **settings})
    listener, dialler = ensemble.servers
    port = int(listener.settings["server.1"].split(":")[1])
    cable = Wiretap(port)
    dialler.settings["server.1"] = listener.settings["server.1"].replace(f":{port}:", f":{cable.port}:")
    try:
        ensemble.start()
        wire.open_session(dialler.port).create("/confidential", b"x" * 100_000)
        assert len(cable.seen) > 100_000 and (b"/confidential" in cable.seen) == (credential is None)
    finally:
        cable.listener.close()
        ensemble.remove()


def test_stalled_learners_and_scrapers_are_closed(make_server, tmp_path):
    ports = {"learnerQuorumPort": servers.free_port(), "learnerElectionPort": servers.free_port()}
    server = start(with_admin_port(make_server, {**ports, "zookeeperPasswords": "true", "initLimit": 2}))
    with Follower(tmp_path / "backup", "--server", server.hosts) as follower, ExitStack() as stack:
        follower.wait_until_following()
        stalled = [stall(stack, port, sent) for port in (*ports.values(), follower.port) for sent in (b"", b"G")]
        assert [read_to_end(sock) for sock in stalled] == [b""] * 6


def test_the_metrics_port_of_a_backup_serves_only_metrics_and_evicts_idle_connections(make_server, tmp_path):
    server = start(with_admin_port(make_server))
    with Follower(tmp_path / "backup", "--server", server.hosts) as follower, ExitStack() as stack:
        follower.wait_until_following()
        oldest, *_ = (stall(stack, follower.port) for _ in range(65))
        assert follower.metric("gaps_total") == 0
        oldest.settimeout(5)
        assert read_to_end(oldest) == b""
        with pytest.raises(urllib.error.HTTPError, match="404"):
            urllib.request.urlopen(f"http://127.0.0.1:{follower.port}/backup", timeout=5)


def start_shadow(make_server, settings):
    """Starts a shadow of an ensemble that is not running. Its attribute `control_port` is its peer port."""
    shadow = make_server()
    shadow.control_port = servers.free_port()
    shadow.data_dir.mkdir()
    (shadow.data_dir / "myid").write_text("1\n")
    lines = {f"server.{number}": f"127.0.0.1:{servers.free_port()}:{servers.free_port()};{servers.free_port()}" for number in (1, 2)}
    old = shadow.write_config(lines).rename(shadow.home / "old.cfg")
    own = {"standaloneEnabled": "false", "server.1": f"127.0.0.1:{shadow.control_port}:{servers.free_port()}"}
    config = shadow.write_config({**own, **settings})
    shadow.falconer_command = lambda: [servers.BINARY, "takeover", "shadow", config, "--from", old]
    shadow.spawn()
    wire.eventually(lambda: "proxy" in shadow.log() or not shadow.alive())
    assert shadow.alive(), shadow.log()
    return shadow


@pytest.mark.parametrize(
    ("demand", "reason"),
    [
        ({**STORES, "client.plaintext": "false", "client.portUnification": "true"}, "accept only TLS"),
        ({"enforce.auth.enabled": "true", "enforce.auth.schemes": "digest"}, "require digest authentication"),
        ({"DigestAuthenticationProvider.enabled": "false"}, "reject digest authentication"),
        ({"audit.enable": "true"}, "keep an audit log"),
    ],
    ids=["TLS", "authentication", "no digest", "audit"],
)
def test_a_shadow_stays_closed_if_it_cannot_meet_the_configuration(make_server, demand, reason):
    shadow = start_shadow(make_server, demand)
    assert f"do not proxy clients before the switch, because they {reason}" in shadow.log()
    with pytest.raises(ConnectionRefusedError):
        wire.connect(shadow.port)


def test_a_shadow_closes_tls_and_stalled_connections(make_server):
    shadow = start_shadow(make_server, {**STORES, "client.portUnification": "true", "nio.sessionlessCnxnTimeout": 500})
    with ExitStack() as stack:
        control = stall(stack, shadow.control_port)
        assert [read_to_end(stall(stack, shadow.port, sent)) for sent in (b"", b"\0\0\0\x2c\0", PARTIAL_HELLO)] == [b""] * 3
        assert len(read_to_end(control)) == 16, "only the nonce"


def test_a_shadow_obeys_only_a_command_with_the_peer_secret(make_server, tmp_path):
    secret = tmp_path / "secret"
    secret.touch(0o600)
    secret.write_text("the secret of the new ensemble, long enough\n")
    shadow = start_shadow(make_server, {"peerSecretFile": secret})

    def status():
        words = [servers.BINARY, "takeover", "status", shadow.home / "zoo.cfg"]
        return subprocess.run(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=30, check=False).stdout

    assert "connection closed" not in status()
    secret.write_text("the secret of another ensemble, long enough\n")
    assert "connection closed" in status()
