"""No HTTP route or four-letter command takes much more memory or CPU time than its request and response. Both lists come from the code.
Each request must reach its operation, because a refusal costs little.

tests/amplification has the same check for the client protocol.
"""

import functools
import itertools
import os
import re
import socket
import urllib.parse
from pathlib import Path

import pytest
import servers
import wire
from admin_client import request, session_id, token, wait_until_ready, with_admin_port
from feed_consumer import SETTINGS, connect

pytestmark = [pytest.mark.slow, pytest.mark.falconer_only("the bounds are Falconer's")]

SOURCE = servers.ROOT / "src"
LARGE = {"name": 20_000, "depth": 200, "children": 2000, "value": 20_000, "acl": 900, "identity": 60_000}
# Resident memory also moves with the allocator's segments and with buffers that are touched for the first time.
SLACK_BYTES, FACTOR = 24 << 20, 16
SLACK_S, BYTE_S = 1, 1e-6
# The admin threads have a low priority, so a second of their CPU time takes much longer on a busy machine.
TIMEOUT_S = 120
# A standalone server can never be stopped safely, and the others only explain the POST request with the same path.
STATUSES = {"GET /can-stop": 409, "GET /log": 405, "GET /commands/restore": 405, "GET /commands/shed_connections": 405}
FEED_PATH_BYTES_MAX = 4096


def routes():
    table = (SOURCE / "runtime/admin_server/http/routes.rs").read_text()
    found = re.findall(r'route\(\s*(?:MethodFilter::)?([A-Z]+)\w*,\s*"(/[^"{]+)"', table)
    assert len(found) == len(re.findall(r'route\([^(),]+,\s*"/[^"{]', table))
    names = re.findall(r'&\[\s*"(\w+)"', (SOURCE / "admin/commands.rs").read_text())
    assert len(found) > 25 and len(names) > 20
    return sorted([*found, *[("GET", f"/commands/{name}") for name in names]], key=lambda route: route[0] == "DELETE")


def words():
    found = re.findall(r'b"(\w{4})"', (SOURCE / "config/fourletter.rs").read_text())
    assert len(found) > 25
    return sorted(set(found))


def usage(server):
    """Returns the peak resident memory since the last call, and the CPU time."""
    proc = Path(f"/proc/{server.pid}")
    peak = int(re.search(r"VmHWM:\s*(\d+)", (proc / "status").read_text())[1]) * 1024
    (proc / "clear_refs").write_text("5")
    user_and_system = (proc / "stat").read_text().rpartition(")")[2].split()[11:13]
    return peak, sum(map(int, user_and_system)) / os.sysconf("SC_CLK_TCK")


def four_letters(server, command):
    with socket.create_connection(("127.0.0.1", server.port), timeout=TIMEOUT_S) as sock:
        sock.sendall(command)
        return sock.makefile("rb").read()


@pytest.mark.time_limit(300)
@pytest.mark.parametrize("large", list(itertools.combinations(LARGE, 2)), ids="-".join)
@pytest.mark.sample(large=("name", "identity"))
def test_no_route_or_command_is_amplified(make_server, tmp_path, large):
    size = {dimension: count if dimension in large else 1 for dimension, count in LARGE.items()}
    features = {"audit.enable": "true", "audit.file": tmp_path / "audit.log", "watch.replay": "true", "enforceQuota": "true"}
    server = wait_until_ready(make_server(with_admin_port(SETTINGS) | features).start())
    client, parent = connect(server.port), ""
    client.auth("digest", b"u" * size["identity"] + b":x")
    for name in ["n"] * (size["depth"] - 1) + ["n" * size["name"]]:
        parent = client.create(f"{parent}/{name}")
    acl = [(31, "digest", f"{number}:h") for number in range(1, size["acl"])] + wire.OPEN
    home = "/zookeeper/quota"
    for name in parent.split("/")[1:]:
        home = client.create(f"{home}/{name}")
        client.create(f"{home}/zookeeper_limits", b"count=1000000")
        client.create(f"{home}/zookeeper_stats")
    for number in range(size["children"]):
        client.create(f"{parent}/{number}", bytes(size["value"]), flags=wire.EPHEMERAL * (number % 2), acl=acl)
        client.exists(f"{parent}/{number}", watch=True)
    findings = []

    def check(case, sent_bytes, run, *arguments):
        usage(server)
        before, before_s = usage(server)
        response = run(server, *arguments)
        peak, after_s = usage(server)
        total = sent_bytes + len(getattr(response, "body", response))
        if peak - before > SLACK_BYTES + FACTOR * total or after_s - before_s > SLACK_S + BYTE_S * total:
            findings.append(f"{case}: {peak - before} bytes and {after_s - before_s:.2f} s for {total} bytes")
        return response

    def check_route(method, route, body=None, **parameters):
        case, query = f"{method} {route}", urllib.parse.urlencode(parameters)
        http = functools.partial(request, timeout_s=TIMEOUT_S)
        response = check(case, len(query) + len(body or b""), http, method, f"{route}?{query}", token(server), body)
        assert response.status in ([STATUSES[case]] if case in STATUSES else [200, 201, 204]), (case, response.body[-300:])
        return response

    for word in words():
        argument = {"stmk": bytes(8), "wnod": len(parent).to_bytes(2) + parent.encode()}.get(word, b"")
        response = check(word, len(argument), four_letters, word.encode() + argument)
        assert response and b"is not executed" not in response, word
    for (method, route), path in itertools.product(routes(), ["/", parent]):
        if (method, route) == ("DELETE", "/api/sessions"):
            continue
        if route == "/api/feed" and len(path) > FEED_PATH_BYTES_MAX:
            path = path.rpartition("/")[0] or "/"
        if route == "/api/node" and method in ("POST", "DELETE"):
            path = path.rstrip("/") + "/new"
        body = None if method == "GET" else bytes(size["value"])
        if route == "/api/acl":
            body = ",".join(f"{scheme}:{name}:cdrwa" for _, scheme, name in acl).encode()
        check_route(method, route, body, path=path, text="1", limit=1000, level="info", after="0-0", **{"from": "snapshot"})
    # These end the client's connection, its session and the tree.
    snapshot = check_route("GET", "/commands/snapshot").body
    check_route("POST", "/commands/shed_connections", b'{"percentage": 100}')
    check_route("DELETE", "/api/sessions", id=session_id(client))
    check_route("POST", "/commands/restore", snapshot)
    assert not findings, "\n".join(findings)
