"""Runs in the guest of packaging/try-shards: measures each workload on 2, 16 and 64 shards, before and after bursts and disk stalls.

Usage: shards.py VOLUME_IMAGE [WORKLOAD...]. The last line of a successful run is "fine".

The guest's clock counts instructions, so a rate falls only if a write takes more of them, or if the CPU idles while work waits for a timer.
"""

import contextlib
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import wire

SHARD_COUNTS = (2, 16, 64)
# The arguments of the load generator. Every client waits for each response, so any delay lowers the rate.
WORKLOADS = {
    "small": "write --connections 64 --keys 64 --size 100",
    "large": "write --connections 16 --keys 16 --size 16000",
    "multis": "multi --connections 64 --keys 640 --size 100",
    "watches": "watches --connections 64 --keys 256 --size 100",
}
# Here a commit wakes nearly every shard, so the size of the batches decides the rate. The fair scheduler sustains batches of 6 writes as
# well as of 32, and changes between them by chance.
IN_TURN = {"watches"}

# More than the load generator needs to create its nodes.
WARM_UP_WRITES = 2000
WINDOW_S = 0.25
DISTURBANCES = 10
BURST_WRITERS = 16
BURST_VALUE = bytes(1_000_000)
STALL_S = 0.1
PAUSE_S = 0.02
RECOVERY_S = 2

RECOVERED_MIN = 0.9
# Clients that wait for their responses keep one CPU busy, unless work waits for a timer.
IDLE_MAX = 0.1

# Real-time priorities.
SERVER_PRIORITY, LOAD_PRIORITY, OWN_PRIORITY = 1, 2, 3

PORT = 2181
DATA = Path("/mnt")
CONFIG = Path("/root/falconer.toml")
IO_LIMIT = Path("/sys/fs/cgroup/system.slice/falconer.service/io.max")
RAM_DISK = "1:0"
# The sequencer and the apply stage have threads as on a large machine, so that only the shards differ. Zeroing a log segment would
# pause the clients on the only CPU, and so let a queue drain that stays on a large machine.
SETTINGS = f"""
data.dir = "{DATA}/data"
data.preallocate = false
threads.pipeline = "dedicated"
tuning.apply = "dedicated"
"""


@dataclass(frozen=True)
class Counters:
    """The totals at one moment."""

    time_s: float
    writes: int
    busy_s: float
    switches: int
    serial_s: float


@dataclass(frozen=True)
class Window:
    """What happened between two readings of the counters."""

    rate: float
    idle: float
    switches_per_write: float
    serial_us_per_write: float


def shell(script: str) -> str:
    return subprocess.run(["sh", "-ec", script], stdout=subprocess.PIPE, text=True, check=True).stdout


def mount_ram_disk(image: Path) -> None:
    shell(f"modprobe brd rd_nr=1 rd_size={image.stat().st_size // 1024}")
    shell(f"dd if={image} of=/dev/ram0 bs=1M conv=sparse status=none; mount /dev/ram0 {DATA}")


@contextlib.contextmanager
def stalled_disk() -> Iterator[None]:
    # The lowest limit that the kernel accepts.
    IO_LIMIT.write_text(f"{RAM_DISK} wbps=2")
    try:
        yield
    finally:
        IO_LIMIT.write_text(f"{RAM_DISK} wbps=max")


class Server:
    """A running server, with sessions that observe and disturb it."""

    def __init__(self) -> None:
        self.observer, *self.writers = (wire.open_session(PORT, timeout_ms=40_000) for _ in range(1 + BURST_WRITERS))
        self.observer.create("/burst")

        pid = shell("systemctl show --value -p MainPID falconer").strip()
        names = {task: (task / "comm").read_text().strip() for task in Path(f"/proc/{pid}/task").iterdir()}
        self.serial_tasks = [task for task, name in names.items() if name in ("pipeline", "apply")]
        assert len(self.serial_tasks) == 2, self.serial_tasks
        self.shard_tasks = [task for task, name in names.items() if name.startswith("shard-")]

    def run_threads_in_turn(self) -> None:
        """Lets each thread of the server run until it sleeps, in the order of the wake-ups."""
        for task in self.shard_tasks + self.serial_tasks:
            os.sched_setscheduler(int(task.name), os.SCHED_FIFO, os.sched_param(SERVER_PRIORITY))

    def writes(self) -> int:
        """Returns the last zxid, which each write raises by one."""
        return int(self.observer.call(wire.EXISTS, wire.path_watch("/")).zxid)

    def counters(self) -> Counters:
        stat = dict(line.split(maxsplit=1) for line in Path("/proc/stat").read_text().splitlines())
        scheduler = dict(line.split(maxsplit=1) for line in Path("/proc/schedstat").read_text().splitlines())
        busy_ns = int(scheduler["cpu0"].split()[6])
        serial_ns = sum(int((task / "schedstat").read_text().split()[0]) for task in self.serial_tasks)
        return Counters(
            writes=self.writes(),
            time_s=time.monotonic(),
            busy_s=busy_ns / 1e9,
            switches=int(stat["ctxt"]),
            serial_s=serial_ns / 1e9,
        )

    def measure(self) -> Window:
        first = self.counters()
        time.sleep(WINDOW_S)
        last = self.counters()

        seconds = last.time_s - first.time_s
        writes = last.writes - first.writes
        assert writes > 0, "no write completes"
        return Window(
            rate=writes / seconds,
            idle=max(0, 1 - (last.busy_s - first.busy_s) / seconds),
            switches_per_write=(last.switches - first.switches) / writes,
            serial_us_per_write=(last.serial_s - first.serial_s) * 1e6 / writes,
        )

    def burst(self) -> None:
        record = wire.set_data_record("/burst", BURST_VALUE)
        # A disk in memory could finish each write before the next has arrived, and no shard would have to wait for credit.
        with stalled_disk():
            for writer in self.writers:
                writer.send(wire.SET_DATA, record)
            time.sleep(PAUSE_S)
        for writer in self.writers:
            assert writer.receive_reply().err == wire.OK

    def stall_disk(self) -> None:
        with stalled_disk():
            time.sleep(STALL_S / 2)
            writes = self.writes()
            time.sleep(STALL_S / 2)
            assert self.writes() == writes, "the disk has not stalled"

        # The kernel releases the writes at its next tick.
        wire.eventually(lambda: self.writes() > writes, every_s=0.002)

    def recover(self, disturb: Callable[[], None], earlier_rate: float) -> Window:
        """Disturbs the server, and returns the first window in which it has recovered, or else the one after its time is up."""
        for _ in range(DISTURBANCES):
            disturb()
            time.sleep(PAUSE_S)

        deadline = time.monotonic() + RECOVERY_S
        while True:
            is_last = time.monotonic() >= deadline
            window = self.measure()
            # A second of load takes over ten to emulate, so a server that has recovered is not watched further.
            if window.rate >= RECOVERED_MIN * earlier_rate or is_last:
                return window


@contextlib.contextmanager
def serving(shards: int) -> Iterator[Server]:
    CONFIG.write_text(f"{SETTINGS}threads.shards = {shards}\n")
    shell(f"systemd-run --quiet --unit falconer -p Type=notify -p IOAccounting=yes -p LimitMEMLOCK=infinity falconer serve {CONFIG}")
    try:
        yield Server()
    except Exception:
        print(shell("journalctl --sync; journalctl -q -o cat -n 20 -u falconer"))
        raise
    finally:
        shell(f"systemctl stop falconer; rm -r {DATA}/data")


@contextlib.contextmanager
def loaded(server: Server, workload: str) -> Iterator[None]:
    if workload in IN_TURN:
        server.run_threads_in_turn()

    warm_at = server.writes() + WARM_UP_WRITES
    command = ["falconer-loadgen", *WORKLOADS[workload].split(), "--outstanding", "1", "--warmup", "0", "--duration", "5m", "--quiet"]
    # Like clients on other machines, it never waits for the server's CPU. Otherwise the server would get one request at a time.
    with subprocess.Popen(["chrt", "--fifo", str(LOAD_PRIORITY), *command]) as load:
        try:
            wire.eventually(lambda: server.writes() >= warm_at)
            yield
            assert load.poll() is None, "the load generator has failed"
        finally:
            load.kill()


def compare(workload: str) -> list[str]:
    """Prints a row for each number of shards, and returns what is wrong with them."""
    problems = []
    rates = {}
    for shards in SHARD_COUNTS:
        with serving(shards) as server, loaded(server, workload):
            before = server.measure()
            bursts = server.recover(server.burst, before.rate)
            stalls = server.recover(server.stall_disk, before.rate)

        rates[shards] = before.rate
        share = before.rate / rates[SHARD_COUNTS[0]]
        after_bursts = bursts.rate / before.rate
        after_stalls = stalls.rate / before.rate
        idle = max(before.idle, bursts.idle, stalls.idle)
        print(
            f"{workload:8} {shards:6} {before.rate:8.0f} {share:6.2f} {after_bursts:12.2f} {after_stalls:12.2f} "
            f"{idle:4.0%} {before.switches_per_write:14.2f} {before.serial_us_per_write:15.1f}"
        )

        name = f"{workload} on {shards} shards"
        if after_bursts < RECOVERED_MIN:
            problems.append(f"{name}: the rate does not recover from bursts")
        if after_stalls < RECOVERED_MIN:
            problems.append(f"{name}: the rate does not recover from disk stalls")
        if idle > IDLE_MAX:
            problems.append(f"{name}: the CPU idles while clients wait")
    return problems


def main() -> None:
    image, *workloads = sys.argv[1:]
    # This process must not wait for the CPU behind the load. Its children get the ordinary policy.
    os.sched_setscheduler(0, os.SCHED_FIFO | os.SCHED_RESET_ON_FORK, os.sched_param(OWN_PRIORITY))
    mount_ram_disk(Path(image))

    print("workload shards writes/s of two after bursts after stalls idle switches/write serial us/write")
    problems = [problem for workload in workloads or WORKLOADS for problem in compare(workload)]
    print("\n".join(problems) or "fine")


if __name__ == "__main__":
    main()
