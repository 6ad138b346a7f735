"""Runs containers with Podman, each in a network namespace on one bridge."""

import subprocess
import time
import urllib.request
from collections.abc import Callable, Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
IMAGE = "falconer:zookeeper"
HOSTS = range(1, 7)
# Limits that any host allows.
LIMITS = ["--ulimit", "nofile=10000:10000", "--ulimit", "nproc=1000:1000", "--cgroups", "disabled"]


def run(*command: object, check: bool = True, stdin: str = "") -> subprocess.CompletedProcess[str]:
    done = subprocess.run([str(word) for word in command], input=stdin, capture_output=True, text=True, timeout=180)
    assert not check or done.returncode == 0, f"{command} exited with {done.returncode}\n{done.stdout}{done.stderr}"
    return done


def address(host: int) -> str:
    return f"10.88.0.{host}"


def create_network() -> None:
    interfaces = run("ip", "-oneline", "link").stdout.splitlines()
    assert not any("link/ether" in line for line in interfaces), "these tests need their own network namespace; run packaging/try-images"
    run("ip", "link", "set", "lo", "up")
    run("ip", "link", "add", "hosts", "up", "type", "bridge")
    run("ip", "address", "add", f"{address(254)}/24", "dev", "hosts")
    for host in HOSTS:
        run("ip", "netns", "add", f"host{host}")
        run("ip", "link", "add", f"veth{host}", "up", "master", "hosts", "type", "veth", "peer", "name", "eth0", "netns", f"host{host}")
        run("ip", "-n", f"host{host}", "address", "add", f"{address(host)}/24", "dev", "eth0")
        run("ip", "-n", f"host{host}", "link", "set", "eth0", "up")
        run("ip", "-n", f"host{host}", "link", "set", "lo", "up")


def http_get(host: int, port: int, path: str) -> str | None:
    """Returns the body of a successful response."""
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{address(host)}:{port}{path}", timeout=5) as body:
            return str(body.read().decode())
    except OSError:
        return None


def issue_certificate(directory: Path, *names: str) -> None:
    """Writes ca.crt, and tls.crt and tls.key for the given DNS names."""
    directory.mkdir()
    request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc"]
    run(*request, "-subj", "/CN=CA", "-keyout", directory / "ca.key", "-out", directory / "ca.crt")
    extensions = ["-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=" + ",".join(f"DNS:{name}" for name in names)]
    signer = ["-CA", directory / "ca.crt", "-CAkey", directory / "ca.key"]
    run(*request, *signer, *extensions, "-subj", "/CN=server", "-keyout", directory / "tls.key", "-out", directory / "tls.crt")


class Container:
    """A container that runs in the background."""

    def __init__(self, host: int, flags: Sequence[object] = (), command: Sequence[str] = (), image: str = IMAGE) -> None:
        self.host = host
        network = ["--network", f"ns:/run/netns/host{host}", "--http-proxy=false"]
        self.id = run("podman", "run", "--detach", "--pull", "never", *LIMITS, *network, *flags, image, *command).stdout.strip()

    def execute(self, *command: str, check: bool = True, stdin: str = "") -> subprocess.CompletedProcess[str]:
        return run("podman", "exec", "--interactive", self.id, *command, check=check, stdin=stdin)

    def log(self) -> str:
        done = run("podman", "logs", self.id)
        return done.stdout + done.stderr

    def wait_until(self, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + 90
        while not condition():
            assert time.monotonic() < deadline, f"timed out on host {self.host}:\n{self.log()}"
            time.sleep(0.3)

    def wait_until_serving(self) -> Container:
        self.wait_until(lambda: "serving clients on" in self.log())
        return self

    def wait(self) -> int:
        """Returns the exit code."""
        return int(run("podman", "wait", self.id).stdout)

    def stop(self) -> None:
        run("podman", "stop", "--time", "10", self.id)
        assert self.wait() == 0, self.log()
