"""Evaluates the alert rules with the labels that each documented deployment gives its targets."""

import json
import re
import subprocess

import pytest
import servers
import yaml
from prometheus import RULES

pytestmark = [
    pytest.mark.slow,
    pytest.mark.falconer_only("the rules use Falconer's own metrics"),
    pytest.mark.needs("prometheus", "helm"),
]

# Values for 20 minutes, of which the first five are normal.
ALWAYS, ENDS, FAILS = "1x40", "1x10 stale", "1x10 0x30"


def label_name(name):
    return re.sub(r"\W", "_", name)


def manual():
    return {"server": {"job": "falconer"}, "backup": {"job": "falconer-backup"}}


def chart(release="falconer", namespace="a", **values):
    """The Prometheus Operator names a job after its Service, and adds the Service's `targetLabels`."""
    values |= {"serviceMonitor": {"enabled": True}, "backup": {"enabled": True}, "tls": {"secretName": "tls"}}
    command = [servers.ROOT / "target/helm/bin/helm", "template", release, servers.ROOT / "packaging/helm/falconer"]
    text = subprocess.check_output([*command, "--namespace", namespace, "--values", "-"], input=json.dumps(values), text=True)
    objects = [found for found in yaml.safe_load_all(text) if found]

    targets = {}
    for monitor in (found["spec"] for found in objects if found["kind"] == "ServiceMonitor"):
        services = (found for found in objects if found["kind"] == "Service")
        [service] = (found for found in services if monitor["selector"]["matchLabels"].items() <= found["metadata"]["labels"].items())
        assert monitor["endpoints"][0]["port"] in [port["name"] for port in service["spec"]["ports"]]
        name, labels = service["metadata"]["name"], service["metadata"]["labels"]
        copied = {label_name(label): labels[label] for label in monitor["targetLabels"]}
        targets[labels["app.kubernetes.io/component"]] = {"job": name, "service": name, "namespace": namespace} | copied
    return targets


def manifest(namespace="a"):
    """The usual job for annotated pods copies their labels."""
    objects = yaml.safe_load_all((servers.ROOT / "packaging/kubernetes/falconer.yaml").read_text())
    [pod] = (found["spec"]["template"]["metadata"] for found in objects if found["kind"] == "StatefulSet")
    assert pod["annotations"]["prometheus.io/scrape"] == "true"
    copied = {label_name(label): value for label, value in pod["labels"].items()}
    return {"server": {"job": "kubernetes-pods", "namespace": namespace} | copied}


def series(metric, labels, values, **more):
    pairs = ",".join(f"{name}={json.dumps(value)}" for name, value in (labels | more).items())
    return {"series": f"{metric}{{{pairs}}}", "values": values}


def ensemble(deployment, up=(ALWAYS,) * 3, leaders=(0,)):
    found = []
    for number, values in enumerate(up):
        labels = deployment["server"] | {"instance": f"server{number}"}
        scraped = ALWAYS if values == ALWAYS else ENDS
        metrics = ["falconer_serving", "quorum_size", *["leader_uptime"] * (number in leaders)]
        found += [series("up", labels, values), *(series(metric, labels, scraped) for metric in metrics)]
    return found


def expect(tmp_path, inputs, *alerts, by=()):
    """`alerts` are the labels of all that fire after 15 minutes."""
    query = f'group by ({",".join(["alertname", *by])}) (ALERTS{{alertstate="firing"}})'
    samples = [{"labels": series("", labels, "")["series"], "value": 1} for labels in alerts]
    test = {"interval": "30s", "input_series": inputs, "promql_expr_test": [{"expr": query, "eval_time": "15m", "exp_samples": samples}]}
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "30s", "tests": [test]}))
    subprocess.run(["promtool", "test", "rules", tmp_path / "test.yml"], check=True)


def named(*names):
    return [{"alertname": f"Falconer{name}"} for name in names]


def test_only_up_is_selected_by_its_job():
    assert set(re.findall(r"(\w+)\{[^}]*job=", RULES.read_text())) == {"up"}


@pytest.mark.parametrize("deploy", [manual, chart, manifest])
def test_the_rules_see_the_servers_and_no_others(deploy, tmp_path):
    own = deploy()
    zookeeper = {"job": "zookeeper", "instance": "old"}
    others = [series(name, zookeeper, FAILS if name == "up" else ALWAYS) for name in ("up", "quorum_size", "digest_mismatches_count")]
    expect(tmp_path, ensemble(own) + others)
    expect(tmp_path, ensemble(own, up=(ALWAYS, ALWAYS, FAILS)), *named("Down"))
    expect(tmp_path, ensemble(own, up=(FAILS,) * 3), *named("Down", "Outage"))
    expect(tmp_path, ensemble(own, leaders=()), *named("NoLeader"))
    expect(tmp_path, ensemble(own, leaders=(0, 1)), *named("SplitBrain"))
    problem = series("falconer_problems", own["server"], ALWAYS, instance="server0", state="warning")
    expect(tmp_path, [*ensemble(own), problem], *named("Degraded"))


@pytest.mark.parametrize(
    "deploy",
    [
        lambda: (chart("one"), chart("two", fullnameOverride="zk")),
        lambda: (chart(), chart(namespace="b")),
        lambda: (manifest(), manifest("b")),
        lambda: (manual(), chart()),
    ],
    ids=["releases", "namespaces", "manifests", "mixed"],
)
def test_two_ensembles_are_judged_separately(deploy, tmp_path):
    healthy, other = deploy()
    by = ("job", "namespace")
    its = {name: other["server"][name] for name in by}
    expect(tmp_path, ensemble(healthy) + ensemble(other))
    expect(tmp_path, ensemble(healthy) + ensemble(other, up=(ENDS,) * 3), its | named("Outage")[0], by=by)
    expect(tmp_path, ensemble(healthy) + ensemble(other, leaders=()), its | named("NoLeader")[0], by=by)


@pytest.mark.parametrize("deploy", [manual, chart, lambda: chart("other")], ids=["manual", "chart", "named"])
def test_a_failing_backup_alerts(deploy, tmp_path):
    own = deploy()

    def with_backup(up, lag):
        labels = own["backup"] | {"instance": "backup"}
        return [*ensemble(own), series("up", labels, up), series("falconer_backup_lag_seconds", labels, lag)]

    expect(tmp_path, with_backup(ALWAYS, ALWAYS))
    expect(tmp_path, with_backup(FAILS, ENDS), *named("BackupDown"))
    expect(tmp_path, with_backup("1 0 0 0 " * 10, "900 stale _ _ " * 10), *named("BackupLags"))
    if deploy is not manual:
        expect(tmp_path, with_backup(ENDS, ENDS), *named("BackupDown"))


@pytest.mark.parametrize("deploy", [manual, chart, manifest])
def test_a_leak_alerts_while_the_process_is_far_from_its_limit(deploy, tmp_path):
    own = deploy()
    gauges = {"falconer_client_memory_percent": "10x20 80x20", "falconer_memory_bytes": "50x40", "falconer_memory_limit_bytes": "100x40"}
    leaking = [series(metric, own["server"], values, instance="server0") for metric, values in gauges.items()]
    expect(tmp_path, ensemble(own) + leaking, *named("MemoryLow"))


@pytest.mark.parametrize(
    "gauges",
    [
        {"falconer_disk_free_bytes": "1.5e9x40", "falconer_disk_size_bytes": "2e9x40"},
        {"falconer_certificate_days_left": "0x40", "falconer_certificate_overdue": "0x40"},
        {"falconer_behind_txns": "20000x40", "proposal_count": "0+6e6x40"},
        {"falconer_start_time_seconds": "1x10 2x4 3x4 4x20"},
        {"falconer_client_memory_percent": "79x40"},
        {"falconer_client_memory_percent": "10x28 100 100 10x10"},
    ],
    ids=["small volume", "certificate for a day", "lag of 100 ms", "three rolling restarts", "many watches", "burst of reads"],
)
def test_an_ordinary_deployment_is_quiet(gauges, tmp_path):
    labels = manual()["server"] | {"instance": "server0"}
    expect(tmp_path, ensemble(manual()) + [series(metric, labels, values) for metric, values in gauges.items()])
