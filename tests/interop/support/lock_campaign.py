"""Injects faults while locks are held through the faulty server, and counts the times that a lock has two holders.

    tests/interop/run lock_campaign [--faults N] [--ensembles N] [--seed N]

It needs root. With ZOOKEEPER_ORACLE=1 it measures ZooKeeper, and always succeeds.
"""

import argparse
import contextlib
import functools
import itertools
import logging
import random
import statistics
import sys
import threading
import time
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from types import SimpleNamespace

import lock_holders
import servers
import wire
from kazoo.exceptions import KazooException
from lock_holders import KazooLock
from outages import FaultyEnsemble, ThreadExited
from sessions import end, kazoo_client

# After these faults the victim's locks must pass to the waiting clients.
OUTAGES = ["partition", "inbound_partition", "outbound_partition", "stopped_process"]
FAULTS = [*OUTAGES, "flapping_link", "hung_disk", "hung_message_log"]
# Each other thread is stopped less often.
EVENT_LOOPS = ["pipeline", "shard-0", "shard-1"]
TIMEOUTS_S = [4, 4, 4, 6, 6, 6, 10, 10, 10, 30]
# Longer than ext4's commit interval, so that a hung disk stalls the journal before the next write.
QUIET_S = 7
paths = (f"/lock-{number}" for number in itertools.count())


@dataclass
class Outcome:
    # Seconds with two holders, by kind of client.
    overlaps: dict[str, float]
    # The kinds whose waiting client has not got the lock.
    kept: list[str]
    # Of a client that knows all servers, and was connected to the victim.
    has_lost_session: bool
    # The longest write through another server.
    pause_s: float


class Writer:
    def __init__(self, hosts, every_s):
        self.client, self.pause_s, self.over = kazoo_client(SimpleNamespace(hosts=hosts)), 0.0, threading.Event()
        self.client.ensure_path("/written")
        self.thread = threading.Thread(target=self.write, args=(every_s,), daemon=True)
        self.thread.start()

    def write(self, every_s):
        while not self.over.wait(every_s):
            begun = time.monotonic()
            while not self.over.is_set():
                with contextlib.suppress(KazooException):
                    self.client.set("/written", bytes(100))
                    break
                time.sleep(0.01)
            self.pause_s = max(self.pause_s, time.monotonic() - begun)

    def close(self):
        self.over.set()
        end(self.client)
        self.thread.join(30)


def lease_s(timeout_s):
    return max(5, timeout_s / 3)


def contend(ensemble, fault, kinds, timeout_s, is_busy, duration_s):
    """Each kind of client holds a lock and can reach only the victim. Its rival uses the other servers."""
    others = ",".join(server.hosts for server in ensemble.others)
    with contextlib.ExitStack() as stack:

        def start(kind, *arguments):
            return stack.enter_context(contextlib.closing(kind(*arguments)))

        locks = {name: (kind, ensemble.victim.hosts, next(paths)) for name, kind in kinds.items()}
        locks["roaming kazoo"] = (KazooLock, f"{ensemble.victim.hosts},{others}", next(paths))
        holders = {name: start(kind, hosts, path, timeout_s) for name, (kind, hosts, path) in locks.items()}
        wire.eventually(lambda: all(holder.holds() for holder in holders.values()), within_s=120)
        rivals = {name: start(kind, others, path, timeout_s) for name, (kind, _, path) in locks.items()}

        # The fault meets the clients at any point between two pings.
        time.sleep(0.5 + random.uniform(0, timeout_s / 3))
        writer = start(Writer, others, 0.02 if is_busy else QUIET_S)
        time.sleep(0.2)
        with fault:
            deadline = time.monotonic() + duration_s
            while (kept := [name for name in kinds if not rivals[name].periods]) and time.monotonic() < deadline:
                time.sleep(0.1)
            time.sleep(0.5)

        # A holder must not resume once its server is back.
        ensemble.wait_until_serving(ensemble.victim)
        time.sleep(1)
        overlaps = {name: round(seconds, 3) for name in locks if (seconds := holders[name].overlap_s(rivals[name]))}
        has_lost_session = holders["roaming kazoo"].has_lost_session or bool(rivals["roaming kazoo"].periods)
        return Outcome(overlaps, kept, has_lost_session, round(writer.pause_s, 3))


def run_round(ensemble, number, kinds, timeout_s, is_busy):
    """Returns the name of the fault or stopped thread, and the outcome."""
    names = FAULTS if servers.ORACLE else 4 * (FAULTS + EVENT_LOOPS) + ensemble.thread_names()
    name = names[number % len(names)]
    fault = getattr(ensemble, name)() if name in FAULTS else ensemble.stopped_thread(name)

    # A hung disk goes unnoticed until a write, and ZooKeeper needs syncLimit to replace a leader.
    margin_s = 20 if name in [*OUTAGES, "hung_disk"] else 3
    duration_s = max(timeout_s, lock_holders.EXAMPLE_TIMEOUT_S) + lease_s(timeout_s) + margin_s
    try:
        return name, contend(ensemble, fault, kinds, timeout_s, is_busy, duration_s)
    except ThreadExited:
        # No fault was injected, so the round takes the next one.
        assert name not in EVENT_LOOPS
        return run_round(ensemble, number + 1, kinds, timeout_s, is_busy)


def run_ensemble(seed, numbers):
    """Returns the fault, whether the ensemble was busy, and the outcome of each round."""
    logging.disable()
    rounds = []
    with FaultyEnsemble(has_volumes=True) as ensemble, contextlib.closing(lock_holders.Curator()) as curator:
        kinds = {"kazoo": KazooLock, "Curator": curator.latch, "example": lock_holders.example}
        kinds |= {name: lock_holders.command(name) for name in ("lock", "elect")}
        for number in numbers:
            rng = random.Random(f"{seed} {number}")
            victim_leads, is_busy, timeout_s = rng.random() < 0.4, rng.random() < 0.5, rng.choice(TIMEOUTS_S)
            ensemble.settle(victim_leads)

            name, outcome = run_round(ensemble, number, kinds, timeout_s, is_busy)
            print(f"{number} {name} {victim_leads=} {is_busy=} {timeout_s=} {outcome}", flush=True)
            rounds.append((name if name in FAULTS else "stopped_thread", is_busy, outcome))
    return rounds


def report(rounds):
    print("| Fault | Runs | With two holders | With a lost session | Write pause on a busy ensemble: median, maximum |")
    for fault in sorted({name for name, *_ in rounds}):
        outcomes = [outcome for name, _, outcome in rounds if name == fault]
        pauses = [outcome.pause_s for name, is_busy, outcome in rounds if name == fault and is_busy]
        overlaps = sum(bool(outcome.overlaps) for outcome in outcomes)
        lost = sum(outcome.has_lost_session for outcome in outcomes)
        pause = f"{statistics.median(pauses):.2f} s, {max(pauses):.2f} s" if pauses else "-"
        print(f"| {fault} | {len(outcomes)} | {overlaps} | {lost} | {pause} |")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--faults", type=int, default=500)
    parser.add_argument("--ensembles", type=int, default=10, help="how many run side by side")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    options = parser.parse_args()
    print(f"seed {options.seed}", flush=True)

    shares = [range(first, options.faults, options.ensembles) for first in range(options.ensembles)]
    with ProcessPoolExecutor(options.ensembles) as pool:
        rounds = list(itertools.chain.from_iterable(pool.map(functools.partial(run_ensemble, options.seed), shares)))
    report(rounds)

    has_failed = any(outcome.overlaps or outcome.has_lost_session or (name in OUTAGES and outcome.kept) for name, _, outcome in rounds)
    return int(has_failed and not servers.ORACLE)


if __name__ == "__main__":
    sys.exit(main())
