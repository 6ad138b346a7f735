"""A real, standalone ClickHouse Keeper: the one that `chdb-core` embeds. Needs `.ci/install clickhouse`."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

# The engine needs a process of its own, which lives until its input ends.
PROGRAM = """
import sys
from chdb import session
engine = session.Session(sys.argv[1] + "?embedded_keeper=1")
print(str(engine.query("SELECT port FROM system.zookeeper_connection", "CSV")).strip(), flush=True)
sys.stdin.read()
"""


class Keeper(NamedTuple):
    port: int

    @property
    def hosts(self) -> str:
        return f"127.0.0.1:{self.port}"


@contextmanager
def running(home: Path) -> Iterator[Keeper]:
    with subprocess.Popen([sys.executable, "-c", PROGRAM, home], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as engine:
        try:
            assert engine.stdout
            yield Keeper(int(engine.stdout.readline()))
        finally:
            engine.kill()
