"""A backup claims only what it has, and a restore leaves no open parent, reused sequence number or split ensemble behind."""

import json
import os
import re
import signal
import time

import pytest
import servers
import wire
from copies import Follower, describe, falconer, now, read, responds, start, with_admin_port, write

pytestmark = pytest.mark.falconer_only("these are Falconer's own commands")
PROTECTED = [(31, "ip", "127.0.0.1"), (1, "world", "anyone")]
SEQUENTIAL = 2


@pytest.fixture
def queue(make_server, tmp_path):
    """Returns a server, a session, and a backup of a protected /app/queue with three items."""
    server = start(with_admin_port(make_server))
    session = wire.open_session(server.port)
    session.create("/app", b"top", acl=PROTECTED)
    session.create("/app/queue", b"queue", acl=PROTECTED)
    for _ in range(3):
        session.ok(wire.CREATE, wire.create_record("/app/queue/item-", b"", PROTECTED, SEQUENTIAL))
    falconer("backup", tmp_path / "backup", "--server", server.hosts)
    return server, session, tmp_path / "backup"


def next_item(session, parent="/app/queue"):
    return session.ok(wire.CREATE, wire.create_record(f"{parent}/item-", b"", wire.OPEN, SEQUENTIAL)).string()[-10:]


@pytest.mark.parametrize("chroot", ["", "/app", "/app/queue", "/app/queue/item-0000000001"])
def test_missing_ancestors_come_from_the_backup(queue, chroot):
    server, session, backup = queue
    expected = {path: node for path, node in describe(session, "/app").items() if not path.endswith(("0", "2"))}
    falconer("deleteall", "/app", "--server", server.hosts)
    path = "/app/queue/item-0000000001".removeprefix(chroot) or "/"
    restore = ("restore", backup, "--path", path, "--server", server.hosts + chroot)
    changes = [json.loads(line)["change"] for line in falconer(*restore, "--dry-run", "--json").stdout.splitlines()]
    assert changes == ["create"] * 3 + ["advance_counter"] and not session.exists("/app")
    falconer(*restore, "--yes")
    assert describe(session, "/app") == expected
    assert b"already matches" in falconer(*restore, "--yes").stdout
    assert next_item(session) == "0000000003"


def test_an_existing_parent_does_not_issue_a_restored_name_again(queue):
    server, session, backup = queue
    falconer("deleteall", "/app/queue", "--server", server.hosts)
    session.create("/app/queue", b"newer")
    falconer("restore", backup, "--path", "/app/queue/item-0000000001", "--yes", "--server", server.hosts)
    assert (session.get_data("/app/queue")[0], next_item(session)) == (b"newer", "0000000003")


def test_a_new_parent_does_not_issue_the_name_of_a_copy_again(queue):
    server, session, _ = queue
    item = "/app/queue/item-0000000001"
    dump = falconer("dump", item, "--server", server.hosts).stdout
    falconer("cp", item, "/cp/item-0000000001", "--server", server.hosts)
    falconer("load", "/load/item-0000000001", "--server", server.hosts, stdin=dump)
    assert [next_item(session, parent) for parent in ("/cp", "/load")] == ["0000000002"] * 2


@pytest.mark.time_limit(120)
def test_a_server_without_a_quorum_does_not_extend_the_backup(tmp_path):
    ensemble, backup = servers.Ensemble(3, {**servers.QUICK, "tickTime": 2000}), tmp_path / "backup"
    try:
        for server in ensemble.servers:
            server.settings = {**server.settings, "admin.serverPort": servers.free_port()}
        leader = ensemble.start().leader()
        source, other = (server for server in ensemble.servers if server is not leader)
        wire.eventually(lambda: responds(f"http://127.0.0.1:{source.settings['admin.serverPort']}/readyz"))
        with Follower(backup, "--server", source.hosts) as follower:
            write(leader, "/app", b"old")
            follower.wait_until_current()
            idle = [re.search(r"Zxid: (\w+)", servers.four_letters(leader.port, b"srvr"))[1]]
            confirmed = now()
            follower.wait_until_current()
            assert re.findall(r"Zxid: (\w+)", servers.four_letters(leader.port, b"srvr")) == idle, "polls must not write"
            # The next poll must come before the source gives up on its leader.
            follower.wait_until_current()
            time.sleep(0.7)
            # The source cannot tell this from a partition in which the other two continue.
            for server in (leader, other):
                server.child.send_signal(signal.SIGSTOP)
            time.sleep(0.05)
            cut_off = now()
            time.sleep(2.5)
            assert follower.metric("lag_seconds") > 2.5
        falconer("restore", backup, "--at", confirmed, "--data-dir", tmp_path / "confirmed")
        assert b"ends at" in falconer("restore", backup, "--at", cut_off, "--data-dir", tmp_path / "stale", code=1).stderr
    finally:
        ensemble.remove()


@pytest.mark.time_limit(120)
def test_members_are_restored_only_to_a_point_that_each_can_repeat(make_server, tmp_path):
    server, ensemble, backup = start(with_admin_port(make_server)), servers.Ensemble(3, servers.QUICK), tmp_path / "backup"
    try:
        configs = [member.write_config(member.settings) for member in ensemble.servers]
        with Follower(backup, "--server", server.hosts) as follower:
            follower.wait_until_following()
            write(server, "/app", b"kept")
            time.sleep(3)
            follower.wait_until_current()
            assert b"still growing" in falconer("restore", backup, configs[0], "--every-server", code=2).stderr
            falconer("restore", backup, "--at", "2s", "--data-dir", tmp_path / "standalone")
            refused = falconer("restore", backup, configs[0], "--every-server", "--at", "2s", code=2)
            at = re.search(r"use --at (\w+) on every", refused.stderr.decode())[1]
            for config in configs:
                write(server, "/app", b"later")
                falconer("restore", backup, config, "--every-server", "--at", at)
        assert read(ensemble.start().leader(), "/app") == b"kept"
    finally:
        ensemble.remove()


@pytest.mark.time_limit(120)
@pytest.mark.parametrize("is_corrupt", [False, True])
def test_a_smaller_keep_frees_space_before_the_first_write(make_server, tmp_path, is_corrupt):
    server, backup = start(with_admin_port(make_server)), tmp_path / "backup"
    with Follower(backup, "--server", server.hosts, "--every", "1s") as follower:
        follower.wait_until_following()
        wire.eventually(lambda: write(server, "/app", b"saved") and len(list(backup.glob("*.base"))) >= 3, 30, 0.2)
        follower.stop()
    bases = sorted(backup.glob("*.base"))
    if is_corrupt:
        os.truncate(bases[-1], bases[-1].stat().st_size - 1)
    for base in bases:
        os.utime(base, (time.time() - 7200,) * 2)
    # Every write of the coverage fails as on a full disk.
    (backup / "coverage.json.new").symlink_to("/dev/full")
    falconer("backup", "--follow", backup, "--server", server.hosts, "--keep", "1h", code=1)
    assert sorted(backup.glob("*.base")) == bases[-2 if is_corrupt else -1 :]
    falconer("restore", backup, "--path", "/app", "--yes", "--server", server.hosts)


@pytest.mark.parametrize("chroot, path", [("", "/app/queue"), ("/app/queue", "/")])
def test_a_restore_needs_no_permission_on_existing_ancestors(queue, chroot, path):
    server, session, backup = queue
    session.set_data("/app/queue", b"changed")
    session.ok(wire.SET_ACL, wire.set_acl_record("/app", [(31, "digest", "other:hash")]))
    falconer("restore", backup, "--path", path, "--server", server.hosts + chroot, "--yes")
    assert session.get_data("/app/queue")[0] == b"queue"


def test_the_start_of_a_backup_has_no_later_write(make_server, tmp_path):
    server = start(with_admin_port(make_server))
    session = wire.open_session(server.port)
    session.create("/busy")
    stat = session.set_data("/busy", b"")
    times = {stat.mzxid: stat.mtime}
    with Follower(tmp_path / "backup", "--server", server.hosts) as follower:
        while "following from" not in follower.log():
            stat = session.set_data("/busy", b"")
            times[stat.mzxid] = stat.mtime
        follower.stop()
    [base] = (tmp_path / "backup").glob("*.base")
    claimed_ms = json.loads((tmp_path / "backup/coverage.json").read_text())["ranges"][0]["first"]["time_ms"]
    assert max(ms for zxid, ms in times.items() if zxid <= int(base.stem, 16)) <= claimed_ms


def test_a_quorum_confirms_a_backup_where_clients_must_authenticate(tmp_path, request):
    ensemble = servers.Ensemble(2, {**servers.QUICK, "enforce.auth.enabled": "true", "enforce.auth.schemes": "digest"})
    request.addfinalizer(ensemble.remove)
    server, port = ensemble.servers[0], servers.free_port()
    server.settings["admin.serverPort"] = port
    ensemble.start()
    wire.eventually(lambda: responds(f"http://127.0.0.1:{port}/readyz"))
    with Follower(tmp_path / "backup", "--http", f"http://127.0.0.1:{port}", "--token-file", server.data_dir / "token") as follower:
        follower.wait_until_current()
    falconer("backup", tmp_path / "single", "--http", f"http://127.0.0.1:{port}", "--token-file", server.data_dir / "token")
