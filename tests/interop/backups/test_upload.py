"""`upload.sh` changes only an earlier copy of its directory, and keeps every other backup. The remote is a local directory."""

import os
import re
import shutil
import signal
import subprocess

import pytest
import servers
import tiers
import wire
from copies import Follower, falconer, start, with_admin_port, write
from off_site import TOOLS, UPLOAD

# Debian 12 has rclone 1.60, which overwrites files in place.
DEBIAN_PATH = "/usr/bin:/bin"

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
    return {file.name: file.read_bytes() for file in directory.iterdir() if file.is_file() and file.name not in ("lock", "keep")}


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
    assert later.name.encode() in falconer("restore", remote, "--data-dir", tmp_path / "restored", code=2).stderr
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


@pytest.fixture
def served(uploaded, request):
    """Returns the name of the remote directory under the requested protocol, and the variables that configure it."""
    protocol, (_, backup, remote), port = request.param, uploaded, servers.free_port()
    if protocol == "local":
        yield remote, {}
        return
    rclone = f"{TOOLS}/rclone"
    options = {"HOST": "127.0.0.1", "PORT": str(port), "USER": "ann"}
    options["PASS"] = subprocess.check_output([rclone, "obscure", "any"], text=True).strip()
    variables = {f"RCLONE_{protocol.upper()}_{name}": value for name, value in options.items()}
    environment = {"HOME": str(backup.parent), "RCLONE_CONFIG": os.devnull}
    serve = [rclone, "serve", protocol, remote, "--addr", f"127.0.0.1:{port}", "--user", "ann", "--pass", "any"]

    def responds():
        return subprocess.run([rclone, "lsf", f":{protocol}:"], env=environment | variables, check=False).returncode == 0

    with subprocess.Popen(serve, env=environment) as server:
        try:
            wire.eventually(responds, 60)
            yield f":{protocol}:", variables
        finally:
            server.kill()


@pytest.mark.needs("debian-rclone")
@pytest.mark.parametrize(
    ("path", "served"),
    [(DEBIAN_PATH, "local"), (DEBIAN_PATH, "ftp"), (DEBIAN_PATH, "sftp"), (f"{TOOLS}:{DEBIAN_PATH}", "local")],
    ids=["debian-local", "debian-ftp", "debian-sftp", "recent-local"],
    indirect=["served"],
)
def test_an_interrupted_upload_leaves_the_earlier_copy(uploaded, path, served):
    (server, backup, remote), (name, variables) = uploaded, served
    before = contents(remote)
    write(server, "/large", bytes(500_000))
    back_up(server, backup, "/later")
    (changes,) = remote.glob("*.changes")
    environment = {"PATH": path, "HOME": str(backup.parent), "RCLONE_CONFIG": os.devnull, "RCLONE_BWLIMIT": "20k", **variables}
    with subprocess.Popen(["sh", UPLOAD, backup, name], env=environment, start_new_session=True) as slow:
        try:
            wire.eventually(lambda: contents(remote) != before, within_s=120)
        finally:
            os.killpg(slow.pid, signal.SIGKILL)
    assert changes.read_bytes() == before[changes.name]
    falconer("verify", remote)

    upload(backup, name, PATH=path, **variables)
    assert contents(remote).items() >= contents(backup).items()


@pytest.mark.needs("debian-rclone")
def test_a_remote_that_cannot_replace_a_file_keeps_its_copy(uploaded, tmp_path):
    server, backup, remote = uploaded
    before = contents(remote)
    back_up(server, backup, "/later")
    assert "rclone 1.63" in upload(backup, remote, code=1, PATH=DEBIAN_PATH, RCLONE_DISABLE="move")
    assert contents(remote) == before

    refuses_renames = tmp_path / "rclone"
    refuses_renames.write_text('#!/bin/sh\n[ "$1" != moveto ] && exec /usr/bin/rclone "$@"\n')
    refuses_renames.chmod(0o755)
    assert "rclone 1.63" in upload(backup, remote, code=1, PATH=f"{tmp_path}:{DEBIAN_PATH}")
    assert contents(remote).items() >= before.items()
