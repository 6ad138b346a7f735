"""What clients see of a server that is briefly cut off, has lost its quorum, or is not listed yet."""

import os
import signal
import threading

import pytest
import servers
import wire
from sessions import end, kazoo_client

pytestmark = pytest.mark.falconer_only("reads Falconer's log and settings")
SETTINGS = {**servers.QUICK, "maxSessionTimeout": 60_000, "syncLimit": 100, "initLimit": 200}


@pytest.fixture
def make_ensemble():
    made = []

    def make(count=3, **settings):
        made.append(servers.Ensemble(count, SETTINGS | settings))
        return made[-1]

    yield make
    for ensemble in made:
        ensemble.remove()


@pytest.mark.time_limit(120)
def test_a_paused_follower_keeps_its_writers(make_ensemble):
    ensemble = make_ensemble().start()
    leader = ensemble.leader()
    follower = next(server for server in ensemble.servers if server is not leader)
    client = kazoo_client(follower, timeout_s=36)
    states, versions, failures = [], [], []
    client.add_listener(states.append)
    client.create("/counter")
    is_over = threading.Event()

    def write():
        try:
            while not is_over.is_set():
                pending = [client.set_async("/counter", b"") for _ in range(20)]
                versions.extend(result.get().version for result in pending)
        except Exception as error:
            failures.append(error)

    def wait_for_writes():
        wanted = len(versions) + 100
        wire.eventually(lambda: failures or len(versions) > wanted)

    writer = threading.Thread(target=write, daemon=True)
    writer.start()
    try:
        for _ in range(3):
            wait_for_writes()
            links_lost = leader.log().count("peer link down")
            os.kill(follower.pid, signal.SIGSTOP)
            try:
                wire.eventually(lambda links_lost=links_lost: leader.log().count("peer link down") > links_lost)
            finally:
                os.kill(follower.pid, signal.SIGCONT)
        wait_for_writes()
    finally:
        is_over.set()
        writer.join()

    assert (failures, states) == ([], [])
    assert versions == list(range(1, client.exists("/counter").version + 1))
    end(client)


def without_quorum(make_ensemble):
    """Returns the only running server of an ensemble, which stays open to clients for longer than the test."""
    ensemble = make_ensemble(**{"replication.leaderless_ms": 600_000}).start()
    survivor, *others = ensemble.servers
    for server in others:
        server.kill()
    wire.eventually(lambda: survivor.log().count("peer link down") >= 2)
    return survivor


def test_a_server_without_a_quorum_does_not_hold_a_handshake(make_ensemble):
    survivor = without_quorum(make_ensemble)
    connection = wire.Connection(survivor.port)
    connection.send_frame(connection.handshake_record(timeout_ms=60_000))
    # The lease of such a session lasts for 20 s.
    assert connection.is_closed(within_s=8)


def test_a_new_server_with_the_secret_serves_before_the_others_list_it(make_ensemble, tmp_path):
    secret = tmp_path / "secret"
    secret.touch(mode=0o600)
    secret.write_text("a secret that is long enough to be accepted")
    ensemble = make_ensemble(4, peerSecretFile=secret)
    *members, new = ensemble.servers
    line = new.settings["server.4"]
    for server in members:
        del server.settings["server.4"]
        server.spawn()
    for server in members:
        ensemble.wait_until_serving(server)
    wire.open_session(members[0].port).create("/before")

    new.spawn()
    wire.eventually(new.serves)
    client = kazoo_client(new, timeout_s=30)
    client.create("/before/joined")
    assert b"server.4" not in client.get("/zookeeper/config")[0]

    for server in members:
        server.terminate()
        server.settings["server.4"] = line
        ensemble.wait_until_serving(server.spawn())
    wire.eventually(lambda: b"server.4" in client.retry(client.get, "/zookeeper/config")[0])
    end(client)
