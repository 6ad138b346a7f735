"""A takeover under load from each release of ZooKeeper that tests/zookeeper/pom.xml pins, and the way back by export."""

from xml.etree import ElementTree

import everything
import pytest
import servers
import tiers
import wire
from takeover_steps import ensembles, switch
from test_takeover import Load

pytestmark = tiers.TAKEOVERS
POM = ElementTree.parse(servers.ROOT / "tests/zookeeper/pom.xml")
VERSION = "{*}properties/{*}zookeeper.version"
# The directory of each release's jars.
RELEASES = {
    profile.findtext(VERSION): servers.ROOT / "target/zookeeper" / profile.findtext("{*}id") / "jars"
    for profile in POM.iterfind("{*}profiles/{*}profile")
}
RELEASES[POM.findtext(VERSION)] = servers.CLASSPATH


def nodes_of_the_load(server):
    return {path: node for path, node in everything.picture(server).items() if path.startswith("/load")}


def test_the_manual_names_the_tested_releases():
    *older, newest = RELEASES
    page = " ".join((servers.ROOT / "docs/operating/migrate-by-takeover.md").read_text().split())
    assert f"ZooKeeper {', '.join(older)} and {newest}" in page


@pytest.mark.falconer_only("runs a ZooKeeper beside Falconer")
@pytest.mark.needs("zookeeper", "old-zookeepers")
@pytest.mark.time_limit(300)
@pytest.mark.parametrize("release", RELEASES)
def test_a_takeover_under_load_and_the_way_back(release):
    with ensembles() as takeover:
        for server in takeover.old.servers:
            server.jars_dir = RELEASES[release]
        takeover.start()
        assert f"Zookeeper version: {release}-" in servers.four_letters(takeover.old.leader().port, b"srvr")

        load = Load(takeover)
        load.wait_for_writes()
        takeover.wait_until_ready()
        switch(takeover, "--stop", takeover.kill_command())
        leader = takeover.new.leader()
        load.wait_for_writes()
        load.end()

        before = nodes_of_the_load(leader)
        # Nothing keeps this session alive, so no slow step may come between here and its last request.
        holder = wire.open_session(leader.port, timeout_ms=20_000)
        holder.create("/held", flags=wire.EPHEMERAL)

        takeover.go_back()
        leader = takeover.old.leader()
        resumed = wire.Connection(leader.port)
        session = holder.hello.session
        assert resumed.handshake(timeout_ms=20_000, session=session, password=holder.hello.password).session == session
        assert resumed.exists("/held")
        resumed.create("/written-after-the-way-back")
        assert not everything.differences(before, nodes_of_the_load(leader))
