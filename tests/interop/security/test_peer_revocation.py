"""`ssl.quorum.crlFile` takes a revoked server out of a running ensemble and keeps it out."""

import signal
import subprocess

import admission
import pytest
import servers
import wire
from admission import falconer
from certificate_checks import CONFIG
from sessions import end, kazoo_client

pytestmark = pytest.mark.falconer_only("ZooKeeper has no ssl.quorum.crlFile")

cluster = admission.cluster


def publish(cluster, file, *revoked):
    """Writes a revocation list of the cluster's CA."""
    for name, text in [("ca.cnf", CONFIG.format(name="ca")), ("ca.index", ""), ("ca.number", "01\n")]:
        (cluster.certs / name).write_text(text)
    for action in [*(f"-revoke {name}.pem" for name in revoked), "-gencrl -out next.crl"]:
        command = f"openssl ca -config ca.cnf -cert ca.pem -keyfile ca.key {action}"
        subprocess.run(command.split(), cwd=cluster.certs, check=True, capture_output=True)
    return (cluster.certs / "next.crl").rename(cluster.certs / file)


def test_a_revoked_peer_is_disconnected_and_rejected(cluster):
    falconer("certs", "add", "stolen", "--host", "127.0.0.1", "--dir", cluster.certs)
    checked = {"ssl.quorum.crlFile": publish(cluster, "peers.crl")}
    intact = [cluster.spawn(number, [1, 2, 3], **checked) for number in (1, 2)]
    revoked = cluster.spawn(3, [1, 2, 3], "stolen")
    wire.eventually(lambda: all(server.serves() for server in (*intact, revoked)))
    publish(cluster, "peers.crl", "stolen")
    for server in intact:
        server.child.send_signal(signal.SIGHUP)
    wire.eventually(lambda: not servers.mode(revoked))
    client = kazoo_client(intact[0])
    client.retry(client.ensure_path, "/after-revocation")
    end(client)
    revoked.kill()
    cluster.spawn(3, [1, 2, 3], "stolen")
    cluster.assert_rejected(3, by=1, reason="revoked")


def test_an_unusable_list_stops_the_start(cluster):
    server = cluster.spawn(1, [1], **{"ssl.quorum.crlFile": cluster.certs / "ca.pem"})
    assert server.wait(10) == 2 and "invalid revocation list" in server.log(), server.log()
