"""ClickHouse's own Keeper client, from chdb, against servers with Keeper's configuration. Needs `.ci/install clickhouse`."""

import contextlib
import socket
import subprocess
import sys
import types

import keeper
import pytest
import sessions
import wire
from loadgen_runs import report
from recordings import recording

pytestmark = [
    pytest.mark.long_only(part="clickhouse"),
    pytest.mark.falconer_only("ClickHouse needs operations of Keeper"),
    pytest.mark.needs("clickhouse"),
    pytest.mark.time_limit(600),
]

COMPRESSION, XID_64, TRACING = "use_compression", "use_xid_64", "pass_opentelemetry_tracing_context"
HANDSHAKES = [[], [COMPRESSION], [XID_64], [XID_64, COMPRESSION], [TRACING], [TRACING, XID_64, COMPRESSION]]

CONFIG = """<clickhouse>
    <zookeeper>{nodes}{options}<identity>user:password</identity>
        <operation_timeout_ms>100000</operation_timeout_ms><session_timeout_ms>100000</session_timeout_ms>
    </zookeeper>
    <keeper_map_path_prefix>/keeper_map</keeper_map_path_prefix>
    {more}
    <allow_experimental_transactions>1</allow_experimental_transactions>
</clickhouse>"""

# With this section, chdb opens a second connection of its own.
COLLECTIONS = "<named_collections_storage><type>zookeeper</type><path>/collections</path></named_collections_storage>"

# The engine needs a process of its own. It answers each line with one line.
PROGRAM = """
import sys
from chdb import session
engine = session.Session(sys.argv[1])
for statement in sys.stdin:
    try:
        print(*str(engine.query(statement, "CSV")).split(), flush=True)
    except RuntimeError as error:
        print("error:", *str(error).split(), flush=True)
"""

CREATE_MAP = "CREATE TABLE IF NOT EXISTS d.m (k UInt32, v String) ENGINE = KeeperMap('/m') PRIMARY KEY k"
FILL_MAP = "INSERT INTO d.m SELECT number, repeat(hex(SHA1(toString(number))), 2) || repeat('v', 20) FROM numbers({})"
COUNT_INTACT = "SELECT countIf(startsWith(v, hex(SHA1(toString(k))))) FROM d.m SETTINGS max_threads = 1, max_block_size = 1000000"


@contextlib.contextmanager
def clickhouse(home, replicas, options=(), more=""):
    """Yields a function that runs statements and returns their results."""
    nodes = "".join(f"<node><host>127.0.0.1</host><port>{replica.port}</port></node>" for replica in replicas)
    (home / "config.xml").write_text(CONFIG.format(nodes=nodes, more=more, options="".join(f"<{name}>1</{name}>" for name in options)))
    command = [sys.executable, "-c", PROGRAM, f"{home}/data?config-file={home}/config.xml"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as engine:

        def run(*statements):
            print(*statements, sep="\n", file=engine.stdin, flush=True)
            lines = [engine.stdout.readline() for _ in statements]
            assert all(lines), "the engine has exited"
            return " ".join("".join(lines).split())

        try:
            assert run("CREATE DATABASE IF NOT EXISTS d", CREATE_MAP) == ""
            yield run
        finally:
            engine.kill()


def transact(run, table):
    """Commits one row and rolls another back. Returns the rows."""
    statements = [f"CREATE TABLE d.{table} (x UInt32) ENGINE = MergeTree ORDER BY x"]
    for value, end in ((1, "COMMIT"), (2, "ROLLBACK")):
        statements += ["BEGIN TRANSACTION", f"INSERT INTO d.{table} SELECT {value}", end]
    return run(*statements, f"SELECT x FROM d.{table}")


@pytest.mark.parametrize("options", HANDSHAKES, ids="+".join)
@pytest.mark.time_limit(60)
def test_each_handshake(tmp_path, options):
    with keeper.Replicas() as replicas, clickhouse(tmp_path, [replicas.add().start()], options) as run:
        assert run("SET opentelemetry_start_trace_probability = 1", FILL_MAP.format(10_000), COUNT_INTACT) == "10000"
        assert transact(run, "t") == "1"
        assert run("CREATE TABLE d.r (x UInt64) ENGINE = ReplicatedMergeTree('/tables/r', '🦅') ORDER BY x", "DROP TABLE d.r SYNC") == ""
        assert replicas[0].fields(b"mntr")["zk_connection_request_count"] == "1", "the client neither reconnected nor fell back"


def test_the_client_knows_the_request_limit(tmp_path):
    more = "keeper_server: {coordination_settings: {max_request_size: 1000000}}"
    with keeper.Replicas() as replicas, clickhouse(tmp_path, [replicas.add(more=more).start()]) as run:
        assert "1000000" in run(FILL_MAP.format(10_000))
        assert run(FILL_MAP.format(10), COUNT_INTACT) == "10"
        assert replicas[0].fields(b"mntr")["zk_large_requests_rejected"] == "0"


@pytest.mark.parametrize("count", [1, 3])
def test_a_large_map_and_transactions_survive_the_leader(tmp_path, count):
    with keeper.Replicas() as replicas:
        keeper.scale([replicas.add() for _ in range(count)])
        with clickhouse(tmp_path, replicas, [XID_64, COMPRESSION, TRACING] if count > 1 else []) as run:
            assert run(FILL_MAP.format(200_000)) == ""
            assert transact(run, "before") == "1"
            leader = keeper.scale(replicas)
            leader.kill()
            if count == 1:
                leader.start()
            wire.eventually(lambda: run("INSERT INTO d.m SELECT 200000, ''") == "", every_s=0.5)
            assert run(COUNT_INTACT) == "200000"
            assert transact(run, "after") == "1"
            assert run("DROP TABLE d.m SYNC", CREATE_MAP, COUNT_INTACT) == "0"


def test_an_altered_named_collection_reaches_the_other_server(tmp_path):
    with keeper.Replicas() as replicas:
        replicas.add().start()
        homes = [tmp_path / name for name in "ab"]
        for home in homes:
            home.mkdir()
        with clickhouse(homes[0], replicas, more=COLLECTIONS) as first, clickhouse(homes[1], replicas, more=COLLECTIONS) as second:
            steps = {"fruit": "CREATE NAMED COLLECTION shop AS fruit='pear'", "nut": "ALTER NAMED COLLECTION shop SET nut='pecan'"}
            for key, statement in steps.items():
                assert first(statement) == ""
                wire.eventually(lambda key=key: key in second("SELECT mapKeys(collection) FROM system.named_collections"), every_s=0.5)


@pytest.mark.parametrize("stops_leader", [True, False])
def test_a_clean_stop_removes_the_ephemeral_nodes_of_clickhouse(tmp_path, stops_leader):
    """Kafka is the only engine that registers an ephemeral node without a ClickHouse server. Its broker never responds."""
    with keeper.Replicas() as replicas, socket.create_server(("127.0.0.1", 0)) as broker:
        for _ in range(3):
            replicas.add().with_secret()
        leader = keeper.scale(replicas)
        stopped = next(one for one in replicas if (one is leader) == stops_leader)
        witness = sessions.kazoo_client(next(one for one in replicas if one is not stopped))
        witness.add_auth("digest", "user:password")
        with clickhouse(tmp_path, [stopped]) as run:
            engine = f"Kafka('127.0.0.1:{broker.getsockname()[1]}', 'topic', 'group', 'CSV')"
            create = f"CREATE TABLE d.k (x UInt32) ENGINE = {engine} SETTINGS kafka_keeper_path = '/k', kafka_replica_name = 'a'"
            assert run("SET allow_experimental_kafka_offsets_storage_in_keeper = 1", create) == ""
            wire.eventually(lambda: witness.exists("/k/replicas/a/is_active"))
            assert stopped.terminate()[0] == 0
            # The session would last for 100 seconds.
            wire.eventually(lambda: not witness.retry(witness.exists, "/k/replicas/a/is_active"))
        sessions.end(witness)


@pytest.mark.parametrize("options", [[COMPRESSION], [COMPRESSION, XID_64, TRACING]])
def test_the_recorder_understands_the_client(make_server, tmp_path, options):
    server = make_server().start()
    with recording(server.hosts, tmp_path / "trace") as (address, _):
        with clickhouse(tmp_path, [types.SimpleNamespace(port=int(address.split(":")[1]))], options) as run:
            assert run(FILL_MAP.format(2000), COUNT_INTACT, "SELECT generateSerialID('s')", "DROP TABLE d.m SYNC") == "2000 0"
    replay = report(server, "replay", tmp_path / "trace", "--speed", "max", "-w", 0)["replay"]
    assert replay["compared"] > 20 and (replay["different"], replay["trace"]["connections_left_out"]) == (0, 0)
