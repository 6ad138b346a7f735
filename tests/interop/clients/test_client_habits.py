"""What stock clients expect of ZooKeeper although the protocol does not state it."""

import socket
import subprocess

import pytest
import servers
import wire
from kazoo.client import KazooClient
from sessions import end
from test_java import SOURCES, class_path
from test_tls import context, kazoo, tls_settings

pytestmark = pytest.mark.falconer_only("these are its certificates and settings")

# Long enough that no client pings during a test, so a stall cannot resolve itself.
SESSION_S = 600
SETTINGS = {"tickTime": 2000, "maxSessionTimeout": SESSION_S * 1000, "4lw.commands.whitelist": "*"}


@pytest.fixture
def secure_port(make_server):
    return make_server(tls_settings(**SETTINGS)).start().settings["secureClientPort"]


def test_every_frame_ends_a_tls_record(secure_port):
    with context().wrap_socket(socket.create_connection(("127.0.0.1", secure_port)), server_hostname="localhost") as sock:
        connect = wire.i32(0) + wire.i64(0) + wire.i32(30_000) + wire.i64(0) + wire.i32(16) + bytes(16)
        requests = [wire.i32(xid) + wire.i32(wire.EXISTS) + wire.path_watch("/") for xid in range(1, 101)]
        sock.sendall(b"".join(wire.i32(len(frame)) + frame for frame in [connect, *requests]))
        for _ in range(101):
            # One call returns at most one record.
            record = sock.recv(1 << 16)
            assert len(record) == 4 + int.from_bytes(record[:4], "big")


def test_a_long_response_fills_its_tls_records(secure_port):
    client = wire.open_session(wire.SecurePort(secure_port))
    client.create("/large", bytes(900_000))
    client.send(wire.GET_DATA, wire.path_watch("/large"))
    assert [len(client.sock.recv(1 << 16)) for _ in range(54)] == [16 << 10] * 54


def test_kazoo_sees_every_response_over_tls(secure_port):
    client = kazoo(secure_port)
    client._session_timeout = SESSION_S * 1000
    client.start(30)
    client.create("/a")
    client.get("/a", watch=lambda event: None)
    assert client.set_async("/a", b"x").get(timeout=30).version == 1
    for created in [client.create_async(f"/a/{number}") for number in range(200)]:
        created.get(timeout=30)
    end(client)


@pytest.mark.parametrize(("count", "size"), [(30, 1_000_000), (300, 100_000)])
def test_kazoo_writes_large_requests_while_its_responses_are_unread(make_server, count, size):
    client = KazooClient(make_server(SETTINGS).start().hosts, timeout=SESSION_S)
    client.start(30)
    client.create("/large", bytes(size))
    reads = [client.get_async("/large") for _ in range(count)]
    writes = [client.set_async("/large", bytes(size)) for _ in range(count)]
    assert writes[-1].get(timeout=30).version == count
    assert {read.get()[1].version for read in reads} == {0}
    end(client)


def test_a_ping_passes_a_request_that_a_rate_limit_delays(make_server):
    server = make_server()
    server.config = server.home / "falconer.toml"
    server.config.write_text('[[limits.rates]]\npath = "/slow"\nbytes_per_s = 1000\n')
    server.flags = ["--client-port", str(server.port), "--data-dir", str(server.data_dir)]
    client = wire.open_session(server.start().port)
    client.create("/slow", bytes(100_000))
    client.send(wire.GET_DATA, wire.path_watch("/slow"))
    assert client.call(wire.PING, xid=-2).err == wire.OK


@pytest.mark.time_limit(120)
def test_the_java_client_keeps_its_watches_across_a_reconnect(make_server):
    # The two clients fill the limit.
    server = make_server(SETTINGS | {"limits.watch_bytes_max": 18_000 * 180}).start()
    command = ["java", "-cp", class_path(), SOURCES / "ReconnectingWatcher.java", server.hosts, "14000", "4000"]
    assert subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False).stdout == "1000 of 1000\n"


def restore_watches(port, prefix, count):
    client = wire.open_session(port)
    client.create(prefix, flags=wire.EPHEMERAL)
    paths = [f"{prefix}/{number}".ljust(900, "x") for number in range(count)]
    client.call(wire.SET_WATCHES, wire.set_watches_record(0, exist=paths), xid=-8)
    return client


def test_a_server_at_its_watch_limit_takes_over_the_watches_of_another(make_server):
    server = make_server(SETTINGS | {"limits.watch_bytes_max": 1_000_000}, flags=["--shards", "4"]).start()
    clients = [restore_watches(server.port, f"/{name}", 1000) for name in "ab"]
    assert "zk_watch_count\t2000\n" in servers.four_letters(server.port, b"mntr")
    # Clients ignore the response to setWatches, so only the end of the session tells them.
    rejected = restore_watches(server.port, "/c", 1000)
    wire.eventually(lambda: clients[0].exists("/c") is None)
    again = wire.Connection(server.port)
    again.handshake(session=rejected.hello.session, password=rejected.hello.password)
    assert again.hello.session == 0
    assert "ending session: restoring its watches would exceed" in server.log()
