"""TTL nodes are deleted on time, and at the configured rate whatever the check interval."""

import time

import pytest
import servers
import wire

pytestmark = pytest.mark.falconer_only("ZooKeeper takes these settings from properties of its virtual machine")


def start_with_ttl_nodes(make_server, interval_ms, per_minute, count):
    settings = {"extendedTypesEnabled": "true", "znode.container.checkIntervalMs": interval_ms, "znode.container.maxPerMinute": per_minute}
    session = wire.open_session(make_server({**servers.QUICK, **settings}).start().port)
    session.create("/leases")
    for number in range(count):
        session.send(wire.CREATE_TTL, wire.ttl_record(f"/leases/{number}", 1))
    assert all(session.receive_reply().err == wire.OK for _ in range(count))
    return session


@pytest.mark.parametrize("interval_ms", [1, 10, 100])
def test_a_short_interval_keeps_the_rate(make_server, interval_ms):
    begin = time.monotonic()
    session = start_with_ttl_nodes(make_server, interval_ms, 12_000, 300)
    # One deletion per tick would take 75 s.
    wire.eventually(lambda: session.exists("/leases").num_children == 0, within_s=30)
    assert time.monotonic() - begin >= 300 / 200
