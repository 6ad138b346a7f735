"""What ZooKeeper's own clients, the Java and the C one, see of a server without a majority and of local sessions; kazoo has its tests in
test_ensemble.py and test_local_sessions.py. With ZOOKEEPER_ORACLE=1 three ZooKeepers have to pass the same tests.
"""

import re
import subprocess
import time

import prerequisites
import pytest
import servers
import stepwise
from stepwise import CONNECTED, CONNECTING, READ_ONLY
from test_java import COMPILE_LIMIT_S, SOURCES, class_path

pytestmark = [pytest.mark.slow, pytest.mark.time_limit(180)]

NOT_READ_ONLY, EPHEMERAL_ON_LOCAL_SESSION = -119, -120


@pytest.fixture(scope="module")
def classes(tmp_path_factory):
    prerequisites.require("jdk")
    made, jars = tmp_path_factory.mktemp("classes"), class_path()
    subprocess.run(["javac", "-d", str(made), "-cp", jars, str(SOURCES / "Steps.java")], timeout=COMPILE_LIMIT_S, check=True)
    return f"{made}:{jars}"


@pytest.fixture(params=["java", "c"])
def connect(request):
    """Makes a client of this kind."""
    if request.param == "java":
        found = request.getfixturevalue("classes")
        return lambda hosts, **options: stepwise.JavaClient(hosts, found, **options)
    prerequisites.require("c-client")
    return stepwise.CClient


def ensemble(settings):
    options = ["-Dreadonlymode.enabled=true"]
    return servers.Ensemble(3, {**servers.QUICK, **settings}, apache=servers.ORACLE, java_options=options)


def test_a_server_without_a_majority_is_read(connect):
    made = ensemble({"readonlymode.enabled": "true"})
    try:
        last, *others = made.start().servers
        # Through the survivor: a write that another server acknowledges may not have reached it yet.
        with connect(last.hosts) as writer:
            assert writer.await_state(CONNECTED).create("/a") == 0
            assert writer.set("/a", "1") == 0
        for server in others:
            server.kill()
        with connect(made.hosts, read_only=True) as client, connect(made.hosts) as strict:
            client.await_state(READ_ONLY)
            assert client.get("/a") == "1"
            assert client.set("/a", "2") == NOT_READ_ONLY
            assert client.get("/a") == "1"
            assert strict.state() == CONNECTING, "who does not ask for it is not served"
            for server in others:
                server.spawn()
            # It looks for a server that also writes, by itself.
            client.await_state(CONNECTED, 60)
            assert client.set("/a", "3") == 0
            assert strict.await_state(CONNECTED).get("/a") in ("1", "3")
    finally:
        made.remove()


def figures(server):
    found = dict(re.findall(r"^zk_(local|global)_sessions\t(\d+)$", servers.four_letters(server.port, b"mntr"), re.MULTILINE))
    return int(found["local"]), int(found["global"])


@pytest.mark.parametrize("upgrading", [False, True])
def test_local_sessions(connect, upgrading):
    made = ensemble({"localSessionsEnabled": "true", "localSessionsUpgradingEnabled": str(upgrading).lower()})
    try:
        server, other = made.start().servers[:2]
        with connect(server.hosts) as client:
            assert client.await_state(CONNECTED).create("/plain") == 0
            assert figures(server) == (1, 0)
            assert client.create("/mine", ephemeral=True) == (0 if upgrading else EPHEMERAL_ON_LOCAL_SESSION)
            assert client.get("/mine") == ("" if upgrading else "-101")
            assert figures(server) == ((0, 1) if upgrading else (1, 0))
        deadline = time.monotonic() + 10
        while figures(other) != (0, 0):
            assert time.monotonic() < deadline
            time.sleep(0.05)
        with connect(other.hosts) as reader:
            assert reader.await_state(CONNECTED).get("/mine") == "-101", "it went with its session"
    finally:
        made.remove()
