"""A command that writes a copy of the tree leaves no user data behind when a signal ends it, and can then be repeated."""

import os
import signal
import subprocess
from pathlib import Path

import preload
import pytest
import servers
import wire
from copies import falconer

pytestmark = pytest.mark.falconer_only("tests Falconer's commands")

MARKER = b"confidential"


@pytest.fixture(scope="module")
def hang_in_sync(tmp_path_factory):
    path = tmp_path_factory.mktemp("preload") / "hang_in_sync.so"
    preload.build(Path(__file__).with_name("hang_in_sync.c"), path)
    return path


@pytest.fixture(scope="module")
def source():
    """A stopped server, its backup and its export. The tree is large enough that writing it takes a while."""
    server = servers.Server(settings={"admin.serverPort": servers.free_port()}, apache=False)
    try:
        session = wire.open_session(server.start().port)
        for number in range(32):
            session.create(f"/n{number}", MARKER + os.urandom(1_000_000))
        wire.eventually(lambda: falconer("backup", server.home / "backup", "--server", server.hosts, code=None).returncode == 0)
        server.terminate()
        (server.home / "exported").mkdir()
        falconer("export", "--from", server.data_dir, "--to", server.home / "exported")
        yield server
    finally:
        server.remove()


@pytest.mark.parametrize(
    ("command", "stop"),
    [
        ("restore backup --data-dir", signal.SIGINT),
        ("recover --data-dir data --from-this-server", signal.SIGHUP),
        ("import --accept-doubts --from exported --data-dir", signal.SIGTERM),
        ("export --from data --to", signal.SIGINT),
    ],
)
def test_an_interrupted_command_leaves_no_data(source, hang_in_sync, tmp_path, command, stop):
    words = ["env", "--default-signal", servers.BINARY, *command.split(), tmp_path]
    with subprocess.Popen(words, cwd=source.home, umask=0, env=os.environ | {"LD_PRELOAD": str(hang_in_sync)}) as child:
        try:
            wire.eventually(lambda: any(path.stat().st_size for path in tmp_path.rglob("snapshot.*")))
            child.send_signal(stop)
            assert child.wait(30) == -stop
        finally:
            child.kill()
    assert not any((tmp_path / name).exists() for name in ("superblock", "version-2"))
    assert [path.name for path in tmp_path.rglob("*") if path.is_file() and MARKER in path.read_bytes()] == []
    subprocess.run(words, cwd=source.home, check=True, timeout=30)
