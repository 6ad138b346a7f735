"""A pytest plugin for what a test needs from its machine. A test that did not run must not pass.

A test declares its prerequisites with the marker `needs`, and a fixture with `require`. If one is missing the test fails, unless
FALCONER_WAIVE names it: `FALCONER_WAIVE=root,kerberos`. The test is then skipped, and the summary lists the waiver. Any other skip is a
failure, except when ZooKeeper is the server under test.
"""

import functools
import importlib.util
import os
import re
import shutil
import socket
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import cgroups
import kdc
import pytest
import servers
import stepwise

TARGET = servers.ROOT / "target"
OBJECT_STORE_TOOLS = os.environ.get("OBJECT_STORE_TOOLS", str(TARGET / "object-store/bin"))
SOLR = Path(os.environ.get("SOLR_DIR", TARGET / "solr/libexec/apache-solr"))
PULSAR = TARGET / "pulsar/jars"
HBASE = TARGET / "hbase/jars"
RELEASES = sorted(path.name for path in (servers.ROOT / "tests/releases").iterdir() if path.is_dir())
# Begins the reason of a permitted skip. The reason is all that the process which prints the summary learns from a worker.
WAIVED = "waived: "


class Prerequisite(NamedTuple):
    is_met: Callable[[], object]
    remedy: str


def release_binary(version: str) -> str:
    """The server of an earlier release: from FALCONER_RELEASES, as `0.2.0=PATH 0.3.0=PATH`, or where `.ci/long upgrade` builds it."""
    given = dict(entry.split("=", 1) for entry in os.environ.get("FALCONER_RELEASES", "").split())
    return given.get(version, str(TARGET / version / "build/release/falconer"))


def release(version: str) -> Prerequisite:
    return Prerequisite(Path(release_binary(version)).exists, f"run .ci/long upgrade, or set FALCONER_RELEASES={version}=PATH")


def programs(*names: str, package: str, path: str | None = None) -> Prerequisite:
    return Prerequisite(lambda: all(shutil.which(name, path=path) for name in names), f"run .ci/install {package}")


def succeeds(*command: str) -> bool:
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


def kernel_version() -> list[int]:
    return [int(number) for number in re.findall(r"\d+", os.uname().release)[:2]]


def locked_memory_limit(limit_bytes: int) -> list[str]:
    """Returns a command prefix. Root is exempt from the limit unless it gives up the capability."""
    unprivileged = ["setpriv", "--bounding-set=-ipc_lock"] if os.geteuid() == 0 else []
    return [*unprivileged, "prlimit", f"--memlock={limit_bytes}"]


def locks_rings() -> bool:
    """Whether an io_uring counts as locked memory. Many kernels charge it only to the cgroup."""
    create_ring = "import ctypes; exit(ctypes.CDLL(None).syscall(425, 8, ctypes.create_string_buffer(120)) < 0)"
    command = [sys.executable, "-c", create_ring]
    return succeeds(*command) and not succeeds(*locked_memory_limit(0), *command)


PREREQUISITES = {
    # Root in an unprivileged container cannot mount.
    "root": Prerequisite(lambda: os.geteuid() == 0 and succeeds("unshare", "--mount", "true"), "run as root, with the privilege to mount"),
    "namespaces": Prerequisite(lambda: succeeds("unshare", "--map-root-user", "--mount", "--net", "true"), "allow user namespaces"),
    "memory-cgroup": Prerequisite(cgroups.can_limit_memory, "run as root, with a writable cgroup that has the memory controller"),
    "io-cgroup": Prerequisite(cgroups.can_limit_writes, "run as root, with a writable cgroup that has the io or blkio controller"),
    "cgroup-v2": Prerequisite(lambda: not cgroups.is_v1(), "boot with systemd.unified_cgroup_hierarchy=1"),
    "linux-6.15": Prerequisite(lambda: kernel_version() >= [6, 15], "use Linux 6.15 or newer"),
    "locked-rings": Prerequisite(locks_rings, "use a kernel that counts io_uring as locked memory, such as Linux 6.18"),
    "ipv6": Prerequisite(has_ipv6, "give the loopback interface the address ::1"),
    "jdk": programs("java", "javac", package="jdk"),
    "java-client": Prerequisite((TARGET.parent / "clients/java/target/dependency").exists, "run .ci/install java-client"),
    "debian-python": programs("/usr/bin/python3", package="debian-python"),
    "junit": Prerequisite(Path("/usr/share/java/junit-jupiter-engine.jar").exists, "run .ci/install junit"),
    "zookeeper": Prerequisite(
        lambda: servers.CLASSPATH and shutil.which("java"),
        "run .ci/install jdk zookeeper, and set ZOOKEEPER_CLASSPATH=$PWD/target/zookeeper/jars",
    ),
    "old-zookeepers": Prerequisite(lambda: any(TARGET.glob("zookeeper/*/jars")), "run .ci/install old-zookeepers"),
    "c-client": Prerequisite(lambda: (TARGET / "c-client/cli").exists() and stepwise.CClient.library(), "run .ci/install c-client"),
    "kerberos": Prerequisite(lambda: not kdc.missing() and importlib.util.find_spec("kerberos"), "run .ci/install kerberos"),
    "prometheus": programs("prometheus", "promtool", package="prometheus"),
    "helm": programs("helm", package="helm", path=str(TARGET / "helm/bin")),
    "chromium": programs("chromium", "chromedriver", package="chromium"),
    "btrfs": programs("mkfs.btrfs", package="btrfs"),
    "rclone": programs("rclone", package="rclone", path=OBJECT_STORE_TOOLS),
    "debian-rclone": programs("/usr/bin/rclone", package="rclone"),
    "minio": programs("minio", package="minio", path=str(TARGET / "minio/bin")),
    "clickhouse": Prerequisite(lambda: importlib.util.find_spec("chdb"), "run .ci/install clickhouse"),
    "clickhouse-server": programs("/usr/sbin/clickhouse-server", package="clickhouse-server"),
    "solr": Prerequisite(SOLR.exists, "run .ci/install solr, or set SOLR_DIR"),
    "pulsar": Prerequisite(PULSAR.exists, "run .ci/install pulsar"),
    "hbase": Prerequisite(HBASE.exists, "run .ci/install hbase"),
    "examples": Prerequisite(
        lambda: os.environ.get("FALCONER_EXAMPLES"),
        "run cargo build --examples --features example-tls, and set FALCONER_EXAMPLES=$PWD/target/debug/examples",
    ),
    "package": Prerequisite(lambda: os.environ.get("FALCONER_PACKAGE"), "set FALCONER_PACKAGE=$(packaging/deb)"),
    **{f"release-{version}": release(version) for version in RELEASES},
}


def waivers() -> list[str]:
    return os.environ.get("FALCONER_WAIVE", "").replace(",", " ").split()


@functools.cache
def is_met(name: str) -> bool:
    return bool(PREREQUISITES[name].is_met())


def require(*names: str) -> None:
    """Fails the current test if a prerequisite is missing, or skips it if all the missing ones are waived."""
    missing = [name for name in names if not is_met(name)]
    for name in missing:
        if name not in waivers():
            pytest.fail(f"this test needs {name}: {PREREQUISITES[name].remedy}. FALCONER_WAIVE={name} skips it instead.", pytrace=False)

    if missing:
        pytest.skip(WAIVED + ",".join(missing))


def needs_of(item: pytest.Item) -> list[str]:
    return [name for marker in item.iter_markers("needs") for name in marker.args]


def reject_unknown(names: list[str], source: str) -> None:
    if unknown := set(names) - set(PREREQUISITES):
        raise pytest.UsageError(f"{source}: unknown prerequisite {min(unknown)}; choose from {', '.join(PREREQUISITES)}")


def waivers_used_by(report: pytest.TestReport | pytest.CollectReport) -> list[str]:
    _, _, reason = report.longrepr
    return reason.partition(WAIVED)[2].replace(",", " ").split()


def forbid_skip(report):
    if report.skipped and not hasattr(report, "wasxfail") and not servers.ORACLE and not waivers_used_by(report):
        _, _, reason = report.longrepr
        report.outcome = "failed"
        report.longrepr = f"{reason}\nA test may not be skipped. Declare what it needs with the marker `needs`."
    return report


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "needs(*names): fails without these prerequisites, unless FALCONER_WAIVE names them")
    reject_unknown(waivers(), "FALCONER_WAIVE")


def pytest_itemcollected(item: pytest.Item) -> None:
    reject_unknown(needs_of(item), item.nodeid)


def pytest_runtest_setup(item: pytest.Item) -> None:
    if not (servers.ORACLE and item.get_closest_marker("falconer_only")):
        require(*needs_of(item))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport():
    return forbid_skip((yield))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report():
    return forbid_skip((yield))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    counts = Counter(name for report in terminalreporter.stats.get("skipped", []) for name in waivers_used_by(report))
    if counts:
        terminalreporter.section("waived prerequisites")
    for name, count in sorted(counts.items()):
        terminalreporter.line(f"{name}: {count} not run")
