"""TLS for clients: kazoo and Apache's Java client with and without certificates, bad certificates, both kinds on one port, new
certificates while the server runs. The certificates are those of tests/tls. Falconer only: they are about its own settings.
"""

import os
import shutil
import signal
import socket
import ssl
import subprocess
import time

import pytest
import servers
import wire
from conftest import QUICK
from kazoo.client import KazooClient
from kazoo.handlers.threading import KazooTimeoutError

pytestmark = pytest.mark.falconer_only("these are its certificates and settings")
FILES = servers.ROOT / "tests" / "tls"
CONNECT_LIMIT_S = 15


def tls_settings(**more):
    """TLS on a port of its own, beside the usual one."""
    found = {
        **QUICK,
        "secureClientPort": servers.free_port(),
        "ssl.keyStore.location": FILES / "server.pem",
        "ssl.trustStore.location": FILES / "ca.pem",
    }
    return {**found, **{key.replace("__", "."): value for key, value in more.items()}}


@pytest.fixture(scope="module")
def secured():
    """A server that asks every client for a certificate; `secure` is its port for TLS."""
    server = servers.Server(settings=tls_settings())
    server.secure = server.settings["secureClientPort"]
    yield server.start()
    server.remove()


def kazoo(port, certificate="alice", **more):
    files = {"certfile": str(FILES / f"{certificate}.pem"), "keyfile": str(FILES / f"{certificate}.pem")} if certificate else {}
    options = {"use_ssl": True, "ca": str(FILES / "ca.pem"), "verify_certs": True, **files, **more}
    return KazooClient(hosts=f"127.0.0.1:{port}", timeout=10, **options)


def context(certificate="alice", version=None):
    found = ssl.create_default_context(cafile=FILES / "ca.pem")
    if certificate:
        found.load_cert_chain(FILES / f"{certificate}.pem")
    if version:
        found.minimum_version = found.maximum_version = version
    return found


def shake_hands(port, certificate="alice", version=None):
    """A TLS connection that has got an answer through: in TLS 1.3 a client learns only then that it was refused."""
    sock = socket.create_connection(("127.0.0.1", port), timeout=CONNECT_LIMIT_S)
    secure = context(certificate, version).wrap_socket(sock, server_hostname="localhost")
    secure.sendall(b"ruok")
    answer = secure.recv(4)
    if answer != b"imok":
        raise ssl.SSLError(f"closed without an answer: {answer}")
    return secure


def test_kazoo_works_as_without(secured):
    client = kazoo(secured.secure)
    client.start(timeout=CONNECT_LIMIT_S)
    try:
        large = os.urandom(900_000)
        client.create("/tls", large)
        assert client.get("/tls")[0] == large
        events = []
        client.get("/tls", watch=events.append)
        client.set("/tls", b"small")
        # Many small requests that are answered together.
        replies = [client.get_async("/tls") for _ in range(2000)]
        assert {reply.get(CONNECT_LIMIT_S)[0] for reply in replies} == {b"small"}
        assert [event.type for event in events] == ["CHANGED"]
    finally:
        client.stop()
        client.close()


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=["1.2", "1.3"])
@pytest.mark.parametrize(
    "certificate, why",
    [("alice", None), (None, "no certificates"), ("expired", "expired"), ("revoked", "revoked"), ("foreign", "unknownissuer"), ("self", "")],
)
def test_who_is_let_in(make_server, certificate, why, version):
    server = make_server(tls_settings(ssl__crlFile=FILES / "revocations.pem")).start()
    port = server.settings["secureClientPort"]
    if why is None:
        shake_hands(port, certificate, version).close()
        return
    with pytest.raises((ssl.SSLError, ConnectionError)):
        shake_hands(port, certificate, version)
    # The log names the reason.
    deadline = time.monotonic() + CONNECT_LIMIT_S
    while "TLS failed" not in server.log() and time.monotonic() < deadline:
        time.sleep(0.05)
    line = next(line for line in server.log().splitlines() if "TLS failed" in line)
    assert why in line.lower(), line


def test_one_port_takes_both(make_server):
    server = make_server(tls_settings(secureClientPort=0, client__portUnification="true", ssl__clientAuth="want")).start()
    shake_hands(server.port, "alice").close()
    shake_hands(server.port, None).close()
    assert servers.four_letters(server.port, b"ruok") == "imok"
    plain = wire.open_session(server.port)
    plain.create("/seen")
    client = kazoo(server.port)
    client.start(timeout=CONNECT_LIMIT_S)
    assert client.exists("/seen")
    client.stop()
    client.close()
    plain.close()


def test_the_secure_port_takes_no_plain_text(secured):
    for said in (b"ruok", b"\0\0\0\x2c" + bytes(44), b"GET / HTTP/1.0\r\n\r\n"):
        with socket.create_connection(("127.0.0.1", secured.secure), timeout=CONNECT_LIMIT_S) as sock:
            sock.sendall(said)
            heard = b""
            try:
                while chunk := sock.recv(4096):
                    heard += chunk
            except ConnectionResetError:
                pass
            # At most an alert, which is no text.
            assert len(heard) <= 7 and b"imok" not in heard


def test_without_a_client_port_there_is_no_plain_text(make_server):
    server = make_server(tls_settings())
    path = server.write_config(server.settings)
    path.write_text("".join(line for line in path.read_text().splitlines(True) if not line.startswith("clientPort=")))
    server.config = path
    server.start()
    port = server.settings["secureClientPort"]
    shake_hands(port).close()
    line = next(line for line in server.log().splitlines() if servers.SERVING in line)
    assert line.endswith(f"{servers.SERVING} 0.0.0.0:{port} (TLS)")


def metric(server, name):
    lines = dict(line.split("\t", 1) for line in servers.four_letters(server.port, b"mntr").splitlines())
    return int(lines[f"zk_falconer_certificate_{name}"])


def until(true):
    deadline = time.monotonic() + CONNECT_LIMIT_S
    while not true():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def test_certificates_change_while_the_server_runs(make_server):
    """The file is a mounted secret: a symbolic link above it changes."""
    server = make_server(tls_settings())
    mounted = server.home / "mounted"
    for name in ("server", "renewed"):
        (server.home / name).mkdir()
        shutil.copy(FILES / f"{name}.pem", server.home / name / "key.pem")
    mounted.symlink_to("server")
    server.settings["ssl.keyStore.location"] = mounted / "key.pem"
    server.start()
    port = server.settings["secureClientPort"]

    def shown():
        with shake_hands(port) as secure:
            return dict(part[0] for part in secure.getpeercert()["subject"])["commonName"]

    def look():
        os.kill(server.pid, signal.SIGHUP)

    assert (shown(), metric(server, "stale")) == ("server", 0)
    assert metric(server, "days_left") > 30_000
    standing = context().wrap_socket(socket.create_connection(("127.0.0.1", port)), server_hostname="localhost")
    # Half a file changes nothing but a figure and the log.
    (server.home / "server" / "key.pem").write_bytes((FILES / "server.pem").read_bytes()[:300])
    look()
    until(lambda: metric(server, "stale") == 1)
    assert shown() == "server" and "keeping the previous ones" in server.log()
    # A certificate that clients would refuse is no better.
    shutil.copy(FILES / "expired.pem", server.home / "server" / "key.pem")
    look()
    until(lambda: "the new certificate has expired" in server.log())
    assert (shown(), metric(server, "stale")) == ("server", 1)
    mounted.unlink()
    mounted.symlink_to("renewed")
    look()
    until(lambda: shown() == "renewed")
    assert metric(server, "stale") == 0
    standing.sendall(b"ruok")
    assert standing.recv(4) == b"imok"


def test_no_request_fails_while_certificates_change(make_server):
    """Of a client that stays, and of those that come all the time."""
    server = make_server(tls_settings())
    mounted = server.settings["ssl.keyStore.location"] = server.home / "key.pem"
    shutil.copy(FILES / "server.pem", mounted)
    server.start()
    port, shown = wire.SecurePort(server.settings["secureClientPort"]), set()
    standing = wire.open_session(port)
    standing.create("/standing", b"0")
    for number in range(400):
        if number % 20 == 0:
            fresh = server.home / "fresh.pem"
            shutil.copy(FILES / ("renewed.pem" if number % 40 else "server.pem"), fresh)
            fresh.replace(mounted)
            os.kill(server.pid, signal.SIGHUP)
        text = b"%d" % number
        standing.set_data("/standing", text)
        newcomer = wire.open_session(port)
        assert newcomer.get_data("/standing")[0] == text
        shown.add(newcomer.sock.getpeercert()["serialNumber"])
        newcomer.close()
    standing.close()
    assert len(shown) == 2


def test_many_handshakes_do_not_hold_up_others(secured):
    """Hellos that are never followed by anything, and a bystander that goes on."""
    bystander = wire.open_session(secured.port)
    opened = []
    try:
        opened += [socket.create_connection(("127.0.0.1", secured.secure)) for _ in range(200)]
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        hello = context().wrap_bio(incoming, outgoing, server_hostname="localhost")
        with pytest.raises(ssl.SSLWantReadError):
            hello.do_handshake()
        first = outgoing.read()
        for sock in opened:
            sock.sendall(first)
        for number in range(50):
            bystander.create(f"/beside-{number}")
        shake_hands(secured.secure).close()
    finally:
        for one in [bystander, *opened]:
            one.close()


@pytest.mark.time_limit(120)
@pytest.mark.needs("jdk")
def test_java(secured):
    """Apache's client with key stores as keytool makes them."""
    from test_java import class_path

    properties = {
        "client.secure": "true",
        "clientCnxnSocket": "org.apache.zookeeper.ClientCnxnSocketNetty",
        "ssl.keyStore.location": FILES / "server-java.p12",
        "ssl.keyStore.password": "changeit",
        "ssl.trustStore.location": FILES / "trust.jks",
        "ssl.trustStore.password": "changeit",
    }
    flags = [f"-Dzookeeper.{key}={value}" for key, value in properties.items()]
    main = ["java", *flags, "-cp", class_path(), "org.apache.zookeeper.ZooKeeperMain", "-server", f"localhost:{secured.secure}"]
    ran = subprocess.run([*main, "create", "/from-java", "x"], capture_output=True, text=True, timeout=100)
    assert ran.returncode == 0 and "Created /from-java" in ran.stdout + ran.stderr, ran.stdout + ran.stderr


def falconer(secured, *words, ca="ca.pem", certificate="alice.pem"):
    """A client command of Falconer's own; its exit code, and what it said."""
    files = ["--tls-ca", FILES / ca, *(["--tls-cert", FILES / certificate] if certificate else [])]
    command = [servers.BINARY, *words, "--server", f"localhost:{secured.secure}", *files]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=CONNECT_LIMIT_S)
    return ran.returncode, ran.stdout + ran.stderr


def test_the_command_line(secured):
    large = "x" * 100_000
    assert falconer(secured, "create", "/from-shell", large)[0] == 0
    assert falconer(secured, "get", "/from-shell")[1].strip() == large
    assert "x509: CN=alice" in falconer(secured, "whoami")[1]
    code, said = falconer(secured, "ls", "/", certificate=None)
    assert code != 0 and "--tls-cert" in said
    code, said = falconer(secured, "ls", "/", ca="foreign.pem")
    assert code != 0 and "was not issued by a CA in --tls-ca" in said


def test_passwords_are_never_shown(make_server):
    settings = tls_settings(ssl__keyStore__location=FILES / "server.p12", ssl__keyStore__password="changeit")
    server = make_server(settings).start()
    answers = "".join(servers.four_letters(server.port, word) for word in (b"conf", b"envi", b"mntr"))
    printed = subprocess.run([*server.falconer_command(), "--check"], capture_output=True, text=True, timeout=30)
    assert printed.returncode == 0
    assert "changeit" not in answers + server.log() + printed.stdout + printed.stderr


def test_a_wrong_password_stops_the_start(make_server):
    settings = tls_settings(ssl__keyStore__location=FILES / "server.jks", ssl__keyStore__password="guessed")
    server = make_server(settings).spawn()
    assert server.wait() == 2
    assert "server.jks cannot be decrypted: wrong password" in server.log() and "guessed" not in server.log()


def test_kazoo_without_a_certificate_is_refused(secured):
    client = kazoo(secured.secure, certificate=None)
    with pytest.raises(KazooTimeoutError):
        client.start(timeout=3)
    client.stop()
    client.close()
