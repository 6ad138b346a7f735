"""The scenes of `harm_campaign`: faults on either side of each timeout.

To add one, append it to SCENES and run `tests/interop/run harm_campaign --record NAME`.

With default settings a leader is replaced after 0.3 s, a link is closed after 1.5 s, a server without a leader or a disk closes its
connections after 4 s, a lease lasts 5 s or a third of the session timeout, `syncLimit` is 10 s, and a client gives up after two thirds
of its timeout.
"""

import contextlib
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass, field

from outages import FaultyEnsemble
from sessions import end, kazoo_client

# Why a scene may cost clients more than on a server without a lease. docs/concepts/guarantees.md gives the same reason.
NO_QUORUM = "a server that no quorum has confirmed for a lease must fall silent, because the others may be expiring its sessions"


@dataclass(frozen=True)
class Scene:
    name: str
    fault: Callable[[FaultyEnsemble], AbstractContextManager[object]]
    # The seed draws the fault's duration from this range.
    duration_s: tuple[float, float]
    timeout_s: int
    victim_leads: bool = False
    settings: dict[str, object] = field(default_factory=dict)
    has_locks: bool = True
    has_volumes: bool = False
    # If set, only the releases with a lease are compared.
    guarantee: str = ""


@contextlib.contextmanager
def crash(ensemble: FaultyEnsemble) -> Iterator[None]:
    ensemble.victim.kill()
    yield
    ensemble.victim.spawn()


@contextlib.contextmanager
def restart(ensemble: FaultyEnsemble) -> Iterator[None]:
    ensemble.victim.terminate()
    yield
    ensemble.victim.spawn()


@contextlib.contextmanager
def lost_quorum(ensemble: FaultyEnsemble) -> Iterator[None]:
    for server in ensemble.others:
        server.kill()
    yield
    for server in ensemble.others:
        server.spawn()


def slow_link(round_trip_ms: int) -> Callable[[FaultyEnsemble], AbstractContextManager[object]]:
    return lambda ensemble: ensemble.slowed(ensemble.victim_speed, round_trip_ms=round_trip_ms)


@contextlib.contextmanager
def pause_on_slow_links(ensemble: FaultyEnsemble) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        # The timeouts grow with the round trip. A sudden change would cause an election of its own.
        for round_trip_ms in (100, 200, 300, 400, 500, 600, 700):
            for speed in (ensemble.victim_speed, ensemble.others_speed):
                stack.enter_context(ensemble.slowed(speed, round_trip_ms=round_trip_ms))
            time.sleep(1)
        stack.enter_context(ensemble.stopped_process())
        yield


@contextlib.contextmanager
def leader_crash_while_victim_lags(ensemble: FaultyEnsemble) -> Iterator[None]:
    """The next leader needs the victim, which is 16 s behind."""
    leader = ensemble.leader()
    client = kazoo_client(leader)
    with ensemble.slowed(ensemble.victim_speed, mbit_per_s=2):
        for write in [client.create_async(f"/large-{number}", bytes(100_000)) for number in range(40)]:
            write.get()
        end(client)
        leader.kill()
        yield
    leader.spawn()


pause = FaultyEnsemble.stopped_process
PATIENT = {"replication.leaderless_ms": 60_000}
LOCAL = {"localSessionsEnabled": "true", "localSessionsUpgradingEnabled": "true"}

SCENES = [
    Scene("pause-within-lease", pause, (2, 3), timeout_s=18),
    Scene("pause-beyond-lease", pause, (7, 8), timeout_s=18),
    Scene("pause-beyond-sync-limit", pause, (12, 13), timeout_s=30),
    Scene("pause-beyond-session", pause, (20, 22), timeout_s=10),
    Scene("leader-pause-beyond-lease", pause, (12, 13), timeout_s=30, victim_leads=True),
    Scene("leader-pause-on-slow-links", pause_on_slow_links, (16, 18), timeout_s=15, victim_leads=True),
    Scene("leader-crash", crash, (3, 5), timeout_s=10, victim_leads=True),
    Scene("leader-crash-while-follower-lags", leader_crash_while_victim_lags, (20, 22), timeout_s=36, has_locks=False),
    Scene("follower-restart", restart, (1, 3), timeout_s=10),
    Scene("leader-restart", restart, (1, 3), timeout_s=10, victim_leads=True),
    Scene("short-partition", FaultyEnsemble.partition, (2, 2.5), timeout_s=18),
    Scene("long-partition", FaultyEnsemble.partition, (20, 22), timeout_s=6),
    Scene("flapping-link", FaultyEnsemble.flapping_link, (10, 12), timeout_s=18),
    Scene("slow-link", slow_link(500), (10, 12), timeout_s=10),
    Scene("lagging-link", slow_link(7000), (14, 16), timeout_s=10, guarantee=NO_QUORUM),
    Scene("short-disk-hang", FaultyEnsemble.hung_disk, (2, 2.5), timeout_s=18, has_volumes=True),
    Scene("long-disk-hang", FaultyEnsemble.hung_disk, (14, 16), timeout_s=10, has_volumes=True),
    Scene("lost-quorum", lost_quorum, (20, 22), timeout_s=10, settings=PATIENT, guarantee=NO_QUORUM, has_locks=False),
    Scene("lost-quorum-with-local-sessions", lost_quorum, (20, 22), timeout_s=10, settings=PATIENT | LOCAL, has_locks=False),
]
BY_NAME = {scene.name: scene for scene in SCENES}
