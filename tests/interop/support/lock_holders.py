"""Clients that contend for a lock, and record when they believe that they hold it. All times are on the monotonic clock."""

import contextlib
import ctypes
import math
import os
import select
import signal
import subprocess
import threading
import time
from pathlib import Path

import servers
from kazoo.client import KazooClient, KazooState
from kazoo.exceptions import KazooException

EXAMPLE = Path(os.environ.get("FALCONER_LOCK_EXAMPLE", servers.ROOT / "target" / "debug" / "examples" / "lock"))
EXAMPLE_TIMEOUT_S = 10
JOB = ["sh", "-c", "echo $$; exec sleep 300"]


def java(name, *arguments):
    source = Path(__file__).parents[1] / "java" / f"{name}.java"
    return ["java", "-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", f"{servers.CLASSPATH}/*", source, *arguments]


def open_process(pid):
    """Returns a descriptor that becomes readable when the process ends. Not every build of Python has `os.pidfd_open`."""
    descriptor = ctypes.CDLL(None, use_errno=True).pidfd_open(pid, 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), f"cannot watch process {pid}")
    return descriptor


class Contender:
    def __init__(self):
        self.periods = []

    def holds(self):
        return bool(self.periods) and self.periods[-1][1] == math.inf

    def believe(self, holds, at=None):
        at = at or time.monotonic()
        if holds and not self.holds():
            self.periods.append([at, math.inf])
        elif not holds and self.holds():
            self.periods[-1][1] = at

    def overlap_s(self, other):
        now = time.monotonic()
        return sum(max(0, min(ours[1], theirs[1], now) - max(ours[0], theirs[0])) for ours in self.periods for theirs in other.periods)


class KazooLock(Contender):
    """Pauses while its connection is suspended, as kazoo's manual tells applications to."""

    def __init__(self, hosts, path, timeout_s):
        super().__init__()
        self.has_lost_session = False
        retry = {"max_tries": -1, "max_delay": 0.5}
        self.client = KazooClient(hosts, timeout=timeout_s, randomize_hosts=False, connection_retry=retry)
        self.client.start(30)
        self.lock = self.client.Lock(path)
        self.client.add_listener(self.on_state)
        threading.Thread(target=self.acquire, daemon=True).start()

    def acquire(self):
        with contextlib.suppress(KazooException):
            self.believe(self.lock.acquire())

    def on_state(self, state):
        self.has_lost_session |= state == KazooState.LOST
        self.believe(state == KazooState.CONNECTED and self.lock.is_acquired and not self.has_lost_session)

    def close(self):
        self.lock.cancel()
        self.client.stop()
        self.client.close()


class Job(Contender):
    """A command that runs a job under a lock. It holds for as long as the job's process exists."""

    def __init__(self, *command):
        super().__init__()
        self.child = subprocess.Popen([*command, *JOB], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, process_group=0)
        threading.Thread(target=self.watch, daemon=True).start()

    def watch(self):
        with self.child.stdout as output, contextlib.suppress(ProcessLookupError):
            if pid := output.readline():
                with open(open_process(int(pid)), "rb", buffering=0) as process:
                    self.believe(True)
                    select.select([process], [], [])
                    self.believe(False)

    def close(self):
        os.killpg(self.child.pid, signal.SIGKILL)
        self.child.wait()


def command(name):
    """`falconer lock` or `falconer elect`, whose session lasts 1.5 times `--timeout`."""
    return lambda hosts, path, timeout_s: Job(servers.BINARY, name, path, "--server", hosts, "--timeout", str(round(timeout_s / 1.5)), "--")


def example(hosts, path, _timeout_s):
    return Job(EXAMPLE, hosts, path)


class Latch(Contender):
    def __init__(self, close):
        super().__init__()
        self.close = close


class Curator:
    """One JVM for all of Curator's latches."""

    def __init__(self):
        self.latches = []
        self.child = subprocess.Popen(java("LatchHolders"), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)
        threading.Thread(target=self.listen, daemon=True).start()

    def listen(self):
        for line in self.child.stdout:
            if line.startswith("latch "):
                _, number, holds, at_ns = line.split()
                self.latches[int(number)].believe(holds == "true", int(at_ns) / 1e9)

    def latch(self, hosts, path, timeout_s, read_every_s=0):
        number = len(self.latches)
        self.latches.append(Latch(close=lambda: print(number, file=self.child.stdin)))
        print(number, hosts, path, timeout_s * 1000, round(read_every_s * 1000), file=self.child.stdin)
        return self.latches[number]

    def close(self):
        self.child.kill()
        self.child.wait()
