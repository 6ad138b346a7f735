"""The standalone ClickHouse Keeper that `chdb-core` embeds, as a server of `compare`.

The embedded build chooses its own port and answers no four-letter words, so SQL queries to its host process provide both the port and the
number of requests. Its CPU time is that of the whole process, whose other threads sleep between those queries.
"""

import pathlib
import subprocess

import servers

# Answers each line of SQL with one line, until its input ends.
HOST = """
import sys
from chdb import session
engine = session.Session("data?embedded_keeper=1&config-file=keeper.xml")
for query in sys.stdin:
    print(str(engine.query(query, "TSV")).strip(), flush=True)
"""
VERSION = "import importlib.metadata; print(importlib.metadata.version('chdb-core'))"
LARGER_BATCHES = {"max_requests_batch_size": 10_000, "max_requests_batch_bytes_size": 10 << 20, "max_flush_batch_size": 10_000}


def install() -> pathlib.Path:
    """Returns a Python that has the pinned `chdb-core`."""
    subprocess.run([servers.REPO / ".ci/install", "clickhouse"], check=True)
    return pathlib.Path(servers.REPO, "target/interop-venv/bin/python")


class EmbeddedKeeper(servers.Server):
    """`settings` are its `coordination_settings`."""

    def __init__(self, name: str, directory: pathlib.Path, python: pathlib.Path, settings: dict[str, int]) -> None:
        super().__init__(name, directory)
        self.python = python

        elements = "".join(f"<{key}>{value}</{key}>" for key, value in settings.items())
        section = f"<keeper_server><coordination_settings>{elements}</coordination_settings></keeper_server>"
        (directory / "keeper.xml").write_text(f"<clickhouse>{section}</clickhouse>\n")

    def launch(self) -> None:
        with open(self.directory / "output", "ab") as log:
            self.process = subprocess.Popen([self.python, "-c", HOST], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log,
                                            cwd=self.directory, bufsize=0)
        self.port = self.query_number("SELECT port FROM system.zookeeper_connection")

    def query_number(self, sql: str) -> int:
        assert self.process and self.process.stdin and self.process.stdout
        self.process.stdin.write(f"{sql}\n".encode())
        line = self.process.stdout.readline()
        if not line:
            raise RuntimeError(f"{self.name} has ended:\n{(self.directory / 'output').read_text(errors='replace')[-2000:]}")
        return int(line)

    def received_requests(self) -> int:
        return self.query_number("SELECT sum(value) FROM system.events WHERE event = 'KeeperPacketsReceived'")
