"""The ZooKeeper-compatible image, used as the official image is."""

import json
import os
import subprocess

import leak_probe
import pytest
from containers import ROOT, Container, address, http_get, issue_certificate
from kazoo.client import KazooClient

SECRET = "0123456789abcdef" * 2
NAMES = [f"--add-host=zoo{host}:{address(host)}" for host in (1, 2, 3)]


def environment(**variables):
    return [f"--env={name}={value}" for name, value in variables.items()]


def mode(container):
    return container.execute("zkServer.sh", "status").stdout.splitlines()[-1]


def test_defaults(tmp_path):
    volumes = []
    for name in ("data", "datalog"):
        (tmp_path / name).mkdir()
        volumes.append(f"--volume={tmp_path / name}:/{name}")
    server = Container(1, [*volumes, *environment(ZOO_4LW_COMMANDS_WHITELIST="*")]).wait_until_serving()
    assert "not pinned" in server.log()
    assert "Uid:\t1000\t1000" in server.execute("cat", "/proc/1/status").stdout
    assert (tmp_path / "data/myid").read_text() == "1\n" and list((tmp_path / "datalog").glob("log.*"))

    assert mode(server) == "Mode: standalone"
    assert server.execute("sh", "-c", "echo ruok | nc -w 2 localhost 2181").stdout == "imok"
    server.execute("sh", "-c", "nc -z localhost 2181 && curl -fs localhost:8080/commands/ruok && wget -qO- localhost:8080/commands/ruok")
    assert json.loads(http_get(1, 8080, "/commands/ruok"))["error"] is None

    server.execute("zkCli.sh", "create", "/kept", '{"a":1}')
    server.execute("zkCli.sh", "setquota", "-N", "1", "/kept")
    server.stop()
    server = Container(1, volumes).wait_until_serving()
    assert server.execute("zkCli.sh", "get", "/kept").stdout == '{"a":1}\n'


def test_nothing_leaks_to_other_hosts_or_users():
    password = leak_probe.PASSWORD
    variables = environment(ZOOKEEPER_SSL_KEYSTORE_PASSWORD=password, ZOO_4LW_COMMANDS_WHITELIST="*", FALCONER_PEER_SECRET=password * 5)
    server = Container(1, variables).wait_until_serving()
    other = Container(2, command=["sleep", "infinity"])

    def shell(container):
        return lambda script: container.execute("bash", "-c", f"exec 2>&1; {script}", check=False).stdout

    leak_probe.check(shell(server), shell(other), address(1))
    assert password not in server.log()
    assert server.execute("stat", "-c", "%a", "/conf/zoo.cfg").stdout == "640\n"
    assert mode(server) == "Mode: standalone"


def test_readiness_checks_of_other_images():
    server = Container(1, environment(ZOO_DATA_LOG_DIR=""))
    server.wait_until(lambda: "binding to port 0.0.0.0/0.0.0.0:2181" in server.log())
    server.execute("cub", "zk-ready", "localhost:2181", "10")
    server.execute("zookeeper-shell", "localhost:2181", "ls", "/")
    server.execute("/opt/bitnami/scripts/zookeeper/healthcheck.sh")
    server.execute("/opt/bitnami/zookeeper/bin/zkServer.sh", "status")


def test_zkcli():
    server = Container(1).wait_until_serving()
    children = "".join(f"create /a/{number}\n" for number in range(12))
    server.execute("zkCli.sh", "-server", "localhost:2181", "-timeout", "5000", stdin=f"create /a\n{children}quit\n")
    assert server.execute("zkCli.sh", "create", "-s", "/b", "").stderr == "Created /b0000000001\n"
    client = Container(2, NAMES, ["zkCli.sh", "-server", "zoo1", "ls", "/"])
    assert (client.wait(), client.log()) == (0, "[a, b0000000001, zookeeper]\n")
    assert server.execute("zkCli.sh", "ls", "/a/0").stdout == "[]\n"
    server.execute("zkCli.sh", "deleteall", "/a")
    for failing in (["ls", "/a"], ["get", "/a"], ["create", "/a/b"], ["-server"], ["-timeout", "soon"]):
        done = server.execute("zkCli.sh", *failing, check=False)
        assert done.returncode != 0 and done.stdout == "" and done.stderr != "", failing


def test_variables_become_settings_and_files_win(tmp_path):
    variables = environment(
        ZOO_TICK_TIME=500,
        ZOO_MAX_CLIENT_CNXNS=7,
        ZOO_SERVERS="server.4=0.0.0.0:2888:3888;2182",
        ZOO_MY_ID=4,
        ZOO_CFG_EXTRA="tickTime=700\n  4lw.commands.whitelist=* admin.serverAddress=127.0.0.1",
        JVMFLAGS="-Xmx1g -Dzookeeper.maxCnxns=99",
    )
    server = Container(1, variables).wait_until_serving()
    settings = server.execute("sh", "-c", "echo conf | nc localhost 2182").stdout.splitlines()
    assert {"tickTime=700", "maxClientCnxns=7", "serverId=4", "clientPort=2182"} <= set(settings)
    assert "connections_max = 99" in server.execute("falconer", "serve", "/conf/zoo.cfg", "--check").stdout
    assert mode(server) == "Mode: standalone" and http_get(1, 8080, "/commands/ruok") is None

    (tmp_path / "zoo.cfg").write_text("dataDir=/data\nclientPort=2183\nclientPortAddress=127.0.0.1\n")
    flags = [f"--volume={tmp_path}/zoo.cfg:/conf/zoo.cfg:ro", "--read-only", "--user=1000", "--cap-drop=all"]
    server = Container(2, [*variables, *flags]).wait_until_serving()
    assert "Client port found: 2183." in server.execute("zkServer.sh", "status").stdout
    assert http_get(2, 8080, "/commands/ruok") is None, "the admin port is more exposed than the client port"


def test_ensemble_with_the_secret_from_each_source(tmp_path):
    sources = [environment(FALCONER_PEER_SECRET=SECRET)]
    for permissions in (0o444, 0o400):
        file = tmp_path / f"secret{permissions}"
        file.write_text(SECRET + "\n")
        file.chmod(permissions)
        os.chown(file, 1000, 1000)
        sources.append([f"--volume={file}:/run/secrets/peer:ro", *environment(FALCONER_PEER_SECRET_FILE="/run/secrets/peer")])
    servers = []
    for own, source in enumerate(sources, 1):
        lines = " ".join(f"server.{host}={'0.0.0.0' if host == own else f'zoo{host}'}:2888:3888;2181" for host in (1, 2, 3))
        servers.append(Container(own, [*NAMES, *source, *environment(ZOO_MY_ID=own, ZOO_SERVERS=lines)]))
    for server in servers:
        server.wait_until_serving()
    assert sorted(map(mode, servers)) == ["Mode: follower", "Mode: follower", "Mode: leader"]
    servers[0].execute("zkCli.sh", "create", "/a", "b")
    servers[0].stop()
    servers[2].execute("zkCli.sh", "sync", "/a")
    assert servers[2].execute("zkCli.sh", "get", "/a").stdout == "b\n"
    servers[1].stop()
    servers[2].wait_until(lambda: servers[2].execute("zkServer.sh", "status", check=False).returncode == 1)
    assert all(SECRET not in server.log() for server in servers)


@pytest.mark.parametrize(
    "variables, message",
    [
        ({}, "set FALCONER_PEER_SECRET"),
        ({"FALCONER_PEER_SECRET": "short"}, "has 5 bytes"),
        ({"FALCONER_PEER_SECRET_FILE": "/missing"}, "/missing is not a file"),
        ({"FALCONER_PEER_SECRET": SECRET, "ZOO_TICK_TIME": "soon"}, "tickTime"),
    ],
)
def test_invalid_configuration(variables, message):
    server = Container(1, environment(ZOO_SERVERS="server.1=zoo1:2888:3888;2181 server.2=zoo2:2888:3888;2181", **variables))
    assert server.wait() == 2 and message in server.log(), server.log()


def test_in_the_background():
    shell = Container(1, [], ["sleep", "600"])
    shell.wait_until(lambda: shell.execute("test", "-f", "/data/myid", check=False).returncode == 0)
    script = "zkServer.sh status; echo $?; zkServer.sh start; zkServer.sh start; zkServer.sh restart; zkCli.sh ls /; zkServer.sh stop"
    lines = shell.execute("sh", "-c", script).stdout.splitlines()
    assert lines[1:4] == ["Error contacting service. It is probably not running.", "1", "Starting zookeeper ... STARTED"]
    assert "already running" in lines[4]
    assert lines[5:] == [
        "Stopping zookeeper ... STOPPED",
        "Starting zookeeper ... STARTED",
        "[zookeeper]",
        "Stopping zookeeper ... STOPPED",
    ]


def test_tls_only(tmp_path):
    issue_certificate(tmp_path / "tls", "localhost")
    (tmp_path / "tls/store.pem").write_text((tmp_path / "tls/tls.key").read_text() + (tmp_path / "tls/tls.crt").read_text())
    (tmp_path / "zoo.cfg").write_text("dataDir=/data\nsecureClientPort=2281\n")
    variables = environment(
        JVMFLAGS="-Dzookeeper.ssl.keyStore.location=/tls/store.pem -Dzookeeper.ssl.trustStore.location=/tls/ca.crt",
        CLIENT_JVMFLAGS="-Dzookeeper.client.secure=true",
    )
    server = Container(1, [*variables, f"--volume={tmp_path}/tls:/tls", f"--volume={tmp_path}/zoo.cfg:/conf/zoo.cfg"]).wait_until_serving()
    assert mode(server) == "Mode: standalone"
    assert server.execute("zkCli.sh", "-server", "localhost:2281", "ls", "/").stdout == "[zookeeper]\n"
    assert http_get(1, 8080, "/commands/ruok") is None


def test_the_seccomp_profile_allows_io_uring():
    server = Container(1, [f"--security-opt=seccomp={ROOT}/packaging/seccomp.json"]).wait_until_serving()
    assert "running on epoll" not in server.log() and mode(server) == "Mode: standalone"


def test_volumes_of_zookeeper_need_an_import(tmp_path):
    (tmp_path / "zoo.cfg").write_text(
        f"dataDir={tmp_path}/data\ndataLogDir={tmp_path}/datalog\nclientPort=2181\nadmin.enableServer=false\n"
    )
    main = "org.apache.zookeeper.server.ZooKeeperServerMain"
    with subprocess.Popen(["java", "-cp", f"{ROOT}/target/zookeeper/jars/*", main, tmp_path / "zoo.cfg"]) as zookeeper:
        try:
            client = KazooClient("127.0.0.1:2181", connection_retry={"max_tries": -1, "max_delay": 1})
            client.start(timeout=120)
            client.create("/old", b"data")
            client.stop()
        finally:
            zookeeper.terminate()
    volumes = [f"--volume={tmp_path}/{name}:/{name}" for name in ("data", "datalog")]
    refused = Container(1, volumes)
    assert refused.wait() != 0 and "falconer import /conf/zoo.cfg" in refused.log()
    importer = Container(1, volumes, ["falconer", "import", "/conf/zoo.cfg"])
    assert importer.wait() == 0, importer.log()
    assert Container(1, volumes).wait_until_serving().execute("zkCli.sh", "get", "/old").stdout == "data\n"


@pytest.mark.parametrize("path", ["/data", "/bitnami", "/var/lib/zookeeper/data"])
def test_one_volume_keeps_the_data(path):
    server = Container(1, [f"--volume=only:{path}"]).wait_until_serving()
    server.execute("zkCli.sh", "create", "/kept", "a")
    server.stop()
    server = Container(1, [f"--volume=only:{path}"]).wait_until_serving()
    assert server.execute("zkCli.sh", "get", "/kept").stdout == "a\n" and "only one of" not in server.log()


def test_a_file_that_puts_the_log_outside_the_volume(tmp_path):
    (tmp_path / "zoo.cfg").write_text("dataDir = /data\r\ndataLogDir = /datalog\r\nclientPort=2181\r\n")
    server = Container(1, ["--volume=only:/data", f"--volume={tmp_path}/zoo.cfg:/conf/zoo.cfg"]).wait_until_serving()
    assert "only one of /data and /datalog" in server.log()


def test_a_small_volume_is_told_the_size():
    server = Container(1, ["--tmpfs=/datalog:size=100m"])
    assert server.wait() == 1 and "128 MiB" in server.log(), server.log()


@pytest.mark.parametrize("prefix, separator", [("ZOOKEEPER", ";"), ("ZOO", ",")], ids=["confluent", "bitnami"])
def test_the_variables_of_other_images_form_one_ensemble(prefix, separator):
    shared = {f"{prefix}_SERVERS": separator.join(f"zoo{host}:2888:3888" for host in (1, 2, 3)), "FALCONER_PEER_SECRET": SECRET}
    servers = [Container(own, [*NAMES, *environment(**shared, **{f"{prefix}_SERVER_ID": own})]) for own in (1, 2, 3)]
    assert sorted(mode(server.wait_until_serving()) for server in servers) == ["Mode: follower", "Mode: follower", "Mode: leader"]


@pytest.mark.parametrize("operator", ["official", "altinity"])
def test_in_place_of_clickhouse_keeper(tmp_path, operator):
    members = "".join(f"<server><id>{host - 1}</id><hostname>zoo{host}</hostname><port>9234</port></server>" for host in (1, 2, 3))
    servers = []
    for own in (1, 2, 3):
        home = tmp_path / str(own)
        home.mkdir()
        (home / "own.xml").write_text(
            f"<clickhouse><listen_host>0.0.0.0</listen_host><keeper_server><server_id>{own - 1}</server_id><tcp_port>2181</tcp_port>"
            "<storage_path>/var/lib/clickhouse</storage_path><http_control><port>9123</port></http_control>"
            f"<raft_configuration>{members}</raft_configuration></keeper_server></clickhouse>"
        )
        flags = {
            "official": ["--user=101:101", f"--volume={home}:/keeper:ro", *environment(KEEPER_CONFIG="/keeper/own.xml")],
            "altinity": [f"--volume={home}:/etc/clickhouse-keeper/keeper_config.d:ro"],
        }
        servers.append(Container(own, [*NAMES, *flags[operator], *environment(FALCONER_PEER_SECRET=SECRET)]))
    for server in servers:
        assert "Uid:\t101\t101" in server.wait_until_serving().execute("cat", "/proc/1/status").stdout
        assert '"status":"ok"' in server.execute("wget", "-qO-", "http://127.0.0.1:9123/ready").stdout
        assert server.execute("bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/2181; printf ruok >&3; cat <&3").stdout == "imok"


def keeper_override(tmp_path, text):
    (tmp_path / "d").mkdir()
    (tmp_path / "d/own.xml").write_text(f"<clickhouse><keeper_server>{text}</keeper_server></clickhouse>")
    (tmp_path / "volume").mkdir()
    return [f"--volume={tmp_path}/d:/etc/clickhouse-keeper/keeper_config.d:ro", f"--volume={tmp_path}/volume:/var/lib/clickhouse"]


def test_an_override_extends_keepers_stock_values(tmp_path):
    flags = keeper_override(tmp_path, "<tcp_port>2181</tcp_port>")
    changelog = tmp_path / "volume/coordination/log/changelog_1_100000.bin"
    changelog.parent.mkdir(parents=True)
    changelog.write_bytes(b"")
    refused = Container(1, flags)
    assert refused.wait() == 2 and "is ClickHouse Keeper's data" in refused.log()
    changelog.unlink()
    server = Container(1, flags, ["clickhouse-keeper", "--pid-file=/run/keeper/pid"]).wait_until_serving()
    assert (tmp_path / "volume/coordination/snapshots/superblock").exists() and server.execute("cat", "/run/keeper/pid").stdout == "1\n"

    def query(text, check=True):
        return server.execute("clickhouse-keeper-client", "-h", "localhost", "--port=2181", "-q", text, check=check)

    assert query("ruok").stdout == "imok\n"
    assert "keeper" in server.execute("/usr/bin/clickhouse", "keeper-client", "--host", "127.0.0.1", "--port", "2181", "-q", "ls").stdout
    assert query("get '/keeper/config'").stdout == "server.1=localhost:9234;participant;1\n"
    assert query("create '/a' 'b; c'; get a; ls; exists /a; rm /a; exists /a").stdout == "b; c\na zookeeper\n1\n0\n"
    assert all(query(text, check=False).returncode != 0 for text in ("get /missing", "ls /missing", "reconfig add 'x'", "get '/a"))


def test_data_from_the_image_without_stock_values_stays_in_use(tmp_path):
    flags = keeper_override(tmp_path, "<storage_path>/var/lib/clickhouse</storage_path>")
    stock = (ROOT / "packaging/zookeeper/lib/keeper_config.xml").read_text().splitlines()
    (tmp_path / "old.xml").write_text("".join(line for line in stock if "storage_path" not in line))
    old = Container(1, [*flags, f"--volume={tmp_path}/old.xml:/etc/clickhouse-keeper/keeper_config.xml:ro"]).wait_until_serving()
    old.execute("clickhouse-keeper-client", "-q", "create /kept data")
    old.stop()
    assert Container(1, flags).wait_until_serving().execute("clickhouse-keeper", "client", "-q", "get /kept").stdout == "data\n"
