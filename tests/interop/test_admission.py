"""Where certificates are the only peer credential, a server takes part only after an operator has admitted it."""

import shutil
import subprocess
import time

import pytest
import servers
import wire
from kazoo.exceptions import ConnectionLoss, NewConfigNoQuorumError, NoAuthError
from sessions import end, kazoo_client

pytestmark = [pytest.mark.falconer_only("starts servers one by one"), pytest.mark.time_limit(120)]

SETTINGS = {
    **servers.QUICK,
    "standaloneEnabled": "false",
    "reconfigEnabled": "true",
    "sslQuorum": "true",
    "DigestAuthenticationProvider.superDigest": "super:lK75jTNcA+U9vtVEw5vB51mj/w4=",  # super:secret
}
# Makes a server skip the startup check of its own certificate.
UNCHECKED = {"portUnification": "true"}


def falconer(*words):
    done = subprocess.run([servers.BINARY, *map(str, words)], capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


class Cluster:
    """Servers 1 to 9, with one CA for servers and clients."""

    def __init__(self):
        self.home = servers.fresh_dir()
        self.certs = self.home / "certs"
        falconer("certs", "init", "--dir", self.certs)
        for name, hosts in [("server", ["--host", "127.0.0.1"]), ("elsewhere", ["--host", "other.example"]), ("127.0.0.1", [])]:
            falconer("certs", "add", name, *hosts, "--dir", self.certs)
        self.settings = {**SETTINGS, "ssl.quorum.trustStore.location": self.certs / "ca.pem"}
        self.servers = {number: servers.Server(home=self.home / str(number)) for number in range(1, 10)}
        self.lines = {
            number: f"127.0.0.1:{servers.free_port()}:{servers.free_port()};127.0.0.1:{server.port}"
            for number, server in self.servers.items()
        }

    def spawn(self, number, listed, certificate="server", **more):
        server = self.servers[number]
        server.data_dir.mkdir(parents=True, exist_ok=True)
        (server.data_dir / "myid").write_text(f"{number}\n")
        own = {"ssl.quorum.keyStore.location": self.certs / f"{certificate}.pem", **more}
        server.settings = {**self.settings, **own, **{f"server.{member}": self.lines[member] for member in listed}}
        return server.spawn()

    def start(self, *numbers):
        for number in numbers:
            self.spawn(number, numbers)
        self.wait_until_serving(*numbers)

    def wait_until_serving(self, *numbers):
        wire.eventually(lambda: all(servers.mode(self.servers[number]) for number in numbers))

    def spec(self, number):
        return f"server.{number}={self.lines[number]}"

    def members(self, *words, at):
        return falconer("members", *words, "--server", self.servers[at].hosts, "--auth", "digest:super:secret")

    def assert_rejected(self, number, by, reason):
        """Server `by` logs the reason, and server `number` does not come to serve."""
        wire.eventually(lambda: reason in self.servers[by].log() or servers.mode(self.servers[number]))
        time.sleep(1)
        assert self.servers[number].alive() and servers.mode(self.servers[number]) == ""

    def use_secret(self):
        secret = self.home / "peer.secret"
        secret.write_text("a peer secret that is long enough to be accepted\n")
        secret.chmod(0o600)
        self.settings["peerSecretFile"] = secret


@pytest.fixture
def cluster():
    made = Cluster()
    yield made
    for number, server in made.servers.items():
        print(f"--- {number}\n{server.log()}")
        server.remove()
    shutil.rmtree(made.home)


def reconfig(server, joining):
    """Retries as the super user until the new voters have caught up."""
    client = kazoo_client(server, timeout_s=8)
    client.add_auth("digest", "super:secret")

    def succeeds():
        try:
            return client.reconfig(joining=joining, leaving=None, new_members=None)
        except (NewConfigNoQuorumError, ConnectionLoss):
            return False

    wire.eventually(succeeds)
    end(client)


@pytest.mark.parametrize("number", [4, 9])
def test_a_client_certificate_is_rejected_for_any_id(cluster, number):
    """Id 4 is in the membership, and the certificate's common name is its host."""
    cluster.start(1)
    cluster.members("add", cluster.spec(4).replace(";", ":observer;"), at=1)
    cluster.spawn(number, [1, number], "127.0.0.1", **UNCHECKED)
    cluster.assert_rejected(number, by=1, reason="not a server certificate")


def test_an_unlisted_server_is_rejected_until_an_operator_adds_it(cluster):
    cluster.start(2, 3, 4)
    for number in (1, 5):
        cluster.spawn(number, [2, 3, 4, number])
        cluster.assert_rejected(number, by=2, reason="run `falconer members add`")
        cluster.members("add", cluster.spec(number), at=2)
        cluster.wait_until_serving(number)
    assert cluster.members(at=2).count("voter") == 4


def test_only_an_authorized_reconfig_admits_a_server(cluster):
    cluster.start(1)
    cluster.spawn(2, [1, 2])
    anonymous = kazoo_client(cluster.servers[1])
    with pytest.raises((NewConfigNoQuorumError, NoAuthError)):
        anonymous.reconfig(joining=cluster.spec(2), leaving=None, new_members=None)
    end(anonymous)
    cluster.assert_rejected(2, by=1, reason="is not in the membership")


@pytest.mark.parametrize("tool", ["reconfig", "members"])
def test_one_server_becomes_three(cluster, tool):
    cluster.start(2)
    cluster.spawn(1, [1, 2])
    cluster.spawn(3, [2, 3])
    if tool == "reconfig":
        reconfig(cluster.servers[2], f"{cluster.spec(1)},{cluster.spec(3)}")
    else:
        cluster.members("add", cluster.spec(1), cluster.spec(3), at=2)
    wire.eventually(lambda: sorted(servers.mode(cluster.servers[number]) for number in (1, 2, 3)) == ["follower", "follower", "leader"])
    wire.eventually(lambda: all("readmitted to the quorum" in cluster.servers[number].log() for number in (1, 3)))
    cluster.servers[2].kill()
    wire.eventually(lambda: "leader" in [servers.mode(cluster.servers[number]) for number in (1, 3)])


def test_an_admitted_id_needs_a_certificate_for_its_address(cluster):
    cluster.start(1)
    cluster.spawn(2, [1, 2], "elsewhere", **UNCHECKED)
    cluster.members("add", cluster.spec(2).replace(";", ":observer;"), at=1)
    cluster.assert_rejected(2, by=1, reason="does not match its host")


def test_a_removed_server_cannot_reconnect(cluster):
    cluster.start(1, 2, 3)
    cluster.servers[3].kill()
    cluster.wait_until_serving(1, 2)
    wire.eventually(lambda: "leader" in [servers.mode(cluster.servers[number]) for number in (1, 2)])
    cluster.members("remove", "3", at=1)
    cluster.spawn(3, [1, 2, 3])
    cluster.assert_rejected(3, by=1, reason="is not in the membership")


@pytest.mark.parametrize("wiped", [False, True])
def test_a_stale_server_follows_a_leader_that_was_added_in_its_absence(cluster, wiped):
    cluster.start(1, 2, 3)
    cluster.servers[1].terminate()
    cluster.spawn(4, [2, 3, 4])
    cluster.members("add", cluster.spec(4), at=2)
    cluster.members("lead", "4", at=2)
    if wiped:
        shutil.rmtree(cluster.servers[1].data_dir)
    cluster.spawn(1, [1, 2, 3])
    cluster.wait_until_serving(1)
    assert servers.mode(cluster.servers[4]) == "leader"


def test_the_peer_secret_admits_a_server_until_its_address_is_known(cluster):
    cluster.use_secret()
    cluster.start(1)
    cluster.spawn(2, [1, 2], "elsewhere", **UNCHECKED)
    cluster.wait_until_serving(2)
    cluster.members("add", cluster.spec(2).replace(";", ":observer;"), at=1)
    wire.eventually(lambda: "does not match its host" in cluster.servers[1].log())
    wire.eventually(lambda: not servers.mode(cluster.servers[2]))
