"""The directory of a continuous backup remembers its period, and only an explicit `--keep` shortens it."""

import os
import re
import shlex
import subprocess
import time

import pytest
import servers
import wire
from copies import Follower, falconer, start, with_admin_port, write

pytestmark = [pytest.mark.falconer_only("ZooKeeper has no continuous backup"), pytest.mark.time_limit(120)]


@pytest.fixture
def monthly(make_server, tmp_path):
    """Returns a server, and a directory with three or more full backups that was kept with `--keep 30d`."""
    server, backup = start(with_admin_port(make_server)), tmp_path / "backup"
    with Follower(backup, "--server", server.hosts, "--every", "1s", "--keep", "30d") as follower:
        follower.wait_until_following()
        wire.eventually(lambda: write(server, "/app", b"saved") and len(list(backup.glob("*.base"))) >= 3, 30, 0.2)
        follower.stop()
    return server, backup


def kept_after_start(server, backup, ages_days, *options):
    """Gives the oldest full backups these ages, starts the backup, and returns the ages of those that remain."""
    ages = dict(zip(sorted(backup.glob("*.base")), ages_days, strict=False))
    for base, days in ages.items():
        os.utime(base, (time.time() - days * 86400,) * 2)
    with Follower(backup, "--server", server.hosts, "--every", "100d", *options) as follower:
        follower.wait_until_following()
    return [days for base, days in ages.items() if base.exists()]


def test_only_an_explicit_period_shortens_the_recorded_one(monthly):
    assert kept_after_start(*monthly, [29, 20, 10]) == [29, 20, 10]
    assert kept_after_start(*monthly, [40, 31, 10]) == [31, 10]
    assert kept_after_start(*monthly, [31, 1], "--keep", "2d") == [31, 1]
    assert kept_after_start(*monthly, [4, 3]) == [3]


def test_every_start_reports_the_recorded_period(monthly):
    server, backup = monthly
    with Follower(backup, "--server", server.hosts) as follower:
        follower.wait_until_current()
        assert follower.log().count("keeping backups for 30days") == 1


def test_a_directory_without_a_record_has_the_period_of_its_files(monthly):
    (monthly[1] / "keep").unlink(missing_ok=True)
    assert kept_after_start(*monthly, [30, 20, 10]) == [30, 20, 10]
    assert kept_after_start(*monthly, [41, 31, 21]) == [31, 21]


def test_a_corrupt_record_gives_at_least_seven_days(monthly):
    (monthly[1] / "keep").write_bytes(b"\0\0")
    assert kept_after_start(*monthly, [3, 2, 1]) == [3, 2, 1]
    assert kept_after_start(*monthly, [9, 8, 6]) == [8, 6]


@pytest.mark.parametrize(("settings", "expected"), [({}, []), ({"BACKUP_KEEP": "4w 2d"}, ["--keep=4w 2d"])])
def test_the_unit_passes_only_a_period_that_is_set(settings, expected):
    unit = (servers.ROOT / "tuning/falconer-backup.service").read_text()
    defaults = dict(word.split("=") for word in re.search("^Environment=(.*)", unit, re.MULTILINE)[1].split())
    command = re.search("^ExecStart=(.*)", unit, re.MULTILINE)[1].replace("$$", "$")
    command = command.replace("/usr/local/bin/falconer", "/usr/bin/printf %s,")
    words = subprocess.check_output(shlex.split(command), env=defaults | settings, text=True).split(",")
    assert "--follow" in words and [word for word in words if "keep" in word] == expected


def test_a_full_disk_without_a_record_names_the_remedy(monthly):
    server, backup = monthly
    (backup / "keep").unlink()
    (backup / "keep.new").symlink_to("/dev/full")
    assert b"--keep (BACKUP_KEEP) below 7days" in falconer("backup", "--follow", backup, "--server", server.hosts, code=1).stderr
