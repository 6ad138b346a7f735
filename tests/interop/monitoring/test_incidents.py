"""Runs the incidents of incidents.py on real servers, with a real Prometheus and our alert rules. kazoo decides whether clients can work.

The rules' `for` durations are divided by INCIDENT_SPEEDUP, and added back to compute when an alert would fire. Set it to 1 for real time.
"""

import json
import os
import re
import subprocess
import time
from datetime import datetime

import host_disk
import pytest
from incidents import INCIDENTS, NETWORK_INCIDENTS, repeating
from kazoo.client import KazooClient
from kazoo.exceptions import KazooException
from kazoo.handlers.threading import KazooTimeoutError
from namespaces import isolated
from on_call import Site, restart
from prometheus import RULES, Prometheus
from wire import eventually

pytestmark = [
    pytest.mark.slow,
    pytest.mark.time_limit(1200),
    pytest.mark.falconer_only("the rules use Falconer's own metrics"),
    pytest.mark.needs("prometheus"),
]

SPEEDUP = int(os.environ.get("INCIDENT_SPEEDUP", "15"))
# The manual's scrape interval plus its evaluation interval.
PROMETHEUS_DELAY_S = 30
PAGE_WITHIN_S = 120


def monitor(site, speedup):
    """Starts a Prometheus, and waits until it finds nothing wrong."""

    def shortened(match):
        return f"for: {int(match[1]) * {'s': 1000, 'm': 60_000}[match[2]] // speedup}ms"

    assert not host_disk.is_nearly_full(), "this machine's disk would fire an alert"
    rules = site.home / "rules.yml"
    rules.write_text(re.sub(r"for: (\d+)([sm])", shortened, RULES.read_text()))
    prometheus = Prometheus(site.home, site.admin_ports, rules, "2s")
    site.callback(prometheus.end)
    prometheus.await_answer()
    eventually(lambda: prometheus.values("sum(falconer_serving)") == [len(site.servers)] and is_calm(prometheus), 60, 1)
    return prometheus


def is_calm(prometheus):
    return not prometheus.values('ALERTS{severity="critical"} or falconer_problems > 0 or up == 0')


def firing(prometheus, pattern):
    rules = [rule for group in prometheus.get("rules")["groups"] for rule in group["rules"]]
    return next((rule for rule in rules if rule["state"] == "firing" and re.fullmatch(f"Falconer({pattern})", rule["name"])), None)


def client_works(site):
    """Whether a new client can connect, set a watch and write."""
    client = KazooClient(site.ensemble.hosts, timeout=6, **site.tls_options)
    try:
        client.start(timeout=8)
        client.exists_async("/lock", watch=lambda _event: None).get(timeout=8)
        client.create_async("/lock", bytes(2000), ephemeral=True, sequence=True).get(timeout=8)
    except (KazooException, KazooTimeoutError):
        return False
    finally:
        client.stop()
        client.close()
    return True


@pytest.mark.parametrize("name", INCIDENTS, ids=lambda name: name.replace(" ", "_"))
def test_an_incident_alerts_is_explained_and_ends_with_its_remedy(name):
    check(INCIDENTS[name])


@pytest.mark.parametrize("name", NETWORK_INCIDENTS, ids=lambda name: name.replace(" ", "_"))
@isolated
def test_a_network_incident(name):
    check(NETWORK_INCIDENTS[name])


def check(incident):
    with Site(incident.count) as site:
        site.callback(lambda: print(site.status()["findings"], site.logs()))
        incident.prepare(site)
        prometheus = monitor(site.start(), SPEEDUP)
        assert client_works(site)

        def alert_while_clients_try():
            client_works(site)
            return firing(prometheus, incident.alert)

        with incident.fault(site):
            began = time.time()
            rule = eventually(alert_while_clients_try, 60 + 600 / SPEEDUP, 2)
            if incident.works:
                eventually(lambda: client_works(site), 60, 1)
                assert " is ready." in site.falconer("status", "--ready", "--timeout=3s").stdout
            else:
                print(f"{rule['name']} was firing after {time.time() - began:.0f} s")
                assert not client_works(site)
                pending_after_s = datetime.fromisoformat(rule["alerts"][0]["activeAt"]).timestamp() - began
                assert rule["labels"]["severity"] == "critical"
                assert pending_after_s + rule["duration"] * SPEEDUP + PROMETHEUS_DELAY_S <= PAGE_WITHIN_S
            eventually(lambda: re.search(incident.status, str(site.status()["findings"])), 30, 1)
            if any(server.alive() for server in site.servers):
                eventually(lambda: "health check failed" in site.logs(), 30, 1)
            if rule["duration"] * SPEEDUP >= PAGE_WITHIN_S:
                replay(site, prometheus, rule)

        site.await_health()
        assert client_works(site)
        eventually(lambda: is_calm(prometheus), 60, 1)
        assert re.search(incident.log, site.logs())


def replay(site, prometheus, rule):
    """Repeats the gauges that were recorded since the alert's condition began, and expects the rule to fire with its real duration."""
    began = datetime.fromisoformat(rule["alerts"][0]["activeAt"]).timestamp()
    gauges = '{__name__=~"up|falconer_(serving|problems|certificate_.*)"}'
    recorded = prometheus.get("query_range", query=gauges, start=began, end=time.time(), step="2s")["result"]
    inputs = [{"series": selector(series), "values": " ".join([value for _, value in series["values"]] * 30)} for series in recorded]
    silence = f'absent(ALERTS{{alertname="{rule["name"]}",alertstate="firing"}})'
    assert_empty(site, inputs, silence, f"{round(rule['duration'] * SPEEDUP)}s")


def assert_empty(site, inputs, query, after):
    """Runs our rules on series with a sample every 30 s, and then the query."""
    test = {"interval": "30s", "input_series": inputs, "promql_expr_test": [{"expr": query, "eval_time": after, "exp_samples": []}]}
    (site.home / "replay.yml").write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "30s", "tests": [test]}))
    subprocess.run(["promtool", "test", "rules", site.home / "replay.yml"], check=True)


def selector(series):
    return "{" + ",".join(f"{name}={json.dumps(value)}" for name, value in series["metric"].items()) + "}"


@pytest.mark.parametrize("days", [1, 7])
def test_a_new_short_lived_certificate_is_no_incident(days):
    with Site(1) as site:
        site.use_tls()
        site.issue(leaf=days)
        prometheus = monitor(site.start(), speedup=600)
        assert prometheus.values("falconer_certificate_days_left") == [days - 1]
        assert not prometheus.values('ALERTS{alertname="FalconerCertificateEnds"}')
        assert client_works(site)


def test_the_crash_loop_of_a_standalone_server_alerts():
    """No peer sees it restart, so `falconer status` has no finding."""
    with Site(1) as site:
        prometheus = monitor(site.start(), speedup=1)
        [server] = site.servers

        def crash():
            server.kill()
            server.start()

        with repeating(crash, 5):
            eventually(lambda: firing(prometheus, "CrashLoop"), 90, 1)
        assert client_works(site)


def test_rolling_restarts_are_no_crash_loop():
    with Site() as site:
        site.start()
        for server in site.servers * 4:
            restart(server)
            site.await_health()
        assert not re.search("leader has failed|has restarted", site.logs())
        assert not any(seen["status"]["leader_failures"] for seen in site.status()["servers"])


def test_routine_work_and_an_idle_hour_fire_no_alert():
    with Site() as site:
        site.configure({"snapCount": 10})
        prometheus = monitor(site.start(), speedup=1)
        for server in site.servers:
            assert client_works(site)
            restart(server)
            site.await_health()
        eventually(lambda: client_works(site) and list(site.home.glob("*/data/snapshot.*")), 60, 0.2)
        assert site.falconer("backup", site.home / "backup").returncode == 0

        # Long enough for a page that the work has started.
        time.sleep(70)
        assert prometheus.values('count_over_time(ALERTS{alertstate="firing"}[1h])') == []

        recorded = prometheus.get("query", query='{job="falconer",__name__!~"ALERTS.*"}[30s]')["result"]
        assert_empty(site, [continued(series) for series in recorded], "count_over_time(ALERTS[1h])", "1h")


def continued(series):
    """Continues 30 recorded seconds for an hour. Sizes stay as they are, and other values keep their slope."""
    first, last = float(series["values"][0][1]), float(series["values"][-1][1])
    step = 0 if series["metric"]["__name__"].endswith("_bytes") else last - first
    return {"series": selector(series), "values": f"{last:f}{step:+f}x120"}
