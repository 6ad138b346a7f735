"""The row of `compare` that follows a client through the death of the leader."""

import contextlib
import dataclasses
import itertools
import struct
import threading
import time

import servers
from interleaved import ZOOKEEPER, Bench, Rounds, Service, Values, settle
from request_rows import BLOCKING, ZOOKEEPER_LIKE
from sustained import RunningLoad

PAUSE = "Longest pause after kill -9 of the leader, ms"
# The measures of the time line are named by this and the start of their interval.
TIME_LINE = "Writes per second at ms "
INTERVAL_MS, BEFORE_MS, AFTER_MS = 20, 300, 1500
WRITE_EVERY_S = 0.004
# The client writes for this long before the kill.
CALM_S = 1
RECOVERY_S_MAX = 60
SATURATING = dataclasses.replace(BLOCKING, keys=1000)
OTHER_CLIENTS = dataclasses.replace(SATURATING, rate=2000)


def acknowledgements(followers: list[Service], end: float) -> list[float]:
    """Returns when each write of one blocking client was acknowledged. After a disconnection it opens a session on the next server."""
    times: list[float] = []
    for server in itertools.cycle(followers):
        with contextlib.suppress(OSError, struct.error), servers.Client(server.port) as client:
            while client.write("/steady") == 0:
                times.append(time.monotonic())
                if times[-1] > end:
                    return times
                time.sleep(-times[-1] % WRITE_EVERY_S)

        if time.monotonic() > end + RECOVERY_S_MAX:
            break
        time.sleep(WRITE_EVERY_S)
    raise RuntimeError(f"no write was acknowledged within {RECOVERY_S_MAX} s")


def time_line(ensemble: Service, leader: Service) -> Values:
    death = time.monotonic() + CALM_S
    killer = threading.Timer(CALM_S, leader.process.kill)
    killer.start()
    times = acknowledgements([server for server in ensemble.servers if server is not leader], death + AFTER_MS / 1000)
    killer.join()

    times_ms = [(at - death) * 1000 for at in times]
    values = {PAUSE: max(later - earlier for earlier, later in itertools.pairwise(times_ms) if later > 0)}
    for start in range(-BEFORE_MS, AFTER_MS, INTERVAL_MS):
        values[f"{TIME_LINE}{start}"] = sum(start <= at < start + INTERVAL_MS for at in times_ms) * 1000 / INTERVAL_MS
    return values


def failover(bench: Bench) -> Rounds:
    def measure(name: str) -> Values:
        ensemble = ensembles[name]
        if name == ZOOKEEPER:
            # The leader of the previous round has a new JVM.
            with RunningLoad(bench, ensemble, SATURATING) as running:
                running.until_started()
                time.sleep(bench.options.sustained_seconds / 4)
            settle(ensemble)

        leader = ensemble.leader()
        with RunningLoad(bench, ensemble, OTHER_CLIENTS, "--reconnect") as running:
            running.until_started()
            values = time_line(ensemble, leader)
            leader.process.wait()
            leader.start()
        settle(ensemble)
        return values

    with contextlib.ExitStack() as stack:
        ensembles = {name: stack.enter_context(bench.running(bench.make(name, 3))) for name in bench.present(ZOOKEEPER_LIKE)}
        if ZOOKEEPER in ensembles:
            with RunningLoad(bench, ensembles[ZOOKEEPER], SATURATING) as running:
                running.warm_up()
            settle(ensembles[ZOOKEEPER])
        return bench.in_turn(ZOOKEEPER_LIKE, measure)
