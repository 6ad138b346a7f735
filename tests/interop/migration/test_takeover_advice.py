"""After a takeover is interrupted at any step, no command claims the wrong ensemble or destroys what the other commands need."""

import subprocess
import threading
import time

import pytest
import servers
import tiers
import wire
from copies import falconer
from old_leader import held_leader
from takeover import Shadow
from takeover_steps import crash_everything_before, ensembles, intercepted_control, serve, switch

pytestmark = [
    pytest.mark.also_in(part="takeovers"),
    pytest.mark.slow,
    pytest.mark.falconer_only("runs a ZooKeeper beside Falconer"),
    pytest.mark.needs("zookeeper"),
]
REQUESTS = ["Begin", "Checkpoint", "Proof", "Barrier", "Write", "Seal"]


def shadow(server):
    server.falconer_command = lambda: Shadow.falconer_command(server)
    server.spawn()


def listing(server):
    """The size of each file except the lock file, which holds the id of the last process that opened the directory."""
    return {path.name: path.stat().st_size for path in server.data_dir.iterdir() if path.name != "lock"}


def check_refused(takeover, server):
    """Runs every command that takes a data directory and must not use this one."""
    before = listing(server)
    serve(server)
    assert server.wait() == 1 and "falconer takeover shadow" in server.log(), server.log()
    for words in [("recover", "--show", "--data-dir", server.data_dir), ("export", "--from", server.data_dir, "--to", takeover.new.home)]:
        done = falconer(*words, code=None)
        assert done.returncode != 0 and b"falconer takeover shadow" in done.stdout + done.stderr, done
    assert listing(server) == before


def check_not_complete(takeover):
    for step in "status", "check", "abort", "switch":
        code, out, errors = takeover.command(step)
        assert code == 1 and "is complete" not in out + errors and "too late" not in errors, out + errors


def roll_back(takeover):
    """Follows the advice, and checks that ZooKeeper has the acknowledged write."""
    for server in takeover.new.servers:
        shadow(server)
    wire.eventually(lambda: "no response" not in takeover.command("status")[1], within_s=30, every_s=0.1)
    assert takeover.command("abort")[0] == 0, takeover.new.logs()
    for server in takeover.old.servers:
        if not server.alive():
            server.spawn()
    takeover.wait_until_ready(within_s=60)
    assert wire.open_session(takeover.old.leader().port).exists("/acknowledged")


def interrupt_at_first_prompt(takeover):
    arguments = [servers.BINARY, "takeover", "switch", takeover.new.servers[0].home / "zoo.cfg", "--accept-doubts"]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True) as command:
        assert any("NOW STOP" in line for line in command.stdout)
        command.kill()
    # Enough to fill a batch, which the shadows append to their logs.
    session = wire.open_session(takeover.old.leader().port)
    for _ in range(20):
        session.set_data("/acknowledged", bytes(500_000))
    session.ok(wire.CLOSE_SESSION)
    time.sleep(0.5)


@pytest.mark.time_limit(300)
@pytest.mark.parametrize("step", ["prompt", *(pytest.param(step, marks=tiers.TAKEOVERS) for step in REQUESTS)])
def test_serve_does_not_complete_an_unsealed_takeover(step):
    with ensembles(voters=2) as takeover:
        session = wire.open_session(takeover.start().old.leader().port)
        session.create("/acknowledged")
        session.ok(wire.CLOSE_SESSION)
        if step == "prompt":
            interrupt_at_first_prompt(takeover)
        else:
            crash_everything_before(takeover, f'"{step}"'.encode())
        for server in takeover.new.servers:
            server.kill()
        for server in takeover.new.servers:
            check_refused(takeover, server)
        check_not_complete(takeover)
        roll_back(takeover)
        switch(takeover, "--stop", takeover.kill_command(), "--accept-doubts")
        assert wire.open_session(takeover.new.leader().port).exists("/acknowledged")


def crash_after_seals(takeover, count):
    """Runs a switch, and kills it and all shadows once `count` of them have committed to serving. Returns those first."""

    def with_superblock():
        return [server for server in takeover.new.servers if "superblock" in listing(server)]

    # The requests Seal and Open both name the chain.
    passes = threading.Semaphore(count)
    with intercepted_control(takeover, b'"chain"', lambda: not passes.acquire(blocking=False) and (time.sleep(60) or True)) as config:
        arguments = [servers.BINARY, "takeover", "switch", config, "--stop", takeover.kill_command(), "--accept-doubts"]
        with held_leader(takeover.old), subprocess.Popen(arguments) as command:
            wire.eventually(lambda: len(with_superblock()) == count, 60, 0.05)
            # Once an unsealed shadow notices a sealed majority, it formats an empty directory, which has a superblock too.
            sealed = with_superblock()
            time.sleep(0.5)
            command.kill()
        for server in takeover.new.servers:
            server.kill()
    return sorted(takeover.new.servers, key=lambda server: server not in sealed)


@tiers.TAKEOVERS
@pytest.mark.time_limit(300)
def test_serve_on_a_sealed_minority_does_not_complete_the_takeover():
    with ensembles(voters=2) as takeover:
        wire.open_session(takeover.start().old.leader().port).create("/acknowledged")
        sealed, *others = crash_after_seals(takeover, 1)
        serve(sealed)
        wire.eventually(lambda: falconer("status", "--server", sealed.hosts, code=None).stdout, 30, 0.2)
        for server in others:
            check_refused(takeover, server)
            shadow(server)
        time.sleep(3)
        assert all(server.alive() for server in takeover.new.servers), takeover.new.logs()
        check_not_complete(takeover)
        for server in takeover.new.servers:
            server.kill()
        roll_back(takeover)


@tiers.TAKEOVERS
@pytest.mark.time_limit(300)
def test_an_unsealed_server_joins_after_the_switch():
    with ensembles(voters=2) as takeover:
        wire.open_session(takeover.start().old.leader().port).create("/acknowledged")
        *sealed, other = crash_after_seals(takeover, 2)
        for server in sealed:
            serve(server)
        takeover.new.leader()
        assert "DO NOT START THE OLD SERVERS" in takeover.command("abort")[2]
        serve(other)
        takeover.new.wait_until_serving(other)
        assert wire.open_session(other.port).exists("/acknowledged")


@pytest.mark.time_limit(180)
@pytest.mark.parametrize("is_edited", [False, pytest.param(True, marks=tiers.TAKEOVERS)])
def test_old_servers_may_list_themselves_with_a_wildcard(is_edited):
    with ensembles(voters=2) as takeover:
        for number, server in enumerate(takeover.old.servers, 1):
            server.settings[f"server.{number}"] = server.settings[f"server.{number}"].replace("127.0.0.1", "0.0.0.0")
        wire.open_session(takeover.old.start().leader().port).create("/acknowledged")
        if is_edited:
            config = takeover.old.servers[0].home / "zoo.cfg"
            config.write_text(config.read_text().replace("0.0.0.0", "127.0.0.1"))
        for server in takeover.new.servers:
            server.spawn()
        takeover.wait_until_ready()
        switch(takeover, "--stop", f"test $HOST = 127.0.0.1 && {takeover.kill_command()}", "--accept-doubts")
        assert wire.open_session(takeover.new.leader().port).exists("/acknowledged")
