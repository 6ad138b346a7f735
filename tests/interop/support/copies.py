"""Helpers for the tests of backups and copies: a server with an admin port, a running `backup --follow`, and a description of a subtree."""

import os
import re
import subprocess
import time
import urllib.request
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, NamedTuple

import servers
import wire

SETTINGS = {"tickTime": 500, "maxClientCnxns": 0, "extendedTypesEnabled": "true", "znode.container.checkIntervalMs": 3_600_000}
TYPED_STAT = 2010
SUBTREE_PAGE = 2024
CONTAINER_OWNER = -(2**63)


class Node(NamedTuple):
    """What a copy must preserve."""

    data: bytes | None
    acl: list[tuple[int, str, str]]
    owner: int
    next_sequence: int


def falconer(*words: object, code: int | None = 0, stdin: bytes = b"", **variables: str) -> subprocess.CompletedProcess[bytes]:
    """Runs a command, and checks its exit code unless `code` is None."""
    command = [str(servers.BINARY), *map(str, words)]
    done = subprocess.run(command, input=stdin, capture_output=True, timeout=60, check=False, env={**os.environ, **variables})
    assert code in (None, done.returncode), (words, done.returncode, done.stdout, done.stderr)
    return done


def with_admin_port(make_server: Any, settings: dict[str, Any] | None = None, **options: Any) -> Any:
    """Returns a server that is not started yet. Its attribute `url` is its admin port."""
    port = servers.free_port()
    server = make_server({**SETTINGS, "admin.serverPort": port, **(settings or {})}, **options)
    server.url = f"http://127.0.0.1:{port}"
    return server


def start(server: Any) -> Any:
    """Starts a server and waits for its admin port."""
    server.start()
    wire.eventually(lambda: responds(f"{server.url}/readyz"))
    return server


def responds(url: str) -> bool:
    try:
        with urllib.request.urlopen(url, timeout=5):
            return True
    except OSError:
        return False


def admin_request(server: Any, route: str, body: bytes | None = None) -> bytes:
    """Sends the request that the console sends."""
    headers = {"Authorization": f"Bearer {(server.data_dir / 'token').read_text()}", "Content-Type": "application/octet-stream"}
    with urllib.request.urlopen(urllib.request.Request(server.url + route, body, headers), timeout=20) as response:
        return bytes(response.read())


def describe(session: Any, root: str, types: bool = True) -> dict[str, Node]:
    """Returns the nodes at and below `root` by relative path, except ephemeral ones. ZooKeeper needs `types=False`."""
    nodes: dict[str, Node] = {}
    waiting = [root] if session.exists(root) else []
    while waiting:
        path = waiting.pop()
        data, stat = session.get_data(path)
        if stat.ephemeral_owner == 0:
            owner = session.ok(TYPED_STAT, wire.string(path)).stat().ephemeral_owner if types else 0
            acl = session.ok(wire.GET_ACL, wire.string(path)).acl()
            nodes[path.removeprefix(root)] = Node(data, acl, owner, (stat.cversion + stat.num_children) // 2)
            waiting += [f"{path}/{name}" for name in session.children(path)[0]]
    return nodes


def now() -> str:
    """Returns a time that is later than all earlier transactions and earlier than all later ones."""
    time.sleep(0.003)
    moment = datetime.now(UTC).strftime("%Y-%m-%d %H:%M:%S.%f")[:-3]
    time.sleep(0.003)
    return moment


class Follower:
    """A running `backup --follow`."""

    def __init__(self, directory: Path, *options: object, launcher: tuple[str, ...] = ()) -> None:
        self.port = servers.free_port()
        self.log_file = directory.with_suffix(".log")
        command = [*launcher, servers.BINARY, "backup", "--follow", directory, "--metrics-address", f"127.0.0.1:{self.port}", *options]
        with self.log_file.open("wb") as log:
            self.child = subprocess.Popen(list(map(str, command)), stdout=log, stderr=log)

    def __enter__(self) -> "Follower":
        return self

    def __exit__(self, *_: object) -> None:
        self.child.kill()
        self.child.wait()

    def log(self) -> str:
        return self.log_file.read_text()

    def wait_until_following(self) -> None:
        wire.eventually(lambda: "following from" in self.log() or self.child.poll() is not None)
        assert "following from" in self.log(), self.log()

    def metric(self, name: str) -> float:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port}/metrics", timeout=5) as response:
            return float(re.findall(rf"^falconer_backup_{name} (\S+)$", response.read().decode(), re.MULTILINE)[0])

    def wait_until_current(self, within_s: float = 30) -> None:
        """Waits until the backup holds everything that was committed before this call."""
        self.wait_until_following()
        begin = time.monotonic() + 0.05
        wire.eventually(lambda: time.monotonic() - self.metric("lag_seconds") > begin, within_s, 0.05)

    def stop(self) -> None:
        self.child.terminate()
        assert self.child.wait(10) == 0, self.log()


def write(server, path, data):
    """Creates or sets a node, and returns the zxid."""
    session = wire.open_session(server.port)
    if not session.exists(path):
        session.create(path)
    zxid = session.set_data(path, data).mzxid
    session.ok(wire.CLOSE_SESSION)
    return zxid


def read(server, path):
    return wire.open_session(server.port).get_data(path)[0]
