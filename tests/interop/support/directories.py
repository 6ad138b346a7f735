"""Helpers for tests that copy, mix and inspect the data and log directories of stopped servers."""

import re
import shutil
import subprocess

import servers
import wire
from sessions import end, kazoo_client

PATIENCE_S = 30
# A new server preallocates log segments in the background until it has this many.
SEGMENTS = 4


def until(what, is_done):
    wire.eventually(is_done, PATIENCE_S, 0.01, what if callable(what) else lambda: what)


def log_dir(server):
    return server.settings.get("dataLogDir", server.data_dir)


def with_log_dir(server):
    server.settings["dataLogDir"] = server.home / "log"
    return server


def copy(source, target):
    """Copies a file or a directory. The copies of log segments are sparse, which makes further copies cheap."""
    subprocess.run(["cp", "-aT", "--sparse=always", source, target], check=True)


def remove(directory):
    if directory.exists():
        directory.chmod(0o700)
        shutil.rmtree(directory)


def wait_for_service(server):
    until(server.log, lambda: server.serves() or not server.alive())
    assert server.alive(), f"exit code {server.child.returncode}:\n{server.log()}"
    return server


def superblock(server):
    return subprocess.run([servers.BINARY, "inspect", server.data_dir / "superblock"], capture_output=True, text=True).stdout


def wait_for_segments(server):
    """Waits until preallocation has finished, so that all later copies of the log have the same files."""
    until(server.log, lambda: re.search(rf"^segments +{SEGMENTS}$", superblock(server), re.MULTILINE))
    return server


def wait_for_voters(ensemble):
    """Waits until all servers are voters in the membership and are admitted."""
    for server in ensemble.servers:
        wait_for_service(server)
    client = kazoo_client(ensemble.servers[0])
    until(ensemble.logs, lambda: client.retry(client.get, "/zookeeper/config")[0].count(b":participant") == len(ensemble.servers))
    end(client)
    until(ensemble.logs, lambda: all(servers.mode(server) in ("leader", "follower") for server in ensemble.servers))


def write(server, prefix, count=3):
    """Creates nodes below / that hold their own names, and returns the names."""
    client = kazoo_client(server)
    names = {f"{prefix}-{number}" for number in range(count)}
    for name in sorted(names):
        client.create(f"/{name}", name.encode())
    end(client)
    return names


def read(server):
    """Returns the names of the nodes that `write` has created, after checking their data."""
    client = kazoo_client(server)
    client.retry(client.sync, "/")
    names = set(client.retry(client.get_children, "/")) - {"zookeeper"}
    assert [name for name in names if client.retry(client.get, f"/{name}")[0] != name.encode()] == []
    end(client)
    return names
