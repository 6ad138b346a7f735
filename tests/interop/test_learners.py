"""Servers of a real ZooKeeper that follow Falconer: old addresses go on working, whoever of ours leads, and the way back is a restart.
"""

import socket
import threading
import time
from contextlib import suppress

import everything
import pytest
import servers
import takeover
import wire
from kazoo.exceptions import ConnectionLoss, KazooException
from sessions import end, kazoo_client
from takeover import Takeover

pytestmark = [
    pytest.mark.also_in(part="takeovers"),
    pytest.mark.slow,
    pytest.mark.falconer_only("runs a ZooKeeper beside Falconer"),
    pytest.mark.needs("zookeeper"),
]
OURS = {
    "tickTime": 500,
    "maxSessionTimeout": 60000,
    "maxClientCnxns": 0,
    "extendedTypesEnabled": "true",
    "zookeeperPasswords": "true",
    "admin.enableServer": "false",
    "4lw.commands.whitelist": "*",
}
THEIRS = {
    "tickTime": 500,
    "maxSessionTimeout": 60000,
    "initLimit": 20,
    "syncLimit": 10,
    "maxClientCnxns": 0,
    "extendedTypesEnabled": "true",
    "4lw.commands.whitelist": "*",
}
REMOVE_RECURSIVE = 503


class Cable:
    """Connections to a port on a way that can be cut."""

    def __init__(self, port):
        self.listener = socket.create_server(("127.0.0.1", servers.free_port()))
        self.port, self.to, self.ends = self.listener.getsockname()[1], port, []
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            try:
                near = self.listener.accept()[0]
                far = socket.create_connection(("127.0.0.1", self.to))
            except OSError:
                if self.listener.fileno() < 0:
                    return
                near.close()
                continue
            [one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1) for one in (near, far)]
            self.ends.append((near, far))
            for ends in (near, far), (far, near):
                threading.Thread(target=self.carry, args=ends, daemon=True).start()

    @staticmethod
    def carry(source, target):
        try:
            while piece := source.recv(65536):
                target.sendall(piece)
        except OSError:
            pass
        for one in source, target:
            try:
                one.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass

    def cut(self):
        """How many connections there were."""
        pairs, self.ends, alive = self.ends, [], 0
        for near, _ in pairs:
            try:
                # The threads that carry do the rest.
                near.shutdown(socket.SHUT_RDWR)
                alive += 1
            except OSError:
                pass
        return alive


class Followed:
    """Three Falconers, and servers of a ZooKeeper that follow them. Ours have the higher numbers, so they make the connections for elections."""

    def __init__(self):
        self.ours = servers.Ensemble(3, OURS)
        self.lines, self.cables = {}, []
        for number, server in enumerate(self.ours.servers, 21):
            (server.data_dir / "myid").write_text(f"{number}\n")
            server.settings = {key.replace("server.", "server.2"): value for key, value in server.settings.items()}
            quorum, election = servers.free_port(), servers.free_port()
            server.settings.update({"learnerQuorumPort": quorum, "learnerElectionPort": election})
            self.cables.append(Cable(quorum))
            self.lines[f"server.{number}"] = f"127.0.0.1:{self.cables[-1].port}:{election}"
        self.theirs = []

    def follow(self, number, role="observer"):
        home = self.ours.home / f"theirs-{number}"
        (home / "data").mkdir(parents=True)
        (home / "data" / "myid").write_text(f"{number}\n")
        own = {f"server.{number}": f"127.0.0.1:{servers.free_port()}:{servers.free_port()}:{role}", "peerType": role}
        server = servers.Server(settings={**THEIRS, **self.lines, **own}, home=home, apache=True)
        self.theirs.append(server.spawn())
        return server

    def wait_until_following(self):
        for server in self.theirs:
            wire.eventually(lambda: servers.mode(server) in ("observer", "follower"), within_s=40)

    def remove(self):
        [server.remove() for server in self.theirs]
        [cable.listener.close() for cable in self.cables]
        self.ours.remove()


@pytest.fixture
def followed():
    made = Followed()
    made.ours.start()
    yield made
    made.remove()


def resume(server, connection):
    """Takes up the session of another connection; 0: it is gone."""
    again = wire.Connection(server.port)
    hello = connection.hello
    return again, again.handshake(timeout_ms=30000, session=hello.session, password=hello.password).session


def same_everywhere(followed):
    return [everything.differences(everything.picture(followed.ours), everything.picture(server)) for server in followed.theirs]


@pytest.mark.time_limit(90)
def test_clients_of_old_addresses(followed):
    before = everything.plant(followed.ours.servers[0].port, base="/before", sessions=1)
    old = followed.follow(5)
    followed.wait_until_following()
    # All kinds of requests by the old address, and what only ours has.
    holders = everything.plant(old.port)
    ours = wire.open_session(followed.ours.leader().port, timeout_ms=30000)
    ours.ok(REMOVE_RECURSIVE, wire.string("/all/container") + wire.i32(100))
    wire.eventually(lambda: same_everywhere(followed) == [[]], every_s=0.5)
    # Whatever is refused is answered as ours would.
    client = holders[0]
    for op, record, code in [
        (wire.CREATE, wire.create_record("/all"), wire.NODE_EXISTS),
        (wire.CREATE, wire.create_record("/none/x"), wire.NO_NODE),
        (wire.SET_DATA, wire.set_data_record("/all", b"", 77), wire.BAD_VERSION),
        (wire.DELETE, wire.path_version("/all/acl-read-only/x"), wire.NO_NODE),
        (wire.SET_DATA, wire.set_data_record("/all/acl-ip", b""), 0),
    ]:
        assert client.code(op, record) == code, (op, record)
    stranger = wire.open_session(old.port, timeout_ms=2000)
    assert stranger.code(wire.SET_DATA, wire.set_data_record("/all/acl-digest", b"")) == wire.NO_AUTH
    # Watches there see what is written here; a sync shows all of it.
    assert client.exists("/all/seen", watch=True) is None
    for count in range(50):
        ours.ok(wire.SET_DATA, wire.set_data_record("/all", b"%d" % count))
        client.ok(wire.SYNC, wire.string("/"))
        assert client.get_data("/all")[0] == b"%d" % count
        stranger.exists("/")  # keeps its short session alive
    ours.create("/all/seen")
    assert client.next_event().path == "/all/seen"
    # A session goes there and back, and its old connections have lost it.
    held = ours.create("/all/held", flags=wire.EPHEMERAL)
    there, session = resume(old, ours)
    assert session == ours.hello.session and ours.is_closed()
    there.create("/all/held-there", flags=wire.EPHEMERAL)
    back, session = resume(followed.ours.servers[1], there)
    assert session == ours.hello.session and back.exists(held) and back.exists("/all/held-there")
    with pytest.raises(wire.Closed):
        there.create("/all/too-late")
    assert back.exists("/all/too-late") is None
    back.ok(wire.CLOSE_SESSION)
    assert client.exists(held) is None or client.ok(wire.SYNC, wire.string("/")) and client.exists(held) is None
    # One that falls silent ends, and the others live.
    stranger.create("/all/passing", flags=wire.EPHEMERAL)
    reader = wire.open_session(followed.ours.servers[0].port, timeout_ms=30000)
    stranger.close()
    wire.eventually(lambda: reader.exists("/all/passing") is None)
    # ZooKeeper may close the connection before its response has left.
    with suppress(wire.Closed):
        assert resume(old, stranger)[1] == 0
    assert resume(followed.ours.servers[0], stranger)[1] == 0
    assert client.exists("/all/here-0") and before[0].exists("/before/here-0")
    wire.eventually(lambda: same_everywhere(followed) == [[]], every_s=0.5)


class Counter:
    """A client that counts in a node of its own: each number is written exactly once, if it is acknowledged or found there."""

    def __init__(self, server, name):
        self.client, self.path, self.count, self.wrong = kazoo_client(server, timeout_s=20), f"/{name}", 0, []
        self.client.create(self.path, b"0")
        self.client.create(f"{self.path}/here", ephemeral=True)
        self.ended = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        try:
            while not self.ended.is_set():
                self.write(b"%d" % (self.count + 1))
                self.count += 1
        except KazooException as error:
            self.wrong.append(f"{self.path} at {self.count}: {error!r}")

    def write(self, data):
        while True:
            try:
                return self.client.set(self.path, data, version=self.count)
            except ConnectionLoss:
                if self.client.retry(self.client.get, self.path)[0] == data:
                    return None

    def goes_on(self, more=20):
        target = self.count + more
        wire.eventually(lambda: self.wrong or self.count > target, within_s=40)
        assert not self.wrong, self.wrong

    def end(self):
        self.ended.set()
        self.thread.join(timeout=30)
        assert not self.thread.is_alive() and not self.wrong, self.wrong
        assert "LOST" not in map(str, self.client.states)


def check_counts(counters, everywhere):
    """Each write was done once, and every server knows."""
    for server in everywhere:
        client = kazoo_client(server)
        client.sync("/")
        for counter in counters:
            data, stat = client.get(counter.path)
            assert (int(data), stat.version) == (counter.count, counter.count)
            assert client.exists(f"{counter.path}/here").ephemeralOwner == counter.client.client_id[0]
        end(client)
    [end(counter.client) for counter in counters]


@pytest.mark.time_limit(120)
def test_leaders_links_and_servers_come_and_go(followed):
    followed.follow(4)
    followed.follow(5, "participant")
    followed.wait_until_following()
    counters = [Counter(server, name) for server, name in [(followed.theirs[0], "a"), (followed.theirs[1], "b"), (followed.ours, "c")]]
    [counter.goes_on() for counter in counters]
    assert sum(cable.cut() for cable in followed.cables) == 2
    [counter.goes_on() for counter in counters]
    leader = followed.ours.leader()
    leader.kill()
    leader.spawn()
    [counter.goes_on() for counter in counters]
    followed.theirs[0].kill()
    followed.theirs[0].spawn()
    [counter.goes_on() for counter in counters]
    followed.wait_until_following()
    [counter.end() for counter in counters]
    check_counts(counters, [followed.ours, *followed.theirs])


class Returned:
    """What a takeover has left: Falconers that serve, and old servers that are to follow them with the data that they have. The new ones
    have the numbers of the old ones, so these take others for that time."""

    def __init__(self):
        self.takeover = Takeover(voters=2)
        self.old, self.new = self.takeover.old.servers, self.takeover.new.servers
        self.lines = {}
        for number, server in enumerate(self.new, 1):
            quorum, election = servers.free_port(), servers.free_port()
            server.settings.update({"learnerQuorumPort": quorum, "learnerElectionPort": election})
            self.lines[f"server.{number}"] = f"127.0.0.1:{quorum}:{election}"
        self.as_before = [server.settings for server in self.old]

    def old_servers_follow(self):
        for number, server in enumerate(self.old, 11):
            (server.data_dir / "myid").write_text(f"{number}\n")
            own = {f"server.{number}": f"127.0.0.1:{servers.free_port()}:{servers.free_port()}:observer", "peerType": "observer"}
            server.settings = {**takeover.OLD, **self.lines, **own}
            server.spawn()
        self.wait_until_old_are("observer")

    def old_servers_go_on(self):
        for number, server in enumerate(self.old, 1):
            server.terminate()
            (server.data_dir / "myid").write_text(f"{number}\n")
            server.settings = self.as_before[number - 1]
            server.spawn()
        self.wait_until_old_are("leader", "follower")

    def wait_until_old_are(self, *modes):
        for server in self.old:
            wire.eventually(lambda: servers.mode(server) in modes, within_s=40)

    def stop_new(self):
        """Who leads is the last: nobody else then takes writes that the old ones do not hear of."""
        leader = self.takeover.new.leader()
        for server in sorted(self.new, key=lambda server: server is leader):
            assert server.terminate()[0] == 0


@pytest.mark.time_limit(150)
def test_there_and_back_without_copying():
    """Clients that only know the old addresses work all the time, but for the moments in which nobody is there."""
    everybody = Returned()
    try:
        everybody.takeover.start()
        counters = [Counter(server, f"of-{number}") for number, server in enumerate(everybody.old)]
        [counter.goes_on() for counter in counters]
        code, out, complaints = everybody.takeover.switch("--stop", everybody.takeover.kill_command())
        assert code == 0, out + complaints
        everybody.old_servers_follow()
        [counter.goes_on() for counter in counters]
        begin = time.monotonic()
        everybody.stop_new()
        everybody.old_servers_go_on()
        [counter.goes_on() for counter in counters]
        print(f"clients went on after {time.monotonic() - begin:.1f} s")
        [counter.end() for counter in counters]
        check_counts(counters, everybody.old)
    finally:
        everybody.takeover.remove()
