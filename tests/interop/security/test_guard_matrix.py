"""Checks the tables of docs/security.md against running servers: every route, four-letter command, opcode and file against every guard."""

import itertools
import re
import stat
from contextlib import contextmanager

import pytest
import servers
import wire
from admin_client import audit_lines, get_json, request, session_id, token, wait_for_audit, wait_until_ready, with_admin_port
from guard_tables import ENTRIES, PAGE, QUERY, ROUTES, table
from kazoo.security import make_digest_acl_credential
from servers import four_letters
from wire import boolean, i32, i64, string

pytestmark = pytest.mark.falconer_only("these are Falconer's guards")

ANN = [(31, "digest", make_digest_acl_credential("ann", "pw"))]
SUPER_DIGEST = make_digest_acl_credential("super", "pw")
ENFORCED = {"enforce.auth.enabled": "true", "enforce.auth.schemes": "digest"}
SECRETS = (b"secret-name", b"secret-data", SUPER_DIGEST.split(":")[1].encode(), ANN[0][2].split(":")[1].encode())
NEEDS_OPERATOR = ("Operator", "Backup", "Restore")
AUTHENTICATION_REQUIRED = -124
# Failed logins are throttled by address.
sources = (f"127.0.1.{number}" for number in itertools.cycle(range(1, 255)))


COMMANDS = [(name, right) for name, right in ENTRIES if " " not in name]
OPCODES = [(int(number), row[1]) for row in table("Opcodes") for number in re.findall(r"\((-?\d+)\)", row[0])]
every_route = pytest.mark.parametrize(("method", "path", "right"), ROUTES)


@contextmanager
def populated(**settings):
    """A server on which a client owns, watches and has recently written /vault/secret-name, which only it may read."""
    home = servers.fresh_dir()
    own = {"DigestAuthenticationProvider.superDigest": SUPER_DIGEST, "audit.enable": "true", "audit.file": home / "audit.log"}
    settings = {"maxSessionTimeout": 600_000, "metricsProvider.httpPort": servers.free_port(), **own, **settings}
    server = servers.Server(settings=with_admin_port(**settings), home=home)
    server.audit = home / "audit.log"
    try:
        server.data_dir.mkdir(mode=0o700)
        (server.data_dir / "myid").write_text("1\n")
        wait_until_ready(server.start())
        ann = wire.open_session(server.port, timeout_ms=600_000)
        ann.auth("digest", b"ann:pw")
        ann.create("/vault", b"secret-data", acl=ANN)
        ann.create("/vault/secret-name", b"secret-data", flags=wire.EPHEMERAL, acl=ANN)

        def is_sampled():
            ann.get_data("/vault/secret-name", watch=True)
            return b'key="vault"' in request(server, "GET", "/metrics", token(server)).body

        wire.eventually(is_sampled, every_s=0.1)
        yield server
        ann.close()
    finally:
        server.remove()


@pytest.fixture(scope="module")
def default():
    # A standalone server does not implement reconfig.
    address = f"127.0.0.1:{servers.free_port()}:{servers.free_port()}"
    ensemble = {"standaloneEnabled": "false", "reconfigEnabled": "true", "server.1": address}
    with populated(**ensemble, **{"4lw.commands.whitelist": "srvr", "extendedTypesEnabled": "true"}) as server:
        yield server


@pytest.fixture(scope="module")
def enforced():
    with populated(**ENFORCED) as server:
        yield server


@pytest.fixture(scope="module")
def disabled():
    with populated(**{"admin.snapshot.enabled": "false", "admin.restore.enabled": "false"}) as server:
        yield server


def call(server, method, path, headers=None, **options):
    """Sends a request that changes nothing even if it is admitted."""
    query = QUERY if method == "GET" else QUERY.replace("/vault", "/absent/child")
    return request(server, method, path + query, headers, None if method == "GET" else b"", **options)


def reveals(body, *more):
    return [secret for secret in (*SECRETS, *more) if secret in body]


# ---- HTTP routes


@every_route
def test_route_without_credentials(default, method, path, right):
    response = call(default, method, path)
    assert (response.status == 401) == (right in NEEDS_OPERATOR), response
    assert (response.status == 403) == (right in ("Read", "Client") and path != "/api/search"), response
    assert not reveals(response.body, token(default)["Authorization"].split()[1].encode())
    assert response.headers["X-Frame-Options"] == "DENY" and "default-src 'self'" in response.headers["Content-Security-Policy"]
    if response.status in (401, 403):
        wait_for_audit(default.audit, route=f"{method} {path}", result="failure")


@every_route
def test_route_with_enforced_authentication(enforced, method, path, right):
    response = call(enforced, method, path)
    assert (response.status == 401) == (right in (*NEEDS_OPERATOR, "Paths", "Read", "Client", "Local")), response
    assert not reveals(response.body, b"vault")
    if response.status == 401:
        wait_for_audit(enforced.audit, route=f"{method} {path}", result="failure")
    assert call(enforced, method, path, token(enforced)).status not in (401, 403, 500, 503)


@every_route
def test_route_for_a_user_without_operator_rights(enforced, method, path, right):
    response = call(enforced, method, path, {"Authorization": "digest ann:pw"}, source=next(sources))
    assert (response.status == 401) == (right not in ("Probe", "Metrics", "Status", "Reset", "Client")), response
    assert not reveals(response.body, b"vault")


@every_route
def test_route_from_a_foreign_web_page(default, method, path, right):
    rebound = call(default, method, path, {**token(default), "Host": "other.example"})
    assert (rebound.status == 403) == (right not in ("Probe", "Metrics")), rebound
    cross_origin = call(default, method, path, {**token(default), "Origin": "http://other.example"})
    assert (cross_origin.status == 403) == (method != "GET" or right == "Reset"), cross_origin
    assert "Access-Control-Allow-Origin" not in cross_origin.headers


def test_a_request_from_a_foreign_web_page_is_audited(default):
    request(default, "GET", "/backup?path=/rebound", {**token(default), "Host": "other.example"})
    wait_for_audit(default.audit, znode="/rebound", result="failure")


def test_names_below_a_protected_node_stay_hidden(default):
    ann = wire.open_session(default.port)
    ann.auth("digest", b"ann:pw")
    ann.create("/closed", acl=ANN)
    ann.create("/closed/open")
    ann.create("/closed/open/needle")
    assert get_json(default, "/api/search?path=/&text=needle")["paths"] == []
    assert get_json(default, "/api/search?path=/closed/open&text=needle")["paths"] == ["/closed/open/needle"]
    ann.ok(503, string("/closed") + i32(10))
    ann.exists("/closed/open/needle", watch=True)
    assert b"needle" in request(default, "GET", "/commands/watches", token(default)).body
    assert b"needle" not in request(default, "GET", "/commands/watches").body


def test_json_contains_no_terminal_controls(default):
    wire.open_session(default.port).create("/reversed\u202e")
    body = request(default, "GET", "/api/children?path=/").body
    assert body.isascii() and b"reversed\\u202e" in body


@every_route
def test_route_on_the_metrics_port(default, method, path, right):
    response = call(default, method, path, token(default), port=default.settings["metricsProvider.httpPort"])
    assert response.status == (200 if right in ("Probe", "Metrics") and "/commands" not in path else 404), response


@every_route
def test_route_with_snapshots_and_restores_disabled(disabled, method, path, right):
    response = call(disabled, method, path, token(disabled))
    if right in ("Backup", "Restore"):
        assert response.status == (503 if path.startswith("/commands") else 403) and b".enabled=false" in response.body, response
        wait_for_audit(disabled.audit, user="token", route=f"{method} {path}", result="failure")
    else:
        assert response.status not in (401, 403, 503), response


@pytest.fixture(scope="module")
def https_only():
    certificates = {"ssl.keyStore.location": wire.CERTIFICATES / "server.pem", "ssl.trustStore.location": wire.CERTIFICATES / "ca.pem"}
    server = servers.Server(settings=with_admin_port(**certificates, **{"admin.forceHttps": "true"}))
    try:
        server.start()
        wire.eventually(lambda: "admin server listening" in server.log())
        yield server
    finally:
        server.remove()


@every_route
def test_route_without_tls_on_an_https_port(https_only, method, path, right):
    response = call(https_only, method, path, token(https_only))
    assert response.status == 403 and b"requires HTTPS" in response.body, right


@pytest.mark.parametrize("path", [path for _, path, right in ROUTES if right == "Paths"])
def test_an_operator_sees_the_paths_that_are_hidden_from_others(default, path):
    assert b"/vault/secret-name" in request(default, "GET", path, token(default)).body
    assert b"(protected)" in request(default, "GET", path).body


@pytest.mark.parametrize("path", [path for _, path, right in ROUTES if right == "Backup"])
def test_downloads_are_audited(default, path):
    assert call(default, "GET", path, {"Authorization": "digest super:pw"}).status == 200
    # The log of a new server starts at the empty tree, so there is no earlier snapshot to send.
    if path != "/backup/past":
        wait_for_audit(default.audit, user="super", route=f"GET {path}", result="success")


def test_changes_of_the_server_are_audited(default):
    changes = {"setLogFilter": ("/log?level=info", b""), "shedConnections": ("/commands/shed", b'{"percentage": 0}')}
    for operation, (path, body) in changes.items():
        assert request(default, "POST", path, token(default), body).status == 200
        wait_for_audit(default.audit, operation=operation, result="success")


def test_a_rejected_restore_is_audited_as_a_failure(default):
    assert request(default, "POST", "/commands/restore", token(default), b"no snapshot").status == 400
    wait_for_audit(default.audit, operation="restore", result="failure")


def test_every_alias_has_the_right_of_its_command(enforced):
    for method, alias in (("GET", "wchc"), ("GET", "wchp"), ("GET", "snap"), ("POST", "snap"), ("POST", "rest"), ("PUT", "shed")):
        assert call(enforced, method, f"/commands/{alias}").status == 401, alias


def test_another_command_path_has_the_same_guards(make_server):
    server = make_server(with_admin_port(**ENFORCED, **{"admin.commandURL": "/api/{zk}"})).start()
    assert get_json(wait_until_ready(server), "/statusz")["command_url"] == "/api/{zk}"
    statuses = [request(server, "GET", path).status for path in ("/api/{zk}/srvr", "/api/{zk}/dump", "/commands/dump", "/api/ensemble")]
    assert statuses == [200, 401, 404, 200]


# ---- four-letter commands


def send(server, command):
    argument = {"stmk": i64(1), "wnod": b"\0\x12/vault/secret-name"}.get(command, b"")
    return four_letters(server.port, command.encode() + argument)


@pytest.mark.parametrize(("command", "right"), COMMANDS)
def test_command_needs_the_whitelist_even_from_loopback(default, command, right):
    assert ("not in the whitelist" in send(default, command)) == (command not in ("srvr", "stps", "stts")), right


@pytest.mark.parametrize(("command", "right"), COMMANDS)
def test_command_with_enforced_authentication(enforced, command, right):
    response = send(enforced, command)
    assert ("not in the whitelist" in response) == (right in ("Paths", "Operator"))
    assert not reveals(response.encode(), b"vault")


def test_a_whitelist_can_name_a_command_that_prints_paths():
    with populated(**ENFORCED, **{"4lw.commands.whitelist": "dump"}) as server:
        assert "/vault/secret-name" in send(server, "dump") and "not in the whitelist" in send(server, "wchc")


# ---- opcodes

NODE, CHILD = "/vault", "/vault/secret-name"
LIST = wire.path_watch(NODE)
RECORDS = {
    **dict.fromkeys((wire.CREATE, wire.CREATE2, 502), wire.create_record("/vault/new")),
    wire.CREATE_CONTAINER: wire.create_record("/vault/new", flags=wire.CONTAINER),
    wire.CREATE_TTL: wire.ttl_record("/vault/new", 1000),
    **dict.fromkeys((wire.DELETE, 505), wire.path_version(CHILD)),
    503: string(CHILD) + i32(10),
    wire.SET_DATA: wire.set_data_record(NODE, b""),
    wire.SET_ACL: wire.set_acl_record(NODE, wire.OPEN),
    **dict.fromkeys((wire.EXISTS, wire.GET_DATA, wire.GET_CHILDREN, wire.GET_CHILDREN2), LIST),
    **dict.fromkeys((wire.GET_ACL, wire.GET_ALL_CHILDREN_NUMBER, wire.SYNC, wire.GET_EPHEMERALS, 2010), string(NODE)),
    500: LIST + b"\0",
    506: LIST + b"\0" + boolean(True) + boolean(True),
    507: string(NODE) + i32(-1),
    2024: string(NODE) + boolean(True),
    2000: string(NODE) + string("") + i32(0) + i32(0) + boolean(False),
    **dict.fromkeys((wire.CHECK, 501), wire.path_version(NODE)),
    504: wire.path_version(NODE) + b"\xff" * 68,
    wire.MULTI: wire.multi_record((wire.SET_DATA, wire.set_data_record(NODE, b""))),
    wire.MULTI_READ: wire.multi_record((wire.GET_DATA, LIST)),
    wire.RECONFIG: i32(-1) + string("9") + i32(-1) + i64(-1),
    2001: i32(1),
    2002: b"",
    2020: string(NODE) + boolean(True) + bytes(33),
    2021: i32(1),
    2022: b"",
    2023: string(NODE) + boolean(True) + bytes(33) + i32(0) + i32(0) + boolean(False) + boolean(False),
    wire.ADD_WATCH: string(NODE) + i32(1),
    **dict.fromkeys((wire.CHECK_WATCHES, wire.REMOVE_WATCHES), string(NODE) + i32(3)),
    wire.SET_WATCHES: wire.set_watches_record(0, [CHILD], [], [NODE]),
    wire.SET_WATCHES2: wire.set_watches_record(0, [CHILD], [], [NODE], [], []),
    **dict.fromkeys((wire.PING, wire.WHO_AM_I, wire.CLOSE_SESSION), b""),
}
every_opcode = pytest.mark.parametrize(("opcode", "needs"), OPCODES)


def test_the_table_lists_every_opcode():
    sources = "".join((servers.ROOT / "src" / "wire" / name).read_text() for name in ("request/mod.rs", "request/extension.rs", "feed.rs"))
    listing = re.search(r"const LIST_RECURSIVE: i32 = (\d+);", (servers.ROOT / "src/wire/request/keeper.rs").read_text())
    modules = re.findall(r"pub mod opcode \{.*?\n\}", sources, re.DOTALL)
    declared = {int(number) for module in modules for number in re.findall(r"pub const \w+: i32 = (-?\d+);", module)}
    assert declared - {wire.AUTH, wire.SASL} | {int(listing[1])} == {opcode for opcode, _ in OPCODES}


@every_opcode
def test_opcode_with_enforced_authentication(enforced, opcode, needs):
    client = wire.open_session(enforced.port)
    assert client.call(opcode, RECORDS[opcode], xid=7).err == AUTHENTICATION_REQUIRED, needs
    assert client.is_closed()
    client.close()


@every_opcode
def test_opcode_against_an_acl(default, opcode, needs):
    client = wire.open_session(default.port)
    session, record = session_id(client), RECORDS[opcode]
    if opcode == wire.CHECK:
        opcode, record = wire.MULTI, wire.multi_record((opcode, record))
    client.send(opcode, record)
    reply = client.receive_reply()
    body = reply.body.data[16:]
    assert not reveals(body) and not client.events
    is_denied = reply.err == wire.NO_AUTH or (opcode in (wire.MULTI, wire.MULTI_READ) and i32(wire.NO_AUTH) in body)
    assert is_denied == (not needs.startswith("Nothing")), reply
    if is_denied:
        wait_for_audit(default.audit, session=session, result="failure")
    client.close()


def test_the_restore_opcode_can_be_disabled(disabled, default):
    for server, code in ((default, wire.BAD_ARGUMENTS), (disabled, wire.NO_AUTH)):
        client = wire.open_session(server.port)
        client.auth("digest", b"super:pw")
        assert client.code(2002) == code
        client.close()


# ---- files and logs


def test_files_are_private_and_logs_contain_no_secrets(default, https_only):
    for header in (token(default)["Authorization"], "digest super:pw", "digest super:wrong-password"):
        request(default, "PUT", "/api/node?path=/vault&version=99", {"Authorization": header}, b"secret-data", source=next(sources))
    files = [https_only.data_dir, *(path for path in default.data_dir.iterdir() if path.name != "myid")]
    assert len(files) > 3 and {path.name: stat.S_IMODE(path.stat().st_mode) & 0o077 for path in files} == {path.name: 0 for path in files}
    assert stat.S_IMODE(default.audit.stat().st_mode) & 0o027 == 0
    wait_for_audit(default.audit, operation="setData", znode="/vault", result="failure")
    logged = (default.log() + str(audit_lines(default.audit))).encode()
    secrets = (*SECRETS[1:], b"super:pw", b"wrong-password", (default.data_dir / "token").read_bytes())
    assert not [secret for secret in secrets if secret in logged]


def test_the_tests_that_the_page_names_exist():
    names = re.findall(r"`(tests/[\w/]+\.(?:py|rs))`", PAGE)
    assert names and [name for name in names if not (servers.ROOT / name).exists()] == []
