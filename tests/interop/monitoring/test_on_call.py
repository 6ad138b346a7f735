"""What `status`, `top`, `sessions`, `history` and the log tell an on-call engineer."""

import contextlib
import json
import re
import socket
import subprocess
import time
import urllib.request

import pytest
import servers
import wire
from on_call import Site, frozen, injected, killed
from sessions import end, kazoo_client
from wire import eventually

pytestmark = pytest.mark.falconer_only("these are Falconer's own tools")


@pytest.fixture(scope="module")
def site():
    with Site() as site:
        site.use_tls()
        site.issue(intermediate=100)
        site.configure({"keeper.enabled": "true"})
        yield site.start()


def get(server, path):
    with urllib.request.urlopen(f"http://127.0.0.1:{server.settings['admin.serverPort']}{path}", timeout=10) as response:
        return response.read().decode()


def records(site, *words):
    return [json.loads(line) for line in site.falconer(*words, "--json").stdout.splitlines()]


def haproxy(site, balance):
    """Returns the address of a load balancer without health checks."""
    port = servers.free_port()
    lines = ["global", "maxconn 200", "listen clients", f"bind 127.0.0.1:{port}", f"balance {balance}"]
    lines += [f"timeout {kind} 1m" for kind in ("connect", "client", "server")]
    lines += [f"server s{server.port} {server.hosts}" for server in site.servers]
    (site.home / "haproxy.cfg").write_text("\n".join(lines) + "\n")
    balancer = site.enter_context(subprocess.Popen(["/usr/sbin/haproxy", "-f", site.home / "haproxy.cfg"]))
    site.callback(balancer.kill)
    eventually(lambda: site.falconer("status", "--ready", hosts=f"127.0.0.1:{port}").returncode == 0)
    return f"127.0.0.1:{port}"


@pytest.mark.slow
@pytest.mark.time_limit(300)
@pytest.mark.parametrize(("fault", "running"), [(contextlib.nullcontext, 3), (killed, 2), (frozen, 2)])
def test_a_load_balancer_does_not_change_the_verdict(fault, running):
    with Site() as site:
        hosts = haproxy(site.start(), "roundrobin")
        leader = site.servers.index(site.ensemble.leader()) + 1
        with fault(site.pick("follower")):
            for _ in range(12):
                assert sum("status" in server for server in site.status(hosts)["servers"]) == running
            for _ in range(6):
                answer = site.falconer("status", f"--can-stop={leader}", "--timeout=3s", hosts=hosts).stdout
                assert ("form a quorum" if running == 3 else "voters are not ready") in answer


@pytest.mark.slow
def test_top_counts_no_server_twice_behind_a_load_balancer(site):
    hosts = haproxy(site, "random")
    for _ in range(12):
        counted = [thread["server"] for thread in json.loads(site.falconer("top", "--json", hosts=hosts).stdout)["threads"]]
        assert counted and len(counted) == len(set(counted))


def test_the_stop_check_says_that_it_could_not_connect(site):
    done = site.falconer("status", "--can-stop", "1", hosts=f"127.0.0.1:{servers.free_port()}")
    assert done.returncode == 1 and "connection refused" in done.stdout and "leader" not in done.stdout


def test_an_expiry_is_logged_and_told_apart_from_a_close(site):
    [follower] = site.pick("follower")
    closing = kazoo_client(follower)
    closing.create("/lock", ephemeral=True)
    end(closing)
    silent = wire.open_session(follower.port, timeout_ms=3000)
    silent.create("/lock", flags=1)
    silent.close()

    fields = f"session={silent.hello.session:#x} address=127.0.0.1"
    eventually(lambda: re.search(f"session expired.* {fields}", site.logs()) and f"lost its session {fields}" in follower.log())
    assert site.logs().count("session expired") == site.logs().count("lost its session") == 1
    eventually(lambda: [change.get("cause") for change in records(site, "history", "/lock")] == [None, "closed", None, "expired"])


@pytest.mark.slow
@pytest.mark.parametrize("is_local", ["true", "false"])
def test_an_expiry_names_the_address_of_a_client_that_never_wrote(is_local):
    with Site() as site:
        site.configure({"localSessionsEnabled": is_local})
        [server] = site.start().pick("follower")
        end(kazoo_client(server))
        silent = wire.open_session(server.port, timeout_ms=2000)
        silent.close()

        session = f"session={silent.hello.session:#x}"
        eventually(lambda: f"lost its session {session} address=127.0.0.1" in server.log())
        assert re.search(f"session expired.* {session}", site.logs())
        assert ("local session expired" in server.log()) == (is_local == "true")
        assert server.log().count("lost its session") == 1


def test_sessions_shows_tls_and_identity(site):
    clients = [kazoo_client(site.servers[1], **site.tls_options), kazoo_client(site.servers[2])]
    clients[0].add_auth("digest", "ann:secret")
    listed = {session["id"]: (session["tls"], session["identity"]) for session in records(site, "sessions")}
    assert [listed[hex(client.client_id[0])] for client in clients] == [(True, "digest:ann"), (False, None)]
    for client in clients:
        end(client)


def test_a_session_of_the_admin_port_is_not_a_plain_text_client(site):
    with urllib.request.urlopen(f"http://127.0.0.1:{site.admin_ports[0]}/api/feed?path=/", timeout=10):
        assert [session["tls"] for session in records(site, "sessions") if session["state"] == "connected"] == [None]


def test_top_finds_the_table_that_multis_write_to(site):
    table = "/app/clickhouse/tables/01/hits"
    client = kazoo_client(site.servers[0])
    client.ensure_path(table)
    for number in range(60):
        multi = client.transaction()
        multi.create(f"{table}/block{number}")
        multi.commit()
    end(client)
    eventually(lambda: table in [entry["name"] for entry in records(site, "top")[0]["prefixes"]], every_s=0.5)


@pytest.mark.parametrize(("role", "leads"), [("leader", 1), ("follower", 0)])
def test_checks_made_for_zookeeper_and_keeper_find_their_text(site, role, leads):
    [server] = site.pick(role)
    assert f'"server_state" : "{role}"' in get(server, "/commands/stat")
    # collectd reads no further.
    assert ("zk_synced_followers\t2" in servers.four_letters(server.port, b"mntr")[:4096]) == bool(leads)
    assert '"error" : null' in get(server, "/commands/ruok")
    assert {
        f"ClickHouseAsyncMetrics_KeeperIsLeader {leads}",
        f"ClickHouseAsyncMetrics_KeeperSyncedFollowers {2 * leads}",
        "ClickHouseAsyncMetrics_KeeperIsExceedingMemorySoftLimitHit 0",
        "ClickHouseProfileEvents_KeeperCommitsFailed 0",
        "ClickHouseProfileEvents_KeeperSnapshotCreationsFailed 0",
    } <= set(get(server, "/metrics").splitlines())


# What Zabbix's template "Zookeeper by HTTP" reads from every server, and from a leader.
ZABBIX_FIELDS = """approximate_data_size avg_election_time avg_fsynctime avg_latency avg_snapshottime bytes_received_count cnt_election_time
cnt_fsynctime cnt_snapshottime commit_count connection_drop_count connection_rejected connection_revalidate_count diff_count
ephemerals_count global_sessions local_sessions looking_count max_file_descriptor_count max_latency min_latency num_alive_connections
open_file_descriptor_count outstanding_requests packets_received packets_sent revalidate_count server_state snap_count uptime version
watch_count znode_count"""
ZABBIX_LEADER_FIELDS = "learners pending_syncs quorum_size synced_followers synced_non_voting_followers synced_observers"


def test_zabbix_finds_its_fields_in_every_role(site):
    def monitor(server):
        return json.loads(get(server, "/commands/monitor"))

    with Site(1) as alone:
        [standalone] = alone.start().servers
        for server in (standalone, *site.servers):
            assert set(ZABBIX_FIELDS.split()) - set(monitor(server)) == set()

        first = wire.open_session(standalone.port)
        wire.open_session(standalone.port, session=first.hello.session, password=first.hello.password)
        assert monitor(standalone)["connection_revalidate_count"] == 1

    leader = monitor(site.ensemble.leader())
    assert set(ZABBIX_LEADER_FIELDS.split()) <= set(leader) and leader["diff_count"] >= 2


def test_the_certificate_metric_follows_the_issuer_that_expires_first(site):
    eventually(lambda: "\nfalconer_certificate_days_left 99\n" in get(site.servers[0], "/metrics"))


@pytest.mark.slow
@pytest.mark.parametrize("names_all", [True, False])
def test_a_frozen_member_costs_one_timeout(names_all):
    with Site() as site:
        site.ensemble.list_client_ports()
        hosts = site.start().ensemble.leader().hosts
        with frozen(site.pick("follower")):
            began = time.monotonic()
            done = site.falconer("status", "--timeout=10s", hosts=None if names_all else hosts)
            assert time.monotonic() - began < 15 and done.stdout.startswith("2 of 3")


@pytest.mark.parametrize("words", [["status"], ["status", "--ready"], ["status", "--can-stop=1"], ["members"]], ids=" ".join)
def test_a_busy_server_is_not_reported_as_down(site, words):
    # Only the admin thread asks for the free space, once for each status.
    with injected(site.servers, "fstatfs", "delay_enter=500ms"):
        eventually(lambda: "timed out" in site.falconer("status", "--timeout=450ms").stdout)
        text = site.falconer(*words).stdout
    assert text and not re.search("timed out|responding|cannot be stopped|Cannot tell|skew", text), text


def test_the_status_names_the_io_backend(site):
    assert re.search(", using (io_uring|epoll)", site.falconer("status", "--timeout=3s").stdout)


def test_dump_lists_the_connections_of_every_server(site):
    for server in site.servers:
        with contextlib.closing(wire.open_session(server.port)) as client:
            assert f"sessionId: {client.hello.session:#x}\n" in servers.four_letters(server.port, b"dump")


@pytest.mark.parametrize("path, code", [("/commands/ruok", 200), ("/commands/stat_reset", 200), ("/readyz", 200), ("/nowhere", 405)])
def test_options_as_haproxy_sends_it_runs_no_command(site, path, code):
    def received():
        return json.loads(get(server, "/commands/monitor"))["packets_received"]

    server = site.servers[0]
    wire.open_session(server.port).close()
    before = received()
    with socket.create_connection(("127.0.0.1", server.settings["admin.serverPort"]), timeout=10) as connection:
        connection.sendall(f"OPTIONS {path} HTTP/1.0\r\n\r\n".encode())
        response = connection.makefile().read()
    assert response.startswith(f"HTTP/1.0 {code}") and "access-control" not in response.lower()
    assert received() >= before > 0
