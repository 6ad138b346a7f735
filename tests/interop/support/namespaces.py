"""Runs a test in a network namespace of its own."""

import functools
import inspect
import os
import subprocess
import sys

import pytest


def isolated(test):
    """Runs the test in a child pytest inside a new network namespace."""

    @pytest.mark.needs("namespaces")
    @functools.wraps(test)
    def wrapper(**fixtures):
        if os.environ.get("IN_NETWORK_NAMESPACE"):
            return test(**fixtures)
        unshare = ["unshare", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
        name = os.environ["PYTEST_CURRENT_TEST"].split("::", 1)[1].removesuffix(" (call)")
        command = [*unshare, sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"{inspect.getfile(test)}::{name}"]
        done = subprocess.run(command, env={**os.environ, "IN_NETWORK_NAMESPACE": "1"}, capture_output=True, text=True, check=False)
        assert done.returncode == 0 and "1 passed" in done.stdout, done.stdout + done.stderr
        return None

    return wrapper


def add_address(address):
    """Adds an address to the namespace of an `isolated` test. A server takes a caller from it for another host."""
    assert os.environ.get("IN_NETWORK_NAMESPACE")
    subprocess.run(["ip", "address", "add", f"{address}/32", "dev", "lo"], check=True)
