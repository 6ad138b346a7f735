"""No command replaces a copy with another history, or with an earlier state, unless the operator asks for that."""

import shutil
import subprocess

import pytest
import servers
import tiers
from copies import falconer, start, with_admin_port
from directories import copy, read, write
from sessions import end, kazoo_client

pytestmark = [pytest.mark.falconer_only("Falconer's own commands"), pytest.mark.time_limit(120)]


@pytest.fixture
def source(make_server):
    """A server with nodes, and with a copy of its directory from before the last of them."""
    server = start(with_admin_port(make_server, {"maxSessionTimeout": 4000}))
    write(server, "early")
    server.terminate()
    copy(server.data_dir, server.home / "earlier")
    write(start(server), "late")
    return server


def lose_data(server, loss):
    server.kill()
    shutil.rmtree(server.data_dir)
    if loss == "rolled back":
        (server.home / "earlier").rename(server.data_dir)
    start(server)


def run_in_background(*words):
    return subprocess.Popen([servers.BINARY, *map(str, words)], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


@pytest.mark.parametrize("loss", ["empty", "rolled back"])
def test_overwrite_keeps_a_file_that_the_source_does_not_continue(source, tmp_path, loss):
    commands = {
        tmp_path / "full": ["backup", "--server", source.hosts, "--overwrite"],
        tmp_path / "tree": ["mirror", f"{source.hosts}/", "--once", "--overwrite", "--to-backup"],
    }
    for prefix in ("first", "second"):
        write(source, prefix)
        for file, command in commands.items():
            assert b"kept" not in falconer(*command, file).stderr
    good = {file: file.read_bytes() for file in commands}
    lose_data(source, loss)
    for file, command in commands.items():
        assert f"is kept as {file}.kept-1".encode() in falconer(*command, file).stderr
        assert b"kept" not in falconer(*command, file).stderr
        assert file.with_suffix(".kept-1").read_bytes() == good[file] != file.read_bytes()
    assert len(list(tmp_path.iterdir())) == 4


@pytest.mark.parametrize("loss", ["empty", pytest.param("rolled back", marks=tiers.RECOVERY)])
def test_a_copy_fails_if_its_source_loses_data(source, tmp_path, loss):
    command = ["mirror", f"{source.hosts}/", "--to-backup", tmp_path / "tree", "--overwrite", "--timeout", 2]
    falconer(*command)
    good = (tmp_path / "tree").read_bytes()
    client = kazoo_client(source)
    client.create("/active", ephemeral=True)
    with run_in_background(*command) as running:
        try:
            assert any("stop the clients" in line for line in running.stdout)
            lose_data(source, loss)
            assert "has lost data" in running.communicate(timeout=60)[1]
        finally:
            running.kill()
    end(client)
    assert running.returncode == 1
    assert [file.read_bytes() for file in tmp_path.iterdir()] == [good]


def test_a_mirror_keeps_its_copy_when_another_ensemble_overtakes_the_source(source, make_server):
    target = make_server().start()
    command = ["mirror", f"{source.hosts}/", f"{target.hosts}/", "--timeout", 2]
    with run_in_background(*command, "--overwrite") as running:
        try:
            assert any("equal" in line for line in running.stdout)
            lose_data(source, "empty")
            assert "has lost data" in running.communicate(timeout=60)[1]
        finally:
            running.kill()
    # Each start raises the epoch.
    for _ in range(3):
        source.terminate()
        start(source)
    assert b"is not the node that was copied" in falconer(*command, "--once", code=1).stderr
    assert falconer("get", "/late-0", "--server", target.hosts).stdout.startswith(b"late-0")
    falconer(*command, "--once", "--overwrite")
    falconer("delete", "-r", "--yes", "/falconer-mirrors", "--server", target.hosts)
    assert read(target) == set()
