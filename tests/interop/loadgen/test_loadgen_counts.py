"""The throughput in a report is work that the server has done, by the server's own counters."""

import itertools
import json
import tomllib

import pytest
import servers
import wire
from faulty_proxy import faulty
from loadgen_runs import LOADGEN, loadgen, report
from recordings import TRACES

pytestmark = [pytest.mark.falconer_only("the load generator is under test"), pytest.mark.own_server]
WORKLOADS = {file.stem: tomllib.loads(file.read_text()) for file in sorted((servers.ROOT / "loadgen/workloads").glob("*.toml"))}
# No server answers so few clients at this rate, so the warm-up ends with a backlog that outlasts the run.
OVERLOAD = ["--rate", "500k", "-w", "100ms", "-d", "200ms"]
MODES = {
    "closed": ["-w", 0, "-d", "200ms"],
    "counted": ["-w", 0, "--ops", 50],
    "open": ["--rate", 300, "-w", 0, "-d", "200ms"],
    "overloaded": OVERLOAD,
}


def requests_and_sessions(server):
    """Returns the number of requests and handshakes that the server has received."""
    lines = servers.four_letters(server.port, b"mntr").splitlines()
    return int(dict(line.split("\t") for line in lines)["zk_packets_received"])


def counted(server, *arguments):
    before = requests_and_sessions(server)
    output = json.loads(loadgen(*arguments, "--json"))
    return output, requests_and_sessions(server) - before


def assert_honest(run, received):
    assert run["ops"] <= received and run["ops_per_s"] == pytest.approx(run["ops"] / run["seconds"])
    answered = [times["response"]["ops"] for name, times in run["operations"].items() if name not in ("unsent", "notify")]
    assert run["ops"] <= sum(answered) <= received


@pytest.mark.slow
@pytest.mark.sample(workload="mixed")
@pytest.mark.parametrize("workload", WORKLOADS)
def test_every_workload_reports_only_what_the_server_received(server, workload):
    keys = ["-k", 12] if WORKLOADS[workload].get("keys") else []
    population = ["--population", 4] if WORKLOADS[workload].get("population") else []
    for mode, flags in MODES.items():
        if mode == "counted" and len(WORKLOADS[workload].get("group", [])) > 1:
            continue
        # The setup and the cleanup also send requests, so they are kept small.
        small = ["-c", 4, "-o", 1, *keys, *population, "--keep", "--skip-final-check", "--root", f"/{mode}"]
        run, received = counted(server, workload, *small, *flags, "--server", server.hosts)
        assert_honest(run, received)
        assert mode != "counted" or run["ops"] == (0 if workload == "idle" else 50)


@pytest.mark.parametrize("mode", MODES)
def test_the_count_of_writes_is_at_most_the_version_of_the_node(server, client, mode):
    run = report(server, "write", "-c", 1, "-o", 1, "-k", 1, *MODES[mode], "--keep")
    version = client.exists("/falconer-loadgen/d0000/k0000000").version
    assert run["ops"] <= version
    if mode == "counted":
        assert run["ops"] == version == 50
    if mode == "overloaded":
        assert run["unsent"] == run["operations"]["unsent"]["response"]["ops"] > 0


@pytest.mark.parametrize("speed", [["--speed", "max"], ["--speed", "client"], ["--rate", "500k"]])
def test_a_replay_reports_only_what_the_server_received(server, speed):
    assert_honest(*counted(server, "replay", TRACES / "curator.trace", *speed, "--ops", 100, "-w", 0, "--server", server.hosts))


def test_an_overload_flatters_no_assertion_comparison_search_or_merged_report(server):
    load = ["-c", 1, "-o", 1, "-k", 1, *OVERLOAD]
    assert "FAILED ops>400000" in loadgen("write", *load, "--server", server.hosts, "--assert", "ops>400000", status=3)
    assert_honest(*counted(server, "write", *load, "--server", server.hosts, "--generators", "a,b", "--launch", LOADGEN))

    compared, received = counted(server, "compare", f"a={server.hosts}", f"b={server.hosts}", "--workload", "write", *load, "--rounds", 1)
    assert sum(side["reports"][0]["ops"] for side in compared["sides"]) <= received


@pytest.mark.slow
def test_a_search_lists_the_rate_that_was_answered(server):
    search = ["--find-max", "errors=0", "--rate", "64k", *OVERLOAD[2:]]
    found, received = counted(server, "write", "-c", 1, "-o", 1, "-k", 1, *search, "--server", server.hosts)
    assert found["curve"][-1]["ops_per_s"] < 50_000 and sum(point["ops_per_s"] * 0.2 for point in found["curve"]) <= received


def test_a_stall_in_the_warm_up_adds_nothing(server, tmp_path):
    """A proxy holds back the responses of the warm-up until the measured phase has begun."""
    load = ["write", "-c", 1, "-o", 500, "-k", 1, "--rate", 500, "--arrivals", "constant", "-w", 1, "-d", "500ms"]
    responses = itertools.count()

    def stall(opcode, frame):
        if opcode == wire.SET_DATA and next(responses) == 0:
            wire.eventually((tmp_path / "measuring").exists)
        return [frame]

    with faulty(server.port, stall) as address:
        run = json.loads(loadgen(*load, "--at", "0s", f"touch {tmp_path}/measuring", "--server", address, "--json"))
    assert run["ops_per_s"] <= 505


def test_a_run_below_one_second_has_no_worst_second(server):
    text = loadgen("write", "-c", 1, "-k", 1, *MODES["closed"], "--server", server.hosts, "--assert", "worst>0", status=3)
    assert "FAILED worst>0: not measured, because the run had no whole second" in text


def test_a_registry_counts_its_writes_and_reads_but_not_its_events(server):
    flags = ["-c", 4, "-k", 4, *MODES["closed"], "--keep", "--skip-final-check"]
    run, received = counted(server, "registry", *flags, "--server", server.hosts)
    assert_honest(run, received)
    assert set(run["operations"]) == {"get", "set", "notify"}
