"""Runs falconer-loadgen and reads its reports."""

import json
import subprocess

import servers

LOADGEN = servers.LOADGEN
SHORT = ["-c", 4, "-o", 2, "-k", 100, "-w", 0, "-d", "500ms", "-t", 1]


def loadgen(*arguments, status=0):
    done = subprocess.run([str(word) for word in (LOADGEN, *arguments)], capture_output=True, text=True)
    print(done.stdout, done.stderr)
    assert done.returncode == status
    return done.stdout + done.stderr


def report(server, *arguments):
    return json.loads(loadgen(*arguments, "--server", f"127.0.0.1:{server.port}", "--json"))


def shard_rows(text):
    """Returns the measured rows of the shard counts in a report of `scale`, without their workload."""
    measured = text.partition("## More cores")[2].partition("rojection")[0]
    return [[cell.strip(" *") for cell in line.split("|")[2:]] for line in measured.splitlines() if line.startswith("| ")][1:]
