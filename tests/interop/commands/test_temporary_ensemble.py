"""`falconer ensemble --temporary`, and the fixtures of docs/recipes/testing.md."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest
import servers
import wire
from command_line import connected, run
from kazoo.exceptions import BadArgumentsError
from path_examples import blocks

pytestmark = pytest.mark.falconer_only("tests Falconer's own command")
TEMPORARY = [str(servers.BINARY), "ensemble", "--temporary"]
JUNIT_JARS = ["junit-jupiter-api", "junit-jupiter-engine", "junit-platform-commons", "junit-platform-console", "junit-platform-engine"]
JUNIT_JARS += ["junit-platform-launcher", "junit-platform-reporting", "apiguardian-api", "opentest4j", "picocli"]


@pytest.fixture
def scratch(tmp_path, monkeypatch):
    """The TMPDIR of the command, which is in the PATH."""
    for name in ("scratch", "bin"):
        (tmp_path / name).mkdir()
    (tmp_path / "bin/falconer").symlink_to(servers.BINARY.absolute())
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{os.environ['PATH']}")
    monkeypatch.setenv("TMPDIR", str(tmp_path / "scratch"))
    return tmp_path / "scratch"


@contextlib.contextmanager
def started(*command):
    """Yields the process, the connection string and the admin URLs."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process, process.stdout.readline().strip(), process.stdout.readline().strip().split(",")
        finally:
            process.terminate()


def leftovers(scratch):
    processes = subprocess.run(["ps", "-eww", "-o", "args"], capture_output=True, text=True, check=True).stdout.splitlines()
    return [*scratch.glob("falconer-*"), *(line for line in processes if f"{scratch}/falconer-" in line)]


def test_two_ensembles_serve_side_by_side_in_a_few_megabytes(scratch):
    with started(*TEMPORARY) as (first, hosts, urls), started(*TEMPORARY, "--servers", "1") as (second, other_hosts, _):
        assert len(hosts.split(",")) == len(urls) == 3
        for url in urls:
            assert urllib.request.urlopen(f"{url}/livez").status == 200
        with connected(hosts) as one, connected(other_hosts) as other:
            for number in range(50):
                one.create(f"/node-{number}", b"value")
            assert other.get_children("/") == ["zookeeper"]
        files = [file for file in scratch.rglob("*") if file.is_file()]
        assert any(file.name == "log.0000" for file in files)
        assert sum(file.stat().st_blocks * 512 for file in files) < 8 << 20
    assert (first.returncode, second.returncode, leftovers(scratch)) == (0, 0, [])


def test_requests_have_the_usual_limit_and_the_log_outgrows_its_first_segment(scratch):
    with started(*TEMPORARY, "--servers", "1") as (_, hosts, _), connected(hosts) as client:
        client.create("/large")
        for _ in range(70):
            client.set("/large", b"x" * 1_000_000)
        assert client.get("/large")[1].version == 70
        with pytest.raises(BadArgumentsError):
            client.set("/large", b"x" * (1 << 20))


def ask(process, line):
    print(line, file=process.stdin, flush=True)
    return process.stdout.readline().strip()


def test_a_test_stops_and_restarts_its_servers(scratch):
    with started(*TEMPORARY, "--control") as (process, hosts, _):
        with connected(hosts) as client:
            client.create("/kept")
        first = ask(process, "leader")
        assert ask(process, f"kill {first}") == "ok"
        wire.eventually(lambda: ask(process, "leader") not in (first, "none"))
        assert [ask(process, line) for line in ("stop 1", "stop 2", "stop 3", "leader")] == ["ok", "ok", "ok", "none"]
        assert [ask(process, line) for line in ("start 2", "start 2", "leader")] == ["ok", "ok", "none"]
        assert all(ask(process, line).startswith("error: ") for line in ("stop 4", "start", ""))

        assert (ask(process, "start 1"), ask(process, "start 3")) == ("ok", "ok")
        with connected(hosts) as client:
            assert client.exists("/kept")
        process.stdin.close()
        assert (process.wait(30), leftovers(scratch)) == (0, [])


@pytest.mark.parametrize("has_tls", [False, True])
def test_a_single_server_restarts(scratch, tmp_path, has_tls):
    if has_tls:
        run("certs", "init", "--dir", tmp_path / "certs")
        run("certs", "add", "server", "--host", "127.0.0.1", "--dir", tmp_path / "certs")
    options = ["--certs", tmp_path / "certs"] if has_tls else []
    with started(*TEMPORARY, "--control", "--servers", "1", *options) as (process, _, _):
        assert [ask(process, line) for line in ("leader", "stop 1", "leader", "start 1")] == ["1", "ok", "none", "ok"]
        wire.eventually(lambda: ask(process, "leader") == "1")


@pytest.mark.parametrize("victim", ["the command", "its parent"])
def test_nothing_is_left_after_a_kill(scratch, victim):
    parent = ["sh", "-c", '"$@"; exit', "sh"] if victim == "its parent" else []
    with started(*parent, *TEMPORARY) as (process, hosts, _):
        assert hosts and leftovers(scratch)
        process.send_signal(signal.SIGKILL)
        wire.eventually(lambda: not leftovers(scratch))


def test_a_failed_start_prints_no_address_and_leaves_nothing(scratch, tmp_path):
    assert "unknown key" in run("ensemble", "--temporary", "--profile", write(tmp_path / "bad.toml", "threads.nonsense = 1"), code=2)
    with socket.create_server(("127.0.0.1", servers.free_port())) as taken:
        command = [*TEMPORARY, "--servers", "1", "--base-port", str(taken.getsockname()[1])]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stdout) == (1, "") and "already in use" in done.stderr
    assert not leftovers(scratch)


def write(file, text):
    file.write_text(text)
    return file


def example(language):
    (block,) = [block for block in blocks("docs/recipes/testing.md") if block.language == language]
    return block.text


def test_the_pytest_fixture(scratch, tmp_path):
    file = write(tmp_path / "test_application.py", example("python"))
    done = subprocess.run([sys.executable, "-m", "pytest", "-q", file], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0 and "1 passed" in done.stdout, done.stdout + done.stderr
    assert not leftovers(scratch)


@pytest.mark.needs("jdk", "junit", "zookeeper")
@pytest.mark.time_limit(180)
def test_the_junit_fixture(scratch, tmp_path):
    jars = [str(Path("/usr/share/java") / f"{name}.jar") for name in JUNIT_JARS]
    class_path = ":".join([str(tmp_path), f"{servers.CLASSPATH}/*", *jars])
    subprocess.run(["javac", "-proc:none", "-cp", class_path, write(tmp_path / "ApplicationTest.java", example("java"))], check=True)
    command = ["java", "-XX:TieredStopAtLevel=1", "-cp", class_path, "org.junit.platform.console.ConsoleLauncher", "-c", "ApplicationTest"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0 and " 1 tests successful" in done.stdout, done.stdout + done.stderr
    assert not leftovers(scratch)
