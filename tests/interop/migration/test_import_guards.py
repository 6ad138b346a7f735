"""What `falconer import` refuses, accepts and advises. The files are ZooKeeper's, from tests/golden/files."""

import shutil
import struct
import zlib

import pytest
import servers
import wire
from copies import falconer
from sessions import end, kazoo_client

pytestmark = pytest.mark.falconer_only("tests Falconer's commands")

GOLDEN = servers.ROOT / "tests" / "golden" / "files"
LOG_HEADER_BYTES = 16


def member(home, name, server_id):
    """Returns the directory of an ensemble's server whose /zookeeper/config is empty."""
    directory = home / name
    shutil.copytree(GOLDEN / "log", directory / "version-2")
    (directory / "version-2" / "currentEpoch").write_text("1")
    (directory / "myid").write_text(f"{server_id}\n")
    return directory


def zoo_cfg(home, voters, observers=0):
    roles = ["participant"] * voters + ["observer"] * observers
    lines = [f"server.{number}=127.0.0.1:{2880 + number}:{3880 + number}:{role}" for number, role in enumerate(roles, 1)]
    (home / "new").mkdir()
    (home / "new" / "myid").write_text("1\n")
    (home / "zoo.cfg").write_text("\n".join([f"dataDir={home / 'new'}", "clientPort=2181", *lines]))
    return home / "zoo.cfg"


def refusal(*arguments):
    return falconer("import", *arguments, code=1).stderr.decode()


def children(server, path):
    client = kazoo_client(server.start())
    names = set(client.get_children(path))
    end(client)
    return names


def test_the_configuration_tells_the_number_of_voters(tmp_path):
    config, first = zoo_cfg(tmp_path, voters=3, observers=1), member(tmp_path, "first", 1)
    without_log = member(tmp_path, "without-log", 2)
    (without_log / "version-2" / "log.1").unlink()
    for others in [], [first], [member(tmp_path, "copy", 1)], [member(tmp_path, "observer", 4)], [without_log]:
        assert "only 1 of 3 voters" in refusal(config, "--from", first, *others)
    falconer("import", config, "--from", first, member(tmp_path, "third", 3))


def test_a_member_that_never_had_a_leader_is_a_minority(tmp_path):
    first = member(tmp_path, "first", 1)
    (first / "version-2" / "currentEpoch").write_text("0")
    assert "only 1 of 3 voters" in refusal(zoo_cfg(tmp_path, voters=3), "--from", first)


def test_stating_the_voters_waives_no_other_doubt(tmp_path):
    config, first = zoo_cfg(tmp_path, voters=3), member(tmp_path, "first", 1)
    assert "only 1 of 5 voters" in refusal(config, "--from", first, "--voters", 5)
    with (first / "version-2" / "log.1").open():
        text = refusal(config, "--from", first, "--voters", 1)
    assert "open: any further writes" in text and "read the files of only" not in text, text
    falconer("import", config, "--from", first, "--voters", 1)


def test_an_ensemble_of_unknown_size_is_refused(tmp_path):
    assert "--voters" in refusal("--from", member(tmp_path, "first", 1), "--data-dir", tmp_path / "new")


def test_a_server_that_was_never_in_an_ensemble_is_imported_into_one(tmp_path):
    falconer("import", zoo_cfg(tmp_path, voters=3), "--from", GOLDEN / "log")


def test_a_forgotten_log_directory_is_named(tmp_path):
    shutil.copy(GOLDEN / "log" / "snapshot.0", tmp_path)
    text = refusal("--from", tmp_path, "--data-dir", tmp_path / "new")
    assert f"--from {tmp_path},LOGDIR" in text and "start the server" not in text, text


@pytest.mark.parametrize(("source", "name"), [("fuzzy/snapshot.1cb", "snapshot.1cb"), ("no-digest/snapshot.6b", "snapshot.5")])
def test_a_snapshot_with_later_writes_needs_no_log(make_server, tmp_path, source, name):
    shutil.copy(GOLDEN / source, tmp_path / name)
    imported, restored = make_server({}), make_server({})
    assert "was written while the tree changed" in refusal("--from", tmp_path, "--data-dir", imported.data_dir)
    falconer("import", "--from", tmp_path, "--data-dir", imported.data_dir, "--accept-doubts")
    falconer("restore", tmp_path / name, restored.write_config({}))
    assert children(imported, "/") == children(restored, "/") > {"zookeeper"}


def entries(log):
    at = LOG_HEADER_BYTES
    while at + 12 <= len(log) and (length := struct.unpack_from(">i", log, at + 8)[0]):
        yield log[at + 12 : at + 12 + length]
        at += 13 + length


def rewrite_log(directory, change):
    log = (GOLDEN / "log" / "log.1").read_bytes()
    framed = [struct.pack(">qi", zlib.adler32(entry), len(entry)) + entry + b"B" for entry in change(list(entries(log)))]
    shutil.copy(GOLDEN / "log" / "snapshot.0", directory)
    (directory / "log.1").write_bytes(log[:LOG_HEADER_BYTES] + b"".join(framed))


def test_repeated_transactions_count_once(make_server, tmp_path):
    rewrite_log(tmp_path, lambda logged: logged[:20] + logged[10:] + logged[-1:])
    server = make_server({})
    assert b"matches ZooKeeper's digest" in falconer("import", "--from", tmp_path, "--data-dir", server.data_dir).stdout
    assert "ä-漢" in children(server, "/all")


def test_another_transaction_with_the_same_zxid_is_a_doubt(tmp_path):
    def with_another_cxid(entry):
        return entry[:8] + struct.pack(">i", 99) + entry[12:]

    rewrite_log(tmp_path, lambda logged: [*logged[:3], with_another_cxid(logged[2]), *logged[3:]])
    assert "zxid 0x3 is out of order" in refusal("--from", tmp_path, "--data-dir", tmp_path / "new")
    falconer("import", "--from", tmp_path, "--data-dir", tmp_path / "new", "--accept-doubts")


def test_ttl_nodes_of_zookeeper_353_are_not_dropped_silently(tmp_path):
    owner, old_owner = (struct.pack(">Q", mark << 56 | 3_600_000) for mark in (0xFF, 0x80))
    snapshot = (GOLDEN / "no-digest" / "snapshot.6b").read_bytes()
    end_of_nodes = b"\0\0\0\1/"
    contents = snapshot[: snapshot.index(end_of_nodes, snapshot.index(owner)) + len(end_of_nodes)].replace(owner, old_owner)
    (tmp_path / "snapshot.6b").write_bytes(contents + struct.pack(">q", zlib.adler32(contents)) + end_of_nodes)
    assert "emulate353TTLNodes" in refusal("--from", tmp_path, "--data-dir", tmp_path / "new")


def test_session_ids_that_look_like_ttls(make_server, tmp_path):
    """Server 255 has such ids during the first hours after its machine has booted."""
    closed, still_open = 0xFF00_0012_3456_0000, 0xFF00_0012_3456_0001

    def create(path, is_ephemeral, parent_cversion):
        return wire.string(path) + wire.buffer(b"") + wire.acl_list(wire.OPEN) + wire.boolean(is_ephemeral) + wire.i32(parent_cversion)

    transactions = [
        (closed, wire.CREATE_SESSION, wire.i32(30_000)),
        (still_open, wire.CREATE_SESSION, wire.i32(30_000)),
        (closed, wire.CREATE, create("/kept", False, 1)),
        (closed, wire.CREATE, create("/of-closed", True, 2)),
        (still_open, wire.CREATE, create("/of-open", True, 3)),
        (closed, wire.CLOSE_SESSION, b""),
    ]
    logged = [struct.pack(">Qiqqi", session, 0, zxid, 1, kind) + record for zxid, (session, kind, record) in enumerate(transactions, 1)]
    rewrite_log(tmp_path, lambda _: logged)
    server = make_server({})
    arguments = ("--from", tmp_path, "--data-dir", server.data_dir)
    assert "myid 255 have ids that look like TTLs: 1 sessions and their 1 ephemeral nodes" in refusal(*arguments)
    falconer("import", *arguments, "--accept-doubts")
    assert children(server, "/") == {"kept", "zookeeper"}
