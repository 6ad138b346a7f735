"""Callers cannot block the probes, hold connections without a deadline, or forge lines in the server's outputs."""

import json
import socket
import time
import urllib.parse
from contextlib import ExitStack

import pytest
import servers
import timing
import wire
from admin_client import audit_lines, read_to_end, request, token, wait_for_audit, wait_until_ready, with_admin_port
from servers import four_letters

pytestmark = pytest.mark.falconer_only("these are Falconer's listeners")

STALLS = {
    "idle": b"",
    "partial header": b"GET /livez HTTP/1.1\r\nHo",
    "keep-alive": b"GET /livez HTTP/1.1\r\n\r\n",
    "partial body": b"PUT /api/node?path=/a HTTP/1.1\r\nAuthorization: TOKEN\r\nContent-Length: 9\r\n\r\nx",
    "throttled login": b"GET /api/identity HTTP/1.1\r\nAuthorization: digest a:b\r\n\r\n",
}


def open_stalled(stack, server, port, text, **options):
    sock = stack.enter_context(wire.connect(port, **options))
    sock.sendall(text.replace(b"TOKEN", token(server)["Authorization"].encode()))
    return sock


@pytest.mark.parametrize("stall", STALLS)
def test_stalled_connections_do_not_block_the_probes(make_server, stall):
    # A probe that waited for a stalled connection's deadline would not be answered within the test.
    settings = {"metricsProvider.httpPort": servers.free_port(), "admin.idleTimeout": 600_000}
    server = wait_until_ready(make_server(with_admin_port(**settings)).start())
    ports = [server.settings[name] for name in ("admin.serverPort", "metricsProvider.httpPort")]
    with ExitStack() as stack:
        for port in ports * 300:
            open_stalled(stack, server, port, STALLS[stall])
        start = time.monotonic()
        assert [request(server, "GET", path, port=port).status for port in ports for path in ("/livez", "/readyz")] == [200] * 4
        assert request(server, "GET", "/metrics", port=ports[1]).status == 200
        assert four_letters(server.port, b"ruok") == "imok"
        timing.record("probes", time.monotonic() - start)


def test_a_download_is_not_evicted_by_idle_connections(make_server):
    server = wait_until_ready(make_server(with_admin_port()).start())
    client, port = wire.open_session(server.port), server.settings["admin.serverPort"]
    for number in range(12):
        client.create(f"/n{number}", bytes(1_000_000))
    with ExitStack() as stack:
        text = b"GET /backup HTTP/1.1\r\nAuthorization: TOKEN\r\nConnection: close\r\n\r\n"
        download = open_stalled(stack, server, port, text, receive_bytes=65536)
        assert download.recv(12) == b"HTTP/1.1 200"
        for _ in range(300):
            open_stalled(stack, server, port, b"")
        assert request(server, "GET", "/livez").status == 200
        assert read_to_end(download).endswith(b"\r\n0\r\n\r\n")


def test_every_read_and_write_has_a_deadline(make_server):
    server = wait_until_ready(make_server(with_admin_port(**{"admin.idleTimeout": 500})).start())
    client, port = wire.open_session(server.port), server.settings["admin.serverPort"]
    client.create("/large", bytes(1_000_000))
    upload = b"POST /commands/restore HTTP/1.1\r\nAuthorization: TOKEN\r\nContent-Length: 999\r\n\r\nabcdefgh"
    with ExitStack() as stack:
        unread = open_stalled(stack, server, port, b"GET /api/node?path=/large HTTP/1.1\r\n\r\n" * 20, receive_bytes=4096)
        stalled = {name: open_stalled(stack, server, port, text) for name, text in {**STALLS, "upload": upload}.items()}
        responses = {name: read_to_end(sock) for name, sock in stalled.items()}
        assert responses["partial body"].startswith(b"HTTP/1.1 408") and b"stalled" in responses["upload"]

        def is_reset():
            return unread.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] != 1

        # The server closes with unread input, which resets the connection.
        wire.eventually(lambda: is_reset() or not unread.send(b"\r\n"), within_s=20, every_s=0.1)
    assert client.exists("/large")


def test_an_incomplete_four_letter_command_has_a_deadline(make_server):
    server = make_server({**servers.QUICK, "nio.sessionlessCnxnTimeout": 500}).start()
    with ExitStack() as stack:
        socks = [open_stalled(stack, server, server.port, text) for text in (b"", b"ru", b"stmk\0", b"wnod\xff\xff/")]
        assert four_letters(server.port, b"ruok") == "imok"
        assert [read_to_end(sock) for sock in socks] == [b""] * 4


FORGED = ["/a\nzk_forged\t1\n", "/b\x1b[2J\r\x9b", "/latency 999 ", '/c"} 1\u2028forged{x="\\']


@pytest.fixture
def forged(make_server, tmp_path):
    """A server on which a client has read and watched paths with separators and control characters."""
    server = make_server(with_admin_port(**{"audit.enable": "true", "audit.file": tmp_path / "audit.log"}))
    client = wire.open_session(wait_until_ready(server.start()).port)
    client.create(FORGED[3], flags=wire.EPHEMERAL)

    def is_sampled():
        for path in FORGED:
            client.exists(path, watch=True)
        return "999" in "".join(line.split("\t")[0] for line in four_letters(server.port, b"mntr").split("\n") if "namespace" in line)

    wire.eventually(is_sampled, every_s=0.1)
    yield server
    client.close()


def assert_printable(text):
    assert not [c for c in text if not c.isprintable() and c not in "\n\t"]
    assert not [line for line in text.splitlines() if line.lstrip().startswith(("zk_forged", "forged"))]


def test_paths_cannot_forge_lines_of_commands_or_metrics(forged):
    for command in (b"mntr", b"dump", b"wchc", b"wchp", b"wtop", b"wses", b"cons"):
        assert_printable(four_letters(forged.port, command))
    metrics = [line.split() for line in four_letters(forged.port, b"mntr").splitlines()[1:]]
    assert {len(fields) for fields in metrics} == {2} and len({name for name, _ in metrics}) == len(metrics)
    assert set(FORGED) <= {entry["name"] for entry in json.loads(four_letters(forged.port, b"wtop"))["prefixes"]}
    parser = pytest.importorskip("prometheus_client.parser")
    text = request(forged, "GET", "/metrics").body.decode()
    assert_printable(text)
    samples = [sample for family in parser.text_string_to_metric_families(text) for sample in family.samples]
    assert "latency 999 " in {sample.labels.get("key") for sample in samples}


def test_paths_cannot_forge_lines_of_the_log_or_the_audit_log(forged, tmp_path):
    for path in FORGED:
        for headers in ({}, token(forged)):
            request(forged, "PUT", "/api/node?path=" + urllib.parse.quote(path), headers, b"")
    request(forged, "PUT", "/api/node?path=/last%09result=success")
    wait_for_audit(tmp_path / "audit.log", znode="/last\\tresult=success", result="failure")
    assert len([line for line in audit_lines(tmp_path / "audit.log") if line["operation"] == "http"]) == len(FORGED) + 1
    assert_printable((tmp_path / "audit.log").read_text())
    assert_printable(forged.log())
