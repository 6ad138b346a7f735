"""Requests to a server's admin port, for tests."""

import http.client
import itertools
import json
from collections import namedtuple

import servers
import wire

Response = namedtuple("Response", "status headers body")


def with_admin_port(settings=servers.QUICK, **more):
    return {**settings, "admin.serverPort": servers.free_port(), **more}


def token(server):
    return {"Authorization": "Bearer " + (server.data_dir / "token").read_text()}


def read_body(response):
    """Returns the body, or the first event of an event stream, which does not end."""
    if response.headers["Content-Type"] == "text/event-stream":
        return b"".join(itertools.takewhile(bytes.strip, response))
    return response.read()


def request(server, method, path, headers=None, body=None, *, port=None, source="127.0.0.1", timeout_s=20):
    port = port or server.settings["admin.serverPort"]
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=timeout_s, source_address=(source, 0))
    try:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return Response(response.status, response.headers, read_body(response))
    finally:
        connection.close()


def get_json(server, path, headers=None):
    response = request(server, "GET", path, headers)
    assert response.status == 200, response
    return json.loads(response.body)


def wait_until_ready(server):
    def is_ready():
        try:
            return request(server, "GET", "/readyz").status == 200
        except OSError:
            return False

    wire.eventually(is_ready)
    return server


def audit_lines(path):
    """Returns the fields of each line of an audit log."""
    lines = path.read_text().splitlines()
    return [dict(field.split("=", 1) for field in line.split("AuditLogger: ", 1)[1].split("\t")) for line in lines]


def wait_for_audit(path, **fields):
    wire.eventually(lambda: any(fields.items() <= line.items() for line in audit_lines(path)), within_s=10)


def session_id(connection):
    return f"0x{connection.hello.session & (2**64 - 1):x}"


def read_to_end(sock):
    received = bytearray()
    try:
        while chunk := sock.recv(1 << 20):
            received += chunk
    except ConnectionResetError:
        pass
    return received
