"""Runs a test or a command in namespaces of its own."""

import ctypes
import functools
import inspect
import os
import subprocess
import sys

import prerequisites
import pytest

CLONE_NEWNS = 0x20000


def hide_mounts():
    """Hides this process's later mounts from other programs, whose new mount namespaces would keep them alive. Needs root."""
    if ctypes.CDLL(None).unshare(CLONE_NEWNS) == 0:
        # In a chroot, the root is no mount point and this fails.
        subprocess.run(["mount", "--make-rslave", "/"], check=False)


def unshare(*flags: str) -> list[str]:
    """Returns the words that run a command in the namespaces that `flags` name.

    Root gets no user namespace. In one, the servers of all concurrent tests would share the user's limit on locked memory.
    """
    user_namespace = [] if prerequisites.is_met("root") else ["--map-root-user"]
    return ["unshare", *user_namespace, *flags]


def isolated(test):
    """Runs the test in a child pytest inside a new network namespace."""

    @pytest.mark.needs("namespaces")
    @functools.wraps(test)
    def wrapper(**fixtures):
        if os.environ.get("IN_NETWORK_NAMESPACE"):
            return test(**fixtures)
        prefix = [*unshare("--net"), "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
        name = os.environ["PYTEST_CURRENT_TEST"].split("::", 1)[1].removesuffix(" (call)")
        command = [*prefix, sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"{inspect.getfile(test)}::{name}"]
        done = subprocess.run(command, env={**os.environ, "IN_NETWORK_NAMESPACE": "1"}, capture_output=True, text=True, check=False)
        assert done.returncode == 0 and "1 passed" in done.stdout, done.stdout + done.stderr
        return None

    return wrapper


def add_address(address):
    """Adds an address to the namespace of an `isolated` test. A server takes a caller from it for another host."""
    assert os.environ.get("IN_NETWORK_NAMESPACE")
    subprocess.run(["ip", "address", "add", f"{address}/32", "dev", "lo"], check=True)
