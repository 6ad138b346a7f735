"""Two replicas of Debian's clickhouse-server on loopback, with one replicated table.

As a program, it inserts into both replicas and checks that they agree:

    tests/interop/run clickhouse_replicas HOST:PORT,... [INSERTS] [WRITERS]
"""

import http.client
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import servers
import wire

PROGRAM = Path("/usr/sbin/clickhouse-server")
CONFIG = """<yandex>
  <logger><level>warning</level><console>1</console></logger>
  <listen_host>127.0.0.1</listen_host>
  <http_port>{port}</http_port>
  <tcp_port>{native_port}</tcp_port>
  <interserver_http_host>127.0.0.1</interserver_http_host>
  <interserver_http_port>{fetch_port}</interserver_http_port>
  <path>{home}/</path>
  <timezone>UTC</timezone>
  <mark_cache_size>16777216</mark_cache_size>
  <!-- On a fast machine, inserts of single rows outrun the merges, and ClickHouse would delay and then reject them. -->
  <merge_tree><parts_to_delay_insert>10000</parts_to_delay_insert><parts_to_throw_insert>10000</parts_to_throw_insert></merge_tree>
  <zookeeper>{nodes}</zookeeper>
  <profiles><default><background_pool_size>4</background_pool_size></default></profiles>
  <quotas><default/></quotas>
  <users><default><password/><networks><ip>127.0.0.1</ip></networks><profile>default</profile><quota>default</quota></default></users>
</yandex>
"""


class Replica:
    def __init__(self, home: Path) -> None:
        home.mkdir()
        self.home, self.port, self.fetch_port = home, servers.free_port(), servers.free_port()
        self.child: subprocess.Popen[bytes] | None = None

    def spawn(self, hosts: str) -> None:
        nodes = "".join("<node><host>{}</host><port>{}</port></node>".format(*host.split(":")) for host in hosts.split(","))
        config = self.home / "config.xml"
        text = CONFIG.format(port=self.port, native_port=servers.free_port(), fetch_port=self.fetch_port, home=self.home, nodes=nodes)
        config.write_text(text)
        with (self.home / "log").open("ab") as log:
            self.child = subprocess.Popen([PROGRAM, f"--config-file={config}"], cwd=self.home, stdout=log, stderr=log)

    def is_writable(self) -> bool:
        assert self.child and self.child.poll() is None, (self.home / "log").read_text()
        try:
            return self.query("SELECT count() FROM system.replicas WHERE is_readonly OR is_session_expired") == "0"
        except OSError:
            return False

    def query(self, sql: str) -> str:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=120)
        try:
            connection.request("POST", "/?replication_alter_partitions_sync=2", sql, {"Connection": "close"})
            response = connection.getresponse()
            text = response.read().decode().strip()
        finally:
            connection.close()
        assert response.status == 200, f"{sql}: {text}"
        return text


class Replicas:
    """A context manager. The table is `events (id UInt64)`, and its nodes are under `path`."""

    def __init__(self, home: Path | None = None) -> None:
        self.home = home or servers.fresh_dir()
        self.path = f"/clickhouse/tables/{self.home.name}"
        self.all = [Replica(self.home / name) for name in ("first", "second")]

    def __enter__(self) -> "Replicas":
        return self

    def __exit__(self, *_: object) -> None:
        for child in self.children():
            child.kill()
            child.wait()
        shutil.rmtree(self.home)

    def children(self) -> list[subprocess.Popen[bytes]]:
        return [replica.child for replica in self.all if replica.child]

    def start(self, hosts: str) -> list[Replica]:
        """Starts both replicas as clients of `hosts`, and creates the table if they lack it."""
        for replica in self.all:
            replica.spawn(hosts)
        for replica in self.all:
            wire.eventually(replica.is_writable, 90, 0.1)
            engine = f"ReplicatedMergeTree('{self.path}', '{replica.home.name}')"
            replica.query(f"CREATE TABLE IF NOT EXISTS events (id UInt64) ENGINE = {engine} ORDER BY id")
            wire.eventually(replica.is_writable, 90, 0.1)
        return self.all

    def stop(self) -> None:
        for child in self.children():
            child.terminate()
        for child in self.children():
            child.wait(90)

    def agreed(self, sql: str) -> str:
        """Waits until both replicas have caught up, and returns the result that both give."""
        for replica in self.all:
            replica.query("SYSTEM SYNC REPLICA events")
        wire.eventually(lambda: self.all[0].query(sql) == self.all[1].query(sql), 60, 0.2)
        return self.all[0].query(sql)

    def insert(self, ids: range, writers: int = 1) -> None:
        """Inserts each id as a block of its own, alternating between the replicas."""
        with ThreadPoolExecutor(writers) as pool:
            list(pool.map(lambda number: self.all[number % 2].query(f"INSERT INTO events (id) VALUES ({number})"), ids))


def main(hosts: str, inserts: int = 200, writers: int = 4) -> None:
    with Replicas() as replicas:
        replicas.start(hosts)
        begin = time.monotonic()
        replicas.insert(range(inserts), writers)
        seconds = time.monotonic() - begin
        assert replicas.agreed("SELECT count(), uniqExact(id) FROM events") == f"{inserts}\t{inserts}"
        print(f"{inserts} inserts in {seconds:.2f} s; both replicas have every row")


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    main(sys.argv[1], *map(int, sys.argv[2:]))
