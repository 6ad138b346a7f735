"""`falconer export` and `falconer import` with a separate log directory, the files that they leave, and what `export` refuses."""

import shutil
import stat
import subprocess

import pytest
import servers
import wire
from sessions import end, kazoo_client

pytestmark = pytest.mark.falconer_only("tests Falconer's commands")


def falconer(*arguments):
    return subprocess.run([servers.BINARY, *arguments], capture_output=True, text=True, timeout=30, umask=0)


@pytest.fixture(scope="module")
def stopped():
    """A stopped server with one node and a dataLogDir."""
    home = servers.fresh_dir()
    server = servers.Server(settings={"dataLogDir": home / "log", "admin.enableServer": "false"}, home=home, apache=False)
    try:
        wire.open_session(server.start().port).create("/secret", b"value")
        server.terminate()
        yield server
    finally:
        server.remove()


def test_a_missing_log_directory_is_not_called_corrupt(stopped, tmp_path):
    done = falconer("export", "--from", stopped.data_dir, "--to", tmp_path)
    assert done.returncode == 1 and f"--from {stopped.data_dir},LOGDIR" in done.stderr and "corrupt" not in done.stderr, done.stderr


@pytest.mark.parametrize("second", ["missing", "."])
def test_a_failed_export_writes_to_no_target(stopped, tmp_path, second):
    done = falconer("export", stopped.home / "zoo.cfg", "--to", tmp_path, tmp_path / second)
    assert done.returncode == 1 and not list(tmp_path.iterdir()), done.stderr


def test_exported_and_imported_files_are_private(stopped, tmp_path):
    assert falconer("export", "--from", f"{stopped.data_dir},{stopped.home / 'log'}", "--to", tmp_path).returncode == 0
    assert falconer("import", "--from", tmp_path, "--data-dir", tmp_path / "imported", "--accept-doubts").returncode == 0
    modes = {path: stat.S_IMODE(path.stat().st_mode) for path in tmp_path.rglob("*")}
    assert len(modes) > 4 and modes == {path: 0o700 if path.is_dir() else 0o600 for path in modes}


def test_an_export_from_a_minority_is_refused_until_accepted(tmp_path):
    ensemble = servers.Ensemble(3, servers.QUICK).list_client_ports()
    try:
        wire.open_session(ensemble.start().servers[0].port).create("/node")
        for server in ensemble.servers:
            server.kill()
        first, second, _ = (server.data_dir for server in ensemble.servers)
        done = falconer("export", "--from", first, "--to", tmp_path)
        assert done.returncode == 1 and "these voters was not read: 2, 3" in done.stderr and not list(tmp_path.iterdir()), done.stderr

        for name, arguments in {"accepted": [first, "--accept-minority"], "majority": [first, second]}.items():
            (tmp_path / name).mkdir()
            done = falconer("export", "--from", *arguments, "--to", tmp_path / name)
            assert done.returncode == 0 and ("was not read" in done.stderr) == (name == "accepted"), done.stderr
            (snapshot,) = (tmp_path / name / "version-2").iterdir()
            assert b"server.1=" not in snapshot.read_bytes(), "Curator would follow this membership"
    finally:
        ensemble.remove()


def test_a_replaced_disk_stands_for_no_voter(tmp_path):
    ensemble = servers.Ensemble(3, servers.QUICK)
    try:
        wire.open_session(ensemble.start().servers[0].port).create("/node")
        for server in ensemble.servers:
            server.kill()
        first, replaced, _ = ensemble.servers
        shutil.rmtree(replaced.data_dir)
        replaced.data_dir.mkdir()
        (replaced.data_dir / "myid").write_text("2\n")
        replaced.spawn()
        wire.eventually(lambda: "still no leader" in replaced.log(), describe=replaced.log)
        replaced.terminate()

        for sources, cause in ([replaced], "contains no transactions"), ([first, replaced], "different ensembles"):
            done = falconer("export", "--from", *(server.data_dir for server in sources), "--to", tmp_path)
            assert done.returncode == 1 and cause in done.stderr and not list(tmp_path.iterdir()), done.stdout + done.stderr
    finally:
        ensemble.remove()


@pytest.fixture
def with_unusual_nodes(make_server):
    """A stopped server with a TTL node and a node of 3 MB."""
    server = make_server({"extendedTypesEnabled": "true", "jute.maxbuffer": 4_000_000}).start()
    session = wire.open_session(server.port)
    session.ok(wire.CREATE_TTL, wire.ttl_record("/ttl", 3_600_000))
    session.create("/large", bytes(3_000_000))
    server.terminate()
    return server


def test_nodes_that_a_default_zookeeper_loses_are_refused(with_unusual_nodes, tmp_path):
    ttl, large = "/ttl is a TTL node", "--jute-maxbuffer 3145728"
    for flags, problems in [([], [ttl, large]), (["--extended-types"], [large]), (["--jute-maxbuffer", "3145728"], [ttl])]:
        done = falconer("export", "--from", with_unusual_nodes.data_dir, "--to", tmp_path, *flags)
        assert done.returncode == 1 and [text for text in (ttl, large) if text in done.stderr] == problems, done.stderr
        assert not list(tmp_path.iterdir())


@pytest.mark.slow
@pytest.mark.needs("zookeeper")
@pytest.mark.time_limit(120)
def test_zookeeper_keeps_those_nodes_with_the_advised_settings(with_unusual_nodes, make_server, tmp_path):
    flags = ["--extended-types", "--jute-maxbuffer", "3145728"]
    assert falconer("export", "--from", with_unusual_nodes.data_dir, "--to", tmp_path, *flags).returncode == 0
    zookeeper = make_server({"extendedTypesEnabled": "true"}, data_dir=tmp_path, apache=True, java_options=["-Djute.maxbuffer=3145728"])
    client = kazoo_client(zookeeper.start())
    assert client.exists("/ttl") and len(client.get("/large")[0]) == 3_000_000
    end(client)


def test_files_that_were_moved_before_the_last_write_are_refused(make_server, tmp_path):
    server = make_server({}).start()
    session = wire.open_session(server.port)
    session.create("/before")
    moved = server.home / "moved"
    moved.mkdir()
    for path in list(server.data_dir.iterdir()):
        path.rename(moved / path.name)
    wire.eventually(lambda: session.set_data("/before", b"") and list(server.data_dir.glob("snapshot.*")), describe=server.log)
    session.create("/after")
    server.terminate()

    assert falconer("recover", "--show", "--data-dir", moved).returncode == 3
    done = falconer("export", "--from", moved, "--to", tmp_path)
    assert done.returncode == 1 and f"the log has continued in {server.data_dir}" in done.stderr, done.stderr
    assert not list(tmp_path.iterdir())


def test_an_old_copy_in_place_of_a_moved_directory_is_refused(make_server, tmp_path):
    server = make_server({}).start()
    wire.open_session(server.port).create("/before")
    server.terminate()
    shutil.copytree(server.data_dir, server.home / "copy")
    wire.open_session(server.start().port).create("/after")
    server.data_dir.rename(server.home / "moved")
    wire.eventually(lambda: "no longer leads to the directory in use" in server.log(), describe=server.log)
    server.terminate()
    (server.home / "copy").rename(server.data_dir)

    done = falconer("export", "--from", server.data_dir, "--to", tmp_path)
    assert done.returncode == 1 and "lacks acknowledged writes" in done.stderr, done.stderr
    assert server.spawn().wait() == 3, server.log()
    assert falconer("export", "--from", server.home / "moved", "--to", tmp_path).returncode == 0
