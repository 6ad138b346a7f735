"""From a bare zxid, only operators get changes that are older than the maximum session timeout."""

import json
import re
import struct
import time

import prerequisites
import pytest
import servers
import tiers
import wire
from admin_client import request, token, wait_until_ready, with_admin_port
from command_line import connected, run
from feed_consumer import NOW, POSITION, TOO_OLD, ZXID, Consumer, FeedEndedError, Position, error_of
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


def logged_positions(server):
    """Returns the positions in a stopped server's short log: that of its start, with the zxid 0, and the end of each batch."""
    batches = set()
    for path in server.data_dir.glob("log.*"):
        with path.open("rb") as file:
            content = file.read(1 << 20)
        batches |= {struct.unpack_from("<8xq24xq16xq8xq", content, found.start()) for found in re.finditer(b"FBAT", content)}
    batches = sorted(batches)
    cluster, _, first_chain, _ = batches[0]
    return [Position(cluster, 0, first_chain), *(Position(cluster, zxid, chain) for cluster, zxid, _, chain in batches)]


@pytest.mark.time_limit(120)
@tiers.UPGRADE
@pytest.mark.needs("release-0.7.0")
@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("recording", [{"feed.retention_s": 86400}, {"feed.retention_s": 0}], ids=["recorded", "rebuilt"])
def test_the_positions_before_the_first_client_of_an_old_history_count_as_bare_zxids(count, recording):
    """Release 0.7.0 has no secret in those batches. The log stands in for the computation of their hashes."""
    ensemble = servers.Ensemble(count, {**SETTINGS, **recording, "reconfigEnabled": count > 1}).list_client_ports()
    server = ensemble.servers[0]

    def restart(binary):
        """Returns the positions so far."""
        for member in ensemble.servers:
            member.terminate()
        positions = logged_positions(server)
        start(binary)
        return positions

    def start(binary):
        for member in ensemble.servers:
            member.falconer_command = lambda member=member: [binary, "serve", member.write_config(member.settings), "--shards", "1"]
            member.spawn()
        wire.eventually(lambda: all(member.serves() for member in ensemble.servers), within_s=60)

    release = prerequisites.release_binary("0.7.0")
    try:
        start(release)
        restart(release)
        computable = restart(release)
        issued = Consumer(server.port, "/db", NOW).reach().position
        last = restart(release)[-1]
        stat = replace_a_password(server)
        # A server issues the start of an epoch to a consumer that stays connected during the election.
        epoch_start = next(position for position in restart(servers.BINARY) if position.zxid > last.zxid)
        assert epoch_start.zxid % 2**32 == 0 and len(computable) >= 3

        for position in [*computable, *reversed(computable)]:
            assert error_of(server.port, POSITION, position) == (TOO_OLD, stat.mzxid), position
        both = [b"old password", b"new password"]
        for position in (issued, epoch_start):
            assert values(Consumer(server.port, "/db", POSITION, position), stat.mzxid) == both
        assert values(Consumer(server.port, "/db", POSITION, computable[1], credentials=b"super:pw"), stat.mzxid) == both
    finally:
        ensemble.remove()


def test_the_first_position_of_a_restored_history_counts_as_a_bare_zxid(make_server, tmp_path):
    """The public cluster id is a reversible hash of that position's chain, as after an import."""
    source = wait_until_ready(make_server(with_admin_port(SETTINGS)).start())
    with connected(source.hosts) as client:
        client.create("/kept")
    run("backup", tmp_path / "backup", "--server", source.hosts, "--auth", "digest:super:pw")
    server = make_server(SETTINGS)
    run("restore", tmp_path / "backup", "--data-dir", server.data_dir)
    (snapshot,) = server.data_dir.glob("snap*")
    first = Position(*struct.unpack_from("<8xq8xqq", snapshot.read_bytes()))

    issued = Consumer(server.start().port, "/", NOW).reach().position
    stat = replace_a_password(server)
    assert error_of(server.port, POSITION, first) == (TOO_OLD, stat.mzxid)
    assert values(Consumer(server.port, "/", POSITION, issued), stat.mzxid) == [b"old password", b"new password"]
