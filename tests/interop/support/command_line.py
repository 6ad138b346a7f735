"""Runs `falconer` without the user's client configuration, and creates nodes for it."""

import os
import re
import subprocess
from contextlib import contextmanager

import servers
from kazoo.client import KazooClient

# What `cp -r` and `dump` print on standard error if they read from Falconer.
ZXID_OF_COPY = re.compile(r"falconer: read \S+ as of zxid 0x\w+\r?\n")


def run(*words, code=0, **variables):
    """Returns standard output, or standard error if the command is expected to fail."""
    environment = {**os.environ, "XDG_CONFIG_HOME": "/nonexistent", **variables}
    command = [str(servers.BINARY), *map(str, words)]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60, env=environment, check=False)
    assert done.returncode == code, (words, done.returncode, done.stdout, done.stderr)
    return done.stdout if code == 0 else done.stderr


@contextmanager
def connected(hosts):
    client = KazooClient(hosts, timeout=10)
    client.start()
    try:
        yield client
    finally:
        client.stop()
        client.close()


def create(server, path):
    with connected(server.hosts) as client:
        client.create(path, makepath=True)
