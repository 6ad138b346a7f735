"""Real limits on the memory and the disk bandwidth of servers, under cgroup v1 or v2. They need root."""

import contextlib
import itertools
import os
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import wire

MOUNT = Path("/sys/fs/cgroup")
HOLD_MAX_S = 30
numbers = itertools.count()


def own_cgroups() -> dict[str, str]:
    """The paths of this process's cgroups, by controller. That of cgroup v2 has the empty name."""
    return dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())


def is_v1() -> bool:
    return "memory" in own_cgroups()


def v2_parent(mount: Path, own: str, controller: str = "memory") -> Path:
    """Returns the closest cgroup, from `own` upwards, whose children have the controller.

    Except for the root, a cgroup that has processes cannot pass controllers to its children. So this is rarely `own` itself.
    """
    path = Path(own.lstrip("/"))
    for candidate in [path, *path.parents]:
        if controller in (mount / candidate / "cgroup.subtree_control").read_text().split():
            return mount / candidate

    # This fails in a container whose processes are all in its topmost cgroup. .github/workflows/check.yml moves them first.
    (mount / "cgroup.subtree_control").write_text(f"+{controller}")
    return mount


@contextlib.contextmanager
def new_cgroup(v1_controller: str, v2_controller: str) -> Iterator[Path]:
    own = own_cgroups()
    parent = MOUNT / f"{v1_controller}{own.get(v1_controller, '')}" if is_v1() else v2_parent(MOUNT, own[""], v2_controller)
    group = parent / f"falconer-test-{os.getpid()}-{next(numbers)}"

    def is_removed() -> bool:
        with contextlib.suppress(OSError):
            group.rmdir()
        return not group.exists()

    group.mkdir()
    try:
        yield group
    finally:
        wire.eventually(is_removed)


def entering(group: Path) -> list[str]:
    """Returns the prefix that runs a command in the cgroup."""
    return ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(group / "cgroup.procs")]


@contextlib.contextmanager
def memory_cgroup(mib: int) -> Iterator[list[str]]:
    """Creates a cgroup with a memory limit, and yields the prefix that runs a command in it."""
    with new_cgroup("memory", "memory") as group:
        (group / ("memory.limit_in_bytes" if is_v1() else "memory.max")).write_text(str(mib << 20))
        # With swap, a server would survive beyond its limit.
        if (swap := group / "memory.swap.max").exists():
            swap.write_text("0")
        yield entering(group)


def write_limit_file(group: Path) -> Path:
    return group / ("blkio.throttle.write_bps_device" if is_v1() else "io.max")


@contextlib.contextmanager
def disk_cgroup(device: int) -> Iterator[tuple[list[str], Callable[[], contextlib.AbstractContextManager[None]]]]:
    """Yields the prefix that runs a command in a new cgroup, and a context manager that holds back its writes to `device`."""
    held, released = ("2", "0") if is_v1() else ("wbps=2", "wbps=max")
    number = f"{os.major(device)}:{os.minor(device)}"

    with new_cgroup("blkio", "io") as group:

        @contextlib.contextmanager
        def holding_writes() -> Iterator[None]:
            # A held write blocks every sync(2) on the machine. So another process ends the hold, even if this one is killed or stuck.
            script = f'echo "$1 {held}" > "$0"; echo held; timeout {HOLD_MAX_S} cat; echo "$1 {released}" > "$0"'
            command = ["sh", "-c", script, str(write_limit_file(group)), number]
            with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as holder:
                assert holder.stdout is not None and holder.stdout.readline() == b"held\n"
                yield

        yield entering(group), holding_writes


def can_limit_memory() -> bool:
    try:
        with memory_cgroup(128):
            return True
    except OSError:
        return False


def can_limit_writes() -> bool:
    try:
        with new_cgroup("blkio", "io") as group:
            return write_limit_file(group).exists()
    except OSError:
        return False
