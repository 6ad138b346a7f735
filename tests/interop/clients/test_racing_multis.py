"""Racing multis have the results of zxid order when they pass through the shards' lookups and the apply stage."""

import re

import pytest
import servers
from tuned_servers import BASE, STAGES, close, connect, run_ns

pytestmark = pytest.mark.falconer_only("ZooKeeper has no such setting")

# The window makes the batches of a slow client large enough.
STAGED = BASE | STAGES | {"tuning.commit_window_us": 2000}
TABLES = [f"/table-{number}" for number in range(40)]
ENTRIES = 30


def insert(client, table, version):
    multi = client.transaction()
    multi.set_data(table, b"", version=version)
    for _ in range(ENTRIES):
        multi.create(f"{table}/log-", str(version).encode().ljust(100), sequence=True)
    return multi.commit_async()


def race(clients, versions):
    """All clients try each insert, and exactly one succeeds."""
    for version in versions:
        races = [[insert(client, table, version) for client in clients] for table in TABLES]
        for table, results in zip(TABLES, races, strict=True):
            names = [result.get(30)[1:] for result in results if not isinstance(result.get(30)[0], Exception)]
            assert names == [[f"{table}/log-{version * ENTRIES + entry:010}" for entry in range(ENTRIES)]]


def stats(server):
    client = connect(server.hosts)
    client.sync("/")
    found = [client.get_children(table, include_data=True) for table in TABLES]
    close(client)
    return found


def test_racing_multis_survive_a_kill(make_server):
    server = make_server(STAGED).start()
    clients = [connect(server.hosts) for _ in range(3)]
    for table in TABLES:
        clients[0].create(table)
    idle_ns, versions = run_ns(server, "apply"), 0
    while versions < 5 or run_ns(server, "apply") == idle_ns:
        assert versions < 50, "no batch reached the apply stage"
        race(clients, [versions])
        versions += 1
    before = stats(server)
    assert {len(names) for names, _ in before} == {versions * ENTRIES}
    server.kill()
    for client in clients:
        close(client)
    assert stats(server.start()) == before


def test_an_ensemble_agrees_after_losing_its_leader():
    ensemble = servers.Ensemble(3, STAGED | {"initLimit": 10, "syncLimit": 5})
    try:
        leader = ensemble.start().leader()
        clients = {server: connect(server.hosts) for server in ensemble.servers}
        for table in TABLES:
            clients[leader].create(table)
        race(clients.values(), range(3))
        leader.kill()
        close(clients.pop(leader))
        ensemble.leader()
        race(clients.values(), range(3, 6))
        for client in clients.values():
            close(client)
        leader.spawn()
        ensemble.wait_until_serving(leader)
        for server in ensemble.servers:
            assert stats(server) == stats(leader)
            assert not re.search("inconsistent|digest", server.log())
    finally:
        ensemble.remove()
