"""ZooKeeper ensembles with unusual quorums, addresses, ports and file formats. A migration carries every write, or is refused by name."""

import re
import shutil
import signal
import subprocess
from contextlib import contextmanager

import pytest
import servers
import tiers
import wire
from copies import falconer
from namespaces import unshare
from old_leader import held_leader
from sessions import end, kazoo_client
from takeover import NEW, OLD
from takeover_steps import curator, ensembles, switch

pytestmark = [
    tiers.TAKEOVERS,
    pytest.mark.falconer_only("runs a ZooKeeper beside Falconer"),
    pytest.mark.needs("zookeeper"),
    pytest.mark.time_limit(400),
]
ONE_NEW_SERVER = {"new_voters": 1, "new": {**NEW, "standaloneEnabled": "false"}}
PATH = "/ä-漢"
TLS = servers.ROOT / "tests" / "tls"


def write(target, name):
    client = kazoo_client(target, timeout_s=20)
    client.create(f"{PATH}/{name}", makepath=True)
    end(client)


def read(target):
    client = kazoo_client(target, timeout_s=20)
    names = set(client.get_children(PATH))
    end(client)
    return names


def edit_server_lines(ensemble, edit):
    """Replaces each server.N line with `edit(N, line)`."""
    for server in ensemble.servers:
        for number in range(1, len(ensemble.servers) + 1):
            server.settings[f"server.{number}"] = edit(number, server.settings[f"server.{number}"])


def start_shadows(takeover):
    for server in takeover.new.servers:
        server.spawn()
    takeover.wait_until_ready(within_s=90)


def spawn_old(takeover):
    """Unlike `Ensemble.start`, needs no response from the leader, and accepts observers."""
    for server in takeover.old.servers:
        server.spawn()
    wire.eventually(lambda: any(servers.mode(server) == "follower" for server in takeover.old.servers), 120, 0.2, takeover.old.logs)


def directories(server):
    return [server.data_dir, *filter(None, [server.settings.get("dataLogDir")])]


def export_back(takeover):
    for server in takeover.new.servers:
        server.terminate()
    for server in takeover.old.servers:
        for directory in directories(server):
            shutil.rmtree(directory / "version-2")
    sources, targets = ([server.data_dir for server in side.servers] for side in (takeover.new, takeover.old))
    falconer("export", "--from", *sources, "--to", *targets)


def assert_new_servers_are_not_published(takeover):
    for server in takeover.old.servers:
        client = kazoo_client(server, timeout_s=20)
        published = client.get("/zookeeper/config")[0].decode()
        end(client)
        assert not any(f":{new.port}" in published for new in takeover.new.servers), published


def use_other_file_formats(takeover):
    for server in takeover.old.servers:
        server.settings |= {
            "dataLogDir": server.home / "log",
            "snapshot.compression.method": "gz",
            "digest.enabled": "false",
            "closeSessionTxn.enabled": "false",
            "serializeLastProcessedZxid.enabled": "false",
            "forceSnapshotSync": "true",
            "snapCount": 4,
            "preAllocSize": 64,
            "txnLogSizeLimitInKb": 1,
        }


def use_other_charsets(takeover):
    for server, charset in zip(takeover.old.servers, ["US-ASCII", "ISO-8859-1"], strict=True):
        server.java_options.append(f"-Dfile.encoding={charset}")


def use_other_peer_links(takeover):
    edit_server_lines(takeover.old, lambda _, line: re.sub(r"127.0.0.1(:\d+:\d+)", r"127.0.0.1\1|127.0.0.2\1", line))
    for server in takeover.old.servers:
        server.java_options.append("-Dzookeeper.multiAddress.enabled=true")
        server.settings |= {
            "multiAddress.reachabilityCheckEnabled": "false",
            "learner.asyncSending": "true",
            "learner.closeSocketAsync": "true",
            "leader.closeSocketAsync": "true",
            "leader.maxConcurrentSnapSyncs": 1,
            "forward_learner_requests_to_commit_processor_disabled": "true",
            "follower.skipLearnerRequestToNextProcessor": "true",
            "serverCnxnFactory": "org.apache.zookeeper.server.NettyServerCnxnFactory",
        }


def use_optional_tls_and_sasl(takeover):
    jaas = takeover.old.home / "jaas.conf"
    module = "org.apache.zookeeper.server.auth.DigestLoginModule required"
    jaas.write_text(f'QuorumServer {{ {module} user_zk="pw"; }};\nQuorumLearner {{ {module} username="zk" password="pw"; }};\n')
    for server in takeover.old.servers:
        # ZooKeeper refuses DIGEST-MD5 in its FIPS mode, which is the default.
        server.java_options += [f"-Djava.security.auth.login.config={jaas}", "-Dzookeeper.fips-mode=false"]
        server.settings |= {
            "sslQuorum": "true",
            "portUnification": "true",
            "ssl.quorum.keyStore.location": TLS / "server.jks",
            "ssl.quorum.keyStore.password": "changeit",
            "ssl.quorum.trustStore.location": TLS / "trust.jks",
            "ssl.quorum.trustStore.password": "changeit",
            "quorum.auth.enableSasl": "true",
            "quorum.auth.learnerRequireSasl": "true",
        }


def use_a_dynamic_file(takeover):
    """ZooKeeper moves the list to a dynamicConfigFile by itself."""
    for server in takeover.old.servers + takeover.new.servers:
        server.settings["reconfigEnabled"] = "true"
    for server in takeover.old.servers:
        server.settings |= {"quorumListenOnAllIPs": "true", "observerMasterPort": servers.free_port(), "standaloneEnabled": "false"}
        server.config = server.write_config(server.settings)


@pytest.mark.parametrize(
    "configure", [use_other_file_formats, use_other_charsets, use_other_peer_links, use_optional_tls_and_sasl, use_a_dynamic_file]
)
def test_takeover_import_and_export_keep_every_write(make_server, configure):
    with ensembles(voters=2, **ONE_NEW_SERVER) as takeover:
        configure(takeover)
        write(takeover.old.start(), "old")
        for server in takeover.new.servers:
            server.spawn()
        # The digests are compared with the next write.
        wire.eventually(lambda: "following" in takeover.command("status")[1], 90, 0.2, takeover.new.logs)
        write(takeover.new, "proxied")
        takeover.wait_until_ready()
        switch(takeover, "--stop", takeover.kill_command())
        write(takeover.new, "new")
        assert read(takeover.new) == {"old", "proxied", "new"}

        imported = make_server({})
        sources = [",".join(map(str, directories(server))) for server in takeover.old.servers]
        # The switch may kill ZooKeeper during one of its frequent snapshots, and then only a digest could remove the doubt.
        doubts = ["--accept-doubts"] if configure is use_other_file_formats else []
        falconer("import", "--from", *sources, "--data-dir", imported.data_dir, "--voters", 2, *doubts)
        assert read(imported.start()) == {"old", "proxied"}

        export_back(takeover)
        assert read(takeover.old.start()) == {"old", "proxied", "new"}
        assert_new_servers_are_not_published(takeover)


def test_an_observer_that_follows_a_follower_is_stopped_and_is_no_voter(tmp_path):
    with ensembles(**ONE_NEW_SERVER) as takeover:
        *voters, observer = takeover.old.servers
        edit_server_lines(takeover.old, lambda number, line: line.replace(";", ":observer;") if number == 3 else line)
        # Only the follower listens on this port.
        port = servers.free_port()
        for server in takeover.old.servers:
            server.settings["observerMasterPort"] = port
        observer.settings |= {"peerType": "observer", "syncEnabled": "false"}
        spawn_old(takeover)
        wire.eventually(lambda: servers.mode(observer) == "observer", 120, 0.2, takeover.old.logs)
        start_shadows(takeover)
        write(observer, "observed")
        switch(takeover, "--stop", takeover.kill_command())
        assert read(takeover.new) == {"observed"} and observer.wait() == -signal.SIGKILL

        command = ["import", "--data-dir", tmp_path, "--voters", 2, "--from", voters[0].data_dir]
        assert b"only 1 of 2 voters" in falconer(*command, observer.data_dir, code=1).stderr
        falconer(*command, voters[1].data_dir)


@pytest.mark.parametrize(
    ("line", "refusal"),
    [
        ("oraclePath=/oracle", "oraclePath"),
        ("sslQuorum=true", "sslQuorum"),
        ("quorum.auth.serverRequireSasl=true", "quorum.auth.serverRequireSasl"),
    ],
)
def test_a_shadow_refuses_by_name(line, refusal):
    with ensembles(voters=2, old=dict([line.split("=")]), **ONE_NEW_SERVER) as takeover:
        old, shadow = takeover.old.servers[0], takeover.new.servers[0]
        old.write_config(old.settings)
        assert shadow.spawn().wait() == 2 and refusal in shadow.log() and "falconer import" in shadow.log(), shadow.log()


def test_weights_are_refused_and_the_import_needs_every_server(tmp_path):
    weights = {"group.1": "1:2:3", "weight.1": 1, "weight.2": 1, "weight.3": 5}
    with ensembles(old={**OLD, **weights}, **ONE_NEW_SERVER) as takeover:
        write(takeover.start().old, "old")
        code, out, errors = takeover.command("switch", "--stop", takeover.kill_command(), "--accept-doubts")
        assert code == 1 and "weights or groups" in errors and all(server.alive() for server in takeover.old.servers), out + errors

        for server in takeover.old.servers:
            server.kill()
        (tmp_path / "myid").write_text("1\n")
        command = ["import", takeover.old.servers[0].home / "zoo.cfg", "--data-dir", tmp_path, "--from"]
        sources = [server.data_dir for server in takeover.old.servers]
        assert b"weights or groups" in falconer(*command, *sources[:2], code=1).stderr
        falconer(*command, *sources)


def test_a_reconfiguration_under_the_shadows_prevents_the_switch():
    open_acls = {"reconfigEnabled": "true", "skipACL": "yes"}
    with ensembles(old={**OLD, **open_acls}, new={**ONE_NEW_SERVER["new"], **open_acls}, new_voters=1) as takeover:
        leader = takeover.start().old.leader()
        leaving = next(number for number, server in enumerate(takeover.old.servers, 1) if server is not leader)
        client = kazoo_client(leader)
        client.reconfig(joining=None, leaving=str(leaving), new_members=None)
        end(client)
        wire.eventually(lambda: "membership differs" in takeover.command("check")[2], 30, 0.2)


def test_an_oracle_that_the_shadows_do_not_know_loses_no_write():
    with ensembles(voters=2, **ONE_NEW_SERVER) as takeover:
        oracle = takeover.old.home / "oracle"
        oracle.write_text("0")
        for server in takeover.old.servers:
            server.settings["oraclePath"] = oracle
        write(takeover.old.start(), "old")
        config = takeover.old.servers[0].home / "zoo.cfg"
        config.write_text(config.read_text().replace("oraclePath", "#"))
        start_shadows(takeover)

        oracle.write_text("1")
        leader = takeover.old.leader()
        leader_id = takeover.old.servers.index(leader) + 1
        # Before the leader stops, a client tries to write. With no follower left, not even a shadow, the leader would commit alone.
        acknowledged = takeover.old.home / "acknowledged"
        last_write = f"{servers.BINARY} create --server {leader.hosts} {PATH}/alone && touch {acknowledged}"
        stop = f"[ $ID != {leader_id} ] || for _ in 1 2 3; do {last_write}; done; {takeover.kill_command()}"
        code, out, errors = takeover.switch("--stop", stop, timeout_s=180)
        survivor = takeover.new if code == 0 else takeover.old.start()
        assert read(survivor) >= ({"old", "alone"} if acknowledged.exists() else {"old"}), out + errors


@contextmanager
def switch_by_hand(takeover):
    """Yields the process, and a function that waits for its next prompt and returns the server to stop, or None at its end."""
    arguments = [servers.BINARY, "takeover", "switch", takeover.new.servers[0].home / "zoo.cfg"]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as command:
        prompts = (found for line in command.stdout if (found := re.search(r"NOW STOP server (\d+)", line)))
        try:
            yield command, lambda: next((takeover.old.servers[int(found[1]) - 1] for found in prompts), None)
        finally:
            command.kill()


def test_a_server_that_returns_to_the_leader_rolls_the_switch_back():
    with ensembles(**ONE_NEW_SERVER) as takeover, switch_by_hand(takeover.start()) as (command, next_to_stop):
        returning = next_to_stop()
        returning.kill()
        last_follower = next_to_stop()
        takeover.old.wait_until_serving(returning.spawn())
        last_follower.kill()
        # The switch may notice the commit of its barrier before this prompt.
        if leader := next_to_stop():
            write(leader, "late")
            returning.kill()
            leader.kill()
        assert command.wait() == 1 and "no data was lost" in command.stderr.read()
        assert "still had a quorum after the barrier" in takeover.new.logs()


@pytest.mark.parametrize("is_switch_paused", [False, True])
def test_a_server_that_returns_for_an_election_and_dies_again_rolls_the_switch_back(is_switch_paused):
    with ensembles(voters=2, **ONE_NEW_SERVER) as takeover, switch_by_hand(takeover.start()) as (command, next_to_stop):
        follower = next_to_stop()
        with held_leader(takeover.old):
            follower.kill()
            leader = next_to_stop()
        if is_switch_paused:
            command.send_signal(signal.SIGSTOP)
        wire.eventually(lambda: servers.mode(leader) != "leader")
        takeover.old.wait_until_serving(follower.spawn())
        write(takeover.old, "late")
        follower.kill()
        leader.kill()
        command.send_signal(signal.SIGCONT)

        out, errors = command.stdout.read(), command.stderr.read()
        cause = "still had a quorum after the barrier" if is_switch_paused else "ran again during the switch"
        assert command.wait() == 1 and cause in out and "no data was lost" in errors, out + errors
        assert read(takeover.old.start()) == {"late"}


@pytest.mark.needs("namespaces", "ipv6")
def test_a_name_with_an_ipv6_address_on_which_nothing_listens(tmp_path, monkeypatch):
    hosts, ipv4_hosts, wrapper = tmp_path / "hosts", tmp_path / "ipv4_hosts", tmp_path / "falconer"
    ipv4_hosts.write_text("127.0.0.1 dual localhost\n")
    hosts.write_text("::1 dual\n" + ipv4_hosts.read_text())
    inside = f"""sh -c 'mount --bind {hosts} /etc/hosts && exec "$@"' sh"""
    wrapper.write_text(f'#!/bin/sh\nexec {" ".join(unshare("--mount"))} {inside} {servers.BINARY} "$@"\n')
    wrapper.chmod(0o755)
    monkeypatch.setattr(servers, "BINARY", wrapper)
    java = [f"-Djdk.net.hosts.file={ipv4_hosts}", "-Djava.net.preferIPv4Stack=true"]
    with ensembles(voters=2, java_options=java, **ONE_NEW_SERVER) as takeover:
        edit_server_lines(takeover.old, lambda _, line: line.replace("127.0.0.1", "dual"))
        write(takeover.start().new, "proxied")
        switch(takeover, "--stop", takeover.kill_command())
        assert read(takeover.new) == {"proxied"}


@pytest.mark.parametrize("is_in_zoo_cfg", [True, False])
def test_clients_get_through_if_the_leader_serves_none(is_in_zoo_cfg):
    old = {**OLD, "leaderServes": "no"} if is_in_zoo_cfg else OLD
    # Without `held_leader`, which must ask the leader, a long tick keeps it from stepping down before the barrier.
    slow = {"tickTime": 30_000, "minSessionTimeout": 2000, "maxSessionTimeout": 20_000}
    with ensembles(voters=2, old=old | slow, java_options=["-Dzookeeper.leaderServes=no"], **ONE_NEW_SERVER) as takeover:
        spawn_old(takeover)
        start_shadows(takeover)
        write(takeover.new, "proxied")
        code, out, errors = takeover.command("switch", "--stop", takeover.kill_command(), "--accept-doubts")
        assert code == 0 and read(takeover.new) == {"proxied"}, out + errors


def test_the_proxy_moves_on_from_a_full_server_and_check_reports_a_blocked_port():
    with ensembles(voters=2, old={**OLD, "maxClientCnxns": 3}, **ONE_NEW_SERVER) as takeover:
        takeover.start()
        clients = [kazoo_client(takeover.new, timeout_s=20) for _ in range(6)]
        code, out, errors = takeover.command("check")
        assert code == 1 and "no client gets through new server 1" in out and "maxClientCnxns" in out, out + errors
        for client in clients:
            end(client)
        wire.eventually(lambda: takeover.command("check")[0] == 0, 30, 0.2)


def test_the_handshakes_of_several_shadows_do_not_disturb_each_other():
    with ensembles(voters=2) as takeover:
        takeover.start()
        for _ in range(30):
            code, out, errors = takeover.command("check")
            assert code == 0, out + errors


def test_the_proxy_uses_the_listed_client_addresses():
    with ensembles(voters=2, **ONE_NEW_SERVER) as takeover:
        edit_server_lines(takeover.old, lambda _, line: line.replace(";", ";127.0.0.2:"))
        for server in takeover.old.servers:
            server.settings["clientPortAddress"] = "127.0.0.2"
            server.spawn()
        start_shadows(takeover)
        write(takeover.new, "proxied")
        code, out, errors = takeover.command("check")
        assert code == 0, out + errors


def test_curator_survives_a_leader_failure_after_the_way_back():
    with ensembles(old={**OLD, "tickTime": 2000}, new={**NEW, "tickTime": 2000}) as takeover:
        switch(takeover.start(), "--stop", takeover.kill_command())
        write(takeover.new, "new")
        export_back(takeover)
        leader = takeover.old.start().leader()
        assert_new_servers_are_not_published(takeover)

        # The leader is listed so often that the client almost always reads the membership there.
        with curator(",".join([leader.hosts] * 30 + [takeover.old.hosts])) as session:
            before = session()
            leader.kill()
            takeover.old.leader()
            assert session() == before
