"""A command that writes a copy of the tree leaves no user data behind when a signal ends it, and can then be repeated."""

import os
import signal
import subprocess
import time

import pytest
import servers
import timing
import wire
from copies import falconer

pytestmark = pytest.mark.falconer_only("tests Falconer's commands")

MARKER = b"confidential"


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
def test_an_interrupted_command_leaves_no_data(source, tmp_path, command, stop):
    words = ["env", "--default-signal", servers.BINARY, *command.split(), tmp_path]
    with subprocess.Popen(words, cwd=source.home, umask=0) as child:
        while child.poll() is None and not any(path.stat().st_size for path in tmp_path.rglob("snapshot.*")):
            time.sleep(0.001)
        child.send_signal(stop)
    assert child.returncode in (0, -stop)
    is_complete = any((tmp_path / name).exists() for name in ("superblock", "version-2"))
    timing.check(not is_complete, "the command finished before the signal arrived")
    if not is_complete:
        assert [path.name for path in tmp_path.rglob("*") if path.is_file() and MARKER in path.read_bytes()] == []
        subprocess.run(words, cwd=source.home, check=True, timeout=30)
