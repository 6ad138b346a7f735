"""The rules of the test run itself: which failures are retried, and which skips are failures."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.falconer_only("starts no server")

SAMPLES = """
import pytest
import timing

def attempt(name):
    with open(name, "a") as file:
        file.write("x")
        return file.tell()

def test_slow_once():
    timing.check(attempt("slow_once") > 1, "first attempt was slow")

def test_always_slow():
    attempt("always_slow")
    timing.check(False, "slow")

def test_slow_and_wrong():
    first = attempt("slow_and_wrong") == 1
    timing.check(not first, "slow")
    assert not first

@pytest.fixture
def crashing_server():
    yield
    assert attempt("slow_and_crashed") > 1

def test_slow_and_crashed(crashing_server):
    timing.check(False, "slow")

def test_missing_oracle():
    pytest.skip("no oracle")

@pytest.mark.may_skip("needs root")
def test_unprivileged():
    pytest.skip("not root")
"""


def run_samples(directory, *options, allow_skips="0"):
    """Runs SAMPLES under both plugins and returns pytest's output."""
    (directory / "test_samples.py").write_text(SAMPLES)
    (directory / "test_import.py").write_text("import pytest\npytest.importorskip('no_such_oracle')\n")
    command = [sys.executable, "-m", "pytest", "-p", "timing", "-p", "skips", "-rA", "--continue-on-collection-errors", *options]
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parent), "ALLOW_SKIPS": allow_skips}
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False).stdout


@pytest.mark.parametrize("workers", ["0", "1"])
def test_only_timing_is_retried_and_skips_fail(tmp_path, workers):
    output = run_samples(tmp_path, "-n", workers)
    expected = {"slow_once": 2, "always_slow": 3, "slow_and_wrong": 1, "slow_and_crashed": 1}
    assert {name: len((tmp_path / name).read_text()) for name in expected} == expected, output
    for line in [
        "TIMING RETRY test_samples.py::test_slow_once: attempt 1: first attempt was slow",
        "PASSED test_samples.py::test_slow_once",
        "FAILED test_samples.py::test_always_slow",
        "FAILED test_samples.py::test_slow_and_wrong",
        "ERROR test_samples.py::test_slow_and_crashed",
        "FAILED test_samples.py::test_missing_oracle",
        "ERROR test_import.py",
        " 1 skipped",
    ]:
        assert line in output


def test_skips_can_be_waived(tmp_path):
    assert " 3 skipped" in run_samples(tmp_path, allow_skips="1")
