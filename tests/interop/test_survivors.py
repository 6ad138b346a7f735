"""The leader dies again and again, and clients of the other servers do not notice: no connection is lost, and each of their writes
happens once. It is always the same server that dies, after the others have let it lead once more.

SURVIVORS=KILLS,SESSIONS,CLIENTS makes it longer: so many clients of kazoo's, and beside them so many sessions of the load generator, which
have no way to hide a lost connection. `.ci/long survivors` has 100, 5,000 and 200.
"""

import json
import os
import signal
import subprocess
import threading
import time

import pytest
import servers
from kazoo.client import KazooState
from kazoo.exceptions import BadVersionError
from sessions import end, kazoo_client
from wire import eventually

pytestmark = [
    pytest.mark.also_in(part="survivors"),
    pytest.mark.slow,
    pytest.mark.falconer_only("ZooKeeper's followers close all connections when they lose their leader"),
]

KILLS, SESSIONS, CLIENTS = map(int, os.environ.get("SURVIVORS", "3,0,12").split(","))
THREADS = 6
SETTLE_LIMIT_S = 60
SETTINGS = {
    **servers.QUICK,
    "maxSessionTimeout": 60000,
    "DigestAuthenticationProvider.superDigest": "super:lK75jTNcA+U9vtVEw5vB51mj/w4=",  # of super:secret
}


def let_lead(ensemble, server):
    """The others hand over to it as soon as it has everything."""
    number = str(1 + ensemble.servers.index(server))
    command = [servers.BINARY, "members", "lead", number, "--server", ensemble.hosts, "--auth", "digest:super:secret"]
    deadline = time.monotonic() + SETTLE_LIMIT_S
    while servers.mode(server) != "leader":
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        assert done.returncode == 0 or time.monotonic() < deadline, done.stderr


class Clients:
    """Each raises a number of its own, and now and then one that belongs to all, and knows how often it has."""

    def __init__(self, hosts):
        self.clients = [kazoo_client(hosts[place % len(hosts)], timeout_s=30) for place in range(CLIENTS)]
        self.own, self.shared, self.failures = [0] * CLIENTS, [0] * CLIENTS, []
        self.clients[0].create("/shared", b"0")
        for place, client in enumerate(self.clients):
            client.create(f"/own-{place}", b"0")
        self.stop = threading.Event()
        self.threads = [threading.Thread(target=self.work, args=(first,)) for first in range(THREADS)]
        for thread in self.threads:
            thread.start()

    def work(self, first):
        try:
            while not self.stop.is_set():
                for place in range(first, CLIENTS, THREADS):
                    self.step(place, self.clients[place])
                    time.sleep(0.01)
        except Exception as error:  # a thread's end is not an end of the test
            self.failures.append(repr(error))

    def step(self, place, client):
        # Nobody else writes there: any other version means that a write has happened twice, or not at all.
        client.set(f"/own-{place}", b"%d" % (self.own[place] + 1), version=self.own[place])
        self.own[place] += 1
        value, stat = client.get("/shared")
        try:
            client.set("/shared", b"%d" % (int(value) + 1), version=stat.version)
            self.shared[place] += 1
        except BadVersionError:
            pass

    def check(self):
        self.stop.set()
        for thread in self.threads:
            thread.join(60)
            assert not thread.is_alive()
        assert self.failures == []
        assert all(client.states == [KazooState.CONNECTED] for client in self.clients), [client.states for client in self.clients]
        reader = self.clients[0]
        reader.sync("/shared")
        assert int(reader.get("/shared")[0]) == sum(self.shared) > 0
        for place, own in enumerate(self.own):
            assert int(reader.get(f"/own-{place}")[0]) == own > 0

    def end(self):
        self.stop.set()
        for client in self.clients:
            end(client)


def load(hosts):
    """Sessions of the load generator, all of them at work, or None."""
    if not SESSIONS:
        return None
    begun = hosts[0].home / "begun"
    command = [servers.LOADGEN, "mixed", "-c", SESSIONS, "-o", 1, "--rate", 300, "-k", 2 * SESSIONS, "-w", "1s", "-d", 3600]
    command += ["--server", ",".join(server.hosts for server in hosts), "--reply-timeout-ms", 20000, "--json"]
    command += ["--at", "0s", f"touch {begun}"]
    generator = subprocess.Popen(list(map(str, command)), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    eventually(lambda: begun.exists() or generator.poll() is not None, within_s=SETTLE_LIMIT_S)
    return generator


@pytest.mark.time_limit(120 + 10 * KILLS)
def test_clients_of_the_others_do_not_notice():
    ensemble = servers.Ensemble(3, SETTINGS)
    clients = generator = None
    try:
        *others, victim = ensemble.start().servers
        clients, generator = Clients(others), load(others)
        kills = 0
        while kills < KILLS:
            assert generator is None or generator.poll() is None, generator.communicate()
            let_lead(ensemble, victim)
            time.sleep(0.3)
            victim.kill()
            kills += 1
            victim.spawn()
            ensemble.wait_until_serving(victim)
        clients.check()
        print(f"{kills} kills, {sum(clients.own) + sum(clients.shared)} writes of {CLIENTS} clients")
        if generator:
            generator.send_signal(signal.SIGINT)
            out, err = generator.communicate(timeout=60)
            assert generator.returncode == 0, out[-2000:] + err[-2000:]
            said = json.loads(out)
            assert (said["disconnects"], said["expiries"], said["misses"]) == (0, 0, {}), said
            print(f"{SESSIONS} sessions of the load generator, {said['ops']} operations")
    finally:
        if generator:
            generator.kill()
            generator.wait()
        if clients:
            clients.end()
        ensemble.remove()
