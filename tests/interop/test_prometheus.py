"""A real Prometheus scrapes three servers: it takes every line, has an answer to every question of the dashboard in docs/monitoring, and
finds the alert rules there sound and quiet.
"""

import json
import re
import subprocess
import time
import urllib.request
from pathlib import Path

import pytest
import servers
import wire
from prometheus import MONITORING, Prometheus

pytestmark = [
    pytest.mark.slow,
    pytest.mark.falconer_only("the dashboard asks for Falconer's own metrics"),
    pytest.mark.needs("prometheus"),
]

# For rates; some scrapes long.
SPAN = "5s"


@pytest.fixture
def monitored():
    """Three servers, and a Prometheus that has seen all of them for a while."""
    ensemble = servers.Ensemble(3, {"tickTime": 500, "4lw.commands.whitelist": "*"})
    ports = [servers.free_port() for _ in ensemble.servers]
    for server, port in zip(ensemble.servers, ports):
        server.settings |= {"admin.enableServer": "false", "metricsProvider.httpPort": port}
    prometheus = Prometheus(ensemble.home, ports)
    try:
        ensemble.start()
        prometheus.await_answer()
        yield ensemble, prometheus
    finally:
        prometheus.end()
        ensemble.remove()


def questions():
    """All queries of the dashboard, with what Grafana puts in place of its variables."""
    panels = json.loads((MONITORING / "falconer.json").read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", [])]
    return [query.replace("$job", "falconer").replace("$__rate_interval", SPAN) for query in queries]


@pytest.mark.time_limit(90)
def test_prometheus_answers_the_dashboard(monitored):
    ensemble, prometheus = monitored
    clients = [wire.open_session(server.port) for server in ensemble.servers]
    clients[0].create("/app")
    unanswered = questions()
    assert len(unanswered) > 10
    deadline = time.monotonic() + 30
    while unanswered:
        assert time.monotonic() < deadline, unanswered
        for client in clients:
            client.set_data("/app", b"new")
            client.get_data("/app")
        time.sleep(0.05)
        unanswered = [query for query in unanswered if not prometheus.values(query)]
    # A single scrape may time out on a busy machine.
    while (scraped := [(one["health"], one["lastError"]) for one in prometheus.get("targets")["activeTargets"]]) != [("up", "")] * 3:
        assert time.monotonic() < deadline + 20, scraped
        time.sleep(0.2)


@pytest.mark.time_limit(60)
def test_alert_rules_are_sound_and_quiet(monitored):
    _, prometheus = monitored
    names = re.findall(r"- alert: (\w+)", (MONITORING / "alerts.yml").read_text())
    deadline = time.monotonic() + 30
    rules = []
    while not rules or any(rule["health"] == "unknown" for rule in rules):
        assert time.monotonic() < deadline, rules
        time.sleep(0.2)
        rules = [rule for group in prometheus.get("rules")["groups"] for rule in group["rules"]]
    assert [(rule["name"], rule["health"]) for rule in rules] == [(name, "ok") for name in names]
    assert [rule["name"] for rule in rules if rule["state"] == "firing"] == []


def test_the_threshold_of_a_latency_alert_is_the_bound_of_a_bucket(make_server):
    """Prometheus interpolates within a bucket, so any other threshold would fire for faster requests too."""
    port = servers.free_port()
    wire.open_session(make_server({"metricsProvider.httpPort": port}).start().port).create("/app")
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as response:
        metrics = response.read().decode()

    rules = re.findall(r"histogram_quantile.*rate\((\w+).* > ([\d.]+)$", (MONITORING / "alerts.yml").read_text(), re.MULTILINE)
    assert rules
    for name, threshold in rules:
        assert float(threshold) in {float(bound) for bound in re.findall(rf'{name}{{.*le="(.*?)"', metrics)}, name


def test_every_alert_rings_when_its_time_has_come():
    names = re.findall(r"- alert: (\w+)", (MONITORING / "alerts.yml").read_text())
    trouble = Path(__file__).with_name("alerts_fire.yml")
    assert sorted(re.findall(r'alertname="(\w+)"', trouble.read_text())) == sorted(names)
    done = subprocess.run(["promtool", "test", "rules", trouble], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
