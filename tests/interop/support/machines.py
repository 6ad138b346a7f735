"""Clean Debian machines for tests: containers that boot systemd, on a private network with no route to anywhere else.

Needs root and `.ci/install machines`, which builds the image. The machines know each other by name, and root can log in between them
with ssh. Each has an empty ext4 directory mounted at /var/lib/falconer, as a freshly formatted disk would be.
"""

import contextlib
import os
import re
import signal
import subprocess
import tempfile
from pathlib import Path

from servers import ROOT
from wire import eventually

IMAGE = ROOT / "target" / "machines" / "debian"
ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin", "HOME": "/root", "LANG": "C.UTF-8", "DEBIAN_FRONTEND": "noninteractive"}
# The server logs these if its package or its unit denies it something.
PACKAGING_WARNING = re.compile(
    r"cannot (write|save|lock|notify|set|start|create|keep|prefer)|Read-only file|Permission denied|not permitted|on epoll|plain threads"
)


def host(*command):
    subprocess.run([str(word) for word in command], check=True)


class Machine:
    """A booted container. `root` is its file system as the host sees it."""

    def __init__(self, root, supervisor):
        self.root = root
        self.supervisor = supervisor

    def command(self, script, directory="/root"):
        """The command line that runs a shell script on this machine, as root."""
        children = Path(f"/proc/{self.supervisor.pid}/task/{self.supervisor.pid}/children")
        init = children.read_text().split()[0]
        return ["nsenter", "--target", init, "--all", "env", "--chdir", directory, "bash", "-ec", script]

    def run(self, script, directory="/root"):
        """Returns the exit code, and the standard output and error together."""
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        done = subprocess.run(self.command(script, directory), env=ENVIRONMENT, text=True, timeout=300, **streams)
        return done.returncode, done.stdout

    def has_booted(self):
        assert self.supervisor.poll() is None, (self.root.parent / "console").read_text()
        with contextlib.suppress(IndexError):
            return self.run("systemctl is-system-running")[1].strip() in ("running", "degraded")
        return False

    def power_off(self):
        self.supervisor.send_signal(signal.SIGTERM)
        self.supervisor.wait(timeout=120)


def mount(cleanup, place, *options):
    place.mkdir(parents=True, exist_ok=True)
    host("mount", *options, place)
    cleanup.callback(host, "umount", place)


def network_namespace(cleanup, name):
    name = f"falconer-{os.getpid()}-{name}"
    host("ip", "netns", "add", name)
    cleanup.callback(host, "ip", "netns", "delete", name)
    return name


def plug_in(cleanup, switch, name, address):
    """Creates a machine's network namespace, and connects it to the bridge in the namespace `switch`."""
    namespace = network_namespace(cleanup, name)
    host("ip", "-n", switch, "link", "add", "name", name, "type", "veth", "peer", "name", "eth0", "netns", namespace)
    host("ip", "-n", switch, "link", "set", "dev", name, "master", "lan", "up")
    host("ip", "-n", namespace, "address", "add", f"{address}/24", "dev", "eth0")
    host("ip", "-n", namespace, "link", "set", "eth0", "up")
    host("ip", "-n", namespace, "link", "set", "lo", "up")
    return namespace


def remove_cgroup(group):
    for directory, _, _ in os.walk(group, topdown=False):
        os.rmdir(directory)


def own_cgroups(cleanup, name):
    """Creates a child of this process's cgroup in each hierarchy that systemd manages, so that the machines do not share one."""
    current = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    hierarchies = {"systemd": "name=systemd", "unified": ""} if "name=systemd" in current else {"": ""}
    groups = []
    for directory, key in hierarchies.items():
        group = Path(f"/sys/fs/cgroup/{directory}{current[key]}") / f"falconer-{os.getpid()}-{name}"
        group.mkdir()
        cleanup.callback(remove_cgroup, group)
        groups.append(group)
    return groups


def prepare_root(cleanup, directory, name, addresses):
    for layer in ("upper", "work", "data/lost+found"):
        (directory / layer).mkdir(parents=True)
    root = directory / "root"
    mount(cleanup, root, "-t", "overlay", "overlay", "-o", f"lowerdir={IMAGE},upperdir={directory}/upper,workdir={directory}/work")
    (root / "etc/hostname").write_text(f"{name}\n")
    (root / "etc/hosts").write_text("127.0.0.1 localhost\n" + "".join(f"{address} {other}\n" for other, address in addresses.items()))
    (root / "etc/resolv.conf").write_text("")
    keys = directory.parent / "key"
    host("install", "-D", "-m", "600", keys, root / "root/.ssh/id_ed25519")
    host("install", "-m", "600", keys.with_suffix(".pub"), root / "root/.ssh/authorized_keys")
    (root / "root/.ssh/known_hosts").write_text("* " + (root / "etc/ssh/ssh_host_ed25519_key.pub").read_text())
    return root


def boot(cleanup, directory, name, namespace):
    enter_cgroups = "".join(f"echo $$ > {group}/cgroup.procs; " for group in own_cgroups(cleanup, name))
    options = [f"--directory={directory}/root", f"--machine=falconer-{os.getpid()}-{name}", f"--hostname={name}"]
    options += [f"--network-namespace-path=/run/netns/{namespace}", f"--bind={directory}/data:/var/lib/falconer"]
    options += ["--register=no", "--keep-unit", "--link-journal=no", "--resolv-conf=off", "--console=read-only", "--boot"]
    with (directory / "console").open("w") as console:
        command = ["sh", "-ec", f'{enter_cgroups}exec systemd-nspawn "$@"', "sh", *options]
        machine = Machine(directory / "root", subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=console, stderr=console))
    cleanup.callback(machine.power_off)
    return machine


@contextlib.contextmanager
def machines(names):
    """Boots one machine for each name, and yields them by name."""
    addresses = {name: f"192.0.2.{number}" for number, name in enumerate(names, start=1)}
    with contextlib.ExitStack() as cleanup:
        work = Path(cleanup.enter_context(tempfile.TemporaryDirectory(dir=IMAGE.parent)))
        # A file system of their own, because the host's may be an overlay, or so full that the servers warn about it.
        host("truncate", "--size", "40G", work / "disk")
        host("mkfs.ext4", "-q", "-J", "size=16", "-E", "lazy_itable_init=1", work / "disk")
        disk = work / "mounted"
        mount(cleanup, disk, "-o", "loop,noinit_itable", work / "disk")
        host("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", disk / "key")

        switch = network_namespace(cleanup, "switch")
        host("ip", "-n", switch, "link", "add", "lan", "up", "type", "bridge")
        booted = {}
        for name in names:
            prepare_root(cleanup, disk / name, name, addresses)
            booted[name] = boot(cleanup, disk / name, name, plug_in(cleanup, switch, name, addresses[name]))
        for machine in booted.values():
            eventually(machine.has_booted, within_s=180, every_s=0.5)
        yield booted
