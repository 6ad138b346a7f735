"""A namespace with the policies that clusters commonly have, and the release `falconer` in it."""

import json
import os
import re
import shutil
import subprocess
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
CHART = "packaging/helm/falconer"
ONE_NODE = "image.repository=localhost/falconer,image.pullPolicy=Never,antiAffinity=none,resources.requests.cpu=100m"
VOLUMES = 10


def wait_until(condition, seconds=300):
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(3)
    return result


def examples(heading):
    """Returns the indented examples of a section of the manual's page."""
    page = (ROOT / "docs/operating/kubernetes.md").read_text().replace("registry.example.com", "localhost")
    section = re.split(f"# {heading}(?=\n)", page)[1].split("\n#")[0]
    return re.findall(r"\n\n((?: {4}.*\n)+)", section)


def printed_command(output):
    """Returns the last command of kubectl that a message recommends."""
    return re.findall(r"`(kubectl [^`]+)`", output)[-1]


class Namespace:
    def __init__(self, name, directory):
        self.name = name
        self.directory = directory
        (directory / "packaging").symlink_to(ROOT / "packaging")
        self.environment = os.environ | {"KUBECONFIG": shutil.copy(os.environ["KUBECONFIG"], directory)}

        self.run(f"""
            kubectl create namespace {name}
            kubectl label namespace {name} pod-security.kubernetes.io/enforce=restricted
            kubectl config set-context --current --namespace {name}
            kubectl create quota usual --hard requests.cpu=100,requests.memory=100Gi,limits.memory=100Gi
        """)
        self.run("kubectl create -f -", stdin="\n".join(json.dumps(self.new_volume(number)) for number in range(VOLUMES)))

    def new_volume(self, number):
        name = f"{self.name}-{number}"
        (self.directory / name / "lost+found").mkdir(parents=True)
        any_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        spec = {
            "storageClassName": "local",
            "capacity": {"storage": "20Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(self.directory / name)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [any_node]}},
        }
        return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}

    def delete(self):
        # The garbage collector would give each server the whole time of its stop hook.
        self.run(f"""
            kubectl delete statefulset --all --cascade=orphan
            kubectl delete deployment,job,pods --all --now --wait=false
            kubectl delete namespace {self.name} --wait=false
            kubectl delete persistentvolumes --all --wait=false
        """)

    def attempt(self, script, stdin=""):
        shell = ["bash", "-e", "-o", "pipefail", "-c", script]
        return subprocess.run(shell, input=stdin, capture_output=True, text=True, cwd=self.directory, env=self.environment, timeout=600)

    def run(self, script, stdin="", fails=False):
        """Runs a shell script, and returns all its output. A test that fails shows both."""
        print(time.strftime("%T $"), script.strip(), flush=True)
        done = self.attempt(script, stdin)
        print(done.stderr + done.stdout, flush=True)
        assert (done.returncode != 0) == fails
        return done.stderr + done.stdout

    def get(self, what):
        return json.loads(self.attempt(f"kubectl get {what} -o json").stdout)

    def restrict_helm(self):
        """Lets Helm access only the kinds of objects that the chart creates."""
        kinds = "configmaps,secrets,services,statefulsets,jobs,poddisruptionbudgets"
        self.run(f"kubectl create role helm --verb '*' --resource {kinds}; kubectl create rolebinding helm --role helm --user helm")
        self.environment["HELM_KUBEASUSER"] = "helm"

    def install(self, flags="", chart=CHART, fails=False):
        return self.run(f"helm install falconer {chart} --set {ONE_NODE} {flags}", fails=fails)

    def upgrade(self, flags="", fails=False):
        return self.run(f"helm upgrade falconer {CHART} --reuse-values {flags}", fails=fails)

    def uninstall(self):
        self.run("helm uninstall falconer")
        wait_until(lambda: not self.pods())

    def pods(self):
        """Returns the servers' pods by id."""
        label = "apps.kubernetes.io/pod-index"
        return {int(pod["metadata"]["labels"][label]): pod for pod in self.get(f"pods -l {label}")["items"]}

    def containers(self):
        """Returns the ids of the servers' running containers, which change with every restart."""
        return {
            server: status["containerID"]
            for server, pod in self.pods().items()
            for status in pod["status"].get("containerStatuses", [])
            if "running" in status["state"] and "deletionTimestamp" not in pod["metadata"]
        }

    def ready_count(self):
        return self.get("statefulset falconer")["status"].get("readyReplicas", 0)

    def voters(self):
        config = self.attempt("kubectl exec falconer-1 -- falconer config").stdout
        return [int(server) for server in re.findall(r"server\.(\d+)=.*:participant", config)]

    def wait_for_ensemble(self, count):
        """Waits until exactly that many pods are up to date, ready and voters."""

        def is_rolled_out():
            found = self.get("statefulset falconer")
            status = found["status"]
            is_current = status.get("observedGeneration") == found["metadata"]["generation"]
            return is_current and all(status.get(field) == count for field in ("replicas", "updatedReplicas", "availableReplicas"))

        wait_until(is_rolled_out)
        wait_until(lambda: self.voters() == list(range(1, count + 1)))

    def lose_volumes(self, *servers):
        claims = " ".join(f"data-falconer-{server}" for server in servers)
        pods = " ".join(f"falconer-{server}" for server in servers)

        def pod_ids():
            return set(self.run(f"kubectl get pod --ignore-not-found --no-headers -o custom-columns=:metadata.uid {pods}").split())

        # kubectl itself would wait forever for a pod that was missing and is then created.
        old = pod_ids()
        self.run(f"kubectl delete pvc --wait=false {claims}; kubectl delete pod --ignore-not-found --now --wait=false {pods}")
        wait_until(lambda: not old & pod_ids())

    def take_down(self, server):
        """Keeps a pod from starting, and returns a function that ends this."""
        volume = self.directory / self.get(f"pvc data-falconer-{server}")["spec"]["volumeName"]
        hidden = volume.rename(volume.with_suffix(".hidden"))
        self.run(f"kubectl delete pod falconer-{server}")
        return lambda: hidden.rename(volume)

    def create_certificate(self):
        """Creates the Secret `certificate`, and returns the options with which kazoo uses it."""
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc"
        self.run(f"""
            {request} -subj /CN=CA -keyout ca.key -out ca.crt
            {request} -subj /CN=server -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE \
                -addext 'subjectAltName=DNS:*.falconer-servers.{self.name}.svc.cluster.local'
            kubectl create secret generic certificate --from-file ca.crt --from-file tls.crt --from-file tls.key
        """)
        files = {"ca": "ca.crt", "certfile": "tls.crt", "keyfile": "tls.key"}
        return {"use_ssl": True} | {option: str(self.directory / name) for option, name in files.items()}
