"""The Helm chart: its objects against the Kubernetes schemas, and its pods and jobs in containers."""

import http.server
import json
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import kubernetes_validate
import pytest
from containers import HOSTS, ROOT, address, http_get, issue_certificate, run
from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss
from release import CHART, DOMAIN, Release, render

EVERYTHING = {
    "replicas": 5,
    "backup": {"enabled": True, "storageClassName": "cold", "upload": {"remote": "s3:a/b", "secretName": "s3"}},
    "enabled": True,
    "commonLabels": {"team": "a"},
    "commonAnnotations": {"owner": "a"},
    "serviceAccount": {"create": True, "annotations": {"a": "b"}},
    "networkPolicy": {"enabled": True, "clients": [{"podSelector": {"matchLabels": {"a": "b"}}}]},
    "livenessProbe": {"enabled": True, "periodSeconds": 30},
    "updateStrategy": {"type": "OnDelete"},
    "schedulerName": "mine",
    "hostAliases": [{"ip": "10.88.0.1", "hostnames": ["a"]}],
    "extraDeploy": [{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "{{ .Release.Name }}-extra"}}],
    "imagePullSecrets": [{"name": "other"}],
    "affinity": {"podAffinity": {}},
    "podSecurityContext": {"runAsUser": 2000},
    "containerSecurityContext": {"readOnlyRootFilesystem": False},
    "extraEnv": [{"name": "A", "value": "b"}],
    "extraEnvFrom": [{"configMapRef": {"name": "a"}}],
    "initContainers": [{"name": "first", "image": "a"}],
    "sidecars": [{"name": "beside", "image": "a"}],
    "image": {"pullSecrets": ["registry"]},
    "settings": {"log.format": "json", "limits.sessions_max": 5_000_000, "threads.shards": 2},
    "existingSecret": "mine",
    "tls": {"secretName": "certificate", "clientAuth": "none"},
    "persistence": {"storageClassName": "local"},
    "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
    "service": {"type": "LoadBalancer", "nodePort": 32181, "loadBalancerSourceRanges": ["10.88.0.0/24"], "annotations": {"a": "b"}},
    "seccompProfile": {"type": "Localhost", "localhostProfile": "falconer.json"},
    "antiAffinity": "preferred",
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"operator": "Exists"}],
    "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}],
    "priorityClassName": "high",
    "podAnnotations": {"a": "b"},
    "podLabels": {"a": "b"},
    "extraVolumes": [{"name": "jaas", "secret": {"secretName": "jaas"}}],
    "extraVolumeMounts": [{"name": "jaas", "mountPath": "/jaas"}],
}


@pytest.mark.parametrize("values", [{}, EVERYTHING], ids=["defaults", "everything"])
def test_lint_and_schemas(values):
    run("helm", "lint", "--strict", CHART, "--values", "-", stdin=json.dumps(values))
    for (kind, _), found in render(values).items():
        # A custom resource has no schema in Kubernetes.
        if kind != "ServiceMonitor":
            for version in ("1.28", kubernetes_validate.latest_version()):
                kubernetes_validate.validate(found, version, strict=True)


def test_selectors_match_only_their_targets():
    objects = render(EVERYTHING)

    def selected(selector, kind, labels):
        return [name for (its, name), found in objects.items() if its in kind and selector.items() <= labels(found).items()]

    selectors = [objects["Service", name]["spec"]["selector"] for name in ("falconer", "falconer-servers")]
    selectors += [objects[kind, "falconer"]["spec"]["selector"]["matchLabels"] for kind in ("StatefulSet", "PodDisruptionBudget")]
    for selector in selectors:
        assert selected(selector, ("StatefulSet", "Job", "Deployment"), lambda found: found["spec"]["template"]["metadata"]["labels"]) == [
            "falconer"
        ]
    monitor = objects["ServiceMonitor", "falconer"]["spec"]
    [service] = selected(monitor["selector"]["matchLabels"], ("Service",), lambda found: found["metadata"]["labels"])
    assert monitor["endpoints"][0]["port"] in [port["name"] for port in objects["Service", service]["spec"]["ports"]]


@pytest.mark.parametrize(
    "values, message",
    [
        ({"replicas": 0}, "replicas"),
        ({"replica": 3}, "replica"),
        ({"settings": {"client.port": 1}}, "client.port cannot be changed"),
        ({"backup": {"enabled": True}}, "needs tls.secretName"),
    ],
)
def test_invalid_values(values, message):
    with pytest.raises(AssertionError, match=f"(?s)Error: .*{message}"):
        render(values)


def test_the_disruption_budget_keeps_the_quorum():
    budgets = [render({"replicas": replicas})["PodDisruptionBudget", "falconer"]["spec"]["maxUnavailable"] for replicas in (1, 2, 3, 5)]
    assert budgets == [1, 0, 1, 1]


def test_the_server_plans_its_own_threads():
    [container] = render({})["StatefulSet", "falconer"]["spec"]["template"]["spec"]["containers"]
    assert container["args"] == ["-Dthreads.cpus=$(CPUS)"]


def test_values_as_other_charts_name_them():
    values = {"replicaCount": 1, "global": {"imageRegistry": "example.com"}, "image": {"digest": "sha256:1"}}
    off = {name: {"enabled": False} for name in ("persistence", "podSecurityContext", "livenessProbe")}
    objects = render(values | off)
    spec = objects["StatefulSet", "falconer"]["spec"]
    pod = spec["template"]["spec"]
    assert spec["replicas"] == objects["ConfigMap", "falconer"]["data"]["falconer.toml"].count("ensemble.servers") == 1
    assert pod["containers"][0]["image"] == "example.com/falconer:zookeeper@sha256:1"
    assert {"name": "data", "emptyDir": {}} in pod["volumes"] and "volumeClaimTemplates" not in spec
    assert pod["securityContext"] is None and pod["containers"][0]["livenessProbe"] is None
    assert all(found["metadata"]["annotations"]["a"] == "b" for found in render({"commonAnnotations": {"a": "b"}}).values())


def test_as_a_conditional_dependency(tmp_path):
    shutil.copytree(CHART, tmp_path / "charts/falconer")
    dependency = {"name": "falconer", "version": "*", "alias": "zookeeper", "condition": "zookeeper.enabled"}
    (tmp_path / "Chart.yaml").write_text(json.dumps({"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [dependency]}))
    for enabled in (True, False):
        assert ("StatefulSet" in run("helm", "template", "shop", tmp_path, "--set", f"zookeeper.enabled={enabled}").stdout) == enabled


def test_with_the_values_of_the_previous_release(tmp_path):
    """This is what `helm upgrade --reuse-values` renders."""
    shutil.copytree(CHART, tmp_path / "chart")
    shutil.copy(ROOT / "packaging/tests/values-0.2.0.yaml", tmp_path / "chart/values.yaml")
    text = run("helm", "template", "falconer", tmp_path / "chart").stdout
    assert "volumeClaimTemplates" in text and "terminationGracePeriodSeconds: 70" in text


def test_the_first_sync_of_argo_cd(tmp_path):
    release, values = Release(tmp_path), {"replicas": 1}
    release.objects = render(values)
    release.run_hook("pre-upgrade")
    release.apply(values)
    assert voters(release.pods[1]) == [1]


def test_a_pod_outlasts_its_deletion_while_the_quorum_needs_it(tmp_path):
    release = Release(tmp_path)
    release.apply({"stopTimeoutSeconds": 150})
    release.delete(3)
    needed = release.pods[2]
    needed.wait_until(lambda: needed.execute("falconer", "sync", "/", check=False).returncode == 0)
    with ThreadPoolExecutor() as pool:
        deletion = pool.submit(release.delete, 2)
        needed.wait_until(lambda: "these voters are not ready: 3" in needed.log())
        release.pods[1].execute("falconer", "create", "/a", "b")
        assert not deletion.done()
        release.create(3)
        deletion.result(timeout=60)
    assert release.pods[3].execute("falconer", "get", "/a").stdout == "b"


def discovery(version, *kinds):
    resources = [{"name": f"{kind.lower()}s", "kind": kind, "namespaced": True, "verbs": ["get"]} for kind in kinds]
    return {"kind": "APIResourceList", "groupVersion": version, "resources": resources}


class ApiServer(http.server.BaseHTTPRequestHandler):
    """The part of the Kubernetes API that Helm needs to look up the chart's secret."""

    SECRET = {"peer-secret": "cGVlcg==", "super-password": "c3VwZXI="}
    GROUPS = [{"name": name, "versions": [{"groupVersion": f"{name}/v1", "version": "v1"}]} for name in ("apps", "policy")]
    PAGES = {
        "/version": {"major": "1", "minor": "31", "gitVersion": "v1.31.0"},
        "/api": {"kind": "APIVersions", "versions": ["v1"]},
        "/apis": {"kind": "APIGroupList", "groups": GROUPS},
        "/api/v1": discovery("v1", "Secret", "ConfigMap", "Service"),
        "/apis/apps/v1": discovery("apps/v1", "StatefulSet"),
        "/apis/policy/v1": discovery("policy/v1", "PodDisruptionBudget"),
        "/api/v1/namespaces/test/secrets/falconer": {"apiVersion": "v1", "kind": "Secret", "data": SECRET},
    }

    def do_GET(self):
        page = self.PAGES.get(self.path.split("?")[0])
        self.send_response(200 if page else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(page or {}).encode())


def test_the_secret_is_generated_once():
    first, second = (render({})["Secret", "falconer"]["data"] for _ in range(2))
    assert len({*first.values(), *second.values()}) == 4
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), ApiServer) as api:
        threading.Thread(target=api.serve_forever, daemon=True).start()
        try:
            cluster = [f"--kube-apiserver=http://127.0.0.1:{api.server_port}", "--kubeconfig=/dev/null"]
            found = render({}, *cluster, "--dry-run=server", "--disable-openapi-validation", "--is-upgrade")
        finally:
            api.shutdown()
    assert found["Secret", "falconer"]["data"] == ApiServer.SECRET


class Writer(threading.Thread):
    """Creates nodes in one session until it is stopped."""

    def __init__(self):
        super().__init__(daemon=True)
        hosts = ",".join(f"{address(host)}:2181" for host in HOSTS[:-1])
        self.client = KazooClient(hosts, timeout=30, connection_retry={"max_tries": -1, "max_delay": 0.5})
        self.client.start(timeout=60)
        self.ephemeral = self.client.create("/writer-", ephemeral=True, sequence=True)
        self.acknowledged = []
        self.stopped = threading.Event()
        self.start()

    def run(self):
        while not self.stopped.wait(0.02):
            try:
                self.acknowledged.append(self.client.create("/node-", sequence=True))
            except ConnectionLoss:
                pass

    def wait_for_progress(self):
        target, deadline = len(self.acknowledged) + 10, time.monotonic() + 60
        while len(self.acknowledged) < target:
            assert self.is_alive() and time.monotonic() < deadline
            time.sleep(0.05)


def voters(pod):
    rows = [json.loads(line) for line in pod.execute("falconer", "members", "--json").stdout.splitlines()]
    return [row["id"] for row in rows if row["role"] == "voter"]


def test_scale_under_load(tmp_path):
    release = Release(tmp_path)
    release.apply({"replicas": 1})
    first = release.pods[1]
    assert "1 shard, not pinned" in first.log() and "znode_count" in http_get(1, 7000, "/metrics")
    writers = [Writer() for _ in range(3)]
    # The last two steps remove a majority, and then reuse the volumes of removed servers.
    for replicas in (3, 5, 3, 1, 3):
        release.apply({"replicas": replicas})
        assert voters(first) == list(range(1, replicas + 1))
        for writer in writers:
            writer.wait_for_progress()
    assert release.pods[1] is first, "scaling restarted a pod"

    release.apply({"replicas": 3, "settings": {"log.level": "debug"}})
    assert release.pods[1] is not first
    for writer in writers:
        writer.wait_for_progress()
        writer.stopped.set()
        writer.join()
    expected = {path for writer in writers for path in [writer.ephemeral, *writer.acknowledged]}
    for pod in release.pods.values():
        pod.execute("falconer", "sync", "/")
        assert expected <= {f"/{name}" for name in pod.execute("falconer", "ls", "/").stdout.split()}
    print(f"{len(expected)} acknowledged nodes")
    for writer in writers:
        writer.client.stop()


def test_move_to_tls_and_scale(tmp_path):
    issue_certificate(tmp_path / "issued", f"*.{DOMAIN}")
    release = Release(
        tmp_path, {"certificate": {name: (tmp_path / "issued" / name).read_bytes() for name in ("ca.crt", "tls.crt", "tls.key")}}
    )
    release.apply({"replicas": 1})
    release.pods[1].execute("falconer", "create", "/a", "b")
    release.apply({"replicas": 1, "tls": {"secretName": "certificate", "allowPlaintext": True}})
    plaintext = ["env", "-i", "falconer", "get", "/a", "--timeout", "3"]
    assert release.pods[1].execute(*plaintext).stdout == "b"
    release.apply({"replicas": 3, "tls": {"secretName": "certificate"}})
    assert voters(release.pods[3]) == [1, 2, 3]
    assert release.pods[3].execute("falconer", "get", "/a").stdout == "b"
    assert release.pods[1].execute(*plaintext, check=False).returncode != 0


def test_the_backup_follows_the_servers(tmp_path):
    issue_certificate(tmp_path / "issued", f"*.{DOMAIN}")
    release = Release(
        tmp_path, {"certificate": {name: (tmp_path / "issued" / name).read_bytes() for name in ("ca.crt", "tls.crt", "tls.key")}}
    )
    release.apply({"replicas": 1, "tls": {"secretName": "certificate"}, "backup": {"enabled": True}})
    backup = release.start_pod(release.objects["Deployment", "falconer-backup"]["spec"]["template"]["spec"], HOSTS[-1])
    backup.wait_until(lambda: "following from" in backup.log())
    release.pods[1].execute("falconer", "create", "/saved")
    backup.wait_until(lambda: "/saved" in backup.execute("falconer", "history", "--from", "/backup/data", check=False).stdout)
    assert "falconer_backup_lag_seconds" in http_get(HOSTS[-1], 7001, "/metrics")
