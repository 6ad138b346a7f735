"""Servers with the options that production sites turn on, and the settings that each stock client needs to use them."""

import contextlib
import itertools
import shutil
import subprocess
import uuid

import servers
import wire
from test_java import SOURCES, class_path

TLS = wire.CERTIFICATES
USER = "bob"
PASSWORD = "bobsecret"
# The password is `secret`.
SUPER_DIGEST = "super:lK75jTNcA+U9vtVEw5vB51mj/w4="
LOGIN = f"""
Server {{ org.apache.zookeeper.server.auth.DigestLoginModule required user_{USER}="{PASSWORD}"; }};
Client {{ org.apache.zookeeper.server.auth.DigestLoginModule required username="{USER}" password="{PASSWORD}"; }};
"""
BASE_SETTINGS = {
    "tickTime": 500,
    "initLimit": 40,
    "syncLimit": 20,
    "maxSessionTimeout": 60000,
    "maxClientCnxns": 0,
    "4lw.commands.whitelist": "*",
    "extendedTypesEnabled": "true",
    "znode.container.checkIntervalMs": 100,
    "admin.enableServer": "false",
    "DigestAuthenticationProvider.superDigest": SUPER_DIGEST,
}
# The zoo.cfg keys of each option. `Site` implements those that need more.
OPTIONS = {
    "tls": {"ssl.clientAuth": "none"},
    "certificates": {"ssl.clientAuth": "need"},
    "follower": {},
    "observer": {},
    "sasl": {"sessionRequireClientSASLAuth": "true", "authProvider.1": "org.apache.zookeeper.server.auth.SASLAuthenticationProvider"},
    "epoll": {},
    "shards": {},
    "keeper": {"keeper.enabled": "true"},
    "feed": {"feed.always_buffer": "true", "feed.retention_s": 600},
    "audit": {"audit.enable": "true"},
    "memory": {},
}
# The server takes half of what this leaves as its memory.
MEMORY_LIMIT = ["prlimit", f"--as={700 << 20}"]
NODES_PER_MULTI = 100


class Site:
    """A context manager for one server, or three if the options name a role. `settings` override those of the options."""

    def __init__(self, options, settings=None):
        self.options = set(options)
        self.has_tls = bool(self.options & {"tls", "certificates"})
        self.servers = []
        self.home = servers.fresh_dir()
        self.login = self.write_private("login.conf", LOGIN)
        self.password_file = self.write_private("password", PASSWORD)
        self.role = next((role for role in ("follower", "observer") if role in self.options), "standalone")
        common = dict(BASE_SETTINGS)
        for option in self.options:
            common |= OPTIONS[option]
        if self.role != "standalone":
            common |= self.membership()
        for number in range(1, 2 if self.role == "standalone" else 4):
            self.servers.append(self.make_server(number, common | (settings or {})))

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        for server in self.servers:
            if kind:
                print(f"== {server.home.name}\n{server.log()[-3000:]}")
            server.remove()
        shutil.rmtree(self.home)

    def write_private(self, name, text):
        path = self.home / name
        path.write_text(text)
        path.chmod(0o600)
        return path

    def membership(self):
        lines = {f"server.{number}": f"127.0.0.1:{servers.free_port()}:{servers.free_port()}" for number in (1, 2, 3)}
        if self.role == "observer":
            lines["server.3"] += ":observer"
        return lines

    def make_server(self, number, settings):
        server = servers.Server(home=self.home / f"server{number}")
        server.data_dir.mkdir(parents=True)
        (server.data_dir / "myid").write_text(f"{number}\n")
        server.settings = {"dataDir": server.data_dir, "admin.serverPort": servers.free_port(), **settings}
        if self.has_tls:
            server.port = wire.SecurePort(server.port)
            server.settings["secureClientPort"] = server.port
            server.settings["ssl.keyStore.location"] = TLS / "server.pem"
            server.settings["ssl.trustStore.location"] = TLS / "ca.pem"
            server.java_options.append("-Dzookeeper.serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory")
        else:
            server.settings["clientPort"] = server.port
        if "sasl" in self.options:
            server.settings["java.security.auth.login.config"] = self.login
            server.java_options += [f"-Djava.security.auth.login.config={self.login}", "-Dzookeeper.fips-mode=false"]
        if "audit" in self.options:
            server.settings["audit.file"] = server.home / "audit.log"
        if "memory" in self.options and not server.apache:
            server.prefix = list(MEMORY_LIMIT)
        server.flags = ["--shards", "4" if "shards" in self.options else "1"]
        if "epoll" in self.options:
            server.flags += ["--runtime", "epoll"]
        server.config = server.home / "zoo.cfg"
        server.config.write_text("".join(f"{key}={value}\n" for key, value in server.settings.items()))
        return server

    def start(self):
        """Starts the servers that do not run, and waits until all serve."""
        for server in self.servers:
            if not server.alive():
                server.spawn()
        for server in self.servers:
            wire.eventually(lambda server=server: is_serving(server), servers.START_LIMIT_S)
        return self

    def with_role(self, role):
        """Waits for a server with this role."""
        return wire.eventually(lambda: next((server for server in self.servers if mode(server) == role), None))

    def kazoo_options(self):
        options = {}
        if self.has_tls:
            options |= {"use_ssl": True, "ca": str(TLS / "ca.pem")}
        if "certificates" in self.options:
            options |= {"certfile": str(TLS / "alice.pem"), "keyfile": str(TLS / "alice.pem")}
        if "sasl" in self.options:
            options["sasl_options"] = {"mechanism": "DIGEST-MD5", "username": USER, "password": PASSWORD}
        return options

    def java_command(self, program, *arguments):
        """Compiles a program of java/, and returns the command that runs it as a client of this site."""
        classes = self.home / "classes"
        compiler = ["javac", "-proc:none", "-d", classes, "-cp", class_path(), "-sourcepath", SOURCES, SOURCES / f"{program}.java"]
        subprocess.run(compiler, check=True)
        properties = {}
        if self.has_tls:
            properties["zookeeper.client.secure"] = "true"
            properties["zookeeper.clientCnxnSocket"] = "org.apache.zookeeper.ClientCnxnSocketNetty"
            properties["zookeeper.ssl.trustStore.location"] = TLS / "ca.pem"
        if "certificates" in self.options:
            properties["zookeeper.ssl.keyStore.location"] = TLS / "alice.pem"
        if "sasl" in self.options:
            properties["java.security.auth.login.config"] = self.login
            properties["zookeeper.fips-mode"] = "false"
        flags = ["-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", *(f"-D{key}={value}" for key, value in properties.items())]
        return ["java", *flags, "-cp", f"{classes}:{class_path()}", program, *arguments]

    def c_environment(self, hosts):
        """Returns the variables that c/connect.c reads. That client cannot use TLS without a certificate of its own."""
        variables = {"SITE_HOSTS": hosts}
        if self.has_tls:
            variables |= {"SITE_CA": str(TLS / "ca.pem"), "SITE_CERTIFICATE": str(TLS / "alice.pem")}
        if "sasl" in self.options:
            variables |= {"SITE_USER": USER, "SITE_PASSWORD_FILE": str(self.password_file)}
        return variables


def mode(server):
    """Like `servers.mode`, also over TLS."""
    with contextlib.suppress(OSError), wire.connect(server.port) as sock:
        sock.sendall(b"srvr")
        for line in sock.makefile():
            if line.startswith("Mode: "):
                return line.split()[1]
    return ""


def is_serving(server):
    assert server.alive(), f"the server exited with {server.child.returncode}:\n{server.log()}"
    return (server.apache or server.serves()) and mode(server)


def super_session(server):
    connection = wire.open_session(server.port, timeout_ms=60000)
    connection.sock.settimeout(60)
    assert connection.auth("digest", b"super:secret").err == wire.OK
    return connection


def table_path(number):
    return f"/ballast/{uuid.uuid5(uuid.NAMESPACE_OID, str(number))}"


def part_paths(number):
    """Returns the paths of one table's parts, which are as long as those of ClickHouse."""
    parts = f"{table_path(number)}/replicas_chi-events-main-0-1.clickhouse.svc.cluster.local_parts"
    return [parts, *(f"{parts}/20260115_{part}_{part}_0" for part in range(NODES_PER_MULTI - 2))]


def create_table(connection, number):
    """Returns whether the table fits in the tree."""
    paths = [table_path(number), *part_paths(number)]
    creates = [(wire.CREATE, wire.create_record(path, bytes(1000))) for path in paths]
    reply = connection.call(wire.MULTI, wire.multi_record(*creates))
    codes = {reply.err} if reply.err else {code for _, code, _ in wire.multi_results(reply.body)}
    assert codes == {wire.OK} or wire.SYSTEM_ERROR in codes, codes
    return codes == {wire.OK}


def fill(server):
    """Fills the tree below /ballast until the server refuses, and deletes a tenth. Returns the number of tables that remain."""
    connection = super_session(server)
    connection.create("/ballast")
    count = next(number for number in itertools.count() if not create_table(connection, number))
    kept = count * 9 // 10
    assert kept > 100, "the tree is too small to stand for a real one"
    for number in range(kept, count):
        paths = reversed([table_path(number), *part_paths(number)])
        results = connection.multi(*((wire.DELETE, wire.path_version(path)) for path in paths))
        assert {code for _, code, _ in results} == {wire.OK}
    connection.ok(wire.CLOSE_SESSION)
    connection.close()
    return kept
