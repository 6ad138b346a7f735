"""A download does not pass an old state off as the current one."""

import re
import shutil

import pytest
from copies import Follower, falconer, read, start, with_admin_port, write

pytestmark = [pytest.mark.falconer_only("these are Falconer's own commands"), pytest.mark.time_limit(120)]


def test_a_restore_does_not_choose_among_several_backups(make_server, tmp_path):
    bucket = tmp_path / "bucket"
    later = bucket / "since-20270101T000000Z"
    for directory, data in ((bucket, b"lost"), (later, b"today")):
        server = start(with_admin_port(make_server))
        write(server, "/app", data)
        with Follower(tmp_path / data.decode(), "--server", server.hosts) as follower:
            follower.wait_until_current()
        shutil.copytree(tmp_path / data.decode(), directory)
    restore = ("--everything", "--yes", "--server", server.hosts)

    refusal = falconer("restore", bucket, *restore, code=2).stderr.decode()
    assert read(server, "/app") == b"today"
    paths = re.findall(r"^ +(\S+)  from 20.* to 20.* UTC, 5 nodes at the end, [\d.]+ MiB$", refusal, re.MULTILINE)
    assert paths == [f"{bucket}/.", str(later)], refusal
    for path, data in zip(paths, (b"lost", b"today"), strict=True):
        falconer("restore", path, *restore)
        assert read(server, "/app") == data

    # An upload that was interrupted before its first file is no candidate.
    for file in later.iterdir():
        file.unlink()
    falconer("restore", bucket, *restore)
