"""A server with one saturated thread or disk: where it places new connections, and what its metrics and the load generator report."""

import itertools
import json
import os
import re
import signal
import subprocess
import tempfile
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import servers
import wire
from copies import falconer
from incidents import repeating
from loadgen_runs import LOADGEN, loadgen
from sessions import end, kazoo_client
from slow_links import slow_down_fsync

pytestmark = [pytest.mark.long_only(part="workloads"), pytest.mark.falconer_only("ZooKeeper has no shards"), pytest.mark.time_limit(400)]

SETTINGS = {"tickTime": 2000, "4lw.commands.whitelist": "*", "admin.enableServer": "false", "threads.pipeline": "dedicated"}
# The idle sessions send no pings.
SETTINGS |= {"minSessionTimeout": 120_000, "maxSessionTimeout": 120_000}


@contextmanager
def running(*command):
    with subprocess.Popen(list(map(str, command)), stdout=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


def loads(server):
    return {thread["name"]: thread for thread in json.loads(servers.four_letters(server.port, b"wtop", 30))["threads"]}


def limit_of(server, *arguments):
    text = loadgen(*arguments, "-k", 20, "-w", 0, "-d", 4, "-t", 1, "--server", server.hosts)
    return re.search(r"limited by +(.*)", text)[1]


def spinning(cpu):
    return running("taskset", "-c", cpu, "bash", "-c", "while ((SECONDS < 400)); do :; done")


def shard_of(server, session):
    """Returns the shard whose CPU time grows most while only this session sends requests."""

    def run_ns():
        return {name: int(fields[0]) for name, fields in server.threads("schedstat").items() if "shard" in name}

    before = run_ns()
    for _ in range(1000):
        session.call(wire.EXISTS, wire.string("/") + b"\0")
    after = run_ns()
    return max(after, key=lambda name: after[name] - before[name])


def much_quieter_shard(server):
    """Returns the less busy of two shards, if the difference is large enough to affect new connections."""
    (low, quiet), (high, _) = sorted((thread["busy_percent"], name) for name, thread in loads(server).items() if "shard" in name)
    return quiet if high - low > 28 else None


def test_new_connections_avoid_a_busy_shard(make_server):
    """Needs an idle machine: on a busy one, the load generator cannot keep a shard busy."""
    server = make_server(SETTINGS, flags=["--shards", "2"]).start()
    with running(LOADGEN, "read", "-c", 1, "-o", 500, "-k", 20, "-w", 0, "-d", 60, "-t", 1, "-q", "--server", server.hosts):
        # By their number alone, the connections would now alternate between the shards.
        idle = [wire.open_session(server.port) for _ in range(40)]
        time.sleep(7)
        quiet = wire.eventually(lambda: much_quieter_shard(server), every_s=0.5)
        sessions = [wire.open_session(server.port) for _ in range(6)]
    assert [shard_of(server, session) for session in sessions] == [quiet] * 6
    assert {shard_of(server, session) for session in idle[:8]} == {"shard-0", "shard-1"}


@contextmanager
def starved(server, thread):
    """The thread gets a small share of one CPU, so that a light load saturates it on any machine."""
    cpu, task = max(os.sched_getaffinity(0)), int(server.threads("stat")[thread][0])
    os.sched_setaffinity(task, {cpu})
    os.setpriority(os.PRIO_PROCESS, task, 19)
    with spinning(cpu):
        yield


@pytest.mark.parametrize(("thread", "workload"), [("pipeline", "write"), ("shard-0", "read")])
def test_a_starved_thread_is_named(make_server, thread, workload):
    server = make_server(SETTINGS, flags=["--shards", "1"]).start()
    with starved(server, thread):
        limit = limit_of(server, workload, "-c", 4, "-o", 50)
        busiest = max(loads(server).values(), key=lambda load: load["busy_percent"] + load["waiting_percent"])
    assert limit.startswith("other work on this machine") and f"the server's thread {thread} waited" in limit, limit
    assert busiest["name"] == thread, busiest


def test_the_status_blames_slow_writes_on_a_starved_thread(make_server):
    """Most of these writes wait before the pipeline admits them. Smaller ones would take less than the half second that counts as slow."""
    server = make_server(SETTINGS, flags=["--shards", "1"]).start()
    clients = [kazoo_client(server) for _ in range(50)]
    turns = itertools.count()

    def write():
        clients[next(turns) % len(clients)].set("/", bytes(800_000))

    def slowness():
        report = json.loads(falconer("status", "--json", "--server", server.hosts, code=None).stdout)
        return [finding["what"] for finding in report["findings"] if "are slow" in finding["what"]]

    try:
        with starved(server, "pipeline"), repeating(write, 0, len(clients)):
            [finding] = wire.eventually(slowness, within_s=40, every_s=1)
    finally:
        for client in clients:
            end(client)
    assert re.search("because thread pipeline of .* waits for a CPU", finding), finding


def verdicts(server, tmp_path, *load, first_rate):
    """Returns the limit that each command names. The generator runs on the first CPU, and no command restarts the server."""
    program = ["taskset", "-c", min(os.sched_getaffinity(0)), LOADGEN]
    load = [*load, "-w", "200ms", "-d", 1, "-t", 1, "--server", server.hosts]

    def output(*arguments):
        return subprocess.run(list(map(str, [*program, *arguments])), stdout=subprocess.PIPE, text=True, check=True).stdout

    texts = {"run": output(*load), "--find-max": output(*load, "--find-max", "errors=0", "--rate", first_rate, "--arrivals", "constant")}
    tune = [*program, "tune", *load, "--goal", "errors=0", "--restart", "true", "--output", tmp_path / "tuned.toml"]
    with subprocess.Popen(list(map(str, tune)), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        assert "candidates" in process.stderr.readline()
        process.send_signal(signal.SIGINT)
        texts["tune"] = process.communicate()[0]
    limits = {command: re.search(r"limited by +(.*)", text)[1] for command, text in texts.items()}
    scale = json.loads(output("scale", *load, "--restart", "true", "--rounds", 1, "--server-cpus", 1, "--json"))
    return limits | {"scale": scale["workloads"][0]["ceiling"]["limited_by"]["cause"]}


def assert_all_name(limits, pattern):
    print(json.dumps(limits, indent=1))
    assert all(re.match(pattern, limit) for limit in limits.values()), limits


def on_last_cpu(server, name=""):
    """Moves the threads whose names start with `name` to the last CPU, and the others away from it."""
    *others, last = sorted(os.sched_getaffinity(0))
    for thread, fields in server.threads("stat").items():
        os.sched_setaffinity(int(fields[0]), {last} if thread.startswith(name) else others)
    return server


def test_a_saturated_disk_is_named(make_server, tmp_path):
    server = make_server(SETTINGS, flags=["--shards", "2"])
    slow_down_fsync(server, 100)
    limits = verdicts(server.start(), tmp_path, "write", "-c", 8, "-o", 4, "-k", 20, first_rate=200)
    assert_all_name(limits, f"the disk of {server.hosts}")


def test_one_busy_shard_is_named(make_server, tmp_path):
    """A long path costs the server much more than the generator."""
    server = on_last_cpu(make_server(SETTINGS, flags=["--shards", "2"]).start())
    limits = verdicts(server, tmp_path, "read", "-c", 1, "-o", 500, "-k", 20, "--depth", 300, first_rate="100k")
    assert_all_name(limits, r"the server's thread shard-\d, which was busy")
    assert "other shards have time" in limits["run"]


@pytest.fixture
def memory_dir():
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        yield Path(directory)


def test_a_saturated_sequencer_is_named(memory_dir, make_server, tmp_path):
    """Most of the work of a long transaction falls to the sequencer. The log is in memory, so that no disk holds it back."""
    server = on_last_cpu(make_server(SETTINGS, flags=["--shards", "1"], data_dir=memory_dir / "data").start(), "pipeline")
    pair = '{ do = "create", path = "/d/{actor}" }, { do = "delete", path = "/d/{actor}" },'
    workload = tmp_path / "long.toml"
    workload.write_text(f'size = 1\n[[node]]\npath = "/d"\n[[task]]\nsteps = [{{ do = "multi", ops = [{pair * 100}] }}]\n')
    limits = verdicts(server, tmp_path, workload, "-c", 4, "-o", 50, first_rate="5k")
    assert_all_name(limits, "the server's thread pipeline, the sequencer,")


def test_too_few_requests_in_flight_are_named(make_server, tmp_path):
    server = on_last_cpu(make_server(SETTINGS, flags=["--shards", "1"]).start())
    assert_all_name(verdicts(server, tmp_path, "read", "-c", 1, "-o", 1, "-k", 20, first_rate="10k"), "concurrency: 1 ")


def test_a_slow_generator_is_named(make_server, tmp_path):
    """Verifying a long list costs the generator more than sending it costs the server."""
    server = on_last_cpu(make_server(SETTINGS, flags=["--shards", "1"]).start())
    workload = tmp_path / "lists.toml"
    workload.write_text('keys = 1000\n[[operation]]\ndo = "list"\n')
    assert_all_name(verdicts(server, tmp_path, workload, "-c", 4, "-o", 20, first_rate="50k"), "the load generator")


def test_other_work_on_the_machine_is_named(make_server, tmp_path):
    server = on_last_cpu(make_server(SETTINGS, flags=["--shards", "1"]).start())
    cpus = os.sched_getaffinity(0)
    with ExitStack() as stack:
        for cpu in [min(cpus), max(cpus)] * 2:
            stack.enter_context(spinning(cpu))
        limits = verdicts(server, tmp_path, "read", "-c", 4, "-o", 500, "-k", 20, "--depth", 300, first_rate="30k")
    assert_all_name(limits, "other work on this machine")


def test_scale_finds_the_slow_disk_of_its_own_server(make_server, tmp_path):
    slow = make_server(SETTINGS)
    slow_down_fsync(slow, 100)
    binary = tmp_path / "slow-falconer"
    binary.write_text(f'#!/bin/sh\nexec {" ".join(slow.prefix)} {servers.BINARY} "$@"\n')
    binary.chmod(0o755)
    text = loadgen("scale", "write", "-k", 100, "-d", 1, "--rounds", 1, "--falconer", binary, "--dir", tmp_path)
    assert re.search(r"\| write .*\| the disk +\|", text.split("\n## ")[0]) and "with epoll" in text
