"""Real memory limits for servers, under cgroup v1 or v2. They need root."""

import contextlib
import itertools
import os
from collections.abc import Iterator
from pathlib import Path

import wire

MOUNT = Path("/sys/fs/cgroup")
numbers = itertools.count()


def own_cgroups() -> dict[str, str]:
    """The paths of this process's cgroups, by controller. That of cgroup v2 has the empty name."""
    return dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())


def is_v1() -> bool:
    return "memory" in own_cgroups()


def v2_parent(mount: Path, own: str) -> Path:
    """Returns the closest cgroup, from `own` upwards, whose children have the memory controller.

    Except for the root, a cgroup that has processes cannot pass controllers to its children. So this is rarely `own` itself.
    """
    path = Path(own.lstrip("/"))
    for candidate in [path, *path.parents]:
        if "memory" in (mount / candidate / "cgroup.subtree_control").read_text().split():
            return mount / candidate

    # This fails in a container whose processes are all in its topmost cgroup. .github/workflows/check.yml moves them first.
    (mount / "cgroup.subtree_control").write_text("+memory")
    return mount


@contextlib.contextmanager
def memory_cgroup(mib: int) -> Iterator[list[str]]:
    """Creates a cgroup with a memory limit, and yields the prefix that runs a command in it."""
    own = own_cgroups()
    parent = MOUNT / f"memory{own['memory']}" if is_v1() else v2_parent(MOUNT, own[""])
    group = parent / f"falconer-test-{os.getpid()}-{next(numbers)}"

    def is_removed() -> bool:
        with contextlib.suppress(OSError):
            group.rmdir()
        return not group.exists()

    group.mkdir()
    try:
        (group / ("memory.limit_in_bytes" if is_v1() else "memory.max")).write_text(str(mib << 20))
        # With swap, a server would survive beyond its limit.
        if (swap := group / "memory.swap.max").exists():
            swap.write_text("0")
        yield ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(group / "cgroup.procs")]
    finally:
        wire.eventually(is_removed)


def can_limit_memory() -> bool:
    try:
        with memory_cgroup(128):
            return True
    except OSError:
        return False
