"""The HTTP endpoint: ZooKeeper's commands, health, metrics, and a port that somebody else has.
"""

import base64
import json
import re
import socket
import stat
import subprocess
import time
import urllib.error
import urllib.request

import pytest
import servers
import wire
from kazoo.security import make_digest_acl_credential
from servers import four_letters

pytestmark = pytest.mark.falconer_only("ZooKeeper's endpoint needs Jetty, which the oracle does not have")
SETTINGS = {"tickTime": 500, "4lw.commands.whitelist": "*"}


def get(port, path, method="GET"):
    """Status, type and text of a page."""
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", method=method)
    try:
        with urllib.request.urlopen(request, timeout=10) as answer:
            return answer.status, answer.headers["Content-Type"], answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.headers["Content-Type"], error.read().decode()


def wait_for(port, path, status=200, limit_s=20):
    """Asks until there is an answer with this status; its text."""
    deadline = time.monotonic() + limit_s
    while True:
        try:
            found = get(port, path)
            if found[0] == status:
                return found[2]
        except OSError as error:
            found = error
        assert time.monotonic() < deadline, found
        time.sleep(0.05)


def metrics(port):
    """Names, with labels as they stand, and values."""
    lines = get(port, "/metrics")[2].splitlines()
    return {name: float(value) for name, value in (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))}


@pytest.fixture
def admin(make_server):
    """A server and the port of its endpoint."""
    port = servers.free_port()
    server = make_server({**SETTINGS, "admin.serverPort": port}).start()
    wait_for(port, "/readyz")
    return server, port


def test_commands_say_what_the_four_letter_words_say(admin):
    server, port = admin
    client = wire.open_session(server.port)
    client.create("/a", b"x")
    client.exists("/a", watch=True)

    def command(name):
        status, kind, text = get(port, f"/commands/{name}")
        assert (status, kind) == (200, "application/json"), text
        answer = json.loads(text)
        assert answer["error"] is None, answer
        return answer

    found = command("srvr")
    words = four_letters(server.port, b"srvr")
    assert found["command"] == "server_stats"
    assert f"Zookeeper version: {found['version']}\n" in words
    assert f"Node count: {found['node_count']}\n" in words and f"Mode: {found['server_stats']['server_state']}\n" in words
    session = client.hello.session
    connection = next(one for one in command("connections")["connections"] if one.get("session_id") == session)
    assert (connection["last_operation"], connection["session_timeout"]) == ("EXIS", 10000)
    assert command("watches")["session_id_to_watched_paths"] == {str(session): ["/a"]}
    assert command("watches_by_path")["path_to_session_ids"] == {"/a": [session]}
    assert command("dump")["session_id_to_ephemeral_paths"] == {}
    assert str(server.port) == str(command("configuration")["client_port"])
    assert command("monitor")["znode_count"] == found["node_count"]
    before = command("srvr")["server_stats"]["packets_received"]
    command("stat_reset")
    assert command("srvr")["server_stats"]["packets_received"] < before
    client.close()


def test_metrics_count_what_happens(admin):
    server, port = admin
    before = metrics(port)
    client = wire.open_session(server.port)
    for number in range(10):
        client.create(f"/m{number}", b"")
    after = metrics(port)
    assert after["znode_count"] - before["znode_count"] == 10
    assert after["packets_received"] - before["packets_received"] == 11
    assert after["num_alive_connections"] == before["num_alive_connections"] + 1
    stages = [f'falconer_write_stage_seconds_count{{stage="{name}"}}' for name in ("queue", "log", "quorum", "apply", "send")]
    assert [after[stage] - before[stage] for stage in stages] == [11] * 5
    assert after['falconer_memory_part_bytes{part="tree"}'] > 0
    names = {line.split("\t")[0].removeprefix("zk_") for line in four_letters(server.port, b"mntr").splitlines()}
    assert {"znode_count", "packets_received"} <= names
    client.close()


def test_prometheus_can_read_the_metrics(admin):
    parser = pytest.importorskip("prometheus_client.parser")
    families = {family.name: family for family in parser.text_string_to_metric_families(get(admin[1], "/metrics")[2])}
    assert families["falconer_request_seconds"].type == "histogram" and families["fsynctime"].type == "summary"
    assert not [name for name, family in families.items() if family.type == "unknown"]


def test_what_is_logged_changes_while_it_runs(admin):
    server, port = admin
    for wrong in ("?level=debugg", "?level=", "", "?level=falconr=debug", "?level=info%20falconer=debug"):
        assert get(port, f"/log{wrong}", method="POST")[0] == 400, wrong
    assert get(port, "/log?level=debug")[0] == 405
    assert get(port, "/log?level=debug", method="POST")[0] == 200
    assert "log filter changed to debug" in server.log()


def test_a_log_for_machines_has_nothing_else(make_server):
    port = servers.free_port()
    server = make_server({**SETTINGS, "admin.serverPort": port})
    profile = server.home / "json.toml"
    profile.write_text('[log]\nformat = "json"\n')
    server.flags = ["--profile", str(profile)]
    server.start()
    wait_for(port, "/readyz")
    assert get(port, "/log?level=off", method="POST")[0] == 200
    said = [json.loads(line) for line in server.log().splitlines()]
    assert [line["message"] for line in said if "serving" in line["message"]] == [f"serving clients on 0.0.0.0:{server.port}"]
    assert said[-1]["message"] == "log filter changed to off"


def test_a_log_that_cannot_be_written_stops_nobody(make_server):
    server = make_server({**SETTINGS, "admin.enableServer": "false"})
    with open("/dev/full", "wb") as full:
        server.child = subprocess.Popen(server.falconer_command(), stdin=subprocess.DEVNULL, stdout=full, stderr=full)

    def wants_http():
        """Which is logged."""
        with socket.create_connection(("127.0.0.1", server.port), timeout=5) as sock:
            sock.sendall(b"GET / HTTP/1.1\r\n\r\n")
            return sock.recv(1) == b""

    deadline = time.monotonic() + 20
    while True:
        try:
            assert wants_http()
            break
        except ConnectionRefusedError:
            assert server.alive() and time.monotonic() < deadline
            time.sleep(0.05)
    assert "Mode: standalone" in four_letters(server.port, b"srvr")
    assert server.terminate()[0] == 0


def test_other_protocols_on_the_port_for_clients_are_named(admin):
    server, _ = admin
    for first, name in ((b"\x16\x03\x01\x02\x00\x01", "a TLS hello"), (b"GET / HTTP/1.1\r\n\r\n", "an HTTP request")):
        # One line per second is logged about this.
        deadline = time.monotonic() + 20
        while name not in server.log():
            with socket.create_connection(("127.0.0.1", server.port)) as stranger:
                stranger.sendall(first)
                stranger.recv(1)
            assert time.monotonic() < deadline, server.log()
            time.sleep(0.2)


def test_status_finds_the_others_and_says_who_is_missing(make_server):
    server = make_server(SETTINGS).start()

    def status(*arguments):
        done = subprocess.run([servers.BINARY, "status", *arguments], capture_output=True, text=True, timeout=20)
        return done.returncode, done.stdout

    code, text = status("--server", server.hosts, "--json", "--timeout=5s")
    answer = json.loads(text)
    assert [seen["status"]["mode"] for seen in answer["servers"]] == ["standalone"]
    assert (code == 0) == (answer["findings"] == [])
    server.kill()
    code, text = status("--server", server.hosts)
    assert code == 1 and text.startswith(f"{server.hosts} is not responding: connection refused.\n"), text


def test_metrics_have_a_port_of_their_own_if_asked_for(make_server):
    port = servers.free_port()
    make_server({**SETTINGS, "admin.enableServer": "false", "metricsProvider.httpPort": port}).start()
    assert "znode_count " in wait_for(port, "/metrics")
    assert get(port, "/readyz")[0] == get(port, "/livez")[0] == 200
    assert get(port, "/commands/srvr")[0] == 404


def ask(port, method, path, body=None, **headers):
    """Status and JSON of a page of `/api`."""
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    request = urllib.request.Request(f"http://127.0.0.1:{port}/api/{path}", body, headers, method=method)
    try:
        with urllib.request.urlopen(request, timeout=20) as answer:
            return answer.status, json.loads(answer.read())
    except urllib.error.HTTPError as error:
        return error.code, json.loads(error.read())


def basic(credentials):
    return "Basic " + base64.b64encode(credentials.encode()).decode()


def test_who_may_change_things(admin):
    server, port = admin
    token = (server.data_dir / "token").read_text()
    assert stat.S_IMODE((server.data_dir / "token").stat().st_mode) == 0o600
    client = wire.open_session(server.port)
    ann = make_digest_acl_credential("ann", "secret")
    # Everybody may do everything below `/`, and still nobody is trusted with HTTP who is not named there.
    assert ask(port, "POST", "node?path=/a", b"x") == (401, {"error": "Sign in to do this."})
    assert ask(port, "POST", "node?path=/a", b"x", Authorization=basic("ann:secret"))[0] == 401
    assert ask(port, "PUT", "acl?path=/", f"world:anyone:cdrwa,digest:{ann}:cdrwa".encode(), Authorization="Bearer " + token)[0] == 200
    assert ask(port, "GET", "identity", Authorization=basic("ann:secret")) == (200, {"user": "ann"})
    assert ask(port, "GET", "identity", Authorization="digest ann:secret") == (200, {"user": "ann"})
    assert ask(port, "GET", "identity", Authorization="Bearer " + token) == (200, {"user": "token"})
    begin = time.monotonic()
    assert ask(port, "GET", "identity", Authorization=basic("ann:guess"))[0] == 401
    assert ask(port, "GET", "identity", Authorization=basic("ann:guess"))[0] == 401
    assert time.monotonic() - begin > 0.9, "passwords can be tried out quickly"
    client.close()


def test_changes_are_those_of_a_client(admin):
    server, port = admin
    signed = {"Authorization": "Bearer " + (server.data_dir / "token").read_text()}
    client = wire.open_session(server.port)
    assert ask(port, "POST", "node?path=/a", b"\x00one", **signed) == (201, {"path": "/a"})
    assert ask(port, "POST", "node?path=/a/n-&kind=sequential", b"", **signed) == (201, {"path": "/a/n-0000000000"})
    assert client.get_data("/a", watch=True)[0] == b"\x00one"
    assert ask(port, "PUT", "node?path=/a&version=0", b"two", **signed)[0] == 200
    assert client.next_event()
    assert ask(port, "PUT", "node?path=/a&version=0", b"three", **signed) == (409, {"error": "Version mismatch: /a has been modified."})
    assert ask(port, "PUT", "acl?path=/a", b"world:anyone:r", **signed)[0] == 200
    assert client.code(wire.SET_DATA, wire.set_data_record("/a", b"four")) == -102
    assert ask(port, "DELETE", "node?path=/a", **signed) == (409, {"error": "/a has children."})
    assert ask(port, "DELETE", "node?path=/a&below=true&nodes_max=1", **signed)[0] == 409
    assert ask(port, "DELETE", "node?path=/a&below=true", **signed)[0] == 200
    assert client.exists("/a") is None
    assert ask(port, "DELETE", "node?path=/a", **signed) == (404, {"error": "Node /a does not exist."})
    assert re.search(r"user=token address=127.0.0.1 change=deletes /a recursively", server.log())
    client.close()


def test_nobody_changes_anything_through_somebodys_browser(admin):
    server, port = admin
    signed = {"Authorization": "Bearer " + (server.data_dir / "token").read_text()}
    for foreign in ({"Origin": "http://evil.example"}, {"Sec_Fetch_Site": "cross-site"}, {"Host": "evil.example"}):
        assert ask(port, "POST", "node?path=/a", b"x", **signed, **foreign)[0] == 403, foreign
    own = {"Origin": f"http://127.0.0.1:{port}", "Sec_Fetch_Site": "same-origin"}
    assert ask(port, "POST", "node?path=/a", b"x", **signed, **own)[0] == 201


@pytest.mark.time_limit(60)
def test_pages_are_about_the_clients_of_all_servers():
    port = servers.free_port()
    ensemble = servers.Ensemble(3, SETTINGS).list_client_ports()
    ensemble.servers[0].settings["admin.serverPort"] = port
    try:
        ensemble.start()
        client = wire.open_session(ensemble.servers[2].port)
        client.create("/a", b"")
        client.get_data("/a", watch=True)
        # Beside log writes, which take longer, a dear read is seen all the same.
        client.multi(*((wire.CREATE, wire.create_record(f"/a/{n}")) for n in range(2000)))
        client.children("/a")
        wait_for(port, "/api/node?path=/a")
        session = f"0x{client.hello.session & (2**64 - 1):x}"
        watching = [{"session": session, "address": "127.0.0.1", "from_above": False}]
        assert ask(port, "GET", "node?path=/a")[1]["watchers"] == {"total": 1, "clients": watching, "silent": []}
        deadline = time.monotonic() + 30
        while "get_children" not in [slow["operation"] for slow in ask(port, "GET", "top")[1]["slowest"]]:
            assert time.monotonic() < deadline
            time.sleep(0.2)
        top = ask(port, "GET", "top")[1]
        shares = {share["name"]: share for share in top["prefixes"]}
        assert shares["/a"]["watches"] == 1 and shares["/a"]["cpu_percent"] > 0, top
        ensemble.servers[2].kill()
        # It may have led: then nobody serves for a moment.
        while not (silent := ask(port, "GET", "node?path=/a")[1].get("watchers", {}).get("silent")):
            assert time.monotonic() < deadline
            time.sleep(0.1)
        assert [one["server"] for one in silent] == [3], silent
    finally:
        ensemble.remove()


def test_pages_that_are_not_there(admin):
    port = admin[1]
    assert get(port, "/nowhere")[0] == 404
    assert get(port, "/metrics", method="TRACE")[0] == 405
    status, _, text = get(port, "/commands/restore")
    assert status == 405 and "POST" in json.loads(text)["error"]
    assert json.loads(get(port, "/commands/frobnicate")[2])["error"] == "Unknown command: frobnicate"


def test_a_part_of_the_clients_can_be_sent_away(admin):
    server, port = admin
    clients = [wire.open_session(server.port) for _ in range(8)]
    url = f"http://127.0.0.1:{port}/commands/shed_connections"

    def shed(body, token):
        request = urllib.request.Request(url, body, {"Authorization": f"Bearer {token}"})
        return json.loads(urllib.request.urlopen(request, timeout=10).read())

    with pytest.raises(urllib.error.HTTPError) as refused:
        shed(b'{"percentage": 100}', "nobody's")
    assert refused.value.code == 401
    answer = shed(b'{"percentage": 50}', (server.data_dir / "token").read_text())
    assert (answer["percentage_requested"], answer["connections_shed"], answer["error"]) == (50, 4, None)

    def is_open(client):
        try:
            return client.exists("/") is not None
        except (OSError, wire.Closed):
            return False

    assert sum(map(is_open, clients)) == 4
    for client in clients:
        client.close()


def test_a_taken_port_is_a_warning(admin, make_server):
    port = admin[1]
    second = make_server({**SETTINGS, "admin.serverPort": port}).start()
    wire.open_session(second.port).close()
    deadline = time.monotonic() + 20
    while not re.search(rf"WARN.*cannot bind HTTP port.* address=127.0.0.1:{port}", second.log()):
        assert time.monotonic() < deadline, second.log()
        time.sleep(0.05)
    assert four_letters(second.port, b"ruok") == "imok"


def restore(server, port):
    token = (server.data_dir / "token").read_text()
    request = urllib.request.Request(f"http://127.0.0.1:{port}/commands/restore", b"ZKSN", {"Authorization": f"Bearer {token}"})
    with pytest.raises(urllib.error.HTTPError) as refused:
        urllib.request.urlopen(request, timeout=10)
    return refused.value.code, json.loads(refused.value.read())["error"]


@pytest.mark.time_limit(60)
@pytest.mark.parametrize("read_only", ["false", "true"])
def test_a_server_without_a_majority_is_not_ready(read_only):
    ports = [servers.free_port() for _ in range(3)]
    ensemble = servers.Ensemble(3, {**SETTINGS, "readonlymode.enabled": read_only})
    try:
        for server, port in zip(ensemble.servers, ports):
            server.settings = {**server.settings, "admin.serverPort": port}
        ensemble.servers[0].spawn()
        why = wait_for(ports[0], "/readyz", status=503)
        while why.startswith(("loading", "starting")):
            why = wait_for(ports[0], "/readyz", status=503)
        assert why.startswith("no leader: looking") and ("read-only" in why) == (read_only == "true"), why
        assert metrics(ports[0])["falconer_serving"] == 0
        code, error = restore(ensemble.servers[0], ports[0])
        assert code == 503 and "no leader: " in error, error
        assert wait_for(ports[0], "/livez") == "ok\n"
        for server in ensemble.servers[1:]:
            server.spawn()
        for port in ports:
            assert wait_for(port, "/readyz") == "ok\n"
        views = [json.loads(get(port, "/commands/leader")[2]) for port in ports]
        assert sum(view["is_leader"] for view in views) == 1 and len({view["leader_id"] for view in views}) == 1
        states = [json.loads(get(port, "/commands/zabstate")[2]) for port in ports]
        assert [state["myid"] for state in states] == [1, 2, 3] and {state["zabstate"] for state in states} == {"broadcast"}
    finally:
        ensemble.remove()
