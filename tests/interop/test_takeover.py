"""From a running Apache ensemble to Falconer and back, while clients work: no write that was acknowledged is lost, no session ends, no lock
is held twice, no sequential name is given twice. TAKEOVERS=20 does as many switches and prints how long clients waited, and follows an
ensemble with a million nodes.
"""

import os
import re
import shutil
import subprocess
import threading
import time

import everything
import pytest
import servers
import timing
import wire
from kazoo.exceptions import KazooException
from old_leader import held_leader
from pages import same_text, shown_below
from sessions import end, kazoo_client
from takeover import OLD, Takeover, export_tree

pytestmark = [
    pytest.mark.also_in(part="takeovers"),
    pytest.mark.slow,
    pytest.mark.falconer_only("runs a ZooKeeper beside Falconer"),
    pytest.mark.needs("zookeeper"),
]
TAKEOVERS = int(os.environ.get("TAKEOVERS", "1"))


@pytest.fixture
def takeover():
    made = Takeover()
    yield made
    made.remove()


def shown(step):
    """What the guide shows of a step."""
    return same_text(shown_below("docs/operating/migrate-by-takeover.md", f"falconer takeover {step}"))


class Everywhere:
    """What clients are told who know the old and the new servers."""

    def __init__(self, takeover, first):
        self.hosts = ",".join(server.hosts for server in [first, *takeover.old.servers, *takeover.new.servers])


class Load:
    """Clients that write all the time, each with a session that must live: half of them count, half of them take turns with a lock."""

    def __init__(self, takeover):
        self.ended, self.wrong = threading.Event(), []
        self.acknowledged, self.names, self.holder = {}, [], None
        # The longest time that each client waited for two writes.
        self.waits_s = {}
        first = [takeover.old.servers, takeover.new.servers]
        self.clients = [
            kazoo_client(Everywhere(takeover, first[self.has_moved(number)][number % 3]), randomize_hosts=False) for number in range(12)
        ]
        self.sessions = [client.client_id for client in self.clients]
        self.clients[0].ensure_path("/load/queue")
        for number, client in enumerate(self.clients):
            client.create(f"/load/{number}")
            client.create(f"/load/{number}/here", ephemeral=True)
        work = [self.count, self.take_turns]
        jobs = [(work[number % 2], number) for number in range(len(self.clients))]
        self.threads = [threading.Thread(target=self.run, args=job, daemon=True) for job in jobs]
        [thread.start() for thread in self.threads]

    @staticmethod
    def has_moved(number):
        """Whether the client works with a new server before the switch."""
        return number >= 6

    def longest_waits_s(self):
        """Of clients that have moved before the switch, and of the others."""
        return [max(wait for number, wait in self.waits_s.items() if self.has_moved(number) == moved) for moved in (True, False)]

    def run(self, work, number):
        try:
            work(number, self.clients[number])
        except (KazooException, AssertionError) as error:
            self.wrong.append(f"client {number}: {error!r}")

    def count(self, number, client):
        count, last = 0, time.monotonic()
        while not self.ended.is_set():
            count += 1
            client.retry(client.set, f"/load/{number}", b"%d" % count)
            self.acknowledged[number] = count
            self.names.append(client.retry(client.create, "/load/queue/item-", b"%d" % number, sequence=True))
            now = time.monotonic()
            self.waits_s[number], last = max(self.waits_s.get(number, 0), now - last), now

    def take_turns(self, number, client):
        while not self.ended.is_set():
            with client.Lock("/load/lock", str(number)):
                assert self.holder is None, f"{self.holder} holds the lock, too"
                self.holder = number
                client.retry(client.get, "/load")
                self.holder = None

    def wait_for_writes(self):
        """Waits until each client that counts has had twenty further writes acknowledged."""
        before = {number: self.acknowledged.get(number, 0) for number in range(0, len(self.clients), 2)}
        wire.eventually(lambda: all(self.acknowledged.get(number, 0) >= count + 20 for number, count in before.items()), within_s=60)

    def end(self):
        """Stops, and looks at what must be there."""
        self.ended.set()
        [thread.join(timeout=30) for thread in self.threads]
        assert not any(thread.is_alive() for thread in self.threads), "a client hangs"
        assert not self.wrong, "\n".join(self.wrong)
        assert [client.client_id for client in self.clients] == self.sessions
        assert not any("LOST" in map(str, client.states) for client in self.clients)
        reader = self.clients[0]
        reader.retry(reader.sync, "/load")
        for number, count in self.acknowledged.items():
            assert int(reader.get(f"/load/{number}")[0]) == count
            assert reader.get(f"/load/{number}/here")[1].ephemeralOwner == self.sessions[number][0]
        there = set(reader.get_children("/load/queue"))
        names = [name.rpartition("/")[2] for name in self.names]
        assert len(set(names)) == len(names) and set(names) <= there
        [end(client) for client in self.clients]


@pytest.mark.time_limit(120)
def test_the_new_servers_hold_what_the_old_ones_hold(takeover):
    takeover.old.start()
    holders = everything.plant(takeover.old.servers[0].port)
    for server in takeover.new.servers:
        server.spawn()
    takeover.wait_until_ready()
    load = Load(takeover)
    leader = takeover.old.leader()
    leader.kill()
    assert takeover.old.leader() is not leader
    takeover.wait_until_ready()
    code, out, complaints = takeover.command("check")
    assert code == 1 and "is not running: start it" in out and "--accept-doubts" in out, out + complaints
    leader.spawn()
    takeover.old.wait_until_serving(leader)
    load.end()
    [holder.close() for holder in holders]
    takeover.wait_until_ready()
    assert same_text(takeover.command("status")[1]) == shown("status")
    assert "discarding the replicated data" not in "".join(server.log() for server in takeover.new.servers)


@pytest.mark.time_limit(120 * TAKEOVERS)
@pytest.mark.sample
def test_a_switch_while_clients_work():
    waits_s = []
    for _ in range(TAKEOVERS):
        takeover = Takeover()
        try:
            takeover.start()
            load = Load(takeover)
            time.sleep(1)
            takeover.wait_until_ready()
            assert same_text(takeover.command("check")[1]) == shown("check")
            load.waits_s.clear()
            code, out, complaints = takeover.switch("--stop", takeover.kill_command())
            assert code == 0, out + complaints + "".join(server.log()[-2000:] for server in takeover.new.servers)
            # The switch waits only for a majority, so one new server may miss the barrier and join later.
            assert len(set(re.findall(r" s  new server (\d+) ", out))) <= 1, out
            assert [line for line in same_text(out) if not line.startswith("N s new server N")] == shown("switch")
            takeover.new.leader()
            time.sleep(1)
            load.end()
            waits_s.append(load.longest_waits_s())
            print(out)
        finally:
            takeover.remove()
    for who, waits in zip(["that had moved before", "that had not"], zip(*waits_s), strict=True):
        waits = sorted(waits)
        print(f"longest wait of clients {who}: median {waits[len(waits) // 2]:.2f} s, all but one {waits[-2:][0]:.2f} s, most {waits[-1]:.2f} s")
    for waits in waits_s:
        timing.record("longest wait of a client", max(waits))


@pytest.mark.long_only(part="takeovers")
@pytest.mark.time_limit(400)
def test_a_million_nodes_are_followed_while_they_are_written(tmp_path):
    export_tree(1_000_000, tmp_path / "tree")
    takeover = Takeover(old={**OLD, "initLimit": 60})
    loadgen, old = servers.LOADGEN, ["--server", takeover.old.hosts]
    try:
        for server in takeover.old.servers:
            shutil.copytree(tmp_path / "tree", server.data_dir, dirs_exist_ok=True)
        takeover.old.start()
        write = [loadgen, "write", *old, "--root", "/writes", "-c", "20", "-o", "1", "--rate", "2000", "-d", "100"]
        with subprocess.Popen(write, stdout=subprocess.DEVNULL) as writes:
            time.sleep(1)
            begin = time.monotonic()
            [server.spawn() for server in takeover.new.servers]
            takeover.wait_until_ready(within_s=90)
            took_s = time.monotonic() - begin
            writes.terminate()
        for server in takeover.new.servers:
            assert int(re.search(r"Node count: (\d+)", servers.four_letters(server.port, b"srvr"))[1]) > 1_000_000
        print(f"three new servers have a million nodes after {took_s:.1f} s")
        timing.record("catch-up", took_s)
    finally:
        takeover.remove()


def bring_back(takeover):
    """Starts the old servers that were stopped, and waits until the new ones follow them."""
    stopped = [server for server in takeover.old.servers if not server.alive()]
    [server.spawn() for server in stopped]
    [takeover.old.wait_until_serving(server) for server in stopped]
    takeover.wait_until_ready()


@pytest.mark.time_limit(120)
def test_an_abort_in_time_a_reader_who_leaves_and_an_abort_that_comes_too_late(takeover):
    takeover.start()
    # Behind the last old server's end the new ones would write.
    config, stops = takeover.new.servers[0].home / "zoo.cfg", takeover.old.home / "stops"
    abort = f"echo >> {stops}; [ $(wc -l < {stops}) -lt 3 ] || {servers.BINARY} takeover abort {config}"
    code, out, complaints = takeover.switch("--stop", f"{takeover.kill_command()}; {abort}")
    assert "the new servers are following the old ensemble again" in out and "this switch was aborted" in out, out + complaints
    assert code == 1 and "no data was lost. RESTART: server " in complaints, out + complaints
    bring_back(takeover)
    # A command that hangs, and one server that stays as it is.
    code, out, complaints = takeover.command("switch", "--stop", "echo hold on; sleep 120", "--timeout", 1, timeout_s=60)
    assert code == 1 and "hold on" in out and "timed out after 1 s" in out, out + complaints
    takeover.wait_until_ready()
    # Nobody reads what the switch says.
    command = [servers.BINARY, "takeover", "switch", config, "--stop", takeover.kill_command()]
    with held_leader(takeover.old), subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as switch:
        switch.stdout.close()
    assert switch.returncode == 0
    # It is done, and stays done.
    takeover.new.leader()
    code, out, complaints = takeover.command("status")
    assert code == 0 and f"falconer status --server {takeover.new.hosts}" in out, out + complaints
    code, out, complaints = takeover.command("abort")
    assert code == 1 and "too late" in complaints and "DO NOT START THE OLD SERVERS" in complaints, out + complaints
    # The others elect a leader meanwhile.
    gone = takeover.new.leader()
    gone.kill()
    shutil.rmtree(gone.data_dir)
    gone.data_dir.mkdir()
    (gone.data_dir / "myid").write_text(f"{takeover.new.servers.index(gone) + 1}\n")
    assert gone.spawn().wait(60) == 1 and "the switch is complete" in gone.log(), gone.log()
    # What one of the old servers has is not enough to begin with.
    for step in "import", "serve":
        config = takeover.old.servers[0].home / "zoo.cfg"
        done = subprocess.run([servers.BINARY, step, config], capture_output=True, text=True, timeout=20)
        assert done.returncode == 1 and "--from DIR1 DIR2 DIR3" in done.stderr, done.stderr
    # Started again by mistake, they refuse whoever has been with the new ones.
    client = wire.open_session(takeover.new.leader().port)
    client.create("/seen")
    takeover.old.start()
    port = takeover.old.servers[0].port
    assert wire.open_session(port).exists("/")
    with pytest.raises(wire.Closed):
        wire.Connection(port).handshake(last_zxid=client.exists("/seen").czxid)


def by_hand(takeover, revived=False):
    """Stops the old servers when it is told to; exit code and output."""
    config = takeover.new.servers[1].home / "zoo.cfg"
    command = [str(servers.BINARY), "takeover", "switch", str(config)]
    stopped, out = [], ""
    with held_leader(takeover.old), subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as switch:
        for line in switch.stdout:
            out += line
            if "NOW STOP server" in line:
                stopped.append(takeover.old.servers[int(line.partition("server ")[2].split()[0]) - 1])
                if revived and len(stopped) == 3:
                    stopped[0].spawn()
                    wire.eventually(lambda: servers.mode(stopped[0]) in ("leader", "follower"), within_s=20)
                stopped[-1].kill()
    return switch.returncode, out


@pytest.mark.time_limit(180)
def test_a_switch_that_comes_to_nothing_one_by_hand_and_the_way_back(takeover):
    takeover.start()
    load = Load(takeover)
    # The second server cannot be stopped.
    once = takeover.old.home / "once"
    code, out, complaints = takeover.command("switch", "--stop", f"mkdir {once} && {takeover.kill_command()}")
    assert code == 1 and "rolled back to the old ensemble; no data was lost. RESTART: server " in complaints, out + complaints
    bring_back(takeover)
    # A server that was stopped comes back before the last one is stopped.
    code, out = by_hand(takeover, revived=True)
    assert code == 1 and "is running again" in out, out
    bring_back(takeover)
    assert by_hand(takeover)[0] == 0
    holder = wire.open_session(takeover.new.leader().port, timeout_ms=30000)
    holder.create("/held", flags=wire.EPHEMERAL)
    load.end()
    takeover.go_back()
    hello = holder.hello
    again = wire.Connection(takeover.old.leader().port)
    assert again.handshake(timeout_ms=30000, session=hello.session, password=hello.password).session == hello.session
    assert again.exists("/held")
