"""The kernel's receive buffers stay within the server's memory limit, and still fill a long link."""

import asyncio
import collections
import contextlib
import fcntl
import os
import re
import select
import struct
import subprocess
import threading
import time

import cgroups
import pytest
import wire
from crowds import SETTINGS, burst
from kazoo.client import KazooClient
from namespaces import isolated
from sessions import end
from tiers import RESOURCES

pytestmark = [
    pytest.mark.also_in(part="resources"),
    pytest.mark.falconer_only("ZooKeeper leaves its sockets to the kernel"),
    pytest.mark.time_limit(240),
]

MIB = 1 << 20
VALUE = bytes(100_000)
# Under cgroup v1, only this setting makes the server limit its sockets.
LIMITED = {**SETTINGS, "limits.memory_bytes_max": 255 * MIB} if cgroups.is_v1() else SETTINGS


def socket_memory(server):
    """Returns the queued bytes and the size of the receive buffer of each client's socket."""
    listing = subprocess.check_output(["ss", "-tmnH", "state", "established", f"sport = :{server.port}"], text=True)
    return [(int(queued), int(size)) for queued, size in re.findall(r"skmem:\(r(\d+),rb(\d+)", listing)]


@contextlib.contextmanager
def kazoo_clients(hosts, count):
    with contextlib.ExitStack() as stack:
        clients = [KazooClient(hosts, timeout=600) for _ in range(count)]
        for client in clients:
            client.start(60)
            stack.callback(end, client)
        yield clients


def test_pipelining_writers_do_not_fill_the_memory_from_their_sockets(memory_limit, make_server):
    """Cgroup v2 kills a server that fails this. Cgroup v1 does not charge sockets, so the test also measures them."""
    server = make_server(LIMITED, prefix=memory_limit(256)).start()
    with kazoo_clients(server.hosts, 100) as clients:
        for number in range(1000):
            clients[0].create(f"/{number}", VALUE)

        writes = [client.set_async(f"/{number}", VALUE) for _ in range(30) for number, client in enumerate(clients)]
        peaks = collections.Counter()

        def is_done():
            sockets = socket_memory(server)
            peaks["queued"] = max(peaks["queued"], sum(queued for queued, _ in sockets))
            peaks["allowed"] = max(peaks["allowed"], sum(size for _, size in sockets))
            return all(write.ready() for write in writes)

        wire.eventually(is_done, within_s=200)
        assert sorted(write.get().version for write in writes) == sorted([*range(1, 31)] * 100)
    assert 0 < max(peaks.values()) < 64 * MIB, peaks


@RESOURCES
@pytest.mark.parametrize("settings", [SETTINGS, LIMITED], ids=["default", "limited"])
@pytest.mark.parametrize("writers, value_bytes", [(2000, 300_000), (6000, 60_000)])
def test_a_burst_from_thousands_of_writers_does_not_kill_the_server(memory_limit, make_server, settings, writers, value_bytes):
    server = make_server(settings, prefix=memory_limit(256)).start()
    with kazoo_clients(server.hosts, 1) as [client]:
        for number in range(200):
            client.create(f"/{number}", bytes(500_000))

        served = asyncio.run(burst(server.port, writers, value_bytes))
        assert 100 <= served <= client.exists("/").version


def test_sockets_start_small_only_in_a_crowd(memory_limit, make_server):
    server = make_server(LIMITED, prefix=memory_limit(256)).start()
    with contextlib.ExitStack() as stack:
        for _ in range(200):
            stack.callback(wire.open_session(server.port).close)
        sizes = [size for _, size in socket_memory(server)]
        assert sum(sizes) < 12 * MIB

    wire.eventually(lambda: not socket_memory(server))
    # The first connection after the crowd restores the size for the next.
    with kazoo_clients(server.hosts, 2):
        assert max(size for _, size in socket_memory(server)) == max(sizes) > min(sizes)


def dropped_packets():
    """Returns how many packets have found their receive buffer full in this network namespace."""
    with open("/proc/thread-self/net/netstat") as lines:
        names, values = (line.split() for line in lines if line.startswith("TcpExt:"))
    return int(values[names.index("TCPRcvQDrop")])


@RESOURCES
@pytest.mark.needs("root")
@isolated
def test_a_large_write_after_a_pause_loses_no_packet(make_server):
    server = make_server({**SETTINGS, "limits.memory_bytes_max": 512 * MIB}).start()
    with kazoo_clients(server.hosts, 120) as clients:
        before = dropped_packets()
        for _ in range(3):
            for client in clients:
                client.set("/", bytes(500_000))
            # The server reviews its windows every second.
            time.sleep(2.5)
        assert dropped_packets() == before


class LongLink:
    """A TUN device that reflects packets after a delay. A connection to `FAR` reaches this host, and comes from `FAR`."""

    NEAR, FAR = "10.9.0.1", "10.9.0.2"
    DELAY_S = 0.1

    def __init__(self):
        tunsetiff, iff_tun_without_header = 0x400454CA, 0x1001
        self.device = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(self.device, tunsetiff, struct.pack("16sH22x", b"long", iff_tun_without_header))
        setup = f"ip address add {self.NEAR}/24 dev long; ip link set long mtu 9000 txqueuelen 10000 up"
        subprocess.run(["sh", "-ec", setup], check=True)
        self.peak_bytes = 0
        threading.Thread(target=self.reflect, daemon=True).start()

    def reflect(self):
        in_flight, total_bytes = collections.deque(), 0
        while True:
            wait_s = max(0, in_flight[0][0] - time.monotonic()) if in_flight else None
            if select.select([self.device], [], [], wait_s)[0]:
                packet = os.read(self.device, 65536)
                # Swapping the addresses of an IPv4 packet keeps its checksums valid.
                if packet[0] >> 4 == 4:
                    in_flight.append((time.monotonic() + self.DELAY_S, packet[:12] + packet[16:20] + packet[12:16] + packet[20:]))
                    total_bytes += len(packet)
                    self.peak_bytes = max(self.peak_bytes, total_bytes)
            while in_flight and in_flight[0][0] <= time.monotonic():
                total_bytes -= os.write(self.device, in_flight.popleft()[1])


def pipeline(clients, count):
    for write in [client.set_async("/", VALUE) for _ in range(count) for client in clients]:
        write.get(timeout=120)


@RESOURCES
@pytest.mark.needs("root")
@isolated
def test_a_long_link_gets_its_window_after_a_crowd_has_gone_idle(memory_limit, make_server):
    link = LongLink()
    server = make_server(LIMITED, prefix=memory_limit(256)).start()
    with kazoo_clients(server.hosts, 70) as crowd, kazoo_clients(f"{link.FAR}:{server.port}", 1) as far:
        pipeline(crowd, 20)
        assert sum(size for _, size in socket_memory(server)) < 40 * MIB
        pipeline(far, 200)
    # In such a crowd, the initial buffer is 16 KiB.
    assert link.peak_bytes > MIB


@RESOURCES
@pytest.mark.needs("root")
@isolated
def test_idle_long_links_leave_a_window_for_a_later_one(memory_limit, make_server):
    link = LongLink()
    server = make_server(LIMITED, prefix=memory_limit(128)).start()
    with kazoo_clients(f"{link.FAR}:{server.port}", 17) as (later, *crowd):
        pipeline(crowd, 40)
        link.peak_bytes = 0
        pipeline([later], 200)
    assert link.peak_bytes > MIB
