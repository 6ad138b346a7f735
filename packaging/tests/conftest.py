"""Fixtures of the tests that packaging/try-images runs."""

import containers
import pytest


@pytest.fixture(scope="session", autouse=True)
def network():
    containers.create_network()


@pytest.fixture(autouse=True)
def remove_containers():
    yield
    containers.run("podman", "rm", "--all", "--force", "--time", "0", "--volumes")
    containers.run("podman", "volume", "prune", "--force")
