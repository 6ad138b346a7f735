"""Workloads with tasks: their language, their checks, and a fleet and a registry that lose their leader."""

import collections
import itertools
import json
import time

import pytest
import servers
import wire
from faulty_proxy import faulty
from loadgen_runs import LOADGEN, loadgen, report

pytestmark = pytest.mark.falconer_only("the load generator is under test")
ROOT = "/falconer-loadgen"


@pytest.fixture
def workload(tmp_path):
    def write(text):
        (tmp_path / "mine.toml").write_text(text)
        return tmp_path / "mine.toml"

    return write


def counts(run):
    return {name: times["response"]["ops"] for name, times in run["operations"].items()}


@pytest.mark.own_server
def test_a_skewed_choice_is_used_by_several_steps_and_a_write_depends_on_the_version_read(server, client, workload):
    file = workload("""
        connections = 3
        outstanding = 2
        node = [{ path = "/t/{0..9}/log" }]
        [[task]]
        name = "commit"
        steps = [
            { do = "get", path = "/t/{table=0..9 zipf 2}", save = "state" },
            { do = "set", path = "{state}", version = "{state.version}", allow = ["BadVersion"] },
            { do = "create", path = "/t/{table}/log/{table}-", sequential = true },
        ]""")
    run = report(server, file, "-w", 0, "--ops", 900, "--keep")
    versions = [client.exists(f"{ROOT}/t/{table}").version for table in range(10)]
    logs = [client.children(f"{ROOT}/t/{table}/log")[0] for table in range(10)]
    assert versions == [len(log) for log in logs] and all(name.startswith(f"{table}-") for table, log in enumerate(logs) for name in log)
    assert versions[0] > 2 * max(versions[5:]) and sum(versions) < counts(run)["set"], "table 0 is hot, and some writers lost"
    committed, aborted = (run["tasks"][name]["ops"] for name in ("commit", "commit-aborted"))
    assert committed <= sum(versions) and committed + aborted >= counts(run)["set"] - 6


def test_a_task_that_never_reaches_its_end_meets_no_objective(server, workload):
    steps = '[{ do = "get", path = "/typo", allow = ["NoNode"] }, { do = "set", path = "/typo" }]'
    file = workload(f'[[task]]\nname = "commit"\nsteps = {steps}')
    text = loadgen(file, "-c", 1, "-w", 0, "--ops", 20, "--assert", "commit.p99<60s", "--server", server.hosts, status=3)
    assert "FAILED commit.p99<60s: not measured" in text and "commit-aborted" in text


def test_a_pause_holds_its_actor_back_but_is_no_latency_and_does_not_delay_the_end(server, workload):
    steps = '[{ do = "exists", path = "/a" }, { do = "pause", ms = %d }, { do = "sync", path = "/a" }]'
    text = f'connections = 1\noutstanding = 1\nnode = [{{ path = "/a" }}]\n[[task]]\nname = "slow"\nsteps = {steps}'
    run = report(server, workload(text % 200), "-w", 0, "--ops", 6)
    assert run["seconds"] >= 0.6 and run["tasks"]["slow"]["mean_us"] * 3 < (run["seconds"] - 0.59) * 1e6
    assert counts(report(server, workload(text % 3_600_000), "-w", 0, "-d", 1)) == {"exists": 1}


GROUPS = """
    node = [{ path = "/a/{0..3}" }]
    [[group]]
    name = "writers"
    connections = 2
    rate = 20
    task = [{ name = "update", steps = [{ do = "exists", path = "/a" }, { do = "set", path = "/a/{0..3}" }] }]
    [[group]]
    name = "readers"
    connections = 4
    rate = 60
    start = [{ do = "create", path = "/a/0/reader-{actor}", ephemeral = true }]
    end = [{ do = "exists", path = "/a/0/reader-{actor}" }]
    watch = [{ kind = "KIND", path = "/a/{1..3}" }]
    task = [{ name = "poll", steps = [{ do = "sync", path = "/a" }] }]"""


@pytest.mark.parametrize(("flags", "factor"), [([], 1), (["--rate", 200, "-c", 3, "--generators", "a,b", "--launch", LOADGEN], 2)])
def test_groups_keep_the_proportions_of_their_rates(server, workload, flags, factor):
    run = report(server, workload(GROUPS.replace("KIND", "persistent")), "-w", 0, "-d", 1, "--arrivals", "constant", *flags)
    assert run["offered_per_s"] == pytest.approx(100 * factor) and "writers" in run["title"]
    # A busy machine may start the schedule late, or leave some of it unsent.
    tasks = {name: times["ops"] for name, times in run["tasks"].items()}
    assert 0 < tasks["update"] <= 20 * factor and tasks["update"] < tasks["poll"] <= 60 * factor


@pytest.mark.slow
@pytest.mark.sample(kind="recursive", has_zxids=True)
@pytest.mark.parametrize("kind", ["persistent", "recursive", "data", "exist"])
@pytest.mark.parametrize("has_zxids", [True, False])
def test_the_latency_of_an_event_counts_from_its_write(server, workload, kind, has_zxids):
    def late(opcode, frame):
        time.sleep(0.03 * (opcode is None))
        return [frame if has_zxids or opcode is not None else frame[:4] + b"\xff" * 8 + frame[12:]]

    with faulty(server.port, late) as address:
        file = workload(GROUPS.replace("KIND", kind))
        run = json.loads(loadgen(file, "-c", 2, "-w", "200ms", "-d", "600ms", "--server", address, "--json"))
    assert run["events"] > 0 and run["ops"] <= sum(counts(run).values()) - counts(run).get("notify", 0)
    if has_zxids or kind in ("data", "exist"):
        assert run["operations"]["notify"]["response"]["p50_us"] >= 30_000
    else:
        assert "notify" not in run["operations"]


def nth(wanted, number, change):
    """Returns a fault that changes one response to the opcode `wanted`, or one event."""
    seen = collections.defaultdict(itertools.count)
    return lambda opcode, frame: change(frame) if opcode == wanted and next(seen[opcode]) == number else [frame]


def earlier_response():
    first = []

    def fault(opcode, frame):
        if opcode == wire.GET_DATA and len(frame) > 200:
            first.append(frame)
            return [frame[:16] + first[0][16:]]
        return [frame]

    return fault


def other_last_digit(name):
    def fault(_, frame):
        at = frame.find(name)
        return [frame if at < 0 else frame[: at + len(name) - 1] + b"9" + frame[at + len(name) :]]

    return fault


@pytest.mark.slow
@pytest.mark.sample(kind="lost-event")
@pytest.mark.parametrize(
    ("load", "fault", "kind"),
    [
        ("clickhouse-insert", lambda: nth(None, 1, lambda frame: []), "lost-event"),
        ("clickhouse-insert", lambda: nth(None, 1, lambda frame: [frame] * 2), "duplicate-event"),
        ("clickhouse-insert", earlier_response, "data"),
        ("clickhouse-insert", lambda: other_last_digit(b"queue-0000000001"), "sequence"),
        ("clickhouse-insert", lambda: other_last_digit(b"\x0elog-0000000100"), "list"),
        ("discovery", lambda: nth(None, 1, lambda frame: []), "lost-event"),
        ("discovery", lambda: nth(None, 1, lambda frame: [frame] * 2), "duplicate-event"),
        ("registry", lambda: nth(None, 1, lambda frame: []), "lost-event"),
    ],
)
def test_the_recipes_report_a_wrong_server(server, base, load, fault, kind):
    # The faults would also mislead the cleanup.
    flags = ["-c", 1, "-o", 1, "-w", 0, "--ops", 400 if load == "registry" else 40, "--root", base, "--keep", "--json"]
    with faulty(server.port, fault()) as address:
        run = json.loads(loadgen(load, *flags, "--server", address, status=1))
    assert kind in run["misses"]


def test_the_final_check_counts_the_nodes_of_an_actor(server, tmp_path):
    extra = f"{servers.BINARY} create {ROOT}/0/extra --server {server.hosts} >/dev/null 2>&1"
    (tmp_path / "own.toml").write_text('node = [{ path = "/{actor}/a" }]\ntask = [{ steps = [{ do = "get", path = "/{actor}/a" }] }]')
    text = loadgen(tmp_path / "own.toml", "-c", 1, "-o", 1, "-w", 0, "-d", 60, "--rate", 10, "--server", server.hosts,
                   "--at", "0s", f"{extra}; kill -INT $PPID", status=1)
    assert "has 2 children, at most 1 should be left" in text


@pytest.mark.slow
@pytest.mark.sample(number=1)
@pytest.mark.parametrize("number", range(5))
def test_an_insert_goes_on_after_losing_any_of_its_writes(server, base, number):
    def close(_):
        raise ConnectionResetError

    with faulty(server.port, nth(wire.MULTI, number, close)) as address:
        flags = ["-c", 1, "-o", 1, "-w", 0, "--ops", 90, "--reconnect", "--root", base, "--keep", "--json"]
        run = json.loads(loadgen("clickhouse-insert", *flags, "--server", address))
    assert (run["unanswered"], run["ops"]) == (1, 90) and run["tasks"]["insert"]["ops"] >= 9


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('task = [{ name = "set", steps = [{ do = "sync", path = "/a" }] }]', "reports use it for operations"),
        ('connections = 5\ngroup = [{ name = "a", connections = 1 }]', "`connections` belongs in each group"),
        ('group = [{ name = "a", connections = 1, rate = 5 }]', "group a: rate must be positive, and needs a task"),
        ('group = [{ name = "a", connections = 1, watch = [{ kind = "data", path = "/{1..2}", count = 3 }] }]', "between 1 and 2"),
        ('group = [{ name = "a", connections = 1, watch = [{ kind = "data", path = "/{n}" }] }]', "outside a task"),
        ('group = [{ name = "a", connections = 1 }, { name = "b", connections = 0 }]', "group b: it needs at least one connection"),
        ('group = [{ name = "a", connections = 1 }, { name = "a", connections = 1 }]', 'two groups have the name "a"'),
    ],
)
def test_a_mistake_in_a_file_is_named(server, workload, text, message):
    assert message in loadgen(workload(text), "--server", server.hosts, status=2)


@pytest.mark.slow
@pytest.mark.time_limit(300)
@pytest.mark.parametrize("apache", [False, pytest.param(True, marks=pytest.mark.needs("zookeeper"))], ids=["falconer", "zookeeper"])
@pytest.mark.parametrize("name", ["fleet", "services"])
def test_two_generators_outlast_the_leader(tmp_path, name, apache):
    ensemble = servers.Ensemble(3, servers.QUICK | {"4lw.commands.whitelist": "*", "maxClientCnxns": 0}, apache=apache)
    try:
        kill = f"kill -9 {ensemble.start().leader().pid}"
        flags = ["--generators", "a,b", "--launch", LOADGEN, "--at", "2s", kill, "--save", tmp_path / "json", "--html", tmp_path / "html"]
        loadgen(name, "-w", 1, "-d", 12, "--server", ensemble.hosts, *flags)
    finally:
        ensemble.remove()
    run = json.loads((tmp_path / "json").read_text())
    assert run["disconnects"] > 0 and run["rows"][-1]["ops"] > 0 and counts(run)["notify"] > 0
    assert run["tasks"] and all(f"<td>{task}</td>" in (tmp_path / "html").read_text() for task in run["tasks"])
