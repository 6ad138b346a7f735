"""A follower that lags: what its snapshot transfer survives, and what its absence may cost the other servers."""

import contextlib
import os
import re
import shutil
import subprocess

import pytest
import servers
import tiers
import wire
from copies import falconer
from directories import wait_for_segments
from old_releases import run_release
from release import succeed
from sessions import end, kazoo_client
from slow_links import SlowEnsemble, Speed

pytestmark = pytest.mark.falconer_only("its own files and peer protocol")

NODE_BYTES = 500_000
WITH_OLD_RELEASE = [tiers.UPGRADE, pytest.mark.needs("release-0.7.0")]


@pytest.fixture
def stack():
    with contextlib.ExitStack() as cleanups:
        yield cleanups


def connect(stack, server):
    client = kazoo_client(server, timeout_s=30)
    stack.callback(end, client)
    return client


def create_nodes(client, count, data):
    for number in range(count):
        client.create(f"/n{number}", data)


def mount_tmpfs(stack, directory, size_mb):
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size_mb * 10**6}", "tmpfs", directory], check=True)
    stack.callback(subprocess.run, ["umount", "-l", directory], check=True)


def leave_free(directory, free_bytes):
    room = os.statvfs(directory)
    with (directory / "ballast").open("wb") as ballast:
        os.posix_fallocate(ballast.fileno(), 0, room.f_bavail * room.f_frsize - free_bytes)


@pytest.mark.time_limit(180)
@pytest.mark.needs("root")
@tiers.RECOVERY
def test_a_stopped_follower_does_not_fill_the_small_disks_of_the_others(stack):
    ensemble = servers.Ensemble(3, servers.QUICK | {"syncLimit": 40})
    stack.callback(ensemble.remove)
    for number, server in enumerate(ensemble.servers, 1):
        mount_tmpfs(stack, server.data_dir, 660)
        (server.data_dir / "myid").write_text(f"{number}\n")
    leader = ensemble.start().leader()
    client, count = connect(stack, leader), 160
    create_nodes(client, count, bytes(NODE_BYTES))
    stopped = next(server for server in ensemble.servers if server is not leader)
    stopped.kill()
    for number in range(2000):
        client.set(f"/n{number % count}", b"%0*d" % (NODE_BYTES, number))
    ensemble.wait_until_serving(stopped.spawn())
    assert connect(stack, stopped).get(f"/n{1999 % count}")[0].lstrip(b"0") == b"1999"
    client.create("/late", bytes(NODE_BYTES))


@pytest.mark.slow
@pytest.mark.time_limit(180)
@pytest.mark.needs("root")
def test_a_follower_without_space_for_a_snapshot_backs_off(stack, make_server):
    data = os.urandom(NODE_BYTES)
    ensemble = restored_ensemble(stack, make_server, data)
    short = ensemble.servers[0]
    shutil.rmtree(short.data_dir)
    short.data_dir.mkdir()
    mount_tmpfs(stack, short.data_dir, 400)
    (short.data_dir / "myid").write_text("1\n")
    wait_for_segments(short.spawn())
    leave_free(short.data_dir, 20_000_000)
    for server in ensemble.servers[1:]:
        server.spawn()

    wire.eventually(lambda: short.log().count("not enough disk space for the leader's snapshot") >= 3, within_s=60)
    pauses_ms = [int(ms) for ms in re.findall(r"pause_ms=(\d+)", short.log())]
    assert pauses_ms[2] >= 4 * pauses_ms[0]
    assert short.log().count("fetching the leader's snapshot") <= 2
    (short.data_dir / "ballast").unlink()
    ensemble.wait_until_serving(short)
    assert connect(stack, short).get("/n79")[0] == data


@pytest.mark.time_limit(300)
@pytest.mark.parametrize("writes", [pytest.param(1300, marks=tiers.RECOVERY)])
def test_a_follower_deletes_its_old_snapshots_for_that_of_the_leader(stack, writes):
    ensemble = servers.Ensemble(3, servers.QUICK | {"syncLimit": 40, "snapCount": 20})
    stack.callback(ensemble.remove)
    for number, server in enumerate(ensemble.servers, 1):
        mount_tmpfs(stack, server.data_dir, 660)
        (server.data_dir / "myid").write_text(f"{number}\n")
    leader = ensemble.start().leader()
    short = next(server for server in ensemble.servers if server is not leader)
    client = connect(stack, leader)
    create_nodes(client, 10, bytes(NODE_BYTES))
    wire.eventually(lambda: client.set("/n0", bytes(NODE_BYTES)) and len(snapshots_of_5_mb(short)) >= 3, within_s=60)
    short.terminate()
    old = snapshots_of_5_mb(short)
    for number in range(10, 16):
        client.create(f"/n{number}", bytes(NODE_BYTES))
    for number in range(writes):
        client.set(f"/n{number % 16}", b"%0*d" % (NODE_BYTES, number))
    # The server sets 1/32 of the disk aside. The rest has room for a snapshot of its own tree, but not for the leader's.
    leave_free(short.data_dir, 660_000_000 // 32 + 6_500_000)
    ensemble.wait_until_serving(short.spawn())
    assert 1 <= short.log().count("fetching the leader's snapshot") <= 2
    assert old & snapshots_of_5_mb(short) <= {max(old)}
    # The newest one holds the state until the leader's is installed, and the server does not wait for its removal.
    wire.eventually(lambda: not old & snapshots_of_5_mb(short))


@pytest.mark.needs("root")
def test_a_nearly_full_disk_gets_the_space_of_a_deleted_snapshot_at_once(stack, make_server):
    server = make_server(servers.QUICK | {"snapCount": 20})
    server.data_dir.mkdir()
    mount_tmpfs(stack, server.data_dir, 400)
    client = connect(stack, wait_for_segments(server.start()))
    leave_free(server.data_dir, 60_000_000)
    create_nodes(client, 10, bytes(NODE_BYTES))
    seen = set()
    while len(seen - snapshots_of_5_mb(server)) < 2:
        client.set("/", b"")
        seen |= snapshots_of_5_mb(server)
        descriptors = subprocess.run(["ls", "-l", f"/proc/{server.pid}/fd"], capture_output=True, text=True).stdout
        assert not re.search(r"snapshot\.\w+ \(deleted\)", descriptors)


def snapshots_of_5_mb(server):
    found = set()
    for path in server.data_dir.glob("snapshot.*"):
        with contextlib.suppress(FileNotFoundError):
            if 5_000_000 < path.stat().st_size < 5_100_000:
                found.add(path.name)
    return found


def restored_ensemble(stack, make_server, data):
    """Returns stopped servers whose log starts at a snapshot of 40 MB."""
    source, ensemble = make_server({"admin.serverPort": 0}).start(), SlowEnsemble(3, Speed(), {})
    stack.callback(ensemble.remove)
    create_nodes(connect(stack, source), 80, data)
    succeed("backup", source.home / "backup", "--server", source.hosts)
    for number, server in enumerate(ensemble.servers, 1):
        succeed("restore", source.home / "backup", server.write_config(server.settings), "--id", number, "--every-server")
    return ensemble


@pytest.mark.time_limit(120)
@pytest.mark.parametrize("old", [None, *(pytest.param(old, marks=WITH_OLD_RELEASE) for old in ["sender", "receiver"])])
def test_a_snapshot_transfer_resumes_after_a_broken_link(stack, make_server, old):
    data = os.urandom(NODE_BYTES)
    ensemble = restored_ensemble(stack, make_server, data)
    for server in ensemble.servers if old == "sender" else []:
        run_release(server, "0.7.0")
    leader = ensemble.start().leader()
    empty = next(server for server in ensemble.servers if server is not leader)
    empty.kill()
    myid = (empty.data_dir / "myid").read_text()
    shutil.rmtree(empty.data_dir)
    empty.data_dir.mkdir()
    (empty.data_dir / "myid").write_text(myid)
    vars(empty).pop("falconer_command", None)
    if old == "receiver":
        run_release(empty, "0.7.0")
    ensemble.speed.mbit_per_s, ensemble.speed.round_trip_ms = 100, 25
    empty.spawn()
    wire.eventually(lambda: any(path.stat().st_size > 30e6 for path in empty.data_dir.glob("snapshot.*")))
    for proxy in ensemble.proxies:
        proxy.disconnect()
    ensemble.wait_until_serving(empty)
    assert connect(stack, empty).get("/n79")[0] == data
    assert 40e6 < sum(proxy.forwarded_bytes for proxy in ensemble.proxies) < 60e6


def test_an_explicit_log_limit_starts_snapshots_of_a_tree_that_is_larger(stack, make_server):
    server = make_server(servers.QUICK | {"snapSizeLimitInKb": 2048}).start()
    client = connect(stack, server)
    create_nodes(client, 60, bytes(NODE_BYTES))
    for _ in range(3):
        zxids = [client.set("/n0", bytes(NODE_BYTES)).mzxid for _ in range(10)]
        wire.eventually(lambda first=zxids[0]: max(server.data_dir.glob("snapshot.*")).name >= f"snapshot.{first:016x}")


def test_no_server_can_stop_while_the_remaining_follower_has_a_backlog(stack):
    ensemble = SlowEnsemble(3, Speed(), {})
    stack.callback(ensemble.remove)
    lagging = ensemble.servers[0]
    lagging.settings["replication.leader_priority"] = 0
    ensemble.start()
    wire.eventually(lambda: ensemble.leader() is not lagging)
    client = connect(stack, ensemble.leader())

    def can_stop():
        return falconer("status", "--can-stop", 2, "--timeout", "5s", "--server", ensemble.hosts, code=None).stdout

    wire.eventually(lambda: b"can be stopped" in can_stop())
    # Both links of server 1 pass through its proxy.
    ensemble.proxies[0].speed = Speed(mbit_per_s=1)
    create_nodes(client, 8, bytes(NODE_BYTES))
    assert b"these voters are not ready: 1" in can_stop()
    ensemble.proxies[0].speed = Speed()
    wire.eventually(lambda: b"can be stopped" in can_stop(), within_s=30)
