"""Servers as an on-call engineer sees them, and the means to break them."""

import contextlib
import json
import os
import shutil
import signal
import subprocess

import host_disk
import servers
from wire import eventually

SECRET = "0123456789abcdef" * 2


class Site(contextlib.ExitStack):
    """One or more servers with metrics. Leaving the context stops everything that was started."""

    def __init__(self, count=3):
        super().__init__()
        self.ensemble = servers.Ensemble(count, servers.QUICK | {"minSessionTimeout": 1000, "maxSessionTimeout": 600_000})
        self.callback(self.ensemble.remove)
        self.home, self.servers = self.ensemble.home, self.ensemble.servers
        self.tls_options = {}
        for server in self.servers:
            server.flags = ["--shards", "1"]
            server.settings |= {"clientPortAddress": "127.0.0.1", "admin.serverPort": servers.free_port()}
            if count > 1:
                server.settings["peerSecretFile"] = write_secret(server, SECRET)
        self.admin_ports = [server.settings["admin.serverPort"] for server in self.servers]

    def configure(self, settings):
        for server in self.servers:
            server.settings |= settings

    def start(self):
        for server in self.servers:
            server.spawn()
        self.await_health()
        return self

    def await_health(self):
        eventually(lambda: self.status()["state"] == "healthy", 120, 1)

    def falconer(self, *words, hosts=None):
        command = [servers.BINARY, *words, "--server", hosts or self.ensemble.hosts]
        return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)

    def status(self, hosts=None):
        return host_disk.without_its_findings(json.loads(self.falconer("status", "--json", "--timeout=3s", hosts=hosts).stdout))

    def logs(self):
        return "\n".join(server.log_file.read_text() for server in self.servers)

    def pick(self, role, count=1):
        """Returns `count` servers whose role is `leader` or `follower`, or all servers for `all`."""
        if role == "all":
            return self.servers
        leader = self.ensemble.leader()
        return [leader] if role == "leader" else [server for server in self.servers if server is not leader][:count]

    @contextlib.contextmanager
    def firewall(self, numbers, only_new=False):
        """Closes the peer ports of these servers, in an `isolated` test. Two servers need only one open port for their link."""
        assert os.environ.get("IN_NETWORK_NAMESPACE")
        for number in numbers:
            port = self.servers[0].settings[f"server.{number}"].split(":")[1]
            rule = ["-p", "tcp", "--dport", port, *["--syn"] * only_new, "-j", "DROP"]
            subprocess.run(["iptables", "-A", "INPUT", *rule], check=True)
        yield
        subprocess.run(["iptables", "-F", "INPUT"], check=True)

    @contextlib.contextmanager
    def throttled_links(self, rate):
        """Makes all peer links share one rate, in an `isolated` test."""

        def tc(words):
            subprocess.run(["tc", *words.split()], check=True)

        assert os.environ.get("IN_NETWORK_NAMESPACE")
        tc("qdisc add dev lo root handle 1: htb")
        tc(f"class add dev lo parent 1: classid 1:1 htb rate {rate} quantum 65536")
        for number in range(1, len(self.servers) + 1):
            port = self.servers[0].settings[f"server.{number}"].split(":")[1]
            for side in ("sport", "dport"):
                tc(f"filter add dev lo parent 1: protocol ip u32 match ip {side} {port} 0xffff flowid 1:1")
        yield
        tc("qdisc del dev lo root")

    def use_tls(self):
        self.issue()
        self.configure({"ssl.keyStore.location": self.home / "store.pem", "ssl.trustStore.location": self.home / "root.crt"})
        self.configure({"client.portUnification": "true", "ssl.clientAuth": "none"})
        self.tls_options = {"use_ssl": True, "ca": str(self.home / "root.crt")}

    def issue(self, **days):
        """Issues a root, an intermediate and a leaf, which last a year unless `days` says otherwise. Their keys stay the same."""

        def openssl(words):
            subprocess.run(["openssl", *words.split()], cwd=self.home, check=True, capture_output=True)

        signer = "-key root.key"
        for name in ("root", "intermediate", "leaf"):
            if not (self.home / f"{name}.key").exists():
                openssl(f"genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out {name}.key")
            (self.home / "extensions").write_text("subjectAltName=IP:127.0.0.1" if name == "leaf" else "basicConstraints=critical,CA:true")
            openssl(f"req -new -key {name}.key -subj /CN={name} -out request")
            openssl(f"x509 -req -in request {signer} -days {days.get(name, 365)} -extfile extensions -out {name}.crt")
            signer = f"-CA {name}.crt -CAkey {name}.key"
        parts = [(self.home / name).read_text() for name in ("leaf.key", "leaf.crt", "intermediate.crt")]
        (self.home / "store.pem").write_text("".join(parts))


def write_secret(server, text):
    path = server.home / "peer.secret"
    path.touch(0o600)
    path.write_text(text)
    return path


def restart(server):
    if server.alive():
        server.terminate()
    server.spawn()


def wipe(server):
    """Stops the server and leaves only its id."""
    server.kill()
    own_id = (server.data_dir / "myid").read_text()
    shutil.rmtree(server.data_dir)
    server.data_dir.mkdir()
    (server.data_dir / "myid").write_text(own_id)


@contextlib.contextmanager
def killed(victims):
    for server in victims:
        server.kill()
    yield
    for server in victims:
        server.spawn()


@contextlib.contextmanager
def frozen(victims):
    for server in victims:
        server.child.send_signal(signal.SIGSTOP)
    yield
    for server in victims:
        server.child.send_signal(signal.SIGCONT)


def delayed_log(victims, delay="600s"):
    """Delays the log writes of running servers, which must use epoll."""
    return injected(victims, "pwritev2", f"delay_enter={delay}")


@contextlib.contextmanager
def injected(victims, calls, fault):
    command = ["strace", "-f", "-qq", "-o", "/dev/null", "-e", f"trace={calls}", "-e", f"inject={calls}:{fault}"]
    with subprocess.Popen([*command, *(f"--attach={server.pid}" for server in victims)]) as strace:
        try:
            yield
        finally:
            strace.kill()
