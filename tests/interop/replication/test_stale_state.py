"""Stale configuration files, replaced disks and malformed memberships never split an ensemble or lose an acknowledged write."""

import shutil
import time

import pytest
import servers
import test_members
from kazoo.exceptions import BadArgumentsError
from sessions import end, kazoo_client
from test_members import operator, reconfig, until

pytestmark = [pytest.mark.falconer_only("uses Falconer's data files and log"), pytest.mark.time_limit(180)]

crew = test_members.crew

# Longer than the bootstrap delay and several elections.
OBSERVE_S = 4


def replace_disk(server):
    """Gives a stopped server an empty data directory. Returns the old one."""
    old = server.home / "old-volume"
    server.data_dir.rename(old)
    server.data_dir.mkdir()
    shutil.copy(old / "myid", server.data_dir)
    return old


def mount(server, volume):
    shutil.rmtree(server.data_dir)
    volume.rename(server.data_dir)


def wait_for_vote(server):
    until(f"{server.home} serves and votes", lambda: servers.SERVING in server.log())


def assert_no_leader_among(*members):
    deadline = time.monotonic() + OBSERVE_S
    while time.monotonic() < deadline:
        assert all(member.alive() and servers.mode(member) != "leader" for member in members)
        time.sleep(0.02)


def children(server, path):
    client = kazoo_client(server)
    client.retry(client.sync, path)
    names = client.retry(client.get_children, path)
    end(client)
    return sorted(names)


def write(server, path, count):
    client = kazoo_client(server)
    names = [f"{number:02}" for number in range(count)]
    for name in names:
        client.retry(client.ensure_path, f"{path}/{name}")
    end(client)
    return names


@pytest.fixture
def ensemble():
    made = servers.Ensemble(3, servers.QUICK).start()
    for server in made.servers:
        wait_for_vote(server)
    yield made
    print(made.logs())
    made.remove()


@pytest.mark.parametrize("stop", ["kill", "terminate"])
def test_a_retired_disk_does_not_elect_a_leader(ensemble, stop):
    one, two, three = ensemble.servers
    before = write(one, "/before", 3)
    assert children(two, "/before") == before
    two.kill()
    retired = replace_disk(two)
    wait_for_vote(two.spawn())
    getattr(three, stop)()
    after = write(one, "/after", 20)
    one.kill()
    two.kill()
    mount(two, retired)

    two.spawn()
    three.spawn()
    assert_no_leader_among(two, three)

    one.spawn()
    for server in ensemble.servers:
        wait_for_vote(server)
        assert children(server, "/after") == after
    assert (two.data_dir / "damaged-1").is_dir()


def test_a_retired_disk_is_quarantined_by_a_running_ensemble(ensemble):
    one, two, three = ensemble.servers
    two.kill()
    retired = replace_disk(two)
    wait_for_vote(two.spawn())
    names = write(one, "/after", 5)
    two.kill()
    mount(two, retired)
    wait_for_vote(two.spawn())
    assert (two.data_dir / "damaged-1").is_dir()
    one.kill()
    assert children(three, "/after") == names


def grow_to_three(crew):
    """Follows the documented procedure. The configuration of server 1 still lists only server 1."""
    first = crew.add(1)
    wait_for_vote(first)
    client = operator(first)
    crew.add(2)
    crew.add(3)
    reconfig(client, joining=crew.spec(2, 3))
    end(client)
    for server in crew.members.values():
        assert "config" in children(server, "/zookeeper")
    return first, crew.members[2], crew.members[3]


def saved_membership(server):
    return server.home / "zoo.cfg.members"


def test_an_empty_server_with_a_stale_file_joins_its_ensemble(crew):
    first, second, _ = grow_to_three(crew)
    holder = kazoo_client(second)
    assert holder.Lock("/lock", "holder").acquire(timeout=20)
    first.kill()
    replace_disk(first)
    # As with a read-only configuration directory.
    saved_membership(first).unlink(missing_ok=True)

    wait_for_vote(first.spawn())
    rival = kazoo_client(first)
    assert not rival.Lock("/lock", "rival").acquire(blocking=False)
    end(rival)
    end(holder)


def test_an_empty_server_with_a_stale_file_waits_for_an_ensemble_without_a_leader(crew):
    first, second, third = grow_to_three(crew)
    names = write(second, "/kept", 3)
    first.kill()
    third.kill()
    replace_disk(first)
    saved_membership(first).unlink(missing_ok=True)

    assert_no_leader_among(first.spawn())
    third.spawn()
    wait_for_vote(first)
    assert children(first, "/kept") == names


def test_an_empty_server_with_a_stale_file_waits_for_an_ensemble_that_is_down(crew):
    first, second, third = grow_to_three(crew)
    names = write(second, "/kept", 3)
    until("the membership is saved", saved_membership(first).exists)
    for server in crew.members.values():
        server.kill()
    replace_disk(first)

    assert_no_leader_among(first.spawn())
    second.spawn()
    third.spawn()
    wait_for_vote(first)
    assert children(first, "/kept") == names


def test_a_standalone_configuration_does_not_serve_the_data_of_a_member(ensemble):
    one = ensemble.servers[0]
    names = write(one, "/kept", 3)
    one.terminate()
    listed, one.settings = one.settings, dict(servers.QUICK)
    assert one.spawn().wait() == 1
    assert "belongs to an ensemble" in one.log() and "--from-this-server" in one.log()
    one.settings = listed
    wait_for_vote(one.spawn())
    assert children(one, "/kept") == names


def test_the_dynamic_file_follows_reconfigurations(crew):
    first = crew.add(1)
    wait_for_vote(first)
    first.terminate()
    dynamic = first.home / "dynamic.list"
    dynamic.write_text(f"{crew.spec(1)}\n")
    dynamic.chmod(0o640)
    first.settings = {**test_members.SETTINGS, "dynamicConfigFile": dynamic}
    wait_for_vote(first.spawn())
    crew.add(2)
    client = operator(first)
    for role in ("observer", "participant"):
        line = crew.spec(2).replace("participant", role)
        reconfig(client, joining=line)
        until(f"the file lists the {role}", lambda line=line: dynamic.read_text().splitlines() == [crew.spec(1), line])
    end(client)
    assert dynamic.stat().st_mode & 0o777 == 0o640
    first.kill()
    wait_for_vote(first.spawn())


@pytest.mark.parametrize("host", ["[[127.0.0.1]]", "[[[127.0.0.1]]]", "[a]b"])
def test_a_malformed_host_is_rejected(crew, host):
    first = crew.add(1)
    wait_for_vote(first)
    client = operator(first)
    before = client.get("/zookeeper/config")[0]
    peer_port = crew.lines[1].split(":")[1]
    with pytest.raises(BadArgumentsError):
        client.reconfig(joining=f"server.9={host}:{peer_port}:1:observer;2", leaving=None, new_members=None)
    assert client.get("/zookeeper/config")[0] == before
    end(client)
