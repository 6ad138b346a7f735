"""The rules of the test run itself: prerequisites, parts and memory limits."""

import os
import subprocess
import sys

import cgroups
import pytest

pytestmark = pytest.mark.falconer_only("starts no server")

NEEDS = """
import prerequisites
import pytest

@pytest.fixture(scope="module")
def package():
    prerequisites.require("package")

def test_skipped():
    pytest.skip("no oracle")

@pytest.mark.needs("examples")
def test_marked():
    pass

def test_with_fixture(package):
    pass

@pytest.mark.needs("examples", "package")
def test_both():
    pass
"""

PARTS = """
import pytest

pytestmark = pytest.mark.also_in(part="feed")

def test_quick():
    pass

@pytest.mark.slow
@pytest.mark.sample(size=1)
@pytest.mark.parametrize("size", [1, 2, pytest.param(3, marks=pytest.mark.long_only(part="soak"))])
def test_slow(size):
    pass
"""


@pytest.fixture
def run(tmp_path):
    """Runs a file of tests under the plugins, and returns pytest's exit code and output."""

    def run_source(source, *options, **variables):
        (tmp_path / "test_it.py").write_text(source)
        command = [sys.executable, "-m", "pytest", "-p", "prerequisites", "-p", "tiers", "-rA", *options]
        missing = {"FALCONER_EXAMPLES": "", "FALCONER_PACKAGE": "", "FALCONER_WAIVE": ""}
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path), **missing, **variables}
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout + done.stderr

    return run_source


@pytest.mark.parametrize("workers", ["0", "1"])
def test_only_a_waived_prerequisite_skips_a_test(run, workers):
    code, output = run(NEEDS, "-n", workers, FALCONER_WAIVE="examples")
    assert code == 1 and "1 failed, 1 skipped, 2 errors" in output
    for line in ["FAILED test_it.py::test_skipped", "ERROR test_it.py::test_with_fixture", "ERROR test_it.py::test_both"]:
        assert line in output
    assert "this test needs package" in output and "examples: 1 not run" in output


def test_a_waiver_skips_no_test_that_can_run(run):
    code, output = run(NEEDS, "-k", "not skipped", FALCONER_WAIVE="examples,package", FALCONER_EXAMPLES="built")
    assert code == 0 and "1 passed, 2 skipped" in output
    assert "package: 2 not run" in output and "examples: " not in output


def test_a_skipped_file_fails(run):
    code, output = run("import pytest\npytest.importorskip('no_such_oracle')\n")
    assert code != 0 and "ERROR test_it.py" in output


@pytest.mark.parametrize(("source", "waived"), [(NEEDS, "rot"), (NEEDS.replace("examples", "rot"), "")], ids=["waiver", "marker"])
def test_an_unknown_prerequisite_is_an_error(run, source, waived):
    code, output = run(source, FALCONER_WAIVE=waived)
    assert code != 0 and "unknown prerequisite rot" in output


@pytest.mark.parametrize(
    ("part", "cases"),
    [("run", "quick slow[1]"), ("interop", "slow[1] slow[2]"), ("feed", "quick slow[1] slow[2]"), ("soak", "slow[3]")],
)
def test_a_part_selects_its_tests(run, part, cases):
    _, output = run(PARTS, "--part", part, "--check-parts", "run interop feed soak")
    assert [line.partition("::test_")[2] for line in output.splitlines() if line.startswith("PASSED")] == cases.split()


def test_a_test_without_a_part_and_a_part_without_tests_are_errors(run):
    unnamed = "@pytest.mark.long_only\ndef test_unnamed():\n    pass\n"
    code, output = run(PARTS + unnamed, "--collect-only", "--check-parts", "run interop feed locks")
    assert code != 0
    for problem in ["test_slow[3]: no script selects the part 'soak'", "test_unnamed: no script selects", "the part 'locks' has no test"]:
        assert problem in output


def test_a_process_is_killed_at_its_memory_limit(memory_limit):
    def allocate(mib):
        return subprocess.run([*memory_limit(64), sys.executable, "-c", f"b'x' * ({mib} << 20)"], check=False).returncode

    assert (allocate(16), allocate(128)) == (0, -9)


@pytest.mark.parametrize(("slice_passes", "expected"), [("cpu memory", "user.slice"), ("cpu", ".")])
def test_the_parent_under_cgroup_v2_passes_on_the_memory_controller(tmp_path, slice_passes, expected):
    for group, controllers in {".": "", "user.slice": slice_passes, "user.slice/session.scope": ""}.items():
        (tmp_path / group).mkdir(exist_ok=True)
        (tmp_path / group / "cgroup.subtree_control").write_text(controllers)

    parent = cgroups.v2_parent(tmp_path, "/user.slice/session.scope")
    assert parent == tmp_path / expected and "memory" in (parent / "cgroup.subtree_control").read_text()
