"""Real memory limits for servers. They need root."""

import contextlib
import itertools
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
import wire

numbers = itertools.count()


@contextlib.contextmanager
def memory_cgroup(mib: int) -> Iterator[list[str]]:
    """Creates a child of this process's cgroup, and yields the prefix that runs a command in it."""
    groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    is_v1 = "memory" in groups
    parent = Path("/sys/fs/cgroup/memory" + groups["memory"] if is_v1 else "/sys/fs/cgroup" + groups[""])
    group = parent / f"falconer-test-{os.getpid()}-{next(numbers)}"

    def is_removed() -> bool:
        with contextlib.suppress(OSError):
            group.rmdir()
        return not group.exists()

    group.mkdir()
    try:
        (group / ("memory.limit_in_bytes" if is_v1 else "memory.max")).write_text(str(mib << 20))
        yield ["sh", "-c", f'echo $$ > {group}/cgroup.procs && exec "$@"', "sh"]
    finally:
        wire.eventually(is_removed)


@pytest.fixture
def memory_limit():
    """A function that creates a child cgroup with a limit in MiB, and returns the prefix that runs a command in it."""
    with contextlib.ExitStack() as groups:

        def create(mib):
            try:
                return groups.enter_context(memory_cgroup(mib))
            except OSError as error:
                pytest.skip(f"cannot create a memory cgroup: {error}")

        yield create
