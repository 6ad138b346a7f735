"""Applies the same faults to this build, to earlier releases and to ZooKeeper, and compares what they cost stock clients.

    tests/interop/run harm_campaign [--seed N] [--jobs N] [--record] [SCENE...]

It fails if a count of this build exceeds the lowest of the other servers, or if its longest wait exceeds the shortest by more than
WAIT_MARGIN_S. It needs root. --record saves the results of the other servers, for `test_harm.py`.
"""

import argparse
import contextlib
import functools
import json
import logging
import random
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict, astuple, dataclass
from pathlib import Path
from types import SimpleNamespace

import harm_scenes
import lock_holders
import wire
from harm_scenes import Scene
from kazoo.client import KazooClient, KazooState
from kazoo.exceptions import ConnectionLoss, KazooException, SessionExpiredError
from outages import FaultyEnsemble
from sessions import end, kazoo_client

THIS_BUILD, ZOOKEEPER = "this build", "ZooKeeper"
WITH_LEASE = ["0.6.0"]
RELEASES = ["0.5.0", *WITH_LEASE]
OTHERS = [*RELEASES, ZOOKEEPER]
COUNTS = ["disconnects", "errors", "lost_sessions", "overlaps"]
# A renewal after a fault, and the random delays of an election and of a client's reconnection.
WAIT_MARGIN_S = 3
REQUEST_EVERY_S = 0.25
RECORDED = Path(__file__).with_name("harm_recorded.json")


@dataclass
class Harm:
    """Each count is a number of clients, or of locks."""

    disconnects: int
    errors: int
    lost_sessions: int
    overlaps: int
    longest_wait_s: float


class Worker:
    """Repeats a request. An idle client would survive a silence or not, depending on the time of its last ping."""

    def __init__(self, client: KazooClient, request: Callable[[], object]) -> None:
        self.states: list[str] = []
        self.has_failed, self.longest_wait_s, self.served_at = False, 0.0, time.monotonic()
        self.over = threading.Event()
        client.add_listener(self.states.append)
        threading.Thread(target=self.work, args=(request,), daemon=True).start()

    def work(self, request: Callable[[], object]) -> None:
        while not self.over.wait(REQUEST_EVERY_S):
            try:
                request()
            except (ConnectionLoss, SessionExpiredError):
                # These count as a disconnect or a lost session. Whether a request is in flight at that moment is chance.
                pass
            except KazooException:
                self.has_failed = True
            else:
                now = time.monotonic()
                self.longest_wait_s = max(self.longest_wait_s, now - self.served_at - REQUEST_EVERY_S)
                self.served_at = now

    def close(self) -> None:
        self.over.set()


class Clients:
    """A reader and a writer start on each server. The readers hold a lock each, and Curator holds one on the victim."""

    def __init__(self, ensemble: FaultyEnsemble, scene: Scene, resources: contextlib.ExitStack) -> None:
        self.ensemble, self.scene, self.resources = ensemble, scene, resources
        self.workers: list[Worker] = []
        self.latches: list[lock_holders.Contender] = []
        # The holder of each lock, and the client that waits for it.
        self.locks: list[tuple[lock_holders.Contender, lock_holders.Contender]] = []

        if scene.has_locks:
            self.add_locks()
        else:
            for first in range(3):
                self.add_reader(self.connect(first))

        for first in range(3):
            self.add_writer(self.connect(first), f"/written-{first}")

    def keep(self, resource):
        return self.resources.enter_context(contextlib.closing(resource))

    def hosts_from(self, first: int) -> str:
        hosts = [server.hosts for server in self.ensemble.servers]
        return ",".join(hosts[first:] + hosts[:first])

    def connect(self, first: int) -> KazooClient:
        client = kazoo_client(SimpleNamespace(hosts=self.hosts_from(first)), self.scene.timeout_s, randomize_hosts=False)
        self.resources.callback(end, client)
        return client

    def add_reader(self, client: KazooClient) -> None:
        self.workers.append(self.keep(Worker(client, lambda: client.exists("/"))))

    def add_writer(self, client: KazooClient, path: str) -> None:
        client.create(path)
        self.workers.append(self.keep(Worker(client, lambda: client.set(path, bytes(100)))))

    def add_locks(self) -> None:
        timeout_s = self.scene.timeout_s
        others = ",".join(server.hosts for server in self.ensemble.others)
        curator = self.keep(lock_holders.Curator())

        self.latches.append(curator.latch(self.ensemble.victim.hosts, "/latch", timeout_s, read_every_s=REQUEST_EVERY_S))
        holders = [self.keep(lock_holders.KazooLock(self.hosts_from(first), f"/lock-{first}", timeout_s)) for first in range(3)]
        wire.eventually(lambda: all(holder.holds() for holder in holders + self.latches), within_s=120)

        self.locks.append((self.latches[0], curator.latch(others, "/latch", timeout_s)))
        for first, holder in enumerate(holders):
            self.locks.append((holder, self.keep(lock_holders.KazooLock(others, f"/lock-{first}", timeout_s))))
            self.add_reader(holder.client)

    def wait_until_served(self) -> None:
        now = time.monotonic()
        wire.eventually(lambda: all(worker.served_at > now + 1 for worker in self.workers), within_s=120)

    def harm(self) -> Harm:
        deposed = sum(len(latch.periods) > 1 or not latch.holds() for latch in self.latches)
        return Harm(
            disconnects=deposed + sum(bool(worker.states) for worker in self.workers),
            errors=sum(worker.has_failed for worker in self.workers),
            lost_sessions=sum(KazooState.LOST in worker.states for worker in self.workers),
            overlaps=sum(holder.overlap_s(rival) > 0 for holder, rival in self.locks),
            longest_wait_s=round(max(worker.longest_wait_s for worker in self.workers), 1),
        )


def play(scene: Scene, kind: str, seed: int) -> Harm:
    """`kind`: THIS_BUILD, ZOOKEEPER or the version of a release."""
    duration_s = random.Random(f"{seed} {scene.name}").uniform(*scene.duration_s)
    ensemble = FaultyEnsemble(scene.has_volumes, apache=kind == ZOOKEEPER, release=kind if kind in RELEASES else None)
    for server in ensemble.servers:
        server.settings |= scene.settings

    with ensemble, contextlib.ExitStack() as resources:
        ensemble.settle(scene.victim_leads)
        clients = Clients(ensemble, scene, resources)
        clients.wait_until_served()

        with scene.fault(ensemble):
            time.sleep(duration_s)

        for server in ensemble.servers:
            ensemble.wait_until_serving(server)
        clients.wait_until_served()
        return clients.harm()


def rivals(scene: Scene, others: dict[str, Harm]) -> list[Harm]:
    return [harm for kind, harm in others.items() if kind in WITH_LEASE or not scene.guarantee]


def excess_counts(scene: Scene, ours: Harm, others: dict[str, Harm]) -> list[str]:
    lowest = {count: min(getattr(harm, count) for harm in rivals(scene, others)) for count in COUNTS} | {"overlaps": 0}
    return [f"{count}: {getattr(ours, count)} instead of {limit}" for count, limit in lowest.items() if getattr(ours, count) > limit]


def excess_wait(scene: Scene, ours: Harm, others: dict[str, Harm]) -> list[str]:
    shortest_s = min(harm.longest_wait_s for harm in rivals(scene, others))
    return [f"longest wait: {ours.longest_wait_s} s instead of {shortest_s} s"] if ours.longest_wait_s > shortest_s + WAIT_MARGIN_S else []


def recorded(scene: Scene) -> tuple[int, dict[str, Harm]]:
    """Returns the seed, and the results of the other servers."""
    entry = json.loads(RECORDED.read_text())[scene.name]
    return entry["seed"], {kind: Harm(**entry[kind]) for kind in OTHERS}


def record(scene: Scene, seed: int, others: dict[str, Harm]) -> None:
    entries = json.loads(RECORDED.read_text())
    entries[scene.name] = {"seed": seed} | {kind: asdict(harm) for kind, harm in others.items()}
    lines = [f"  {json.dumps(name)}: {json.dumps(entry)}" for name, entry in sorted(entries.items())]
    RECORDED.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def play_by_name(seed: int, name: str, kind: str) -> Harm:
    logging.disable()
    return play(harm_scenes.BY_NAME[name], kind, seed)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenes", nargs="*", metavar="SCENE", help=f"by default all: {', '.join(harm_scenes.BY_NAME)}")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--jobs", type=int, default=4, help="how many ensembles run side by side")
    parser.add_argument("--record", action="store_true")
    options = parser.parse_args()
    if unknown := set(options.scenes) - set(harm_scenes.BY_NAME):
        parser.error(f"unknown scene {min(unknown)}")

    print(f"seed {options.seed}\n| Scene | Server | Disconnects | Errors | Lost sessions | Two holders | Longest wait, s |", flush=True)
    failures = []
    with ProcessPoolExecutor(options.jobs) as pool:
        start = functools.partial(pool.submit, play_by_name, options.seed)
        runs = {name: {kind: start(name, kind) for kind in [THIS_BUILD, *OTHERS]} for name in options.scenes or harm_scenes.BY_NAME}

        for name, by_kind in runs.items():
            if errors := [f"{name}, {kind}: {run.exception()!r}" for kind, run in by_kind.items() if run.exception()]:
                failures += errors
                continue

            scene, others = harm_scenes.BY_NAME[name], {kind: run.result() for kind, run in by_kind.items()}
            for kind, harm in others.items():
                print("|", " | ".join(map(str, (name, kind, *astuple(harm)))), "|", flush=True)

            ours = others.pop(THIS_BUILD)
            failures += [f"{name}, {excess}" for excess in excess_counts(scene, ours, others) + excess_wait(scene, ours, others)]
            if options.record:
                record(scene, options.seed, others)

    for failure in failures:
        print(f"FAILED: {failure}")
    return int(bool(failures))


if __name__ == "__main__":
    sys.exit(main())
