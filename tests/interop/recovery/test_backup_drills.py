"""Varies the procedures of the continuous backup and its off-site copy. See `drills`."""

import os
import re
import shlex
import shutil
import subprocess

import drills
import path_examples
import pytest
import servers
import test_members
from copies import Follower, with_admin_port
from directories import read, write
from drills import move_aside, restore, restore_command, wait_a_minute
from off_site import TOOLS, UPLOAD, issue
from procedures import commands, refusal, run_on, shell

pytestmark = drills.MARKS
needs_rclone = pytest.mark.needs("rclone")

SET_UP, FIRST_CHECK = (block.text for block in path_examples.blocks("docs/operating/set-up-backups.md")[:2])
ENVIRONMENT, ENABLE = SET_UP.split("<<END\n")[1].split("END\n")
((VERIFY, _),) = path_examples.commands(FIRST_CHECK)
(NEW_DIRECTORY,) = commands("back-up-and-restore", "After a restore or a rebuild")
(SEND,) = commands("back-up-and-restore", "Keep backups off site")[:1]
DOWNLOAD, VERIFY_DOWNLOAD = commands("back-up-and-restore", "Download an off-site copy")
UNIT = (servers.ROOT / "tuning/falconer-backup.service").read_text()


class BackupMachine(Follower):
    """Stands in for systemd: runs the unit's command with the page's environment file."""

    def __init__(self, server, home):
        self.server, self.home, self.child = server, home, None
        self.directory, self.log_file, self.port = home / "falconer-backup", home / "backup.log", servers.free_port()

    def __exit__(self, *_):
        if self.child:
            super().__exit__()

    def localise(self, text):
        places = {
            "/usr/local/bin/falconer": servers.BINARY,
            "/var/lib/falconer-backup": self.directory,
            "/etc/falconer": self.home / "certs",
            "zk1:2281,zk2:2281,zk3:2281": f"127.0.0.1:{self.server.settings['secureClientPort']}",
            "$(cat super.password)": "secret",
            "127.0.0.1:7001": f"127.0.0.1:{self.port}",
            "/usr/share/doc/falconer/examples/upload.sh": UPLOAD,
            "s3:my-bucket": self.home / "my-bucket",
        }
        return re.sub("|".join(map(re.escape, places)), lambda match: str(places[match[0]]), text)

    def systemctl(self, verb):
        is_running = self.child is not None and self.child.poll() is None
        if verb == "stop" and is_running:
            self.stop()
        elif verb != "stop" and not is_running:
            settings = self.localise(re.search("^Environment=(.*\n)", UNIT, re.MULTILINE)[1] + ENVIRONMENT).split()
            environment = dict(setting.split("=", 1) for setting in settings)
            command = self.localise(re.search("^ExecStart=(.*)", UNIT, re.MULTILINE)[1]).replace("$$", "$")
            self.directory.mkdir(exist_ok=True)
            with self.log_file.open("wb") as log:
                self.child = subprocess.Popen(shlex.split(command), env=environment, stdout=log, stderr=log)

    def run(self, script, runner=shell):
        """Returns the output of the last line."""
        output = None
        for line in script.strip().splitlines():
            if line.startswith("systemctl"):
                self.systemctl(line.split()[1])
            else:
                tools = {"PATH": f"{TOOLS}:{os.environ['PATH']}", "HOME": str(self.home), "RCLONE_CONFIG": os.devnull}
                output = runner(f"cd {self.home}; {self.localise(line)}", self.server, **tools)
        return output

    def back_up(self, prefix):
        """Writes nodes, and returns their names once the backup has them."""
        self.wait_until_current()
        nodes = write(self.server, prefix)
        self.wait_until_current()
        return nodes


@pytest.fixture
def make_secured_server(make_server, tmp_path):
    issue(tmp_path / "certs")

    def make():
        settings = {
            "secureClientPort": servers.free_port(),
            "admin.forceHttps": "true",
            "ssl.keyStore.location": tmp_path / "certs/zk1.pem",
            "ssl.trustStore.location": tmp_path / "certs/ca.pem",
            "DigestAuthenticationProvider.superDigest": test_members.SUPER,
        }
        return with_admin_port(make_server, settings).start()

    return make


@pytest.fixture
def machine(make_secured_server, tmp_path):
    with BackupMachine(make_secured_server(), tmp_path) as machine:
        yield machine


@pytest.fixture
def restored(make_server):
    """Returns a function that restores a backup to a new server, and returns its nodes."""

    def nodes_in(backup):
        server = make_server({})
        shell(restore_command(backup, server), server)
        nodes = read(server.start())
        server.kill()
        return nodes

    return nodes_in


@pytest.mark.parametrize("mistake", [None, "the check first", "a second process", "a wait", "another ensemble"])
def test_a_continuous_backup(machine, make_secured_server, restored, mistake):
    if mistake == "the check first":
        machine.directory.mkdir()
        assert "backup --follow" in machine.run(VERIFY, refusal)
    machine.run(ENABLE)
    nodes = machine.back_up("first")
    if mistake == "a second process":
        assert "another process" in machine.run("falconer backup --follow /var/lib/falconer-backup --http http://127.0.0.1:7001", refusal)
    elif mistake == "a wait":
        machine.systemctl("stop")
        nodes |= write(machine.server, "meanwhile")
        wait_a_minute()
    elif mistake == "another ensemble":
        machine.systemctl("stop")
        right, machine.server = machine.server, make_secured_server()
        machine.run(ENABLE)
        assert machine.child.wait(30) == 2 and "correct the address" in machine.log()
        machine.server = right
    machine.run(ENABLE)
    nodes |= machine.back_up("second")
    assert "gap" not in machine.run(VERIFY)
    assert restored(machine.directory) == nodes


@pytest.mark.parametrize("mistake", [None, "skipped", "repeated", "no stop"])
def test_the_backup_of_a_restored_ensemble(machine, restored, mistake):
    machine.run(ENABLE)
    old_nodes = machine.back_up("old")
    machine.server.terminate()
    move_aside(machine.server)
    restore(machine.directory, machine.server)
    if mistake == "no stop":
        machine.run(NEW_DIRECTORY.split("\n", 1)[1])
    machine.server.start()
    if mistake in ("skipped", "no stop"):
        assert machine.child.wait(30) == 2 and "use a new directory" in machine.log()
    machine.run(ENABLE if mistake == "no stop" else NEW_DIRECTORY)
    nodes = old_nodes | machine.back_up("new")
    if mistake == "repeated":
        machine.run(NEW_DIRECTORY)
        nodes |= machine.back_up("newer")
    assert restored(machine.directory) == nodes
    assert restored(min(machine.home.glob("falconer-backup.*"))) == old_nodes


@pytest.fixture
def uploaded(machine):
    """Returns the nodes of a backup that is in the bucket."""
    machine.run(ENABLE)
    nodes = machine.back_up("uploaded")
    machine.run(SEND)
    return nodes


@needs_rclone
@pytest.mark.parametrize("mistake", [None, "repeated", "a wait", "the check first", "an upload on the wrong host", "a reversed download"])
def test_a_restore_from_the_bucket(machine, uploaded, restored, mistake):
    nodes = uploaded
    if mistake in ("repeated", "a wait"):
        machine.run(DOWNLOAD)
        if mistake == "a wait":
            wait_a_minute()
        nodes |= machine.back_up("later")
        machine.run(SEND)
    machine.systemctl("stop")
    shutil.rmtree(machine.directory)
    if mistake == "the check first":
        assert "downloaded" in machine.run(VERIFY_DOWNLOAD, refusal)
    elif mistake == "an upload on the wrong host":
        machine.directory.mkdir()
        assert "backup --follow" in machine.run(SEND, refusal)
    elif mistake == "a reversed download":
        machine.run(re.sub(r"(\S+) downloaded", r"downloaded \1", DOWNLOAD), refusal)
    machine.run(DOWNLOAD)
    machine.run(VERIFY_DOWNLOAD)
    assert restored(machine.home / "downloaded") == nodes


@needs_rclone
def test_an_empty_ensemble_uploads_before_the_restore(machine, uploaded, make_secured_server, restored):
    machine.systemctl("stop")
    shutil.rmtree(machine.directory)
    machine.server = make_secured_server()
    machine.run(ENABLE)
    machine.wait_until_current()
    assert "That backup is kept" in machine.run(SEND, run_on).stderr
    machine.run(DOWNLOAD)
    assert "is a separate backup" in machine.run(VERIFY_DOWNLOAD, run_on).stderr
    assert "downloaded/. from" in machine.run("falconer restore downloaded --data-dir restored", refusal)
    assert restored(f"{machine.home}/downloaded/.") == uploaded


@needs_rclone
def test_an_interrupted_download_is_never_taken_for_the_backup(machine, uploaded, restored, make_server):
    downloaded, server, attempts = machine.home / "downloaded", make_server({}), 0
    one_more_file = f"{DOWNLOAD.strip()} --transfers 1 --max-transfer 1B --cutoff-mode soft"
    files = {file.name for file in (machine.home / "my-bucket/falconer").iterdir()}
    while True:
        machine.run(one_more_file, run_on)
        if {file.name for file in downloaded.iterdir()} == files:
            break
        attempts += 1
        assert attempts < len(files)
        machine.run(VERIFY_DOWNLOAD, refusal)
        machine.run(f"falconer restore downloaded --data-dir {server.data_dir}", refusal)
    assert attempts > 0 and restored(downloaded) == uploaded


@needs_rclone
def test_a_download_into_the_backup_of_another_ensemble(machine, uploaded, make_secured_server, restored, make_server):
    """`downloaded` is left over from another ensemble. The mixture must not pass for a backup."""
    machine.systemctl("stop")
    shutil.rmtree(machine.directory)
    machine.server = make_secured_server()
    write(machine.server, "other", count=20)
    machine.run(ENABLE)
    machine.back_up("another")
    machine.systemctl("stop")
    machine.directory.rename(machine.home / "downloaded")
    machine.run(DOWNLOAD)
    assert "different ensembles; move" in machine.run(VERIFY_DOWNLOAD, refusal)
    assert "different ensembles; move" in machine.run(f"falconer restore downloaded --data-dir {make_server({}).data_dir}", refusal)
    shutil.rmtree(machine.home / "downloaded")
    machine.run(DOWNLOAD)
    assert restored(machine.home / "downloaded") == uploaded
