"""Servers with the apply stage, polling and the batching windows behave like any other."""

import os
import subprocess
import time

import pytest
import servers
import wire
from tuned_servers import APPLY, BASE, STAGES, close, connect, run_ns

pytestmark = pytest.mark.falconer_only("ZooKeeper has no such settings")

BATCHING = {"tuning.commit_window_us": 500, "tuning.wake_window_us": 500}
POLLING = {"tuning.poll_us": 200, "tuning.napi_busy_poll_us": 50}
# One such value makes a batch large enough for the apply stage.
VALUE = b"v" * 20_000
# Runs a command as another user that can still access root's files.
UNPRIVILEGED = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "--inh-caps=+dac_override", "--ambient-caps=+dac_override"]


def dependent_writes(client, parent, count):
    """Each write is valid only if the one before it, which is usually not applied yet, is taken into account."""
    results = [client.create_async(parent)]
    for number in range(count):
        path = f"{parent}/{number}"
        results += [client.create_async(path, VALUE), client.set_async(path, b"1", version=0)]
        results.append(client.set_async(parent, b"", version=number))
        if number % 2:
            results.append(client.delete_async(path, version=1))
    for result in results:
        result.get(30)


def assert_written(client, parent, count):
    assert sorted(map(int, client.get_children(parent))) == list(range(0, count, 2))
    assert client.exists(parent).version == count


def test_racing_writes_are_validated_against_the_current_tree(make_server):
    """Each shard looks nodes up in its own view, which lags behind the writes that clients of the other shard make."""
    server = make_server(BASE | STAGES).start()
    clients = [connect(server.hosts) for _ in range(4)]
    for number in range(200):
        clients[0].create(f"/{number}")
    writes = (
        lambda client, path: client.set_async(path, VALUE, version=0),
        lambda client, path: client.create_async(f"{path}/child"),
        lambda client, path: client.delete_async(f"{path}/child"),
    )
    for write in writes:
        races = [[write(client, f"/{number}") for client in clients] for number in range(200)]
        assert all(result.wait(30) for race in races for result in race)
        assert [sum(result.successful() for result in race) for race in races] == [1] * 200
    for client in clients:
        close(client)


@pytest.mark.parametrize("settings", [STAGES, APPLY, BATCHING, POLLING], ids=["stages", "apply", "batching", "polling"])
def test_dependent_writes_succeed_and_survive_a_kill(make_server, settings):
    server = make_server(BASE | settings).start()
    thread = "apply" if "tuning.apply" in settings else "tree"
    idle_ns = run_ns(server, thread)
    client = connect(server.hosts)
    dependent_writes(client, "/a", 200)
    assert (run_ns(server, thread) > idle_ns) == ("tuning.apply" in settings)
    server.kill()
    close(client)
    client = connect(server.start().hosts)
    assert_written(client, "/a", 200)
    close(client)


def test_log_writes_do_not_fail_at_the_thread_limit(make_server):
    # The limit does not apply to root.
    unprivileged = UNPRIVILEGED if os.getuid() == 0 else []
    server = make_server(BASE | STAGES, prefix=unprivileged).start()
    client = connect(server.hosts)
    # On some file systems every write needs an io_uring worker. This write starts it, and the kernel keeps it.
    client.create("/small")
    subprocess.run([*unprivileged, "prlimit", f"--pid={server.pid}", "--nproc=1"], check=True)
    dependent_writes(client, "/a", 200)
    assert_written(client, "/a", 200)
    close(client)
    assert "cannot write the log" not in server.log()


def test_containers_are_reaped_while_the_stage_is_busy(make_server):
    server = make_server(BASE | STAGES).start()
    raw, client = wire.open_session(server.port), connect(server.hosts)
    raw.ok(wire.CREATE_CONTAINER, wire.create_record("/container", flags=wire.CONTAINER))
    client.create("/load")
    client.create("/container/child", VALUE)
    client.delete("/container/child")
    deadline = time.monotonic() + 20
    while client.exists("/container"):
        client.set("/load", VALUE)
        assert time.monotonic() < deadline
    close(client)


def test_an_ensemble_with_stages_and_windows_survives_its_leader():
    ensemble = servers.Ensemble(3, BASE | STAGES | BATCHING | {"initLimit": 10, "syncLimit": 5})
    try:
        leader = ensemble.start().leader()
        client = connect(next(server for server in ensemble.servers if server is not leader).hosts)
        dependent_writes(client, "/a", 100)
        leader.kill()
        ensemble.leader()
        dependent_writes(client, "/b", 100)
        close(client)
        leader.spawn()
        ensemble.wait_until_serving(leader)
        for server in ensemble.servers:
            client = connect(server.hosts)
            client.sync("/")
            assert_written(client, "/a", 100)
            assert_written(client, "/b", 100)
            close(client)
    finally:
        ensemble.remove()
