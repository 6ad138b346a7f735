"""The guarantees that the Python and the Java client share. support/feed_clients.py describes their consumers.

FEED_KILLS sets the number of kills.
"""

import contextlib
import itertools
import json
import os
import random
import signal
import subprocess

import pytest
import servers
from feed_clients import CONSUMERS
from feed_consumer import ANN, SETTINGS, connect, kill_and_restart
from wire import eventually

KILLS = int(os.environ.get("FEED_KILLS", "3"))
pytestmark = [
    pytest.mark.also_in(part="feed"),
    pytest.mark.falconer_only("ZooKeeper has no change feed"),
    pytest.mark.needs("java-client"),
    pytest.mark.parametrize("language", CONSUMERS),
]


@contextlib.contextmanager
def running(language, *arguments):
    with subprocess.Popen([*CONSUMERS[language], *arguments], stdout=subprocess.PIPE, text=True) as consumer:
        try:
            yield consumer
        finally:
            consumer.kill()


def printed(language, *arguments):
    with running(language, *arguments) as consumer:
        return consumer.communicate(timeout=50)[0].splitlines()


def other(language):
    return next(name for name in CONSUMERS if name != language)


def leader_beside(ensemble, frozen):
    """A server may answer for a moment after SIGSTOP."""
    others = [server for server in ensemble.servers if server is not frozen]
    return eventually(lambda: next((server for server in others if servers.mode(server) == "leader"), None))


@pytest.mark.time_limit(120 + 5 * KILLS)
def test_kills_and_frozen_servers_lose_and_repeat_nothing(language, after_servers, monkeypatch, tmp_path):
    monkeypatch.setenv("CONSUMER_TIMEOUT_S", "3")
    ensemble, rng = servers.Ensemble(3, SETTINGS), random.Random(1)
    after_servers.callback(ensemble.remove)
    connect(ensemble.start().leader().port).create("/app")
    numbers = itertools.count()

    with running(language, ensemble.hosts, "/app", tmp_path / "at") as consumer:

        def write_and_read(server):
            client = connect(server.port)
            created = [client.create(f"/app/{next(numbers)}") for _ in range(5)]
            assert [consumer.stdout.readline().strip() for _ in created] == created
            client.close()

        assert consumer.stdout.readline() == "/app\n"
        for _ in range(KILLS):
            kill_and_restart(ensemble, rng.choice(ensemble.servers))
            write_and_read(ensemble.leader())
        # One of them is the consumer's.
        for frozen in ensemble.servers:
            frozen.child.send_signal(signal.SIGSTOP)
            write_and_read(leader_beside(ensemble, frozen))
            frozen.child.send_signal(signal.SIGCONT)
            # It may still take itself for the leader.
            eventually(lambda frozen=frozen: servers.mode(frozen) == "follower")


def test_a_checkpoint_passes_to_the_other_client_but_is_never_shared(language, server, client, base, tmp_path):
    arguments = (server.hosts + base, "/", tmp_path / "at")
    with running(language, *arguments) as first:
        assert first.stdout.readline() == "/\n"
        assert "another consumer is using" in printed(other(language), *arguments)[0]
        client.create(f"{base}/last")
        assert first.communicate(timeout=30)[0] == "/last\n"
    client.create(f"{base}/missed")
    client.create(f"{base}/last2")
    assert printed(other(language), *arguments) == ["/missed", "/last2"]
    assert printed(language, server.hosts, "/", tmp_path / "at")[0].startswith("FeedE")


def test_a_withheld_password_does_not_move_the_checkpoint(language, server, client, base, tmp_path):
    client.auth("digest", b"ann:pw")
    client.create(f"{base}/last", acl=ANN)
    arguments = (server.hosts + base, "/", tmp_path / "at")
    assert printed(other(language), *arguments, "pw") == ["/", "/last"]
    assert {file.stat().st_mode & 0o777 for file in tmp_path.iterdir()} == {0o600}
    client.create(f"{base}/last2", acl=ANN)
    for password in ([], ["wrong"]):
        assert printed(language, *arguments, *password)[0].startswith("Rejected: cannot resume without the earlier password of digest:ann")
    assert printed(language, *arguments, "pw") == ["/last2"]


def test_a_lost_position_is_an_error_and_stays_in_the_checkpoint(language, server, tmp_path):
    saved = json.dumps({"position": f"{1:016}-1-{1:016}", "paths": ["/"], "recursive": True})
    (tmp_path / "at").write_text(saved)
    assert printed(language, server.hosts, "/", tmp_path / "at")[0].startswith("PositionLost: the position is lost (other_ensemble)")
    assert (tmp_path / "at").read_text() == saved


@pytest.mark.slow
def test_no_server_is_an_error(language, monkeypatch, tmp_path):
    monkeypatch.setenv("CONSUMER_TIMEOUT_S", "3")
    assert printed(language, f"127.0.0.1:{servers.free_port()}", "/", tmp_path / "at")[0].startswith("Unreachable: ")
