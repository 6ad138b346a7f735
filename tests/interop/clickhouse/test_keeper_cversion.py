"""In place of Keeper, a parent's cversion also counts the sets of its children's data."""

import struct

import keeper
import prerequisites
import pytest
import servers
import tiers
import wire
from copies import Follower, falconer, start, with_admin_port
from migrations import restore
from old_releases import run_release
from sessions import end, kazoo_client

pytestmark = pytest.mark.falconer_only("Keeper's behaviour")

CHECK_STAT = 504


@pytest.fixture
def replicas():
    with keeper.Replicas() as made:
        yield made


def change(server):
    """Makes two creates, one delete and four sets below /p."""
    client = kazoo_client(server)
    for path in ("/p", "/p/a", "/p/b"):
        client.create(path)
    for path in ("/p/a", "/p/b", "/p/b"):
        client.set(path, b"x")
    multi = client.transaction()
    multi.set_data("/p/a", b"y")
    multi.delete("/p/b")
    multi.commit()
    end(client)


def cversion(server, path="/p"):
    client = kazoo_client(server)
    client.sync(path)
    seen = {client.exists(path).cversion, client.get(path)[1].cversion, client.get_children(path, include_data=True)[1].cversion}
    end(client)
    (value,) = seen
    return value


def next_number(server, parent="/p"):
    client = kazoo_client(server)
    name = client.create(f"{parent}/n-", sequence=True)
    end(client)
    return int(name[-10:])


def test_zookeepers_users_see_no_change(make_server):
    server = make_server({}).start()
    change(server)
    assert cversion(server) == 3


def test_every_server_counts_across_restarts_and_snapshots(replicas, make_server, tmp_path):
    first = replicas.add().with_secret()
    keeper.scale(replicas)
    change(first)
    for _ in range(2):
        replicas.add().with_secret()
    keeper.scale(replicas)
    assert [cversion(replica) for replica in replicas] == [7] * 3
    for replica in replicas:
        replica.kill()
    keeper.scale(replicas)
    assert [cversion(replica) for replica in replicas] == [7] * 3
    falconer("backup", tmp_path / "backup", "--server", first.hosts)
    assert cversion(restore(tmp_path / "backup", make_server({"keeper.enabled": "true"})).start()) == 7
    assert next_number(first) == 2
    client = kazoo_client(first)
    client.delete("/p", recursive=True)
    client.create("/p/a", makepath=True)
    end(client)
    assert cversion(first) == 1, "a new node starts again"


def test_a_check_of_the_stat_sees_sets_that_are_not_applied_yet(replicas):
    server = replicas.add().start()
    change(server)

    def check(expected):
        stat = struct.pack(">qqqqiiiqiiq", *[-1] * 5, expected, *[-1] * 5)
        return CHECK_STAT, wire.string("/p") + wire.i32(-1) + stat

    client = wire.open_session(server.port)
    set_data = wire.SET_DATA, wire.string("/p/a") + wire.i32(0) + wire.i32(-1)
    client.call(wire.MULTI, wire.multi_record(check(7), set_data, check(7)))
    assert cversion(server) == 7
    client.call(wire.MULTI, wire.multi_record(check(7), set_data, check(8), set_data, check(9)))
    assert cversion(server) == 9


def test_copies_keep_the_count_and_the_true_sequence_counter(replicas, make_server, tmp_path):
    source = replicas.add().start()
    change(source)
    falconer("mirror", f"{source.hosts}/", "--to-backup", tmp_path / "copy", "--once")
    falconer("backup", tmp_path / "backup", "--server", source.hosts)
    for name in ("copy", "backup"):
        target = restore(tmp_path / name, make_server({"keeper.enabled": "true"})).start()
        assert (cversion(target), next_number(target)) == (7, 2)
    falconer("cp", "/p", "/q", "--server", source.hosts)
    assert next_number(source, "/q") == 2

    # The sets in a mirror's target must not be taken for creates.
    plain = make_server({}).start()
    change(plain)
    assert next_number(plain) == 2
    falconer("mirror", f"{plain.hosts}/p", f"{source.hosts}/p", "--once", "--overwrite")
    assert next_number(source) >= 3


@tiers.UPGRADE
@pytest.mark.needs("release-0.3.0")
@pytest.mark.time_limit(120)
def test_a_backup_that_is_upgraded_first_continues_through_the_new_format(make_server, tmp_path, monkeypatch):
    server = with_admin_port(make_server, {"keeper.enabled": "true"})
    run_release(server, "0.3.0")
    start(server)
    backup = [tmp_path / "backup", "--server", server.hosts, "--every", "1s"]
    with monkeypatch.context() as old_release:
        old_release.setattr(servers, "BINARY", prerequisites.release_binary("0.3.0"))
        with Follower(*backup) as follower:
            follower.wait_until_current()
            follower.stop()
    with Follower(*backup) as follower:
        follower.wait_until_current()
        server.terminate()
        del server.falconer_command
        change(start(server))
        earlier = set((tmp_path / "backup").glob("*.base"))
        wire.eventually(lambda: len(set((tmp_path / "backup").glob("*.base")) - earlier) > 0)
        follower.wait_until_current()
        follower.stop()
    assert b"gap" not in falconer("verify", tmp_path / "backup").stdout
    restored = restore(tmp_path / "backup", make_server({"keeper.enabled": "true"})).start()
    assert cversion(restored) == cversion(server) > 3


@tiers.UPGRADE
@pytest.mark.needs("release-0.3.0")
@pytest.mark.time_limit(120)
def test_a_backup_that_is_upgraded_too_late_continues_in_its_directory(make_server, tmp_path, monkeypatch):
    server = with_admin_port(make_server, {"keeper.enabled": "true"})
    run_release(server, "0.3.0")
    start(server)
    backup = [tmp_path / "backup", "--server", server.hosts, "--every", "1s"]
    with monkeypatch.context() as old_release:
        old_release.setattr(servers, "BINARY", prerequisites.release_binary("0.3.0"))
        forgotten = Follower(*backup)
    with forgotten:
        forgotten.wait_until_current()
        server.terminate()
        del server.falconer_command
        start(server)
        assert forgotten.child.wait(60) == 3, forgotten.log()
    change(server)
    with Follower(*backup) as follower:
        follower.wait_until_current()
        follower.stop()
    assert b"gap" not in falconer("verify", tmp_path / "backup").stdout
    restored = restore(tmp_path / "backup", make_server({"keeper.enabled": "true"})).start()
    assert cversion(restored) == cversion(server) > 3
