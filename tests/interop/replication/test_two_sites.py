"""Leader priorities, and the procedures of docs/operating/two-sites.md with the commands as printed."""

import json
import re
import time

import namespaces
import pytest
import servers
from copies import falconer
from directories import read, write
from on_call import frozen
from procedures import assert_is_fenced, blocks, commands, shell
from site_switch import AUTH, DISCARD, RECOVER, STATUS, switch
from sites import MAIN, STANDBY, Sites, Writer

pytestmark = [pytest.mark.slow, pytest.mark.falconer_only("Falconer's own procedures"), pytest.mark.time_limit(240)]

(DISCARD_OLD,) = commands("two-sites", "Return")
KINDS = ["list", "reconfig", "keeper"]


def status(server):
    return falconer("status", "--timeout=5s", "--server", server.hosts, code=None).stdout.decode()


def priorities(server):
    rows = map(json.loads, falconer("members", "--json", "--server", server.hosts).stdout.splitlines())
    return {row["id"]: row["priority"] for row in rows}


@pytest.mark.parametrize("kind", KINDS)
@namespaces.isolated
def test_a_planned_switch_loses_no_write_and_no_session(kind):
    with Sites(kind) as sites, Writer(sites) as writer:
        time.sleep(1)
        switch(sites, STANDBY, MAIN)
        time.sleep(1)
    print(f"longest write pause: {writer.longest_pause_s * 1000:.0f} ms")
    assert kind == "list" or writer.states == []


@pytest.mark.sample(kind="keeper")
@pytest.mark.parametrize("kind", KINDS)
@namespaces.isolated
def test_an_unplanned_switch_and_the_return(kind):
    with Sites(kind) as sites:
        nodes = write(sites[1], "early")
        assert read(sites[6]) == nodes
        sites[6].kill()
        nodes |= write(sites[4], "late")
        assert read(sites[5]) == nodes
        sites.cut()
        write(sites[1], "lost")
        for number in MAIN:
            sites[number].kill()
        sites[6].spawn()
        sites.until(lambda: re.search(r"server 6 is at \S+ and lacks \d+ transactions", status(sites[4])))
        assert "writes are blocked" not in status(sites[4])
        newest = int(re.search(r"recover server ([45]), which has the newest data", shell(STATUS, sites[4], code=1))[1])
        others = [number for number in STANDBY if number != newest]

        for number in STANDBY:
            sites[number].terminate()
        sites.configure(STANDBY, voters=STANDBY)
        install, add_members = blocks(shell(RECOVER, sites[newest]))
        shell(install, sites[newest])
        assert read(sites.start([newest])[newest]) == nodes
        for number in others:
            shell(DISCARD, sites[number])
            sites[number].spawn()
        if kind == "reconfig":
            shell(add_members, sites[newest], FALCONER_AUTH=AUTH)
        sites.wait_for_roles(STANDBY, [])
        nodes |= write(sites[5], "standby")

        # The operator's fence fails. Out of reach of the new site, the old one serves its own history, and `status` says which to keep.
        sites.start(MAIN)
        assert read(sites[4]) == nodes != read(sites[1])
        for number in (1, 4):
            page = falconer("status", "--timeout=5s", "--server", f"{sites[number].hosts},{sites.hosts}", code=1).stdout.decode()
            assert page.splitlines()[0].endswith("keep servers 4, 5, 6.") and page.count("keep servers") == 2 and "to keep" not in page, (
                page
            )
        sites.cut(False)
        for number in MAIN:
            assert_is_fenced(sites[number])
        assert "has replaced with this server's" in "".join(sites[number].log() for number in STANDBY)
        sites.cut()
        assert_is_fenced(sites[1].spawn())
        sites.cut(False)

        for number in MAIN:
            shell(DISCARD_OLD, sites[number])
        sites.configure(MAIN, voters=STANDBY)
        sites.start(MAIN).wait_for_roles(STANDBY, MAIN)
        switch(sites, MAIN, STANDBY)
        assert all(read(server) == nodes for server in sites.servers.values())


@pytest.mark.parametrize("kind", ["list", "keeper"])
def test_the_leadership_follows_the_priorities(kind):
    # The peer links pass through this process. If it stalls for the default 300 ms, the leader steps down and may close the writer.
    flags = ["-Dreplication.election_timeout_ms=2000"]
    with Sites(kind, voters=(1, 2, 4), priorities={1: 10, 4: 0}, ids=(1, 2, 4), flags=flags) as sites:
        # `members` shows no priority for a server that is slow to respond.
        sites.until(lambda: priorities(sites[2]) == {1: 10, 2: 1, 4: 0})
        with Writer(sites[4]) as writer:
            sites.until(lambda: sites.leader() == 1)
            # If server 4 missed this leader, it could see server 2 lead twice in a row, which leaves a write's outcome unknown.
            writer.wait_for_write()
            sites[1].kill()
            sites.until(lambda: sites.leader() == 2)
            assert "server 1 has a higher priority, but it is not connected to the leader" in status(sites[2])
            sites.start([1])
            sites.until(lambda: "it must keep up for another" in status(sites[2]))
            sites.until(lambda: sites.leader() == 1)
        assert writer.states == [], "an election that is followed by a transfer closes no connection"

        # A leader refuses a transfer during its first election timeout.
        time.sleep(3)
        assert servers.four_letters(sites[4].port, b"rqld") == "Failed to send leadership request to leader."
        assert servers.four_letters(sites[2].port, b"rqld") == "Sent leadership request to leader."
        sites.until(lambda: sites.leader() == 2 and "an operator has chosen the current leader" in status(sites[2]))
        sites.until(lambda: servers.four_letters(sites[2].port, b"ydld") == "Sent yield leadership request to leader.")
        sites.until(lambda: sites.leader() == 1)


def test_a_successor_that_stalls_within_the_election_timeout_still_leads():
    flags = ["-Dreplication.election_timeout_ms=4000", "-Dreplication.leaderless_ms=8000"]
    with Sites("keeper", priorities={3: 10, 1: 5}, ids=MAIN, flags=flags) as sites:
        sites.until(lambda: sites.leader() == 3)

        # A leader refuses a transfer during its first election timeout.
        time.sleep(5)
        with frozen([sites[1]]):
            assert servers.four_letters(sites[3].port, b"ydld") == "Sent yield leadership request to leader."
            time.sleep(1)

        sites.until(sites.leader)
        assert sites.leader() == 1
