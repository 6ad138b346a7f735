"""With reconfiguration disabled, operators change an ensemble by editing its server list and restarting the servers one by one.

Every procedure runs under write load. With ZOOKEEPER_ORACLE=1, those that ZooKeeper supports run against it.
"""

import re
import shutil
import signal
import socket
import subprocess
import time

import pytest
import server_lists
import servers
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError
from server_lists import nodes
from sessions import end, kazoo_client
from test_members import SUPER, operator, reconfig, until

pytestmark = pytest.mark.time_limit(180)
falconer_only = pytest.mark.falconer_only("ZooKeeper can lose data here, or has no equivalent")


site = server_lists.site


@pytest.mark.parametrize("order", [(4, 5, 3, 2, 1), (1, 2, 3, 4, 5)])
def test_three_servers_become_five(site, order):
    site.start(3)
    with site.load():
        site.roll(order, 5)
        site.wait_for_membership(5)
        site.kill(1, 2)


@pytest.mark.parametrize("stopped_first", [False, True])
def test_five_servers_become_three(site, stopped_first):
    site.start(5)
    with site.load():
        site.kill(*(4, 5)[: 2 * stopped_first])
        site.roll((3, 1, 2), 3)
        site.wait_for_membership(3)
        site.kill(4, 5, site.leader())


@falconer_only
@pytest.mark.parametrize(("order", "had_id"), [((1, 2, 3), True), ((3, 2, 1), False)])
def test_a_standalone_server_becomes_three(site, order, had_id):
    myid = site.servers[1].data_dir / "myid"
    if not had_id:
        myid.unlink()
    site.restart(1, 0)
    with site.load():
        myid.write_text("1\n")
        site.roll(order, 3)
        site.wait_for_membership(3)
        site.kill(1)


@falconer_only
def test_three_servers_become_one(site):
    site.start(3)
    with site.load():
        site.restart(1, 1)
        site.confirm(1)
        site.wait_for_membership(1)
        site.kill(2, 3)
        site.restart(1, 1)
        until("it runs standalone", lambda: servers.mode(site.servers[1]) == "standalone")


@falconer_only
@pytest.mark.parametrize("order", [(1, 2, 3), (3, 2, 1)])
def test_the_files_of_removed_servers_agree_to_a_list_of_one(site, order):
    site.start(3)
    with site.load():
        site.roll(order, 1)
        site.wait_for_membership(1)
        site.kill(2, 3)


@falconer_only
def test_an_empty_server_rejects_a_list_that_omits_it(site):
    server = site.restart(3, 2)
    until("it exits", lambda: not server.alive())
    assert "sets the server ID to 3, but the listed servers are 1, 2" in server.log()


@falconer_only
def test_a_list_of_one_does_not_serve_without_the_other_voters(site):
    site.start(3)
    with site.load():
        site.kill(1, 2, 3)
        site.restart(1, 1)
        site.says(1, "The edited server list needs a quorum of the current voters")
        assert servers.mode(site.servers[1]) == ""
        site.restart(2, 3)
        site.confirm(1)
        site.wait_for_membership(1)
        site.kill(2)


@falconer_only
def test_an_empty_server_whose_file_lists_only_itself_rejoins(site):
    site.start(3)
    with site.load():
        site.kill(1)
        shutil.rmtree(site.servers[1].data_dir)
        site.settings["standaloneEnabled"] = "false"
        site.restart(1, 1)
        site.wait_for(1)
        site.says(2, "differs from the membership")
        site.wait_for_membership(3)


@pytest.mark.parametrize(("moved", "order"), [((1,), (1, 2, 3)), ((1, 2, 3), (2, 3, 1))])
def test_servers_get_new_addresses(site, moved, order):
    site.start(3)
    with site.load():
        for number in moved:
            site.move(number)
        site.roll(order, 3)
        site.wait_for_membership(3)
        # The peers reconnect at the new addresses.
        site.roll(order, 3)
        site.wait_for(1, 2, 3)
        site.kill(site.leader())


@falconer_only
def test_a_server_that_has_moved_rejoins_before_the_others_restart(site):
    site.start(3)
    with site.load():
        site.move(1)
        site.restart(1, 3)
        site.wait_for(1)
        site.kill(2)


@falconer_only
def test_the_status_and_the_log_name_the_servers_to_restart(site):
    site.start(3)
    site.roll((4, 2), 5)
    expected = "start or restart these servers with the same list: 1, 3, 5"
    site.says(3, expected)
    until("the log says so", lambda: expected in site.servers[2].log())
    site.roll((1, 3, 5), 5)
    until("nothing is pending", lambda: site.status(3)["findings"] == [])


def test_a_wildcard_address_is_only_a_listen_address(site):
    site.wildcards = True
    if not servers.ORACLE:
        site.use_secret()
    site.start(3)
    with site.load():
        site.wait_for_membership(3)
        site.roll((site.leader(), 1, 2), 3)
        site.wait_for(1, 2, 3)
        site.kill(3)


@falconer_only
def test_a_reconfig_with_a_wildcard_address_keeps_the_known_one(site):
    site.settings |= {"reconfigEnabled": "true", "DigestAuthenticationProvider.superDigest": SUPER, "standaloneEnabled": "false"}
    site.servers[1].flags = ["--new"]
    site.start(1)
    client = operator(site.servers[1])
    joining = "server.9=0.0.0.0:1:2:observer;0.0.0.0:3"
    anonymous = KazooClient(site.servers[1].hosts)
    anonymous.start()
    with pytest.raises(NoAuthError):
        anonymous.reconfig(joining=joining, leaving=None, new_members=None)
    assert joining.encode() in client.reconfig(joining=joining, leaving=None, new_members=None)[0]
    own = client.get("/zookeeper/config")[0].decode().splitlines()[0]
    assert own.encode() in client.reconfig(joining=re.sub("=[^:]+", "=0.0.0.0", own), leaving="9", new_members=None)[0]
    end(anonymous)
    end(client)


@falconer_only
@pytest.mark.parametrize("flags", [[], ["--new"]])
def test_a_first_start_needs_one_epoch(site, flags):
    # A server that is descheduled for longer than the election timeout can split the vote.
    site.settings |= {"replication.election_timeout_ms": 3000, "replication.leaderless_ms": 30000}
    for number, server in site.servers.items():
        server.flags = flags
        site.restart(number, 5)
        if flags and number == 3:
            site.wait_for(1, 2, 3)
    site.wait_for(1, 2, 3, 4, 5)
    client = kazoo_client(site.servers[5])
    epoch = client.exists(client.create("/first")).czxid >> 32
    assert epoch == 1
    end(client)


def copy_volume(server):
    """Copies the data directory of a running server at one instant."""
    server.child.send_signal(signal.SIGSTOP)
    time.sleep(0.05)
    subprocess.run(["cp", "-a", "--sparse=always", server.data_dir, server.home / "copy"], check=True)
    server.child.send_signal(signal.SIGCONT)


def restore_volume(server):
    shutil.rmtree(server.data_dir)
    (server.home / "copy").rename(server.data_dir)
    # A server recognises what `cp -a` has copied. A volume snapshot leaves no such trace.
    for segment in server.data_dir.glob("log.*"):
        segment.touch()


def accepts(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.parametrize("order", [(1, 2, 3), (3, 2, 1)])
def test_an_ensemble_returns_from_volume_snapshots_taken_at_different_times(site, order):
    site.start(3)
    with site.load() as acknowledged:
        for number in order[:2]:
            copy_volume(site.servers[number])
            count = len(acknowledged)
            until("more writes succeed", lambda count=count: len(acknowledged) > count + 20)
    # A clean stop persists the watermarks, as a running server does every few seconds.
    for number in order[::-1]:
        site.servers[number].terminate()
    for number in order[:2]:
        restore_volume(site.servers[number])
    # Two old copies that meet before the newest one is up would form a quorum without it.
    for number in order[::-1]:
        server = site.restart(number, 3)
        until(f"server {number} accepts peers", lambda server=server: accepts(server.port))
    site.wait_for(1, 2, 3)
    for number in order:
        assert set(acknowledged) <= nodes(site.servers[number])


def roll_back_unwitnessed(site):
    """Servers 1 and 2 acknowledge writes without 3. Then 1 is down, and an older copy of 2 starts with 3. Returns the writes."""
    site.start(3)
    site.kill(3)
    copy_volume(site.servers[2])
    with site.load() as acknowledged:
        pass
    site.servers[1].terminate()
    site.kill(2)
    restore_volume(site.servers[2])
    site.restart(2, 3)
    site.restart(3, 3)
    return set(acknowledged)


@falconer_only
def test_rollback_protection_waits_for_the_server_that_has_the_writes(site):
    for server in site.servers.values():
        server.flags = ["--profile", "paranoid"]
    acknowledged = roll_back_unwitnessed(site)
    site.says(2, "replication.rollback_protection is on")
    time.sleep(1.5)
    assert [servers.mode(site.servers[number]) for number in (2, 3)] == ["", ""]
    site.restart(1, 3)
    site.wait_for(1, 2, 3)
    assert all(acknowledged <= nodes(site.servers[number]) for number in (1, 2, 3))


@falconer_only
def test_rollback_protection_waits_for_a_voter_that_has_logged_a_removal(site):
    site.settings |= {"reconfigEnabled": "true", "DigestAuthenticationProvider.superDigest": SUPER}
    site.settings["replication.rollback_protection"] = "true"
    site.start(4)
    site.wait_for_membership(4)
    for number in (1, 2):
        copy_volume(site.servers[number])
    client = operator(site.servers[3])
    reconfig(client, joining=f"server.4={site.addresses[4]}:observer;{site.servers[4].port}")
    end(client)
    with site.load() as acknowledged:
        pass
    site.kill(1, 2, 3, 4)
    for number in (1, 2):
        restore_volume(site.servers[number])
    for number in (4, 1, 2):
        site.restart(number, 4)
    site.says(1, "lacks the removal of server 4")
    site.restart(3, 4)
    site.wait_for(1, 2, 3)
    assert all(set(acknowledged) <= nodes(site.servers[number]) for number in (1, 2, 3))


@falconer_only
def test_without_rollback_protection_the_loss_is_reported_and_the_files_are_kept(site):
    roll_back_unwitnessed(site)
    site.wait_for(2, 3)
    for _ in range(2):
        site.restart(1, 3)
        site.says(3, "data loss")
        assert site.status(3)["state"] == "outage" and not list(site.servers[1].data_dir.glob("damaged*"))


@falconer_only
def test_the_status_covers_members_whose_client_ports_are_not_listed(site):
    site.start(3)
    for number in (1, 2, 3):
        until("all is well", lambda number=number: site.status(number)["state"] == "healthy")
        assert [server["address"] for server in site.status(number)["servers"]] == [
            site.servers[n].hosts if n == number else f"127.0.0.{n}:{site.servers[n].port}" for n in (1, 2, 3)
        ]
    follower = next(number for number in (1, 2) if number != site.leader())
    site.kill(follower)
    until("the failure is a warning", lambda: site.status(3)["state"] == "warning")
    assert [server["id"] for server in site.status(3)["servers"] if "status" not in server] == [follower]
