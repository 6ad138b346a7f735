"""The row of `compare` that shows where each tuning profile wins, and where it loses."""

from interleaved import THIS, Bench, Load, Rounds, Values, cpu_us, kernel_time_us, on_cpus, other_cpus
from request_rows import ONE_CPU

RATE, MEMORY, CPU = "requests per second", "memory", "CPU per request"
WRITERS = "64 blocking writers"
READER, SPARSE = "one blocking reader", "5,000 independent writes per second"
CREATES, INSERTS = "pipelined creates", "ClickHouse inserts"
LOADS = {
    CREATES: Load("create", 50, 100),
    INSERTS: Load("clickhouse-insert", 15, 64, 180),
    WRITERS: Load("write", 64, 1, keys=1000),
    READER: Load("read", 1, 1, keys=100),
    SPARSE: Load("write", 50, 20, keys=1000, flags=("--rate", 5000)),
}
# The profile, the load and the measure.
CASES = [
    ("throughput", CREATES, RATE),
    ("throughput", INSERTS, RATE),
    ("throughput", INSERTS, MEMORY),
    ("throughput", WRITERS, RATE),
    ("latency", READER, RATE),
    ("latency", SPARSE, CPU),
]


def run(bench: Bench, profile: str, load: Load) -> Values:
    with bench.running(bench.make(THIS, arguments=["--profile", profile]), ONE_CPU) as server, on_cpus(other_cpus(ONE_CPU)):
        before_us = kernel_time_us()
        report = bench.apply(server, load)
        kernel_us = kernel_time_us() - before_us
        resident_bytes = server.resident_bytes()

    # The kernel's time includes the warm-up.
    requests = report["ops_per_s"] * (bench.options.warmup + bench.options.seconds)
    return {RATE: report["ops_per_s"], MEMORY: resident_bytes, CPU: cpu_us(report) + kernel_us / requests}


def profiles(bench: Bench) -> Rounds:
    """Each measure as a multiple of the default profile's in the same round."""
    runs = list(dict.fromkeys((name, load) for profile, load, _ in CASES for name in (profile, "default")))

    def measure(_: str) -> Values:
        # Otherwise one side would always run first.
        runs.reverse()
        results = {(profile, load): run(bench, profile, LOADS[load]) for profile, load in runs}
        return {f"`{profile}`, {load}: {what}": results[profile, load][what] / results["default", load][what]
                for profile, load, what in CASES}

    return bench.in_turn([THIS], measure)
