"""`record`, `import`, `replay` and described workloads on small inputs. test_loadgen_evaluation.py has real applications."""

import gzip
import json
import re
import textwrap
from concurrent.futures import ThreadPoolExecutor

import pytest
import servers
import wire
from loadgen_runs import loadgen, report
from recordings import TRACES, recording
from trace_files import FAST, lines, port_of, race, write_trace

pytestmark = pytest.mark.falconer_only("the load generator is under test")


def test_a_recording_that_starts_midway_and_misses_a_client_replays_without_differences(server, client, base, tmp_path):
    client.create(f"{base}/customer", b"secret value")
    for _ in range(3):
        client.set_data(f"{base}/customer", b"secret value")
        client.delete(client.create(f"{base}/job-", flags=wire.SEQUENTIAL))
    old_job = client.create(f"{base}/job-", flags=wire.SEQUENTIAL)
    trace = tmp_path / "app.trace"
    with recording(server.hosts, trace, "--anonymise") as (address, _):
        assert servers.four_letters(port_of(address), b"ruok") == "imok"
        first, second = wire.open_session(port_of(address)), wire.open_session(port_of(address))
        first.auth("digest", b"alice:secret password")
        second.get_data(f"{base}/customer", watch=True)
        first.set_data(f"{base}/customer", b"secret value 2", version=3)
        assert first.code(wire.SET_DATA, wire.set_data_record(f"{base}/customer", b"", 3)) == wire.BAD_VERSION
        second.children(base)
        jobs = [first.create(f"{base}/job-", b"x" * size, wire.SEQUENTIAL | wire.EPHEMERAL) for size in range(5)]
        second.delete(jobs[0])
        second.get_data(jobs[3])
        second.delete(old_job)
        client.create(f"{base}/unrecorded")
        first.ok(wire.CLOSE_SESSION)
        assert sorted(second.children(base)[0]) == ["customer", "unrecorded"]
    header, *_ = lines(trace)
    assert (header["sessions"], header["nodes"], header["inferred"], header["left_out"]) == (2, 4, 1, 0)
    assert not re.search(rb"secret|alice|customer|job-", gzip.decompress(trace.read_bytes()))
    run = report(server, "replay", trace, *FAST, "--copies", 4, "-t", 2)
    assert (run["replay"]["compared"], run["replay"]["different"], run["events"]) == (4 * (header["requests"] - 1), 0, 4)
    assert client.exists("/falconer-loadgen") is None


@pytest.mark.parametrize("is_whole", [True, False])
def test_racing_clients_replay_without_differences(server, base, tmp_path, is_whole):
    if not is_whole:
        race(server.port, base, seed=9, requests=100)
    with recording(server.hosts, tmp_path / "trace") as (address, _), ThreadPoolExecutor() as pool:
        ports = [port_of(address)] * 3 + [server.port] * (not is_whole)
        list(pool.map(race, ports, [base] * 4, range(4)))
    replay = report(server, "replay", tmp_path / "trace", *FAST)["replay"]
    assert replay["compared"] > 1100 and replay["different"] == 0
    # The zxid of a failed write does not always show its exact place in the order.
    assert replay["trace"]["inferred"] < 20 if is_whole else replay["trace"]["inferred"] > 0


def test_a_recorder_that_falls_behind_marks_the_trace_and_keeps_forwarding(server, base, tmp_path):
    trace = tmp_path / "app.trace"
    with recording(server.hosts, trace, "--buffer-mib", "1") as (address, recorder):
        # Decoding a list takes far longer than forwarding it.
        wide = wire.open_session(server.port)
        wide.multi(*((wire.CREATE, wire.create_record(f"{base}/{number}")) for number in range(900)))
        session = wire.open_session(port_of(address))
        for _ in range(30):
            for _ in range(100):
                session.send(wire.GET_CHILDREN, wire.path_watch(base))
            for _ in range(100):
                session.receive_reply()
        assert "fell behind" in recorder.stderr.readline()
        assert len(session.children(base)[0]) == 900
    header, *_ = lines(trace)
    assert header["fell_behind"] and 0 < header["requests"] < 3000
    assert "INCOMPLETE" in loadgen("replay", trace, *FAST, "--ops", 10, "--server", server.hosts)


@pytest.mark.parametrize("name", ["clickhouse", "curator"])
def test_the_beginning_of_each_kept_trace_replays_without_differences(server, name):
    run = report(server, "replay", TRACES / f"{name}.trace", *FAST, "--ops", 1000)
    assert run["replay"]["compared"] > 990 and run["replay"]["different"] == 0


@pytest.fixture
def imported(tmp_path):
    export = tmp_path / "zookeeper_log.jsonl"
    export.write_bytes(gzip.decompress((TRACES / "zookeeper_log.jsonl.gz").read_bytes()))
    loadgen("import", export, "--output", tmp_path / "log.trace")
    return tmp_path / "log.trace"


def test_an_export_of_clickhouse_replays_at_the_requested_speed(server, imported):
    header, *_ = lines(imported)
    rows = [json.loads(line) for line in imported.with_name("zookeeper_log.jsonl").read_text().splitlines()]
    assert header["requests"] == sum(row["type"] == "Response" and row["request_idx"] == 0 for row in rows)
    speed = header["duration_us"] / 500_000
    for pace in (["--speed", speed], ["--rate", 2 * header["requests"]]):
        run = report(server, "replay", imported, *pace, "-w", "100ms")
        assert run["offered_per_s"] == pytest.approx(2 * header["requests"], rel=0.01) and run["seconds"] > 0.499
        assert (run["ops"], run["replay"]["different"]) == (header["requests"], 0)


def test_results_that_differ_are_counted_and_fail_the_run(server, imported):
    records = lines(imported)
    ops = [op for record in records if "ops" in record for op in record["ops"]]
    next(op for op in ops if op["do"] == "get" and "code" not in op)["version"] += 1
    next(op for op in ops if op.get("children"))["children"] += 1
    del next(op for op in ops if op["do"] == "get" and "code" in op)["code"]
    text = loadgen("replay", write_trace(imported, records), *FAST, "--server", server.hosts, status=1)
    assert all(part in text for part in ("3 of ", ": version ", ": children ", "NoNode, recorded OK"))


def test_truncated_and_foreign_files_get_clear_errors(server, imported, tmp_path):
    def error(content, *command):
        (tmp_path / "bad").write_bytes(content)
        return loadgen(*command, tmp_path / "bad", status=2)

    whole, (header, root, first, *rest) = imported.read_bytes(), lines(imported)
    replay, import_ = ["replay", "--server", server.hosts], ["import", "--output", tmp_path / "new.trace"]
    for cut in (5, len(whole) // 2, len(whole) - 1):
        assert "is truncated" in error(whole[:cut], *replay)
    for foreign in (b"", b"connections = 1", gzip.compress(b"{}\n"), gzip.compress(b"\xff")):
        assert "not a trace" in error(foreign, *replay)
    for records, expected in [
        ([header | {"version": 3}, root, first, *rest], "format version 3"),
        ([header, root, first], "is truncated"),
        ([header, root, first | {"after": [[0, 5]]}, *rest], "unknown lane or request"),
        ([header, root, first | {"ops": [{"do": "delete", "path": "/../x"}]}, *rest], "invalid operation"),
    ]:
        assert expected in error(write_trace(imported, records).read_bytes(), *replay)
    export = (tmp_path / "zookeeper_log.jsonl").read_bytes()
    assert "not a complete row" in error(export[:-50], *import_)
    early = json.loads(export.splitlines()[0]) | {"event_time": "2020-01-01 00:00:00.000000"}
    assert "ORDER BY" in error(export + json.dumps(early).encode(), *import_)
    assert "expected a transaction log" in error(whole, *import_)
    assert "truncated at byte 16" in error(b"ZKLG" + bytes(12) + wire.i64(1) + wire.i32(50) + b"short", *import_)
    assert "entry at byte 16 is damaged" in error(b"ZKLG" + bytes(12) + wire.i64(1) + wire.i32(5) + b"wrongB", *import_)
    assert "exists" in loadgen("import", tmp_path / "zookeeper_log.jsonl", "--output", imported, status=2)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["bad", "log.trace", "zookeeper_log.jsonl"]


def test_the_described_insert_sends_the_requests_of_the_recipe(server, tmp_path):
    def requests(workload):
        with recording(server.hosts, tmp_path / workload) as (address, _):
            loadgen(workload, "-c", 1, "-o", 1, "-w", 0, "--ops", 18, "--keep", "--force", "--skip-final-check", "--server", address)
        shapes = [[(op["do"], op.get("size"), op.get("sequential"), op.get("watch"), op.get("if_version")) for op in record["ops"]]
                  for record in lines(tmp_path / workload) if "ops" in record]
        loadgen("clean", "--server", server.hosts)
        first = next(at for at, ops in enumerate(shapes) if len(ops) == 3)
        return shapes[first : first + 18]

    assert requests("clickhouse-described") == requests("clickhouse-insert")


def test_the_described_workload_of_the_reference_runs_and_errors_count_unless_allowed(server, tmp_path):
    section = (servers.ROOT / "docs/reference/loadgen.md").read_text().split("### Trees and tasks")[1]
    workload = tmp_path / "mine.toml"
    workload.write_text(textwrap.dedent(re.search(r"^    .*\n(?:    .*\n|\n)+", section, re.MULTILINE)[0]))
    run = report(server, workload, "-w", 0, "-d", 1, "-t", 2)
    assert set(run["operations"]) >= {"get", "set", "notify"} and run["tasks"]["commit"]["ops"] > 0
    for allow, status in (("", 1), (', allow = ["NoNode"]', 0)):
        workload.write_text(f'[[task]]\nsteps = [{{ do = "get", path = "/missing"{allow} }}]')
        text = loadgen(workload, "-c", 1, "-w", 0, "--ops", 5, "--server", server.hosts, status=status)
        assert ("get /missing: error -101" in text) == bool(status)
