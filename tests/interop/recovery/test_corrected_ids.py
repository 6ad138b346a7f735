"""A directory takes a corrected server id only if it has never held anything."""

import pytest
import servers
from copies import falconer, start, with_admin_port
from directories import read, until, write

pytestmark = pytest.mark.falconer_only("ZooKeeper does not bind a directory to an id")


@pytest.fixture
def ensemble():
    three = servers.Ensemble(3, servers.QUICK)
    yield three
    three.remove()


def test_servers_that_all_had_one_id_elect_a_leader_after_the_correction(ensemble):
    # One at a time, because each takes the peer port of server 1.
    for server in ensemble.servers:
        (server.data_dir / "myid").write_text("1\n")
        server.spawn()
        until(server.log, lambda server=server: falconer("status", "--json", "--server", server.hosts, code=None).stdout.count(b'"epoch"'))
        server.terminate()
        assert (server.data_dir / "superblock").exists()
        (server.data_dir / "myid").write_text(f"{server.home.name}\n")
    nodes = write(ensemble.start().servers[0], "first")
    assert [read(server) for server in ensemble.servers] == [nodes] * 3

    # Now the directories have a history.
    third = ensemble.servers[2]
    third.terminate()
    (third.data_dir / "myid").write_text("2\n")
    ensemble.servers[1].terminate()
    assert third.spawn().wait() == 1 and "belongs to server 3, but this is server 2" in third.log()


def test_a_restored_directory_keeps_its_id(ensemble, make_server, tmp_path):
    falconer("backup", tmp_path / "empty", "--server", start(with_admin_port(make_server)).hosts)
    first = ensemble.servers[0]
    falconer("restore", tmp_path / "empty", first.write_config(first.settings), "--new-ensemble")
    (first.data_dir / "myid").write_text("2\n")
    assert first.spawn().wait() == 1 and "belongs to server 1, but this is server 2" in first.log()
