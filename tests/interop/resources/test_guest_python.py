"""The test machines of packaging/tests/guest.sh have only Debian's Python, and a copy of this environment's packages."""

import os
import subprocess
import sysconfig

import pytest
import servers

PROGRAMS = {
    "try-cgroup-v2": ["-m", "pytest", "--collect-only", "-p", "no:cacheprovider"]
    + ["tests/interop/resources/test_leaks.py", "tests/interop/resources/test_memory_pool.py"],
    "try-production": ["-c", "import runpy; runpy.run_path('packaging/tests/production.py')"],
}


@pytest.mark.needs("debian-python")
@pytest.mark.parametrize("script", PROGRAMS)
def test_debians_python_imports_what_a_guest_runs(script):
    environment = {"PATH": os.defpath, "PYTHONPATH": sysconfig.get_path("purelib"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = ["/usr/bin/python3", "-B", *PROGRAMS[script]]
    done = subprocess.run(command, cwd=servers.ROOT, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
