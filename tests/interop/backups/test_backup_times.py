"""A time on the command line means what it says, with or without an offset."""

from datetime import UTC, datetime, timedelta, timezone

import pytest
from copies import Follower, falconer, now, read, start, with_admin_port, write

pytestmark = pytest.mark.falconer_only("these are Falconer's own commands")


def test_a_time_keeps_its_offset(make_server, tmp_path):
    server, backup = start(with_admin_port(make_server)), tmp_path / "backup"
    with Follower(backup, "--server", server.hosts) as follower:
        follower.wait_until_following()
        write(server, "/app", b"good")
        moment = datetime.fromisoformat(now()).replace(tzinfo=UTC)
        write(server, "/app", b"bad")
        follower.stop()
    for hours in (2, -5.5):
        local = moment.astimezone(timezone(timedelta(hours=hours))).isoformat(timespec="milliseconds")
        write(server, "/app", b"bad")
        falconer("restore", backup, "--path", "/app", "--at", local, "--yes", "--server", server.hosts)
        assert read(server, "/app") == b"good"
        assert b"+ bad" in falconer("diff", "/app", "--since", local, "--from", backup).stdout


@pytest.mark.parametrize("command", ["history", "diff"])
def test_a_start_in_the_future_is_an_error(make_server, command):
    server = start(with_admin_port(make_server))
    write(server, "/app", b"changed")
    local = (datetime.now(UTC) + timedelta(hours=2)).strftime("%Y-%m-%d %H:%M")
    assert b"in the future" in falconer(command, "--since", local, "--server", server.hosts, code=2).stderr
    assert falconer(command, "--since", now(), "--until", local, "--server", server.hosts).stdout == b""
