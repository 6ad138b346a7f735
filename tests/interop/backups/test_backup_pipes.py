"""Single backups go through pipes, links and gzip, and a stream that is cut short fails on both ends."""

import bz2
import gzip
import json
import lzma
import os
import subprocess
import threading

import pytest
import servers
from copies import admin_request, falconer, read, start, with_admin_port, write

pytestmark = pytest.mark.falconer_only("these are Falconer's own commands")


@pytest.fixture
def source(make_server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    server = start(with_admin_port(make_server))
    write(server, "/app", b"saved")
    return server


@pytest.mark.parametrize("name", ["-", "/dev/stdout"])
def test_a_backup_goes_through_a_pipe(source, tmp_path, name):
    taken = falconer("backup", name, "--json", "--server", source.hosts)
    assert json.loads(taken.stderr)["bytes"] == len(taken.stdout) and not list(tmp_path.iterdir())
    packed = gzip.compress(taken.stdout)
    (tmp_path / "backup.gz").write_bytes(packed)
    for path, stdin in (("-", taken.stdout), ("-", packed), ("/dev/stdin", taken.stdout), ("backup.gz", b"")):
        assert b"5 nodes" in falconer("verify", path, stdin=stdin).stdout
        write(source, "/app", b"changed")
        falconer("restore", path, "--path", "/app", "--yes", "--server", source.hosts, stdin=stdin)
        assert read(source, "/app") == b"saved"
    assert b"/app" in falconer("inspect", "backup.gz").stdout

    write(source, "/app", b"changed")
    admin_request(source, "/commands/restore", packed)
    assert read(source, "/app") == b"saved"


def test_a_backup_does_not_share_its_stream_with_messages(source):
    command = [servers.BINARY, "backup", "-", "--server", source.hosts]
    mixed = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
    assert mixed.returncode == 2 and b"standard error" in mixed.stdout and b"FSNP" not in mixed.stdout
    subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.STDOUT, check=True)


def test_a_continuous_backup_does_not_go_to_standard_output(source, tmp_path):
    falconer("backup", "--follow", "-", "--server", source.hosts, code=2)
    assert not list(tmp_path.iterdir())


def test_a_gzip_file_may_have_several_members_and_padding(source):
    whole = falconer("backup", "-", "--server", source.hosts).stdout
    members = [gzip.compress(part) for part in (whole[:100], b"", whole[100:], b"")]
    for padding in (b"", bytes(512)):
        assert b"5 nodes" in falconer("verify", "-", stdin=b"".join(members) + padding).stdout
    falconer("verify", "-", stdin=b"".join(members[:2]), code=3)


def test_an_intact_backup_that_cannot_be_read_is_not_called_corrupt(source):
    whole = falconer("backup", "-", "--server", source.hosts).stdout
    assert b"xz -dc" in falconer("verify", "-", stdin=lzma.compress(whole), code=1).stderr
    assert b"bzip2 -dc" in falconer("verify", "-", stdin=bz2.compress(whole), code=1).stderr
    assert b"is a pipe" in falconer("inspect", "/dev/stdin", stdin=whole, code=2).stderr


def test_a_reader_rejects_a_stream_that_is_cut_short(source, tmp_path):
    whole = falconer("backup", "-", "--server", source.hosts).stdout
    for cut in (b"", whole[:64], whole[:-1], gzip.compress(whole)[:-1], gzip.compress(whole[:-64]), gzip.compress(b"")):
        falconer("verify", "-", stdin=cut, code=3)
        falconer("restore", "-", "--data-dir", tmp_path / "restored", stdin=cut, code=3)
        assert not (tmp_path / "restored").exists()


@pytest.mark.parametrize("failing", ["reader", "server"])
def test_a_writer_fails_if_its_stream_is_cut_short(source, failing):
    # More than the pipe and the sockets can buffer.
    for number in range(24):
        write(source, f"/large-{number}", bytes(1_000_000))
    command = [servers.BINARY, "backup", "-", "--server", source.hosts]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as writer:
        first = writer.stdout.read(64)
        if failing == "reader":
            writer.stdout.close()
        else:
            source.kill()
            falconer("verify", "-", stdin=first + writer.stdout.read(), code=3)
        assert writer.wait(30) == (1 if failing == "reader" else 75)
        assert b"incomplete" in writer.stderr.read()


@pytest.mark.parametrize("options", [(), ("--overwrite",)])
def test_a_backup_goes_through_a_named_pipe(source, tmp_path, options):
    os.mkfifo("fifo")
    writer = threading.Thread(target=falconer, args=("backup", "fifo", "--server", source.hosts, *options))
    writer.start()
    assert b"5 nodes" in falconer("verify", "fifo").stdout
    writer.join()
    assert (tmp_path / "fifo").is_fifo()


def test_a_backup_replaces_the_target_of_a_link(source, tmp_path):
    (tmp_path / "volume").mkdir()
    (tmp_path / "links").mkdir()
    link, target = tmp_path / "links/latest", tmp_path / "volume/backup"
    link.symlink_to("../volume/backup")
    falconer("backup", link, "--server", source.hosts)
    assert b"already exists" in falconer("backup", link, "--server", source.hosts, code=1).stderr
    write(source, "/later", b"")
    falconer("backup", link, "--overwrite", "--server", source.hosts)
    assert link.is_symlink() and b"6 nodes" in falconer("verify", target).stdout

    (tmp_path / "loop").symlink_to("loop")
    falconer("backup", "loop", "--overwrite", "--server", source.hosts, code=1)


@pytest.mark.needs("root")
@pytest.mark.parametrize("name", ["pipe", "link"])
def test_a_backup_does_not_go_to_what_another_user_has_left_in_a_shared_directory(source, tmp_path, name):
    shared = tmp_path / "shared"
    shared.mkdir()
    shared.chmod(0o1777)
    os.mkfifo(shared / "pipe")
    (shared / "link").symlink_to(tmp_path / "elsewhere")
    os.lchown(shared / name, 65534, 65534)
    falconer("backup", shared / name, "--overwrite", "--server", source.hosts, code=1)
    assert not (tmp_path / "elsewhere").exists()
