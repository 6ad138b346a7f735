"""A script never takes a lost session, a restart or a shortened list for success."""

import json
import os
import signal
import subprocess

import pytest
import servers
import wire
from admin_client import wait_until_ready, with_admin_port
from command_line import connected, run
from copies import falconer
from wire import eventually

pytestmark = pytest.mark.falconer_only("these are Falconer's own commands")


def spawn(*words):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    return subprocess.Popen([servers.BINARY, *words], text=True, env={**os.environ, "XDG_CONFIG_HOME": "/nonexistent"}, **pipes)


def test_a_script_ends_with_its_session(server, base):
    with connected(server.hosts) as client, spawn("shell", "--server", server.hosts, "--timeout", "1") as shell:
        print(f"create -e {base}/lock", file=shell.stdin, flush=True)
        eventually(lambda: client.exists(f"{base}/lock"))
        shell.send_signal(signal.SIGSTOP)
        eventually(lambda: not client.exists(f"{base}/lock"))
        client.create(f"{base}/lock", ephemeral=True)
        shell.send_signal(signal.SIGCONT)
        shell.communicate(f"delete {base}/lock\n", timeout=30)
        assert shell.returncode == 75 and client.exists(f"{base}/lock")


def test_connect_keeps_a_password_from_another_server(server, make_server):
    other = make_server().start()
    script = f"addauth digest ann:pw\nconnect\nwhoami\nconnect {other.hosts}\nwhoami\n"
    assert falconer("shell", "--server", server.hosts, stdin=script.encode()).stdout.count(b"ann") == 1


def has_watch(server):
    return "zk_watch_count\t0\n" not in servers.four_letters(server.port, b"mntr")


@pytest.mark.parametrize("is_missed", [False, True])
def test_watch_once_ends_after_a_restart_only_for_a_change(make_server, is_missed):
    server = make_server().start()
    with spawn("watch", "-1", "/go", "--server", server.hosts) as watcher:
        try:
            eventually(lambda: has_watch(server))
            watcher.send_signal(signal.SIGSTOP)
            server.kill()
            with connected(server.start().hosts) as client:
                if not is_missed:
                    watcher.send_signal(signal.SIGCONT)
                    eventually(lambda: has_watch(server))
                    with pytest.raises(subprocess.TimeoutExpired):
                        watcher.wait(0.5)
                client.create("/go")
                watcher.send_signal(signal.SIGCONT)
            assert watcher.wait(30) == 0
        finally:
            watcher.kill()


def test_elect_keeps_the_data_of_another_program(server, base):
    with connected(server.hosts) as client:
        client.create(f"{base}/theirs", b'{"replicas": 3}')
        for name in ("first", "second"):
            for path in ("theirs", "ours"):
                run("elect", f"{base}/{path}", "--name", name, "--server", server.hosts, "--", "true")
        assert client.get(f"{base}/theirs")[0] == b'{"replicas": 3}'
        assert client.get(f"{base}/ours")[0].startswith(b"second ")


@pytest.mark.slow
def test_sessions_lists_more_than_the_busiest(make_server):
    server = wait_until_ready(make_server(with_admin_port(maxSessionTimeout=120_000)).start())
    connections = [wire.open_session(server.port, timeout_ms=120_000) for _ in range(2100)]
    opened = {connection.hello.session % 2**64 for connection in connections}
    listed = {int(json.loads(line)["id"], 16) for line in run("sessions", "--json", "--server", server.hosts).splitlines()}
    assert opened <= listed
    for connection in connections:
        connection.close()
