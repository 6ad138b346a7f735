"""Records durations for benches/latencies, which fails if they are much longer than with another build."""

import json
import os


def record(measure: str, seconds: float) -> None:
    """Appends a line of JSON to the file that FALCONER_LATENCIES names, if it is set."""
    if path := os.environ.get("FALCONER_LATENCIES"):
        test = os.environ["PYTEST_CURRENT_TEST"].partition("::")[2].rpartition(" ")[0]
        with open(path, "a") as file:
            print(json.dumps({"test": test, "measure": measure, "ms": seconds * 1000}), file=file)
