"""Runs a rendered Helm release in containers, as Helm, the StatefulSet controller and the kubelet would."""

import base64
import json
import math
import os
import re
from pathlib import Path
from typing import Any

import yaml
from containers import HOSTS, ROOT, Container, address, http_get, run

CHART = ROOT / "packaging/helm/falconer"
DOMAIN = "falconer-servers.test.svc.cluster.local"
JOB_HOST = HOSTS[-1]

Object = dict[str, Any]


def render(values: Object, *flags: object) -> dict[tuple[str, str], Object]:
    """Returns the objects by kind and name."""
    text = run("helm", "template", "falconer", CHART, "--namespace", "test", "--values", "-", *flags, stdin=json.dumps(values)).stdout
    return {(found["kind"], found["metadata"]["name"]): found for found in yaml.safe_load_all(text) if found}


class Release:
    """The pods of one release. Pod N runs on host N."""

    def __init__(self, directory: Path, secrets: dict[str, dict[str, bytes]] | None = None) -> None:
        self.directory = directory
        self.secrets = secrets or {}
        self.objects: dict[tuple[str, str], Object] = {}
        self.pods: dict[int, Container] = {}

    def apply(self, values: Object) -> None:
        """Like `helm upgrade --install --wait`."""
        old, self.objects = self.objects, render(values)
        # The chart keeps an existing secret.
        generated = self.objects["Secret", "falconer"]["data"]
        self.secrets.setdefault("falconer", {key: base64.b64decode(value) for key, value in generated.items()})
        if old:
            self.run_hook("pre-upgrade")
        spec = self.objects["StatefulSet", "falconer"]["spec"]
        ordinals = range(spec["ordinals"]["start"], spec["ordinals"]["start"] + spec["replicas"])
        for ordinal in self.pods.keys() - ordinals:
            self.delete(ordinal)
        kept = sorted(self.pods, reverse=True)
        for ordinal in ordinals:
            if ordinal not in kept:
                self.pods[ordinal] = self.start_pod(spec["template"]["spec"], ordinal)
        for ordinal in ordinals:
            self.wait_for_probes(ordinal)
        if old and old["StatefulSet", "falconer"]["spec"]["template"] != spec["template"]:
            for ordinal in kept:
                self.restart(ordinal)
        if old:
            self.run_hook("post-upgrade")

    def delete(self, ordinal: int) -> None:
        [container] = self.objects["StatefulSet", "falconer"]["spec"]["template"]["spec"]["containers"]
        self.pods[ordinal].execute(*container["lifecycle"]["preStop"]["exec"]["command"])
        self.pods.pop(ordinal).stop()

    def restart(self, ordinal: int) -> None:
        self.delete(ordinal)
        self.create(ordinal)

    def create(self, ordinal: int) -> None:
        self.pods[ordinal] = self.start_pod(self.objects["StatefulSet", "falconer"]["spec"]["template"]["spec"], ordinal)
        self.wait_for_probes(ordinal)

    def wait_for_probes(self, ordinal: int) -> None:
        [container] = self.objects["StatefulSet", "falconer"]["spec"]["template"]["spec"]["containers"]
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        for probe in ("startupProbe", "readinessProbe", "livenessProbe"):
            get = container[probe]["httpGet"]
            self.pods[ordinal].wait_until(lambda get=get: http_get(ordinal, ports[get["port"]], get["path"]))

    def run_hook(self, hook: str) -> None:
        [job] = [found for found in self.objects.values() if hook in found["metadata"].get("annotations", {}).get("helm.sh/hook", "")]
        pod = self.start_pod(job["spec"]["template"]["spec"], JOB_HOST)
        pod.wait_until(lambda: run("podman", "inspect", "--format", "{{.State.Running}}", pod.id).stdout == "false\n")
        assert pod.wait() == 0, pod.log()

    def start_pod(self, pod: Object, host: int) -> Container:
        [container] = pod["containers"]
        variables: dict[str, str] = {}

        def expand(text: str) -> str:
            return re.sub(r"\$\$|\$\((\w+)\)", lambda found: variables.get(found[1], found[0]) if found[1] else "$", text)

        fields = {"metadata.name": f"falconer-{host}", "metadata.labels['apps.kubernetes.io/pod-index']": str(host)}
        for variable in container["env"]:
            match variable:
                case {"value": value}:
                    variables[variable["name"]] = expand(value)
                case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                    variables[variable["name"]] = fields[path]
                case {"valueFrom": {"resourceFieldRef": {"resource": "requests.cpu"}}}:
                    variables[variable["name"]] = str(math.ceil(float(container["resources"]["requests"]["cpu"])))
                case _:
                    raise NotImplementedError(variable)
        context = pod["securityContext"]
        flags = [
            f"--user={context['runAsUser']}:{context['runAsGroup']}",
            *["--read-only", "--read-only-tmpfs=false", "--cap-drop=all", "--security-opt=no-new-privileges"],
            f"--entrypoint={container['command'][0]}",
            *(f"--env={name}={value}" for name, value in variables.items()),
            *(f"--add-host=falconer-{other}.{DOMAIN}:{address(other)}" for other in HOSTS[:-1]),
            *(f"--add-host={DOMAIN}:{address(other)}" for other in list(self.pods)),
            f"--add-host=kubernetes.default.svc.cluster.local:{address(254)}",
        ]
        volumes = {volume["name"]: volume for volume in pod["volumes"]}
        for mount in container["volumeMounts"]:
            source = self.directory / f"{mount['name']}-{host}"
            self.fill_volume(source, volumes.get(mount["name"], {}), context["fsGroup"])
            flags.append(f"--volume={source}:{mount['mountPath']}:{'ro' if mount.get('readOnly') else 'rw'}")
        command = [expand(word) for word in container["command"][1:] + container.get("args", [])]
        return Container(host, flags, command, container["image"])

    def fill_volume(self, path: Path, volume: Object, group: int) -> None:
        """Like every volume in Kubernetes, the directory belongs to root and to the pod's `fsGroup`."""
        (path / "lost+found").mkdir(parents=True, exist_ok=True, mode=0o700)
        os.chown(path, 0, group)
        path.chmod(0o2775)
        files, mode = {}, 0o644
        if "secret" in volume:
            secret = volume["secret"]
            assert secret["secretName"] in self.secrets or secret.get("optional"), "the pod would not start"
            files, mode = self.secrets.get(secret["secretName"], {}), secret["defaultMode"]
        elif "configMap" in volume:
            files = {name: text.encode() for name, text in self.objects["ConfigMap", volume["configMap"]["name"]]["data"].items()}
        for name, content in files.items():
            (path / name).write_bytes(content)
            (path / name).chmod(mode)
