"""kazoo and Curator against three servers whose leader is killed with -9 again and again: what was acknowledged is there,
a lock has one holder, no session is lost. The servers run with a zoo.cfg and a `myid` each, as ZooKeeper's do.
"""

import os
import shutil
import signal
import subprocess
import threading
import time

import prerequisites
import pytest
import servers
import timing
import wire
from kazoo.client import KazooState
from kazoo.exceptions import BadVersionError, KazooException, NotReadOnlyCallError
from kazoo.protocol.states import KeeperState
from sessions import end, kazoo_client
from test_java import COMPILE_LIMIT_S, SOURCES, class_path

pytestmark = pytest.mark.falconer_only("a few seconds without a leader; ZooKeeper on this machine takes longer")

SETTINGS = {
    **servers.QUICK,
    "DigestAuthenticationProvider.superDigest": "super:lK75jTNcA+U9vtVEw5vB51mj/w4=",  # of super:secret
}
KILLS = 4


@pytest.fixture
def ensemble():
    made = servers.Ensemble(3, SETTINGS)
    yield made.start()
    made.remove()


@pytest.fixture
def client_of(ensemble):
    clients = []

    def new():
        clients.append(kazoo_client(ensemble, timeout_s=8))
        return clients[-1]

    yield new
    for client in clients:
        end(client)


def kill_leaders(ensemble, times):
    """Kills the leader, waits for the next one, starts the old one again; `times` times."""
    for _ in range(times):
        time.sleep(1)
        leader = ensemble.leader()
        leader.kill()
        ensemble.leader()
        leader.spawn()
        ensemble.wait_until_serving(leader)


@pytest.mark.time_limit(120)
def test_kazoo_counts_and_locks_while_leaders_die(ensemble, client_of):
    clients = [client_of() for _ in range(3)]
    clients[0].create("/counter", b"0")
    stop, sure, unsure, inside, most, failures = threading.Event(), [], [], [], [], []

    def work(client, name):
        try:
            lock = client.Lock("/lock", name)
            while not stop.is_set():
                try:
                    if not lock.acquire(timeout=20):
                        continue
                except KazooException:
                    continue
                inside.append(name)
                most.append(len(inside))
                try:
                    value, stat = client.get("/counter")
                    client.set("/counter", b"%d" % (int(value) + 1), version=stat.version)
                    sure.append(name)
                except BadVersionError as error:
                    failures.append(error)
                except KazooException:
                    unsure.append(name)
                inside.remove(name)
                try:
                    lock.release()
                except KazooException:
                    pass
        except Exception as error:  # a thread's end is not an end of the test
            failures.append(error)

    threads = [threading.Thread(target=work, args=(client, f"w{i}")) for i, client in enumerate(clients)]
    for thread in threads:
        thread.start()
    kill_leaders(ensemble, KILLS)
    target = max(len(sure), 20)
    try:
        wire.eventually(lambda: len(sure) > target or failures)
    finally:
        stop.set()
    for thread in threads:
        thread.join(40)
        assert not thread.is_alive()
    reader = client_of()
    reader.sync("/counter")
    counted = int(reader.get("/counter")[0])
    print(f"{len(sure)} entries, {len(unsure)} of unknown fate, counted {counted}")
    assert failures == [] and max(most) == 1
    assert len(sure) <= counted <= len(sure) + len(unsure) and len(sure) > 20
    assert all(KazooState.LOST not in client.states for client in clients)


class Queue:
    """A connection that adds numbered nodes to a directory of its own, many at a time, and knows what each answer has to be."""

    def __init__(self, server):
        self.path = f"/queue-{server.port}-{time.monotonic_ns()}"
        self.asked = self.answered = 0
        self.connection = wire.Connection(server.port)
        self.connection.handshake(timeout_ms=20000)
        # Whoever leads next has to know who asks.
        self.connection.call(wire.AUTH, wire.i32(0) + wire.string("digest") + wire.buffer(b"someone:secret"), xid=-4)
        self.connection.create(self.path, acl=[(31, "auth", "")])

    def ask(self, count):
        for _ in range(count):
            record = wire.create_record(f"{self.path}/n-", b"%d" % self.asked, flags=wire.SEQUENTIAL)
            self.connection.send(wire.CREATE, record)
            self.asked += 1

    def take(self, count):
        for _ in range(count):
            reply = self.connection.receive_reply()
            assert (reply.err, reply.body.string()) == (wire.OK, f"{self.path}/n-{self.answered:010d}")
            self.answered += 1

    def ask_until_closed(self):
        """Keeps 200 requests under way until the server ends the connection; `ended` says how."""
        self.ended = "in order"
        asks = True
        while True:
            try:
                if asks:
                    self.ask(200 - (self.asked - self.answered))
            except OSError:
                asks = False
            try:
                self.take(1)
            except wire.Closed as closed:
                if not str(closed).startswith("end of stream"):
                    self.ended = str(closed)
                return self.connection.close()

    def check_and_close(self):
        self.take(self.asked - self.answered)
        last = self.asked - 1
        assert self.connection.get_data(f"{self.path}/n-{last:010d}")[0] == b"%d" % last
        assert self.connection.exists(self.path).num_children == self.asked
        self.connection.close()


@pytest.mark.time_limit(120)
def test_requests_under_way_survive_their_leader(ensemble):
    """Clients of the other servers keep their connection; each request happens once, and is answered in its turn."""
    leader = ensemble.leader()
    queues = [Queue(server) for server in ensemble.servers if server is not leader]
    for queue in queues:
        queue.ask(300)
        queue.take(100)
        queue.ask(300)
    leader.kill()
    for queue in queues:
        queue.ask(100)
        queue.check_and_close()


@pytest.mark.time_limit(120)
def test_clients_of_a_deposed_leader_keep_their_connections(stable_ensemble):
    """A leader hangs until there is another one. What its clients had asked for by then, and what they ask for while it hangs,
    happens once and is answered on the same connections."""
    ensemble = stable_ensemble
    for _ in range(3):
        leader = ensemble.leader()
        others = [server for server in ensemble.servers if server is not leader]
        queues = [Queue(server) for server in ensemble.servers]
        for queue in queues:
            queue.ask(300)
            queue.take(100)
            queue.ask(300)
        leader.child.send_signal(signal.SIGSTOP)
        try:
            for queue in queues:
                queue.ask(100)
            deadline = time.monotonic() + 20
            while "leader" not in map(servers.mode, others):
                assert time.monotonic() < deadline, "nobody else leads"
                time.sleep(0.01)
        finally:
            leader.child.send_signal(signal.SIGCONT)
        for queue in queues:
            queue.check_and_close()


@pytest.mark.time_limit(120)
def test_who_is_told_to_stop_answers_what_it_has(ensemble):
    """Clients that never pause: whatever happened was answered, before the connection ended in order. On a follower, whose leader is
    slow just then, and on a leader."""
    for role in ("follower", "leader"):
        leader = ensemble.leader()
        stopped = next(server for server in ensemble.servers if servers.mode(server) == role)
        queues = [Queue(stopped) for _ in range(4)]
        threads = [threading.Thread(target=queue.ask_until_closed) for queue in queues]
        for thread in threads:
            thread.start()
        wire.eventually(lambda: all(queue.answered > 100 for queue in queues))
        if role == "follower":
            leader.child.send_signal(signal.SIGSTOP)
            threading.Timer(0.15, leader.child.send_signal, [signal.SIGCONT]).start()
        code, took_s = stopped.terminate()
        for thread in threads:
            thread.join(20)
        assert code == 0, role
        timing.record(f"shutdown of a {role}", took_s)
        reader = wire.open_session(ensemble.leader().port)
        reader.auth("digest", b"someone:secret")
        reader.ok(wire.SYNC, wire.string("/"))
        for queue in queues:
            assert queue.ended == "in order" and queue.answered > 100, (role, queue.ended, queue.answered)
            assert reader.exists(queue.path).num_children == queue.answered, role
        reader.close()
        stopped.spawn()
        ensemble.wait_until_serving(stopped)


@pytest.fixture
def stable_ensemble():
    """On a stalled machine its idle sessions do not expire, and its leader does not change."""
    timeouts = {"election_timeout_ms": 3000, "disk_stall_ms": 30000, "leaderless_ms": 30000}
    settings = {**SETTINGS, "maxSessionTimeout": 600_000, **{f"replication.{name}": ms for name, ms in timeouts.items()}}
    made = servers.Ensemble(3, settings)
    yield made.start()
    made.remove()


@pytest.mark.time_limit(120)
def test_a_leader_hands_over_before_its_clients_go_a_few_at_a_time(stable_ensemble):
    leader = stable_ensemble.leader()
    clients = []
    # Opening a session is a durable write: 50 at a time share an fsync.
    while len(clients) < 900:
        opening = [wire.Connection(leader.port) for _ in range(50)]
        for client in opening:
            client.send_frame(client.handshake_record(timeout_ms=600_000))
        assert all(client.read_handshake().timeout_ms == 600_000 for client in opening)
        clients += opening
    first, *others, last = clients
    epoch = last.set_data("/", b"").mzxid >> 32
    began = time.monotonic()
    leader.child.terminate()
    assert first.sock.recv(1) == b""
    try:
        assert last.set_data("/", b"").mzxid >> 32 > epoch
        assert last.sock.recv(1) == b""
    except (wire.Closed, ConnectionError):
        # The last connection stays open for only about 80 ms after the first one is closed, and a busy machine can miss that.
        assert time.monotonic() - began > 0.07, "all connections were closed at once"
    assert all(client.sock.recv(1) == b"" for client in others)
    assert leader.wait() == 0
    took_s = time.monotonic() - began
    timing.record("shutdown", took_s)
    for client in clients:
        client.close()


@pytest.mark.time_limit(60)
def test_a_name_that_has_no_address_yet():
    """As in a cluster whose name server learns of a server when it runs: it says so and goes on looking."""
    ensemble = servers.Ensemble(3, SETTINGS)
    try:
        server = ensemble.servers[0]
        secret = server.home / "secret"
        secret.write_text("x" * 44)
        secret.chmod(0o600)
        server.settings["peerSecretFile"] = secret
        server.settings["server.1"] = server.settings["server.1"].replace("127.0.0.1", "not-there-yet.invalid")
        server.spawn()
        deadline = time.monotonic() + 40
        while "waiting for this server's address to resolve" not in server.log():
            assert server.alive() and time.monotonic() < deadline, server.log()
            time.sleep(0.05)
        assert server.terminate()[0] == 0
    finally:
        ensemble.remove()


@pytest.mark.time_limit(120)
def test_an_operator_says_who_leads(ensemble):
    """The lead goes round while clients of all servers write as fast as they can: none of them notices."""
    queues = [Queue(server) for server in ensemble.servers]

    def lead(server, *options):
        number = str(1 + ensemble.servers.index(server))
        command = [servers.BINARY, "members", "lead", number, "--server", ensemble.hosts, *options]
        return subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)

    follower = next(server for server in ensemble.servers if servers.mode(server) == "follower")
    assert "this needs the super user" in lead(follower).stderr
    for server in ensemble.servers * 2:
        for queue in queues:
            queue.ask(500)
        done = lead(server, "--auth", "digest:super:secret")
        assert (done.returncode, done.stdout, done.stderr) == (0, "", ""), "\n".join(server.log() for server in ensemble.servers)
        assert servers.mode(server) == "leader"
        for queue in queues:
            queue.take(500)
    for queue in queues:
        queue.check_and_close()
    follower = next(server for server in ensemble.servers if servers.mode(server) == "follower")
    follower.kill()
    assert "it is down" in lead(follower, "--auth", "digest:super:secret").stderr


@pytest.mark.time_limit(120)
def test_a_majority_begins_what_is_said_to_be_new():
    """As one tells ZooKeeper: by a file `initialize`; later, too, as long as there is nothing. Until then the log says what is missing.
    Whoever comes later is taken in, and counts."""
    ensemble = servers.Ensemble(3, SETTINGS)
    try:
        first, second, third = ensemble.servers
        first.spawn()
        second.spawn()
        wire.eventually(lambda: "bootstrapping needs all voters; no response from: " in first.log(), 20)
        for server in (first, second):
            server.kill()
        for server in ensemble.servers:
            (server.data_dir / "initialize").touch()
        for server in (first, second):
            server.spawn()
        for server in (first, second):
            ensemble.wait_until_serving(server)
            assert not (server.data_dir / "initialize").exists()
        client = kazoo_client(ensemble)
        client.create("/a", b"1")
        third.spawn()
        ensemble.wait_until_serving(third)
        deadline = time.monotonic() + 20
        while "zk_synced_followers\t2" not in servers.four_letters(ensemble.leader().port, b"mntr"):
            assert time.monotonic() < deadline, third.log()
            time.sleep(0.05)
        first.kill()
        client.retry(client.set, "/a", b"2")
        end(client)
    finally:
        ensemble.remove()


def put_back(old, copy):
    shutil.rmtree(old.data_dir)
    copy.rename(old.data_dir)


def check_replaced(ensemble, old):
    """The old copy is noticed, and the server has everything from the others."""
    deadline = time.monotonic() + 30
    while "data directory lacks acknowledged writes" not in old.log():
        assert time.monotonic() < deadline, old.log()
        time.sleep(0.05)
    while "zk_synced_followers\t2" not in servers.four_letters(ensemble.leader().port, b"mntr"):
        assert time.monotonic() < deadline, old.log()
        time.sleep(0.05)
    assert (old.data_dir / "damaged-1").is_dir()
    assert os.sched_getaffinity(old.pid) == os.sched_getaffinity(0), "the restarted server has lost CPUs"
    with_old = kazoo_client(old)
    with_old.sync("/a")
    assert len(with_old.get_children("/a")) == 100
    end(with_old)


@pytest.mark.time_limit(120)
@pytest.mark.parametrize("all_stop", [False, True])
def test_an_old_copy_of_a_disk(ensemble, client_of, all_stop):
    """It is sound, and lacks what the server has acknowledged since: the others notice, and give it everything. They have written
    down what they know, so it makes no difference if nobody runs meanwhile."""
    old = next(server for server in ensemble.servers if servers.mode(server) == "follower")
    client = client_of()
    client.create("/a", b"before")
    old.kill()
    copy = old.home / "copy"
    shutil.copytree(old.data_dir, copy)
    old.spawn()
    ensemble.wait_until_serving(old)
    for number in range(100):
        client.create(f"/a/{number}", b"after")
    end(kazoo_client(old))  # Opening a session is a write, so `old` has logged all of the above.
    time.sleep(0.2)  # some heartbeats: what is committed in the last of them nobody else knows of
    stopped = ensemble.servers if all_stop else [old]
    for server in stopped:
        assert server.terminate()[0] == 0
    put_back(old, copy)
    # The one that was the last to know is not the first to be asked.
    for server in stopped:
        server.spawn()
    check_replaced(ensemble, old)


@pytest.mark.time_limit(120)
def test_the_last_server_is_read():
    """Read-only mode, as kazoo knows it: reads without a majority, writes again when there is one."""
    ensemble = servers.Ensemble(3, {**SETTINGS, "readonlymode.enabled": "true", "4lw.commands.whitelist": "srvr"}).start()
    client = None
    try:
        last, *others = ensemble.servers
        # Through the survivor: a write that another server acknowledges may not have reached it yet.
        writer = kazoo_client(last)
        writer.create("/a", b"1")
        end(writer)
        for server in others:
            server.kill()
        deadline = time.monotonic() + 20
        while servers.mode(last) != "read-only":
            assert time.monotonic() < deadline, last.log()
            time.sleep(0.05)
        assert servers.four_letters(last.port, b"isro") == "ro"
        client = kazoo_client(ensemble, read_only=True)
        assert client.client_state == KeeperState.CONNECTED_RO
        assert client.get("/a")[0] == b"1"
        with pytest.raises(NotReadOnlyCallError):
            client.set("/a", b"2")
        for server in others:
            server.spawn()
        deadline = time.monotonic() + 40
        while client.client_state != KeeperState.CONNECTED:
            assert time.monotonic() < deadline, last.log()
            time.sleep(0.05)
        client.set("/a", b"2")
    finally:
        if client:
            end(client)
        ensemble.remove()


@pytest.mark.time_limit(1200)
def test_curators_mutex_has_one_holder_while_leaders_die(ensemble):
    prerequisites.require("jdk")
    jars = class_path()
    classes = ensemble.home / "classes"
    sources = [str(file) for file in SOURCES.glob("*.java")]
    subprocess.run(["javac", "-d", str(classes), "-cp", jars, *sources], timeout=COMPILE_LIMIT_S, check=True)
    command = ["java", "-Xmx512m", "-XX:+UseSerialGC", "-cp", f"{classes}:{jars}", "Failover", ensemble.hosts]
    running = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    try:
        said = []
        for line in running.stdout:
            said.append(line)
            if line == "working\n":
                break
        assert said[-1:] == ["working\n"], "".join(said)
        kill_leaders(ensemble, KILLS)
        # Its standard input ends, and so does the work.
        said += running.communicate(timeout=120)[0].splitlines(keepends=True)
    finally:
        running.kill()
        running.wait()
    result, *why = said[-1].split(maxsplit=1)
    assert result == "ok" and int(why[0]) > 20, "".join(said)
    # ZooKeeper's client takes the list of servers apart, and complains in the log about what it does not like.
    assert not any("ConfigException" in line for line in said), "".join(said)
