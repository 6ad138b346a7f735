"""What people do to data directories every day: throw test data away, provision a server twice, and put a copy back."""

import contextlib
import shutil
import subprocess

import drills
import pytest
import servers
import wire
from directories import read, until, wait_for_segments, wait_for_service, wait_for_voters, write
from sessions import end, kazoo_client

pytestmark = pytest.mark.falconer_only("reads Falconer's log and status")


@contextlib.contextmanager
def three(**settings):
    ensemble = servers.Ensemble(3, servers.QUICK | settings).list_client_ports()
    try:
        yield ensemble
    finally:
        ensemble.remove()


@pytest.mark.parametrize("reset", ["rm -rf data/*", "rm -rf data", "mv data data.old"])
def test_a_reset_that_does_not_wait_for_the_exit_starts_empty(make_server, reset):
    server = wait_for_segments(make_server({}).start())
    write(server, "before")
    subprocess.run(["sh", "-ec", f"kill {server.pid}; {reset}"], cwd=server.home, check=True)
    server.wait()

    assert list(server.home.glob("data/*")) + list(server.home.glob("*.acknowledged")) == []
    assert read(server.start()) == set()


@pytest.mark.parametrize("missed", ["log.0002", "log.0003"])
def test_a_reset_that_misses_a_new_segment_starts_empty(make_server, missed):
    """The shell lists the files of `data/*` before a young server has preallocated all its segments."""
    server = wait_for_segments(make_server({}).start())
    write(server, "before")
    server.terminate()
    for path in server.data_dir.iterdir():
        if path.name != missed:
            path.unlink()

    assert read(server.start()) == set()
    nodes = write(wait_for_segments(server), "after")
    server.kill()
    assert read(server.start()) == nodes


def run_alone(server, use):
    """Starts and stops a member as a standalone server, as a package does before the configuration arrives."""
    settings = server.settings
    server.settings = {key: value for key, value in settings.items() if not key.startswith("server.")}
    use(server.start())
    server.terminate()
    server.settings = settings


def test_servers_that_have_run_alone_without_writes_found_an_ensemble():
    with three() as ensemble:
        for server in ensemble.servers:
            run_alone(server, read)
        nodes = write(ensemble.start().servers[0], "first")
        assert [read(server) for server in ensemble.servers] == [nodes] * 3
        assert list(ensemble.home.glob("*/data/damaged*")) == []


def test_a_client_of_a_discarded_directory_gets_a_new_session():
    with three() as ensemble:
        first = ensemble.servers[0]
        clients = []
        run_alone(first, read)
        run_alone(first, lambda server: clients.append(kazoo_client(server)) or clients[0].exists("/"))
        ensemble.start()
        until(ensemble.logs, lambda: clients[0].connected)
        assert clients[0].retry(clients[0].create, "/after") == "/after"
        end(clients[0])


@pytest.mark.parametrize("runs", [1, 2, 4])
def test_a_server_that_has_run_alone_joins_an_ensemble_of_any_epoch(runs):
    with three() as ensemble:
        wait_for_voters(ensemble.start())
        nodes = write(ensemble.leader(), "kept")
        replaced = next(server for server in ensemble.servers if server is not ensemble.leader())
        replaced.kill()
        my_id = (replaced.data_dir / "myid").read_text()
        shutil.rmtree(replaced.data_dir)
        for _ in range(runs):
            run_alone(replaced, read)
        (replaced.data_dir / "myid").write_text(my_id)
        assert read(wait_for_service(replaced.spawn())) == nodes


def test_the_one_server_with_writes_keeps_them():
    with three() as ensemble:
        nodes = set()
        run_alone(ensemble.servers[0], lambda server: nodes.update(write(server, "kept")))
        for server in ensemble.servers[1:]:
            run_alone(server, read)
        assert [read(server) for server in ensemble.start().servers] == [nodes] * 3


def test_a_node_that_was_deleted_again_still_counts_as_data():
    def create_and_delete(server):
        session = wire.open_session(server.port)
        session.create("/gone")
        session.delete("/gone")

    with three() as ensemble:
        first, second, _ = ensemble.servers
        for server in (first, second):
            run_alone(server, create_and_delete)
        first.spawn()
        second.spawn()
        until(first.log, lambda: "both have data" in first.log() + second.log())


@pytest.mark.needs("root")
@pytest.mark.time_limit(120)
def test_the_status_names_the_remedy_after_a_mount_over_every_directory(mount_namespace):
    def run(server, command):
        subprocess.run([*mount_namespace, "sh", "-ec", f"cd {server.home}; {command}"], check=True)

    def restart(between):
        for server in ensemble.servers:
            server.terminate()
        for server in ensemble.servers:
            run(server, between)
            server.spawn()

    with three() as ensemble:
        for server in ensemble.servers:
            server.prefix = mount_namespace
            server.flags += ["--id", server.home.name]
        wait_for_voters(ensemble.start())
        nodes = write(ensemble.leader(), "kept")
        for server in ensemble.servers:
            run(server, "mkdir empty; mount --bind empty data")

        restart("true")
        advice = drills.wait_for_status(ensemble.servers[0], "undo the move or mount")
        assert "restore" not in advice and "quarantine" not in advice
        restart("umount data")
        assert [read(wait_for_service(server)) for server in ensemble.servers] == [nodes] * 3


@pytest.mark.time_limit(120)
def test_a_copy_that_is_put_back_elects_no_leader_without_the_latest_write():
    with three() as ensemble:
        wait_for_voters(ensemble.start())
        leader = ensemble.leader()
        copied, lagging = (server for server in ensemble.servers if server is not leader)
        nodes = write(copied, "early")
        lagging.kill()
        copied.kill()
        subprocess.run(["cp", "-a", "--sparse=always", "data", "copy"], cwd=copied.home, check=True)
        nodes |= write(wait_for_service(copied.spawn()), "late")

        leader.kill()
        copied.kill()
        shutil.rmtree(copied.data_dir)
        subprocess.run(["cp", "-a", "--sparse=always", "copy", "data"], cwd=copied.home, check=True)
        copied.spawn()
        lagging.spawn()
        drills.wait_for_status(copied, "was put back from a copy")

        leader.spawn()
        assert [read(wait_for_service(server)) for server in ensemble.servers] == [nodes] * 3


@pytest.mark.time_limit(120)
def test_two_copies_elect_a_leader_after_the_step_that_the_status_names():
    with three() as ensemble:
        wait_for_voters(ensemble.start())
        survivors = ensemble.servers[:2]
        nodes = write(survivors[0], "kept")
        for server in ensemble.servers:
            server.kill()
        for server in survivors:
            subprocess.run(["sh", "-ec", "mv data old; cp -a --sparse=always old data"], cwd=server.home, check=True)
            server.spawn()

        for server in survivors:
            consent = server.data_dir / "accept-copy"
            drills.wait_for_status(server, f"run `touch` on {consent}")
            consent.touch()
        for server in survivors:
            server.terminate()
            server.spawn()
        assert [read(wait_for_service(server)) for server in survivors] == [nodes] * 2
