"""A command acts on the ensemble that was named, or fails and changes nothing.

Each test runs in a network namespace of its own, because a regression would send commands to the default ports.
"""

import http.server
import json
import os
import pty
import socket
import subprocess
import threading

import pytest
import servers
from command_line import connected, create, run
from namespaces import isolated
from test_admin import wait_for

pytestmark = [pytest.mark.falconer_only("these are Falconer's own commands"), pytest.mark.time_limit(120)]
DEFAULT_CLIENT_PORT, DEFAULT_ADMIN_PORT = 2181, 8080
CERTIFICATES = servers.ROOT / "tests" / "tls"
TLS_CA = ("--tls-ca", CERTIFICATES / "ca.pem")


def names(server):
    with connected(server.hosts) as client:
        client.sync("/")
        return sorted(set(client.get_children("/")) - {"zookeeper"})


@pytest.fixture
def start(make_server):
    """Starts a standalone server with the default whitelist and one node, /NAME."""

    def start_one(name, admin_port=None, settings=None, port=None, waits=True):
        admin_port = servers.free_port() if admin_port is None else admin_port
        server = make_server({"admin.serverPort": admin_port, **(settings or {})})
        server.port = port or server.port
        server.url = f"http://127.0.0.1:{admin_port}"
        server.start()
        if waits:
            wait_for(admin_port, "/readyz")
        create(server, f"/{name}")
        return server

    return start_one


@pytest.fixture
def make_backup(start, tmp_path):
    """Returns a backup file that holds /saved."""

    def make():
        source = start("saved")
        run("backup", tmp_path / "saved", "--http", source.url)
        source.kill()
        return tmp_path / "saved"

    return make


@isolated
@pytest.mark.parametrize("source", ["flag", "variable", "file"])
def test_restore_replaces_only_the_named_server(start, make_backup, tmp_path, source):
    backup, bystander, target = make_backup(), start("bystander", DEFAULT_ADMIN_PORT), start("target")
    (tmp_path / "client.toml").write_text(f"server = '{target.hosts}'\n")
    words = {"flag": ["--server", target.hosts], "variable": [], "file": ["--client-config", tmp_path / "client.toml"]}[source]
    run("restore", backup, "--everything", "--yes", *words, **({"FALCONER_SERVER": target.hosts} if source == "variable" else {}))
    assert (names(bystander), names(target)) == (["bystander"], ["saved"])


@isolated
@pytest.mark.parametrize("settings", [{}, {"admin.serverAddress": "0.0.0.0"}, {"admin.serverPort": 0}], ids=["plain", "wildcard", "any"])
def test_reading_commands_discover_the_admin_port(start, tmp_path, settings):
    start("bystander", DEFAULT_ADMIN_PORT)
    target = start("target", settings=settings, waits=False)
    run("backup", tmp_path / "b", "--server", f"127.0.0.1:{servers.free_port()},{target.hosts}")
    assert "/target" in run("inspect", tmp_path / "b")
    assert "/target  created" in run("history", FALCONER_SERVER=target.hosts)
    assert "/target  created" in run("diff", "--since", "0x0", "--server", target.hosts)


@isolated
def test_conflicting_targets_change_nothing(start, make_backup, tmp_path):
    backup, one, other = make_backup(), start("one"), start("other")
    restore = ("restore", backup, "--everything", "--yes")
    for words, variables in [
        ((*restore, "--server", one.hosts, "--http", other.url), {}),
        ((*restore, "--server", one.hosts), {"FALCONER_HTTP": other.url}),
        ((*restore, "--http", other.url), {"FALCONER_SERVER": one.hosts}),
        ((*restore, "--server", f"{one.hosts},{other.hosts}"), {}),
        ((*restore, "--http", f"{one.url},{other.url}"), {}),
        (("restore", backup, "--path", "/saved", "--yes", "--server", one.hosts, "--http", other.url), {}),
        (("backup", tmp_path / "b", "--server", one.hosts, "--http", other.url), {}),
    ]:
        assert "conflicting targets" in run(*words, code=2, **variables), words
    run(*restore, "--server", f"127.0.0.1:{servers.free_port()}", "--http", other.url, code=75)
    assert "chroot" in run(*restore, "--server", f"{one.hosts}/one", code=2)
    assert (names(one), names(other), (tmp_path / "b").exists()) == (["one"], ["other"], False)
    # A flag overrides the environment for a command that changes nothing.
    assert "/other" in run("history", "--http", other.url, FALCONER_SERVER=one.hosts)
    run(*restore, "--server", one.hosts, "--http", one.url)
    assert (names(one), names(other)) == (["saved"], ["other"])


@isolated
def test_default_ports_of_two_servers_are_not_mixed(start, make_backup):
    backup, one, other = make_backup(), start("one", port=DEFAULT_CLIENT_PORT), start("other", DEFAULT_ADMIN_PORT)
    assert "conflicting targets" in run("restore", backup, "--everything", "--yes", code=2)
    assert "conflicting targets" in run("restore", backup, "--path", "/saved", "--yes", "--http", other.url, code=2)
    assert (names(one), names(other)) == (["one"], ["other"])
    one.kill()
    assert "/other" in run("history")


@isolated
def test_a_closed_admin_port_is_an_error(start, make_backup):
    backup, bystander = make_backup(), start("bystander", DEFAULT_ADMIN_PORT)
    occupied = start("occupied", DEFAULT_ADMIN_PORT)
    disabled = start("disabled", settings={"admin.enableServer": "false"}, waits=False)
    restore = ("restore", backup, "--everything", "--yes", "--server")
    assert "admin port is not open" in run(*restore, occupied.hosts, code=75)
    assert "admin port is disabled" in run(*restore, disabled.hosts, code=1)
    assert [names(server) for server in (bystander, occupied, disabled)] == [["bystander"], ["occupied"], ["disabled"]]


@pytest.mark.needs("zookeeper")
@isolated
def test_apache_zookeeper_is_refused(start, make_server, make_backup):
    backup, bystander, apache = make_backup(), start("bystander", DEFAULT_ADMIN_PORT), make_server({}, apache=True).start()
    assert "Apache ZooKeeper" in run("restore", backup, "--everything", "--yes", "--server", apache.hosts, code=1)
    assert names(bystander) == ["bystander"]
    assert "--page" in run("ls", "--page", 2, "--server", apache.hosts, code=1)


@isolated
def test_any_member_stands_for_its_ensemble(start, make_backup):
    backup, bystander, ensemble = make_backup(), start("bystander", DEFAULT_ADMIN_PORT), servers.Ensemble(3, {})
    ports = [servers.free_port() for _ in ensemble.servers]
    for server, port in zip(ensemble.servers, ports, strict=True):
        server.settings["admin.serverPort"] = port
    try:
        first = ensemble.start().servers[0]
        create(first, "/old")
        run("restore", backup, "--everything", "--yes", "--server", first.hosts, "--http", f"http://127.0.0.1:{ports[1]}")
        assert names(first) == ["saved"]
        create(first, "/new")
        run("restore", backup, "--everything", "--yes", "--server", ensemble.hosts)
        assert (names(first), names(bystander)) == (["saved"], ["bystander"])
    finally:
        ensemble.remove()


@isolated
@pytest.mark.parametrize("https", ["true", "false"])
def test_discovery_through_a_tls_client_port(start, make_backup, https):
    backup, bystander, port = make_backup(), start("bystander", DEFAULT_ADMIN_PORT), servers.free_port()
    files = {"ssl.keyStore.location": CERTIFICATES / "server.pem", "ssl.trustStore.location": CERTIFICATES / "ca.pem"}
    target = start("target", settings={**files, "secureClientPort": port, "ssl.clientAuth": "none", "admin.forceHttps": https}, waits=False)
    run("restore", backup, "--everything", "--yes", "--server", f"localhost:{port}", *TLS_CA)
    assert (names(bystander), names(target)) == (["bystander"], ["saved"])


def prompt(*words):
    """Returns what a command prints on a terminal up to its question, and declines."""
    ours, theirs = pty.openpty()
    with subprocess.Popen([str(servers.BINARY), *map(str, words)], stdin=theirs, stdout=theirs, stderr=theirs) as child:
        os.close(theirs)
        seen = b""
        while b"[y/N]" not in seen:
            seen += os.read(ours, 1000)
        os.write(ours, b"n\n")
        assert child.wait(30) == 1
    os.close(ours)
    return seen.decode()


@isolated
def test_prompts_name_the_target_and_its_content(start, make_backup):
    backup, target = make_backup(), start("target")
    nodes = json.loads(servers.four_letters(target.port, b"stts"))["nodes"]
    for words in [("restore", backup, "--everything"), ("restore", backup, "--path", "/saved"), ("delete", "-r", "/")]:
        seen = prompt(*words, "--server", target.hosts)
        assert "standalone server" in seen and target.hosts in seen and f"holds {nodes} nodes" in seen, seen
    assert names(target) == ["target"]


@isolated
def test_history_applies_the_chroot(start):
    target = start("app/db")
    create(target, "/db")
    shown = run("history", "/db", "--json", "--server", f"{target.hosts}/app")
    assert [json.loads(line)["path"] for line in shown.splitlines()] == ["/app/db"]


@isolated
def test_mirror_reads_the_source_that_its_file_names(start, tmp_path):
    default, source, target = start("app/wrong", port=DEFAULT_CLIENT_PORT), start("app/right"), start("target")
    (tmp_path / "source.toml").write_text(f"server = '{source.hosts}'\n")
    run("mirror", "/app", f"{target.hosts}/copy", "--once", "--source-client-config", tmp_path / "source.toml")
    with connected(target.hosts) as client:
        assert (client.get_children("/copy"), names(default)) == (["right"], ["app"])


@isolated
def test_an_address_without_a_scheme_uses_the_configured_tls(tmp_path):
    received = []
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def record():
            while not any(received):
                with listener.accept()[0] as connection:
                    received.append(connection.recv(65536))

        thread = threading.Thread(target=record, daemon=True)
        thread.start()
        run("backup", tmp_path / "b", "--http", f"127.0.0.1:{listener.getsockname()[1]}", *TLS_CA, "--auth", "digest:super:secret", code=75)
        thread.join(10)
    sent = b"".join(received)
    assert sent.startswith(b"\x16\x03") and b"secret" not in sent, sent


@isolated
def test_a_listener_gets_no_token_of_another_server(start, tmp_path):
    server, authorizations = start("server"), []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            authorizations.append(self.headers["Authorization"])
            self.send_response(200 if self.path in ("/statusz", "/commands/configuration") else 401)
            self.end_headers()
            self.wfile.write(json.dumps({"data_dir": str(server.data_dir)}).encode())

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as listener:
        threading.Thread(target=listener.serve_forever, daemon=True).start()
        run("backup", tmp_path / "b", "--http", f"http://127.0.0.1:{listener.server_port}", code=1)
        listener.shutdown()
    assert authorizations == [None] * 3
