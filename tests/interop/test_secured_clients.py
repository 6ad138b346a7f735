"""Each client that people have, let in with the certificate or password that is right and turned away with every wrong one: kazoo,
Apache's Java client, and its C client, which `.ci/install c-client` compiles. Falconer only: the settings are its own.
"""

import re
import subprocess

import pytest
import servers
import wire
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError
from kazoo.security import ACL, Id
from test_auth import ALICE, sasl_settings, started, stopped
from test_tls import FILES, kazoo, tls_settings

pytestmark = pytest.mark.falconer_only("these are its certificates and settings")
C_CLIENT = servers.ROOT / "target" / "c-client" / "cli"
# Codes of the C client's own.
CONNECTION_LOSS, CLOSING = -4, -116
INVALID_STATE = -9
WRONG = ["expired", "revoked", "foreign"]
needs_java = pytest.mark.needs("jdk")
needs_c = pytest.mark.needs("c-client")
LOGIN = """
Bob { org.apache.zookeeper.server.auth.DigestLoginModule required username="bob" password="bobsecret"; };
Guesser { org.apache.zookeeper.server.auth.DigestLoginModule required username="bob" password="guessed"; };
"""


@pytest.fixture(scope="module")
def server():
    """Two nodes: one for alice's certificate, one for bob's password."""
    found = sasl_settings(servers.Server(settings=tls_settings(ssl__crlFile=FILES / "revocations.pem")))
    found.secure = found.settings["secureClientPort"]
    found.start()
    maker = started(KazooClient(hosts=found.hosts))
    maker.create("/alice", b"for alice", acl=[ACL(31, Id("x509", ALICE))])
    maker.create("/bob", b"for bob", acl=[ACL(31, Id("sasl", "bob"))])
    with pytest.raises(NoAuthError):
        maker.get("/alice")
    stopped(maker)
    yield found
    found.remove()


def test_kazoo_with_wrong_certificates(server):
    clients = [kazoo(server.secure, name) for name in [None, *WRONG]]
    tries = [client.start_async() for client in clients]
    assert not any(tried.wait(1) for tried in tries)
    stopped(*clients)
    alice = started(kazoo(server.secure))
    assert alice.get("/alice")[0] == b"for alice"
    stopped(alice)


def java(port, clients, *flags):
    """What became of clients of Apache's, given as their properties by name."""
    from test_java import SOURCES, class_path

    words = []
    for name, properties in clients.items():
        words += [*(["--"] if words else []), name, *(f"zookeeper.{key}={value}" for key, value in properties.items())]
    command = ["java", *flags, "-cp", class_path(), SOURCES / "Secured.java", f"localhost:{port}", *words]
    ran = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=100)
    outcomes = [line.split(" ", 1) for line in ran.stdout.splitlines()]
    return {words[0]: words[1] for words in outcomes if words[0] in clients}


@pytest.mark.slow
@pytest.mark.sample(version="TLSv1.3")
@needs_java
@pytest.mark.time_limit(120)
@pytest.mark.parametrize("version", ["TLSv1.2", "TLSv1.3"])
def test_java_with_certificates(server, version):
    secure = {
        "client.secure": "true",
        "clientCnxnSocket": "org.apache.zookeeper.ClientCnxnSocketNetty",
        "ssl.protocol": version,
        "ssl.trustStore.location": FILES / "ca.pem",
        "sasl.client": "false",
    }
    clients = {name: {**secure, "ssl.keyStore.location": FILES / f"{name}.pem"} for name in ["alice", *WRONG]}
    clients["nobody"] = secure
    assert java(server.secure, clients) == {"alice": "served", **dict.fromkeys([*WRONG, "nobody"], "unheard")}


@needs_java
@pytest.mark.time_limit(120)
def test_java_with_passwords(server):
    login = server.home / "logins.conf"
    login.write_text(LOGIN)
    clients = {name: {"sasl.clientconfig": name} for name in ("Bob", "Guesser")}
    flags = [f"-Djava.security.auth.login.config={login}", "-Dzookeeper.fips-mode=false"]
    assert java(server.port, clients, *flags) == {"Bob": "served", "Guesser": "refused"}


def c_client(port, path, *options, environment=None, ends=None):
    """The code that the C client's command line has for a read of this node: the server's, or its own without an answer. One that is
    not let in by its password waits for ever; it is told to end when `ends` is true."""
    command = [str(word) for word in [C_CLIENT, "-h", f"localhost:{port}", *options]]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(command, env=environment, text=True, **pipes) as child:
        try:
            child.stdin.write(f"get {path}\n")
            child.stdin.flush()
            if ends:
                wire.eventually(ends)
                child.stdin.close()
            return next(int(code[1]) for line in child.stdout if (code := re.search(r"(?:rc =|^Error) (-?\d+)", line)))
        finally:
            child.kill()


def certificate(name):
    return "--ssl", ",".join([str(FILES / "ca.pem"), *[str(FILES / f"{name}.pem")] * 2, "none"])


@needs_c
def test_c_client_with_certificates(server):
    codes = {name: c_client(server.secure, "/alice", *certificate(name)) for name in ["alice", *WRONG]}
    assert codes == {"alice": 0, **dict.fromkeys(WRONG, CONNECTION_LOSS)}


def failures(server):
    return int(re.search(r"zk_auth_failed_count\t(\d+)", servers.four_letters(server.port, b"mntr")).group(1))


@needs_c
def test_c_client_with_passwords(server):
    right, wrong = server.home / "right", server.home / "wrong"
    right.write_text("bobsecret")
    wrong.write_text("guessed by c")
    options = ["--mechlist", "DIGEST-MD5", "--server-fqdn", "zk-sasl-md5", "--user", "bob", "--password-file"]
    assert c_client(server.port, "/bob", *options, right) == 0
    before = failures(server)
    # The client rejects the read itself if the authentication has already failed.
    assert c_client(server.port, "/bob", *options, wrong, ends=lambda: failures(server) > before) in (CLOSING, INVALID_STATE)
