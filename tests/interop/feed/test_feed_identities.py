"""`falconer watch` and the Python client do not move a checkpoint past changes that they could read before."""

import stat
import sys

import pytest
import servers
from copies import falconer
from feed_consumer import ANN, connect, last_zxid

sys.path.insert(0, str(servers.ROOT / "clients" / "python"))
from falconer_feed import Feed, Rejected  # noqa: E402

pytestmark = pytest.mark.falconer_only("ZooKeeper has no change feed")


def next_by_command(server, checkpoint, password, start="now"):
    login = ["--auth", f"digest:ann:{password}"] if password else []
    words = ("watch", "-R", "/", "-1", "--from", start, "--checkpoint", checkpoint, "--server", server.hosts, *login)
    done = falconer(*words, code=None)
    if done.returncode != 0:
        raise Rejected(done.stderr.decode())
    return done.stdout.decode().split()[-1]


def next_by_python(server, checkpoint, password, start="now"):
    with Feed(server.hosts, "/", start=start, checkpoint=checkpoint, auth=password and ("ann", password)) as feed:
        event = next(event for event in feed if event.changes)
        feed.commit()
        return event.changes[0].path


@pytest.mark.parametrize("next_path", [next_by_command, next_by_python])
def test_a_resume_needs_the_recorded_identities(make_server, tmp_path, next_path):
    server, checkpoint = make_server().start(), tmp_path / "at"
    ann = connect(server.port)
    ann.auth("digest", b"ann:right")
    start = last_zxid(ann)
    for name in ("/a", "/b", "/c"):
        ann.create(name, acl=ANN)
    ann.create("/open")

    assert next_path(server, checkpoint, "right", start) == "/a"
    assert {stat.S_IMODE(file.stat().st_mode) for file in tmp_path.iterdir()} == {0o600}
    assert "right" not in (tmp_path / "at.identities").read_text()
    for password in (None, "wrong"):
        with pytest.raises(Rejected, match=r"digest:ann.*delete .*at\.identities"):
            next_path(server, checkpoint, password)
    assert next_path(server, checkpoint, "right") == "/b"

    (tmp_path / "at.identities").unlink()
    assert next_path(server, checkpoint, None) == "/open"
