"""`falconer export` and `falconer import` with a separate log directory, and the files that they leave."""

import stat
import subprocess

import pytest
import servers
import wire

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


def test_an_export_from_a_minority_warns(tmp_path):
    ensemble = servers.Ensemble(3, servers.QUICK)
    try:
        wire.open_session(ensemble.start().servers[0].port).create("/node")
        for server in ensemble.servers:
            server.kill()
        for count in (1, 2):
            (tmp_path / str(count)).mkdir()
            done = falconer("export", "--from", *(server.data_dir for server in ensemble.servers[:count]), "--to", tmp_path / str(count))
            assert done.returncode == 0 and ("these voters was not read: 2, 3" in done.stderr) == (count == 1), done.stderr
    finally:
        ensemble.remove()
