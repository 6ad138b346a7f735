"""A client learns of a disconnection before its session expires, and a client that keeps sending keeps its session."""

import contextlib
import http.client
import subprocess
import time

import lock_holders
import pytest
import wire
from lock_campaign import contend
from outages import FaultyEnsemble
from sessions import end, kazoo_client
from slow_links import Proxy, Speed

pytestmark = pytest.mark.time_limit(150)
falconer_only = pytest.mark.falconer_only("ZooKeeper has no lease")
KINDS = {"kazoo": lock_holders.KazooLock, "lock": lock_holders.command("lock")}


def assert_safe(outcome, kept):
    assert (outcome.overlaps, outcome.kept, outcome.has_lost_session) == ({}, kept, False)


def readiness(server):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", server.settings["admin.serverPort"], timeout=30)) as connection:
        connection.request("GET", "/readyz")
        return connection.getresponse().status


@falconer_only
@pytest.mark.slow
@pytest.mark.sample(victim_leads=False)
@pytest.mark.parametrize("victim_leads", [False, True])
def test_a_holder_in_a_partitioned_zone_stops_before_the_next_one_starts(victim_leads):
    with FaultyEnsemble(has_volumes=False) as ensemble:
        ensemble.settle(victim_leads)
        assert_safe(contend(ensemble, ensemble.partition(), KINDS, 4, is_busy=False, duration_s=30), kept=[])


@falconer_only
@pytest.mark.slow
@pytest.mark.sample(thread="pipeline", victim_leads=False)
@pytest.mark.parametrize("victim_leads", [False, True])
@pytest.mark.parametrize("thread", ["pipeline", "shard-1"])
def test_a_server_with_a_stopped_event_loop_gives_up_its_clients_and_is_not_ready(thread, victim_leads):
    @contextlib.contextmanager
    def fault():
        assert readiness(ensemble.victim) == 200
        with ensemble.stopped_thread(thread):
            yield
            assert readiness(ensemble.victim) == 503

    with FaultyEnsemble(has_volumes=False) as ensemble:
        ensemble.settle(victim_leads)
        assert_safe(contend(ensemble, fault(), KINDS, 4, is_busy=True, duration_s=30), kept=[])


@falconer_only
@pytest.mark.slow
def test_an_abandoned_handshake_does_not_expire_the_session_of_a_connected_client():
    """The victim does not learn that the session has moved to a connection which nobody uses."""
    ensemble = FaultyEnsemble(has_volumes=False)
    for server in ensemble.servers:
        server.settings["minSessionTimeout"] = 2000

    with ensemble, contextlib.ExitStack() as stack:
        ensemble.settle(victim_leads=False)
        holder, witness = kazoo_client(ensemble.victim, timeout_s=2), kazoo_client(ensemble.others[0])
        stack.callback(end, holder)
        stack.callback(end, witness)
        holder.create("/held", ephemeral=True)
        witness.sync("/held")
        session, password = holder.client_id

        stack.enter_context(ensemble.partition())
        abandoned = wire.open_session(ensemble.others[0].port, timeout_ms=2000, session=session, password=password)
        stack.callback(abandoned.close)
        assert abandoned.hello.session == session

        wire.eventually(lambda: not witness.exists("/held"), within_s=60)
        assert not holder.connected


@pytest.mark.slow
def test_sessions_survive_a_flapping_peer_link():
    with FaultyEnsemble(has_volumes=False) as ensemble:
        ensemble.settle(victim_leads=False)
        assert_safe(contend(ensemble, ensemble.flapping_link(), KINDS, 10, is_busy=False, duration_s=60), kept=list(KINDS))


@falconer_only
@pytest.mark.slow
@pytest.mark.needs("root")
@pytest.mark.parametrize(("fault", "duration_s", "kept"), [("hung_disk", 60, []), ("hung_message_log", 20, list(KINDS))])
def test_a_hung_file_system_gives_no_lock_two_holders(fault, duration_s, kept):
    with FaultyEnsemble(has_volumes=True) as ensemble:
        ensemble.settle(victim_leads=False)
        # While a new server fills its log segments, those writes hang before the journal can.
        time.sleep(15)
        assert_safe(contend(ensemble, getattr(ensemble, fault)(), KINDS, 10, is_busy=False, duration_s=duration_s), kept)


@pytest.mark.slow
def test_a_java_client_on_a_slow_link_gets_all_responses(server, client, base):
    client.set_data(base, bytes(100_000))
    with contextlib.closing(Proxy(server.port, Speed(mbit_per_s=2.5))) as proxy:
        assert subprocess.check_output(lock_holders.java("SlowReader", f"127.0.0.1:{proxy.port}", base, "120"), text=True) == "120\n"


@falconer_only
@pytest.mark.parametrize("reads", [200, 4000], ids=["pings are buffered", "input is paused"])
def test_a_session_with_unread_responses_lasts_as_long_as_its_pings(client, connect, base, reads):
    client.set_data(base, bytes(500_000))
    reader = connect(timeout_ms=2000)
    reader.create(f"{base}/alive", flags=wire.EPHEMERAL)
    for _ in range(reads):
        reader.send(wire.GET_DATA, wire.path_watch(base))

    for _ in range(20):
        reader.send(wire.PING, xid=-2)
        time.sleep(0.2)
    assert client.exists(f"{base}/alive")

    wire.eventually(lambda: not client.exists(f"{base}/alive"))
