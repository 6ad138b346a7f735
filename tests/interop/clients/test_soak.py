"""ClickHouse, Curator, kazoo and the C client share three servers in a production configuration, through restarts and leader kills.

    SOAK_MINUTES=60 .ci/long soak

Each client is a process that works in rounds until its standard input has a line. In a round, one session changes nodes in a pipeline,
and another waits for the event of each. ClickHouse writes a table and reads it back. A client prints `round` after each, `disconnected`
if it loses a connection, and `error ...` for anything else. A lost event is thus a round that does not end, and a
response that waits for a ping is a round that stalls while all servers run.

The faults are in the first half of the run. The second half shows whether memory grows, which a restart would hide.
"""

import contextlib
import json
import os
import re
import subprocess
import threading
import time
from pathlib import Path

import production
import pytest
import servers
import timing
import wire
from production import TLS

DURATION_S = float(os.environ.get("SOAK_MINUTES", "60")) * 60
MEMORY_MIB = 288
# A lost connection belongs to a fault if the client reports it within this time after the fault's end.
NOTICE_S = 8
# Sessions last 30 s, so an idle client sends a ping after 10 s. A round that waits for that ping may have begun a little later.
STALL_S = 8
# An hour has 3 restarts and 24 kills of the leader.
FAULT_INTERVAL_S = 60
GROWTH_LIMIT_MIB = 8
WATCHED_TABLES = 100
SETTINGS = {
    "tickTime": 2000,
    "initLimit": 10,
    "syncLimit": 5,
    "znode.container.checkIntervalMs": 60000,
    "sslQuorum": "true",
    "ssl.quorum.keyStore.location": TLS / "server.pem",
    "ssl.quorum.trustStore.location": TLS / "ca.pem",
    "admin.enableServer": "true",
    "admin.forceHttps": "true",
    # ClickHouse has no SASL.
    "sessionRequireClientSASLAuth": "false",
    "enforce.auth.enabled": "true",
    "enforce.auth.schemes": "sasl,digest",
}


class Client:
    """A client process, and what it has reported."""

    def __init__(self, name, command, home, variables=None):
        self.name = name
        self.log = home / f"{name}.log"
        self.rounds = 0
        self.last_round_at = None
        self.longest_round_s = 0
        # The start and end of each round that took STALL_S or longer.
        self.slow_rounds = []
        self.disconnected_at = []
        self.errors = []
        with self.log.open("w") as log:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
            self.child = subprocess.Popen(command, env=os.environ | (variables or {}), text=True, **pipes)
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self):
        for line in self.child.stdout:
            now = time.monotonic()
            if line == "round\n":
                begin = self.last_round_at or now
                self.longest_round_s = max(self.longest_round_s, now - begin)
                if now - begin >= STALL_S:
                    self.slow_rounds.append((begin, now))
                self.last_round_at = now
                self.rounds += 1
            elif line == "disconnected\n":
                self.disconnected_at.append(now)
            elif line.startswith("error"):
                self.errors.append(line)

    def describe(self, problem):
        return f"{self.name}: {problem}\n{self.log.read_text()[-3000:]}"

    def check(self):
        assert not self.errors, self.describe(self.errors)
        assert self.child.poll() is None, self.describe(f"exited with {self.child.returncode}")
        if self.last_round_at:
            assert time.monotonic() - self.last_round_at < 60, self.describe("an event or a response never arrived")

    def finish(self):
        print(file=self.child.stdin, flush=True)
        self.reader.join(120)
        assert not self.reader.is_alive(), self.describe("an event or a response never arrived")
        assert self.child.wait(30) == 0 and not self.errors, self.describe(self.errors)


class Soak:
    def __init__(self, site, processes):
        self.site = site
        self.processes = processes
        self.hosts = ",".join(server.hosts for server in site.servers)
        self.clients = []
        self.backup = None
        # The start and end of each fault.
        self.faults = []

    def stop_at_exit(self, child):
        self.processes.enter_context(child)
        self.processes.callback(child.kill)
        return child

    def start_backup(self):
        tls = ["--tls-ca", TLS / "ca.pem", "--tls-cert", TLS / "alice.pem"]
        command = [servers.BINARY, "backup", "--follow", self.site.home / "backup", "--server", self.hosts, *tls]
        self.backup = self.stop_at_exit(subprocess.Popen([*command, "--auth", "digest:super:secret"]))

    def start_clients(self):
        home = self.site.home
        watched = home / "watched"
        watched.write_text("".join(f"{path}\n" for table in range(WATCHED_TABLES) for path in production.part_paths(table)))
        python = [servers.ROOT / "tests/interop/run", "soak_clients"]
        commands = {
            "curator": self.site.java_command("CuratorSoak", self.hosts, watched),
            "kazoo": [*python, "kazoo", self.hosts, json.dumps(self.site.kazoo_options())],
            "c": [servers.ROOT / "target/c-client/soak"],
            "clickhouse": [*python, "clickhouse", self.hosts, home],
        }
        for name, command in commands.items():
            self.clients.append(Client(name, command, home, self.site.c_environment(self.hosts)))
            self.stop_at_exit(self.clients[-1].child)
        wire.eventually(lambda: self.check() or all(client.rounds for client in self.clients), 180, 0.5)

    def check(self):
        for client in self.clients:
            client.check()
        assert self.backup.poll() is None, "the backup has exited"
        assert all(server.alive() for server in self.site.servers), "a server has exited"

    def watch(self, seconds):
        """Lets the clients work. Returns the lowest anonymous memory of each server meanwhile, in MiB."""
        end = time.monotonic() + seconds
        samples = []
        while not samples or time.monotonic() < end:
            self.check()
            samples.append([anonymous_mib(server) for server in self.site.servers])
            time.sleep(0.5)
        lowest = [min(column) for column in zip(*samples, strict=True)]
        print(f"rounds: { {client.name: client.rounds for client in self.clients} }, memory in MiB: {lowest}", flush=True)
        return lowest

    def restart(self, server, stop):
        begin = time.monotonic()
        print(f"{stop.__name__} {server.home.name}, the {production.mode(server)}", flush=True)
        stop()
        self.site.start()
        self.faults.append((begin, time.monotonic()))

    def inject_faults(self, seconds):
        count = max(5, int(seconds / FAULT_INTERVAL_S))
        for number in range(count):
            self.watch(seconds / count)
            if number < len(self.site.servers):
                server = self.site.servers[number]
                self.restart(server, server.terminate)
            else:
                leader = self.site.with_role("leader")
                self.restart(leader, leader.kill)

    def seconds_outside_faults(self, begin, end):
        overlaps = (min(end, fault_end) - max(begin, fault_begin) for fault_begin, fault_end in self.faults)
        return end - begin - sum(overlap for overlap in overlaps if overlap > 0)

    def problems_of(self, client):
        stall_s = max((self.seconds_outside_faults(begin, end) for begin, end in client.slow_rounds), default=0)
        if stall_s >= STALL_S:
            yield client.describe(f"a round stalled for {stall_s:.1f} s while all servers ran")

        for at in client.disconnected_at:
            if not any(begin <= at <= end + NOTICE_S for begin, end in self.faults):
                yield client.describe("lost its connection while all servers ran")
                return

    def check_backup(self):
        """The backup reaches the last write without a gap."""
        connection = production.super_session(self.site.servers[0])
        last_zxid = connection.set_data("/ballast", b"end").mzxid
        connection.close()

        def is_complete():
            command = [servers.BINARY, "verify", "--json", self.site.home / "backup"]
            records = [json.loads(line) for line in subprocess.check_output(command).splitlines()]
            ends = [int(record["to_zxid"], 16) for record in records if "to" in record]
            assert len(ends) == 1, records
            return ends[0] >= last_zxid

        wire.eventually(is_complete, 120, 1)


def anonymous_mib(server):
    status = Path(f"/proc/{server.pid}/status").read_text()
    return int(re.search(r"RssAnon:\s*(\d+)", status)[1]) >> 10


@pytest.mark.long_only(part="soak")
@pytest.mark.needs("zookeeper", "c-client", "clickhouse")
@pytest.mark.time_limit(int(DURATION_S) + 1800)
def test_soak(memory_limit):
    with production.Site(["certificates", "sasl", "audit", "follower", "shards"], SETTINGS) as site, contextlib.ExitStack() as processes:
        for server in site.servers:
            server.prefix = memory_limit(MEMORY_MIB)
        tables = production.fill(site.start().with_role("leader"))
        print(f"the tree has {tables * production.NODES_PER_MULTI} nodes", flush=True)
        soak = Soak(site, processes)
        soak.start_backup()
        soak.start_clients()
        soak.inject_faults(DURATION_S * 0.45)
        memory = [soak.watch(DURATION_S * 0.11) for _ in range(5)]
        for client in soak.clients:
            client.finish()
            print(f"{client.name}: {client.rounds} rounds, the longest {client.longest_round_s:.1f} s")
            timing.record(f"longest round of {client.name}", client.longest_round_s)
        soak.check_backup()
        problems = [problem for client in soak.clients for problem in soak.problems_of(client)]
        # The server that was killed last warms up in the first period.
        for server, before, after in zip(site.servers, memory[1], memory[-1], strict=True):
            if after > before + GROWTH_LIMIT_MIB:
                problems.append(f"{server.home.name} grew from {before} to {after} MiB")
        assert not problems, "\n".join(problems)
        assert all((server.home / "audit.log").stat().st_size > 0 for server in site.servers)
