"""A real Prometheus evaluates the conditions that the Keeper alerts of Altinity's operator watch, while real servers suffer each fault."""

import resource

import pytest
import wire
from incidents import full_tree, use_epoll
from on_call import Site, delayed_log, injected, killed
from prometheus import Prometheus
from sessions import end, kazoo_client
from wire import eventually

pytestmark = [
    pytest.mark.slow,
    pytest.mark.time_limit(300),
    pytest.mark.falconer_only("ZooKeeper lacks Keeper's metrics"),
    pytest.mark.needs("prometheus"),
]

GAUGE = "ClickHouseAsyncMetrics_Keeper"
EVENTS = "ClickHouseProfileEvents_Keeper"
CONDITIONS = {
    "down": "up == 0",
    "latency": f"{GAUGE}MaxLatency > 500",
    "backlog": "ClickHouseMetrics_KeeperOutstandingRequests > 10",
    "ephemerals": f"{GAUGE}EphemeralsCount > 100",
    "descriptors": f"{GAUGE}OpenFileDescriptorCount / {GAUGE}MaxFileDescriptorCount > 0.8",
    "memory": f"{GAUGE}IsExceedingMemorySoftLimitHit == 1",
    "snapshots": f"increase({EVENTS}SnapshotCreationsFailed[5m]) > 0",
    # Only a corrupt tree causes this.
    "commits": f"increase({EVENTS}CommitsFailed[5m]) > 0",
    "lone leader": f"{GAUGE}SyncedFollowers < 1 and {GAUGE}IsLeader == 1",
    # The manual adds this one, because a leader that loses its quorum steps down.
    "no leader": f"absent({GAUGE}IsLeader == 1)",
}


def test_each_fault_meets_the_condition_of_its_alert():
    with Site() as site:
        site.callback(lambda: print(site.logs()))
        site.configure({"keeper.enabled": "true", "limits.tree_bytes_max": 8 << 20, "snapCount": 50})
        use_epoll(site)
        prometheus = Prometheus(site.home, site.start().admin_ports, interval="2s")
        site.callback(prometheus.end)
        prometheus.await_answer()

        def holding():
            return {name for name, query in CONDITIONS.items() if prometheus.values(query)}

        def expect(*names, meanwhile=lambda: True):
            eventually(lambda: meanwhile() and holding() >= set(names), 60, 1)

        eventually(lambda: prometheus.values(f"{EVENTS}CommitsFailed") == [0, 0, 0], 60, 1)
        assert not holding()

        [leader] = site.pick("leader")
        client = kazoo_client(leader)

        def write():
            # kazoo blocks once too many requests wait for a connection.
            for _ in range(30 if client.connected else 0):
                client.create_async("/e", ephemeral=True, sequence=True)
            return True

        with injected(site.pick("follower"), "pwrite64", "error=ENOSPC"):
            expect("ephemerals", "snapshots", meanwhile=write)
        with delayed_log(site.servers, "2s"):
            expect("backlog", "latency", meanwhile=write)
        end(client)
        eventually(lambda: site.falconer("status", "--ready").returncode == 0, every_s=1)

        with full_tree(site):
            expect("memory")

        resource.prlimit(leader.pid, resource.RLIMIT_NOFILE, (500, 500))
        for _ in range(400):
            site.callback(wire.connect(leader.port).close)
        expect("descriptors")

        with killed(site.pick("follower", 2)):
            expect("down", "no leader")
