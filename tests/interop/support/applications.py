"""Runs the processes of an application on the JVM beside an ensemble of three, for `.ci/long applications`."""

import contextlib
import json
import subprocess
import time
from pathlib import Path

import servers
from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss, NoNodeError

JAVA = ["java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
WAIT_S = 300


def run(command: list) -> list[str]:
    """Runs a program that must succeed, and returns the lines of its output."""
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=WAIT_S)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
    return done.stdout.splitlines()


def records(lines: list[str]) -> list[str]:
    """Separates what a test's program reports from what its libraries log."""
    return [line.removeprefix("record ") for line in lines if line.startswith("record ")]


class Cluster:
    """An ensemble, a client of it, and the application's processes by name."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.ensemble = servers.Ensemble(3, {**servers.QUICK, "tickTime": 2000}, apache=servers.ORACLE).list_client_ports()
        self.client = KazooClient(self.ensemble.hosts)
        self.nodes: dict[str, subprocess.Popen[bytes]] = {}

    @contextlib.contextmanager
    def running(self):
        try:
            self.ensemble.start()
            self.client.start()
            yield self
        finally:
            for name in list(self.nodes):
                self.kill(name)
            self.client.stop()
            self.ensemble.remove()

    def spawn(self, name: str, command: list[str], cwd: Path | None = None) -> None:
        with (self.directory / f"{name}.log").open("wb") as log:
            self.nodes[name] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=cwd)

    def kill(self, name: str) -> None:
        node = self.nodes.pop(name)
        node.kill()
        node.wait()

    def wait_until(self, condition) -> None:
        deadline = time.monotonic() + WAIT_S
        while True:
            try:
                if condition():
                    return
            except (ConnectionLoss, NoNodeError):
                pass
            logs = {name: (self.directory / f"{name}.log").read_text()[-3000:] for name in self.nodes}
            assert all(node.poll() is None for node in self.nodes.values()) and time.monotonic() < deadline, logs
            time.sleep(0.5)

    def read(self, path: str):
        return json.loads(self.client.retry(self.client.get, path)[0])

    def owner(self, path: str) -> int:
        """Returns the session of an ephemeral node."""
        _, stat = self.client.retry(self.client.get, path)
        return stat.ephemeralOwner

    def owners(self, path: str) -> dict[str, int]:
        """Returns the session of each ephemeral child."""
        children = self.client.retry(self.client.get_children, path)
        return {name: self.owner(f"{path}/{name}") for name in children}

    def kill_ensemble_leader(self) -> None:
        self.ensemble.leader().kill()
        self.ensemble.leader()
        self.wait_until(lambda: self.client.connected and self.client.sync("/"))
