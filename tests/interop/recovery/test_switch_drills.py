"""Varies the switches of two-sites.md. See `drills`."""

import contextlib
import re
import socket

import drills
import pytest
from directories import read, write
from drills import rebuild, rejoin, status, wait_a_minute
from procedures import assert_is_fenced, refusal, shell
from site_switch import AUTH, RECOVER, SWITCH, switch
from sites import MAIN, STANDBY, SiteProxy, Sites, Writer

pytestmark = drills.MARKS


def switch_command(sites):
    return re.sub(r"'(\d)=\S+'", lambda line: f"'{line[1]}={sites.line(int(line[1]), int(line[1]) in STANDBY)}'", SWITCH)


def restart(sites, numbers):
    for number in numbers:
        sites[number].terminate()
        sites.start([number])


def assert_the_standby_suffices(sites):
    sites.wait_for_roles(STANDBY, MAIN)
    for number in MAIN:
        sites[number].kill()
    sites.wait_for_roles(STANDBY, [])


@pytest.mark.parametrize("mistake", ["repeated", "on a standby server", "no super user", "the standby is down"])
def test_a_planned_switch_by_command(mistake):
    with Sites("reconfig") as sites, Writer(sites) as writer:
        command = switch_command(sites)
        if mistake == "repeated":
            shell(command, sites[1], FALCONER_AUTH=AUTH)
            sites.wait_for_roles(STANDBY, MAIN)
        elif mistake == "no super user":
            assert "--auth" in refusal(command, sites[1])
        elif mistake == "the standby is down":
            for number in STANDBY:
                sites[number].terminate()
            assert re.search("Check that (it is|they are) running", refusal(command, sites[1], FALCONER_AUTH=AUTH))
            writer.wait_for_write()
            sites.start(STANDBY)
        shell(command, sites[5 if mistake == "on a standby server" else 1], FALCONER_AUTH=AUTH)
        assert_the_standby_suffices(sites)
        writer.wait_for_write()


@pytest.mark.parametrize("mistake", ["the command", "only the main site", "only the standby", "a wait", "all at once"])
def test_a_planned_switch_by_edited_lists(mistake):
    with Sites("list") as sites, Writer(sites) as writer:
        if mistake == "the command":
            assert "reconfig" in refusal(switch_command(sites), sites[1])
        elif mistake == "all at once":
            sites.configure(sites.servers, STANDBY)
            for server in sites.servers.values():
                server.terminate()
            sites.start(STANDBY + MAIN)
        else:
            edited = MAIN if mistake == "only the main site" else STANDBY
            sites.configure(edited, STANDBY)
            restart(sites, edited)
            if mistake == "a wait":
                wait_a_minute()
            assert "restart these servers" in status(sites[edited[0]])
        writer.wait_for_write()
        switch(sites, STANDBY, MAIN)
        assert_the_standby_suffices(sites)
        writer.wait_for_write()


@pytest.mark.parametrize("kind", ["list", "keeper"])
def test_an_edited_standby_never_serves_by_itself(kind):
    """The standby gets the new list while it cannot reach the main site, which keeps serving."""
    with Sites(kind) as sites:
        nodes = write(sites[4], "before")
        sites.cut()
        sites.configure(STANDBY, STANDBY)
        for number in STANDBY:
            sites[number].terminate()
            sites[number].spawn()
        nodes |= write(sites[1], "meanwhile")
        wait_a_minute()
        assert not any(sites[number].serves() for number in STANDBY)
        assert "needs a quorum of the current voters" in status(sites[4])
        sites.cut(False)
        switch(sites, STANDBY, MAIN)
        assert_the_standby_suffices(sites)
        assert read(sites[4]) == nodes


def test_an_unplanned_switch_without_the_exchange_of_roles():
    """Step 3 is done only after the old site has returned with its data."""
    with Sites("list") as sites:
        nodes = write(sites[4], "kept")
        for server in sites.servers.values():
            server.terminate()
        assert read(rebuild(sites[4], RECOVER)) == nodes
        for number in (5, 6):
            rejoin(sites[number])
        sites.until(lambda: sites[5].serves() and sites[6].serves())
        nodes |= write(sites[5], "standby")
        for number in MAIN:
            assert_is_fenced(sites[number].spawn())
        sites.configure(STANDBY, STANDBY)
        restart(sites, STANDBY)
        sites.wait_for_roles(STANDBY, [])
        assert read(sites[6]) == nodes


def test_a_priority_does_not_move_the_leadership_away_from_the_observers(monkeypatch):
    """Server 2 has the highest priority, and at first no link to the standby."""
    connect, is_blocked = SiteProxy.connect, True

    def connect_unless_blocked(proxy, near):
        dialler = int.from_bytes(near.recv(12, socket.MSG_PEEK | socket.MSG_WAITALL)[10:], "little")
        if is_blocked and {dialler, proxy.number} == {2, 4}:
            near.close()
        else:
            connect(proxy, near)

    monkeypatch.setattr(SiteProxy, "connect", connect_unless_blocked)
    with contextlib.ExitStack() as stack:
        sites = Sites("list", priorities={2: 10}, ids=(*MAIN, 4))
        stack.callback(sites.__exit__)
        sites.start(MAIN)
        sites[2].terminate()
        sites.start([4]).start([2])
        with Writer(sites[4]) as writer:
            wait_a_minute()
            writer.wait_for_write()
            assert sites.leader() in (1, 3) and "server 2 has a higher priority" in status(sites[1])
            is_blocked = False
            sites.until(lambda: sites.leader() == 2)
            writer.wait_for_write()
