"""Fixtures of the tests that packaging/try-kubernetes runs."""

import os
import secrets
import sys
from pathlib import Path

import pytest
from namespace import Namespace
from writer import Writer

# For leak_probe.
sys.path.append(str(Path(__file__).parents[1]))


@pytest.fixture
def cluster(tmp_path):
    assert os.environ.get("KUBECONFIG") == "/run/cluster/kubeconfig", "these tests delete all volumes; run packaging/try-kubernetes"
    namespace = Namespace(f"test-{secrets.token_hex(2)}", tmp_path)
    yield namespace

    # For the report of a failed test.
    logs = "kubectl logs -l app.kubernetes.io/name=falconer --all-containers --prefix --ignore-errors --tail 15"
    print(namespace.attempt(f"kubectl get pods,jobs; kubectl events --types Warning | tail; {logs}").stdout)
    namespace.delete()


@pytest.fixture
def start_writer(cluster):
    writers = []

    def start(**options):
        writers.append(Writer(cluster, **options))
        return writers[-1]

    yield start
    for writer in writers:
        writer.stop()
