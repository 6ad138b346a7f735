"""An innocent client in a process of its own, so that the test's own work does not show in its figures: reads and writes
in turn on one connection for a while, checks every reply, then prints the latencies' p50, p99 and maximum in ms as JSON.
Two more connections only read a node that they watch, so that no read is hidden behind a write that waits: `read_max` is their longest.
Beside them it measures the machine, which may stop every program: `cpu_stall` is the longest that a thread of the highest priority woke late,
`disk_stall` the longest synchronous write to a file of its own.
    python bystander.py PORT|tls:PORT [SECONDS]      # without SECONDS: until standard input ends
"""

import contextlib
import json
import os
import select
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import servers
import wire


def measure(port, seconds):
    connection = wire.open_session(port, timeout_ms=30000)
    path = connection.create("/bystander-", b"x" * 100, flags=wire.SEQUENTIAL | wire.EPHEMERAL)
    took_ms = []
    end = time.monotonic() + seconds if seconds else None
    # Once at least, however late it came.
    while not took_ms or (time.monotonic() < end if end else not select.select([sys.stdin], [], [], 0)[0]):
        number = b"%d" % len(took_ms)
        for call in (lambda: connection.set_data(path, number), lambda: connection.get_data(path)):
            begin = time.perf_counter()
            answer = call()
            took_ms.append((time.perf_counter() - begin) * 1000)
        assert answer[0] == number
        time.sleep(0.002)
    took_ms.sort()
    return {"calls": len(took_ms), "p50": took_ms[len(took_ms) // 2], "p99": took_ms[len(took_ms) * 99 // 100], "max": took_ms[-1]}


def longest_ms(call, over, pause_s):
    longest = 0
    while not over.wait(pause_s):
        begin = time.perf_counter()
        call()
        longest = max(longest, time.perf_counter() - begin)
    return longest * 1000


def longest_read_ms(connection, over):
    connection.get_data("/zookeeper", watch=True)
    return longest_ms(lambda: connection.get_data("/zookeeper"), over, 0.003)


def longest_cpu_stall_ms(cpu, over):
    os.sched_setaffinity(0, [cpu])
    with contextlib.suppress(PermissionError):
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    return max(0, longest_ms(lambda: time.sleep(0.003), over, 0) - 3)


def longest_disk_stall_ms(over):
    with tempfile.TemporaryFile(dir=servers.ROOT / "target" / "tmp") as file:

        def write_durably():
            os.pwrite(file.fileno(), bytes(4096), 0)
            os.fdatasync(file)

        return longest_ms(write_durably, over, 0.005)


def measure_with_readers(port, seconds):
    over = threading.Event()
    with ThreadPoolExecutor(os.cpu_count() + 3) as pool:
        try:
            readers = [pool.submit(longest_read_ms, wire.open_session(port, timeout_ms=30000), over) for _ in range(2)]
            cpus = [pool.submit(longest_cpu_stall_ms, cpu, over) for cpu in os.sched_getaffinity(0)]
            disk = pool.submit(longest_disk_stall_ms, over)
            figures = measure(port, seconds)
        finally:
            over.set()
    found = {"read_max": readers, "cpu_stall": cpus, "disk_stall": [disk]}
    return figures | {name: max(thread.result() for thread in threads) for name, threads in found.items()}


if __name__ == "__main__":
    # As if it had a machine of its own: what it waits for is the server. Only root may say so.
    with contextlib.suppress(PermissionError):
        os.nice(-10)
    number = sys.argv[1].removeprefix("tls:")
    port = int(number) if number == sys.argv[1] else wire.SecurePort(number)
    print(json.dumps(measure_with_readers(port, float(sys.argv[2]) if len(sys.argv) > 2 else None)))
