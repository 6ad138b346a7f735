"""The load generator spares its user's nodes and passwords, and refuses endless input."""

import re
import subprocess

import pytest
from command_line import connected
from loadgen_runs import LOADGEN, SHORT, loadgen

pytestmark = pytest.mark.falconer_only("tests Falconer's load generator")


def test_a_root_that_is_the_users_is_kept(server, base):
    target = ("--server", server.hosts, "--root", base)
    with connected(server.hosts) as kazoo:
        created = kazoo.exists(base).czxid
        loadgen("write", *SHORT, *target)
        kazoo.set(base, b"precious")
        for command in (["write", *SHORT], ["clean"]):
            assert "has data" in loadgen(*command, *target, status=2)
        loadgen("write", *SHORT, *target, "--force")
        data, stat = kazoo.get(base)
        assert (data, stat.czxid, stat.numChildren) == (b"precious", created, 0)


def test_force_keeps_a_root_without_data(server, base):
    with connected(server.hosts) as kazoo:
        created = kazoo.exists(base).czxid
        kazoo.create(f"{base}/child")
        loadgen("write", *SHORT, "--server", server.hosts, "--root", base, "--force")
        stat = kazoo.exists(base)
        assert (stat.czxid, stat.numChildren) == (created, 0)


def test_no_report_has_the_password_of_a_command(server, tmp_path):
    files = [word for kind in ("save", "html", "md") for word in (f"--{kind}", tmp_path / kind)]
    command = f"FALCONER_AUTH=digest:ann:hunter2 touch {tmp_path}/ran"
    printed = loadgen("read", *SHORT, "--server", server.hosts, "--at", "0s", command, "--at", "0s", "true --sasl ann:hunter2", *files)
    assert (tmp_path / "ran").exists() and "true ***" in printed
    assert "hunter2" not in printed + "".join(file.read_text() for file in tmp_path.iterdir())


def test_a_label_stays_in_its_cell(server):
    printed = loadgen("compare", f"a|b={server.hosts}", f"c={server.hosts}", "--workload", "read", *SHORT, "--rounds", 2)
    tables = re.findall(r"(?:^\|.*\n)+", printed, re.MULTILINE)
    assert tables and all(len({len(re.findall(r"(?<!\\)\|", row)) for row in table.splitlines()}) == 1 for table in tables)


@pytest.mark.parametrize("words", ["merge /dev/zero /dev/zero", "worker"])
def test_endless_input_is_refused(words):
    script = f"ulimit -v 2000000; exec {LOADGEN} {words} </dev/zero"
    done = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False)
    assert done.returncode == 2 and "longer than the limit" in done.stdout + done.stderr
