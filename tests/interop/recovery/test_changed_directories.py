"""Moves, links, restores and mounts the directories of running servers. A restart serves every acknowledged write, or refuses."""

import contextlib
import hashlib
import re
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

import drills
import pytest
import servers
import tiers
from copies import falconer
from directories import SEGMENTS, read, until, wait_for_segments, wait_for_service, wait_for_voters, with_log_dir, write
from kazoo.exceptions import KazooException
from kazoo.handlers.threading import KazooTimeoutError
from prerequisites import release_binary

pytestmark = drills.MARKS

EXIT_CORRUPT = 3
DISPLACED = "no longer leads to the directory in use"
REPLACED = "has deleted, moved or overwritten a data file"


@dataclass(frozen=True)
class Change:
    """Shell commands in the server's home. `$dir` is a symbolic link to `$real`, and `old` is a copy that lacks the latest writes."""

    command: str
    # What the log says about it.
    report: str
    # Leads back to all writes. There is none if the command removes the only copy.
    remedy: str = ""
    # The files are in `other` afterwards.
    has_other: bool = False
    mounts: bool = False
    # The same path is empty or gone afterwards, as after a reset.
    resets: bool = False


# The server can recreate a file before `rm` has finished.
DELETE = "until rm -r $real; do :; done; "
MOVE_BACK = "for file in other/*; do [ -e $dir/${file#*/} ] || mv $file $dir; done"
CHANGES = {
    "move files": Change("mkdir other; mv $dir/* other", REPLACED, MOVE_BACK, has_other=True, resets=True),
    "link and delete": Change("cp -al $real other; rm -f $dir/*", REPLACED, MOVE_BACK, has_other=True, resets=True),
    "move directory": Change("mv $real other", DISPLACED, "mv -T other $real", has_other=True, resets=True),
    "move link": Change("mv $dir other", DISPLACED, "rm -rf $dir; mv other $dir", has_other=True, resets=True),
    "move and recreate": Change("mv $real other; mkdir $real", DISPLACED, "rm -r $real; mv other $real", has_other=True, resets=True),
    "link to old copy": Change("ln -sfn old $dir", DISPLACED, "ln -sfn $real $dir"),
    "mount empty": Change("mkdir other; mount --bind other $real", DISPLACED, "umount $real", mounts=True),
    "mount old copy": Change("mount --bind old $real", DISPLACED, "umount $real", mounts=True),
    "unmount": Change("umount --lazy $real", DISPLACED, "mount --bind volume $real", mounts=True),
    "delete and recreate": Change(DELETE + "mkdir $real", REPLACED, resets=True),
    "overwrite with old copy": Change("cp -a --sparse=always old/. $dir", REPLACED),
    "rename old copy over": Change("mv old/* $dir", REPLACED),
    "replace with old copy": Change(DELETE + "mv old $real", REPLACED),
}


def run(server, command, name="data"):
    script = f"cd {server.home}; dir={name}; real=real-{name}; {command}"
    subprocess.run([*server.prefix, "sh", "-ec", script], check=True)


def prepare(server, change, name):
    run(server, "mkdir -p $dir; mv $dir $real; ln -s $real $dir", name)
    if change is CHANGES["unmount"]:
        run(server, "mv $real volume; mkdir $real; mount --bind volume $real", name)


def wait_for_log(server):
    """Like `wait_for_segments`, in the server's mount namespace."""
    inspect = [*server.prefix, servers.BINARY, "inspect", server.data_dir / "superblock"]
    until(server.log, lambda: re.search(rf"segments +{SEGMENTS}\n", subprocess.check_output(inspect, text=True)))
    return server


def use_other(server, name, other="other"):
    if name == "log":
        server.settings["dataLogDir"] = server.home / other
    else:
        server.data_dir = server.home / other


def wait_for_repair(server, change):
    def is_repaired():
        text = drills.status(server)
        # The remedy that the status names. Opening a session is a write.
        if re.search(r"lacks data files: [^!]*snapshot\.", text):
            read(server)
        return "has replaced them" in text and "lacks" not in text

    until(server.log, lambda: change.report in server.log())
    if change.report == DISPLACED:
        drills.wait_for_status(server, DISPLACED)
    else:
        until(server.log, is_repaired)


def settle():
    """Outlasts the interval at which a server checks its files."""
    time.sleep(2.5)


def starts(server):
    server.spawn()
    until(server.log, lambda: server.serves() or not server.alive())
    return server.alive()


def cases():
    for title, change in CHANGES.items():
        for layout in ["together", "data", "log"]:
            for stop in ["terminate at once", "kill at once", "terminate later", "kill later"]:
                for path in ["same", "other"] if change.has_other else ["same"]:
                    # The server has had no time to notice. This equals a change to a stopped server.
                    is_unnoticed = stop == "kill at once" or (stop == "terminate at once" and change.resets)
                    if not (is_unnoticed and path == "same"):
                        marks = [pytest.mark.needs("root")] if change.mounts else []
                        yield pytest.param(title, layout, stop, path, marks=marks)


def restart_after(server, change, layout, stop, path):
    name = "log" if layout == "log" else "data"
    if layout != "together":
        with_log_dir(server)
    prepare(server, change, name)

    nodes = write(wait_for_log(server.start()), "early")
    run(server, "cp -a --sparse=always $real old", name)
    nodes |= write(server, "before")

    # Apart from the log, a young data directory holds only the superblock, and the server may rewrite that before it checks it.
    is_reported = not (layout == "data" and change.report == REPLACED and "old" in change.command)
    run(server, change.command, name)
    if stop.endswith("later") and is_reported:
        wait_for_repair(server, change)
    nodes |= write(server, "after")
    if stop.endswith("later"):
        settle()
    if stop.startswith("kill"):
        server.kill()
    else:
        assert server.terminate()[0] == 0
        is_reported &= not (change.resets and stop.endswith("at once"))
        assert change.report in server.log() or DISPLACED in server.log() or not is_reported

    if path == "other":
        use_other(server, name)
    if not starts(server):
        assert server.wait() != 0
        if not change.remedy:
            assert stop.endswith("at once"), server.log()
            return
        run(server, change.remedy, name)
        use_other(server, name, name)
        server.start()
    assert read(server) == nodes


@pytest.mark.parametrize(("title", "layout", "stop", "path"), list(cases()))
def test_a_restart_serves_every_write_or_refuses(make_server, request, title, layout, stop, path):
    change = CHANGES[title]
    prefix = request.getfixturevalue("mount_namespace") if change.mounts else []
    restart_after(make_server({}, prefix=prefix), change, layout, stop, path)


@pytest.mark.sample()
@pytest.mark.parametrize(("title", "path"), [("move files", "other"), ("move link", "same"), ("overwrite with old copy", "same")])
def test_the_commonest_changes(make_server, title, path):
    restart_after(make_server({}), CHANGES[title], "together", "kill later", path)


@pytest.mark.parametrize("stop", ["terminate", "kill"])
@pytest.mark.parametrize("name", ["log.0000", "log.0003", "superblock", "newest-segment", "lock"])
@pytest.mark.parametrize(
    "command",
    [
        "mv data/{name} other",
        "mv data/{name} other; sleep 3; mv other data/{name}",
        "ln data/{name} other; rm data/{name}",
        "cp -a data/{name} other; mv other data/{name}",
        "cp -a old/{name} data",
        "mv old/{name} data",
    ],
)
def test_a_server_survives_a_change_to_one_file(make_server, command, name, stop):
    server = wait_for_segments(make_server({}).start())
    run(server, f"mkdir old; cp -a --sparse=always data/{name} old")
    nodes = write(server, "before")

    run(server, command.format(name=name))
    nodes |= write(server, "after")
    settle()
    until(server.log, lambda: "lacks" not in drills.status(server))
    getattr(server, stop)()
    assert read(server.start()) == nodes


@pytest.mark.needs("root")
@pytest.mark.parametrize("stop", ["terminate", "kill"])
@pytest.mark.parametrize("target", ["data", "data/*", "data/log.0000", "data/superblock"])
@pytest.mark.parametrize("command", ["chmod 0", "chmod a-w", "chown 12345"])
def test_a_change_of_the_owner_or_the_mode_loses_nothing(make_server, command, target, stop):
    # Without these capabilities, root is subject to the permissions.
    server = make_server({}, prefix=["setpriv", "--bounding-set=-dac_override,-dac_read_search"])
    nodes = write(wait_for_segments(server.start()), "before")

    subprocess.run(f"{command} {target}", shell=True, cwd=server.home, check=True)
    # The server exits if it cannot update its superblock.
    with contextlib.suppress(KazooException, KazooTimeoutError):
        nodes |= write(server, "after")
    settle()
    getattr(server, stop)()

    drills.assert_exits(server, "with chown or chmod")
    subprocess.run("chown -R root data; chmod -R u+rwX data", shell=True, cwd=server.home, check=True)
    assert read(server.start()) >= nodes


def move_files(server):
    """Starts the server and moves its files. Returns the nodes in them, once the server has replaced the files."""
    change = CHANGES["move files"]
    prepare(server, change, "data")
    nodes = write(wait_for_segments(server.start()), "before")
    run(server, change.command)
    wait_for_repair(server, change)
    return nodes


def test_a_snapshot_without_a_later_write_is_replaced_after_the_next_one(make_server):
    server = make_server({})
    nodes = move_files(server)
    run(server, "rm data/snapshot.*")
    drills.wait_for_status(server, "a snapshot only after a further write")

    nodes |= write(server, "after")
    until(server.log, lambda: "lacks" not in drills.status(server))
    server.kill()
    assert read(server.start()) == nodes


def test_moved_files_without_later_writes_are_complete(make_server):
    server = make_server({})
    nodes = move_files(server)
    server.terminate()
    use_other(server, "data")
    assert read(server.start()) == nodes


def test_recover_names_the_directory_with_the_later_writes(make_server):
    server = make_server({})
    nodes = move_files(server)
    write(server, "after")
    server.terminate()

    use_other(server, "data")
    drills.assert_exits(server, f"the log has continued in {server.home / 'real-data'}")
    shown = falconer("recover", "--data-dir", server.data_dir, "--show", code=EXIT_CORRUPT)
    assert f"the log has continued in {server.home / 'real-data'}" in shown.stdout.decode()
    assert read(drills.rebuild(server)) == nodes


def test_a_server_starts_empty_once_the_record_is_deleted(make_server):
    server = make_server({}).start()
    write(server, "before")
    record = server.home / "data.acknowledged"
    server.data_dir.rename(server.home / "other")
    until(server.log, record.exists)
    server.terminate()

    drills.assert_exits(server, f"its data directory was then {server.home / 'other'}")
    assert server.wait() == EXIT_CORRUPT and f"delete {record}" in server.log()
    record.unlink()
    assert read(server.start()) == set()


def test_the_warning_and_the_record_end_when_the_move_is_undone(make_server):
    server = make_server({}).start()
    record = server.home / "data.acknowledged"
    server.data_dir.rename(server.home / "other")
    until(server.log, record.exists)

    (server.home / "other").rename(server.data_dir)
    until(server.log, lambda: not record.exists())
    assert DISPLACED not in drills.status(server)


def digests(directory):
    return {path.name: hashlib.sha256(path.read_bytes()).hexdigest() for path in directory.iterdir()}


def mount_late(server, spawn_on_empty_directory):
    """Starts the server before its volume is mounted. Returns the nodes on the volume, and the digests of its files."""
    nodes = write(wait_for_segments(server.start()), "real", 20)
    server.terminate()
    run(server, "mv data volume")
    before = digests(server.home / "volume")

    wait_for_segments(wait_for_service(spawn_on_empty_directory()))
    run(server, "mount --bind volume data")
    write(server, "hidden")
    settle()
    return nodes, before


@pytest.mark.sample()
@pytest.mark.needs("root")
def test_a_volume_that_is_mounted_late_is_not_changed(make_server, mount_namespace):
    server = make_server({}, prefix=mount_namespace)
    nodes, before = mount_late(server, server.spawn)
    drills.wait_for_status(server, DISPLACED)
    assert "hidden by a mount" in server.log()
    server.terminate()

    assert digests(server.home / "volume") == before
    assert read(server.start()) == nodes


@tiers.UPGRADE
@pytest.mark.needs("root", "release-0.6.0")
def test_recover_salvages_a_volume_that_an_earlier_release_has_damaged(make_server, mount_namespace, monkeypatch):
    def spawn_release():
        with monkeypatch.context() as patch:
            patch.setattr(servers, "BINARY", Path(release_binary("0.6.0")))
            return server.spawn()

    server = make_server({}, prefix=mount_namespace)
    nodes, _ = mount_late(server, spawn_release)
    server.terminate()
    run(server, "umount data; rm -r data; mv volume data")

    drills.assert_exits(server, "`falconer recover` can salvage it")
    assert read(drills.rebuild(server)) == nodes


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize(
    ("title", "path"),
    [("move files", "other"), *((title, "same") for title in ["move files", "move link", "link to old copy", "replace with old copy"])],
)
def test_an_ensemble_serves_every_write_or_none(title, path, count):
    change = CHANGES[title]
    with contextlib.ExitStack() as stack:
        ensemble = servers.Ensemble(3, {}).list_client_ports()
        stack.callback(ensemble.remove)
        changed = ensemble.servers[:count]
        for server in changed:
            server.flags += ["--id", server.home.name]
            prepare(server, change, "data")
        wait_for_voters(ensemble.start())

        nodes = write(changed[0], "early")
        for server in changed:
            run(wait_for_segments(server), "cp -a --sparse=always $real old")
        nodes |= write(changed[0], "before")
        for server in changed:
            run(server, change.command)
        for server in changed:
            wait_for_repair(server, change)
        nodes |= write(changed[0], "after")
        settle()

        for server in changed:
            server.kill()
        for server in changed:
            if path == "other":
                use_other(server, "data")
            server.spawn()

        lacks_writes = path == "other" or change.report == DISPLACED
        if count == 3 and lacks_writes:
            for server in changed:
                until(server.log, lambda server=server: "lacks acknowledged writes" in server.log())
            settle()
            assert not any(server.serves() for server in changed), ensemble.logs()
            for server in changed:
                server.kill()
                run(server, change.remedy)
                use_other(server, "data", "data")
            ensemble.start()

        for server in ensemble.servers:
            assert read(wait_for_service(server)) == nodes


@pytest.mark.sample(command="mv backup other; mkdir backup")
@pytest.mark.parametrize("command", ["mv backup other; mkdir backup", "mv backup other", "rm backup/*.changes; ln -s backup other"])
def test_a_continuous_backup_stays_complete_when_its_directory_changes(make_server, command):
    server = make_server({"admin.serverPort": (port := servers.free_port())}).start()
    output = server.home / "backup.log"
    words = ["backup", "--follow", server.home / "backup", "--http", f"http://127.0.0.1:{port}", "--token-file", server.data_dir / "token"]
    with output.open("w") as log:
        backup = subprocess.Popen([servers.BINARY, *words], stdout=log, stderr=log)
    try:
        until(output.read_text, lambda: "following from zxid" in output.read_text())
        nodes = write(server, "before")
        settle()
        run(server, command)
        until(output.read_text, lambda: re.search("no longer leads|was moved, deleted or replaced", output.read_text()))
        nodes |= write(server, "after")
    finally:
        backup.terminate()
    assert backup.wait() == 0 and "/proc/" not in output.read_text(), output.read_text()

    # A new directory at the path gets a backup of its own.
    current = "backup" if "mkdir" in command else "other"
    restored = make_server({})
    falconer("restore", server.home / current, "--data-dir", restored.data_dir)
    assert read(restored.start()) == nodes
