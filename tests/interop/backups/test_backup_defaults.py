"""With default options, a backup is current, a restore selects the intended state, and neither picks an unsafe procedure."""

import json
import os
import re
import shlex
import signal
import subprocess
import time
from pathlib import Path

import preload
import pytest
import servers
import wire
from command_line import connected
from copies import Follower, falconer, read, responds, start, with_admin_port, write

pytestmark = [pytest.mark.falconer_only("these are Falconer's own commands"), pytest.mark.time_limit(120)]


def contents(directory):
    return {file.name: file.read_bytes() for file in directory.iterdir()}


@pytest.fixture
def source(make_server):
    return start(with_admin_port(make_server))


@pytest.fixture
def ensemble():
    """Its servers take seconds to notice a lost quorum."""
    ensemble = servers.Ensemble(3, {**servers.QUICK, "tickTime": 2000})
    try:
        for server in ensemble.servers:
            server.settings = {**server.settings, "admin.serverPort": servers.free_port()}
        ensemble.start().leader()
        for server in ensemble.servers:
            wire.eventually(lambda server=server: responds(f"http://127.0.0.1:{server.settings['admin.serverPort']}/readyz"))
        yield ensemble
    finally:
        ensemble.remove()


@pytest.fixture
def other_backup(make_server, tmp_path):
    """A backup of another ensemble, with files that `--keep 0s` would delete."""
    lost, directory = start(with_admin_port(make_server)), tmp_path / "other"
    with Follower(directory, "--server", lost.hosts, "--every", "1s") as follower:
        follower.wait_until_following()
        wire.eventually(lambda: write(lost, "/app", b"lost") and len(list(directory.glob("*.base"))) > 1, 30, 0.2)
        follower.stop()
    return directory


def test_a_path_that_leads_to_an_empty_directory_gets_a_new_backup(source, tmp_path):
    backup = tmp_path / "backup"
    with Follower(backup, "--server", source.hosts) as follower:
        follower.wait_until_current()
        write(source, "/app", b"before")
        backup.rename(tmp_path / "old")
        backup.mkdir()
        write(source, "/later", b"after")
        follower.wait_until_current()
        follower.stop()
    assert b"/later" in falconer("restore", backup, "--path", "/later", "--server", source.hosts, "--dry-run").stdout
    assert b"+ before" in falconer("history", "--from", tmp_path / "old").stdout
    assert "/proc/" not in follower.log()


@pytest.mark.needs("root")
def test_a_volume_that_is_mounted_late_gets_a_backup(source, tmp_path):
    backup, volume = tmp_path / "backup", tmp_path / "volume"
    volume.mkdir()
    with Follower(backup, "--server", source.hosts, launcher=("unshare", "--mount")) as follower:
        follower.wait_until_current()
        subprocess.run(["nsenter", "--mount", "--target", str(follower.child.pid), "mount", "--bind", volume, backup], check=True)
        write(source, "/app", b"after")
        follower.wait_until_current()
        follower.stop()
    write(source, "/app", b"damaged")
    falconer("restore", volume, "--path", "/app", "--yes", "--server", source.hosts)
    assert read(source, "/app") == b"after"


@pytest.mark.slow
def test_a_path_that_leads_to_another_backup_makes_the_lag_grow(source, other_backup, tmp_path):
    backup, before = tmp_path / "backup", contents(other_backup)
    with Follower(backup, "--server", source.hosts, "--keep", "0s") as follower:
        follower.wait_until_current()
        backup.rename(tmp_path / "old")
        backup.symlink_to(other_backup)
        wire.eventually(lambda: follower.metric("lag_seconds") > 4 and "holds another backup" in follower.log(), 30)
        assert contents(other_backup) == before
        backup.unlink()
        (tmp_path / "old").rename(backup)
        follower.wait_until_current()


@pytest.mark.slow
def test_a_start_on_the_backup_of_another_ensemble_deletes_nothing(source, other_backup):
    before = contents(other_backup)
    falconer("backup", "--follow", other_backup, "--server", source.hosts, "--keep", "0s", code=2)
    assert contents(other_backup) == before


def test_a_server_that_is_cut_off_is_saved_only_on_request(ensemble, tmp_path):
    leader = ensemble.leader()
    cut_off, other = (server for server in ensemble.servers if server is not leader)
    with connected(cut_off.hosts) as kazoo:
        kazoo.create("/app", b"kept")
    falconer("backup", tmp_path / "confirmed", "--server", cut_off.hosts)
    falconer("backup", tmp_path / "unconfirmed", "--server", cut_off.hosts, "--allow-stale")
    # The server cannot tell this from a partition in which the other two acknowledge writes.
    for server in (leader, other):
        server.child.send_signal(signal.SIGSTOP)
    backup = ("backup", tmp_path / "stale", "--server", cut_off.hosts)
    assert b"--allow-stale" in falconer(*backup, code=75).stderr and not (tmp_path / "stale").exists()
    wire.eventually(lambda: not json.loads(servers.four_letters(cut_off.port, b"stts"))["serving"], 30)
    falconer(*backup, "--allow-stale", "--auth", "digest:stranger:secret", code=75)
    assert b"--token-file" in falconer(*backup, "--allow-stale", code=1).stderr
    falconer(*backup, "--allow-stale", "--token-file", cut_off.data_dir / "token")
    assert b"kept" in (tmp_path / "stale").read_bytes()


@pytest.mark.slow
def test_a_backup_moves_on_from_a_server_that_is_cut_off(ensemble, tmp_path):
    leader = ensemble.leader()
    cut_off = next(server for server in ensemble.servers if server is not leader)
    cut_off.terminate()
    # With other peer ports in its list, it finds no peer, and none finds it.
    for number in (1, 2, 3):
        cut_off.settings[f"server.{number}"] = f"127.0.0.1:{servers.free_port()}:{servers.free_port()}"
    cut_off.spawn()
    wire.eventually(lambda: responds(f"http://127.0.0.1:{cut_off.settings['admin.serverPort']}/statusz"), 30)
    with connected(leader.hosts) as kazoo:
        kazoo.create("/app", b"acknowledged")
    falconer("backup", tmp_path / "backup", "--server", f"{cut_off.hosts},{leader.hosts}")
    assert b"acknowledged" in (tmp_path / "backup").read_bytes()


def test_a_member_needs_a_choice_of_procedure(ensemble, tmp_path):
    member, backup, new = ensemble.leader(), tmp_path / "backup", tmp_path / "new"
    falconer("backup", backup, "--server", member.hosts)
    member.terminate()
    recover = ("recover", "--data-dir", member.data_dir, "--from-this-server", new)
    assert re.search(rb"--supersede.*\n.*--no-supersede", falconer(*recover, code=2).stderr)
    for target in ([member.write_config(member.settings)], []):
        refused = falconer("restore", backup, *target, "--id", 1, "--data-dir", new, code=2)
        assert re.search(rb"--new-ensemble.*\n.*--every-server", refused.stderr)
    assert not new.exists()
    (tmp_path / "member").mkdir()
    (tmp_path / "member/myid").write_text("1")
    assert b"--every-server" in falconer("restore", backup, "--data-dir", tmp_path / "member", code=2).stderr
    falconer(*recover, "--no-supersede")
    falconer("restore", backup, "--data-dir", tmp_path / "scratch")


@pytest.mark.slow
def test_a_duration_counts_back_from_the_clock_of_the_ensemble(source, tmp_path, monkeypatch):
    backup, skewed = tmp_path / "backup", tmp_path / "skewed_clock.so"
    preload.build(Path(__file__).with_name("skewed_clock.c"), skewed)
    monkeypatch.setitem(os.environ, "LD_PRELOAD", str(skewed))
    with Follower(backup, "--server", source.hosts) as follower:
        follower.wait_until_current()
        good = write(source, "/app", b"good")
        follower.wait_until_current()
        was_good = time.monotonic()
        wire.eventually(lambda: time.monotonic() > was_good + 4)
        write(source, "/app", b"damaged")
        follower.wait_until_current()

        def ago():
            return f"{round((time.monotonic() - was_good) * 1000)}ms"

        # Closing the session of the write was the last transaction.
        state = rf"as of zxid {good + 1:#x}, [-\d]+ [:.\d]+ UTC".encode()
        assert re.search(state, falconer("restore", backup, "--at", ago(), "--data-dir", tmp_path / "data").stdout)
        assert b"+ damaged" in falconer("diff", "--since", ago(), "--from", backup).stdout
        follower.stop()

    assert b"this machine's clock" in falconer("restore", backup, "--at", ago(), "--data-dir", tmp_path / "offline", code=1).stderr
    assert b"+ damaged" in falconer("diff", "--since", ago(), "--server", source.hosts).stdout
    assert re.search(state, falconer("restore", backup, "--at", ago(), "--everything", "--dry-run", "--http", source.url).stdout)
    done = falconer("restore", backup, "--at", ago(), "--path", "/app", "--yes", "--server", source.hosts)
    assert re.search(state, done.stderr) and b"behind this machine's" in done.stderr
    assert read(source, "/app") == b"good"


def test_a_deletion_is_undone_without_losing_later_writes(source, tmp_path):
    backup = tmp_path / "a backup's directory"
    with Follower(backup, "--server", source.hosts) as follower, connected(source.hosts) as kazoo:
        follower.wait_until_following()
        for path in ("/app/changed", "/app/gone/below", "/app/lock/below"):
            kazoo.create(path, b"old", makepath=True)
        kazoo.delete("/app/changed")
        first = hex(kazoo.exists("/app").pzxid)
        kazoo.delete("/app", recursive=True)
        last = hex(kazoo.exists("/").pzxid)
        for path in ("/app/changed", "/app/later"):
            kazoo.create(path, b"new", makepath=True)
        follower.stop()

        restore = ("restore", backup, "--path", "/app", "--server", source.hosts)
        assert re.search(rb"--before.*--only-missing", falconer(*restore, "--at", last, code=1).stderr)
        assert b"deletes 1 node that the backup lacks: /app/later" in falconer(*restore, "--before", first, "--dry-run").stderr
        kazoo.create("/app/lock", ephemeral=True)
        falconer(*restore, "--before", first, "--only-missing", "--yes")
        assert [kazoo.get(f"/app/{name}")[0] for name in ("changed", "later", "gone/below")] == [b"new", b"new", b"old"]

    suggested = re.search("`(.*)`", falconer(*restore, "--at", "0x7fffffff00000000", code=1).stderr.decode())[1]
    assert shlex.split(suggested) == ["falconer", "verify", str(backup)]


def test_a_closed_pipe_stops_no_backup_and_hides_no_corruption(source, tmp_path):
    backup = tmp_path / "backup"
    reader, closed = os.pipe()
    os.close(reader)
    with subprocess.Popen([servers.BINARY, "backup", "--follow", backup, "--server", source.hosts], stdout=closed) as follower:
        wire.eventually(lambda: (backup / "coverage.json").exists() or follower.poll() is not None, 30)
        write(source, "/app", b"precious")
        follower.terminate()
    (changes,) = backup.glob("*.changes")
    assert b"precious" in changes.read_bytes()
    changes.write_bytes(changes.read_bytes().replace(b"precious", b"replaced"))
    assert subprocess.run([servers.BINARY, "verify", backup], stdout=closed, check=False).returncode == 3
    os.close(closed)
