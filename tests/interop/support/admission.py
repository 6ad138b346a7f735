"""An ensemble whose peers have certificates as their only credential."""

import shutil
import subprocess
import time

import pytest
import servers
import wire

SETTINGS = {
    **servers.QUICK,
    "standaloneEnabled": "false",
    "reconfigEnabled": "true",
    "sslQuorum": "true",
    "DigestAuthenticationProvider.superDigest": "super:lK75jTNcA+U9vtVEw5vB51mj/w4=",  # super:secret
}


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
