"""From a bare zxid, only operators get changes that are older than the maximum session timeout."""

import json
import time

import pytest
import servers
import wire
from admin_client import request, token, wait_until_ready, with_admin_port
from command_line import connected, run
from feed_consumer import NOW, POSITION, TOO_OLD, ZXID, Consumer, FeedEndedError, error_of
from feed_stream import Stream
from kazoo.security import make_digest_acl_credential

pytestmark = pytest.mark.falconer_only("ZooKeeper has no change feed")
AGE_MAX_MS = 3000
SETTINGS = {
    **servers.QUICK,
    "maxSessionTimeout": AGE_MAX_MS,
    "feed.retention_s": 86400,
    "DigestAuthenticationProvider.superDigest": make_digest_acl_credential("super", "pw"),
}


def replace_a_password(server):
    """Returns the Stat of the node once both of its values are old."""
    with connected(server.hosts) as client:
        client.create("/db", b"old password")
        stat = client.set("/db", b"new password")
    # The server reads its clock to within 50 ms.
    wire.eventually(lambda: time.time() * 1000 > stat.mtime + AGE_MAX_MS + 100, within_s=30)
    return stat


def values(consumer, zxid):
    return [change.data for group in consumer.reach(zxid).groups for change in group.changes]


def test_old_values_need_operator_rights_or_a_position(make_server):
    server = wait_until_ready(make_server(with_admin_port(SETTINGS)).start())
    issued = Consumer(server.port, "/", NOW).reach().position
    stat = replace_a_password(server)
    both = [b"old password", b"new password"]

    assert error_of(server.port, ZXID, (0, 0, 0)) == (TOO_OLD, stat.mzxid)
    assert error_of(server.port, POSITION, (issued.cluster, 0, 0)) == (TOO_OLD, stat.mzxid)
    assert "feed.open_history" in run("watch", "-R", "/", "--from", "0x0", "--server", server.hosts, code=1)
    refusal = request(server, "GET", "/api/feed?path=/&from=0")
    assert (refusal.status, json.loads(refusal.body)["reason"]) == (410, "too_old")
    with pytest.raises(FeedEndedError):
        Consumer(server.port, "/", ZXID, credentials=b"ann:pw").reach(stat.mzxid)

    assert values(Consumer(server.port, "/", POSITION, issued), stat.mzxid) == both
    assert values(Consumer(server.port, "/", ZXID, credentials=b"super:pw"), stat.mzxid) == both
    assert Stream(server, "path=/&from=0", token(server)).changes() == [("created", "/db", both[0])]

    # An old zxid is a valid start if no old change follows it.
    with connected(server.hosts) as client:
        recent = client.set("/db", b"recent")
    assert values(Consumer(server.port, "/", ZXID, (0, stat.mzxid, 0)), recent.mzxid) == [b"recent"]


def test_the_feed_of_a_quiet_path_issues_no_position_before_old_changes(make_server):
    server = make_server(SETTINGS).start()
    with connected(server.hosts) as client:
        # More changes than one scan visits.
        for batch in range(10):
            transaction = client.transaction()
            for number in range(1000):
                transaction.create(f"/{batch}-{number}")
            transaction.commit()
    stat = replace_a_password(server)
    assert Consumer(server.port, "/quiet", ZXID).reach().position.zxid >= stat.mzxid


def test_a_setting_opens_the_history(make_server):
    server = make_server({**SETTINGS, "feed.open_history": "true"}).start()
    stat = replace_a_password(server)
    assert values(Consumer(server.port, "/", ZXID), stat.mzxid) == [b"old password", b"new password"]


def test_a_handler_that_fails_in_its_first_change_resumes_much_later(make_server, tmp_path):
    server = make_server(SETTINGS).start()
    with connected(server.hosts) as client:
        client.create("/job")
        start = client.exists("/job").czxid
        client.set("/job", b"first")
    words = ("watch", "/job", "-1", "--from", start, "--checkpoint", tmp_path / "at", "--server", server.hosts, "--")
    run(*words, "sh", "-c", "exit 7", code=7)
    replace_a_password(server)
    assert run(*words, "cat") == "first"


def test_the_first_position_does_not_follow_from_the_status(make_server):
    """The first batch of a history has a fixed content, so its chain hash must include a secret."""
    server = wait_until_ready(make_server(with_admin_port(SETTINGS)).start())
    status = request(server, "GET", "/statusz").body.decode()
    server.terminate()
    starts = []
    for file in server.data_dir.iterdir():
        with file.open("rb") as content:
            starts.append(content.read(1 << 16))
    header = next(start[start.index(b"FBAT") :] for start in starts if b"FBAT" in start)
    cluster, previous_chain, salt = (int.from_bytes(header[at : at + 16], "little") for at in (8, 64, 96))
    assert f"{cluster:032x}" in status and previous_chain == 0
    assert salt != 0 and f"{salt:032x}" not in status
