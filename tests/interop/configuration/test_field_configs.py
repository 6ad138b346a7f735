"""Configurations that ZooKeeper starts from start Falconer with the same meaning.

The oracles are ZooKeeper (ZOOKEEPER_ORACLE=1), and java.util.Properties for the syntax of a zoo.cfg.
"""

import os
import random
import signal
import socket
import subprocess
import tomllib

import pytest
import servers
import wire
from kazoo.security import ACL, Id
from test_auth import by_sasl, started, stopped

BASE = {"tickTime": 2000, "clientPortAddress": "127.0.0.1", "admin.enableServer": "false"}
SASL_PROVIDER = {"authProvider.1": "org.apache.zookeeper.server.auth.SASLAuthenticationProvider"}
DIGEST_MODULE = "org.apache.zookeeper.server.auth.DigestLoginModule"
PLAIN_MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule"
USERS = f'Server {{\n  {DIGEST_MODULE} required\n  user_shop="pear";\n}};\n'
REQUIRE_SASL = "-Dzookeeper.sessionRequireClientSASLAuth=true"
AUTH_REQUIRED = -124


def check(file, *flags, **environment):
    command = [servers.BINARY, "serve", file, "--check", *flags]
    return subprocess.run(command, capture_output=True, text=True, env={**os.environ, **environment}, timeout=30, check=False)


def settings_of(file, **environment):
    done = check(file, **environment)
    assert done.returncode == 0, done.stderr
    return tomllib.loads(done.stdout)


def set_options(server, options, source="-D"):
    """Passes JVM options to the server. ZooKeeper runs without its start script here, so it always gets them on its command line."""
    if server.apache:
        server.java_options = [*options, "-Dzookeeper.fips-mode=false"]
    elif source == "-D":
        server.flags += options
    elif source.isupper():
        server.prefix = ["env", f"{source}=-Xmx1g {' '.join(options)}"]
    else:
        (server.home / source).write_text(f'export SERVER_JVMFLAGS="$SERVER_JVMFLAGS -Xmx1g {" ".join(options)}"\n')
    return server


def write_jaas(server, text):
    """Writes a world-readable JAAS file and returns the option that names it."""
    file = server.home / "jaas.conf"
    file.write_text(text)
    file.chmod(0o644)
    return f"-Djava.security.auth.login.config={file}"


def anonymous_create(server):
    return wire.open_session(server.port).code(wire.CREATE, wire.create_record("/anonymous"))


def assert_shop_logs_in(server):
    client = started(by_sasl(server.port, "shop", "pear"))
    client.create("/own", acl=[ACL(31, Id("auth", ""))])
    assert client.get_acls("/own")[0] == [ACL(31, Id("sasl", "shop"))]
    stopped(client)


@pytest.mark.parametrize(
    ("before", "after", "warning"),
    [
        (b"", b"maxTimeToWaitForEpoch=2000\n", "maxTimeToWaitForEpoch: no effect"),
        (b"", b"client.secure=true\n", "client.secure: no effect"),
        (b"", b"autopurge.purgeInteval=12\n", 'did you mean "autopurge.purgeInterval"?'),
        (b"", b"autopurge.snapRetainCount=1\n", "using 3"),
        (b"", b"4lw.commands.whitelist=srvr,reqs\n", '"reqs"'),
        (b"", b"snapCount=1000 # a comment\n", "using the default"),
        (b"tickTime=soon\n", b"", "overridden by"),
        (b"# f\xfcr den Laden\n", b"", ""),
        (b"\xef\xbb\xbf# the shop\n", b"", ""),
    ],
)
def test_lines_that_zookeeper_tolerates(make_server, before, after, warning):
    server = make_server(BASE)
    server.config = server.write_config(BASE)
    server.config.write_bytes(before + server.config.read_bytes() + after)
    assert anonymous_create(server.start()) == wire.OK
    assert servers.ORACLE or warning in server.log()


@pytest.mark.falconer_only("--check is Falconer's own")
def test_strict_rejects_an_unknown_key(tmp_path):
    file = tmp_path / "zoo.cfg"
    file.write_text("dataDir=/d\ntikTime=2000\n")
    done = [check(file), check(file, "--strict")]
    assert [each.returncode for each in done] == [0, 2]
    assert all('zoo.cfg:2: unknown key "tikTime", did you mean "tickTime"?' in each.stderr for each in done)


def test_foreign_files_in_the_data_directory(make_server):
    server = make_server(BASE)
    server.data_dir.mkdir()
    (server.home / "id").write_text("1\r\n")
    (server.home / "id").chmod(0o444)
    (server.data_dir / "myid").symlink_to("../id")
    assert anonymous_create(server.start()) == wire.OK


@pytest.mark.parametrize("source", ["-D", "JVMFLAGS", "SERVER_JVMFLAGS", "KAFKA_OPTS", "java.env", "zookeeper-env.sh"])
def test_jvm_options_require_sasl(make_server, source):
    server = make_server({**BASE, **SASL_PROVIDER})
    set_options(server, [write_jaas(server, USERS), REQUIRE_SASL], source).start()
    assert anonymous_create(server) == AUTH_REQUIRED
    assert_shop_logs_in(server)
    assert servers.ORACLE or ("chmod o= " in server.log() and "pear" not in server.log())


def test_a_line_overrides_a_system_property(make_server):
    server = set_options(make_server({**BASE, "sessionRequireClientSASLAuth": "false"}), [REQUIRE_SASL], "JVMFLAGS").start()
    assert anonymous_create(server) == wire.OK
    assert servers.ORACLE or "JVMFLAGS: zookeeper.sessionRequireClientSASLAuth: no effect, overridden by" in server.log()


@pytest.mark.falconer_only("TOML is Falconer's own format")
def test_toml_overrides_the_environment(tmp_path):
    file = tmp_path / "falconer.toml"
    file.write_text("[data]\nsnapshot_txns = 5\n")
    flags = f"{REQUIRE_SASL} -Dzookeeper.snapCount=6"
    found = settings_of(file, JVMFLAGS=flags)
    assert (found["data"]["snapshot_txns"], found["auth"]["required"]) == (5, "sasl")
    assert "JVMFLAGS: data.snapshot_txns: no effect, overridden by" in check(file, JVMFLAGS=flags).stderr


@pytest.mark.parametrize(
    "jaas",
    [USERS.replace("required", f"required; {PLAIN_MODULE} optional"), USERS.replace("pear", "${shop.password}")],
    ids=["other-module", "placeholder"],
)
def test_jaas_users(make_server, jaas):
    server = make_server({**BASE, **SASL_PROVIDER})
    assert_shop_logs_in(set_options(server, [write_jaas(server, jaas), "-Dshop.password=pear"]).start())


def test_required_sasl_without_users_rejects_every_client(make_server):
    server = make_server({**BASE, **SASL_PROVIDER})
    set_options(server, [write_jaas(server, USERS.replace("Server", "QuorumServer")), REQUIRE_SASL]).start()
    assert anonymous_create(server) == AUTH_REQUIRED
    client = wire.open_session(server.port)
    client.code(wire.SASL, wire.buffer(b""))
    assert client.code(wire.CREATE, wire.create_record("/after-sasl")) == AUTH_REQUIRED
    assert servers.ORACLE or ("has no section Server" in server.log() and "no client can authenticate by sasl" in server.log())


@pytest.mark.needs("ipv6")
def test_all_addresses_means_both_families(make_server):
    server = make_server({"tickTime": 2000, "admin.enableServer": "false", "4lw.commands.whitelist": "*"}).start()
    with socket.create_connection(("::1", server.port), timeout=10) as connection:
        connection.sendall(b"ruok")
        assert connection.recv(4) == b"imok"
    client = wire.open_session(server.port)
    client.create("/v4", b"x", acl=[(31, "ip", "127.0.0.1")])
    assert client.get_data("/v4")[0] == b"x"
    assert " /127.0.0.1:" in servers.four_letters(server.port, b"cons")


@pytest.mark.falconer_only("ZooKeeper does not reload its configuration")
def test_a_reload_names_the_settings_that_need_a_restart(make_server):
    server = make_server(BASE).start()
    server.write_config({**BASE, "enforce.auth.enabled": "true", "enforce.auth.schemes": "digest"})
    server.child.send_signal(signal.SIGHUP)
    wire.eventually(lambda: any("until the server restarts" in line and "auth.required" in line for line in server.log().splitlines()))


@pytest.mark.falconer_only("--check is Falconer's own")
@pytest.mark.parametrize(
    ("encoding", "newline"), [("utf-8-sig", "\r\n"), ("utf-16", "\r\n"), ("utf-16-be", "\n"), ("cp1252", "\r\n"), ("utf-8", "\r")]
)
def test_files_as_editors_save_them(tmp_path, encoding, newline):
    def save(name, text):
        mark = "\ufeff" if encoding == "utf-16-be" else ""
        (tmp_path / name).write_text(mark + text, encoding=encoding, newline=newline)
        return tmp_path / name

    jaas = save("jaas.conf", f"// für den Laden\n{USERS}")
    save("myid", "7\n")
    lines = [f"dataDir={tmp_path}", "# für den Laden", f"java.security.auth.login.config={jaas}", "letAnySaslUserDoX=jeder\\", "  männ"]
    file = save("zoo.cfg", "\n".join(lines))
    if encoding == "cp1252":
        assert "zoo.cfg:4: letAnySaslUserDoX: not UTF-8" in check(file).stderr
        lines[-1] = "  m\\u00e4nn"
        save("zoo.cfg", "\n".join(lines))
    found = settings_of(file)
    assert (found["server"]["id"], found["sasl"]["every_user"]) == (7, "jedermänn")
    assert "contains passwords" in check(file).stderr
    # TOML and the shell do not end a line at a carriage return alone.
    if newline != "\r":
        assert settings_of(save("falconer.toml", "[client]\nport = 5\n"))["client"]["port"] == 5
        save("java.env", "JVMFLAGS=-Dzookeeper.snapCount=5\n")
        assert settings_of(file)["data"]["snapshot_txns"] == 5


@pytest.mark.falconer_only("--check is Falconer's own")
def test_text_in_another_encoding_is_rejected_with_its_line(tmp_path):
    file, jaas = tmp_path / "zoo.cfg", tmp_path / "jaas.conf"
    file.write_text(f"dataDir={tmp_path}\n", encoding="utf-16-le")
    assert "zoo.cfg:1: contains a NUL, as UTF-16 without a byte order mark" in check(file).stderr
    file.write_text(f"dataDir={tmp_path}\njava.security.auth.login.config={jaas}\n")
    jaas.write_text('Server {\n org.apache.zookeeper.server.auth.DigestLoginModule required user_bob="geheimnüs"; };', encoding="latin-1")
    assert "line 2: not UTF-8" in check(file).stderr


@pytest.mark.falconer_only("the oracle is java.util.Properties")
def test_the_syntax_is_that_of_java_properties(tmp_path):
    pieces = [b"dataDir", b"dataDir=", b"\ndataDir", b"data\\\n Dir", b"=", b":", b" ", b"\t", b"\f", b"\n", b"\r", b"\r\n", b"#", b"!"]
    pieces += [b"\\", b"\\\n", b"\\\r\n", b"\\\\", b"\\t", b"\\u00e9", b"\\ud83d\\ude00", b"a", b"b", b"\xfc", b"["]
    rng = random.Random(int(os.environ.get("SEED", "1")))
    files = [tmp_path / f"{number}.cfg" for number in range(200)]
    for file in files:
        file.write_bytes(b"dataDir=first\n" + b"".join(rng.choices(pieces, k=rng.randrange(12))) + rng.choice([b"", b"\ndataDir=last"]))
    command = ["java", servers.ROOT / "tests" / "interop" / "java" / "ReadProperties.java", *files]
    expected = subprocess.run(command, capture_output=True, text=True, timeout=50, check=True).stdout.splitlines()
    for file, line in zip(files, expected, strict=True):
        done = check(file)
        found = tomllib.loads(done.stdout)["data"]["dir"] if done.returncode == 0 else ""
        wanted = bytes.fromhex(line).decode()
        # Java reads this byte as Latin-1.
        if "\xfc" in wanted:
            assert "not UTF-8" in done.stderr, (file.read_bytes(), done.stdout)
        else:
            assert found == wanted, (file.read_bytes(), done.stderr)
