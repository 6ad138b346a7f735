"""A replay sends what the clients sent when they sent it, and reports every kind of wrong server."""

import json
import time

import pytest
import servers
import wire
from faulty_proxy import faulty
from loadgen_runs import SHORT, loadgen, report
from recordings import LOADGEN, recording
from trace_files import FAST, lines, port_of, write_trace

pytestmark = pytest.mark.falconer_only("the load generator is under test")
UPDATES = 20


def made_trace(path, requests, lanes=1, **header):
    header = {"format": "falconer-trace", "version": 2, "has_waits": True, "lanes": lanes, "nodes": 2, "requests": len(requests), **header}
    return write_trace(path, [header | {"duration_us": requests[-1]["us"]}, ["/", 0], ["/a", 0], *requests])


def request(us, kind, lane=0, after=(), **fields):
    return {"us": us, "lane": lane, "took_us": 100, "after": after, "ops": [{"do": kind, "path": "/a", **fields}]}


@pytest.fixture
def trace(server, client, base, tmp_path):
    """One client reads and updates a node, and another watches it."""
    client.create(f"{base}/counter", b"value")
    with recording(server.hosts, tmp_path / "trace") as (address, _):
        writer, watcher = wire.open_session(port_of(address)), wire.open_session(port_of(address))
        for _ in range(UPDATES):
            watcher.exists(f"{base}/counter", watch=True)
            writer.set_data(f"{base}/counter", b"value", writer.get_data(f"{base}/counter")[1].version)
    return tmp_path / "trace"


def test_a_replay_has_as_many_requests_in_flight_as_the_client_had(server, base, tmp_path):
    def most_in_flight(trace):
        return max(record.get("in_flight", 0) for record in lines(trace) if "ops" in record)

    def replayed(trace, *flags):
        again = tmp_path / "again"
        again.unlink(missing_ok=True)
        with recording(server.hosts, again) as (address, _):
            text = loadgen("replay", trace, *flags, "-w", 0, "--keep", "--server", address)
        loadgen("clean", "--server", server.hosts)
        sets = [record for record in lines(again) if "ops" in record and [op["do"] for op in record["ops"]] == ["set"]]
        return max(record.get("in_flight", 0) for record in sets), text

    with recording(server.hosts, tmp_path / "trace") as (address, _):
        session = wire.open_session(port_of(address))
        frame = wire.buffer(wire.i32(7) + wire.i32(wire.SET_DATA) + wire.set_data_record(base, b""))
        for _ in range(10):
            session.send_raw(frame * 3)
            assert [session.receive_reply().err for _ in range(3)] == [0, 0, 0]
    assert most_in_flight(tmp_path / "trace") == 2
    for speed in ("max", "client", 1000):
        assert replayed(tmp_path / "trace", "--speed", speed)[0] in (1, 2)
    assert replayed(tmp_path / "trace", "--speed", "max", "--pipeline")[0] == 29

    old = made_trace(tmp_path / "old", [request(0, "set")] * 10, version=1, has_waits=False)
    in_flight, text = replayed(old, "--speed", "max")
    assert in_flight == 0 and "every client is assumed to block" in text and "connections left out unknown" in text
    assert "needs response times" in loadgen("replay", old, "--speed", "client", "--server", server.hosts, status=2)


def test_a_correct_server_delivers_every_event_and_the_recorded_latency_is_shown(server, trace, tmp_path):
    files = ["--html", tmp_path / "html", "--md", tmp_path / "md"]
    text = loadgen("replay", trace, *FAST, "--server", server.hosts, *files)
    assert "  recorded     p50" in text
    for page in (text, (tmp_path / "html").read_text(), (tmp_path / "md").read_text()):
        assert f"0 of {UPDATES} events are lost" in page and "left out 0, connections left out 0" in page


def other_data(opcode, frame):
    return [frame[:20] + bytes([frame[20] ^ 1]) + frame[21:] if opcode == wire.GET_DATA and frame[12:16] == bytes(4) else frame]


def refusals(opcode, frame):
    return [frame[:12] + wire.i32(wire.NO_AUTH) if opcode == wire.SET_DATA else frame]


def lost_events(opcode, frame):
    return [frame] * (opcode is not None)


def repeated_events(opcode, frame):
    yield frame
    if opcode is None:
        # The last duplicate then arrives after the last response, while the sessions close.
        time.sleep(0.02)
        yield frame


@pytest.mark.parametrize(
    ("fault", "kind", "example"),
    [
        (other_data, "recording", "other data than was written"),
        (refusals, "recording", "NoAuth, recorded OK"),
        (lost_events, "lost-event", "no NodeDataChanged event for"),
        (repeated_events, "duplicate-event", "unexpected NodeDataChanged event for"),
    ],
)
def test_a_wrong_server_is_reported_first_and_gets_no_ratio(server, trace, tmp_path, fault, kind, example):
    html = tmp_path / "html"
    with faulty(server.port, fault) as address:
        text = loadgen("replay", trace, *FAST, "--server", address, "--html", html, status=1)
        assert "WRONG" in text.splitlines()[1] and example in text and f"{kind}: {UPDATES}" in text
        assert f"<h1>{UPDATES} responses or events were wrong" in html.read_text()
        compare = ["compare", f"good={server.hosts}", f"bad={address}", "--workload", trace, *FAST, "--rounds", 2]
        text = loadgen(*compare, "--html", html, status=1)
        assert text.startswith("bad returned wrong results") and "| errors" in text and " times" not in text and "x (" not in text
        assert "<h1>bad returned wrong results" in html.read_text() and example in html.read_text()


def test_each_kind_of_fault_has_one_example(server, trace):
    def both(opcode, frame):
        return other_data(opcode, frame) * (opcode is not None)

    with faulty(server.port, both) as address:
        text = loadgen("replay", trace, *FAST, "--server", address, status=1)
    assert (text.count("other data than was written"), text.count("no NodeDataChanged event")) == (1, 1)


def test_a_stall_of_the_server_is_reported_and_a_pause_of_the_application_is_not(server, tmp_path):
    def stall(opcode, frame):
        time.sleep(0.5 * (opcode == wire.SET_DATA))
        return [frame]

    trace = made_trace(tmp_path / "trace", [request(0, "get"), request(2_000_000, "set")])
    with faulty(server.port, stall) as address:
        run = json.loads(loadgen("replay", trace, "--speed", "client", "-w", 0, "--server", address, "--json"))
    assert run["seconds"] > 2.4 and run["longest_stall_ms"] >= 500
    assert run["longest_stall_ms"] / 1000 < run["seconds"] - 1.9


def test_a_search_rates_the_end_of_a_trace_too(server, tmp_path):
    def slow_writes(opcode, frame):
        time.sleep(0.1 * (opcode == wire.SET_DATA))
        return [frame]

    trace = made_trace(tmp_path / "trace", [request(1000 * ms, "get") for ms in range(20)] + [request(20_000, "set")])
    with faulty(server.port, slow_writes) as address:
        search = ["replay", trace, "--find-max", "max<90ms", "-w", 0, "--server", address]
        assert "no rate met the conditions" in loadgen(*search, status=2)
        text = loadgen(*search, "-d", "1ms", status=2)
    assert "--duration has no effect" in text and "no rate" not in text


def test_the_sessions_of_one_copy_are_spread_over_the_servers(tmp_path):
    """Each of 90 sessions reads what the one before has written, and then writes."""
    requests = []
    for lane in range(90):
        after = [[lane - 1, 2]] if lane else []
        requests += [request(0, "get", lane, after, version=lane), request(0, "set", lane, version=lane + 1)]
    ensemble = servers.Ensemble(3, servers.QUICK | {"maxClientCnxns": 60})
    try:
        trace = made_trace(tmp_path / "trace", requests, lanes=90)
        run = json.loads(loadgen("replay", trace, *FAST, "--server", ensemble.start().hosts, "--json"))
    finally:
        ensemble.remove()
    assert [latency["ops"] for latency in run["servers"].values()] == [60, 60, 60]
    assert (run["replay"]["different"], run["replay"]["syncs"]) == (0, 89)


def test_a_login_script_may_print_without_a_line_end(server):
    assert report(server, "read", *SHORT, "--generators", "a", "--launch", f"printf welcome; {LOADGEN}")["ops"] > 0
