"""A member whose log may be an old copy waits for its peers, however the copy came back and however often the member starts."""

import subprocess

import drills
import pytest
import servers
from directories import read, wait_for_service, wait_for_voters, write

pytestmark = [pytest.mark.falconer_only("reads Falconer's status"), pytest.mark.time_limit(120)]

WAITING = "was put back from a copy"
# The first keeps the birth time of the files, and the second that of the copy's creation.
OVER_THE_FILES = "cp -a --sparse=always copy/. data/"
AS_NEW_FILES = "rm -r data; cp -a --sparse=always copy data"


@pytest.fixture
def ensemble():
    three = servers.Ensemble(3, servers.QUICK).list_client_ports()
    try:
        wait_for_voters(three.start())
        yield three
    finally:
        three.remove()


def run(server, command):
    subprocess.run(["sh", "-ec", command], cwd=server.home, check=True)


@pytest.mark.parametrize(("put_back", "stop"), [(OVER_THE_FILES, "terminate"), (AS_NEW_FILES, "kill")], ids=["over", "anew"])
def test_a_copy_elects_no_leader_without_the_latest_write(ensemble, put_back, stop):
    leader = ensemble.leader()
    copied, lagging = (server for server in ensemble.servers if server is not leader)
    nodes = write(copied, "early")
    lagging.kill()
    copied.kill()
    run(copied, "cp -a --sparse=always data copy")
    nodes |= write(wait_for_service(copied.spawn()), "late")
    leader.kill()
    getattr(copied, stop)()

    run(copied, put_back)
    lagging.spawn()
    for _ in range(2):
        drills.wait_for_status(copied.spawn(), WAITING)
        getattr(copied, stop)()
        # A waiting server may write to its log.
        run(copied, "touch data/log.*")

    copied.spawn()
    leader.spawn()
    assert [read(wait_for_service(server)) for server in ensemble.servers] == [nodes] * 3

    # A leader has lifted the suspicion.
    leader.kill()
    getattr(copied, stop)()
    assert read(wait_for_service(copied.spawn())) == nodes


@pytest.mark.parametrize("running", [2, 3])
def test_an_ensemble_that_is_put_back_starts_with_all_voters_or_with_consent(ensemble, running):
    nodes = write(ensemble.leader(), "early")
    for server in ensemble.servers:
        server.kill()
    for server in ensemble.servers:
        run(server, "cp -a --sparse=always data copy")
    write(ensemble.start().leader(), "late")
    assert len({frozenset(read(server)) for server in ensemble.servers}) == 1
    for server in ensemble.servers:
        server.terminate()
        run(server, OVER_THE_FILES)

    started = [server.spawn() for server in ensemble.servers[:running]]
    if running < len(ensemble.servers):
        for server in started:
            drills.wait_for_status(server, f"run `touch` on {server.data_dir}/accept-copy and restart")
        for server in started:
            run(server, "touch data/accept-copy")
            server.terminate()
            server.spawn()
    assert [read(wait_for_service(server)) for server in started] == [nodes] * running
    assert not list(ensemble.home.glob("*/data/*-copy")) + list(ensemble.home.glob("*/data/damaged*"))
