"""Servers that come, go and change their part while clients are served, as kazoo asks for it: one server becomes three, one of
them is replaced, one is left alone.
"""

import shutil
import subprocess
import threading
import time

import host_disk
import pytest
import servers
import timing
from kazoo.exceptions import BadArgumentsError, BadVersionError, ConnectionLoss, KazooException, NewConfigNoQuorumError, NoAuthError
from sessions import end, kazoo_client

pytestmark = pytest.mark.falconer_only("servers are started one by one, with links of their own")

SUPER = "super:lK75jTNcA+U9vtVEw5vB51mj/w4="  # of super:secret
SETTINGS = {
    "tickTime": 500,
    "4lw.commands.whitelist": "*",
    "standaloneEnabled": "false",
    "reconfigEnabled": "true",
    "DigestAuthenticationProvider.superDigest": SUPER,
}
PATIENCE_S = 20


class Crew:
    """Servers with numbers; each knows only those that were there before it, and itself."""

    def __init__(self):
        self.home = servers.fresh_dir()
        self.members = {}
        self.lines = {}

    def add(self, number):
        home = self.home / str(number)
        (home / "data").mkdir(parents=True)
        (home / "data" / "myid").write_text(f"{number}\n")
        server = servers.Server(home=home, apache=False)
        self.lines[number] = f"127.0.0.1:{servers.free_port()}:{servers.free_port()}:participant;127.0.0.1:{server.port}"
        server.settings = {**SETTINGS, **{f"server.{member}": line for member, line in self.lines.items()}}
        self.members[number] = server
        return server.spawn()

    def spec(self, *numbers):
        return ",".join(f"server.{number}={self.lines[number]}" for number in numbers)

    def logs(self):
        return "\n".join(f"--- {number}\n{server.log()}" for number, server in self.members.items())

    def remove(self):
        for server in self.members.values():
            server.remove()


@pytest.fixture
def crew():
    made = Crew()
    yield made
    print(made.logs())
    made.remove()


def operator(server):
    client = kazoo_client(server, timeout_s=8)
    client.add_auth("digest", "super:secret")
    return client


def until(what, done):
    deadline = time.monotonic() + PATIENCE_S
    while not done():
        assert time.monotonic() < deadline, what
        time.sleep(0.05)


def reconfig(client, joining=None, leaving=None, members=None, version=-1):
    """Asks again while the new servers have not caught up, and when the answer was lost."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            return client.reconfig(joining=joining, leaving=leaving, new_members=members, from_config=version)
        except (NewConfigNoQuorumError, ConnectionLoss):
            assert time.monotonic() < deadline
            time.sleep(0.05)


def epoch_of(client):
    return client.last_zxid >> 32


def roles(crew):
    return {number: servers.mode(server) for number, server in crew.members.items() if server.alive()}


@pytest.mark.time_limit(120)
def test_one_server_becomes_three_and_every_one_is_replaced(crew):
    first = crew.add(1)
    until("the first server serves", lambda: servers.mode(first) == "leader")
    client = operator(first)
    client.create("/kept", b"from the beginning")
    text, stat = client.get("/zookeeper/config")
    assert text.decode() == f"server.1={crew.lines[1]}\nversion=100000001" and stat.version == -1

    written, failures, stop = [], [], threading.Event()

    def write():
        writer = kazoo_client(first, timeout_s=8)
        while not stop.is_set():
            try:
                writer.create(f"/n{len(written):05}", b"")
                written.append(writer.last_zxid)
            except KazooException as error:
                failures.append(error)
            time.sleep(0.005)
        end(writer)

    thread = threading.Thread(target=write)
    thread.start()
    try:
        crew.add(2)
        crew.add(3)
        text, stat = reconfig(client, joining=crew.spec(2, 3))
        lines = text.decode().split("\n")
        assert [line.split("=")[0] for line in lines] == ["server.1", "server.2", "server.3", "version"]
        assert lines[-1] == f"version={stat.mzxid:x}"
        with pytest.raises(BadVersionError):
            client.reconfig(joining=None, leaving="3", new_members=None, from_config=0x100000001)
        until("three servers serve", lambda: sorted(roles(crew).values()) == ["follower", "follower", "leader"])
        for server in crew.members.values():
            reader = kazoo_client(server)
            reader.sync("/kept")
            assert reader.get("/zookeeper/config")[0] == text and reader.get("/kept")[0] == b"from the beginning"
            end(reader)
        until("the writer makes progress", lambda: len(written) > 20)
    finally:
        stop.set()
        thread.join(30)
    # On a machine that is busy enough a leader may be missed; then requests under way are lost with it.
    assert (failures == [] or epoch_of(client) > 1) and len(written) > 20

    # Each of the first three gives way to a new one. The old one may go as soon as the answer is there.
    for old, new in [(3, 4), (2, 5), (1, 6)]:
        crew.add(new)
        end(client)
        client = operator(crew.members[new])
        until("the new server is a learner", lambda new=new: servers.mode(crew.members[new]) in ("observer", "follower"))
        text, _ = reconfig(client, joining=crew.spec(new), leaving=str(old))
        crew.members[old].kill()
        # It may have been the leader: then the first try may be lost with it.
        client.retry(client.ensure_path, f"/without-{old}")
    assert [line.split("=")[0] for line in text.decode().split("\n")] == ["server.4", "server.5", "server.6", "version"]
    assert len([name for name in client.get_children("/") if name.startswith("n")]) == len(written)
    end(client)

    # After a start the list of the ensemble counts, not the one in the files.
    for number in (4, 5, 6):
        crew.members[number].kill()
    for number in (4, 5, 6):
        crew.members[number].spawn()
    until("they find each other again", lambda: sorted(roles(crew).values()) == ["follower", "follower", "leader"])
    client = kazoo_client(crew.members[5])
    assert client.get("/zookeeper/config")[0] == text and client.exists("/without-1")
    end(client)


@pytest.mark.time_limit(60)
def test_the_command_line_takes_zkclis_words(crew):
    first = crew.add(1)
    until("the first server serves", lambda: servers.mode(first) == "leader")

    def run(*words, code=0):
        command = [str(servers.BINARY), *words, "--server", first.hosts, "--auth", "digest:super:secret"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=30)
        assert done.returncode == code, done
        return (done.stdout or done.stderr).splitlines()

    [own, version] = run("config")
    assert own == f"server.1={crew.lines[1]}" and run("config", "-c") == [f"{version.removeprefix('version=')} 127.0.0.1:{first.port}"]
    observer = "127.0.0.1:1:2:observer;127.0.0.1:3"
    [_, other, version] = run("reconfig", "-add", f"9={observer}")
    assert other == f"server.9={observer}"
    assert "nothing was changed" in run("reconfig", "-v", "1", "-remove", "9", code=1)[0]
    assert run("reconfig", "-v", version.removeprefix("version="), "-remove", "9")[0:-1] == [own]
    assert run("reconfig", "-members", f"{own},server.8={observer}")[1] == f"server.8={observer}"


@pytest.mark.time_limit(90)
def test_the_list_says_how_everybody_is(crew):
    first = crew.add(1)
    until("the first server serves", lambda: servers.mode(first) == "leader")

    def run(*words):
        command = [str(servers.BINARY), "members", *words, "--server", first.hosts, "--auth", "digest:super:secret"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        return done.returncode, done.stdout.splitlines(), done.stderr

    # Nobody is taken in who does not turn up, and nobody waits for ever.
    began = time.monotonic()
    code, _, said = run("replace", "1", f"7=127.0.0.1:{servers.free_port()}:{servers.free_port()};{servers.free_port()}")
    assert code == 1 and "server 7 is not connected to the leader" in said and "nothing was changed" in said, said
    took_s = time.monotonic() - began
    timing.record("giving up on an absent server", took_s)
    crew.add(2)
    crew.add(3)
    code, lines, said = run("add", *[f"{number}={crew.lines[number]}" for number in (2, 3)])
    assert (code, len(lines)) == (0, 4), said
    until("everybody is well", lambda: all(host_disk.is_well(line) for line in run()[1][1:]))
    crew.members[3].kill()

    def lists_the_failure():
        head, one, two, three = run()[1]
        assert head.split() == ["SERVER", "ROLE", "ADDRESS", "CLIENTS", "VERSION", "BEHIND", "DISK", "FREE", "HEALTH"]
        return "leader" in one and "in sync" in two and "GiB" in two and three.endswith("connection refused")

    # The leader needs a moment to notice, and a busy server may miss the status timeout.
    until("server 3 is listed as down", lists_the_failure)
    code, lines, said = run("remove", "3")
    assert (code, len(lines)) == (0, 3) and "server 3 was removed" in said


@pytest.mark.time_limit(60)
def test_who_may_ask_for_what(crew):
    first = crew.add(1)
    until("the first server serves", lambda: servers.mode(first) == "leader")
    anybody, client = kazoo_client(first), operator(first)
    with pytest.raises(NoAuthError):
        anybody.reconfig(joining=None, leaving=None, new_members=crew.spec(1))
    with pytest.raises(BadArgumentsError):
        client.reconfig(joining=None, leaving="1", new_members=None)
    nobody = "server.9=127.0.0.1:1:2:participant;127.0.0.1:3"
    with pytest.raises(NewConfigNoQuorumError):
        client.reconfig(joining=nobody, leaving=None, new_members=None)
    # An observer need not be there: it takes part in no quorum.
    text, _ = client.reconfig(joining=nobody.replace("participant", "observer"), leaving=None, new_members=None)
    assert b":observer" in text
    assert client.get("/zookeeper/config")[0] == text
    end(anybody)
    end(client)


@pytest.mark.time_limit(120)
def test_one_survivor_of_three_begins_a_new_ensemble(crew):
    first = crew.add(1)
    until("the first server serves", lambda: servers.mode(first) == "leader")
    client = operator(first)
    crew.add(2)
    crew.add(3)
    reconfig(client, joining=crew.spec(2, 3))
    client.retry(client.ensure_path, "/kept")
    end(client)
    # Servers 1 and 3 are a quorum, so server 2 may not have received any data yet.
    until("server 2 follows", lambda: servers.mode(crew.members[2]) == "follower")
    for server in crew.members.values():
        server.kill()
    new = first.home / "new"
    recover = [servers.BINARY, "recover", "--data-dir", first.data_dir, "--from-this-server", new, "--no-supersede"]
    said = subprocess.run(recover, capture_output=True, text=True, timeout=30, check=True).stdout
    assert "contains all data of server 1" in said
    first.data_dir = new
    first.spawn()
    until("it leads alone", lambda: servers.mode(first) == "leader")
    client = operator(first)
    assert client.exists("/kept") and client.get("/zookeeper/config")[0].startswith(b"server.1=")
    # One that still has the old data is a stranger, until it has been emptied.
    second = crew.members[2].spawn()
    until("it is refused", lambda: "belongs to another cluster" in second.log() + first.log())
    second.kill()
    shutil.rmtree(second.data_dir)
    second.data_dir.mkdir()
    (second.data_dir / "myid").write_text("2\n")
    second.spawn()
    text, _ = reconfig(client, joining=crew.spec(2))
    assert [line.split("=")[0] for line in text.decode().split("\n")] == ["server.1", "server.2", "version"]
    end(client)
