"""What a production host does to a server: signals at any time, odd CPU topologies, and locked memory that others hold."""

import contextlib
import fcntl
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
import servers
from directories import read, until, wait_for_service, write
from namespaces import unshare
from takeover import Takeover

pytestmark = pytest.mark.falconer_only("about Falconer's start")


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextlib.contextmanager
def loading(server):
    """Starts a server that has run before, and holds it in its recovery."""
    with (server.data_dir / "log.0000").open("rb") as segment:
        fcntl.flock(segment, fcntl.LOCK_SH)
        server.spawn()
        until(server.log, lambda: "waiting for the disk" in server.log())
        yield


@pytest.mark.needs("namespaces")
def test_pid_1_stops_while_it_loads(make_server):
    server = make_server({}).start()
    names = write(server, "node")
    server.kill()

    server.prefix = unshare("--pid", "--kill-child")
    with loading(server):
        os.kill(int(Path(f"/proc/{server.pid}/task/{server.pid}/children").read_text()), signal.SIGTERM)
        assert server.wait() == 0
    assert read(server.start()) == names


def test_sighup_and_sigquit_end_no_server(make_server):
    server = make_server({}).start()
    names = write(server, "node")
    server.kill()

    def ask_for_thread_dump(count):
        server.child.send_signal(signal.SIGQUIT)
        until(server.log, lambda: server.log().count("ignoring SIGQUIT") == count)

    with loading(server):
        server.child.send_signal(signal.SIGHUP)
        ask_for_thread_dump(1)
    wait_for_service(server)
    until(server.log, lambda: "reloaded" in server.log())

    ask_for_thread_dump(2)
    assert read(server) == names
    assert server.terminate()[0] == 0


def test_the_shadow_of_a_takeover_handles_signals_too(after_servers):
    takeover = Takeover()
    after_servers.callback(takeover.remove)
    old, shadow = takeover.old.servers[0], takeover.new.servers[0]
    old.write_config(old.settings)
    shadow.spawn()
    until(shadow.log, lambda: is_listening(shadow.port))

    shadow.child.send_signal(signal.SIGQUIT)
    until(shadow.log, lambda: "ignoring SIGQUIT" in shadow.log())
    assert shadow.terminate()[0] == 0


@pytest.mark.needs("namespaces")
@pytest.mark.parametrize("change", ["echo -1 >physical_package_id", "rm *"])
def test_pinned_threads_start_on_an_incomplete_topology(make_server, change):
    cpu = min(os.sched_getaffinity(0))
    script = f"""topology=/sys/devices/system/cpu/cpu{cpu}/topology
        cp -r $topology "$0"; chmod -R u+w "$0"; (cd "$0"; {change}); mount --bind "$0" $topology; exec "$@" """
    server = make_server({"threads.pinning": cpu}, flags=["--shards", "1"])
    server.prefix = [*unshare("--mount"), "sh", "-ec", script, str(server.home / "topology"), "env", "FALCONER_RUNTIME=auto"]

    assert write(server.start(), "node") == read(server)
    assert "plain threads" in server.log()
    shard = server.threads("stat")["shard-0"][0]
    assert os.sched_getaffinity(int(shard)) == {cpu}


LOCKED_KIB = 8192
# Registers a buffer with an io_uring, which every kernel counts as locked memory.
HOLDER = """
import ctypes, mmap, sys
libc, memory = ctypes.CDLL(None), mmap.mmap(-1, int(sys.argv[1]) << 10)
ring = libc.syscall(425, 1, ctypes.create_string_buffer(120))
vector = (ctypes.c_size_t * 2)(ctypes.addressof(ctypes.c_char.from_buffer(memory)), len(memory))
print(libc.syscall(427, ring, 0, vector, 1), flush=True)
sys.stdin.read()
"""


@pytest.mark.needs("root")
@pytest.mark.parametrize(("user", "free_kib", "notice"), [(65531, 1024, "plain threads"), (65532, 128, "running on epoll")])
def test_a_server_starts_while_others_hold_the_locked_memory(make_server, user, free_kib, notice):
    # The kernel counts by user, and no other test runs as this one.
    as_user = ["setpriv", f"--reuid={user}", "--inh-caps=+dac_override", "--ambient-caps=+dac_override"]
    prefix = [*as_user, "prlimit", f"--memlock={LOCKED_KIB << 10}", "env", "FALCONER_RUNTIME=auto"]
    command = [*prefix, sys.executable, "-c", HOLDER, str(LOCKED_KIB - free_kib)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"0\n"
        server = make_server({}, prefix=prefix).start()
    assert notice in server.log()
    assert write(server, "node") == read(server)


@pytest.mark.needs("namespaces")
def test_root_of_a_user_namespace_is_not_exempt_from_the_locked_memory_limit(make_server):
    prefix = ["prlimit", "--memlock=65536", "unshare", "--map-root-user", "env", "FALCONER_RUNTIME=auto"]
    server = make_server({}, prefix=prefix).start()
    assert "running on epoll" in server.log()
    assert "the locked memory limit is 64 KiB" in server.log()


def test_the_unit_never_gives_up_restarting():
    unit = (servers.ROOT / "tuning/falconer.service").read_text()
    assert "\nStartLimitIntervalSec=0\n" in unit.partition("[Service]")[0]
