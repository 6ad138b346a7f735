"""Slow is not dead: with default timeouts, an ensemble keeps its leader, its clients and its session timeouts on slow links and disks.

`.ci/run` has only the first test. `.ci/long slowness` runs all of them, and `-s` prints the measured times.
"""

import contextlib
import json
import os
import shutil
import signal
import threading
import time

import pytest
import servers
import tiers
import timing
import wire
from kazoo.client import KazooState
from loadgen_runs import loadgen
from sessions import end, frozen_later, kazoo_client
from slow_links import SlowEnsemble, Speed, slow_down_fsync

MEGABYTE = b"x" * 1_000_000


@pytest.fixture
def stack():
    with contextlib.ExitStack() as cleanups:
        yield cleanups


@pytest.fixture
def make(stack):
    def new(count=3, settings=None, **speed):
        ensemble = SlowEnsemble(count, Speed(**speed), settings or {})
        stack.callback(ensemble.remove)
        stack.callback(lambda: print(ensemble.logs()) if os.environ.get("SHOW_LOGS") else None)
        return ensemble

    return new


@pytest.fixture
def client_of(stack):
    def new(server, timeout_s=30):
        client = kazoo_client(server, timeout_s=timeout_s)
        stack.callback(end, client)
        return client

    return new


def timed(what, action):
    begin = time.monotonic()
    action()
    took_s = time.monotonic() - begin
    print(f"{what}: {took_s:.2f} s")
    timing.record(what, took_s)
    return took_s


def followers(ensemble):
    leader = ensemble.leader()
    return [server for server in ensemble.servers if server is not leader and server.alive()]


def epoch_of_next_write(client):
    return client.set("/", b"").mzxid >> 32


def assert_undisturbed(ensemble, client, epoch):
    assert epoch_of_next_write(client) == epoch, ensemble.logs()
    assert client.states == [KazooState.CONNECTED], ensemble.logs()


@pytest.mark.also_in(part="slowness")
def test_large_writes_over_slow_links_cause_no_election(make, client_of):
    ensemble = make().start()
    clients = [client_of(ensemble.leader()), client_of(followers(ensemble)[0])]
    epoch = epoch_of_next_write(clients[0])
    ensemble.speed.mbit_per_s = 5
    timed("1 MB at the leader, 5 Mbit/s", lambda: clients[0].create("/direct", MEGABYTE))
    # Each of the two followers gets the data once.
    assert sum(proxy.forwarded_bytes for proxy in ensemble.proxies) < 3 * len(MEGABYTE)
    timed("1 MB at a follower, 5 Mbit/s", lambda: clients[1].create("/forwarded", MEGABYTE))
    assert clients[1].get("/direct")[0] == MEGABYTE
    for client in clients:
        assert_undisturbed(ensemble, client, epoch)


@tiers.SLOWNESS
@pytest.mark.time_limit(180)
def test_a_write_that_takes_longer_than_sync_limit_commits(make, client_of):
    ensemble = make(settings={"jute.maxbuffer": 8 << 20}).start()
    client = client_of(ensemble.leader(), timeout_s=40)
    epoch = epoch_of_next_write(client)
    ensemble.speed.mbit_per_s = 5
    assert timed("8 MB at 5 Mbit/s", lambda: client.create("/large", 8 * MEGABYTE)) > 10
    assert_undisturbed(ensemble, client, epoch)


@tiers.SLOWNESS
@pytest.mark.time_limit(180)
def test_sessions_live_and_expire_behind_forwarded_bulk_data(make, client_of):
    ensemble = make().start()
    follower = followers(ensemble)[0]
    writer, idle, watcher = client_of(follower, timeout_s=40), client_of(follower, timeout_s=4), client_of(ensemble.leader())
    epoch = epoch_of_next_write(watcher)
    with frozen_later(follower, "client.create('/lock', ephemeral=True)", timeout_s=4):
        ensemble.speed.mbit_per_s = 5
        writes = [writer.create_async(f"/bulk-{number}", MEGABYTE) for number in range(10)]
    timed("expiry of a 4 s session", lambda: wire.eventually(lambda: not watcher.exists("/lock")))
    assert not writes[-1].ready(), "the expiry waited for the bulk data"
    for write in writes:
        write.get(60)
    assert_undisturbed(ensemble, idle, epoch)


@tiers.SLOWNESS
@pytest.mark.time_limit(180)
@pytest.mark.parametrize("count, round_trip_ms, fsync_ms", [(3, 150, 0), (3, 700, 0), (3, 0, 200), (3, 0, 500), (5, 150, 500)])
def test_a_slow_ensemble_starts_writes_and_fails_over(make, client_of, count, round_trip_ms, fsync_ms):
    ensemble = make(count, mbit_per_s=5, round_trip_ms=round_trip_ms)
    for server in ensemble.servers if fsync_ms else []:
        slow_down_fsync(server, fsync_ms)
    timed("start", ensemble.start)
    leader, client = ensemble.leader(), client_of(followers(ensemble)[0])
    epoch = epoch_of_next_write(client)
    assert timed("10 writes", lambda: [client.create(f"/node-{number}") for number in range(10)]) > (round_trip_ms + fsync_ms) / 100
    assert_undisturbed(ensemble, client, epoch)
    leader.kill()
    timed("failover", lambda: client.retry(client.set, "/node-9", b"after"))
    assert epoch < epoch_of_next_write(client) <= epoch + 3, ensemble.logs()
    assert KazooState.LOST not in client.states


@tiers.SLOWNESS
@pytest.mark.time_limit(180)
def test_a_session_expires_while_its_server_catches_up(make, client_of):
    ensemble = make().start()
    first_leader, loader = ensemble.leader(), kazoo_client(ensemble)
    for number in range(15):
        loader.create(f"/bulk-{number}", MEGABYTE)
    end(loader)
    # A follower serves once it has the start of the current epoch, so the data must be older.
    first_leader.kill()
    ensemble.leader()
    ensemble.wait_until_serving(first_leader.spawn())
    follower, client = followers(ensemble)[0], client_of(ensemble.leader())
    epoch = epoch_of_next_write(client)
    with frozen_later(follower, "client.create('/lock', ephemeral=True)", timeout_s=4):
        follower.kill()
    for path in follower.data_dir.iterdir():
        if path.name != "myid":
            shutil.rmtree(path) if path.is_dir() else path.unlink()
    ensemble.speed.mbit_per_s = 5
    follower.spawn()
    timed("expiry of a 4 s session", lambda: wire.eventually(lambda: not client.exists("/lock"), within_s=60))
    assert servers.mode(follower) != "follower", "the expiry waited for the catch-up"
    timed("the rest of the catch-up", lambda: ensemble.wait_until_serving(follower))
    assert client_of(follower).get("/bulk-14")[0] == MEGABYTE
    assert_undisturbed(ensemble, client, epoch)
    assert "stalled" not in follower.log()


@tiers.SLOWNESS
@pytest.mark.time_limit(180)
def test_a_follower_that_is_paused_keeps_its_leader_and_its_clients(make, client_of):
    ensemble = make().start()
    follower = followers(ensemble)[0]
    client = client_of(follower)
    epoch, stop = epoch_of_next_write(client), threading.Event()

    def write():
        while not stop.is_set():
            client.set("/", b"")

    writer = threading.Thread(target=write)
    writer.start()
    for _ in range(10):
        follower.child.send_signal(signal.SIGSTOP)
        time.sleep(0.7)
        follower.child.send_signal(signal.SIGCONT)
        time.sleep(0.2)
    stop.set()
    writer.join()
    assert_undisturbed(ensemble, client, epoch)
    assert "was silent" not in follower.log()


@tiers.SLOWNESS
@pytest.mark.time_limit(180)
def test_five_overloaded_servers_keep_their_leader_and_their_clients(stack, client_of):
    """The servers and 100 pipelining clients share two CPUs."""
    cpus = os.sched_getaffinity(0)
    stack.callback(os.sched_setaffinity, 0, cpus)
    os.sched_setaffinity(0, sorted(cpus)[:2])
    ensemble = servers.Ensemble(5, {**servers.QUICK, "tickTime": 2000}, apache=servers.ORACLE)
    stack.callback(ensemble.remove)
    client = client_of(followers(ensemble.start())[0])
    epoch = epoch_of_next_write(client)
    run = json.loads(loadgen("write", "--server", ensemble.hosts, "-c", 100, "-o", 100, "-t", 2, "-d", 60, "--json"))
    assert run["ops"] > 0 and (run["errors"], run["disconnects"]) == (0, 0), ensemble.logs()
    assert_undisturbed(ensemble, client, epoch)


@tiers.SLOWNESS
@pytest.mark.time_limit(180)
@pytest.mark.falconer_only("ZooKeeper waits for syncLimit, and has other log messages")
def test_role_changes_after_a_slow_period_name_their_cause(make, client_of):
    ensemble = make(round_trip_ms=600).start()
    leader, others = ensemble.leader(), followers(ensemble)
    client = client_of(others[0])
    ensemble.speed.round_trip_ms = 0
    time.sleep(25)
    leader.child.send_signal(signal.SIGSTOP)
    timed("failover from a frozen leader", lambda: client.set("/", b""))
    assert any(f"leader {ensemble.servers.index(leader) + 1} was silent for" in server.log() for server in others)
    changes = ("looking for a leader", "campaigning", "the leader ", "elected leader", "leading")
    lines = [line for line in ensemble.logs().splitlines() if any(change in line for change in changes)]
    assert lines and all("cause=" in line for line in lines), "\n".join(lines)
