"""Production conditions for differential.py. Falconer is three servers with TLS and a memory limit, whose tree is at 90% of its limit.

ZooKeeper gets the same tree. The paths are as long as those of ClickHouse, each reconnection goes to another server, and other clients
read and watch meanwhile. They do not write, because the comparison pairs the zxids of the two sides.
"""

import itertools
import random
import re
import threading
from concurrent.futures import ThreadPoolExecutor

import differential
import production
import wire
from differential_coverage import Coverage
from differential_steps import BASE, DROP, SLOTS, Step, numbered, random_steps

BASE_PREFIX = "/clickhouse_tables_6f1c2a9e-8d34-4b7a-9c55-0e2f7a1b3d48_replicas_chi-events-main-0-1.clickhouse.svc.cluster.local_queue"
# A string that starts with the base, with its length.
BASED = re.compile(rb"(....)" + re.escape(BASE), re.DOTALL)
STEPS_PER_RECONNECTION = 10


class EnsembleSide(differential.Side):
    def __init__(self, site):
        super().__init__(site.servers[0])
        self.ports = itertools.cycle([server.port for server in site.servers])
        self.monitors = [production.super_session(server) for server in site.servers]

    def next_port(self):
        return next(self.ports)

    def catch_up(self):
        for monitor in self.monitors:
            monitor.ok(wire.SYNC, wire.string("/"))


class ProductionPair(differential.Pair):
    """Its servers take long to fill, so they are not replaced after a disagreement."""

    def __init__(self, site, apache):
        super().__init__()
        self.sides = [differential.Side(apache), EnsembleSide(site)]
        for side in self.sides:
            side.kept = ["ballast"]

    def next_base(self):
        return BASE_PREFIX.encode() + super().next_base().replace(b"/", b"-")

    def with_base(self, record, base):
        def lengthen(match):
            return wire.i32(int.from_bytes(match[1], signed=True) + len(base) - len(BASE)) + base

        return BASED.sub(lengthen, record)


def compete(connection, tables, stop):
    """Lists, reads and watches tables in a pipeline. Returns the number of tables read."""
    for count in itertools.count():
        if stop.wait(0.02):
            return count
        parts, *paths = production.part_paths(count % min(tables, 100))
        connection.send(wire.GET_CHILDREN, wire.path_watch(parts, True))
        for path in paths:
            connection.send(wire.GET_DATA, wire.path_watch(path, True))
        assert {connection.receive_reply().err for _ in range(1 + len(paths))} == {wire.OK}


def sequence(name):
    """Returns random steps with frequent reconnections. None is about the membership, which differs."""
    source = random.Random(name)
    steps = random_steps(source, differential.STEPS_PER_SEQUENCE)
    for step in steps[::STEPS_PER_RECONNECTION]:
        steps[step.index] = Step(source.randrange(SLOTS), DROP, note="reconnect")
    for step in steps:
        if step.op == wire.RECONFIG or b"/zookeeper/config" in step.record:
            steps[step.index] = Step(step.slot, wire.SYNC, wire.string("/"))
    return numbered(steps)


def copy_ballast(apache, tables):
    connection = production.super_session(apache)
    connection.create("/ballast")
    assert all(production.create_table(connection, number) for number in range(tables))
    connection.ok(wire.CLOSE_SESSION)
    connection.close()


def explore(seed, sequences, apache):
    """Fails at the first disagreement with `apache`, a ZooKeeper that has not started."""
    stop = threading.Event()
    with production.Site(["tls", "follower", "shards", "memory"], differential.SETTINGS) as site, ThreadPoolExecutor() as pool:
        tables = production.fill(site.start().with_role("leader"))
        copy_ballast(apache.start(), tables)
        connections = [production.super_session(server) for server in site.servers]
        competitors = [pool.submit(compete, connection, tables, stop) for connection in connections]
        pair = ProductionPair(site, apache)
        try:
            for number in range(sequences):
                steps = sequence(f"{seed}-{number}")
                try:
                    differential.Run(pair, Coverage()).play(steps)
                except differential.Disagreement as found:
                    raise AssertionError(differential.report(steps[: found.at + 1], found, f"seed {seed}, sequence {number}")) from None
        finally:
            stop.set()
        assert all(competitor.result() > 0 for competitor in competitors)
