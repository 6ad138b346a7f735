"""A server with one saturated thread or disk: where it places new connections, and what its metrics and the load generator report."""

import itertools
import json
import os
import re
import subprocess
import time
from contextlib import contextmanager

import pytest
import servers
import wire
from copies import falconer
from incidents import repeating
from loadgen_runs import LOADGEN, loadgen
from sessions import end, kazoo_client
from slow_links import slow_down_fsync

pytestmark = [pytest.mark.long_only(part="workloads"), pytest.mark.falconer_only("ZooKeeper has no shards"), pytest.mark.time_limit(120)]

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
    with running("taskset", "-c", cpu, "bash", "-c", "while ((SECONDS < 60)); do :; done"):
        yield


@pytest.mark.parametrize(("thread", "workload"), [("pipeline", "write"), ("shard-0", "read")])
def test_a_saturated_thread_is_named(make_server, thread, workload):
    server = make_server(SETTINGS, flags=["--shards", "1"]).start()
    with starved(server, thread):
        limit = limit_of(server, workload, "-c", 4, "-o", 50)
        busiest = max(loads(server).values(), key=lambda load: load["busy_percent"] + load["waiting_percent"])
    assert limit.startswith(f"the server's thread {thread},"), limit
    assert busiest["name"] == thread, busiest


def test_the_status_blames_slow_writes_on_a_starved_thread(make_server):
    """Most of these writes wait before the pipeline admits them."""
    server = make_server(SETTINGS, flags=["--shards", "1"]).start()
    clients = [kazoo_client(server) for _ in range(50)]
    turns = itertools.count()

    def write():
        clients[next(turns) % len(clients)].set("/", bytes(200_000))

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


def test_a_saturated_disk_is_named(make_server):
    server = make_server(SETTINGS, flags=["--shards", "2"])
    slow_down_fsync(server, 100)
    assert limit_of(server.start(), "write", "-c", 8, "-o", 4).startswith(f"the disk of {server.hosts}")
