"""`falconer mirror` between Falconer and a real ZooKeeper, in both directions: what it copies and what it leaves alone, that it follows, survives
restarts, never writes to the source, and stops rather than replace what somebody else has written.
"""

import json
import signal
import socket
import subprocess
import threading
import time

import everything
import prerequisites
import pytest
import servers
import wire
from pages import same_text, shown_below
from sessions import end, kazoo_client

pytestmark = pytest.mark.slow

SETTINGS = {"tickTime": 500, "maxSessionTimeout": 30000, "maxClientCnxns": 0, "extendedTypesEnabled": "true", "4lw.commands.whitelist": "*"}
LOGIN = ["--auth", "digest:admin:secret", "--source-auth", "digest:admin:secret"]


@pytest.fixture(scope="module", params=["to falconer", "to zookeeper"])
def both(request):
    """The source and the target."""
    if servers.ORACLE:
        pytest.skip("Falconer only: runs a ZooKeeper beside Falconer")
    prerequisites.require("zookeeper")
    made = [servers.Server(settings=SETTINGS, apache=apache) for apache in (True, False)]
    [server.start() for server in made]
    yield made if request.param == "to falconer" else made[::-1]
    [server.remove() for server in made]


@pytest.fixture
def mirror():
    """A function that starts a mirror."""
    started = []

    def start(source, target, *options):
        command = [str(servers.BINARY), "mirror", source, target, "--timeout", "4", *LOGIN, *options]
        started.append(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True))
        return started[-1]

    yield start
    for child in started:
        child.kill()
        child.communicate()


def finished(child, code=0):
    """What it has printed and complained about."""
    out, complaints = child.communicate(timeout=25)
    assert child.returncode == code, (child.returncode, out, complaints)
    return out, complaints


def lasting(server, base):
    """What a mirror has to make equal: data, permissions and kind of each node that belongs to no session."""
    nodes = {}
    for path, (data, stat, acl) in everything.picture(server).items():
        owner = stat[7] & 0xFFFFFFFFFFFFFFFF
        if (path + "/").startswith(base + "/") and (owner == 0 or owner >> 63):
            nodes[path.removeprefix(base)] = (data, acl, owner)
    return nodes


@pytest.mark.time_limit(90)
@pytest.mark.sample
def test_a_subtree_with_everything_in_it_is_copied_and_followed(both, mirror):
    source, target = both
    holders = everything.plant(source.port)
    before = everything.picture(source)
    names = f"{source.hosts}/all", f"{target.hosts}/new/home"
    would, _ = finished(mirror(*names, "--dry-run", "--exclude", "/all/large"))
    assert "+ /new/home/bytes\n" in would and "large" not in would and "here-0" not in would
    finished(mirror(*names, "--once", "--exclude", "/all/large"))
    wanted = lasting(source, "/all")
    del wanted["/large"]
    assert lasting(target, "/new/home") == wanted and len(wanted) > 12
    # Only its sessions have come and gone.
    assert everything.differences(before, everything.picture(source)) == []
    running = mirror(*names, "--json")
    assert json.loads(running.stdout.readline())["state"] == "copying"
    assert json.loads(running.stdout.readline())["state"] == "equal"
    assert lasting(target, "/new/home") == lasting(source, "/all")
    # What changes comes after, and what changes at once comes at once.
    client, seen = holders[0], kazoo_client(target, auth_data=[everything.ADMIN])
    zxids = set()
    for number in range(20):
        client.multi(
            (wire.SET_DATA, wire.set_data_record("/all/bytes", b"%d" % number)),
            (wire.SET_DATA, wire.set_data_record("/all/multi", b"%d" % number)),
            (wire.CREATE, wire.create_record(f"/all/container/{number}")),
        )
        wire.eventually(lambda: seen.get("/new/home/bytes")[0] == b"%d" % number)
        zxids = {seen.get(f"/new/home/{name}")[1].mzxid for name in ("bytes", "multi", f"container/{number}")}
        assert len(zxids) == 1
    client.delete("/all/null")
    wire.eventually(lambda: not seen.exists("/new/home/null"))
    end(seen)
    running.send_signal(signal.SIGINT)
    finished(running)
    # Sequential names go on with the same numbers, of which ephemeral nodes have used up some.
    finished(mirror(*names, "--once"))
    assert lasting(target, "/new/home") == lasting(source, "/all")
    there = wire.open_session(target.port)
    assert there.auth("digest", b"admin:secret").err == 0
    number = client.create("/all/queue/item-", flags=wire.SEQUENTIAL).removeprefix("/all")
    assert there.create("/new/home/queue/item-", flags=wire.SEQUENTIAL).removeprefix("/new/home") == number
    [holder.close() for holder in [*holders, there]]


@pytest.mark.time_limit(90)
def test_it_goes_on_after_restarts_of_both_sides(both, mirror):
    source, target = both
    client = kazoo_client(source)
    client.create("/restarts")
    running = mirror(f"{source.hosts}/restarts", f"{target.hosts}/restarts", "--json")
    assert json.loads(running.stdout.readline())["state"] == "copying"
    there = kazoo_client(target)
    for number, server in enumerate([source, target, source]):
        server.kill()
        if server is target:
            client.create("/restarts/meanwhile")
            client.create("/restarts/gone", b"soon")
            client.delete("/restarts/gone")
            # Its session is over.
            time.sleep(7)
        server.start()
        client.retry(client.create, f"/restarts/{number}")
        wire.eventually(lambda: there.retry(there.exists, f"/restarts/{number}"), within_s=20)
    wire.eventually(lambda: sorted(there.get_children("/restarts")) == ["0", "1", "2", "meanwhile"])
    # The mirror itself dies, and the next one goes on without being told that it may.
    running.kill()
    client.set("/restarts/0", b"new")
    client.delete("/restarts/1")
    finished(mirror(f"{source.hosts}/restarts", f"{target.hosts}/restarts", "--once"))
    assert there.get("/restarts/0")[0] == b"new" and not there.exists("/restarts/1")
    [end(one) for one in (client, there)]


@pytest.mark.time_limit(90)
def test_it_stops_rather_than_replace_what_somebody_else_has_written(both, mirror):
    source, target = both
    here, there = kazoo_client(source), kazoo_client(target)
    here.create("/moved/config", b"old", makepath=True)
    names = f"{source.hosts}/moved", f"{target.hosts}/moved"
    # Something else is there already.
    there.create("/moved/other", makepath=True)
    assert "/moved/other was written by another client and differs from the source" in finished(mirror(*names), code=1)[1]
    assert there.get_children("/moved") == ["other"]
    finished(mirror(*names, "--once", "--overwrite"))
    assert there.get_children("/moved") == ["config"]
    # The application has moved, and its mirror was forgotten.
    running = mirror(*names)
    assert "equal: 2 nodes" in running.stdout.readline()
    there.create("/moved/lock", ephemeral=True)
    there.set("/moved/config", b"new")
    assert "/moved/config was written by another client and differs from the source" in finished(running, code=1)[1]
    here.set("/moved/config", b"older")
    assert "--overwrite" in finished(mirror(*names), code=1)[1]
    assert there.get("/moved/config")[0] == b"new" and there.exists("/moved/lock")
    # The way back, while another application still moves in the first direction.
    running = mirror(f"{target.hosts}/moved", f"{source.hosts}/moved", "--overwrite")
    wire.eventually(lambda: here.get("/moved/config")[0] == b"new")
    assert "a mirror is writing to /moved in the source" in finished(mirror(*names, "--overwrite"), code=1)[1]
    assert "another mirror is writing to /moved" in finished(mirror(f"{target.hosts}/", names[0] + "/config"), code=1)[1]
    # The source goes: that is no reason to delete anything.
    there.delete("/moved", recursive=True)
    assert "the copy was left unchanged" in finished(running, code=1)[1]
    assert here.exists("/moved")
    [end(client) for client in (here, there)]


def test_the_guide_shows_what_is_seen(both, mirror):
    source, target = both
    client = kazoo_client(source)
    [client.create(f"/shop/{name}", makepath=True) for name in ("orders", "prices", "stock")]
    command, names = "falconer mirror zk1:2181/shop new1:2181/shop", (f"{source.hosts}/shop", f"{target.hosts}/shop")
    running = mirror(*names)
    seen = running.stdout.readline() + running.stdout.readline()
    running.send_signal(signal.SIGINT)
    finished(running)
    assert same_text(seen) == same_text(shown_below("docs/operating/migrate-from-zookeeper.md", command))
    assert same_text(finished(mirror(*names, "--once"))[0]) == same_text(shown_below("docs/operating/migrate-from-zookeeper.md", f"{command} --once"))
    end(client)


class OlderServer:
    """Between a client and a server: answers what came with ZooKeeper 3.6 as older ones do, with an error and the end of the connection."""

    def __init__(self, server):
        self.port, self.socket = server.port, socket.create_server(("127.0.0.1", 0))
        self.hosts = f"127.0.0.1:{self.socket.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            try:
                near = self.socket.accept()[0]
            except OSError:
                return
            far = socket.create_connection(("127.0.0.1", self.port))
            for job in [(self.ask, near, far), (self.answer, far, near)]:
                threading.Thread(target=job[0], args=job[1:], daemon=True).start()

    def answer(self, far, near):
        try:
            while data := far.recv(65536):
                near.sendall(data)
            near.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass

    def ask(self, near, far):
        stream = near.makefile("rb")
        try:
            while length := stream.read(4):
                frame = stream.read(int.from_bytes(length, "big"))
                if frame[4:8] == wire.i32(wire.ADD_WATCH):
                    near.sendall(wire.i32(16) + frame[:4] + wire.i64(0) + wire.i32(wire.UNIMPLEMENTED))
                    break
                far.sendall(length + frame)
            far.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass


@pytest.mark.falconer_only("the command is ours")
def test_a_server_that_tells_no_changes_is_compared_again_and_again(server, base, mirror):
    older, client = OlderServer(server), kazoo_client(server)
    client.create(f"{base}/from/config", b"1", makepath=True)
    running = mirror(f"{older.hosts}{base}/from", f"{server.hosts}{base}/to", "--compare-every", "1")
    wire.eventually(lambda: client.exists(f"{base}/to/config"))
    client.set(f"{base}/from/config", b"2")
    client.create(f"{base}/from/more")
    wire.eventually(lambda: client.get(f"{base}/to/config")[0] == b"2" and client.exists(f"{base}/to/more"))
    running.terminate()
    finished(running)
    end(client)
    older.socket.close()
