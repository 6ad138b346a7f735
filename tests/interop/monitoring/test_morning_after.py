"""What an incident leaves behind: the log of slow requests and snapshots, and the metrics that tell causes and applications apart."""

import re

import pytest
import servers
import wire
from admin_client import request, wait_until_ready, with_admin_port
from command_line import connected
from on_call import Site, delayed_log
from slow_links import slow_down_fsync
from test_tls import tls_settings
from wire import eventually

pytestmark = pytest.mark.falconer_only("about Falconer's log and metrics")


def logged(server, message):
    """Returns the fields of each line with this message."""
    lines = [line for line in server.log().splitlines() if message in line]
    return [dict(re.findall(r'(\w+)="?([^ "]*)', line)) for line in lines]


def metrics(server):
    lines = request(server, "GET", "/metrics").body.decode().splitlines()
    return {name: float(value) for name, _, value in (line.rpartition(" ") for line in lines if not line.startswith("#"))}


def test_a_slow_disk_shows_in_the_log_and_the_stages(make_server):
    server = make_server(with_admin_port(snapCount=4))
    slow_down_fsync(server, 120)
    wait_until_ready(server.start())
    with connected(server.hosts) as flood, connected(server.hosts) as other:
        other.add_auth("digest", "ann:password")
        results = [flood.create_async(f"/flood{number}") for number in range(1000)]
        other.create("/other", b"private data")
        for result in results:
            result.get()
        eventually(lambda: other.set("/other", b"") and logged(server, "wrote a snapshot"))
        eventually(lambda: other.set("/other", b"") and any(line.get("path") == "/other" for line in logged(server, "slow request")))

    lines = logged(server, "slow request")
    line = next(line for line in lines if line.get("path") == "/other")
    assert len(lines) < 10 and not re.search("private data|ann:password", server.log())
    assert (line["identity"], line["address"]) == ("digest:ann", "127.0.0.1")
    assert int(line["total_ms"]) >= int(line["log_ms"]) >= 120
    assert int(logged(server, "wrote a snapshot")[0]["duration_ms"]) >= 120

    found = metrics(server)
    parts = [found[f'falconer_write_queue_seconds_sum{{part="{part}"}}'] for part in ("admission", "leader", "log_wait")]
    assert sum(parts) == pytest.approx(found['falconer_write_stage_seconds_sum{stage="queue"}'], rel=0.01)
    assert parts[2] > 0 and found["falconer_snapshot_bytes_total"] > 0


@pytest.mark.time_limit(120)
def test_a_follower_blames_its_own_slow_disk():
    with Site() as site:
        for server in site.servers:
            server.prefix = ["env", "FALCONER_RUNTIME=epoll"]
        [follower] = site.start().pick("follower")
        with connected(follower.hosts) as client, delayed_log([follower], "200ms"):
            eventually(lambda: client.set("/", b"") and logged(follower, "slow log writes"))
            before = metrics(follower)

            def grown(name):
                return metrics(follower)[name] - before[name]

            for _ in range(20):
                client.set("/", b"")
            assert grown('falconer_write_stage_seconds_count{stage="queue"}') == 20
            # Writes wait only early in each log write. Later ones commit ahead of the log.
            eventually(lambda: client.set("/", b"") and grown('falconer_write_queue_seconds_sum{part="log_wait"}') > 0.04)


def test_a_threshold_of_zero_logs_nothing(make_server):
    server = make_server(with_admin_port(**{"log.slow_request_ms": 0}))
    slow_down_fsync(server, 60)
    wait_until_ready(server.start())
    with connected(server.hosts) as client:
        client.create("/a")
    eventually(lambda: b"/a" in request(server, "GET", "/api/top").body)
    assert not logged(server, "slow request")


def test_a_long_list_is_logged_as_a_read_that_did_not_queue(make_server):
    server = make_server({**servers.QUICK, "log.slow_request_ms": 1}).start()
    session = wire.open_session(server.port)
    session.create("/wide")
    for start in range(0, 100_000, 10_000):
        session.multi(*((wire.CREATE, wire.create_record(f"/wide/{number}")) for number in range(start, start + 10_000)))
    with connected(server.hosts) as reader:

        def logged_lists():
            # A session's first line may be about its creation. The new child keeps the list from being cached.
            session.create("/wide/new-", flags=wire.SEQUENTIAL)
            reader.get_children("/wide")
            return [line for line in logged(server, "slow request") if line["operation"] == "get_children"]

        line = eventually(logged_lists, every_s=0.5)[0]
    assert line["path"] == "/wide" and int(line["bytes"]) > 800_000
    assert int(line["queue_ms"]) == 0 < int(line["send_ms"])


def test_a_secured_server_names_only_the_listed_paths(make_server):
    settings = tls_settings(enforce__auth__enabled="true", enforce__auth__schemes="x509", metrics__paths="/apps/shop")
    server = wait_until_ready(make_server(with_admin_port(settings)).start())
    session = wire.open_session(wire.SecurePort(settings["secureClientPort"]))

    def names_in_use():
        for path in ("/apps/shop/cart", "/secret-name"):
            session.exists(path)
        found = [re.fullmatch(r'read_per_namespace_count\{key="(.*)"\}', name) for name, count in metrics(server).items() if count]
        return {match[1] for match in found if match}

    eventually(lambda: names_in_use() == {"apps/shop", "other"})
    assert b"secret-name" not in request(server, "GET", "/metrics").body
