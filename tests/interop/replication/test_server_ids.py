"""Server ids 0 and above 254, which ZooKeeper accepts."""

import base64
import hashlib
import json
import os
import shutil
import subprocess

import pytest
import servers
import wire

pytestmark = pytest.mark.falconer_only("uses Falconer's commands")
SUPER = "super:" + base64.b64encode(hashlib.sha1(b"super:secret").digest()).decode()


def line(server):
    return f"127.0.0.1:{server.peer_port}:1{':observer' if server.is_observer else ''};{server.port}"


@pytest.fixture
def make_ensemble(make_server):
    """A function that returns servers by id, which are not started. Each server in `unlisted` is known only to itself."""

    def make(ids, observers=(), unlisted=(), **settings):
        made = {id: make_server(flags=["--id", str(id), "--shards", "1"]) for id in ids}
        for id, server in made.items():
            server.peer_port, server.is_observer = servers.free_port(), id in observers
        for own, server in made.items():
            lines = {f"server.{id}": line(made[id]) for id in ids if id == own or id not in unlisted}
            server.settings = {**servers.QUICK, "DigestAuthenticationProvider.superDigest": SUPER, **settings, **lines}
        return made

    return make


def falconer(server, *words):
    environment = {**os.environ, "FALCONER_SERVER": server.hosts, "FALCONER_AUTH": "digest:super:secret"}
    return subprocess.run([servers.BINARY, *words], capture_output=True, text=True, env=environment)


def start(members):
    for server in members:
        server.spawn()
    wire.eventually(lambda: all(server.serves() for server in members))


def test_every_id_leads_and_follows(make_ensemble):
    members = make_ensemble([0, 255, 65534])
    start(members.values())
    for id in (0, 65534, 255, 0):
        wire.eventually(lambda id=id: falconer(members[255], "members", "lead", str(id)).returncode == 0)
        assert servers.mode(members[id]) == "leader"
        wire.eventually(lambda id=id: all(falconer(server, "create", "-s", f"/{id}-").returncode == 0 for server in members.values()))
    assert falconer(members[0], "config").stdout.startswith("server.0=")

    members[0].kill()
    wire.eventually(lambda: falconer(members[255], "create", "-s", "/after-").returncode == 0)
    status = falconer(members[255], "status", "--timeout=5s", "--server", f"{members[0].hosts},{members[255].hosts}").stdout
    assert [row.split()[:2] for row in status.splitlines() if "no answer" in row] == [["0", members[0].hosts]], status
    start([members[0]])
    assert "after-" in falconer(members[0], "ls", "/").stdout


def assert_1_refuses_the_disk_of_0(members):
    command = [*members[1].falconer_command(), "--data-dir", members[0].data_dir]
    impostor = subprocess.run(command, capture_output=True, text=True, timeout=20)
    assert "belongs to server 0, but this is server 1" in impostor.stderr


def test_the_disk_of_server_0_is_bound_before_the_first_heartbeat(make_ensemble):
    slow = {"replication.heartbeat_ms": 600, "replication.election_timeout_ms": 1800}
    members = make_ensemble([0, 1, 2], **slow)
    start(members.values())
    for server in members.values():
        server.kill()

    assert_1_refuses_the_disk_of_0(members)
    start(members.values())


def test_the_disk_of_server_0_is_tracked_like_any_other(make_ensemble):
    members = make_ensemble([0, 1, 2])
    start(members.values())
    zero = members[0]
    for server in members.values():
        assert falconer(server, "create", "-s", "/a-").returncode == 0
    zero.terminate()
    members[1].terminate()
    assert_1_refuses_the_disk_of_0(members)

    retired = zero.data_dir.rename(zero.home / "retired")
    start([members[1], zero])
    # The others must remember the new disk across a restart.
    for server in members.values():
        server.terminate()
    shutil.rmtree(zero.data_dir)
    retired.rename(zero.data_dir)
    start([members[1], members[2]])
    start([zero])
    assert "retired" in zero.log()


def test_server_0_relays_to_an_observer(make_ensemble):
    members = make_ensemble([0, 1, 1000], observers=[1000], observerMasterPort=1)
    start(members.values())
    wire.eventually(lambda: falconer(members[1], "members", "lead", "1").returncode == 0)

    def relay():
        rows = map(json.loads, falconer(members[1], "members", "--json").stdout.splitlines())
        return next((row["fed_by"] for row in rows if row["id"] == 1000), None)

    wire.eventually(lambda: relay() == 0)
    assert falconer(members[1000], "create", "/a").returncode == 0


def test_a_server_learns_of_a_high_id_that_was_added_in_its_absence(make_ensemble):
    members = make_ensemble([1, 2, 3, 300], unlisted=[300], reconfigEnabled="true")
    start([members[id] for id in (1, 2, 3)])
    members[3].terminate()
    members[300].spawn()
    wire.eventually(lambda: servers.mode(members[300]) and falconer(members[1], "create", "-s", "/a-").returncode == 0)
    add = ["members", "add", f"300={line(members[300])}"]
    wire.eventually(lambda: falconer(members[1], *add).returncode == 0)
    start([members[3]])
    wire.eventually(lambda: "server.300=" in falconer(members[3], "config").stdout)
