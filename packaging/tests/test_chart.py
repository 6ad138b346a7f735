"""The objects that the Helm chart renders. The tests in `cluster` run them."""

import base64
import json
import shutil
import tomllib

import kubernetes_validate
import pytest
import yaml
from containers import ROOT, run

CHART = ROOT / "packaging/helm/falconer"


def render(values):
    """Returns the objects by kind and name."""
    text = run("helm", "template", "falconer", CHART, "--namespace", "test", "--values", "-", stdin=json.dumps(values)).stdout
    return {(found["kind"], found["metadata"]["name"]): found for found in yaml.safe_load_all(text) if found}


EVERYTHING = {
    "replicas": 5,
    "backup": {"enabled": True, "storageClassName": "cold", "upload": {"remote": "s3:a/b", "secretName": "s3"}},
    "enabled": True,
    "scaling": {"podAnnotations": {"a": "b"}},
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
    "settings": {"log.format": "json", "limits.sessions_max": 5_000_000, "threads.shards": 2, "tls.password": "a"},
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
        ({"tls": {"secretName": "a"}, "backup": {"enabled": True, "upload": {"remote": ":sftp,host=a,pass=b:c"}}}, "contains a credential"),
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


def test_every_installation_generates_its_own_secrets():
    first, second = (render({})["Secret", "falconer"]["data"] for _ in range(2))
    assert len({*first.values(), *second.values()}) == 4


def test_passwords_are_only_in_a_secret():
    with_files = ["tls.password", "tls.trust_password", "links.password", "links.trust_password"]
    passwords = {key: f'planted-{number}"$' for number, key in enumerate([*with_files, "sasl.super_password"])}
    objects = render(EVERYTHING | {"settings": passwords | {"links.password_file": "/mine"}})
    files = {name: base64.b64decode(text).decode() for name, text in objects.pop(("Secret", "falconer-passwords"))["data"].items()}
    assert "planted" not in json.dumps(list(objects.values()))

    assert tomllib.loads(files.pop("settings.toml")) == {"sasl": {"super_password": passwords["sasl.super_password"]}}
    assert files == {key: passwords[key] for key in with_files}
    settings = tomllib.loads(objects["ConfigMap", "falconer"]["data"]["falconer.toml"])
    assert settings["tls"]["trust_password_file"] == "/run/falconer/passwords/tls.trust_password"
    assert settings["links"]["password_file"] == "/mine"
    assert ("Secret", "falconer-passwords") not in render({})


def test_no_default_limits_the_size_of_a_backup():
    objects = render({"tls": {"secretName": "a"}, "backup": {"enabled": True, "upload": {"remote": "a"}}})
    pod = objects["Deployment", "falconer-backup"]["spec"]["template"]["spec"]
    assert [container["resources"] for container in pod["containers"]] == [{}, {}]


def test_the_resources_of_every_container_can_be_set():
    own = {"resources": {"requests": {"cpu": "2", "memory": "1Gi"}, "limits": {"memory": "1Gi"}}}
    objects = render(own | {"scaling": own, "tls": {"secretName": "a"}, "backup": own | {"enabled": True, "upload": own | {"remote": "a"}}})
    pods = [found["spec"]["template"]["spec"] for (kind, _), found in objects.items() if kind in ("StatefulSet", "Deployment", "Job")]
    assert [container["resources"] for pod in pods for container in pod["containers"]] == [own["resources"]] * 5
