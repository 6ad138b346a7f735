"""The Python and Java examples of docs/recipes/events.md, while servers and handlers are killed. tests/recipes.rs runs the Rust ones."""

import json
import sqlite3
import subprocess
import sys
import tomllib
import venv

import pytest
import servers
import wire
from admin_client import request, token, wait_until_ready, with_admin_port
from feed_consumer import SESSION_MS, connect, kill_and_restart

pytestmark = pytest.mark.falconer_only("ZooKeeper has no change feed")


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    """The command of an interpreter that has nothing but a newly built wheel. `-I` hides the sources beside the examples."""
    home, pip = tmp_path_factory.mktemp("wheel"), [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    subprocess.run([*pip, "wheel", "--no-build-isolation", "--no-index", "-w", home, servers.ROOT / "clients" / "python"], check=True)
    version = tomllib.loads((servers.ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    venv.create(home, symlinks=True)
    subprocess.run([*pip, "--python", home, "install", "--no-index", home / f"falconer_feed-{version}-py3-none-any.whl"], check=True)
    assert list(home.glob("lib/*/site-packages/falconer_feed/py.typed"))
    return [home / "bin" / "python", "-I"]


@pytest.fixture
def ensemble():
    ensemble = servers.Ensemble(3, {**servers.QUICK, "maxSessionTimeout": SESSION_MS})
    for member in ensemble.servers:
        member.settings["admin.serverPort"] = servers.free_port()
    yield ensemble
    ensemble.remove()


def admin_port(member):
    return f"http://127.0.0.1:{member.settings['admin.serverPort']}"


def client_port(member):
    return member.hosts


@pytest.fixture(params=[client_port, admin_port])
def address(request):
    return request.param


@pytest.fixture
def start(tmp_path, python, address):
    """Starts an example. Returns its process, and a function that returns its complete lines of output."""
    running = []

    def start(name, members, *words):
        output = tmp_path / f"output-{len(running)}"
        program = [*(["java"] if name.endswith(".java") else python), servers.ROOT / "examples" / name]
        running.append(subprocess.Popen([*program, ",".join(map(address, members)), *words], stdout=output.open("w")))
        return running[-1], lambda: output.read_text().split("\n")[:-1]

    yield start
    for process in running:
        process.kill()
        process.wait()


def test_the_cache_and_the_total_stay_exact(start, ensemble, tmp_path):
    members, client = ensemble.servers, connect(ensemble.start().leader().port)
    client.create("/orders", b"")
    client.create("/orders/0", b"1")
    states = [{"/orders": "", "/orders/0": "1"}]
    _, cached = start("feed_cache.py", members, "/orders")
    handler, handled = start("feed_handler.py", members, "/orders", tmp_path / "ledger")
    wire.eventually(lambda: cached() and handled(), within_s=20)
    for number in range(1, 40):
        # Every order has its own bit, so a lost and a repeated one cannot cancel out.
        create = wire.CREATE, wire.create_record(f"/orders/{number}", b"%d" % 2**number)
        client.ok(wire.MULTI, wire.multi_record(create, (wire.DELETE, wire.path_version(f"/orders/{number - 1}"))))
        states.append({"/orders": "", f"/orders/{number}": str(2**number)})
        if number % 12 == 0:
            handler.kill()
            handler.wait()
            handler, handled = start("feed_handler.py", members, "/orders", tmp_path / "ledger")
        if number % 10 == 0:
            kill_and_restart(ensemble, members[number % 3])
            client = connect(ensemble.leader().port)
    wire.eventually(lambda: len(cached()) >= len(states) and f"total {2**40 - 1}" in handled(), within_s=30)
    assert [json.loads(line) for line in cached()] == states
    assert sqlite3.connect(tmp_path / "ledger").execute("SELECT total FROM ledger").fetchall() == [(2**40 - 1,)]


def test_after_a_restore_the_cache_reloads_and_the_handler_stops(start, make_server, tmp_path):
    server = wait_until_ready(make_server(with_admin_port()).start())
    client = wire.open_session(server.port)
    client.create("/orders", b"")
    backup = request(server, "GET", "/commands/snapshot", token(server)).body
    client.create("/orders/lost", b"5")
    _, cached = start("feed_cache.py", [server], "/orders")
    handler, handled = start("feed_handler.py", [server], "/orders", tmp_path / "ledger")
    wire.eventually(lambda: cached() and handled(), within_s=20)
    assert request(server, "POST", "/commands/restore", token(server), backup).status == 200
    wire.eventually(lambda: len(cached()) > 1, within_s=20)
    assert [json.loads(line) for line in cached()] == [{"/orders": "", "/orders/lost": "5"}, {"/orders": ""}]
    assert (handler.wait(20), handled()) == (1, ["total 5"])


@pytest.mark.time_limit(120)
@pytest.mark.parametrize("address", [admin_port])
def test_the_java_example_resumes_on_another_server_and_stops_at_a_lost_position(start, ensemble):
    _, printed = start("FeedEvents.java", ensemble.start().servers, "/a b")
    wire.eventually(printed, within_s=60)

    def paths():
        events = (line.split(" ", 2) for line in printed())
        return [change["path"] for _, name, data in events if name == "changes" for change in json.loads(data)["changes"]]

    connect(ensemble.leader().port).create("/a b")
    wire.eventually(paths)
    ensemble.servers[0].kill()
    client = connect(ensemble.leader().port)
    created = [client.create(f"/a b/{number}") for number in range(5)]
    wire.eventually(lambda: created[-1] in paths())
    assert paths() == ["/a b", *created]
    lost, printed = start("FeedEvents.java", ensemble.servers, "/a b", f"{1:016}-1-{1:016}")
    assert (lost.wait(60), printed()) == (1, [])
    _, printed = start("FeedEvents.java", ensemble.servers[1:], "/a b", "snapshot")
    wire.eventually(lambda: any(" snapshot_nodes " in line and created[-1] in line for line in printed()), within_s=60)
