"""ZooKeeper's files: what a real Apache server has left is imported and compared node by node. The servers are killed, some while
they are written to, and come in every compression.
"""

import shutil
import subprocess
import threading

import everything
import pytest
import servers
import wire
from sessions import end, kazoo_client

pytestmark = [
    pytest.mark.slow,
    pytest.mark.falconer_only("runs a ZooKeeper beside Falconer"),
    pytest.mark.needs("zookeeper"),
]

SETTINGS = {"tickTime": 2000, "maxClientCnxns": 0, "extendedTypesEnabled": "true", "4lw.commands.whitelist": "*"}


@pytest.fixture
def zookeeper(make_server):
    """A function that starts an Apache server with system properties."""

    def start(home=None, **properties):
        java = [f"-Dzookeeper.{key.replace('_', '.')}={value}" for key, value in properties.items()]
        return make_server(settings=SETTINGS, apache=True, java_options=java, home=home).start()

    return start


def falconer(*arguments):
    """Runs a command; its exit code, output and complaints."""
    done = subprocess.run([str(servers.BINARY), *map(str, arguments)], capture_output=True, text=True, timeout=60)
    return done.returncode, done.stdout, done.stderr


def import_from(old, new, *flags):
    code, out, complaints = falconer("import", "--from", old.data_dir, "--data-dir", new.data_dir, *flags)
    assert code == 0, complaints
    return out


def resume(server, holder):
    """The session of a connection that was lost, on another server."""
    hello = holder.hello
    again = wire.Connection(server.port)
    return again if again.handshake(timeout_ms=30000, session=hello.session, password=hello.password).session == hello.session else None


def owned(connection):
    return sorted(connection.ok(wire.GET_EPHEMERALS, wire.string("/")).strings())


@pytest.mark.time_limit(90)
@pytest.mark.parametrize("compression", ["", "gz", "snappy"])
def test_everything_is_taken_over(zookeeper, make_server, compression):
    old = zookeeper(snapCount=40, snapshot_compression_method=compression)
    holders = everything.plant(old.port)
    before, nodes = everything.picture(old), [owned(holder) for holder in holders]
    old.kill()
    new = make_server(settings=SETTINGS, apache=False)
    out = import_from(old, new)
    assert "matches ZooKeeper's digest" in out and "1 container, 1 TTL;" in out, out
    new.start()
    assert everything.differences(before, everything.picture(new)) == []
    again = [resume(new, holder) for holder in holders]
    assert [owned(connection) for connection in again] == nodes
    # Names go on where they were.
    assert again[0].create("/all/queue/item-", flags=wire.SEQUENTIAL) == f"/all/queue/item-{5 + len(holders):010}"
    again[1].ok(wire.CLOSE_SESSION)
    wire.eventually(lambda: again[0].exists("/all/here-1") is None)
    assert again[2].exists("/all/here-2")


@pytest.mark.time_limit(90)
def test_a_server_that_is_killed_while_it_writes(zookeeper, make_server):
    old = zookeeper(snapCount=300)
    acknowledged, lock = {}, threading.Lock()

    def write(number):
        client = wire.open_session(old.port)
        client.create(f"/w{number}")
        try:
            for count in range(1_000_000):
                client.set_data(f"/w{number}", b"%d" % count)
                client.create(f"/w{number}/{count % 50}") if count % 100 < 50 else client.delete(f"/w{number}/{count % 50}")
                with lock:
                    acknowledged[number] = count
        except (wire.Closed, OSError):
            pass

    threads = [threading.Thread(target=write, args=(number,)) for number in range(6)]
    [thread.start() for thread in threads]
    wire.eventually(lambda: len(list((old.data_dir / "version-2").glob("snapshot.*"))) > 3, within_s=40)
    old.kill()
    [thread.join() for thread in threads]
    new = make_server(settings=SETTINGS, apache=False)
    import_from(old, new)
    client = kazoo_client(new.start())
    for number, count in acknowledged.items():
        assert int(client.get(f"/w{number}")[0]) - count in (0, 1)
    end(client)


@pytest.mark.time_limit(60)
def test_what_cannot_be_proven_is_refused(zookeeper, make_server):
    old = zookeeper()
    everything.plant(old.port)
    new = make_server(settings=SETTINGS, apache=False)
    # It still runs.
    code, out, complaints = falconer("import", "--from", old.data_dir, "--data-dir", new.data_dir)
    assert (code, out) == (1, "") and f"process {old.pid} has" in complaints, complaints
    old.kill()
    files = old.data_dir / "version-2"
    log = files / "log.1"
    whole = log.read_bytes()
    log.write_bytes(whole[:2000] + bytes([whole[2000] ^ 1]) + whole[2001:])
    code, out, complaints = falconer("import", "--from", old.data_dir, "--data-dir", new.data_dir)
    assert (code, out) == (3, "") and "log.1: log entry checksum mismatch (at byte " in complaints, complaints
    log.write_bytes(whole)
    import_from(old, new)
    code, _, complaints = falconer("import", "--from", old.data_dir, "--data-dir", new.data_dir)
    assert code == 1 and "already contains data" in complaints, complaints


@pytest.mark.time_limit(60)
def test_the_same_configuration_in_the_same_place(zookeeper, make_server):
    old = zookeeper()
    everything.plant(old.port)
    before = everything.picture(old)
    old.kill()
    new = make_server(settings=None, apache=False, home=old.home)
    new.config = old.home / "zoo.cfg"
    new.port = old.port
    new.spawn()
    assert new.wait() == 1
    command = new.log().strip().rpartition(": ")[2].split()
    assert command == ["falconer", "import", str(new.config)], new.log()
    code, _, complaints = falconer(*command[1:])
    assert code == 0, complaints
    assert everything.differences(before, everything.picture(new.start())) == []
    shutil.rmtree(old.data_dir / "version-2")


@pytest.fixture
def ensemble():
    made = servers.Ensemble(3, SETTINGS)
    yield made
    made.remove()


@pytest.mark.time_limit(60)
def test_an_ensemble_goes_on_from_the_furthest_server(ensemble, tmp_path):
    whole = servers.ROOT / "tests" / "golden" / "files" / "fuzzy"
    behind = tmp_path / "behind"
    shutil.copytree(whole, behind, ignore=lambda *_: ["log.1fb"])
    for server in ensemble.servers:
        code, out, complaints = falconer("import", server.write_config(server.settings), "--from", behind, whole)
        assert code == 0 and f"read      {whole}, the most recent of 2 servers" in out, complaints
    ensemble.start()
    trees = [everything.picture(server) for server in ensemble.servers]
    assert "/churn" in trees[0] and everything.differences(trees[0], trees[1]) == everything.differences(trees[0], trees[2]) == []
    client = kazoo_client(ensemble.servers[0])
    client.create("/after", b"")
    end(client)


@pytest.mark.time_limit(90)
@pytest.mark.sample
def test_there_and_back(zookeeper, make_server):
    old = zookeeper()
    holders = everything.plant(old.port)
    nodes = [owned(holder) for holder in holders]
    old.kill()
    new = make_server(settings={**SETTINGS, "zookeeperPasswords": "true"}, apache=False)
    import_from(old, new)
    new.start()
    holders = [resume(new, holder) for holder in holders]
    # Some life here: another tree, one more session, and a session that ends.
    holders += everything.plant(new.port, base="/here", sessions=1)
    nodes.append(owned(holders[-1]))
    holders[0].ok(wire.CLOSE_SESSION)
    wire.eventually(lambda: holders[1].exists("/all/here-0") is None)
    before = everything.picture(new)
    code, _, complaints = falconer("export", "--from", new.data_dir, "--to", old.data_dir)
    assert code == 1 and "is in use by process" in complaints, complaints
    new.terminate()
    code, _, complaints = falconer("export", "--from", new.data_dir, "--to", old.data_dir)
    assert code == 1 and "move it away first: mv" in complaints, complaints
    shutil.move(old.data_dir / "version-2", old.home / "version-2.old")
    code, out, complaints = falconer("export", "--from", new.data_dir, "--to", old.data_dir, "--extended-types")
    assert code == 0 and "will expire" not in out, complaints + out
    old.start()
    assert everything.differences(before, everything.picture(old)) == []
    again = [resume(old, holder) for holder in holders[1:]]
    assert [owned(connection) for connection in again] == nodes[1:]
    assert again[0].create("/all/queue/item-", flags=wire.SEQUENTIAL) == "/all/queue/item-0000000008"
    # And here once more, from what the old server has written since.
    old.kill()
    third = make_server(settings=SETTINGS, apache=False)
    import_from(old, third)
    third.start()
    assert [owned(resume(third, holder)) for holder in holders[1:]] == nodes[1:]
