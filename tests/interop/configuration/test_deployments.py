"""The image's entry point with the variables of other ZooKeeper images, and certificates as openssl and keytool make them by default."""

import os
import socket
import ssl
import subprocess

import pytest
import servers
import wire
from copies import falconer, responds
from sessions import end, kazoo_client

pytestmark = pytest.mark.falconer_only("these are Falconer's own scripts and commands")
DEFAULTS = {
    **{"ZOO_ADMINSERVER_ENABLED": "true", "ZOO_AUTOPURGE_PURGEINTERVAL": "0", "ZOO_AUTOPURGE_SNAPRETAINCOUNT": "3", "ZOO_INIT_LIMIT": "5"},
    **{"ZOO_MAX_CLIENT_CNXNS": "60", "ZOO_STANDALONE_ENABLED": "true", "ZOO_SYNC_LIMIT": "2", "ZOO_TICK_TIME": "2000"},
}


def enter(home, **variables):
    """Runs the entry point, and returns its result and the zoo.cfg."""
    directories = {f"ZOO_{name}_DIR": str(home) for name in ("CONF", "DATA", "DATA_LOG", "LOG")}
    command = [servers.ROOT / "packaging/zookeeper/bin/docker-entrypoint.sh", "true"]
    done = subprocess.run(command, env={"PATH": os.environ["PATH"], **DEFAULTS, **directories, **variables}, capture_output=True, text=True)
    lines = (home / "zoo.cfg").read_text().splitlines() if done.returncode == 0 else []
    return done, dict(line.split("=", 1) for line in lines if line)


@pytest.mark.parametrize(
    "variables",
    [
        {"ZOOKEEPER_SERVER_ID": "2", "ZOOKEEPER_SERVERS": "a:1:2;b:1:2", "ZOOKEEPER_CLIENT_PORT": "7", "ZOOKEEPER_TICK_TIME": "900"},
        {"ZOO_SERVER_ID": "2", "ZOO_SERVERS": "a:1:2,b:1:2::2", "ZOO_PORT_NUMBER": "7", "ZOO_TICK_TIME": "900", "ZOO_ENABLE_AUTH": "no"},
    ],
)
def test_other_images_form_an_ensemble(tmp_path, variables):
    # The second start finds the files of the first.
    for _ in range(2):
        done, config = enter(tmp_path, ZOOKEEPER_PORT="tcp://127.0.0.1:2181", ZOOKEEPER_COLOUR="red", **variables)
        assert {"clientPort": "7", "tickTime": "900"}.items() <= config.items(), done
        assert [config[key].removesuffix(";7") for key in ("server.1", "server.2")] == ["a:1:2", "b:1:2"]
        assert (tmp_path / "myid").read_text() == "2\n" and "ZOOKEEPER_COLOUR has no effect" in done.stderr
        assert "ZOOKEEPER_PORT" not in done.stderr


def test_no_variables_give_a_standalone_server(tmp_path):
    done, config = enter(tmp_path, ZOO_4LW_COMMANDS_WHITELIST="*")
    assert (done.stderr, config["server.1"], config["4lw.commands.whitelist"]) == ("", "localhost:2888:3888;2181", "*")


def test_tls_variables(tmp_path):
    _, config = enter(tmp_path, ZOOKEEPER_SECURE_CLIENT_PORT="7", ZOOKEEPER_SSL_KEYSTORE_LOCATION="/k", ZOOKEEPER_SSL_CLIENT_AUTH="need")
    assert {"secureClientPort": "7", "ssl.keyStore.location": "/k", "ssl.clientAuth": "need"}.items() <= config.items()
    assert "clientPort" not in config and "server.1" not in config


@pytest.mark.parametrize(
    "name", ["ZOO_ENABLE_AUTH", "ZOO_TLS_CLIENT_AUTH", "ZOO_SERVER_USERS", "ZOOKEEPER_SERVERS", "ZOO_SSL_X", "ZK_REPLICAS"]
)
def test_membership_and_security_are_never_dropped(tmp_path, name):
    done, _ = enter(tmp_path, **{name: "yes"})
    assert done.returncode == 2 and name in done.stderr and not (tmp_path / "zoo.cfg").exists()


def test_variables_that_confluents_image_ignores_are_only_named(tmp_path):
    ignored = {"ZOOKEEPER_JAAS_LOGIN_RENEW": "3600000", "ZOOKEEPER_REQUIRE_CLIENT_AUTH_SCHEME": "sasl", "ZOOKEEPER_PEER_PORT": "2888"}
    done, config = enter(tmp_path, ZOOKEEPER_CLIENT_PORT="2181", **ignored)
    assert config["clientPort"] == "2181" and all(f"{name} has no effect" in done.stderr for name in ignored)


def test_an_existing_file_does_not_drop_security(tmp_path):
    enter(tmp_path)
    done, _ = enter(tmp_path, ZOO_TLS_QUORUM_ENABLE="true")
    assert done.returncode == 2 and "sslQuorum" in done.stderr


def test_confluent_groups_and_irregular_names(tmp_path):
    variables = {
        "SERVER_ID": "1",
        "SERVERS": "localhost:1:2;localhost:3:4",
        "GROUPS": "1:2",
        "WEIGHTS": "2;1",
        "JUTE_MAX_BUFFER": "4000000",
    }
    variables |= {"X509_AUTHENTICATION_PROVIDER_SUPER_USER": "CN=a", "QUORUM_LISTEN_ON_ALL_IPS": "false", "LOG4J_ROOT_LOGLEVEL": "WARN"}
    done, _ = enter(tmp_path, **{f"ZOOKEEPER_{name}": value for name, value in variables.items()})
    settings = falconer("serve", tmp_path / "zoo.cfg", "--check", "--strict").stdout.decode()
    assert done.stderr == "" and all(text in settings for text in ("weight = 2", "4000000", "CN=a", 'level = "warn"')), settings


def test_bitnami_authentication_tls_and_metrics(make_server, tmp_path):
    server, tls, secure, metrics = make_server(), servers.ROOT / "tests/tls", servers.free_port(), servers.free_port()
    (tmp_path / "passwords").write_text('first, a"b\\c&\n')
    variables = {
        **{"ENABLE_AUTH": "yes", "SERVER_USERS": "ann;bob", "SERVER_PASSWORDS_FILE": tmp_path / "passwords", "PORT_NUMBER": server.port},
        **{"TLS_CLIENT_ENABLE": "true", "TLS_CLIENT_KEYSTORE_FILE": tls / "server.pem", "TLS_CLIENT_TRUSTSTORE_FILE": tls / "ca.pem"},
        **{"TLS_PORT_NUMBER": secure, "ENABLE_PROMETHEUS_METRICS": "yes", "PROMETHEUS_METRICS_PORT_NUMBER": metrics},
        **{"ENABLE_ADMIN_SERVER": "no", "CFG_4lw_commands_whitelist": "ruok"},
    }
    for _ in range(2):
        done, _ = enter(server.home, **{f"ZOO_{name}": str(value) for name, value in variables.items()})
        assert (done.returncode, done.stderr) == (0, "")
    server.config = server.home / "zoo.cfg"
    client = kazoo_client(server.start(), sasl_options={"mechanism": "DIGEST-MD5", "username": "bob", "password": 'a"b\\c&'})
    client.create("/a")
    end(client)
    assert wire.open_session(server.port).code(wire.EXISTS, wire.path_watch("/a")) == -124
    over_tls = ("get", "/a", "--server", f"localhost:{secure}", "--sasl", "ann:first", "--tls-ca", tls / "ca.pem")
    falconer(*over_tls, "--tls-cert", tls / "alice.pem")
    assert b"certificate" in falconer(*over_tls, code=None).stderr
    assert servers.four_letters(server.port, b"ruok") == "imok" and responds(f"http://127.0.0.1:{metrics}/metrics")


@pytest.mark.parametrize("name", ["ZOO_DATA_LOG_DIR", "ZOO_LOG_DIR"])
def test_a_directory_variable_may_be_empty(tmp_path, name):
    done, config = enter(tmp_path, **{name: ""})
    assert (done.stderr, config["dataLogDir"]) == ("", str(tmp_path))


def test_readiness_checks_of_other_images(make_server):
    server = make_server({"admin.serverPort": 0})
    path = f"{servers.ROOT}/packaging/zookeeper/bin:{servers.BINARY.parent}:{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "ZOO_PORT_NUMBER": str(server.port)}
    checks = [["cub", "zk-ready", f"localhost:{server.port}/chroot", "0"], ["healthcheck.sh"]]
    assert [subprocess.run(check, env=environment).returncode for check in checks] == [1, 1]
    command = ["zkServer.sh", "start-foreground", server.write_config(server.settings)]
    server.child = subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True)
    with server.child.stdout as output:
        assert f"binding to port 0.0.0.0/0.0.0.0:{server.port}" in output.readline()
        assert "Started AdminServer" in output.readline()
    for check in [*checks, ["zookeeper-shell", server.hosts, "ls", "/"]]:
        subprocess.run(check, env=environment, check=True)


@pytest.mark.parametrize("script", ["zookeeper-env.sh", "java.env"])
def test_the_scripts_use_the_variables_of_an_environment_script(make_server, script):
    tls, port = servers.ROOT / "tests/tls", servers.free_port()
    stores = {"ssl.keyStore.location": tls / "server.pem", "ssl.trustStore.location": tls / "ca.pem"}
    server = make_server({"secureClientPort": port, **stores})
    server.write_config(server.settings).rename(server.home / "other.cfg")
    flags = " ".join(f"-Dzookeeper.{key}={value}" for key, value in {"client.secure": "true", **stores}.items())
    variables = f'ZOOCFG=other.cfg\nZOOPIDFILE=$PWD/server.pid\nexport ZOO_LOG_DIR=$PWD/output\nCLIENT_JVMFLAGS="{flags}"\n'
    (server.home / script).write_text(variables)
    path = f"{servers.ROOT}/packaging/zookeeper/bin:{servers.BINARY.parent}:{os.environ['PATH']}"

    def run(*command):
        return subprocess.run(command, cwd=server.home, env={**os.environ, "PATH": path, "ZOOCFGDIR": str(server.home)}).returncode

    assert run("zkServer.sh", "start") == 0
    try:
        assert (server.home / "server.pid").exists()
        (output,) = server.home.glob("output/*.out")
        wire.eventually(lambda: servers.SERVING in output.read_text(), within_s=40)
        assert run("zkCli.sh", "-server", f"localhost:{port}", "ls", "/") == 0
    finally:
        assert run("zkServer.sh", "stop") == 0
    assert not (server.home / "server.pid").exists()


def test_a_script_that_moves_the_configuration_keeps_its_protections(make_server, tmp_path):
    server = make_server({})
    server.write_config(server.settings)
    flags = "-Dzookeeper.enforce.auth.enabled=true -Dzookeeper.enforce.auth.schemes=digest"
    (tmp_path / "zookeeper-env.sh").write_text(f'ZOOCFGDIR={server.home}\nSERVER_JVMFLAGS="{flags}"\n')
    path = f"{servers.ROOT}/packaging/zookeeper/bin:{servers.BINARY.parent}:{os.environ['PATH']}"
    server.falconer_command = lambda: ["env", f"PATH={path}", f"ZOOCFGDIR={tmp_path}", "zkServer.sh", "start-foreground"]
    anonymous = subprocess.run([servers.BINARY, "ls", "/", "--server", server.start().hosts], capture_output=True, text=True)
    assert anonymous.returncode != 0 and "authentication" in anonymous.stderr.lower()


def test_a_server_behind_nat_is_pointed_to_the_setting(make_server):
    # The server fails to bind this address, and so sends nothing.
    server = make_server({"server.1": "192.0.2.1:2888:3888", "standaloneEnabled": "false", "admin.enableServer": "false"})
    server.data_dir.mkdir()
    (server.data_dir / "myid").write_text("1")
    secret = server.home / "secret"
    secret.write_text("s" * 32)
    secret.chmod(0o600)
    server.settings["peerSecretFile"] = secret
    assert server.spawn().wait() != 0
    assert "quorumListenOnAllIPs" in server.log()


def test_a_java_agent_is_reported():
    assert b"ignoring -javaagent" in falconer("serve", "--check", JVMFLAGS="-Xmx1g -javaagent:/exporter.jar=7071:/a.yml").stderr


def test_common_name_and_key_usage(make_server, tmp_path):
    def issue(name, cn, *options):
        request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-subj", f"/CN={cn}"]
        subprocess.run([*request, "-keyout", f"{name}.key", "-out", f"{name}.crt", *options], cwd=tmp_path, check=True, capture_output=True)
        (tmp_path / name).write_text((tmp_path / f"{name}.key").read_text() + (tmp_path / f"{name}.crt").read_text())
        (tmp_path / name).chmod(0o600)
        return tmp_path / name

    issue("ca", "CA")
    signed = ["-CA", "ca.crt", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE"]
    ca, port = tmp_path / "ca.crt", servers.free_port()
    own, encrypting = issue("own", "localhost", *signed), issue("encrypting", "a", *signed, "-addext", "keyUsage=keyAgreement")
    make_server({"secureClientPort": port, "ssl.keyStore.location": own, "ssl.trustStore.location": ca}).start()
    tls = ("--tls-ca", ca, "--tls-cert", own, "--timeout", 3)
    falconer("ls", "/", "--server", f"localhost:{port}", *tls)
    assert b"another host" in falconer("ls", "/", "--server", f"127.0.0.1:{port}", *tls, code=None).stderr
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ca)
    context.load_cert_chain(encrypting)
    with context.wrap_socket(socket.create_connection(("127.0.0.1", port), 5), server_hostname="localhost") as connection:
        with pytest.raises(ssl.SSLError, match="(?i)certificate"):
            connection.recv(1)
