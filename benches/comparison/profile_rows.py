"""The row of `compare` that shows where each tuning profile wins, and where it loses."""

from interleaved import THIS, Bench, Load, Rounds, Values, cpu_us, kernel_time_us, on_cpus, other_cpus
from request_rows import ONE_CPU

RATE, LATENCY, CPU = "requests per second", "median latency", "CPU per request"
WRITERS, CROWD, FEW = "64 blocking writers", "256 blocking writers", "8 blocking clients with 70% reads"
READER, SPARSE = "one blocking reader", "5,000 independent writes per second"
LOADS = {
    WRITERS: Load("write", 64, 1, keys=1000),
    CROWD: Load("write", 256, 1, keys=1000),
    FEW: Load("mixed", 8, 1, keys=1000),
    READER: Load("read", 1, 1, keys=100),
    SPARSE: Load("write", 50, 20, keys=1000, flags=("--rate", 5000)),
}
# The profile, the load and the measure.
CASES = [
    ("throughput", WRITERS, RATE),
    ("throughput", WRITERS, CPU),
    ("throughput", CROWD, RATE),
    ("throughput", CROWD, CPU),
    ("throughput", FEW, RATE),
    ("throughput", SPARSE, CPU),
    ("throughput", SPARSE, LATENCY),
    ("latency", READER, RATE),
    ("latency", SPARSE, CPU),
]


def run(bench: Bench, profile: str, load: Load) -> Values:
    with bench.running(bench.make(THIS, arguments=["--profile", profile]), ONE_CPU) as server, on_cpus(other_cpus(ONE_CPU)):
        before_us = kernel_time_us()
        report = bench.apply(server, load)
        kernel_us = kernel_time_us() - before_us

    # The kernel's time includes the warm-up.
    requests = report["ops_per_s"] * (bench.options.warmup + bench.options.seconds)
    return {RATE: report["ops_per_s"], LATENCY: report["all"]["p50_us"], CPU: cpu_us(report) + kernel_us / requests}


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
