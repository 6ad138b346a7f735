"""Gives servers long peer links, slow disks or a limited disk bandwidth. The disks need root."""

import contextlib
import functools
import os
import pathlib
import re
import shutil
import subprocess
import tempfile
import time

import servers
from interleaved import Service

# Between two distant sites.
ROUND_TRIP_S = 0.025
DISK_BYTES = 4 << 30


def run(*words: object) -> None:
    subprocess.run([str(word) for word in words], check=True)


@functools.cache
def build_delays() -> pathlib.Path:
    target = servers.REPO / "target/delays"
    run("cargo", "build", "-q", "--release", "--locked", "--manifest-path", servers.REPO / "benches/delays/Cargo.toml",
        "--target-dir", target)
    return target / "release/delays"


def start_delays(stack: contextlib.ExitStack, kind: str, delay_s: float, *arguments: object) -> subprocess.Popen[bytes]:
    words = [build_delays(), kind, round(delay_s * 1e6), *arguments]
    process = stack.enter_context(subprocess.Popen([str(word) for word in words]))
    stack.callback(process.kill)
    return process


def delay_links(ensemble: Service, stack: contextlib.ExitStack, round_trip_s: float = ROUND_TRIP_S) -> None:
    """Until `stack` closes, servers that start reach each other through proxies that add the round trip."""
    for server in ensemble.servers:
        stack.callback(setattr, server, "settings", server.settings)

    for number, own in enumerate(ensemble.servers, 1):
        line, port = re.findall(rf"(server\.{number}=127\.0\.0\.1:(\d+):)", own.settings)[0]
        proxy_port = servers.free_port()
        start_delays(stack, "link", round_trip_s, proxy_port, port)
        for other in (server for server in ensemble.servers if server is not own):
            other.settings = other.settings.replace(line, f"server.{number}=127.0.0.1:{proxy_port}:")


def delay_disks(ensemble: Service, stack: contextlib.ExitStack, flush_s: float) -> None:
    """Until `stack` closes, each server's directory is on its own ext4 volume in memory, whose flushes take `flush_s`."""
    for server in ensemble.servers:
        image = stack.enter_context(tempfile.NamedTemporaryFile(dir="/dev/shm"))
        image.truncate(DISK_BYTES)
        run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0", "-d", server.directory, image.name)

        process = start_delays(stack, "disk", flush_s, image.name)
        while image.name not in pathlib.Path("/proc/mounts").read_text():
            if process.poll() is not None:
                raise RuntimeError("cannot mount a slow disk; that needs root and FUSE")
            time.sleep(0.01)
        stack.callback(run, "umount", "--lazy", image.name)

        run("mount", "-o", "loop", image.name, server.directory)
        stack.callback(shutil.rmtree, server.directory)
        stack.callback(run, "umount", server.directory)


def cap_writes(server: Service, stack: contextlib.ExitStack, bytes_per_s: int) -> None:
    """Moves a running server into a cgroup that limits its writes. Closing `stack` stops the server."""
    number = server.directory.stat().st_dev
    device = pathlib.Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    disk = ((device.parent if (device / "partition").exists() else device) / "dev").read_text().strip()

    root = pathlib.Path("/sys/fs/cgroup")
    is_v1 = (root / "blkio").exists()
    group = (root / "blkio" if is_v1 else root) / f"falconer-bench-{os.getpid()}"
    group.mkdir()
    stack.callback(group.rmdir)
    stack.callback(server.stop)

    if is_v1:
        (group / "blkio.throttle.write_bps_device").write_text(f"{disk} {bytes_per_s}")
    else:
        (group / "io.max").write_text(f"{disk} wbps={bytes_per_s}")
    (group / "cgroup.procs").write_text(str(server.process.pid))
