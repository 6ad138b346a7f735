"""Falconer in place of ClickHouse Keeper, with raw clients. `test_keeper_client.py` uses ClickHouse's own."""

import json
import ssl
import subprocess

import keeper
import namespaces
import pytest
import servers
import wire
from admin_client import request, token, wait_until_ready, with_admin_port
from test_java import class_path
from wire import CREATE, EXISTS, GET_CHILDREN2, GET_DATA, MULTI, MULTI_READ, create_record, i32, i64, multi_record, path_watch, string

pytestmark = pytest.mark.falconer_only("ZooKeeper has none of this")

REMOVE_RECURSIVE, LIST_WITH_STATS_AND_DATA, LIST_RECURSIVE = 503, 506, 507


@pytest.fixture
def replicas():
    with keeper.Replicas() as made:
        yield made


def keeper_session(port):
    client = wire.open_session(port, timeout_ms=100_000)
    client.sock.settimeout(100)
    client.get_data("/keeper/feature_flags")
    return client


def shake_hands(connection, options):
    connection.send_raw(i32(45) + i32(10 + len(options)) + options + connection.handshake_record()[4:])
    assert connection.read_handshake().protocol == 10 + len(options)
    return connection


def test_xids_pass_32_bits_and_events_are_widened(raw, base):
    client = shake_hands(raw(), b"\0")
    requests = [(2**32 - 1, EXISTS, path_watch(base + "/a", True)), (2**32, CREATE, create_record(base + "/a")), (-2, wire.PING, b"")]
    for xid, op, record in [*requests, (2**63 - 1, wire.CLOSE_SESSION, b"")]:
        client.send_frame(i64(xid) + i32(op) + record)
    assert [wire.Reader(client.receive_frame()).i64() for _ in range(5)] == [2**32 - 1, -1, 2**32, -2, 2**63 - 1]


def test_a_damaged_block_closes_its_connection_with_a_reason(raw, server):
    client = shake_hands(raw(), b"")
    client.send_raw(bytes(16) + b"\x82\x0a\0\0\0\0\0\0\0\0")
    assert client.is_closed()
    wire.eventually(lambda: "a compressed block has a wrong checksum" in server.log())


@pytest.mark.parametrize("padding", [0, 15_000], ids=["on the shard", "on another thread"])
def test_a_multi_read_sets_the_watches_of_its_reads(server, client, base, padding):
    reader = keeper_session(server.port)
    client.create(base + "/hidden", acl=[(30, "world", "anyone")])
    watched = [(GET_DATA, ""), (GET_CHILDREN2, ""), (EXISTS, "/a"), (GET_DATA, "/b"), (EXISTS, "/hidden")]
    reads = [(op, path_watch(base + name, True)) for op, name in watched]
    reader.ok(MULTI_READ, multi_record(*[(EXISTS, path_watch("/"))] * padding, *reads))
    client.create(base + "/b")
    client.create(base + "/a")
    client.set_data(base + "/hidden", b"")
    client.set_data(base, b"")
    assert reader.take_events() == [(wire.CHILDREN_CHANGED, base), (wire.CREATED, base + "/a"), (wire.DATA_CHANGED, base)]
    assert reader.code(MULTI_READ, multi_record(*[(EXISTS, path_watch("/", True))] * 30_001)) == wire.SYSTEM_ERROR


def test_a_recursive_list_is_breadth_first_and_obeys_acls(server, base):
    client = keeper_session(server.port)
    client.create(base + "/hidden", acl=[(30, "world", "anyone")])
    paths = [base + name for name in ("/a", "/b", "/a/x", "/b/y", "/a/x/z")]
    for path in [*paths, base + "/hidden/open"]:
        client.create(path)
    for limit in (0, 3, 99):
        assert client.ok(LIST_RECURSIVE, string(base) + i32(limit)).strings() == paths[:limit]
    assert "/zookeeper/quota" in client.ok(LIST_RECURSIVE, string("/") + i32(-1)).strings()
    records = [string(base + "/hidden") + i32(9), string(base + "/none") + i32(9), string(base)]
    assert [client.code(LIST_RECURSIVE, record) for record in records] == [wire.NO_AUTH, wire.NO_NODE, wire.MARSHALLING]
    body = client.ok(MULTI_READ, multi_record((LIST_RECURSIVE, string(base) + i32(-1))))
    assert (body.i32(), body.boolean(), body.i32(), body.strings()) == (LIST_RECURSIVE, False, 0, paths)


def test_a_zoo_cfg_raises_result_limits_with_the_request_limit_and_keeps_the_other_rules(make_server):
    client = wire.open_session(make_server({"jute.maxbuffer": 10 << 20}).start().port)
    client.create("/a", bytes(1_000_000))
    assert len(client.ok(MULTI_READ, multi_record(*[(GET_DATA, path_watch("/a"))] * 10)).data) > 10_000_000
    assert int(client.get_data("/keeper/max_request_size")[0]) == 10 << 20
    assert client.code(CREATE, create_record("/🦅")) == wire.BAD_ARGUMENTS
    assert client.code(MULTI, multi_record(*[(wire.CHECK, wire.path_version("/"))] * 100_001)) == wire.MARSHALLING


@pytest.mark.time_limit(180)
def test_keepers_configuration_lifts_the_limits_that_keeper_lacks(replicas):
    server = replicas.add().start()
    client, top, count = keeper_session(server.port), "/🦅", 120_000
    assert client.hello.timeout_ms == 100_000
    assert client.code(CREATE, create_record(b"/\xff")) == wire.BAD_ARGUMENTS
    client.create(top)
    assert client.multi(*((CREATE, create_record(f"{top}/{n}", flags=wire.EPHEMERAL)) for n in range(count)))[-1][:2] == (CREATE, 0)
    server.kill()
    client = keeper_session(server.start().port)
    assert client.ok(LIST_WITH_STATS_AND_DATA, path_watch(top) + b"\0\1\1").i32() == count
    assert client.ok(LIST_RECURSIVE, string(top) + i32(-1)).i32() == count
    removal = (REMOVE_RECURSIVE, string(top) + i32(-1))
    assert [err for _, err, _ in client.multi((wire.CHECK, wire.path_version(top)), removal, removal)] == [0, 0, 0]
    assert client.exists(top) is None


def test_probes_commands_and_metrics(replicas):
    server = replicas.add(more="keeper_server: {availability_zone: {value: west-1}, http_control: {readiness: {endpoint: /up}}}").start()
    assert keeper_session(server.port).get_data("/keeper/availability_zone")[0] == b"west-1"
    assert json.loads(server.get("/up")[1])["details"]["hasLeader"]
    wire.eventually(lambda: '"role":"standalone"' in server.get("/ready")[1])
    assert server.get("/api/node?path=/")[0] == 404
    assert [servers.four_letters(server.port, word) for word in (b"ruok", b"isro", b"apiv")] == ["imok", "rw", "3"]
    # system.zookeeper_info parses these as integers.
    mntr, dirs = server.fields(b"mntr"), server.fields(b"dirs", ": ")
    names = ["avg_latency", "max_latency", "min_latency", "packets_received", "packets_sent", "outstanding_requests", "znode_count"]
    names += ["watch_count", "ephemerals_count", "approximate_data_size", "open_file_descriptor_count", "max_file_descriptor_count"]
    assert all(value.isdigit() for value in (*(mntr[f"zk_{name}"] for name in names), dirs["snapshot_dir_size"], dirs["log_dir_size"]))
    assert int(server.fields(b"lgif")["last_committed_log_idx"]) == int(server.fields(b"srvr", ": ")["Zxid"], 16)
    assert server.fields(b"ftfl").items() >= {("create_ttl", "1"), ("list_with_options", "0")}
    assert f"\nClickHouseAsyncMetrics_KeeperZnodeCount {mntr['zk_znode_count']}\n" in server.get("/metrics", server.metrics_port)[1]


@pytest.mark.time_limit(90)
@pytest.mark.needs("jdk")
def test_the_announced_persistent_watches_and_ttl_nodes_work_with_zkcli(replicas):
    server = replicas.add(more="falconer: {container: {check_interval_ms: 100}}").start()
    assert server.fields(b"ftfl").items() >= {("create_ttl", "1"), ("persistent_watches", "1")}
    command = ["java", "-cp", class_path(), "org.apache.zookeeper.ZooKeeperMain", "-server", f"127.0.0.1:{server.port}"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as shell:
        try:
            print("addWatch -m PERSISTENT_RECURSIVE /\ncreate -t 100 /brief", file=shell.stdin, flush=True)
            events = (line for line in shell.stdout if "path:/brief" in line)
            assert "NodeCreated" in next(events) and "NodeDeleted" in next(events)
        finally:
            shell.kill()


def test_commands_still_report_the_recursive_removal_of_a_missing_node(make_server):
    server = wait_until_ready(make_server(with_admin_port() | {"keeper.enabled": "true"}).start())
    assert "ClickHouseMetrics_KeeperAliveConnections" in str(request(server, "GET", "/metrics").body)
    assert request(server, "DELETE", "/api/node?path=/none&below=true&nodes_max=5", token(server)).status == 404
    done = subprocess.run([servers.BINARY, "deleteall", "/none", "--server", server.hosts], capture_output=True, text=True, check=False)
    assert done.returncode != 0 and "/none" in done.stderr


def test_a_strict_tls_port_needs_a_certificate(replicas):
    port = servers.free_port()
    files = {"certificateFile": "server.pem", "privateKeyFile": "server.pem", "caConfig": "ca.pem"}
    tls = {"verificationMode": "strict", **{key: str(wire.CERTIFICATES / name) for key, name in files.items()}}
    more = {"keeper_server": {"tcp_port": {"@remove": 1}, "tcp_port_secure": port}, "openSSL": {"server": tls}}
    server = replicas.add(more=json.dumps(more)).start()
    assert f"serving clients on 127.0.0.1:{port} (TLS)\n" in server.log()
    shake_hands(wire.Connection(wire.SecurePort(port)), b"\0")
    anonymous = wire.Connection(port)
    context = ssl.create_default_context(cafile=wire.CERTIFICATES / "ca.pem")
    with pytest.raises((OSError, wire.Closed)):
        anonymous.sock = context.wrap_socket(anonymous.sock, server_hostname="localhost")
        anonymous.handshake()


@pytest.mark.parametrize("name", ["snapshots/snapshot_100000.bin.zstd", "log/changelog_1_100000.bin"])
def test_keepers_files_are_not_taken_for_an_empty_directory(replicas, name):
    server = replicas.add()
    file = server.write(f"lib/coordination/{name}", "data")
    assert server.spawn().wait() == 2
    assert f"{file} is ClickHouse Keeper's data" in server.log()
    assert [path for path in (server.home / "lib").rglob("*") if path.is_file()] == [file]


@pytest.mark.slow
@pytest.mark.sample(operator="official")
@pytest.mark.time_limit(180)
@pytest.mark.parametrize("operator", ["official", "altinity"])
@namespaces.isolated
def test_an_operator_scales_by_rewriting_the_server_list(replicas, operator):
    for number in range(3):
        namespaces.add_address(f"10.9.0.{number + 1}")
        added = replicas.add(operator=operator, host=f"10.9.0.{number + 1}").with_secret()
        keeper.scale(replicas)
        keeper_session(added.port).create(f"/{number}")
    first, second, third = replicas
    client = keeper_session(first.port)
    broken = first.write("conf.d/broken.xml", "<clickhouse>")
    wire.eventually(lambda: "configuration reload failed" in first.log())
    broken.unlink()
    third.terminate()
    keeper.scale([first, second])
    assert client.children("/")[0] == ["0", "1", "2", "zookeeper"], "the connection has survived"
    assert "not in effect" not in first.log()

    second.terminate()
    wire.eventually(lambda: first.get("/ready")[0] == 503, every_s=0.2)
    assert '"status":"fail"' in first.get("/ready")[1]
    keeper.scale([first, second])
    first.set_servers([first])
    wire.eventually(lambda: "falconer members remove 1" in first.log())
    subprocess.run([servers.BINARY, "members", "remove", "1", "--server", first.hosts], check=True, timeout=30)
    second.terminate()
    assert keeper_session(keeper.scale([first]).port).create("/alone") == "/alone"


def test_keeper_config_lists_the_servers(replicas):
    alone = replicas.add().start()
    assert keeper_session(alone.port).get_data("/keeper/config")[0].decode() == f"server.0=127.0.0.1:{alone.peer_port};participant;1"


@pytest.mark.time_limit(180)
@namespaces.isolated
def test_an_operator_shrinks_three_servers_to_one_by_rewriting_all_lists(replicas):
    for number in range(3):
        namespaces.add_address(f"10.9.0.{number + 1}")
        replicas.add(operator="altinity", host=f"10.9.0.{number + 1}").with_secret()
    keeper_session(keeper.scale(replicas).port).create("/kept")
    first, *removed = replicas
    for replica in replicas:
        replica.set_servers([first])
    wire.eventually(lambda: first.fields(b"mntr").get("zk_quorum_size", "1") == "1" and first.serves(), every_s=0.2)
    for replica in removed:
        assert "configuration reload failed" not in replica.log()
        replica.terminate()
    assert keeper_session(keeper.scale([first]).port).create("/kept/alone") == "/kept/alone"


def test_keeper_config_follows_the_membership(replicas):
    first = replicas.add().with_secret()
    keeper.scale(replicas)
    for _ in range(2):
        replicas.add().with_secret()
    keeper.scale(replicas)
    expected = [f"server.{one.id}=127.0.0.1:{one.peer_port};participant;1" for one in replicas]
    assert keeper_session(first.port).get_data("/keeper/config")[0].decode().split("\n") == expected


@pytest.mark.parametrize("role", ["leader", "follower", "alone"])
def test_a_clean_stop_ends_only_the_sessions_of_keepers_clients(replicas, role):
    for _ in range(1 if role == "alone" else 3):
        replicas.add().with_secret()
    leader = keeper.scale(replicas)
    stopped = next(one for one in replicas if (one is leader) == (role != "follower"))
    clients = keeper_session(stopped.port), wire.open_session(stopped.port, timeout_ms=100_000)
    for client, path in zip(clients, ("/clickhouse", "/resumable"), strict=True):
        client.create(path, flags=wire.EPHEMERAL)
    assert stopped.terminate()[0] == 0
    witness = wire.open_session(stopped.start().port)
    assert (bool(witness.exists("/clickhouse")), bool(witness.exists("/resumable"))) == (False, True)
