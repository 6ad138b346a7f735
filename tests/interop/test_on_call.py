"""What `status`, `top`, `sessions`, `history` and the log tell an on-call engineer."""

import itertools
import json
import re
import time
import urllib.request

import pytest
import servers
import wire
from on_call import Site, frozen
from sessions import end, kazoo_client
from slow_links import Proxy, Speed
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


class RoundRobin(Proxy):
    def __init__(self, ports):
        self.ports = itertools.cycle(ports)
        super().__init__(0, Speed())

    def connect(self, near):
        self.target = next(self.ports)
        super().connect(near)


def test_a_load_balancer_does_not_change_the_verdict(site):
    balancer = RoundRobin([server.port for server in site.servers])
    site.callback(balancer.close)
    for _ in range(12):
        assert ["status" in server for server in site.status(f"127.0.0.1:{balancer.port}")["servers"]] == [True] * 3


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

    line = rf"session expired.* session={silent.hello.session:#x} address=127.0.0.1"
    eventually(lambda: all(re.search(line, server.log()) for server in (follower, *site.pick("leader"))))
    assert site.logs().count("session expired") == 2
    eventually(lambda: [change.get("cause") for change in records(site, "history", "/lock")] == [None, "closed", None, "expired"])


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
    assert '"error" : null' in get(server, "/commands/ruok")
    assert {
        f"ClickHouseAsyncMetrics_KeeperIsLeader {leads}",
        f"ClickHouseAsyncMetrics_KeeperSyncedFollowers {2 * leads}",
        "ClickHouseAsyncMetrics_KeeperIsExceedingMemorySoftLimitHit 0",
        "ClickHouseProfileEvents_KeeperCommitsFailed 0",
        "ClickHouseProfileEvents_KeeperSnapshotCreationsFailed 0",
    } <= set(get(server, "/metrics").splitlines())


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
