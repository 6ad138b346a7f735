"""`record` and `import` keep all traffic that they can, say what they cannot, and never endanger the clients."""

import contextlib
import gzip
import json
import os
import random
import signal
import subprocess
from pathlib import Path

import pytest
import servers
import wire
from loadgen_runs import loadgen, report
from namespaces import unshare
from recordings import LOADGEN, recording
from trace_files import FAST, lines, port_of

pytestmark = pytest.mark.falconer_only("the load generator is under test")
FILTERED_LIST, CHECK_NOT_EXISTS, CREATE_IF_NOT_EXISTS, REMOVE_RECURSIVE = range(500, 504)
CHECK_STAT, TRY_REMOVE, LIST_WITH_DATA, LIST_RECURSIVE = range(504, 508)
# Every field is -1.
ANY_STAT = b"\xff" * 68


def ops_of(trace):
    return [op for record in lines(trace) if "ops" in record for op in record["ops"]]


def send_keeper_requests(session, base, rng, count):
    """Sends random requests of every kind on few paths."""

    def path():
        return "/".join([base, *rng.choices("ab", k=rng.randint(1, 3))])

    def write():
        return rng.choice([
            *[(CREATE_IF_NOT_EXISTS, wire.create_record(path(), b"x"))] * 4,
            (wire.CREATE, wire.create_record(path())),
            (wire.SET_DATA, wire.set_data_record(path(), b"xy")),
            (CHECK_NOT_EXISTS, wire.path_version(path())),
            (CHECK_STAT, wire.path_version(path(), rng.choice([-1, 0])) + ANY_STAT),
            (TRY_REMOVE, wire.path_version(path())),
            (REMOVE_RECURSIVE, wire.path_version(path(), rng.choice([1, 100]))),
        ])  # fmt: skip

    def read():
        watched = wire.path_watch(path(), rng.random() < 0.5)
        return rng.choice([
            (wire.EXISTS, watched),
            (wire.GET_DATA, watched),
            (FILTERED_LIST, watched + bytes([rng.randrange(3)])),
            (LIST_WITH_DATA, watched + bytes([0, 1, 1])),
            (LIST_RECURSIVE, wire.path_version(path(), 100)),
        ])  # fmt: skip

    def other():
        return rng.choice([
            (wire.ADD_WATCH, wire.path_version(path(), rng.randrange(2))),
            (wire.REMOVE_WATCHES, wire.path_version(path(), rng.choice([4, 5]))),
            (wire.GET_ALL_CHILDREN_NUMBER, wire.string(path())),
            (wire.GET_EPHEMERALS, wire.string(base)),
            (wire.WHO_AM_I, b""),
        ])  # fmt: skip

    for _ in range(count):
        multis = [(wire.MULTI, wire.multi_record(write(), write())), (wire.MULTI_READ, wire.multi_record(read(), read()))]
        session.call(*rng.choice([write(), write(), write(), read(), other(), *multis]))


@pytest.mark.slow
def test_keepers_operations_replay_as_extensions_and_as_standard_requests(server, make_server, base, tmp_path):
    trace = tmp_path / "trace"
    with recording(server.hosts, trace) as (address, _):
        session = wire.open_session(port_of(address))
        session.get_data("/keeper/feature_flags")
        session.children(base)
        send_keeper_requests(session, base, random.Random(1), 1000)
    header, *_ = lines(trace)
    assert (header["requests"] - header["inferred"], header["left_out"]) == (1002, 0) and header["inferred"] < 50
    replay = report(server, "replay", trace, *FAST)["replay"]
    assert (replay["different"], replay["substituted"]) == (0, 0) and replay["events_expected"] > 50
    zookeeper = make_server(apache=True).start()
    replay = report(zookeeper, "replay", trace, *FAST)["replay"]
    assert replay["different"] == 0 and replay["substituted"] > 500


def test_a_connection_with_wide_xids_and_tracing_is_recorded(server, base, tmp_path):
    with recording(server.hosts, tmp_path / "trace") as (address, _):
        session = wire.Connection(port_of(address))
        session.send_raw(wire.i32(45) + wire.i32(12) + bytes([1, 0]) + session.handshake_record()[4:])
        session.read_handshake()
        session.send_raw(wire.buffer(wire.i64(1 << 40) + wire.i32(wire.CREATE) + wire.create_record(f"{base}/a", b"xyz")) + b"\0")
        assert session.receive_frame().startswith(wire.i64(1 << 40))
    assert ops_of(tmp_path / "trace") == [{"do": "create", "path": f"{base}/a", "size": 3}]


def test_what_cannot_be_recorded_is_counted_and_harms_no_client(server, base, tmp_path):
    with recording(server.hosts, tmp_path / "trace") as (address, recorder):
        wire.Connection(port_of(address)).send_raw(b"\x16\x03\x01\x00\x05hello")
        assert "forwarded but not recorded: it uses TLS" in recorder.stderr.readline()
        session = wire.open_session(port_of(address))
        deep = base + "/a" * 60_000
        session.multi((wire.CREATE, wire.create_record(deep)), (wire.CREATE, wire.create_record(f"{base}/b")))
        session.multi((wire.CHECK, wire.path_version(base, 9)), (wire.CREATE, wire.create_record(deep, flags=wire.SEQUENTIAL)))
        assert session.exists(deep) is None
        assert session.exists(base + "/a" * 1900) is None
    header, *_ = lines(tmp_path / "trace")
    assert (header["requests"], header["left_out"], header["connections_left_out"]) == (1, 5, 1)


@pytest.mark.parametrize(("victim", "number"), [("proxy", signal.SIGHUP), ("proxy", signal.SIGKILL), ("recorder", signal.SIGKILL)])
def test_the_trace_stays_usable_after_a_signal(server, base, tmp_path, victim, number):
    trace = tmp_path / "trace"
    command = [LOADGEN, "record", "--listen", "127.0.0.1:0", "--server", server.hosts, "--output", trace]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as proxy:
        try:
            session = wire.open_session(port_of(proxy.stderr.readline().split("recording on ")[1].split(";")[0]))
            session.create(f"{base}/a")
            wire.eventually(trace.exists)
            recorder = int(Path(f"/proc/{proxy.pid}/task/{proxy.pid}/children").read_text())
            os.kill(proxy.pid if victim == "proxy" else recorder, number)
            if victim == "recorder":
                assert "only forwarding" in proxy.stderr.readline()
            if (victim, number) != ("proxy", signal.SIGKILL):
                session.create(f"{base}/b")
                proxy.terminate()
                assert proxy.wait(60) == (2 if victim == "recorder" else 0)
            wire.eventually(lambda: lines(trace)[0]["unfinished"] == (victim == "recorder"))
        finally:
            proxy.kill()
    assert report(server, "replay", trace, *FAST)["replay"]["compared"] == (2 if number == signal.SIGHUP else 1)


@pytest.mark.needs("namespaces")
@pytest.mark.parametrize("moment", ["before the first save", "between saves", "before the last save"])
def test_a_full_disk_ends_only_the_recording(server, base, tmp_path, moment):
    on_small_disk = [*unshare("--mount"), "sh", "-c", 'mount -t tmpfs -o size=256k tmpfs "$0" && exec "$@"', tmp_path]
    command = [*on_small_disk, LOADGEN, "record", "--listen", "127.0.0.1:0", "--server", server.hosts, "--output", tmp_path / "trace"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as proxy, contextlib.ExitStack() as cleanup:
        cleanup.callback(proxy.kill)
        session = wire.open_session(port_of(proxy.stderr.readline().split("recording on ")[1].split(";")[0]))
        # The descriptor keeps the file system after the namespace has ended.
        descriptor = os.open(f"/proc/{proxy.pid}/root{tmp_path}", os.O_DIRECTORY)
        cleanup.callback(os.close, descriptor)
        disk = Path(f"/proc/self/fd/{descriptor}")
        has_saved = moment != "before the first save"
        if has_saved:
            session.create(f"{base}/a")
            wire.eventually((disk / "trace").exists)
        with pytest.raises(OSError, match="No space left"):
            (disk / "filler").write_bytes(bytes(1 << 20))
        if moment != "before the last save":
            session.create(f"{base}/b")
            assert "No space left" in proxy.stderr.readline()
            assert "only forwarding" in proxy.stderr.readline()
        session.create(f"{base}/c")
        assert wire.open_session(session.sock.getpeername()[1]).exists(f"{base}/c")
        proxy.terminate()
        assert proxy.wait(60) == 2
        assert sorted(os.listdir(disk)) == (["filler", "trace"] if has_saved else ["filler"])
        assert ("keeps what it had saved" if has_saved else "had saved nothing") in proxy.stderr.read()
        if has_saved:
            (tmp_path / "trace").write_bytes((disk / "trace").read_bytes())
            text = loadgen("replay", tmp_path / "trace", *FAST, "--server", server.hosts)
            assert "0 of 1 results differ" in text and "INCOMPLETE" in text


def test_a_client_does_not_learn_the_servers_addresses(tmp_path):
    ensemble = servers.Ensemble(3, servers.QUICK)
    ensemble.list_client_ports()
    try:
        direct = wire.open_session(ensemble.start().servers[0].port).get_data("/zookeeper/config")[0]
        with recording(ensemble.hosts, tmp_path / "trace") as (address, _):
            session = wire.open_session(port_of(address))
            session.create("/copy-of-a-config", direct)
            assert session.get_data("/copy-of-a-config")[0] == direct
            proxied = session.get_data("/zookeeper/config", watch=True)[0]
    finally:
        ensemble.remove()
    assert b";" in direct and proxied.split() == [line.split(b";")[0] for line in direct.split()]


def test_an_anonymised_trace_keeps_no_number(server, base, tmp_path):
    with recording(server.hosts, tmp_path / "trace", "--anonymise") as (address, _):
        session = wire.open_session(port_of(address))
        session.create(f"{base}/customer-0012345678")
        session.get_data(session.create(f"{base}/0012345678", flags=wire.SEQUENTIAL))
    assert not any(digits in op["path"] for op in ops_of(tmp_path / "trace") for digits in ("12345678", "00000000"))
    assert report(server, "replay", tmp_path / "trace", *FAST)["replay"]["different"] == 0


def log_rows(xid, op_num, path, sequential=0, **response):
    row = dict.fromkeys(["has_watch", "is_ephemeral", "requests_size", "request_idx", "zxid"], 0)
    row |= dict.fromkeys(["stat_version", "stat_dataLength", "stat_numChildren"], 0)
    row |= {"session_id": 7, "xid": xid, "op_num": op_num, "path": path, "is_sequential": sequential}
    row |= {"event_time": f"2026-10-25 10:00:0{xid}.000100"}
    row |= {"data": "", "version": None, "error": None, "path_created": "", "children": []}
    return [row | {"type": "Request"}, row | {"type": "Response", "zxid": xid, "error": "ZOK", **response}]


def test_an_export_may_have_a_root_and_extensions_and_be_compressed(server, tmp_path):
    rows = log_rows(1, "Create", "/site/ddl/query-", sequential=1, path_created="/ddl/query-0000000000")
    rows += log_rows(2, "CheckNotExists", "/site/ddl/lock")
    rows += log_rows(3, "RemoveRecursive", "/site/ddl")
    export = "".join(json.dumps(row) + "\n" for row in rows).encode()
    for number, content in enumerate([export, gzip.compress(export), b"\n" + export + b"\r\n\n"]):
        (tmp_path / "export").write_bytes(content)
        trace = tmp_path / f"{number}.trace"
        assert "starting nodes 3, inferred 0, substituted 0, left out 0" in loadgen("import", tmp_path / "export", "--output", trace)
        assert [op["path"].removeprefix("/site/ddl") for op in ops_of(trace)] == ["/query-0000000000", "/lock", "/query-0000000000", ""]
    assert report(server, "replay", trace, *FAST)["replay"]["different"] == 0
