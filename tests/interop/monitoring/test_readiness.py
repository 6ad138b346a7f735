"""A server is ready when it serves clients and counts for the quorum. Every signal says so, and `status` gives the cause if it is not."""

import http.server
import itertools
import json
import os
import shutil
import signal
import socket
import subprocess
import threading
import time
import urllib.error
import urllib.request

import pytest
import servers
from server_lists import falconer, site  # noqa: F401
from sessions import end, kazoo_client
from test_members import until
from tiers import SLOWNESS

# ruff: noqa: F811

pytestmark = [pytest.mark.time_limit(120), pytest.mark.falconer_only("ZooKeeper has no equivalent of these signals")]


def start(site, number, count=3):
    site.settings["admin.serverPort"] = servers.free_port()
    return site.restart(number, count)


def get(server, path):
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{server.settings['admin.serverPort']}{path}", timeout=5) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError:
        return 0, ""


def empty(server, number):
    shutil.rmtree(server.data_dir)
    server.data_dir.mkdir()
    (server.data_dir / "myid").write_text(f"{number}\n")


def test_a_server_with_a_new_disk_is_not_ready_until_it_is_admitted(site):
    # The leader keeps leading while the only other voter with data is suspended, but cannot commit the admission.
    site.settings |= {"replication.election_timeout_ms": 5000, "replication.leaderless_ms": 30000, "syncLimit": 40}
    for number in (1, 2, 3):
        start(site, number)
    site.wait_for(1, 2, 3)
    new, witness = (number for number in (1, 2, 3) if number != site.leader())
    site.kill(new)
    empty(site.servers[new], new)
    site.servers[witness].child.send_signal(signal.SIGSTOP)
    server = start(site, new)
    until("it follows", lambda: "new disk" in get(server, "/readyz")[1])
    assert (get(server, "/readyz")[0], servers.mode(server), server.serves()) == (503, "", False)
    assert falconer(server, "status", "--can-stop", str(witness)).returncode == 1
    site.servers[witness].child.send_signal(signal.SIGCONT)
    until("it is ready", lambda: get(server, "/readyz")[0] == 200)
    until("another server can stop", lambda: falconer(server, "status", "--can-stop", str(witness)).returncode == 0)


def test_a_rolling_restart_that_trusts_the_stop_check_keeps_the_quorum(site):
    for number in (1, 2, 3):
        start(site, number)
    site.wait_for(1, 2, 3)
    with site.load():
        for number in (1, 2, 3):
            server, other = site.servers[number], site.servers[number % 3 + 1]
            until("it can stop", lambda s=server: falconer(s, "status", "--can-stop").returncode == 0)
            site.kill(number)
            until("no other can", lambda s=other, n=number: get(s, "/can-stop")[1].endswith(f"these voters are not ready: {n}.\n"))
            assert (get(other, "/can-stop")[0], falconer(other, "status", "--can-stop").returncode) == (409, 1)
            empty(server, number)
            start(site, number)
        until("all are back", lambda: get(site.servers[1], "/can-stop")[0] == 200)


def test_the_stop_check_waits_for_a_voter(site):
    for number in (1, 2, 3):
        start(site, number)
    site.wait_for(1, 2, 3)
    leader = site.leader()
    absent = leader % 3 + 1
    site.kill(absent)
    words = ("status", "--can-stop", "--wait")
    assert falconer(site.servers[leader], *words, "1s").returncode == 1

    command = [servers.BINARY, *words, "60s", "--server", site.servers[leader].hosts]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as waiting:
        assert f"not ready: {absent}. Waiting up to 1m." in waiting.stderr.readline()
        start(site, absent)
        assert waiting.wait() == 0


def test_systemd_does_not_wait_for_a_quorum(site):
    name = f"falconer-test-{servers.free_port()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{name}")
        manager.settimeout(30)
        site.servers[1].prefix = ["env", f"NOTIFY_SOCKET=@{name}"]
        site.restart(1, 3)
        messages = iter(lambda: manager.recv(1000).decode(), None)
        before = list(itertools.takewhile(lambda message: message != "READY=1", messages))
        assert before[-1].startswith("STATUS=Not ready: no leader")
        check = falconer(site.servers[1], "status", "--ready", "--timeout=5s")
        assert check.returncode == 1 and "is not ready" in check.stdout
        site.roll((2, 3), 3)
        assert "STATUS=Ready" in messages
        assert falconer(site.servers[1], "status", "--ready", "--timeout=5s").returncode == 0
        site.kill(2, 3)
        assert any(message.startswith("STATUS=Not ready") for message in messages)


@pytest.mark.parametrize(("host", "is_reported"), [("127.0.0.1", True), ("127.0.0.2", False)])
def test_the_status_gives_the_progress_that_the_admin_port_of_the_host_reports(host, is_reported):
    """A real start is too fast to be observed."""
    progress = "177 of 1056 MiB, reading the snapshot, about 11 s left"

    class Starting(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(503)
            self.end_headers()
            self.wfile.write(f"loading data: {progress}\n".encode())

    with http.server.HTTPServer(("127.0.0.1", 0), Starting) as admin:
        threading.Thread(target=admin.serve_forever, daemon=True).start()
        command = [servers.BINARY, "status", "--timeout=10s", "--server", f"{host}:{servers.free_port()}"]
        status = subprocess.run(command, env={"FALCONER_HTTP": f"127.0.0.1:{admin.server_port}"}, capture_output=True, text=True)
        admin.shutdown()
    assert (status.returncode, progress in status.stdout, "Start it" in status.stdout) == (1, is_reported, not is_reported), status


def test_the_timeout_of_the_status_applies_to_the_other_members(site):
    # The peer links outlast the pause.
    site.settings |= {"replication.election_timeout_ms": 5000, "replication.leaderless_ms": 30000, "syncLimit": 40}
    site.start(3)
    until("all is well", lambda: site.status(1)["state"] == "healthy")
    leader = site.leader()
    follower = 2 if leader == 1 else 1
    paused = site.servers[follower].child

    def unresponsive(timeout):
        report = json.loads(falconer(site.servers[leader], "status", "--json", "--timeout", timeout).stdout)
        return [server["id"] for server in report["servers"] if "status" not in server]

    paused.send_signal(signal.SIGSTOP)
    os.waitpid(paused.pid, os.WUNTRACED)
    assert unresponsive("3s") == [follower]
    threading.Timer(1, paused.send_signal, [signal.SIGCONT]).start()
    assert unresponsive("30s") == []


def advice(site, number):
    return " ".join(finding["advice"] for finding in site.status(number)["findings"])


def test_the_status_says_that_all_servers_have_quarantined_their_data(site):
    site.start(3)
    site.kill(1, 2, 3)
    for number in (1, 2, 3):
        (site.servers[number].data_dir / "damaged").mkdir()
        site.restart(number, 3)
    site.says(1, "has quarantined its files, and no other voter has data")
    assert "Start" not in advice(site, 1)


def test_the_status_says_that_the_servers_belong_to_different_clusters(site):
    for number in (1, 2, 3):
        site.restart(number, 0)
        site.wait_for(number)
        client = kazoo_client(site.servers[number])
        client.create("/data")
        end(client)
    site.roll((1, 2, 3), 3)
    for number in (1, 3):
        until("it names both peers", lambda n=number: advice(site, n).count("is running, but it") == 2)
        assert "cluster" in advice(site, number)
        assert "Start" not in advice(site, number)


@SLOWNESS
def test_a_standalone_server_is_ready_when_it_says_so_after_a_long_start(make_server):
    # Initializing the data directory takes longer than a lease, as loading a large tree would.
    strace = ["strace", "-D", "-qq", "-o", "/dev/null", "-e", "trace=fsync", "-e", "inject=fsync:delay_exit=6000000:when=1"]
    server = make_server({"4lw.commands.whitelist": "*", "admin.enableServer": "false"}, prefix=strace)
    began = time.monotonic()
    server.start()

    assert time.monotonic() - began > 6
    assert "Mode: standalone" in servers.four_letters(server.port, b"srvr")
