"""A user's profile can be measured, and no result looks better founded than it is."""

import csv
import itertools
import signal
import tomllib

import pytest
import servers
import wire
from faulty_proxy import faulty
from loadgen_runs import SHORT, loadgen

pytestmark = pytest.mark.falconer_only("tests Falconer's load generator")
# Makes the server about a hundred times slower for a few blocking clients.
SLOW_PROFILE = "[[limits.rates]]\naddress = '127.0.0.1'\nrequests_per_s = 100\n"
TINY = ["-c", 2, "-o", 1, "-k", 2, "-w", 0, "-d", "300ms", "-t", 1]


@pytest.fixture
def local(tmp_path):
    return ["--falconer", servers.BINARY, "--dir", tmp_path]


@pytest.fixture
def profile(tmp_path):
    return tmp_path / "my.toml"


@pytest.mark.slow
@pytest.mark.time_limit(300)
def test_scale_compares_a_file_with_the_default(local, profile):
    profile.write_text(SLOW_PROFILE)
    text = loadgen("scale", "read", "--profile", profile, *local, *TINY)
    assert f"* `--profile {profile}` was worse for read with blocking clients" in text and "throughput" not in text


@pytest.mark.parametrize("command", ["scale", "tune --goal p99<1s"])
def test_a_bad_profile_is_rejected_before_any_run(local, profile, tmp_path, command):
    words = [*command.split(), "--profile", profile, *local]
    assert "expected a TOML file or one of default" in loadgen(*words, status=2)
    mistakes = {"[threads": "line 1", "threads.nonsense = 1": "unknown key", "data.log_dir = 'log'": "remove data.log_dir"}
    for text, message in mistakes.items():
        profile.write_text(text)
        assert message in loadgen(*words, status=2)
    assert list(tmp_path.iterdir()) == [profile]


def tune(local, output, *words, status=0):
    return loadgen("tune", "read", "--goal", "errors=0", "--arrivals", "constant", "--output", output, *local, *TINY, *words, status=status)


@pytest.mark.slow
@pytest.mark.time_limit(600)
def test_tune_starts_from_a_profile_and_keeps_its_settings(local, profile, tmp_path):
    profile.write_text(SLOW_PROFILE)
    text = tune(local, tmp_path / "tuned.toml", "--profile", profile, "--try", "data.snapshot_txns=200000", "--rounds", 2)
    assert f"Without the goal, {profile} reached" in text
    assert tomllib.loads((tmp_path / "tuned.toml").read_text())["limits"] == tomllib.loads(SLOW_PROFILE)["limits"]


@pytest.mark.slow
@pytest.mark.time_limit(300)
def test_tune_fails_if_its_budget_allows_no_candidate(local, profile, tmp_path):
    profile.write_text(SLOW_PROFILE)
    text = tune(local, tmp_path / "tuned.toml", "--profile", profile, "--budget", "1s", status=2)
    assert text.startswith("No candidate was tested") and "need a --budget of about" in text
    assert not (tmp_path / "tuned.toml").exists()


@pytest.mark.needs("zookeeper")
@pytest.mark.slow
@pytest.mark.time_limit(180)
def test_a_cold_jvm_is_named_in_the_headline(server, make_server, tmp_path):
    zookeeper = make_server(apache=True).start()
    sides = [f"zk={zookeeper.hosts}", f"falconer={server.hosts}"]
    text = loadgen("compare", *sides, "--workload", "read", *SHORT, "--rounds", 2, "--html", tmp_path / "html")
    assert "UNRELIABLE" in text.splitlines()[0] and "JVM was cold (use -w 20) in 2 of 4 runs" in text.splitlines()[0]
    assert "**" not in text and "JVM was cold" in (tmp_path / "html").read_text().partition("</h1>")[0]
    assert "JVM was cold" in loadgen("read", *SHORT, "--server", zookeeper.hosts).splitlines()[1]
    assert "JVM" not in loadgen("read", *SHORT, "--server", server.hosts)


def test_lost_requests_are_not_listed_as_errors(server):
    responses = itertools.count(1)

    def close_once(opcode, frame):
        if opcode == wire.SET_DATA and next(responses) == 5:
            raise ConnectionResetError
        return [frame]

    with faulty(server.port, close_once) as address:
        text = loadgen("write", *TINY[:-4], "--ops", 50, "--reconnect", "--server", address)
    assert "UNANSWERED   1 requests" in text and text.endswith("errors       0\n")


@pytest.mark.parametrize("loop", [[], ["--rate", 100]], ids=["closed", "open"])
def test_a_stall_at_the_end_is_in_the_last_row(make_server, tmp_path, loop):
    server = make_server().start()
    stall = f"kill -STOP {server.pid}; sleep 3; kill -CONT {server.pid}"
    try:
        loadgen("read", *TINY[:-4], "-d", 2, *loop, "--at", "500ms", stall, "--server", server.hosts, "--csv", tmp_path / "csv")
    finally:
        server.child.send_signal(signal.SIGCONT)
    rows = list(csv.DictReader((tmp_path / "csv").read_text().splitlines()))
    assert len(rows) == 2 and float(rows[-1]["max_us"]) >= 2_900_000


@pytest.mark.slow
@pytest.mark.time_limit(180)
def test_scale_fails_if_a_shipped_profile_does_not_start(tmp_path):
    binary = tmp_path / "falconer"
    refusal = 'for word; do test -f "$word" && grep -q huge_pages "$word" && exit 1; done'
    binary.write_text(f'#!/bin/sh\n{refusal}\nexec {servers.BINARY} "$@"\n')
    binary.chmod(0o755)
    text = loadgen("scale", "read", "--rounds", 1, "--falconer", binary, "--dir", tmp_path, *TINY, status=2)
    assert "the server did not start: with profile throughput" in text
