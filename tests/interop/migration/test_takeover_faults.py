"""Takeovers beyond the easy case: Apache's stop script, default Curator clients, hung and crashed servers, and configurations that differ.

TAKEOVER_NODES sets the size of the tree whose pause is compared with that of an empty one.
"""

import os
import re
import shutil
import signal
import socket
import statistics
import subprocess
import threading
import time
from contextlib import ExitStack

import everything
import pytest
import servers
import tiers
import timing
import wire
from bit_flips import VALUE, create_victim, flip, read, wait_for_repair
from old_leader import held_leader
from sessions import end, kazoo_client
from takeover import NEW, OLD, Takeover, export_tree
from takeover_steps import crash_everything_before, curator, ensembles, serve, switch

pytestmark = [
    pytest.mark.also_in(part="takeovers"),
    pytest.mark.slow,
    pytest.mark.falconer_only("runs a ZooKeeper beside Falconer"),
    pytest.mark.needs("zookeeper"),
]
# From Debian's source package, which `.ci/install c-client` unpacks.
ZK_SERVER_SH = servers.ROOT / "target" / "c-client" / "bin" / "zkServer.sh"
NODES = int(os.environ.get("TAKEOVER_NODES", "1000000"))


def apache_stop_command(takeover):
    for server in takeover.old.servers:
        (server.data_dir / "zookeeper_server.pid").write_text(str(server.pid))
    return f"ZOO_LOG_DIR={takeover.old.home} bash {ZK_SERVER_SH} stop {takeover.old.home}/$ID/zoo.cfg"


def paused_ms(out):
    return int(re.search(r"paused for (\d+) ms", out)[1])


@pytest.mark.time_limit(180)
def test_curator_survives_apaches_stop_script_and_a_hung_new_server():
    with ensembles(voters=2) as takeover:
        takeover.start()
        hung = takeover.new.servers[0]
        # The Java client divides its session timeout among the hosts that it starts with. With one, the hung server would use all of it.
        with curator(",".join([takeover.new.servers[1].hosts] * 6)) as session:
            before = session()
            # The follower's stop command outlasts the leader's, so the switch must move on as soon as the ports have closed.
            leader_pid_file = takeover.old.leader().data_dir / "zookeeper_server.pid"
            wait_for_leader = f"while [ -e {leader_pid_file} ]; do sleep 0.01; done"
            stop = f"kill -STOP {hung.pid}; {apache_stop_command(takeover)} && {wait_for_leader}"
            out = switch(takeover, "--stop", stop)
            timing.record("pause", paused_ms(out) / 1000)
            assert session() == before
            os.kill(hung.pid, signal.SIGCONT)
            takeover.new.wait_until_serving(hung)


@pytest.mark.time_limit(180)
def test_check_compares_settings_and_data_and_the_proxy_meets_the_new_configuration():
    old = {**OLD, "4lw.commands.whitelist": "srvr"}
    new = {**NEW, "standaloneEnabled": "false", "extendedTypesEnabled": "false", "maxClientCnxns": 2}
    with ensembles(voters=2, old=old, new=new, new_voters=1, java_options=["-Djute.maxbuffer=4000000"]) as takeover:
        takeover.start()
        shadow, direct = takeover.new.servers[0], wire.open_session(takeover.old.leader().port, timeout_ms=20000)
        direct.create("/large", bytes(3_000_000))
        direct.ok(wire.CREATE_TTL, wire.ttl_record("/ttl", 3_600_000))
        direct.create("/local", acl=[(31, "ip", "127.0.0.1")])
        wire.eventually(lambda: "/ttl is a TTL node" in takeover.command("check")[1], within_s=10)
        code, out, errors = takeover.command("check")
        expected = ["writing /large takes", "set jute.maxbuffer=4194304", "set maxClientCnxns=0", "1 sessions may belong to Curator"]
        assert code == 1 and all(text in out for text in expected), out + errors
        code, out, errors = takeover.command("switch", "--stop", takeover.kill_command())
        assert code == 1 and "the switch was not started" in errors and all(server.alive() for server in takeover.old.servers)

        assert "not in the whitelist" in servers.four_letters(shadow.port, b"dump")
        with socket.create_connection(("127.0.0.1", shadow.port), source_address=("127.0.0.2", 0), timeout=10) as outsider:
            handshake = wire.Connection.handshake_record()
            outsider.sendall(wire.buffer(handshake))
            assert outsider.recv(1) == b"", "a client must not gain the rights of the shadow's address"
        first, second = wire.open_session(shadow.port), wire.open_session(shadow.port)
        with pytest.raises(wire.Closed):
            wire.open_session(shadow.port)
        with pytest.raises((wire.Closed, ConnectionError)):
            first.set_data("/large", bytes(2_000_000))
        assert second.exists("/large").data_length == 3_000_000

        shadow.kill()
        jaas = shadow.home / "jaas.conf"
        jaas.write_text('Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_alice="secret"; };')
        jaas.chmod(0o600)
        shadow.settings.update({"sessionRequireClientSASLAuth": "true", "java.security.auth.login.config": jaas})
        shadow.spawn()
        takeover.wait_until_ready()
        with pytest.raises(ConnectionRefusedError):
            wire.open_session(shadow.port)
        assert "they require sasl authentication and the old servers do not" in takeover.command("check")[2]


@tiers.TAKEOVERS
@pytest.mark.time_limit(240)
def test_curator_is_reported_if_it_bypasses_the_proxy_and_survives_the_way_back():
    with ensembles(voters=2, old={**OLD, "tickTime": 2000}, new={**NEW, "tickTime": 2000}) as takeover:
        takeover.start()
        with curator(takeover.old.hosts) as session:
            direct = session()
            code, out, errors = takeover.command("check")
            assert code == 1 and direct in out and "ensembleTracker(false)" in out, out + errors
        with curator(takeover.new.hosts) as session:
            before = session()
            switch(takeover, "--stop", takeover.kill_command())
            assert session() == before
            for server in takeover.new.servers:
                server.terminate()
            for server in takeover.old.servers:
                shutil.rmtree(server.data_dir / "version-2")
            sources, targets = ([server.data_dir for server in side.servers] for side in (takeover.new, takeover.old))
            exported = subprocess.run([servers.BINARY, "export", "--from", *sources, "--to", *targets], capture_output=True, text=True)
            assert exported.returncode == 0 and "Curator" in exported.stdout, exported
            for number, server in enumerate(takeover.new.servers, 1):
                server.data_dir.rename(server.home / "exported")
                server.data_dir.mkdir()
                (server.data_dir / "myid").write_text(f"{number}\n")
            takeover.start()
            assert session() == before


@tiers.TAKEOVERS
@pytest.mark.time_limit(240)
def test_restarted_shadows_decide_an_interrupted_switch():
    with ensembles(voters=2) as takeover:
        takeover.start()
        crash_everything_before(takeover, b'"Seal"')
        takeover.start()
        holder = wire.open_session(takeover.old.leader().port)
        holder.create("/acknowledged")
        crash_everything_before(takeover, b'"Open"')
        for step in "status", "abort":
            code, out, errors = takeover.command(step)
            assert code == 1 and "Start `falconer takeover shadow` there" in out + errors, out + errors
        for server in takeover.new.servers:
            server.spawn()
        assert wire.open_session(takeover.new.leader().port).exists("/acknowledged")
        served = takeover.new.leader()
        for server in takeover.new.servers:
            server.kill()
        assert served.spawn().wait() == 1 and "the switch is complete" in served.log() and "run `falconer serve`" in served.log()


@tiers.TAKEOVERS
@pytest.mark.time_limit(240)
def test_writes_after_the_checkpoint_are_served_and_recovered():
    no_expiry = {"minSessionTimeout": 240_000, "maxSessionTimeout": 240_000}
    with ensembles(old={**OLD, **no_expiry}, new={**NEW, **no_expiry}) as takeover:
        takeover.start()
        config, expected = takeover.new.servers[0].home / "zoo.cfg", None
        with ExitStack() as stack:
            arguments = [servers.BINARY, "takeover", "switch", config]
            command = stack.enter_context(subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True))
            stack.callback(command.kill)
            for number in (int(found[1]) for line in command.stdout if (found := re.search(r"NOW STOP server (\d+)", line))):
                if expected is None:
                    holders = everything.plant(takeover.old.leader().port, large_bytes=900_000)
                    # More than fits in the preallocated segments.
                    for version in range(150):
                        holders[0].set_data("/all/large", bytes([version]) * 900_000)
                    expected = everything.picture(takeover.old.leader())
                    stack.enter_context(held_leader(takeover.old))
                takeover.old.servers[number - 1].kill()
            assert command.wait() == 0
        for _ in range(2):
            for server in takeover.new.servers:
                takeover.new.wait_until_serving(server)
                assert not everything.differences(expected, everything.picture(server))
            for server in takeover.new.servers:
                server.kill()
            for server in takeover.new.servers:
                serve(server)


@tiers.TAKEOVERS
@pytest.mark.time_limit(240)
def test_a_rollback_says_whether_the_old_ensemble_is_down():
    with ensembles(voters=2) as takeover:
        takeover.start()
        code, out, errors = takeover.command("switch", "--stop", "exit 1")
        assert code == 1 and "rolled back" in errors and "RESTART" not in errors and "DOWN" not in errors, out + errors
        takeover.wait_until_ready()
        code, out, errors = takeover.command("switch", "--stop", f"{takeover.kill_command()}; sleep 0.5; exit 1")
        assert code == 1 and "RESTART: server" in errors and "THE OLD ENSEMBLE IS DOWN" in errors, out + errors


@tiers.TAKEOVERS
@pytest.mark.time_limit(240)
def test_a_switch_is_rolled_back_if_the_old_leader_steps_down_before_the_barrier():
    with ensembles(voters=2) as takeover:
        leader = takeover.start().old.leader()
        client = kazoo_client(takeover.old)
        client.create("/acknowledged")
        end(client)

        (follower,) = (server for server in takeover.old.servers if server is not leader)
        with ExitStack() as stack:
            arguments = [servers.BINARY, "takeover", "switch", takeover.new.servers[0].home / "zoo.cfg"]
            command = stack.enter_context(subprocess.Popen(arguments, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True))
            stack.callback(command.kill)
            assert any("NOW STOP" in line for line in command.stdout)
            command.send_signal(signal.SIGSTOP)
            os.waitpid(command.pid, os.WUNTRACED)
            follower.kill()
            wire.eventually(lambda: all("connection to the ZooKeeper leader ended" in server.log() for server in takeover.new.servers))
            command.send_signal(signal.SIGCONT)
            out = command.stdout.read()
            assert command.wait() == 1, out
        assert "the connection to the old leader has ended" in out
        assert "the old leader stopped leading" in out
        assert "no data was lost. RESTART: server" in out

        follower.spawn()
        takeover.wait_until_ready(within_s=60)
        switch(takeover, "--stop", takeover.kill_command())
        client = kazoo_client(takeover.new)
        assert client.exists("/acknowledged")
        end(client)


@tiers.TAKEOVERS
@pytest.mark.time_limit(240)
def test_a_former_shadow_repairs_itself():
    with ensembles(voters=2, new={**NEW, "4lw.commands.whitelist": "*", "data.scrub_interval_ms": 200}) as takeover:
        switch(takeover.start(), "--stop", takeover.kill_command())
        server = takeover.new.servers[0]
        create_victim(server)
        flip(server)
        wait_for_repair(server)
        assert read(server) == VALUE


def pause_with(nodes, exported, stop_command):
    """Switches the exported tree under load. Returns the pause that the switch reports and the longest wait of a client, in ms."""
    with ensembles(old={**OLD, "tickTime": 2000, "initLimit": 60}, new={**NEW, "tickTime": 2000}) as takeover:
        for server in takeover.old.servers:
            shutil.copytree(exported, server.data_dir, dirs_exist_ok=True)
        takeover.old.start()
        for server in takeover.new.servers:
            server.spawn()
        wire.eventually(lambda: all(servers.mode(server) for server in takeover.new.servers), within_s=300, every_s=0.5)
        client, acknowledged, done = kazoo_client(takeover.new), [], threading.Event()

        def write():
            while not done.wait(0.005):
                client.retry(client.set, "/", b"")
                acknowledged.append(time.monotonic())

        writer = threading.Thread(target=write, daemon=True)
        writer.start()
        takeover.wait_until_ready(within_s=120)
        cut = takeover.old.home / "cut"
        out = switch(takeover, "--stop", f"touch -a {cut}; {stop_command(takeover)}", timeout_s=600)
        first_stop = cut.stat().st_mtime - time.time() + time.monotonic()
        time.sleep(1)
        done.set()
        writer.join()
        assert int(re.search(r"Node count: (\d+)", servers.four_letters(takeover.new.leader().port, b"srvr"))[1]) > nodes
        end(client)
        print(out)
        waits = [after - before for before, after in zip(acknowledged, acknowledged[1:], strict=False) if after > first_stop]
        return paused_ms(out), round(1000 * max(waits))


@tiers.TAKEOVERS
@pytest.mark.time_limit(3600)
@pytest.mark.parametrize("stop_command", [apache_stop_command, Takeover.kill_command])
def test_a_switch_with_an_empty_and_a_large_tree(tmp_path, stop_command):
    runs = {0: [], NODES: []}
    for nodes in runs:
        export_tree(nodes, tmp_path / str(nodes))
    for _ in range(int(os.environ.get("TAKEOVER_RUNS", "5"))):
        for nodes, results in runs.items():
            results.append(pause_with(nodes, tmp_path / str(nodes), stop_command))
    for nodes, results in runs.items():
        print(f"{nodes} nodes, (pause, longest wait of a client) in ms: {results}")
    empty, full = (statistics.median(pause for pause, _ in results) for results in runs.values())
    print(f"median pause: {empty} ms with an empty tree, {full} ms with {NODES} nodes, ratio {full / empty:.2f}")
    timing.record("pause with an empty tree", empty / 1000)
    timing.record(f"pause with {NODES} nodes", full / 1000)

    # After kill -9, the pause consists mostly of the time that the kernel takes to free two ZooKeeper heaps.
    ratio_max = 1.5 if stop_command is apache_stop_command else 5
    assert full <= ratio_max * empty, "the pause grows with the tree"
