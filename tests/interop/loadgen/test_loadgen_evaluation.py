"""Measuring one's own traffic on one's own ensemble: real applications, several generators, restarted servers, and the guide's commands."""

import contextlib
import gzip
import json
import os
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import recordings
import servers
import wire
from loadgen_runs import SHORT, loadgen, shard_rows
from namespaces import isolated
from recordings import LOADGEN, TRACES, recording

pytestmark = [pytest.mark.slow, pytest.mark.falconer_only("the tests start both kinds of server"), pytest.mark.time_limit(600)]
FAST = ["--speed", "max", "-w", 0]
LOCAL_GENERATORS = ["--generators", "a,b", "--launch", LOADGEN]


@pytest.fixture
def ensemble():
    made = servers.Ensemble(3, servers.QUICK)
    yield made
    made.remove()


def script(path, text):
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return path


@pytest.mark.parametrize(("application", "amount"), [("clickhouse", 100), ("curator", 10)])
def test_an_application_on_zookeeper_replays_on_both_servers(make_server, ensemble, tmp_path, application, amount):
    zookeeper = make_server({"4lw.commands.whitelist": "*", "maxClientCnxns": 0}, apache=True).start()
    with recording(zookeeper.hosts, tmp_path / "recorded", "--anonymise") as (address, _):
        recordings.APPLICATIONS[application](address, amount)
    loadgen("import", *zookeeper.data_dir.glob("version-2/log.*"), "--output", tmp_path / "imported")
    for trace, requests_min in (("recorded", 1000), ("imported", 300)):
        for hosts in (zookeeper.hosts, ensemble.hosts if ensemble.servers[0].alive() else ensemble.start().hosts):
            replay = json.loads(loadgen("replay", tmp_path / trace, *FAST, "--copies", 3, "--server", hosts, "--json"))["replay"]
            assert replay["compared"] > 3 * requests_min and replay["different"] <= replay["compared"] / 1000
            assert replay["trace"]["inferred"] <= replay["trace"]["requests"] / 100


def test_the_memory_of_a_replay_does_not_grow_with_the_trace(server, tmp_path):
    def peak_kib(requests):
        header = {"format": "falconer-trace", "version": 1, "lanes": 1, "nodes": 1, "requests": requests}
        request = json.dumps({"us": 0, "lane": 0, "ops": [{"do": "exists", "path": "/" + "x" * 200, "code": wire.NO_NODE}]})
        with gzip.open(tmp_path / "trace", "wt") as trace:
            print(json.dumps(header), '["/",0]', *[request] * requests, sep="\n", file=trace)
        command = [LOADGEN, "replay", tmp_path / "trace", *FAST, "--pipeline", "--server", server.hosts, "-q"]
        peak = 0
        with subprocess.Popen([str(word) for word in command]) as child, contextlib.suppress(IndexError):
            while True:
                peak = int(Path(f"/proc/{child.pid}/status").read_text().split("VmHWM:")[1].split()[0])
                time.sleep(0.005)
        assert child.returncode == 0
        return peak

    # The longer trace has 45 MB more.
    assert peak_kib(200_000) < peak_kib(20_000) + 5000


@contextlib.contextmanager
def host(number):
    """Yields the id of a process in a new network namespace, which has the address 10.9.NUMBER.2 and a route to this one."""
    with subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        holder.stdout.readline()
        outside = f"ip link add v{number} type veth peer name eth netns {holder.pid}"
        outside += f" && ip address add 10.9.{number}.1/24 dev v{number} && ip link set v{number} up"
        inside = f"ip address add 10.9.{number}.2/24 dev eth && ip link set eth up && ip route add default via 10.9.{number}.1"
        subprocess.run(["sh", "-c", outside], check=True)
        subprocess.run(["nsenter", "-t", str(holder.pid), "--net", "sh", "-c", inside], check=True)
        yield holder.pid


@isolated
def test_generators_in_other_networks_share_the_rate_and_listen_on_no_port(make_server, tmp_path):
    server = make_server().start()
    with host(1) as first, host(2) as second:
        address = f"10.9.1.1:{server.port}"
        remote = ["--generators", f"{first},{second}", "--launch", f"nsenter -t {{host}} --net {LOADGEN}"]
        sockets = f"for pid in {first} {second}; do nsenter -t $pid --net ss -Htuna; done > {tmp_path}/sockets"
        run = json.loads(loadgen("write", *SHORT[:-4], "-d", 3, "--rate", 400, "--arrivals", "constant", "--server", address, *remote,
                                 "--server-pid", server.pid, "--at", "1s", sockets, "--json"))
        assert run["offered_per_s"] == pytest.approx(400) and run["all"]["ops"] == pytest.approx(1200, rel=0.05)
        assert run["checked_at_end"] >= 200 and run["server_cpu_us_per_op"] > 0 and run["actions"][0]["exit"] == 0
        sockets = [line.split() for line in (tmp_path / "sockets").read_text().splitlines()]
        assert sorted(words[4].split(":")[0] for words in sockets if words[1] == "ESTAB") == ["10.9.1.2"] * 4 + ["10.9.2.2"] * 4
        assert not [words for words in sockets if words[1] in ("LISTEN", "UNCONN")]

        sides = [f"a={address}", f"b={address}", "--workload", TRACES / "curator.trace", *FAST, "--ops", 600, "--rounds", 1]
        compared = json.loads(loadgen("compare", *sides, *remote, "--json"))
        assert [side["reports"][0]["ops"] for side in compared["sides"]] == [600, 600]
        search = ["read", *SHORT, "--find-max", "p99<1s,ops<700", "--rate", 400, "--arrivals", "constant", "--server", address]
        assert 500 < json.loads(loadgen(*search, *remote, "--json"))["offered_per_s"] < 800


def test_a_generator_that_fails_is_named_and_the_others_stop(server, client):
    def failure(launch, *flags):
        return loadgen("read", *SHORT, "--server", server.hosts, "--generators", "a,b", "--launch", launch, *flags, status=2)

    assert "generator b: `" in failure(f"test {{host}} = a && {LOADGEN}")
    assert "sent nothing" in failure("cat >/dev/null; true", "--reply-timeout-ms", 3000)
    assert "same version" in failure(f"echo {{}} | {LOADGEN}")
    assert client.exists("/falconer-loadgen") is None


def test_an_interrupt_stops_the_generators_and_keeps_the_report(server, tmp_path):
    command = [LOADGEN, "read", *SHORT[:-4], "-d", 300, "--rate", 100, "--server", server.hosts, *LOCAL_GENERATORS, "--json"]
    done = subprocess.run([str(word) for word in (*command, "--at", "1s", "kill -INT $PPID")], capture_output=True, timeout=60, check=True)
    run = json.loads(done.stdout)
    assert "interrupted" in run["ended_early"] and run["ops"] > 0


@pytest.mark.time_limit(180)
def test_scale_starts_an_ensemble(tmp_path):
    local = ["--ensemble", 3, "--falconer", servers.BINARY, "--dir", tmp_path]
    text = loadgen("scale", "write", "--shards", "1,2", "--rounds", 1, *local, *SHORT)
    assert [row[0] for row in shard_rows(text)] == ["1", "2"] and "ensemble of 3" in text
    assert all(float(cost) > 0 for row in shard_rows(text) for cost in row[3:5])
    assert not list(tmp_path.iterdir())


@contextlib.contextmanager
def restarting(ensemble, tmp_path):
    """Yields the options for an ensemble that a command restarts, and a list of the profiles that it got."""
    requests, answers, profile, profiles = tmp_path / "requests", tmp_path / "answers", tmp_path / "candidate.toml", []
    os.mkfifo(requests)
    os.mkfifo(answers)

    def serve():
        while requests.read_text():
            profiles.append(profile.read_text())
            for server in ensemble.servers:
                if server.alive():
                    server.kill()
                # The usual command would override the number of shards.
                command = [servers.BINARY, "serve", server.write_config(server.settings), "--profile", profile]
                server.falconer_command = command.copy
                server.spawn()
            answers.write_text("done")

    with ThreadPoolExecutor(1) as pool:
        served = pool.submit(serve)
        try:
            restart = f'cp "$CANDIDATE_PROFILE" {profile}; echo > {requests}; cat {answers} >/dev/null'
            yield ["--server", ensemble.hosts, "--restart", restart], profiles
        finally:
            if not served.done():
                requests.write_text("")
            served.result()


@pytest.mark.time_limit(300)
def test_scale_and_tune_restart_an_ensemble_and_leave_it_with_the_defaults(ensemble, tmp_path):
    with restarting(ensemble, tmp_path) as (options, profiles):
        text = loadgen("scale", "write", "--shards", "1,3", "--rounds", 1, *SHORT, *options, *LOCAL_GENERATORS)
        assert [row[0] for row in shard_rows(text)] == ["1", "3"]
        assert [profiles[0], "shards = 1" in profiles[-3], "shards = 3" in profiles[-2], profiles[-1]] == ["", True, True, ""]
        profiles.clear()
        text = loadgen("tune", "read", "--goal", "p99<1s", "--try", "tuning.poll_us=50", "--rounds", 2, *SHORT[:-4], "-d", "300ms",
                       "--arrivals", "constant", "--output", tmp_path / "tuned.toml", *options)
        assert "tuning.poll_us = 50" in text and any("poll_us = 50" in profile for profile in profiles) and profiles[-1] == ""
        assert (tmp_path / "tuned.toml").exists()
    assert "ended with exit status: 3" in loadgen("scale", "--server", ensemble.hosts, "--restart", "exit 3", status=2)


def test_the_commands_of_the_guide_run(make_server, ensemble, tmp_path):
    """Stand-ins replace ssh and clickhouse-client, the searches skip the warm-up, and `tune` has one candidate."""
    page = (servers.ROOT / "docs/getting-started/evaluate.md").read_text()
    page = page.replace("--find-max", "-w 0 --find-max").replace("--budget", "--try tuning.poll_us=50 --rounds 2 -w 0 --budget")
    record, *commands = (line.strip() for line in page.splitlines() if line.startswith("    "))
    zookeeper = make_server({"4lw.commands.whitelist": "*", "maxClientCnxns": 0}, apache=True).start()
    (tmp_path / "version-2").symlink_to(zookeeper.data_dir / "version-2")
    (tmp_path / "falconer").symlink_to(servers.BINARY)
    (tmp_path / "falconer-loadgen").symlink_to(LOADGEN)
    script(tmp_path / "ssh", 'shift 3; exec "$@"')
    script(tmp_path / "clickhouse-client", f"zcat {TRACES}/zookeeper_log.jsonl.gz")
    proxy = f"127.0.0.1:{servers.free_port()}"
    values = {"OLD": zookeeper.hosts, "NEW": ensemble.start().hosts, "PROXY": proxy, "GOAL": "p99<1s"}
    options = {"cwd": tmp_path, "env": os.environ | values | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}, "text": True}
    with subprocess.Popen(["sh", "-c", f"exec {record}"], stderr=subprocess.PIPE, **options) as recorder:
        try:
            assert "recording on" in recorder.stderr.readline()
            recordings.curator(proxy, updates=1)
        finally:
            recorder.send_signal(signal.SIGINT)
    assert recorder.returncode == 0
    output = "".join(subprocess.run(["sh", "-c", command], stdout=subprocess.PIPE, check=True, **options).stdout for command in commands)
    print(output)
    assert all(text in output for text in ("results      0 of ", "new / old", "on each of g1, g2", "ensemble of 3"))
    assert all((tmp_path / name).stat().st_size for name in ("replay.html", "compare.html", "limit.html", "tuned.toml"))
