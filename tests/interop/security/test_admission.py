"""Where certificates are the only peer credential, a server takes part only after an operator has admitted it."""

import shutil

import admission
import pytest
import servers
import wire
from kazoo.exceptions import ConnectionLoss, NewConfigNoQuorumError, NoAuthError
from sessions import end, kazoo_client

pytestmark = [pytest.mark.falconer_only("starts servers one by one"), pytest.mark.time_limit(120)]

# Makes a server skip the startup check of its own certificate.
UNCHECKED = {"portUnification": "true"}


cluster = admission.cluster


def reconfig(server, joining):
    """Retries as the super user until the new voters have caught up."""
    client = kazoo_client(server, timeout_s=8)
    client.add_auth("digest", "super:secret")

    def succeeds():
        try:
            return client.reconfig(joining=joining, leaving=None, new_members=None)
        except (NewConfigNoQuorumError, ConnectionLoss):
            return False

    wire.eventually(succeeds)
    end(client)


@pytest.mark.parametrize("number", [4, 9])
def test_a_client_certificate_is_rejected_for_any_id(cluster, number):
    """Id 4 is in the membership, and the certificate's common name is its host."""
    cluster.start(1)
    cluster.members("add", cluster.spec(4).replace(";", ":observer;"), at=1)
    cluster.spawn(number, [1, number], "127.0.0.1", **UNCHECKED)
    cluster.assert_rejected(number, by=1, reason="not a server certificate")


def test_an_unlisted_server_is_rejected_until_an_operator_adds_it(cluster):
    cluster.start(2, 3, 4)
    for number in (1, 5):
        cluster.spawn(number, [2, 3, 4, number])
        cluster.assert_rejected(number, by=2, reason="run `falconer members add`")
        cluster.members("add", cluster.spec(number), at=2)
        cluster.wait_until_serving(number)
    assert cluster.members(at=2).count("voter") == 4


def test_only_an_authorized_reconfig_admits_a_server(cluster):
    cluster.start(1)
    cluster.spawn(2, [1, 2])
    anonymous = kazoo_client(cluster.servers[1])
    with pytest.raises((NewConfigNoQuorumError, NoAuthError)):
        anonymous.reconfig(joining=cluster.spec(2), leaving=None, new_members=None)
    end(anonymous)
    cluster.assert_rejected(2, by=1, reason="is not in the membership")


@pytest.mark.parametrize("tool", ["reconfig", "members"])
def test_one_server_becomes_three(cluster, tool):
    cluster.start(2)
    cluster.spawn(1, [1, 2])
    cluster.spawn(3, [2, 3])
    if tool == "reconfig":
        reconfig(cluster.servers[2], f"{cluster.spec(1)},{cluster.spec(3)}")
    else:
        cluster.members("add", cluster.spec(1), cluster.spec(3), at=2)
    wire.eventually(lambda: sorted(servers.mode(cluster.servers[number]) for number in (1, 2, 3)) == ["follower", "follower", "leader"])
    wire.eventually(lambda: all("readmitted to the quorum" in cluster.servers[number].log() for number in (1, 3)))
    cluster.servers[2].kill()
    wire.eventually(lambda: "leader" in [servers.mode(cluster.servers[number]) for number in (1, 3)])


def test_an_admitted_id_needs_a_certificate_for_its_address(cluster):
    cluster.start(1)
    cluster.spawn(2, [1, 2], "elsewhere", **UNCHECKED)
    cluster.members("add", cluster.spec(2).replace(";", ":observer;"), at=1)
    cluster.assert_rejected(2, by=1, reason="does not match its host")


def test_a_removed_server_cannot_reconnect(cluster):
    cluster.start(1, 2, 3)
    cluster.servers[3].kill()
    cluster.wait_until_serving(1, 2)
    wire.eventually(lambda: "leader" in [servers.mode(cluster.servers[number]) for number in (1, 2)])
    cluster.members("remove", "3", at=1)
    cluster.spawn(3, [1, 2, 3])
    cluster.assert_rejected(3, by=1, reason="is not in the membership")


@pytest.mark.parametrize("wiped", [False, True])
def test_a_stale_server_follows_a_leader_that_was_added_in_its_absence(cluster, wiped):
    cluster.start(1, 2, 3)
    cluster.servers[1].terminate()
    cluster.spawn(4, [2, 3, 4])
    cluster.members("add", cluster.spec(4), at=2)
    cluster.members("lead", "4", at=2)
    if wiped:
        shutil.rmtree(cluster.servers[1].data_dir)
    cluster.spawn(1, [1, 2, 3])
    cluster.wait_until_serving(1)
    assert servers.mode(cluster.servers[4]) == "leader"


def test_the_peer_secret_admits_a_server_until_its_address_is_known(cluster):
    cluster.use_secret()
    cluster.start(1)
    cluster.spawn(2, [1, 2], "elsewhere", **UNCHECKED)
    cluster.wait_until_serving(2)
    cluster.members("add", cluster.spec(2).replace(";", ":observer;"), at=1)
    wire.eventually(lambda: "does not match its host" in cluster.servers[1].log())
    wire.eventually(lambda: not servers.mode(cluster.servers[2]))
