"""Backups never succeed with a wrong result: gaps, hung and foreign servers, both file formats, ignored options and leftover files."""

import gzip
import json
import os
import shutil
import signal
import socket
import subprocess
import threading
import urllib.error
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import servers
import wire
from copies import SETTINGS, Follower, admin_request, describe, falconer, now, read, responds, start, with_admin_port, write
from directories import until

pytestmark = pytest.mark.falconer_only("these are Falconer's own commands")
# The log keeps only what the last snapshots need, and snapshots are frequent.
SHORT_LOG = {"snapCount": 10}


def files(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def purge_log(server):
    """Writes until the server's log no longer starts with the empty tree."""
    session = wire.open_session(server.port)
    session.create("/filler")
    while not admin_request(server, "/backup/past"):
        for _ in range(20):
            session.set_data("/filler", bytes(1_000_000))


@pytest.mark.time_limit(120)
def test_a_gap_is_never_taken_for_no_change(make_server, tmp_path):
    server, backup = start(with_admin_port(make_server, SHORT_LOG)), tmp_path / "backup"
    too_early = now()
    with Follower(backup, "--server", server.hosts) as follower:
        follower.wait_until_following()
        first = write(server, "/app", b"before")
        idle = now()
        follower.stop()
    lost, lost_time = write(server, "/app", b"lost"), now()
    purge_log(server)
    write(server, "/app", b"resumed")
    with Follower(backup, "--server", server.hosts) as follower:
        follower.wait_until_current()
        assert follower.metric("gaps_total") == 1
        resumed = now()
        last = write(server, "/app", b"after")
        follower.stop()
    # A copy that does not preserve modification times covers the same periods.
    backup = shutil.copytree(backup, tmp_path / "copy", copy_function=shutil.copyfile)
    restore = ("restore", backup, "--path", "/app", "--yes", "--server", server.hosts, "--at")
    for moment, reason in [(hex(lost), "gap"), (lost_time, "gap"), (too_early, "starts"), (now(), "ends"), (hex(last + 100), "ends")]:
        assert reason in falconer(*restore, moment, code=1).stderr.decode()
        falconer("diff", "/app", "--from", backup, "--since", moment, code=1)
        assert read(server, "/app") == b"after"
    for moment, data in [(hex(first), b"before"), (resumed, b"resumed"), (idle, b"before"), (hex(last), b"after")]:
        falconer(*restore, moment)
        assert read(server, "/app") == data
    history = falconer("history", "/app", "--from", backup, code=1)
    assert b"+ before" in history.stdout and b"+ after" in history.stdout and b"gap" in history.stderr
    falconer("history", "/app", "--from", backup, "--until", idle)
    assert b"+ after" in falconer("history", "/app", "--from", backup, "--since", resumed).stdout
    assert b"+ after" in falconer("history", "/app", "--from", backup, "--since", lost_time, code=1).stdout
    assert falconer("diff", "/app", "--from", backup, "--since", idle).stdout == b"/app  set\n  - before\n  + after\n"
    falconer("diff", "/app", "--from", backup, "--since", idle, "--until", lost_time, code=1)
    assert falconer("verify", backup).stdout.count(b"has a gap") == 1
    # The same holds for the log of a running server.
    for command in ("history", "diff"):
        assert b"the server's log starts" in falconer(command, "/app", "--server", server.hosts, "--since", idle, code=1).stderr
    max(backup.glob("*.base")).unlink()
    assert b"are missing" in falconer("restore", backup, "--data-dir", tmp_path / "data", code=3).stderr


@pytest.mark.time_limit(120)
def test_a_hung_server_delays_the_backup_by_seconds(tmp_path):
    ensemble = servers.Ensemble(3, {**SETTINGS, "4lw.commands.whitelist": "*"})
    try:
        for server in ensemble.servers:
            server.settings = {**server.settings, "admin.serverPort": servers.free_port()}
        ensemble.start()
        leader = ensemble.leader()
        hung, other = (server for server in ensemble.servers if server is not leader)
        wire.eventually(lambda: responds(f"http://127.0.0.1:{hung.settings['admin.serverPort']}/readyz"))
        with Follower(tmp_path / "backup", "--server", f"{hung.hosts},{other.hosts}") as follower:
            follower.wait_until_current()
            hung.child.send_signal(signal.SIGSTOP)
            write(other, "/app", b"during the hang")
            follower.wait_until_current(within_s=12)
            assert b"during the hang" in falconer("history", "/app", "--from", tmp_path / "backup").stdout
            assert "switched from" in follower.log()
            other.kill()
            idle = [socket.create_connection(("127.0.0.1", follower.port)) for _ in range(100)]
            until(lambda: f"{follower.log()}\n{ensemble.logs()}", lambda: follower.metric("lag_seconds") > 2)
            follower.stop()
            assert len(idle) == 100
    finally:
        ensemble.remove()


@pytest.mark.parametrize("other", ["younger", "older", "twin"])
def test_another_history_is_not_saved(make_server, tmp_path, other):
    ours, theirs, backup = with_admin_port(make_server), with_admin_port(make_server), tmp_path / "backup"
    if other == "twin":
        falconer("backup", tmp_path / "origin", "--server", start(with_admin_port(make_server)).hosts)
        for server in (ours, theirs):
            falconer("restore", tmp_path / "origin", "--data-dir", server.data_dir)
    for server, writes in [(ours, 3), (theirs, 0 if other == "younger" else 6)]:
        start(server)
        for _ in range(writes):
            write(server, "/app", server.hosts.encode())
    with Follower(backup, "--server", ours.hosts) as follower:
        follower.wait_until_following()
        follower.stop()
    before = files(backup)
    message = falconer("backup", "--follow", backup, "--server", theirs.hosts, code=2).stderr
    assert (b"diverges from this backup" if other == "twin" else b"belongs to ensemble") in message and files(backup) == before
    with Follower(backup, "--http", f"{theirs.url},{ours.url}") as follower:
        follower.wait_until_current()
    if other == "older":
        falconer("backup", backup / "00000001000000ff.base", "--server", theirs.hosts)
        assert b"different ensembles" in falconer("verify", backup, code=1).stderr


@pytest.mark.parametrize("origin", ["command", "console", "compressed"])
def test_every_reader_takes_every_backup(make_server, tmp_path, origin):
    server, backup = start(with_admin_port(make_server)), tmp_path / "backup"
    write(server, "/app", b"saved")
    saved = describe(wire.open_session(server.port), "/app")
    if origin == "command":
        falconer("backup", backup, "--server", server.hosts)
    else:
        backup.write_bytes((gzip.compress if origin == "compressed" else bytes)(admin_request(server, "/commands/snapshot")))
    assert falconer("verify", backup).stdout.startswith(b"ok")
    assert b"/app" in falconer("inspect", backup).stdout
    for restore in (
        lambda: falconer("restore", backup, "--path", "/app", "--yes", "--server", server.hosts),
        lambda: falconer("restore", backup, "--everything", "--yes", "--server", server.hosts),
        lambda: admin_request(server, "/commands/restore", backup.read_bytes()),
    ):
        write(server, "/app", b"later")
        restore()
        assert describe(wire.open_session(server.port), "/app") == saved
    new = make_server()
    falconer("restore", backup, "--data-dir", new.data_dir)
    assert describe(wire.open_session(new.start().port), "/app") == saved
    write(server, "/app", b"later")
    whole = backup.read_bytes()
    for corrupt in (whole[:-20], whole[:100] + bytes([whole[100] ^ 1]) + whole[101:]):
        backup.write_bytes(corrupt)
        falconer("verify", backup, code=3)
        with pytest.raises(urllib.error.HTTPError, match="400"):
            admin_request(server, "/commands/restore", corrupt)
    assert read(server, "/app") == b"later"


def test_a_backup_that_has_lost_its_contents_is_corrupt(tmp_path):
    for contents in (b"", bytes(4096)):
        (tmp_path / "monday.backup").write_bytes(contents)
        for command in ("inspect", "verify"):
            falconer(command, tmp_path / "monday.backup", code=3)


def test_a_custom_command_url(make_server, tmp_path):
    server = start(with_admin_port(make_server, {"admin.commandURL": "/zk/admin"}))
    write(server, "/app", b"saved")
    falconer("backup", tmp_path / "backup", "--server", server.hosts)
    write(server, "/app", b"later")
    falconer("restore", tmp_path / "backup", "--everything", "--yes", "--server", server.hosts)
    assert read(server, "/app") == b"saved"


def test_no_option_is_silently_ignored(make_server, tmp_path):
    server, backup, data = start(with_admin_port(make_server)), tmp_path / "backup", tmp_path / "data"
    for option in ("--keep", "--every"):
        assert option.encode() in falconer("backup", backup, option, "1d", "--server", server.hosts, code=2).stderr
    falconer("backup", backup, "--server", server.hosts)
    for option, value in [("--server", server.hosts), ("--http", server.url)]:
        assert option.encode() in falconer("restore", backup, "--data-dir", data, option, value, code=2).stderr
        assert option.encode() in falconer("history", "--from", backup, option, value, code=2).stderr
    assert b"ends at" in falconer("restore", backup, "--data-dir", data, "--at", now(), code=1).stderr
    assert not data.exists()
    done = falconer("restore", backup, "--data-dir", data, "--auth", "digest:a:b", FALCONER_SERVER=server.hosts, FALCONER_HTTP=server.url)
    assert b"--auth has no effect" in done.stderr
    token = ("--token-file", server.data_dir / "token")
    falconer("backup", backup, "--overwrite", "--server", server.hosts, *token, FALCONER_AUTH="digest:wrong:password")
    assert b"hunter2" not in falconer("history", "--http", server.url.replace("//", "//ann:hunter2@"), code=2).stderr


def test_client_text_stays_text(make_server, tmp_path):
    server = start(with_admin_port(make_server))
    session = wire.open_session(server.port)
    session.auth("digest", b"\x1b[2Jann\nforged:secret")
    session.create("/app", "\x1b]0;title\x07\u009b".encode())
    session.ok(wire.SET_ACL, wire.set_acl_record("/app", [*wire.OPEN, (1, "digest", "\x1b[31m\nforged:hash")]))
    for command in (("history", "--server", server.hosts), ("inspect", server.data_dir / "log.0000")):
        for options in ((), ("--json",), ("--full",)):
            text = falconer(*command, *options).stdout.decode()
            assert "/app" in text and "\nforged" not in text and not set(text) & set("\x1b\x07\u009b"), text


class StalledDownload(BaseHTTPRequestHandler):
    """An admin port that sends the start of every download and then waits."""

    def do_GET(self):
        is_download = self.path.startswith("/backup")
        body = b"user data" if is_download else json.dumps({"serving": True}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body) + is_download))
        self.end_headers()
        self.wfile.write(body)
        if is_download:
            self.server.finished.wait()

    def log_message(self, *_):
        pass


@pytest.mark.parametrize(
    "command, stop",
    [("backup file", signal.SIGINT), ("backup file", signal.SIGTERM), ("backup --follow .", signal.SIGTERM), ("history", signal.SIGKILL)],
)
def test_an_interrupted_download_is_private_and_removed(tmp_path, command, stop):
    def downloads():
        descriptors = [entry.path for entry in os.scandir(f"/proc/{child.pid}/fd")]
        try:
            return [path for path in descriptors if os.readlink(path).startswith(str(tmp_path)) and os.stat(path).st_size > 0]
        except FileNotFoundError:
            return []

    with ThreadingHTTPServer(("127.0.0.1", 0), StalledDownload) as mock:
        mock.finished = threading.Event()
        threading.Thread(target=mock.serve_forever, args=[0.05], daemon=True).start()
        words = [servers.BINARY, *command.split(), "--http", f"http://127.0.0.1:{mock.server_port}"]
        environment = {**os.environ, "TMPDIR": str(tmp_path)}
        child = subprocess.Popen(["env", "--default-signal", *words], cwd=tmp_path, env=environment, umask=0)
        try:
            wire.eventually(downloads)
            assert all(path.stat().st_mode & 0o077 == 0 for path in tmp_path.rglob("*"))
            child.send_signal(stop)
            assert child.wait(10) == (0 if "--follow" in command else -stop)
            assert {path.name for path in tmp_path.iterdir()} <= {"lock"}
        finally:
            child.kill()
            mock.finished.set()
            mock.shutdown()


def test_an_election_after_a_base_does_not_move_a_point_in_time(make_server, tmp_path):
    server, backup = start(with_admin_port(make_server)), tmp_path / "backup"
    with Follower(backup, "--server", server.hosts, "--every", "1s") as follower:
        follower.wait_until_following()
        write(server, "/app", b"good")
        moment = now()
        bad = write(server, "/app", b"bad")
        wire.eventually(lambda: any(int(path.stem, 16) > bad for path in backup.glob("*.changes")))
        server.terminate()
        write(start(server), "/other", b"")
        follower.wait_until_current()
        follower.stop()
    assert b"1970" not in falconer("verify", backup).stdout
    restore = ("restore", backup, "--path", "/app", "--yes", "--server", server.hosts, "--at")
    falconer(*restore, "2020-01-01 00:00", code=1)
    falconer(*restore, moment)
    assert read(server, "/app") == b"good"


def test_diff_reports_data_and_acl_and_rejects_an_unknown_zxid(make_server):
    server = start(with_admin_port(make_server))
    since = write(server, "/app", b"old")
    write(server, "/app", b"new")
    falconer("setacl", "/app", "world:anyone:r", "--server", server.hosts)
    lines = falconer("diff", "/app", "--since", hex(since), "--json", "--server", server.hosts).stdout.splitlines()
    assert [json.loads(line)["change"] for line in lines] == ["set", "access control list set"]
    for command in ("diff", "history"):
        assert b"ends at" in falconer(command, "/", "--since", "0x900000000", "--server", server.hosts, code=1).stderr


def test_an_ensemble_starts_from_restored_directories(make_server, tmp_path):
    server, ensemble = start(with_admin_port(make_server)), servers.Ensemble(3, servers.QUICK)
    write(server, "/app", b"kept")
    falconer("backup", tmp_path / "backup", "--server", server.hosts)
    try:
        for number, member in enumerate(ensemble.servers, 1):
            shutil.rmtree(member.data_dir)
            falconer("restore", tmp_path / "backup", member.write_config(member.settings), "--id", number, "--every-server")
        assert read(ensemble.start().leader(), "/app") == b"kept"
    finally:
        ensemble.remove()
