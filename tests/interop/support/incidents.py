"""The incidents of test_incidents.py.

Each reproduces a kind of failure that a public report describes, or a variant with other victims. `report` is on GitHub.
A fault is a context manager: entering it breaks the site, and leaving it applies the remedy that `falconer status` or the manual gives.
"""

import concurrent.futures
import contextlib
import itertools
import shutil
import subprocess
import threading
from collections.abc import Callable
from dataclasses import dataclass

import prerequisites
import servers
import wire
from crowds import watch_megabyte
from feed_consumer import connect, metric
from on_call import SECRET, Site, delayed_log, frozen, killed, restart, wipe, write_secret


@dataclass
class Incident:
    report: str
    fault: Callable
    # Whether a stock client can still work.
    works: bool
    alert: str
    # Patterns for the findings of `falconer status`, and for the logs after the remedy.
    status: str
    log: str
    count: int = 3
    prepare: Callable = lambda _site: None


def hit(fault, role, count=1):
    return lambda site: fault(site.pick(role, count))


def setting(key, value):
    return lambda site: site.configure({key: value})


def use_epoll(site):
    for server in site.servers:
        server.flags += ["--runtime", "epoll"]


def closed_ports(site):
    return site.firewall([1, 2, 3])


@contextlib.contextmanager
def isolated_server(site):
    with site.firewall([1, 2, 3], only_new=True):
        restart(site.servers[0])
        yield


@contextlib.contextmanager
def unlinked_followers(site):
    """A new firewall rule spares the established links, so it shows only after a restart."""
    wire.eventually(lambda: servers.four_letters(site.servers[2].port, b"rqld") and site.pick("leader") == site.servers[2:], every_s=1)
    with site.firewall([1, 2], only_new=True):
        restart(site.servers[1])
        yield


@contextlib.contextmanager
def missed_rotation(site, then_restart=False):
    *rotated, missed = site.servers
    for server in rotated:
        write_secret(server, SECRET[::-1])
    if then_restart:
        wire.eventually(lambda: all("reloaded credentials" in server.log() for server in rotated))
        restart(missed)
    yield
    write_secret(missed, SECRET[::-1])


@contextlib.contextmanager
def bad_configuration(site):
    server = site.servers[2]
    server.settings["tickTime"] = "2s"
    restart(server)
    yield
    server.settings["tickTime"] = 500
    restart(server)


@contextlib.contextmanager
def corrupt_files(site):
    server = site.servers[2]
    server.kill()
    for path in server.data_dir.iterdir():
        if path.name != "myid":
            path.write_bytes(b"garbage!" * 2048)
    server.spawn()
    yield
    wipe(server)
    server.spawn()


@contextlib.contextmanager
def no_server_list(site):
    server = site.servers[2]
    settings = server.settings
    wipe(server)
    server.settings = {key: value for key, value in settings.items() if not key.startswith(("server.", "peer"))}
    server.spawn()
    yield
    wipe(server)
    server.settings = settings
    server.spawn()


@contextlib.contextmanager
def foreign_volume(site):
    server = site.servers[2]
    with Site() as other:
        other.start().falconer("create", "/other")
        other.servers[2].terminate()
        server.kill()
        shutil.rmtree(server.data_dir)
        other.servers[2].data_dir.rename(server.data_dir)
    server.spawn()
    yield
    wipe(server)
    server.spawn()


@contextlib.contextmanager
def duplicate_id(site):
    own = {"server.3": f"127.0.0.1:{servers.free_port()}:{servers.free_port()}", "admin.serverPort": servers.free_port()}
    clone = servers.Server(site.servers[2].settings | own, flags=["--id", "3"])
    site.callback(clone.remove)
    clone.spawn()
    yield
    clone.kill()


@contextlib.contextmanager
def one_voter(site):
    def set_role(role):
        site.configure({f"server.{number}": f"{addresses[number]}:{role}" for number in addresses})
        for server in site.servers:
            restart(server)

    addresses = {number: site.servers[0].settings[f"server.{number}"] for number in (2, 3)}
    set_role("observer")
    yield
    set_role("participant")


@contextlib.contextmanager
def leak(site):
    """Opens sessions until the server refuses one."""
    held = []
    with contextlib.suppress(wire.Closed, ConnectionError):
        while len(held) < 100:
            held.append(wire.open_session(site.servers[0].port, timeout_ms=600_000))
    yield
    for connection in held:
        connection.code(wire.CLOSE_SESSION, b"")
        connection.close()


@contextlib.contextmanager
def watch_leak(site):
    """Only the leaking client is refused, but its caches go stale without an error."""

    def watch_more():
        for number in itertools.takewhile(lambda _: not stop.wait(0.1), itertools.count()):
            client.code(wire.EXISTS, wire.string(f"/leak{number}") + b"\1")

    client, stop = wire.open_session(site.servers[0].port), threading.Event()
    site.callback(stop.set)
    threading.Thread(target=watch_more).start()
    yield
    stop.set()


@contextlib.contextmanager
def growing_watches(site):
    """The leak stops before the server delays anyone."""
    [server] = site.servers
    leaker, names = connect(server.port), itertools.count()
    while metric(server, "client_memory_percent") < 85:
        watch_megabyte(leaker, next(names))
    yield
    leaker.close()


@contextlib.contextmanager
def full_tree(site):
    client = wire.open_session(site.servers[0].port)
    client.create("/big")
    for size in (100_000, 1000):
        while client.code(wire.CREATE, wire.create_record("/big/n", bytes(size), flags=2)) == wire.OK:
            pass
    yield
    assert site.falconer("delete", "-r", "--yes", "/big").returncode == 0


def use_own_disk(site):
    directory = site.servers[0].data_dir
    prerequisites.require("root")
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4g", "tmpfs", directory], check=True)
    site.callback(subprocess.run, ["umount", "-l", directory], check=True)
    (directory / "myid").write_text("1")


@contextlib.contextmanager
def full_disk(site):
    def resize(size):
        return subprocess.run(["mount", "-o", f"remount,size={size}", directory], check=False).returncode == 0

    directory = site.servers[0].data_dir
    wire.eventually(lambda: resize(shutil.disk_usage(directory).used))
    yield
    assert resize("4g")


def expiring(**days):
    @contextlib.contextmanager
    def fault(site):
        site.issue(**days)
        restart(site.servers[0])
        yield
        site.issue()

    return fault


@contextlib.contextmanager
def bad_renewal(site):
    shutil.copy(site.home / "leaf.crt", site.home / "store.pem")
    yield
    site.issue()


@contextlib.contextmanager
def repeating(step, pause_s, threads=1):
    def repeat():
        while not stop.is_set():
            step()
            stop.wait(pause_s)

    stop = threading.Event()
    with concurrent.futures.ThreadPoolExecutor(threads) as pool:
        running = [pool.submit(repeat) for _ in range(threads)]
        try:
            yield
        finally:
            stop.set()
    for thread in running:
        thread.result()


def crash_loop(role):
    def fault(site):
        def crash():
            [server] = site.pick(role)
            server.kill()
            server.spawn()

        return repeating(crash, 9)

    return fault


def freeze_loop(site):
    def freeze():
        [leader] = site.pick("leader")
        others = [server for server in site.servers if server is not leader]
        with frozen([leader]):
            wire.eventually(lambda: "leader" in map(servers.mode, others), every_s=0.2)

    return repeating(freeze, 6)


def writers(server, data, count):
    """Clients that each wait for one write at a time."""

    def write():
        with contextlib.suppress(wire.Closed, OSError):
            if not hasattr(own, "session"):
                own.session = wire.open_session(server.port, timeout_ms=60_000)
            own.session.code(wire.SET_DATA, wire.set_data_record("/", data))

    own = threading.local()
    return repeating(write, 0.01, count)


@contextlib.contextmanager
def saturated_links(site):
    with site.throttled_links("8mbit"), writers(site.ensemble.leader(), bytes(50_000), 8):
        yield


@contextlib.contextmanager
def slow_follower_disks(site):
    with delayed_log(site.pick("follower", 2), "600ms"), writers(site.ensemble.leader(), b"", 2):
        yield


OOM_KILLS = "langfuse/langfuse-k8s#311"
DEADLOCK = "k3s-io/k3s#14479"
CLOSED_PORTS = "31z4/zookeeper-docker#2"
STUCK_FSYNC = "etcd-io/etcd#15247"
ROTATION = "strimzi/strimzi-kafka-operator#4769"
EXPIRED_CA = "strimzi/strimzi-kafka-operator#8861"
NOT_RELOADED = "apache/pulsar-helm-chart#359"
CONNECTIONS = "vmware-archive/kubeless#764"

TLS = {"count": 1, "prepare": Site.use_tls}
DOWN = "is not responding"
FAILING_LEADER = "The leader has failed"
SLOW_LINKS = "links between the leader and its followers are slow"
NO_LINK = "no link to each other"
# A process that is killed cannot log it. Its next start shows the gap.
RESTARTED = r"(?s)(serving clients on.*){%d}"

INCIDENTS = {
    "all killed": Incident("pravega/zookeeper-operator#548", hit(killed, "all"), False, "Outage", "None of the 3", RESTARTED % 6),
    "standalone killed": Incident(OOM_KILLS, hit(killed, "all"), False, "Outage", DOWN, RESTARTED % 2, 1),
    "majority killed": Incident(
        "pravega/zookeeper-operator#615", hit(killed, "follower", 2), False, "NoLeader", "No leader", "too few voters"
    ),
    "leader killed": Incident(OOM_KILLS, hit(killed, "leader"), True, "Down", DOWN, DOWN),
    "two of five killed": Incident(OOM_KILLS, hit(killed, "follower", 2), True, "Down", DOWN, DOWN, 5),
    "leader frozen": Incident(DEADLOCK, hit(frozen, "leader"), True, "Down", DOWN, DOWN),
    "majority frozen": Incident(DEADLOCK, hit(frozen, "follower", 2), False, "Outage", "No leader", "still no leader"),
    "leader crash loop": Incident(OOM_KILLS, crash_loop("leader"), True, "Degraded", FAILING_LEADER, FAILING_LEADER),
    "leader freeze loop": Incident(DEADLOCK, freeze_loop, True, "Degraded", FAILING_LEADER, FAILING_LEADER),
    "follower crash loop": Incident(OOM_KILLS, crash_loop("follower"), True, "CrashLoop", "has restarted", "has restarted"),
    "slow follower disks": Incident(
        STUCK_FSYNC, slow_follower_disks, True, "Degraded", "because the disk of", "because the disk of", 3, use_epoll
    ),
    "leader disk stalls": Incident(STUCK_FSYNC, hit(delayed_log, "leader"), True, "Degraded", "has stalled", "slow fsync", 3, use_epoll),
    "all disks stall": Incident(
        "etcd-io/etcd#9544", hit(delayed_log, "all"), False, "Outage|Unhealthy", "has stalled", "slow fsync", 3, use_epoll
    ),
    "standalone disk stalls": Incident(STUCK_FSYNC, hit(delayed_log, "all"), False, "Unhealthy", "has stalled", "slow fsync", 1, use_epoll),
    "disk full": Incident("apache/pulsar#10891", full_disk, True, "Unhealthy", "disk of .* full", "disk of .* full", 3, use_own_disk),
    "tree full": Incident(
        "ClickHouse/ClickHouse#109460",
        full_tree,
        False,
        "Unhealthy",
        "memory limit",
        "memory limit",
        3,
        setting("limits.tree_bytes_max", 8 << 20),
    ),
    "corrupt files": Incident(OOM_KILLS, corrupt_files, True, "Down", DOWN, "has no superblock"),
    "bad configuration": Incident("pravega/zookeeper-operator#315", bad_configuration, True, "Down", DOWN, "tickTime"),
    "no server list": Incident(
        "jcustenborder/puppet-confluent#84", no_server_list, True, "SplitBrain", "2 separate ensembles", "standalone"
    ),
    "foreign volume": Incident("etcd-io/etcd#3710", foreign_volume, True, "NotServing", "different clusters", "another cluster"),
    "duplicate id": Incident("31z4/zookeeper-docker#115", duplicate_id, True, "Degraded", "Duplicate server id 3", "duplicate server id 3"),
    "one voter": Incident(
        "pravega/zookeeper-operator#69", one_voter, True, "Degraded", "every quorum needs server 1", "every quorum needs"
    ),
    "missed rotation": Incident(ROTATION, missed_rotation, True, "Degraded", "different peer secrets", "different peer secrets"),
    "restart with old secret": Incident(ROTATION, lambda site: missed_rotation(site, True), True, "NotServing", "secret", "secret differs"),
    "leaf expired": Incident(NOT_RELOADED, expiring(leaf=0), False, "Unhealthy", "has expired", "has expired", **TLS),
    "intermediate expired": Incident(EXPIRED_CA, expiring(intermediate=0), False, "Unhealthy", "has expired", "has expired", **TLS),
    "root expires soon": Incident(EXPIRED_CA, expiring(root=4), True, "CertificateEnds", "in 3 days", "in 3 days", **TLS),
    "bad renewal": Incident(NOT_RELOADED, bad_renewal, True, "CertificateEnds", "cannot load its new", "cannot reload credentials", **TLS),
    "connection leak": Incident(
        CONNECTIONS,
        leak,
        False,
        "ClientsLockedOut",
        "maxClientCnxns",
        "maxClientCnxns",
        1,
        setting("maxClientCnxns", 60),
    ),
    "session leak": Incident(
        CONNECTIONS,
        leak,
        False,
        "ClientsLockedOut",
        "rejecting sessions",
        "sessions_max",
        1,
        setting("limits.sessions_max", 20),
    ),
    "watches fill the memory": Incident(
        "linkerd/linkerd#2460",
        growing_watches,
        True,
        "MemoryLow",
        "for watches",
        "for watches",
        1,
        setting("limits.memory_bytes_max", 192 << 20),
    ),
    "watch leak": Incident(
        "linkerd/linkerd#2460",
        watch_leak,
        True,
        "ClientsLockedOut",
        "rejecting watches",
        "watch rejected",
        1,
        setting("limits.watches_per_connection_max", 50),
    ),
}
# These need a network namespace.
NETWORK_INCIDENTS = {
    "peer ports closed": Incident(CLOSED_PORTS, closed_ports, False, "Outage", "No leader", "cannot establish peer link"),
    "one server cut off": Incident(CLOSED_PORTS, isolated_server, True, "NotServing", "too few voters", "still no leader"),
    "saturated links": Incident(STUCK_FSYNC, saturated_links, True, "Degraded", SLOW_LINKS, SLOW_LINKS),
    "followers unlinked": Incident(CLOSED_PORTS, unlinked_followers, True, "Degraded", NO_LINK, NO_LINK),
}
