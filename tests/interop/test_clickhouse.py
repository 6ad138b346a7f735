"""ClickHouse keeps its tables' coordination in the server: KeeperMap as a whole, and ReplicatedMergeTree as far as it goes without a
ClickHouse server, which is creating and dropping replicas. Needs `.ci/install clickhouse`.
"""

import subprocess
import sys

import pytest

pytestmark = [
    pytest.mark.falconer_only("KeeperMap needs operations of ClickHouse Keeper"),
    pytest.mark.long_only(part="clickhouse"),
    pytest.mark.needs("clickhouse"),
]

CONFIG = """<clickhouse>
    <zookeeper><node><host>127.0.0.1</host><port>{port}</port></node></zookeeper>
    <keeper_map_path_prefix>/keeper_map</keeper_map_path_prefix>
</clickhouse>"""

# In a process of its own: the engine takes the whole process for itself.
PROGRAM = """
import sys
from chdb import session
engine = session.Session(sys.argv[1])
for statement in sys.argv[2:]:
    print(str(engine.query(statement, "CSV")).replace(chr(10), " ").strip())
"""


def run(server, tmp_path, *statements):
    """What each statement answers, rows separated by spaces."""
    (tmp_path / "config.xml").write_text(CONFIG.format(port=server.port))
    engine = f"{tmp_path}/data?config-file={tmp_path}/config.xml"
    done = subprocess.run([sys.executable, "-c", PROGRAM, engine, *statements], capture_output=True, text=True, timeout=250)
    assert done.returncode == 0, done.stderr[-2000:]
    return done.stdout.splitlines()


@pytest.mark.time_limit(300)
def test_tables_of_clickhouse(make_server, tmp_path):
    server = make_server().start()
    answers = run(
        server,
        tmp_path,
        "CREATE DATABASE d",
        "CREATE TABLE d.m (k String, v UInt32) ENGINE = KeeperMap('/m') PRIMARY KEY k",
        "INSERT INTO d.m VALUES ('a', 1), ('b', 2), ('c', 3)",
        "SELECT v FROM d.m WHERE k = 'b'",
        "ALTER TABLE d.m UPDATE v = 20 WHERE k = 'b'",
        "DELETE FROM d.m WHERE k = 'a'",
        "SELECT * FROM d.m ORDER BY k",
        "CREATE TABLE d.r (x UInt64) ENGINE = ReplicatedMergeTree('/tables/r', 'one') ORDER BY x",
        "SELECT count() FROM d.r",
        "DROP TABLE d.r SYNC",
        "DROP TABLE d.m SYNC",
    )
    assert answers == ["", "", "", "2", "", "", '"b",20 "c",3', "", "0", "", ""]
