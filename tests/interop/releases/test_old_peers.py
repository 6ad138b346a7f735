"""A server refuses a peer that serves without a lease, and says what to do."""

import socket
import struct

import pytest
import servers
import tiers
import wire
from old_releases import run_release

pytestmark = pytest.mark.falconer_only("speaks Falconer's peer protocol")
REMEDY = "stop all servers and upgrade them together"


@pytest.fixture
def ensemble():
    ensemble = servers.Ensemble(3, servers.QUICK)
    yield ensemble
    ensemble.remove()


def test_a_hello_of_link_version_5_is_refused(ensemble):
    server = ensemble.servers[0].spawn()
    port = int(server.settings["server.1"].split(":")[1])
    hello = b"FLNK" + struct.pack("<6H", 5, 2, 0, 2, 1, 0) + bytes(64)

    def response():
        try:
            with socket.create_connection(("127.0.0.1", port), timeout=10) as link:
                link.sendall(hello)
                return link.recv(8, socket.MSG_WAITALL)
        except ConnectionRefusedError:
            return None

    assert wire.eventually(response) == b"FREF" + struct.pack("<2H", 1, 0)
    wire.eventually(lambda: REMEDY in server.log())


@tiers.UPGRADE
@pytest.mark.needs("release-0.5.0")
def test_the_servers_of_an_old_release_are_refused_until_all_are_upgraded(ensemble):
    for server in ensemble.servers:
        run_release(server, "0.5.0")
    wire.open_session(ensemble.start().leader().port).create("/kept")
    first = ensemble.servers[0]
    first.terminate()
    del first.falconer_command
    first.spawn()
    wire.eventually(lambda: REMEDY in first.log())

    for server in ensemble.servers:
        server.terminate()
        vars(server).pop("falconer_command", None)
    assert wire.open_session(ensemble.start().leader().port).exists("/kept")
