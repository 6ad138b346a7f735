"""The commands and workloads of falconer-loadgen that need a real Falconer. `.ci/long workloads` adds a complete run of `tune`."""

import json
import os
import re
import signal
import subprocess
import time
import tomllib

import pytest
import servers
import wire
from loadgen_runs import LOADGEN, SHORT, loadgen, report, shard_rows
from namespaces import unshare

pytestmark = pytest.mark.falconer_only("the load generator starts Falconer or uses its extensions")


def test_ycsb_d_reads_what_it_inserts(server):
    run = report(server, "ycsb-d", *SHORT[:-4], "--ops", 1000)
    assert run["checked_at_end"] > 100 and set(run["operations"]) == {"get", "create"}


@pytest.mark.parametrize("mode", ["", "herd-ms = 150", "catch-up = true"])
def test_every_consumer_receives_every_change(server, tmp_path, mode):
    workload = tmp_path / "feed.toml"
    workload.write_text(f'recipe = "feed"\nconsumers = 3\nmulti-percent = 20\n{mode}\n')
    run = report(server, workload, *SHORT[:-4], "-d", "2s", "-t", 2, "--rate", 200)
    writes = {name: run["operations"][name]["response"]["ops"] for name in ("set", "multi")}
    assert run["events"] >= 3 * (writes["set"] + 3 * writes["multi"]) > 0
    assert (run["disconnects"] > 0, run["catch_up_s"] is not None) == ("herd" in mode, "catch-up" in mode)


@pytest.mark.slow
@pytest.mark.time_limit(180)
def test_scale_opens_with_the_answer_and_projects_nothing_from_one_round(tmp_path):
    (tmp_path / "data").mkdir()
    local = ["--falconer", servers.BINARY, "--dir", tmp_path / "data", "--html", tmp_path / "scale.html"]
    text = loadgen("scale", "write", "--shards", "1,2", "--rounds", 1, *local, *SHORT)
    answer = text.split("\n## ")[0]
    assert re.match(r"# [\d,]+ (durable )?writes per second(\. UNRELIABLE: .*)?\n", answer) and len(answer.splitlines()) < 16
    assert re.search(r"Falconer \d\S+ with (io_uring|epoll)\. Disk: \S+ on .* per fsync", answer) and "Next, for write" in answer
    rows = shard_rows(text)
    assert [row[0] for row in rows] == ["1", "2"]
    assert all(float(cost) > 0 for row in rows for cost in row[3:5]), "the shards and the sequencer have CPU time"
    assert "No projection" in text and re.search(r"run (\d+) of at most \1, 0:00 left: write", text)
    assert "<polyline" in (tmp_path / "scale.html").read_text()
    assert not list((tmp_path / "data").iterdir())


def interrupted(*arguments, after):
    """Sends Ctrl-C once the progress has a line with `after`, and returns the report."""
    command = list(map(str, (LOADGEN, *arguments, "--falconer", servers.BINARY)))
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        assert any(after in line for line in process.stderr)
        process.send_signal(signal.SIGINT)
        text, rest = process.communicate(timeout=60)
    assert process.returncode == 2 and "interrupted" in rest
    return text


def is_any_server_in(directory):
    return str(directory) in subprocess.run(["ps", "-eww", "-o", "args"], capture_output=True, text=True, check=True).stdout


def test_scale_raises_the_load_and_reports_after_an_interrupt(tmp_path):
    load = ["-c", 4, "-k", 100, "-w", 0, "-d", "300ms", "-t", 1]
    found = json.loads(interrupted("scale", "read", "write", *load, "--dir", tmp_path, "--json", after="read 4 x 8:"))
    read = found["workloads"][0]
    assert found["interrupted"] and [step["load"]["outstanding"] for step in read["steps"][:2]] == [1, 8]
    assert read["ceiling"]["ops_per_s"] > 0 and read["ceiling"]["limited_by"]["cause"] and found["machine"]["disk"]["fsync_us"] > 0
    assert not list(tmp_path.iterdir()) and not is_any_server_in(tmp_path)


def test_tune_reports_after_an_interrupt_and_keeps_an_earlier_profile(tmp_path):
    profile = tmp_path / "tuned.toml"
    profile.write_text("# earlier")
    text = interrupted("tune", "read", "--goal", "p99<1s", *SHORT, "--dir", tmp_path, "--output", profile, after="candidates")
    assert text.startswith("Interrupted.") and "limited by" in text
    assert list(tmp_path.iterdir()) == [profile] and profile.read_text() == "# earlier" and not is_any_server_in(tmp_path)


def test_tune_rejects_bad_input_and_leaves_nothing(tmp_path):
    tune = ["tune", "--goal", "p99<1s", "--dir", tmp_path, "--output"]
    assert "existing directory" in loadgen(*tune, tmp_path / "missing" / "p.toml", status=2)
    tune.append(tmp_path / "p.toml")
    assert "unknown setting" in loadgen(*tune, "--try", "threads.nonsense=1", "--falconer", servers.BINARY, status=2)
    assert "--rate has no effect on `tune`" in loadgen(*tune, "--rate", 5, status=2)
    assert "--falconer" in loadgen(*tune, "--falconer", tmp_path / "missing", status=2)
    assert not list(tmp_path.iterdir())


# The generator needs an idle CPU.
@pytest.mark.long_only(part="workloads")
@pytest.mark.time_limit(600)
def test_tune_writes_a_profile_that_the_server_accepts(tmp_path):
    profile = tmp_path / "tuned.toml"
    text = loadgen("tune", "write", "--goal", "p99<1s", "--try", "threads.pipeline=dedicated,nonsense", "--rounds", 2, "--output", profile,
                   "--falconer", servers.BINARY, "--dir", tmp_path, *SHORT, "--arrivals", "constant")
    assert "the server did not start" in text
    assert text.startswith("Best: " if tomllib.loads(profile.read_text()) else "Nothing beats the default beyond noise")
    subprocess.run([servers.BINARY, "serve", "--profile", profile, "--check"], check=True, cwd=tmp_path, capture_output=True)


def test_the_busy_shard_is_found_without_access_to_the_process(make_server, tmp_path):
    server = make_server({"4lw.commands.whitelist": "*"}, flags=["--shards", "4"]).start()
    result = report(server, "read", "-c", 1, "-o", 200, "-k", 100, "-w", 0, "-d", 1, "-t", 1, "--html", tmp_path / "report.html")
    # The kernel knows which shard had the connection. A thread also counts as busy while it is preempted, so an idle one may look busy.
    run_ns = {name: int(fields[0]) for name, fields in server.threads("schedstat").items() if name.startswith("shard-")}
    loaded = max(run_ns, key=run_ns.get)
    busy = {thread["name"]: thread["busy_percent"] for thread in result["server_utilization"]}
    assert len(run_ns) == 4 and busy[loaded] > 3 * min(busy[name] for name in run_ns), busy
    assert f"<td>{loaded}" in (tmp_path / "report.html").read_text()
    threads = json.loads(servers.four_letters(server.port, b"wtop"))["threads"]
    assert {thread["name"] for thread in threads} == {thread["name"] for thread in result["server_utilization"]}


def test_a_closed_pipe_does_not_lose_the_files(server, tmp_path):
    reader, writer = os.pipe()
    os.close(reader)
    command = [LOADGEN, "read", *SHORT, "--server", server.hosts, "--save", tmp_path / "report.json"]
    with os.fdopen(writer, "w") as closed:
        subprocess.run(list(map(str, command)), stdout=closed, stderr=closed, check=True)
    assert json.loads((tmp_path / "report.json").read_text())["ops"] > 0


def test_man_pages_cover_the_commands(tmp_path):
    loadgen("man", tmp_path)
    assert "find\\-max" in (tmp_path / "falconer-loadgen.1").read_text() and (tmp_path / "falconer-loadgen-compare.1").exists()


@pytest.mark.long_only(part="workloads")
@pytest.mark.time_limit(600)
def test_the_tuning_walk_through_runs_as_printed(tmp_path):
    """Runs in its own network and process namespaces, because the guide uses fixed ports."""
    section = (servers.ROOT / "docs/operating/tune.md").read_text().split("## Measure, change, compare")[1].split("\n## ")[0]
    script = "\n".join(line.strip() for line in section.splitlines() if line.startswith(" " * 7))
    (tmp_path / "falconer").symlink_to(servers.BINARY)
    (tmp_path / "falconer-loadgen").symlink_to(LOADGEN)
    command = [*unshare("--net", "--pid", "--mount-proc", "--kill-child"), "sh", "-ec", f"ip link set lo up\n{script}"]
    environment = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stdout + done.stderr
    assert all(text in done.stdout for text in ("changed / default", "server CPU us/op"))


def test_inserts_are_verified_on_deep_paths_beside_idle_watchers(make_server):
    server = make_server({}).start()
    shape = ["-c", 2, "-o", 2, "--depth", 3, "--idle-watchers", 4, "--ops", 400, "-w", 0]
    command = [LOADGEN, "clickhouse-insert", *shape, "--server", server.hosts, "--keep", "-q"]
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr
    tables = "/falconer-loadgen/level-00001/level-00002/level-00003/tables"
    listed = subprocess.run([servers.BINARY, "ls", tables, "--server", server.hosts], capture_output=True, text=True, check=True)
    assert len(listed.stdout.split()) == 4


def test_compare_applies_scheduled_commands_and_the_search_to_every_side(server, tmp_path):
    compare = ["compare", f"a={server.hosts}", f"b={server.hosts}", "--workload", "read", *SHORT, "--json"]
    result = json.loads(loadgen(*compare, "--rounds", 2, "--at", "200ms", f"echo $FALCONER_SIDE >> {tmp_path}/sides"))
    assert (tmp_path / "sides").read_text().split() == ["a", "b", "b", "a"]
    assert [len(side["reports"]) for side in result["sides"]] == [2, 2] and result["ratios"][0]["measure"] == "ops/s"
    assert "no rate met the conditions" in loadgen(*compare, "--find-max", "p99<1us", "--rate", 2, status=2)


def test_the_metrics_are_found_without_mntr_and_a_wrong_port_is_reported(make_server):
    server = make_server({"admin.serverPort": servers.free_port()}).start()
    assert report(server, "write", *SHORT)["server_log"]["busy_percent"] > 0
    text = loadgen("write", *SHORT, "--server", server.hosts, "--metrics", f"127.0.0.1:{servers.free_port()}")
    assert "returns no metrics" in text


def test_the_connection_limit_is_named(make_server):
    server = make_server({"maxClientCnxns": 10}).start()
    assert "maxClientCnxns" in loadgen("read", "-c", 30, "-k", 100, "--server", server.hosts, status=2)


def test_an_outage_counts_as_one_lost_connection_per_client(make_server, tmp_path):
    server = make_server().start()
    begun = tmp_path / "begun"
    command = [LOADGEN, "read", *SHORT[:-4], "-d", 60, "--rate", 1000, "--server", server.hosts, "--json", "--at", "0s", f"touch {begun}"]
    with subprocess.Popen([str(word) for word in command], stdout=subprocess.PIPE) as load:
        try:
            wire.eventually(begun.exists)
            server.kill()
            # The generator tries to reconnect every 20 ms.
            time.sleep(0.3)
            server.start()
        finally:
            load.send_signal(signal.SIGINT)
        assert json.loads(load.communicate()[0])["disconnects"] == 4


def test_an_objective_names_an_operation_also_across_generators(server):
    load = ["mixed", *SHORT, "--server", server.hosts, "--generators", "a,b", "--launch", LOADGEN]
    text = loadgen(*load, "--assert", "get.p99.95<100s,write.max<100s,set.p75<1us,sett.p99<100s", status=3)
    assert re.findall(r"FAILED (\S+): (\w+)", text) == [("set.p75<1us", "measured"), ("sett.p99<100s", "not")]
    search = ["read", *SHORT[:-4], "-d", 1, "--server", server.hosts, "--find-max", "set.p99<1s"]
    assert "which has latencies for all, get, read" in loadgen(*search, status=2)


@pytest.mark.slow
def test_a_comparison_of_searches_plots_the_objective_shows_progress_and_keeps_its_budget(server, tmp_path):
    search = ["--find-max", "set.p95<50s", "--rate", 20, "--arrivals", "constant", "--workload", "write", *SHORT[:-4], "-d", "200ms"]
    compare = ["compare", f"a={server.hosts}", f"b={server.hosts}", "--rounds", 1, *search]
    assert "--budget ran out" in loadgen(*compare, "--budget", "1us", status=2)
    # The second condition ends the search early on any machine.
    compare[compare.index("set.p95<50s")] += ",ops<100"
    text = loadgen(*compare, "--budget", "10m", "--html", tmp_path / "html")
    assert "searching on b, round 1" in text and text.count("40/s offered: write") >= 2
    chart = (tmp_path / "html").read_text().split("Latency by offered rate: set.p95&lt;50s</h2>")[1].split("</svg>")[0]
    assert chart.count("<polyline") == 2 and 'class="limit"' in chart and "b, round 1" in chart
