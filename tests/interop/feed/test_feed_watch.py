"""`falconer watch --from` and its checkpoint file."""

import json
import signal
import subprocess

import pytest
import servers
import wire

pytestmark = pytest.mark.falconer_only("ZooKeeper has no change feed")


@pytest.fixture
def server(make_server):
    """Other tests can grow the shared server's tree beyond the size at which a first consumer may start in the past."""
    return make_server().start()


def command(address, *words):
    return [servers.BINARY, "watch", "--server", address, *map(str, words)]


def watch(address, *words):
    return subprocess.run(command(address, *words), capture_output=True, text=True, timeout=30)


def create_all(client, *paths):
    client.ok(wire.MULTI, wire.multi_record(*((wire.CREATE, wire.create_record(path, path[-1].encode())) for path in paths)))


def test_a_handler_continues_where_it_stopped_even_inside_a_multi(server, client, base, tmp_path):
    start = client.exists(base).czxid
    create_all(client, f"{base}/a", f"{base}/b", f"{base}/c")
    client.delete(f"{base}/a")
    client.create(f"{base}/end")
    script = 'test "$FALCONER_PATH" = "$0" && exit 7; echo "$FALCONER_EVENT $FALCONER_PATH $(cat)"'

    def run_until(path):
        done = watch(server.hosts + base, "-R", "/", "--from", start, "--checkpoint", tmp_path / "at", "--", "sh", "-c", script, path)
        assert done.returncode == 7, done
        return done.stdout.splitlines()

    assert run_until("/a") == []
    assert run_until("/b") == ["NodeCreated /a a"]
    assert run_until("/end") == ["NodeCreated /b b", "NodeCreated /c c", "NodeDeleted /a "]


def test_once_reports_one_change_per_run_after_a_snapshot(server, client, base, tmp_path):
    words = ("-R", base, "-1", "--json", "--from", "snapshot", "--checkpoint", tmp_path / "at")
    with subprocess.Popen(command(server.hosts, *words), stdout=subprocess.PIPE) as first:
        assert json.loads(first.stdout.readline())["event"] == "NodeExisting"
        create_all(client, f"{base}/a", f"{base}/b")
        assert [json.loads(line)["path"] for line in first.stdout] == [f"{base}/a"]
    change, stat = json.loads(watch(server.hosts, *words).stdout), client.exists(f"{base}/b")
    assert change.pop("stat")["cZxid"] == hex(stat.czxid)
    assert change == {"event": "NodeCreated", "zxid": hex(stat.czxid), "time_ms": stat.ctime, "path": f"{base}/b", "data": "b"}


def test_no_change_is_missed_while_the_server_or_the_watcher_is_down(make_server, tmp_path):
    server, checkpoint = make_server().start(), tmp_path / "at"
    words = ("/a", "--checkpoint", checkpoint)
    watcher = subprocess.Popen(command(server.hosts, *words), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    try:
        wire.eventually(checkpoint.exists)
        assert "another process is using it" in watch(server.hosts, *words).stderr
        server.kill()
        assert "disconnected, retrying" in watcher.stderr.readline()
        watcher.send_signal(signal.SIGSTOP)
        client = wire.open_session(server.start().port)
        client.create("/a")
        client.create("/a/child")
        watcher.send_signal(signal.SIGCONT)
        assert watcher.stdout.readline() == f"{client.exists('/a').czxid:#x} NodeCreated /a\n"
        watcher.terminate()
        assert watcher.wait(10) == 128 + signal.SIGTERM
    finally:
        watcher.kill()
    zxid = client.set_data("/a", b"").mzxid
    assert watch(server.hosts, *words, "-1").stdout == f"{zxid:#x} NodeDataChanged /a\n"


def test_a_handler_may_outlast_the_session_and_a_backlog_may_exceed_the_credit(server, client, base):
    start = client.exists(base).czxid
    for _ in range(8):
        client.set_data(base, bytes(400_000))
    client.delete(base)
    script = f'test $FALCONER_EVENT = NodeDeleted && exit 7; test $FALCONER_ZXID = {start + 1:#x} && sleep 2.5; wc -c'
    done = watch(server.hosts, base, "--timeout", 1, "--from", start, "--", "sh", "-c", script)
    assert (done.returncode, done.stdout.split(), done.stderr) == (7, ["400000"] * 8, "")


def test_credentials_apply(server, client, base):
    client.auth("digest", b"ann:pw")
    client.create(f"{base}/own", b"x", acl=[(31, "auth", "")])
    words = (f"{base}/own", "-1", "--from", client.exists(base).czxid)
    denied = watch(server.hosts, *words)
    assert denied.returncode == 1 and "Insufficient permission" in denied.stderr
    assert "NodeCreated" in watch(server.hosts, *words, "--auth", "digest:ann:pw").stdout


def test_a_checkpoint_is_private_and_follows_no_link(server, client, base, tmp_path):
    checkpoint, other = tmp_path / "at", tmp_path / "other"
    words = (base, "--from", client.set_data(base, b"").mzxid - 1, "--once", "--checkpoint", checkpoint)
    other.write_text("kept")
    for name in ("at.lock", "at.tmp"):
        (tmp_path / name).symlink_to(other)
        assert (watch(server.hosts, *words).returncode, other.read_text()) == (1, "kept")
        (tmp_path / name).unlink()
    assert watch(server.hosts, *words).returncode == 0 and checkpoint.stat().st_mode & 0o077 == 0


def test_an_unusable_start_is_an_error_and_keeps_the_checkpoint(server, tmp_path):
    checkpoint = tmp_path / "at"
    foreign = json.dumps({"path": "/a", "recursive": False, "after": f"{1:016x}-1-{1:016x}", "done": 0})
    for content, path, code, message in (
        (foreign, "/a", 1, "another ensemble"),
        (foreign, "/b", 2, "is the checkpoint of `watch /a`"),
        ("", "/a", 2, "is not a checkpoint file"),
    ):
        checkpoint.write_text(content)
        done = watch(server.hosts, path, "--checkpoint", checkpoint)
        assert (done.returncode, checkpoint.read_text()) == (code, content) and message in done.stderr, done
    checkpoint.write_text(foreign)
    assert "is the checkpoint of" in watch(f"{server.hosts}/chroot", "/a", "--checkpoint", checkpoint).stderr
    assert watch(server.hosts, "/a", "--from", "yesterday").returncode == 2
    assert watch(server.hosts, "/a", "--checkpoint", tmp_path / "absent" / "at").returncode == 1
    assert watch(f"127.0.0.1:{servers.free_port()}", "/a", "--from", "now").returncode == 75


def test_changes_during_an_unfinished_snapshot_are_not_missed(server, client, base, tmp_path):
    create_all(client, f"{base}/a", f"{base}/b")
    script = 'test "$FALCONER_PATH" = "$0" && exit 7; echo "$FALCONER_EVENT $FALCONER_PATH"'

    def handle(failing, *start):
        done = watch(server.hosts + base, "-R", "/", *start, "--checkpoint", tmp_path / "at", "--", "sh", "-c", script, failing)
        assert done.returncode == 7, done
        return done.stdout.splitlines()

    assert "NodeExisting /b" not in handle("/b", "--from", "snapshot")
    client.delete(f"{base}/a")
    create_all(client, f"{base}/c", f"{base}/end")
    assert handle("/end") == ["NodeExisting /", "NodeExisting /b", "NodeDeleted /a", "NodeCreated /c"]


def test_a_checkpoint_inside_a_multi_skips_nothing_of_another_transaction(server, client, base, tmp_path):
    start = client.exists(base).czxid
    create_all(client, f"{base}/a", f"{base}/b")
    words = ("-R", base, "-1", "--checkpoint", tmp_path / "at")
    record = {"path": base, "recursive": True, "after": hex(start), "done": 1, "of": start}
    (tmp_path / "at").write_text(json.dumps(record))
    assert watch(server.hosts, *words).stdout.split()[1:] == ["NodeCreated", f"{base}/a"]
