"""The parts of kazoo and ClickHouse in test_soak.py, which describes the rounds and the output.

soak_clients.py kazoo HOSTS OPTIONS_AS_JSON
soak_clients.py clickhouse HOSTS DIRECTORY
"""

import functools
import itertools
import json
import os
import select
import sys
import time
import types
from pathlib import Path

import sessions
import wire

NODES = 20
ROWS = 200
PAUSE_S = 0.2
CLICKHOUSE_CONFIG = """<clickhouse>
    <zookeeper>{nodes}<identity>clickhouse:password</identity></zookeeper>
    <keeper_map_path_prefix>/keeper_map</keeper_map_path_prefix>
    <openSSL><client>
        <certificateFile>{tls}/alice.pem</certificateFile><privateKeyFile>{tls}/alice.pem</privateKeyFile><caConfig>{tls}/ca.pem</caConfig>
    </client></openSSL>
</clickhouse>"""


def say(line):
    # One write, because several threads report.
    os.write(1, f"{line}\n".encode())


def rounds():
    """Yields the number of each round, after a pause, until standard input has a line."""
    for number in itertools.count():
        if select.select([sys.stdin], [], [], PAUSE_S)[0]:
            return
        yield number
        say("round")


def run_kazoo(hosts, options):
    def on_state(state):
        if state != "CONNECTED":
            say("disconnected" if state == "SUSPENDED" else "error the session expired")

    def remember(path, data, *_):
        seen[path] = data

    site = types.SimpleNamespace(hosts=hosts)
    watcher, writer = (sessions.kazoo_client(site, 30, **json.loads(options)) for _ in range(2))
    seen = {}
    for client in (watcher, writer):
        client.add_listener(on_state)
    for node in range(NODES):
        path = watcher.create(f"/kazoo-{node}", ephemeral=True)
        # Unlike the other clients, kazoo does not restore watches after a reconnection. This recipe reads the node again.
        watcher.DataWatch(path, functools.partial(remember, path))

    def set_all(value):
        for result in [writer.set_async(path, value) for path in list(seen)]:
            result.get()

    for number in rounds():
        value = b"%d" % number
        writer.retry(set_all, value)
        while set(seen.values()) != {value}:
            time.sleep(0.005)
    for client in (watcher, writer):
        client.remove_listener(on_state)
        sessions.end(client)


def run_clickhouse(hosts, home):
    from chdb import session

    addresses = (host.split(":") for host in hosts.split(","))
    nodes = "".join(f"<node><host>{host}</host><port>{port}</port><secure>1</secure></node>" for host, port in addresses)
    config = Path(home) / "clickhouse.xml"
    config.write_text(CLICKHOUSE_CONFIG.format(nodes=nodes, tls=wire.CERTIFICATES))
    engine = session.Session(f"{home}/clickhouse?config-file={config}")

    def query(statement):
        """ClickHouse gives up its session with its connection, and fails the statement."""
        while True:
            try:
                return str(engine.query(statement, "CSV")).strip()
            except RuntimeError as error:
                print(error, file=sys.stderr)
                say("disconnected")
                time.sleep(PAUSE_S)

    engine.query("CREATE DATABASE d")
    engine.query("CREATE TABLE d.m (k UInt32, v UInt64) ENGINE = KeeperMap('/m') PRIMARY KEY k")
    for number in rounds():
        query(f"INSERT INTO d.m SELECT number, {number} FROM numbers({ROWS})")
        found = query(f"SELECT countIf(v = {number}) FROM d.m")
        if found != str(ROWS):
            say(f"error read {found} of {ROWS} rows")


if __name__ == "__main__":
    {"kazoo": run_kazoo, "clickhouse": run_clickhouse}[sys.argv[1]](*sys.argv[2:])
