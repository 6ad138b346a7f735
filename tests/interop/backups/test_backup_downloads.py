"""A download does not pass an old state off as the current one."""

import re
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
import servers
import wire
from admin_client import request, token
from copies import Follower, falconer, read, responds, start, with_admin_port, write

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


def test_a_server_that_has_just_lost_its_quorum_sends_no_snapshot(tmp_path):
    ensemble = servers.Ensemble(3, {**servers.QUICK, "tickTime": 2000})
    try:
        source, port = ensemble.servers[0], servers.free_port()
        source.settings["admin.serverPort"] = port
        ensemble.start()
        wire.eventually(lambda: responds(f"http://127.0.0.1:{port}/readyz"))

        def statuses():
            with ThreadPoolExecutor() as pool:
                return list(pool.map(lambda route: request(source, "GET", route, token(source)).status, ("/commands/snapshot", "/backup")))

        assert statuses() == [200, 200]
        # The source cannot tell this from a partition in which the other two continue.
        for other in ensemble.servers[1:]:
            other.child.send_signal(signal.SIGSTOP)
        wire.eventually(lambda: all(stat[2] == "T" for other in ensemble.servers[1:] for stat in other.threads("stat").values()), 10, 0.001)
        assert statuses() == [503, 503]
        access = ("--http", f"http://127.0.0.1:{port}", "--token-file", source.data_dir / "token")
        falconer("backup", tmp_path / "stale", "--allow-stale", *access)
    finally:
        ensemble.remove()
