"""The Python examples of docs/recipes/events.md, while the leader and the handler are killed. tests/recipes.rs runs the Rust ones."""

import json
import sqlite3
import subprocess
import sys

import pytest
import servers
import wire
from admin_client import request, token, wait_until_ready, with_admin_port

pytestmark = pytest.mark.falconer_only("ZooKeeper has no change feed")


@pytest.fixture
def start(tmp_path):
    """Starts an example. Returns its process, and a function that returns its complete lines of output."""
    running = []

    def start(name, members, *words):
        output = tmp_path / f"output-{len(running)}"
        urls = ",".join(f"http://127.0.0.1:{member.settings['admin.serverPort']}" for member in members)
        running.append(subprocess.Popen([sys.executable, servers.ROOT / "examples" / name, urls, *words], stdout=output.open("w")))
        return running[-1], lambda: output.read_text().split("\n")[:-1]

    yield start
    for process in running:
        process.kill()
        process.wait()


def test_the_cache_and_the_total_stay_exact(start, tmp_path):
    ensemble = servers.Ensemble(3, servers.QUICK)
    for member in ensemble.servers:
        member.settings["admin.serverPort"] = servers.free_port()
    try:
        leader = ensemble.start().leader()
        members = sorted(ensemble.servers, key=lambda member: member is not leader)
        client = wire.open_session(leader.port)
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
            if number == 20:
                leader.kill()
                client = wire.open_session(ensemble.leader().port)
        wire.eventually(lambda: len(cached()) >= len(states) and f"total {2**40 - 1}" in handled(), within_s=30)
        assert [json.loads(line) for line in cached()] == states
        assert sqlite3.connect(tmp_path / "ledger").execute("SELECT total FROM ledger").fetchall() == [(2**40 - 1,)]
    finally:
        ensemble.remove()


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
