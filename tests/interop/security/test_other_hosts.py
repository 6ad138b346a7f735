"""What the admin port shows of the tree to a caller on another host."""

import http.client
import ssl

import pytest
from admin_client import request, token, wait_until_ready, with_admin_port
from command_line import connected
from feed_stream import Stream
from guard_tables import QUERY, ROUTES
from kazoo.security import OPEN_ACL_UNSAFE, make_acl, make_digest_acl
from namespaces import add_address, isolated
from test_tls import FILES, tls_settings
from wire import eventually

pytestmark = pytest.mark.falconer_only("these are Falconer's guards")
REMOTE = "192.0.2.1"
OPEN = {"admin.serverAddress": "0.0.0.0"}
ANN = [make_digest_acl("ann", "pw", all=True)]


def start(make_server, settings):
    add_address(REMOTE)
    server = wait_until_ready(make_server(settings).start())
    with connected(server.hosts) as client:
        client.create("/app", b"open")
        client.create("/app/by-address", b"", [make_acl("ip", REMOTE, all=True)])
        client.create("/app/own", b"ann's", ANN)
    return server


def follow(server, authorization=None):
    headers = {"Authorization": authorization} if authorization else {}
    return Stream(server, "path=/app&from=snapshot", headers, source=REMOTE)


def paths(stream):
    return [path for _, path, _ in stream.snapshot()]


@isolated
def test_an_anonymous_caller_reads_no_node(make_server):
    server = start(make_server, with_admin_port(**OPEN))
    for method, path, right in ROUTES:
        if right in ("Read", "Client"):
            refusal = request(server, method, path + QUERY, source=REMOTE)
            assert refusal.status == 401 and b"admin.anonymous_reads" in refusal.body, path
            assert request(server, method, path + QUERY, token(server), source=REMOTE).status != 401, path
        elif right in ("Probe", "Metrics", "Status", "Paths"):
            assert request(server, method, path + QUERY, source=REMOTE).status == request(server, method, path + QUERY).status, path
    assert request(server, "GET", "/api/node?path=/app", {"Authorization": "digest any:thing"}, source=REMOTE).status == 401
    # This server has no SASL users.
    assert request(server, "GET", "/api/feed?path=/app", {"Authorization": "sasl any:thing"}, source=REMOTE).status == 401
    assert request(server, "GET", "/api/node?path=/app").status == 200


@pytest.mark.parametrize("header", ["Forwarded", "Via", "X-Real-IP", "X-Forwarded-For", "X-Forwarded-Proto"])
def test_a_request_that_a_local_proxy_has_forwarded_is_not_local(make_server, header):
    server = wait_until_ready(make_server(with_admin_port()).start())
    assert request(server, "GET", "/api/node?path=/", {header: "127.0.0.1"}).status == 401
    assert request(server, "POST", "/log?level=info", {header: "127.0.0.1"}).status == 401
    assert request(server, "GET", "/api/node?path=/", {header: "127.0.0.1", **token(server)}).status == 200


@isolated
def test_an_anonymous_caller_sees_no_path_of_a_request(make_server):
    server = start(make_server, with_admin_port(**OPEN))
    eventually(lambda: b"/app" in request(server, "GET", "/api/top").body)
    assert b"/app" not in request(server, "GET", "/api/top", source=REMOTE).body
    assert b"/app" in request(server, "GET", "/api/top", token(server), source=REMOTE).body


@isolated
def test_a_digest_password_gives_only_the_nodes_that_name_it(make_server):
    server = start(make_server, with_admin_port(**OPEN))
    ann, eve = follow(server, "digest ann:pw"), follow(server, "digest eve:invented")
    assert (paths(ann), paths(eve)) == (["/app/own"], [])

    with connected(server.hosts) as client:
        client.add_auth("digest", "ann:pw")
        client.set("/app", b"still open")
        client.create("/app/gone", b"open too")
        client.delete("/app/gone")
        client.set("/app/own", b"new")
        client.set_acls("/app/own", OPEN_ACL_UNSAFE)
        client.create("/app/eve", b"", [make_digest_acl("eve", "invented", read=True)])
    assert ann.changes() + ann.changes() == [("data_changed", "/app/own", b"new"), ("revoked", "/app/own", None)]
    assert eve.changes() == [("created", "/app/eve", b"")]


@isolated
def test_one_setting_allows_anonymous_reads(make_server):
    server = start(make_server, with_admin_port(**OPEN, **{"admin.anonymous_reads": "true"}))
    assert request(server, "GET", "/api/node?path=/app", source=REMOTE).status == 200
    assert (paths(follow(server)), paths(follow(server, "digest ann:pw"))) == (["/app"], ["/app", "/app/own"])


@isolated
def test_verified_callers_read_world_readable_nodes(make_server, tmp_path):
    jaas = tmp_path / "jaas.conf"
    jaas.write_text('Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_bob="pw"; };')
    jaas.chmod(0o600)
    sasl = {"java.security.auth.login.config": jaas, "allowSaslFailedClients": "true"}
    server = start(make_server, with_admin_port(**OPEN, **sasl))
    assert paths(follow(server, "sasl bob:pw")) == ["/app"]
    assert request(server, "GET", "/api/feed?path=/app", {"Authorization": "sasl bob:wrong"}, source=REMOTE).status == 401

    https_only = {"admin.forceHttps": "true", "admin.needClientAuth": "true"}
    server = make_server(with_admin_port(tls_settings(**OPEN, **https_only))).start()
    context = ssl.create_default_context(cafile=FILES / "ca.pem")
    context.load_cert_chain(FILES / "alice.pem")
    for path in ("/api/node?path=/", "/api/feed?path=/"):
        https = http.client.HTTPSConnection("127.0.0.1", server.settings["admin.serverPort"], source_address=(REMOTE, 0), context=context)
        https.request("GET", path)
        assert https.getresponse().status == 200
