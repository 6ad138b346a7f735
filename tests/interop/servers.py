"""The server under test as a child process: start and wait until it serves, kill -9, SIGTERM, start again, look at its
memory. There are two kinds: the release binary of Falconer, and, as the oracle that shows whether a test is true, a real
Apache ZooKeeper when ZOOKEEPER_ORACLE=1 (ZOOKEEPER_CLASSPATH names the folder of its jars).
Refuses to touch a process that it has not started.
"""

import collections
import contextlib
import itertools
import os
import random
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BINARY = Path(os.environ.get("FALCONER_BIN", ROOT / "target" / "release" / "falconer"))
LOADGEN = Path(os.environ.get("FALCONER_LOADGEN_BIN", BINARY.with_name("falconer-loadgen")))
ORACLE = os.environ.get("ZOOKEEPER_ORACLE") == "1"
CLASSPATH = os.environ.get("ZOOKEEPER_CLASSPATH", "")
SERVING = "serving clients on"
START_LIMIT_S = 60
# Variables for every server, unless this process has set them.
VARIABLES = {}


def ports_of_this_process():
    """Ports of the loopback address, one after the other, for ever. They lie below the range of outgoing connections, so that none of these
    takes one before the server does, and tests that run at the same time have a part of their own each: a server that starts again finds
    its port free."""
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    share = (32768 - 20000) // int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    start = random.randrange(share)
    return (20000 + worker * share + (start + turn) % share for turn in itertools.count())


PORTS = ports_of_this_process()
# A bound UDP port claims the TCP port with the same number against other test processes, also while the server is down.
CLAIMS = collections.deque()
CLAIMS_MAX = 128


def free_port():
    """A port that nobody listens on at this moment, and that nobody else is given soon."""
    for port in PORTS:
        with socket.socket() as probe, socket.socket(type=socket.SOCK_DGRAM) as claim:
            try:
                claim.bind(("127.0.0.1", port))
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            CLAIMS.append(claim.dup())
        if len(CLAIMS) > CLAIMS_MAX:
            CLAIMS.popleft().close()
        return port


def fresh_dir():
    """A new folder on the disk that `target` is on, so that O_DIRECT is met too."""
    parent = ROOT / "target" / "tmp"
    parent.mkdir(parents=True, exist_ok=True)
    return Path(tempfile.mkdtemp(prefix="interop-", dir=parent))


def four_letters(port, word, timeout_s=5):
    """Sends a four-letter word on a connection of its own; everything that comes back."""
    with socket.create_connection(("127.0.0.1", port), timeout=timeout_s) as sock:
        sock.sendall(word)
        answer = b""
        while chunk := sock.recv(65536):
            answer += chunk
        return answer.decode()


class Server:
    """One server with its folder. `settings` become lines of a zoo.cfg, unless `config` is its path already; `flags` are
    Falconer's own, and without settings Falconer runs without any file. `prefix` are words before the command. `apache`
    chooses the kind for this server alone, and `java_options` are for that kind."""

    def __init__(self, settings=None, flags=(), home=None, data_dir=None, prefix=(), apache=None, java_options=()):
        self.home = home or fresh_dir()
        self.data_dir = data_dir or self.home / "data"
        self.port = free_port()
        self.settings = settings
        self.config = None
        self.flags = list(flags)
        self.prefix = list(prefix)
        self.apache = ORACLE if apache is None else apache
        self.java_options = list(java_options)
        self.jars_dir = CLASSPATH
        self.log_file = self.home / "server.log"
        self.log_start = 0
        self.child = None

    @property
    def hosts(self):
        return f"127.0.0.1:{self.port}"

    @property
    def pid(self):
        return self.child.pid

    def write_config(self, settings):
        """Writes the zoo.cfg unless there is one; returns its path."""
        if self.config:
            return self.config
        path = self.home / "zoo.cfg"
        lines = {"dataDir": self.data_dir, "clientPort": self.port, **settings}
        path.write_text("".join(f"{key}={value}\n" for key, value in lines.items()))
        return path

    def falconer_command(self):
        command = [*self.prefix, str(BINARY), "serve"]
        if self.settings is None and self.config is None:
            command += ["--client-port", str(self.port), "--data-dir", str(self.data_dir)]
        else:
            command.append(str(self.write_config(self.settings)))
        return command + ([] if "--shards" in self.flags else ["--shards", "2"]) + list(self.flags)

    def apache_command(self):
        config = self.write_config({"tickTime": 2000, **(self.settings or {})})
        jars = f"{self.home}:{self.jars_dir}/*"
        quiet = ["-Dzookeeper.admin.enableServer=false", "-Dlog4j2.level=WARN", "-Xmx1g", "-XX:+UseSerialGC"]
        return [*self.prefix, "java", *quiet, *self.java_options, "-cp", jars, "org.apache.zookeeper.server.quorum.QuorumPeerMain", str(config)]

    def spawn(self):
        """Starts the process without waiting for anything."""
        assert self.apache or BINARY.exists(), f"{BINARY} is missing: cargo build --release, or set FALCONER_BIN"
        command = self.apache_command() if self.apache else self.falconer_command()
        self.log_start = self.log_file.stat().st_size if self.log_file.exists() else 0
        with self.log_file.open("ab") as log:
            self.child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=VARIABLES | os.environ)
        return self

    def start(self):
        """Starts the process and waits until clients are served."""
        self.spawn()
        deadline = time.monotonic() + START_LIMIT_S
        while not self.serves():
            assert self.alive(), f"the server ended with {self.child.returncode}:\n{self.log()}"
            assert time.monotonic() < deadline, f"the server does not serve:\n{self.log()}"
            time.sleep(0.01)
        return self

    def serves(self):
        if not self.apache:
            return SERVING in self.log()
        try:
            return "Mode: standalone" in four_letters(self.port, b"srvr")
        except OSError:
            return False

    def alive(self):
        return self.child is not None and self.child.poll() is None

    def log(self):
        """What this start has printed so far."""
        if not self.log_file.exists():
            return ""
        return self.log_file.read_bytes()[self.log_start :].decode(errors="replace")

    def wait(self, timeout_s=20):
        """Waits for the end; the exit code."""
        return self.child.wait(timeout=timeout_s)

    def kill(self):
        """kill -9."""
        self.child.kill()
        self.child.wait()

    def terminate(self):
        """SIGTERM; the exit code and how long it took in seconds."""
        begin = time.monotonic()
        self.child.send_signal(signal.SIGTERM)
        code = self.wait()
        return code, time.monotonic() - begin

    def threads(self, file):
        """Returns the fields of /proc/PID/task/TID/`file`, by thread name. Threads that exit meanwhile are left out."""
        found = {}
        for task in Path(f"/proc/{self.pid}/task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                found[(task / "comm").read_text().strip()] = (task / file).read_text().split()
        return found

    def resident_mib(self):
        for line in Path(f"/proc/{self.pid}/status").read_text().splitlines():
            if line.startswith("VmRSS:"):
                return int(line.split()[1]) / 1024
        raise AssertionError("no VmRSS: the process is gone")

    def remove(self):
        """Stops what still runs and removes the folder."""
        if self.alive():
            self.kill()
        shutil.rmtree(self.home, ignore_errors=True)


# An ensemble whose sessions may end soon, and that has time to come about on a machine that does other things.
QUICK = {
    "tickTime": 500,
    "initLimit": 20,
    "syncLimit": 10,
    "maxClientCnxns": 0,
    "4lw.commands.whitelist": "*",
}


class Ensemble:
    """Several Falconers, or Apache servers, each with a zoo.cfg and a `myid`. Links between them are theirs."""

    def __init__(self, count, settings, apache=False, java_options=()):
        self.home = fresh_dir()
        ports = [(free_port(), free_port()) for _ in range(count)]
        lines = {f"server.{number}": f"127.0.0.1:{peer}:{election}" for number, (peer, election) in enumerate(ports, 1)}
        self.servers = []
        for number in range(1, count + 1):
            home = self.home / str(number)
            (home / "data").mkdir(parents=True)
            (home / "data" / "myid").write_text(f"{number}\n")
            own = {**settings, **lines}
            self.servers.append(Server(settings=own, home=home, apache=apache, java_options=java_options))

    def list_client_ports(self):
        """Their list says whose client port is which, as it has to where servers share a machine and somebody looks for all of them."""
        ports = {f"server.{number}": server.port for number, server in enumerate(self.servers, 1)}
        for server in self.servers:
            server.settings.update({name: f"{server.settings[name]};{port}" for name, port in ports.items()})
        return self

    @property
    def hosts(self):
        return ",".join(server.hosts for server in self.servers)

    def start(self):
        for server in self.servers:
            server.spawn()
        for server in self.servers:
            self.wait_until_serving(server)
        return self

    def wait_until_serving(self, server):
        deadline = time.monotonic() + START_LIMIT_S
        if server.apache:
            # ZooKeeper's followers give an elected leader half a second to open its port, and then elect another. The first one waits
            # for them until `initLimit` has passed.
            deadline += int(server.settings.get("initLimit", 0)) * int(server.settings.get("tickTime", 2000)) / 1000
        # Falconer answers clients before its vote counts, and prints its ready line after that. Only then may another server fail.
        while mode(server) not in ("leader", "follower") or not (server.apache or server.serves()):
            assert server.alive(), f"the server ended with {server.child.returncode}:\n{server.log()}"
            assert time.monotonic() < deadline, f"{server.home} does not serve:\n{self.logs()}"
            time.sleep(0.02)

    def logs(self):
        """What every server has printed, and whether it has ended."""
        return "\n".join(f"== {server.home}, ended: {not server.alive()}\n{server.log()}" for server in self.servers)

    def leader(self):
        """The server that leads; waits for one."""
        deadline = time.monotonic() + START_LIMIT_S
        while True:
            for server in self.servers:
                if server.alive() and mode(server) == "leader":
                    return server
            assert time.monotonic() < deadline, f"nobody leads:\n{self.logs()}"
            time.sleep(0.02)

    def remove(self):
        """Stops what still runs and removes the folder."""
        for server in self.servers:
            server.remove()
        shutil.rmtree(self.home, ignore_errors=True)


def mode(server):
    """What a server says it is; empty if it says nothing."""
    try:
        answer = four_letters(server.port, b"srvr", timeout_s=1)
    except OSError:
        return ""
    return next((line.removeprefix("Mode: ") for line in answer.splitlines() if line.startswith("Mode: ")), "")
