"""One wrong file, id, disk or limit does not take the votes or the data of the other servers. The procedures run under write load."""

import contextlib
import re
import shutil
import subprocess
import time

import pytest
import servers
from kazoo.exceptions import SystemZookeeperError, ZookeeperError
from server_lists import falconer, site  # noqa: F401
from sessions import end, kazoo_client
from test_disk import take_all_room
from test_members import SUPER, until

# ruff: noqa: F811

pytestmark = [pytest.mark.slow, pytest.mark.time_limit(180), pytest.mark.falconer_only("ZooKeeper has no equivalent of these guards")]


def membership(server):
    """Returns the role of each member."""
    client = kazoo_client(server)
    client.retry(client.sync, "/")
    text = client.retry(client.get, "/zookeeper/config")[0].decode()
    end(client)
    return {int(number): role for number, role in re.findall(r"server\.(\d+)=.*:(participant|observer)", text)}


def voters(server):
    return {number for number, role in membership(server).items() if role == "participant"}


def quarantines(server):
    return sorted(path.name for path in server.data_dir.glob("damaged*"))


def test_a_list_of_one_server_takes_no_votes(site):
    site.start(3)
    with site.load():
        site.restart(1, 1)
        site.wait_for(1)
        site.says(2, "run `falconer members remove 2 3`")
        assert "reconfiguration is disabled" in falconer(site.servers[2], "members", "remove", "2").stderr
        assert (site.status(1)["state"], voters(site.servers[2])) == ("warning", {1, 2, 3})
        site.kill(1)


def test_a_confirmation_needs_the_right_to_administer_the_root(site):
    site.settings["DigestAuthenticationProvider.superDigest"] = SUPER
    site.start(3)
    assert falconer(site.servers[1], "setacl", "/", "world:anyone:cdrw").returncode == 0
    site.restart(1, 1)
    site.wait_for(1)
    site.says(2, "If that is intended")
    assert "needs the super user" in falconer(site.servers[2], "members", "remove", "2", "3").stderr
    assert falconer(site.servers[1], "members", "remove", "2", "3", "--auth", "digest:super:secret").returncode == 0
    assert voters(site.servers[1]) == {1}


def test_servers_give_up_their_votes_by_listing_themselves_as_observers(site):
    site.start(3)
    with site.load():
        for number in (1, 2, 3):
            site.restart(number, 3, observers=(2, 3))
            until("it serves", site.servers[number].serves)
        until("server 1 is the only voter", lambda: voters(site.servers[1]) == {1})
        site.kill(2, 3)
        site.restart(1, 1)
        site.wait_for_membership(1)


def start_duplicate(site, number):
    """Starts machine 4 with an empty disk, the id `number` and its own address in that server's line."""
    duplicate = site.servers[4]
    (duplicate.data_dir / "myid").write_text(f"{number}\n")
    duplicate.settings = {**site.servers[number].settings, f"server.{number}": site.addresses[4]}
    duplicate.spawn()
    until("the duplicate stands by", lambda: f"duplicate server id {number}: another process" in duplicate.log())
    return duplicate


@pytest.mark.parametrize("number", [1, 3])
def test_a_live_member_keeps_its_place_when_a_second_process_has_its_id(site, number):
    site.start(3)
    with site.load():
        duplicate = start_duplicate(site, number)
        for member in (1, 2, 3):
            until("its log names the conflict", lambda m=member: f"duplicate server id {number}: a second process" in site.servers[m].log())
        site.says(2, f"Duplicate server id {number}")
        site.says(4, f"duplicate server id {number}")
        for member in (1, 2, 3):
            site.restart(member, 3)
            site.wait_for(member)
        assert not duplicate.serves()
        assert [quarantines(site.servers[member]) for member in (1, 2, 3, 4)] == [[]] * 4
        site.kill(4)
        until("the warning ends", lambda: site.status(2)["findings"] == [])
        site.kill(2)


def test_a_replacement_that_starts_too_early_joins_once_the_old_server_is_gone(site):
    site.start(3)
    with site.load():
        start_duplicate(site, 3)
        site.kill(3)
        site.wait_for(4)
        site.kill(1)


def test_only_the_first_and_the_latest_quarantined_copies_are_kept(site):
    site.start(3)
    for _ in range(5):
        site.kill(1)
        (site.servers[1].data_dir / "damaged").mkdir()
        site.restart(1, 3)
        site.wait_for(1)
    assert quarantines(site.servers[1]) == ["damaged-1", "damaged-4", "damaged-5"]


def test_a_leader_that_an_edit_removes_accepts_the_new_servers(site):
    site.start(3)
    with site.load():
        while site.leader() != 3:
            site.wait_for(1, 2, 3)
            site.restart(site.leader(), 3)
        for number in (4, 5, 1):
            site.restart(number, 5, without=(2, 3))
        site.wait_for(1, 4, 5)
        until("the list takes effect", lambda: voters(site.servers[1]) == {1, 4, 5})
        assert all("recover" not in site.servers[number].log() for number in (4, 5))
        site.kill(1, 2, 3)


def test_removed_servers_reach_each_other_for_an_election_that_needs_all_voters(site):
    site.settings["replication.rollback_protection"] = "true"
    site.start(3)
    site.wait_for_membership(3)
    site.kill(1)
    client = kazoo_client(site.servers[site.leader()])
    client.retry(client.ensure_path, "/missed")
    end(client)
    site.kill(2, 3)
    for number in (1, 2, 3):
        site.restart(number, 1)
    site.wait_for_membership(1)
    site.kill(2, 3)
    client = kazoo_client(site.servers[1])
    assert client.retry(client.exists, "/missed")
    end(client)


def test_a_member_whose_limit_blocks_writes_can_be_removed(site):
    site.settings |= {"reconfigEnabled": "true", "DigestAuthenticationProvider.superDigest": SUPER}
    for number in (1, 2, 3):
        site.restart(number, 4, observers=(4,))
    site.settings["limits.tree_bytes_max"] = 2 << 20
    observer = site.restart(4, 4, observers=(4,))
    site.wait_for(1, 2, 3)
    until("the observer serves", observer.serves)
    client = kazoo_client(site.servers[1])
    with pytest.raises(ZookeeperError):
        for _ in range(100):
            client.create("/n", bytes(100_000), sequence=True)
    site.kill(4)
    removal = falconer(site.servers[1], "members", "remove", "4", "--auth", "digest:super:secret")
    assert removal.returncode == 0, removal.stderr
    client.create("/n", bytes(100_000), sequence=True)
    end(client)


@pytest.fixture
def small_disks(site):
    """Gives servers 2 and 3 file systems of their own."""
    with contextlib.ExitStack() as mounts:
        for number in (2, 3):
            point = site.servers[number].data_dir
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=400m", "tmpfs", point], check=True)
            mounts.callback(subprocess.run, ["umount", "-l", point], check=True)
            (point / "myid").write_text(f"{number}\n")
        yield


@pytest.mark.needs("root")
@pytest.mark.parametrize("reconfig", ["true", "false"])
def test_members_whose_full_disks_block_writes_can_be_removed(site, small_disks, reconfig):
    site.settings |= {"reconfigEnabled": reconfig, "DigestAuthenticationProvider.superDigest": SUPER}
    site.start(3)
    for number in (2, 3):
        take_all_room(site.servers[number].data_dir)
    client, created = kazoo_client(site.servers[1]), 0
    with pytest.raises(SystemZookeeperError):
        while created < 800:
            client.retry(client.create, "/n", bytes(500_000), sequence=True)
            created += 1
    if reconfig == "true":
        removal = falconer(site.servers[1], "members", "remove", "2", "3", "--auth", "digest:super:secret")
        assert removal.returncode == 0, removal.stderr
    else:
        site.restart(1, 1)
        site.confirm(1)
    until("server 1 leads", lambda: servers.mode(site.servers[1]) == "leader")
    client.retry(client.create, "/n", bytes(500_000), sequence=True)
    assert voters(site.servers[1]) == {1} and len(client.get_children("/")) >= created + 2
    end(client)


def test_a_former_sole_voter_with_an_empty_disk_and_its_original_file_rejoins(site):
    for number in (1, 2, 3):
        site.restart(number, 3, observers=(2, 3))
    until("all serve", lambda: all(site.servers[number].serves() for number in (1, 2, 3)))
    with site.load():
        site.roll((2, 3, 1), 3)
        site.wait_for_membership(3)
        site.kill(1)
        shutil.rmtree(site.servers[1].data_dir)
        site.servers[1].data_dir.mkdir()
        (site.servers[1].data_dir / "myid").write_text("1\n")
        site.restart(1, 3, observers=(2, 3))
        site.wait_for(1)
        assert (servers.mode(site.servers[1]), voters(site.servers[1])) == ("follower", {1, 2, 3})


def test_a_server_that_is_a_quorum_by_weight_starts_first_but_never_beside_data(site):
    site.settings |= {"group.1": "1:2:3", "weight.1": 3, "weight.2": 1, "weight.3": 1}
    site.restart(1, 3)
    site.wait_for(1)
    with site.load():
        site.roll((2, 3), 3)
        site.wait_for(2, 3)
    site.kill(1)
    shutil.rmtree(site.servers[1].data_dir)
    site.servers[1].data_dir.mkdir()
    (site.servers[1].data_dir / "myid").write_text("1\n")
    site.restart(1, 3)
    site.says(1, "other servers have data: 2, 3")
    time.sleep(3)
    assert not site.servers[1].serves()
