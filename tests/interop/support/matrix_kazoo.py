"""A pytest plugin that points kazoo's own tests at a running server, and reports as matrix_suites.py expects.

SITE_HOSTS is the server's address, SITE_OPTIONS has further arguments of every client as JSON, and SITE_TESTS and SITE_LEFT_OUT are
regular expressions for the names of the tests.
"""

import json
import os
import re
import sys
import types

from kazoo.client import KazooClient

# This module starts ZooKeeper servers, and needs further packages for that.
sys.modules["kazoo.testing.common"] = types.SimpleNamespace(ZookeeperCluster=None)

from kazoo.testing import harness  # noqa: E402

outcomes = set()


def say(line):
    os.write(1, f"\n@{line}\n".encode())


class Server:
    address = os.environ["SITE_HOSTS"]
    running = True

    def ask(self, action):
        say(action)
        sys.stdin.readline()

    def stop(self):
        self.ask("stop")
        self.running = False

    def run(self):
        self.ask("start")
        self.running = True


class Cluster(list):
    def start(self):
        self[0].run()

    def terminate(self):
        """The harness calls this after each class. The server belongs to the caller."""

    def get_logs(self):
        return []


def pytest_configure():
    cluster = Cluster([Server()])
    harness.get_global_cluster = lambda: cluster
    options = json.loads(os.environ["SITE_OPTIONS"])
    stock_init = KazooClient.__init__
    KazooClient.__init__ = lambda self, *arguments, **named: stock_init(self, *arguments, **(options | named))


def name_of(nodeid):
    return nodeid.rpartition("/")[2]


def pytest_collection_modifyitems(items):
    def is_wanted(item):
        uses_server = item.cls and issubclass(item.cls, harness.KazooTestHarness)
        name = name_of(item.nodeid)
        return uses_server and re.search(os.environ["SITE_TESTS"], name) and not re.search(os.environ["SITE_LEFT_OUT"], name)

    items[:] = filter(is_wanted, items)


def pytest_runtest_logstart():
    outcomes.clear()
    say("begin")


def pytest_runtest_logreport(report):
    outcomes.add(report.outcome)


def pytest_runtest_logfinish(nodeid):
    outcome = next((outcome for outcome in ("failed", "skipped") if outcome in outcomes), "ok")
    say(f"end {name_of(nodeid)} {outcome}")
