"""How far the history of the change feed reaches: in `status`, in the metrics and in the log."""

import json
import re
import subprocess
import time

import pytest
import servers
import wire
from feed_consumer import SETTINGS, Consumer, connect, metric

WARNING = "the history of the change feed is short"


def status(server, *flags):
    command = [servers.BINARY, "status", "--server", server.hosts, "--timeout", "20s", *flags]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_reach_is_the_age_of_the_oldest_change_also_after_a_restart(make_server):
    server = make_server(SETTINGS).start()
    client = connect(server.port)
    assert "history" not in status(server)
    assert metric(server, "feed_history_seconds") == 0

    Consumer(server.port, "/").reach()
    start_s = time.time()
    client.create("/first")
    wire.eventually(lambda: metric(server, "feed_history_seconds") >= 2)
    # These fill the first file, so that the restart does not read it by itself.
    for _ in range(6):
        client.set_data("/first", bytes(1_000_000))
    server.terminate()
    server.start()

    wire.eventually(lambda: metric(server, "feed_history_seconds") >= 2)
    reach_s = int(re.search(r"history reaches back (\d+) s", status(server)).group(1))
    assert 2 <= reach_s <= time.time() - start_s + 1
    assert metric(server, "feed_history_cut") == 0
    assert WARNING not in server.log()


@pytest.mark.long_only(part="feed")
@pytest.mark.time_limit(300)
@pytest.mark.parametrize(
    ("settings", "remedy"),
    [({}, "set feed.retention_s"), ({"feed.retention_s": 3600, "feed.retention_mb": 256}, "raise feed.retention_mb")],
    ids=["default", "retention"],
)
def test_a_history_that_a_size_limit_cuts_short_is_reported_while_a_consumer_runs(make_server, settings, remedy):
    server = make_server({**SETTINGS, "feed.always_buffer": "true", **settings}).start()
    client = connect(server.port)
    client.create("/big")

    def is_cut_after_a_write():
        client.set_data("/big", bytes(1_000_000))
        return metric(server, "feed_history_cut")

    wire.eventually(is_cut_after_a_write, within_s=240)
    assert WARNING not in server.log()

    consumer = Consumer(server.port, "/other").reach()
    wire.eventually(lambda: WARNING in server.log())
    (warning,) = [line for line in server.log().splitlines() if WARNING in line]
    assert f"; {remedy}" in warning
    assert json.loads(status(server, "--json"))["state"] == "healthy"
    consumer.connection.close()
