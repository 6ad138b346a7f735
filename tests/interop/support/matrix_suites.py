"""Runs the test suites of stock clients against a `production.Site`, and records the outcome and duration of each test.

A suite is a process. It prints `@begin` before each test and `@end NAME OUTCOME` after it. To have its server stopped or started, it
prints `@stop` or `@start` and waits for a line. That time does not count towards the test.
"""

import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections import namedtuple
from pathlib import Path

import kazoo
import production
import servers

Result = namedtuple("Result", "outcome seconds")
# A test that takes this long hangs, and its suite is killed.
TEST_LIMIT_S = 180
# These need servers with a configuration of their own, or contact other addresses.
KAZOO_LEFT_OUT = "test_sasl|_handler|TestSSLClient|TestReconfig|TestReadOnlyMode|test_update_host_list"
C_LEFT_OUT = "testSSL|testIPV6|testFirstServerDown|testNonexistentHost"
# It hangs if the second of two threads sends its request first.
KAZOO_LEFT_OUT += "|test_rw_lock"
# It fails if the response arrives before the test has dropped its connection.
KAZOO_LEFT_OUT += "|test_connection_dropped"
# It races with its own watcher, and often aborts the suite on ZooKeeper too.
C_LEFT_OUT += "|testHangingClient"


def kazoo_suite(site, hosts, tests):
    """kazoo's package includes its tests."""
    command = [sys.executable, "-m", "pytest", "-qs", "-p", "matrix_kazoo", "-p", "no:cacheprovider", "--tb=short", "--disable-warnings"]
    command += ["-o", "faulthandler_timeout=60", "-o", "faulthandler_exit_on_timeout=true"]
    variables = {
        "PYTHONPATH": os.pathsep.join([str(Path(__file__).parent), *sys.path]),
        "SITE_HOSTS": hosts,
        "SITE_OPTIONS": json.dumps(site.kazoo_options()),
        "SITE_TESTS": tests,
        "SITE_LEFT_OUT": KAZOO_LEFT_OUT,
    }
    directory = Path(kazoo.__file__).with_name("tests")
    return [*command, "--rootdir", directory, "--confcutdir", directory, "-c", os.devnull, directory], variables


def c_suite(site, hosts, tests):
    return [servers.ROOT / "target/c-client/suite", tests, C_LEFT_OUT], site.c_environment(hosts)


def java_suite(site, hosts, tests):
    return site.java_command("Checks", hosts, tests), {}


SUITES = {"kazoo": kazoo_suite, "c": c_suite, "java": java_suite}


def run(suite, options, tests, settings):
    """Runs the tests whose names match `tests` on new servers. Returns the result of each, and the suite's output."""
    with production.Site(options, settings) as site:
        server = site.start().with_role(site.role)
        command, variables = SUITES[suite](site, server.hosts, tests)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen(command, cwd=site.home, env=os.environ | variables, text=True, errors="replace", **pipes) as child:
            try:
                results, output = follow(child, site, server)
            finally:
                child.kill()
        # A suite may end while its server is stopped.
        assert all(server.child.poll() in (None, -signal.SIGKILL) for server in site.servers), output
        return results, output


def follow(child, site, server):
    results = {}
    output = []
    begin = None
    watchdog = None
    for line in child.stdout:
        now = time.monotonic()
        match line.split():
            case ["@begin"]:
                begin = now
                watchdog = threading.Timer(TEST_LIMIT_S, child.kill)
                watchdog.daemon = True
                watchdog.start()
            case ["@end", name, outcome]:
                results[name] = Result(outcome, now - begin)
                watchdog.cancel()
                watchdog = None
                if outcome != "ok":
                    output.append(line)
            case ["@stop" | "@start" as action]:
                if action == "@start":
                    site.start()
                elif server.alive():
                    server.kill()
                begin += time.monotonic() - now
                print(file=child.stdin, flush=True)
            case [] | ["."]:
                pass
            case _:
                output.append(line)

    if watchdog:
        watchdog.cancel()
        last = next(reversed(results), "the start")
        results[f"the test after {last}, which hung or crashed"] = Result("failed", time.monotonic() - begin)
    return results, "".join(output)
