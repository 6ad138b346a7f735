"""Fixtures: servers that are stopped and removed at the end whatever happens, sessions, a namespace per test, a time limit
for each test. Refuses to leave a process or a folder behind.
"""

import contextlib
import itertools
import os
import resource
import signal
import subprocess
import sys
from pathlib import Path

import pytest

sys.path[:0] = [str(Path(__file__).parent), str(Path(__file__).parent / "support")]
# For leak_probe.
sys.path.append(str(Path(__file__).parents[2] / "packaging/tests"))
pytest.register_assert_rewrite("admission", "bit_flips", "command_line", "feed_consumer", "feed_stream", "loadgen_runs", "migrations")
pytest.register_assert_rewrite("procedures", "server_lists", "takeover_steps")

import cgroups  # noqa: E402
import namespaces  # noqa: E402
import ordering  # noqa: E402
import preload  # noqa: E402
import prerequisites  # noqa: E402
import servers  # noqa: E402
import tiers  # noqa: E402
import wire  # noqa: E402

TIME_LIMIT_S = 60
# Small ticks, so that sessions of one second are possible.
QUICK = {"tickTime": 500, "maxClientCnxns": 0, "4lw.commands.whitelist": "*"}
names = itertools.count(1)


def pytest_addoption(pluginmanager):
    pluginmanager.register(tiers)


def pytest_configure(config):
    config.addinivalue_line("markers", "time_limit(seconds): how long this test may take, instead of 60 s")
    config.addinivalue_line("markers", "falconer_only(reason): not a statement about ZooKeeper; skipped on the oracle")
    config.addinivalue_line("markers", "own_server: `server` is a new one, which no other test has used")
    config.pluginmanager.register(ordering)
    config.pluginmanager.register(prerequisites)
    namespaces.hide_mounts()
    # Servers inherit this.
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def pytest_runtest_setup(item):
    marker = item.get_closest_marker("falconer_only")
    if marker and servers.ORACLE:
        pytest.skip(f"Falconer only: {marker.args[0]}")


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_call(item):
    marker = item.get_closest_marker("time_limit")
    limit_s = marker.args[0] if marker else TIME_LIMIT_S

    def too_late(*_):
        pytest.fail(f"longer than {limit_s} s")

    before = signal.signal(signal.SIGALRM, too_late)
    signal.alarm(limit_s)
    yield
    signal.alarm(0)
    signal.signal(signal.SIGALRM, before)


@pytest.fixture(scope="session", autouse=True)
def _skip_zeros():
    """Spares the disk the 256 MiB of zeros that every new server writes to its log segments: see tests/process/zeros.rs."""
    library = servers.ROOT / "target" / "tmp" / "zeros-interop.so"
    # The loader would split the path at these characters.
    if "FALCONER_WRITE_ZEROS" in os.environ or {" ", ":"} & set(str(library)):
        return
    compiled = servers.fresh_dir() / library.name
    preload.build(servers.ROOT / "tests" / "process" / "zeros.c", compiled)
    # The servers of another test process may be loading the library, so it is replaced atomically.
    compiled.replace(library)
    compiled.parent.rmdir()
    servers.VARIABLES["LD_PRELOAD"] = str(library)


class Shared:
    """One server for many tests. A test that brings it down fails; the next one gets a new process."""

    def __init__(self, settings):
        self.server = servers.Server(settings=settings)

    def lend(self):
        if not self.server.alive():
            self.server.start()
        yield self.server
        if not self.server.alive():
            pytest.fail(f"the server ended with {self.server.child.returncode}:\n{self.server.log()[-4000:]}")


@pytest.fixture(scope="session")
def quick_server():
    shared = Shared(QUICK)
    yield shared
    shared.server.remove()


@pytest.fixture
def server(request, quick_server):
    """A server with small ticks (sessions of 1 to 10 s) and all four-letter words, shared by the tests."""
    # The sessions of earlier tests expire at any moment, which changes the server's zxid and its counts.
    if request.node.get_closest_marker("own_server"):
        own = Shared(QUICK)
        request.addfinalizer(own.server.remove)
        yield from own.lend()
    else:
        yield from quick_server.lend()


@pytest.fixture
def after_servers():
    """An exit stack that unwinds after `make_server` has stopped its servers, whatever the order of a test's fixtures."""
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def make_server(after_servers):
    """A function that makes servers of this test's own; not started."""
    made = []

    def make(settings=QUICK, **more):
        made.append(servers.Server(settings=settings, **more))
        return made[-1]

    yield make
    for server in made:
        server.remove()


@pytest.fixture
def memory_limit():
    """A function that creates a cgroup with a limit in MiB, and returns the prefix that runs a command in it."""
    prerequisites.require("memory-cgroup")
    with contextlib.ExitStack() as groups:
        yield lambda mib: groups.enter_context(cgroups.memory_cgroup(mib))


@pytest.fixture
def mount_namespace():
    """Returns the words that run a command in a mount namespace of this test."""
    holder = subprocess.Popen(["unshare", "--mount", "sh", "-c", "echo; exec cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    holder.stdout.readline()
    yield ["nsenter", f"--target={holder.pid}", "--mount"]
    holder.communicate()


@pytest.fixture
def connect(server):
    """A function that opens raw sessions on the shared server."""
    opened = []

    def open_one(**fields):
        opened.append(wire.open_session(server.port, **fields))
        return opened[-1]

    yield open_one
    for connection in opened:
        connection.close()


@pytest.fixture
def raw(server):
    """A function that opens sockets to the shared server without a handshake."""
    opened = []

    def open_one(**options):
        opened.append(wire.Connection(server.port, **options))
        return opened[-1]

    yield open_one
    for connection in opened:
        connection.close()


@pytest.fixture
def client(connect):
    """One raw session on the shared server."""
    return connect()


@pytest.fixture
def base(server):
    """The path of an existing node that only this test uses."""
    path = f"/t{next(names)}"
    connection = wire.open_session(server.port)
    connection.create(path)
    connection.ok(wire.CLOSE_SESSION)
    connection.close()
    return path
