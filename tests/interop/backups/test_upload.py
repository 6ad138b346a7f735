"""`upload.sh` changes only an earlier copy of its directory, and keeps every other backup. The remote is a local directory."""

import os
import re
import shutil
import subprocess

import pytest
import tiers
from copies import Follower, falconer, start, with_admin_port
from off_site import TOOLS, UPLOAD

pytestmark = [
    pytest.mark.falconer_only("ZooKeeper has no continuous backup"),
    pytest.mark.time_limit(240),
    tiers.UPLOADS,
    pytest.mark.needs("rclone"),
]


def upload(directory, remote, code=0, **variables):
    environment = {"PATH": f"{TOOLS}:{os.environ['PATH']}", "HOME": str(directory.parent), "RCLONE_CONFIG": os.devnull, **variables}
    done = subprocess.run(["sh", UPLOAD, directory, remote], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    return done.stderr


def contents(directory):
    return {file.name: file.read_bytes() for file in directory.iterdir() if file.is_file() and file.name != "lock"}


def back_up(server, directory, node, *options):
    """Continues the backup in `directory` until it includes the creation of `node`."""
    with Follower(directory, "--server", server.hosts, *options) as follower:
        follower.wait_until_current()
        falconer("create", node, "--server", server.hosts)
        follower.wait_until_current()
        follower.stop()


def assert_keeps_both(directory, remote):
    """Uploads twice, and returns the subdirectory that has received `directory`."""
    before = {place: contents(place) for place in (remote, *remote.glob("since-*"))}
    warnings = [upload(directory, remote) for _ in range(2)]
    (new,) = set(remote.glob("since-*")) - before.keys()
    assert all("is kept" in warning and new.name in warning for warning in warnings)
    assert {place: contents(place) for place in before} == before
    assert contents(new) == contents(directory)
    return new


@pytest.fixture
def uploaded(make_server, tmp_path):
    """Returns a server, its backup and a remote that holds a copy of that."""
    server = start(with_admin_port(make_server))
    back_up(server, tmp_path / "backup", "/precious")
    assert upload(tmp_path / "backup", tmp_path / "remote") == ""
    return server, tmp_path / "backup", tmp_path / "remote"


def test_the_backup_of_a_lost_ensemble_is_kept(uploaded, make_server, tmp_path):
    _, backup, remote = uploaded
    shutil.rmtree(backup)
    empty = start(with_admin_port(make_server))
    back_up(empty, backup, "/replaced")
    later = assert_keeps_both(backup, remote)
    assert later.name.encode() in falconer("verify", remote).stderr
    assert later.name.encode() in falconer("restore", remote, "--data-dir", tmp_path / "restored").stderr
    assert b"/precious" in falconer("history", "--from", remote).stdout
    for file in contents(remote):
        (remote / file).unlink()
    back_up(empty, backup, "/more")
    upload(backup, remote)
    assert contents(later) == contents(backup)


def test_a_later_state_is_kept(uploaded, tmp_path):
    server, backup, remote = uploaded
    shutil.copytree(backup, tmp_path / "rolled-back")
    back_up(server, backup, "/later")
    assert upload(backup, remote) == ""
    assert_keeps_both(tmp_path / "rolled-back", remote)


def test_a_new_directory_of_the_same_ensemble_keeps_the_older_history(uploaded):
    server, backup, remote = uploaded
    shutil.rmtree(backup)
    back_up(server, backup, "/later")
    assert_keeps_both(backup, remote)


@pytest.mark.parametrize("damage", ["lost file", "other transactions"])
def test_a_damaged_directory_does_not_damage_the_copy(uploaded, damage):
    _, backup, remote = uploaded
    (changes,) = backup.glob("*.changes")
    if damage == "lost file":
        changes.unlink()
    else:
        changes.write_bytes(changes.read_bytes().replace(b"/precious", b"/replaced"))
    assert_keeps_both(backup, remote)


def test_the_copy_follows_retention_even_if_no_file_remains(uploaded):
    server, backup, remote = uploaded
    for node in ("/second", "/third"):
        back_up(server, backup, node, "--every", "1s", "--keep", "0s")
    assert contents(remote).keys() & contents(backup).keys() == {"coverage.json"}
    assert upload(backup, remote) == ""
    assert contents(remote) == contents(backup)


def test_bases_are_deleted_before_the_changes_that_they_need(uploaded):
    server, backup, remote = uploaded
    back_up(server, backup, "/second", "--every", "1s")
    upload(backup, remote)
    for node in ("/third", "/fourth"):
        back_up(server, backup, node, "--every", "1s", "--keep", "0s")
    deleted = re.findall(r"\.(base|changes): Deleted", upload(backup, remote, RCLONE_LOG_LEVEL="INFO"))
    assert deleted.count("base") > 1 and "changes" in deleted
    assert deleted == sorted(deleted)


def test_an_interrupted_upload_after_a_long_outage_leaves_a_reported_gap(uploaded, make_server):
    server, backup, remote = uploaded
    for node in ("/second", "/third"):
        back_up(server, backup, node, "--every", "1s", "--keep", "0s")
    # The state of an upload that was interrupted before its first deletion.
    for name, data in contents(backup).items():
        (remote / name).write_bytes(data)
    assert b"Still restorable" in falconer("verify", remote, code=3).stderr
    restored = make_server()
    falconer("restore", remote, "--data-dir", restored.data_dir)
    assert falconer("ls", "/", "--server", restored.start().hosts).stdout.split() == [b"precious", b"second", b"third", b"zookeeper"]
    assert upload(backup, remote) == ""
    falconer("verify", remote)


def test_a_remote_that_cannot_be_listed_fails_the_upload(uploaded):
    _, backup, _ = uploaded
    assert "unconfigured" in upload(backup, "unconfigured:bucket", code=1)
