"""A lease ends while its machine is suspended, and sessions do not."""

import contextlib
import signal
from pathlib import Path

import preload
import pytest
import servers
import wire
from directories import wait_for_voters
from sessions import end, kazoo_client

pytestmark = [pytest.mark.falconer_only("ZooKeeper has no lease"), pytest.mark.slow, pytest.mark.time_limit(150)]


@pytest.fixture
def suspendable(tmp_path):
    """The prefix of a server whose monotonic clock stops with its process."""
    library = tmp_path / "suspended_clock.so"
    preload.build(Path(__file__).with_name("suspended_clock.c"), library)
    return ["env", f"LD_PRELOAD={library}"]


@contextlib.contextmanager
def stopped(*members):
    for server in members:
        server.child.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for server in members:
            server.child.send_signal(signal.SIGCONT)


def test_a_resumed_server_does_not_confirm_a_lock_that_has_passed_on(after_servers, suspendable):
    ensemble = servers.Ensemble(3, {**servers.QUICK, "maxSessionTimeout": 60_000})
    after_servers.callback(ensemble.remove)
    for server in ensemble.servers:
        server.prefix = suspendable
    wait_for_voters(ensemble.start())
    leader = ensemble.leader()
    victim, other = (server for server in ensemble.servers if server is not leader)

    # This session stands for a client that sleeps with the machine, and so notices no silence.
    holder = wire.open_session(victim.port, timeout_ms=4000)
    holder.create("/lock", flags=wire.EPHEMERAL)
    rival = kazoo_client(leader)
    rival.sync("/lock")
    with stopped(victim):
        wire.eventually(lambda: not rival.exists("/lock"), within_s=60)
        # The victim can learn nothing from its peers.
        end(rival)
        leader.kill()
        other.kill()
        holder.send(wire.EXISTS, wire.path_watch("/lock"))

    with contextlib.suppress(wire.Closed, ConnectionError):
        assert holder.receive_reply().err != wire.OK


def test_a_resumed_server_expires_no_session_for_the_time_that_it_slept(make_server, suspendable):
    server = make_server({"tickTime": 1000}, prefix=suspendable).start()
    client = kazoo_client(server, timeout_s=4)
    client.create("/held", ephemeral=True)
    session = client.client_id

    with stopped(server):
        wire.eventually(lambda: "SUSPENDED" in client.states)
        # Longer than the session's timeout.
        assert not client.exists_async("/held").wait(6)

    assert client.retry(client.exists, "/held").ephemeralOwner == session[0]
    assert "LOST" not in client.states
    end(client)
