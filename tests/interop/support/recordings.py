"""Records real applications with `falconer-loadgen record`.

As a program, it runs one of them on a new Apache ZooKeeper:

    tests/interop/run recordings clickhouse|curator FILE       writes an anonymised trace
    tests/interop/run recordings zookeeper_log FILE            writes that table of ClickHouse, compressed; needs `.ci/install clickhouse`
"""

import contextlib
import gzip
import json
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import servers
from clickhouse_replicas import Replicas

LOADGEN = servers.LOADGEN
TRACES = servers.ROOT / "benches" / "traces"


@contextlib.contextmanager
def recording(hosts: str, trace: Path, *flags: str, program: Path = LOADGEN) -> Iterator[tuple[str, subprocess.Popen[str]]]:
    """Yields the address and the process of a recorder in front of `hosts`. The trace exists afterwards."""
    command = [str(program), "record", "--listen", "127.0.0.1:0", "--server", hosts, "--output", str(trace), *flags]
    with subprocess.Popen(command, stdout=sys.stderr, stderr=subprocess.PIPE, text=True) as recorder:
        try:
            assert recorder.stderr
            first_line = recorder.stderr.readline()
            assert "recording on " in first_line, first_line
            yield first_line.split("recording on ")[1].split(";")[0], recorder
            recorder.send_signal(signal.SIGINT)
            assert recorder.wait(120) == 0, recorder.stderr.read()
        finally:
            recorder.kill()


def clickhouse(hosts: str, inserts: int = 800) -> None:
    """Two replicas insert, merge, add a column and delete rows."""
    with Replicas() as replicas:
        first, _ = replicas.start(hosts)
        replicas.insert(range(inserts // 2), writers=4)
        first.query("ALTER TABLE events ADD COLUMN note String")
        replicas.insert(range(inserts // 2, inserts), writers=4)
        first.query("ALTER TABLE events DELETE WHERE id < 10")
        assert replicas.agreed("SELECT count() FROM events WHERE id >= 10") == str(inserts - 10)
        assert int(first.query("SELECT max(level) FROM system.parts WHERE table = 'events'")) > 0, "no parts were merged"


def curator(hosts: str, updates: int = 40, pause_ms_max: int = 39) -> float:
    """Returns the seconds that the work took, without the start of the JVM."""
    source = Path(__file__).parents[1] / "java" / "CuratorTraffic.java"
    command = ["java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", f"{servers.CLASSPATH}/*", str(source), hosts]
    command += [str(updates), str(pause_ms_max)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stderr[-4000:]
    return float(done.stdout.split()[-1])


def zookeeper_log(port: int) -> bytes:
    """Debian's ClickHouse is too old to have this table. The embedded engine has it, and can create and drop replicas."""
    from chdb import session

    with tempfile.TemporaryDirectory() as home:
        Path(home, "config.xml").write_text(f"""<clickhouse><zookeeper><node><host>127.0.0.1</host><port>{port}</port></node></zookeeper>
            <zookeeper_log><database>system</database><table>zookeeper_log</table></zookeeper_log></clickhouse>""")
        with session.Session(f"{home}/data?config-file={home}/config.xml") as engine:
            engine.query("CREATE DATABASE d")
            for replica in "ab":
                engine.query(f"CREATE TABLE d.{replica} (id UInt64) ENGINE = ReplicatedMergeTree('/tables/t', '{replica}') ORDER BY id")
            for statement in ("DROP TABLE d.a SYNC", "DROP TABLE d.b SYNC", "SYSTEM FLUSH LOGS"):
                engine.query(statement)
            rows = str(engine.query("SELECT * FROM system.zookeeper_log ORDER BY event_time", "JSONEachRow")).splitlines()
    return "".join(row.replace(json.dumps(json.loads(row)["hostname"]), '"host"') + "\n" for row in rows).encode()


APPLICATIONS = {"clickhouse": clickhouse, "curator": curator}


def main(application: str, file: str) -> None:
    zookeeper = servers.Server(settings={"4lw.commands.whitelist": "*"}, apache=True)
    try:
        zookeeper.start()
        if application == "zookeeper_log":
            Path(file).write_bytes(gzip.compress(zookeeper_log(zookeeper.port), mtime=0))
            return
        with recording(zookeeper.hosts, Path(file), "--anonymise") as (address, _):
            APPLICATIONS[application](address)
    finally:
        zookeeper.remove()


if __name__ == "__main__":
    if len(sys.argv) != 3 or sys.argv[1] not in (*APPLICATIONS, "zookeeper_log"):
        sys.exit(__doc__)
    main(*sys.argv[1:])
