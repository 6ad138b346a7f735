"""Nobody can hold up the others: whatever one client does, another one's small reads and writes go on, a newcomer is served, and
the server's memory stays within its budgets. The attacks themselves are in attacks.py, and go through TLS, too.

.ci/run has a few quick ones. ATTACKS=all, as in `.ci/long attacks`, runs all of them. A request that is not answered within the socket's timeout
fails a test; `benches/latencies attacks` compares how long the others take.
"""

import contextlib
import json
import os
import ssl
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest
import servers
import timing
import wire
from attacks import ATTACKS, LARGE_STEPS, TLS_ATTACKS
from crowds import watch_megabyte
from test_tls import tls_settings

pytestmark = [pytest.mark.also_in(part="attacks"), pytest.mark.falconer_only("ZooKeeper can be held up by most of these")]

QUICK = ["checks_under_a_long_list", "reads_behind_a_write_that_makes_them_long", "removals_that_are_refused", "long_multis", "many_watches_at_once"]
QUICK_WITH_TLS = ["reads_behind_a_write_that_makes_them_long", "requests_byte_by_byte", "a_flood_of_hellos", "half_a_handshake", "renegotiations", "lists_of_many_watches"]


ALL = os.environ.get("ATTACKS") == "all"


def chosen(attacks, quick):
    return attacks if ALL else [attack for attack in attacks if attack.__name__ in quick]


CHOSEN = chosen(ATTACKS, QUICK)
CASES = [(attack, "port") for attack in CHOSEN] + [(attack, "secure") for attack in chosen(ATTACKS + TLS_ATTACKS, QUICK_WITH_TLS)]

# What is under way when the server is told to end.
STOPPED = [
    "removals_that_are_not", "long_multis", "large_writes", "replies_that_nobody_reads", "the_same_node_a_thousand_times",
    "reads_behind_a_write_that_makes_them_long", "long_lists_between_writes", "a_crowd_that_watches_one_node", "many_watches_at_once",
    "watches_that_go_with_their_connection",
]

# Writes of several connections, for all of which there is one pipeline.
ADDING_UP = ["large_writes", "a_crowd_with_multis_that_are_not_quite_long", "large_sessions_that_close_together", "large_removals_one_after_the_other"]

# What a leader checks, or what travels between servers.
IN_AN_ENSEMBLE = [
    "checks_under_a_long_list", "long_identities_with_every_write", "lists_of_repeated_entries", "removals_that_are_refused", "long_multis", "syncs",
    "statistics_of_a_quota_again_and_again", "sessions_that_end_together", "a_subtree_of_a_hundred_thousand_nodes",
]

# What takes memory outside the tree.
GREEDY = [
    "reads_behind_a_write_that_makes_them_long", "replies_that_nobody_reads", "the_same_node_a_thousand_times", "large_writes",
    "many_watches_at_once", "long_paths_that_are_watched", "requests_that_never_end", "writes_whose_answers_nobody_reads",
    "a_crowd_that_hears_of_a_long_multi",
]

# All unread replies and unfinished requests together, and what the trees of the attacks take.
RESIDENT_MIB_MAX = 2500
# The tree of one attack.
LEFT_BEHIND_MIB_MAX = 500

SETTINGS = {
    "tickTime": 2000,
    "maxClientCnxns": 0,
    "4lw.commands.whitelist": "*",
    "DigestAuthenticationProvider.superDigest": "super:" + "x" * 27 + "=",
}


@pytest.fixture(scope="module")
def attacked():
    """One server for all of them: what one leaves behind is there for the next."""
    server = servers.Server(settings={**tls_settings(), **SETTINGS}).start()
    server.secure = wire.SecurePort(server.settings["secureClientPort"])
    yield server
    server.remove()


def like_another_machine(attack, *args):
    """In a thread that gets little of the processors while others want them: an attacker has a machine of its own. Beside other
    tests, that would starve the thread until the server's timeouts close its connections."""
    with ThreadPoolExecutor(initializer=lambda: os.nice(10 if "FALCONER_LATENCIES" in os.environ else 0)) as pool:
        return pool.submit(attack, *args).result()


def named(names, among=CHOSEN):
    return pytest.mark.parametrize("attack", [attack for attack in among if attack.__name__ in names], ids=lambda attack: attack.__name__)


@pytest.mark.time_limit(180 if ALL else 90)
@pytest.mark.parametrize("attack, way", CASES, ids=lambda part: getattr(part, "__name__", part))
def test_nobody_holds_up_the_others(attacked, attack, way):
    port = getattr(attacked, way)
    before_mib = attacked.resident_mib()
    check_attack(attack, way, attacked, port, port)

    # A snapshot in progress keeps the nodes that an attack has deleted. They would count against the next attacks.
    wire.eventually(lambda: attacked.resident_mib() < before_mib + LEFT_BEHIND_MIB_MAX, within_s=120, describe=attacked.resident_mib)


@pytest.mark.long_only(part="attacks")
@pytest.mark.time_limit(180)
@named(ADDING_UP, ATTACKS)
def test_the_writes_of_many_shards_do_not_add_up(attack):
    server = servers.Server(settings=SETTINGS, flags=["--shards", "16"]).start()
    try:
        check_attack(attack, "wide", server, server.port, server.port)
    finally:
        server.remove()


@pytest.mark.long_only(part="attacks")
@pytest.mark.time_limit(180)
@named(IN_AN_ENSEMBLE, ATTACKS)
def test_nobody_holds_up_the_clients_of_another_server(attack):
    ensemble = servers.Ensemble(3, {**servers.QUICK, **SETTINGS})
    try:
        leader = ensemble.start().leader()
        one, other = (server for server in ensemble.servers if server is not leader)
        check_attack(attack, "three", leader, one.port, other.port)
    finally:
        ensemble.remove()


@pytest.mark.long_only(part="attacks")
@pytest.mark.time_limit(180)
@pytest.mark.parametrize("way", ["port", "secure"])
@named(GREEDY, ATTACKS)
def test_the_others_are_served_while_memory_is_short(memory_limit, make_server, attack, way):
    limit_mib = 256
    server = make_server(tls_settings(**SETTINGS, maxSessionTimeout=600_000), prefix=memory_limit(limit_mib)).start()
    port = server.port if way == "port" else wire.SecurePort(server.settings["secureClientPort"])

    def anonymous_mib():
        return int(Path(f"/proc/{server.pid}/status").read_text().split("RssAnon:")[1].split()[0]) / 1024

    # Each is small, so that closing one does not end the shortage.
    watchers = []
    while anonymous_mib() < 0.8 * limit_mib:
        watchers.append(wire.open_session(server.port, timeout_ms=600_000))
        watch_megabyte(watchers[-1], 0)

    def attack_until_closed(*arguments):
        with contextlib.suppress(wire.Closed, ConnectionError, ssl.SSLEOFError):
            return attack(*arguments)

    watch_attack(attack_until_closed, "/attack", server, port, port)
    assert server.alive(), server.log()


def check_attack(attack, way, server, attacked_port, port):
    """`port`: where the bystander and the newcomer come. `server`: whose memory is looked at."""
    noticed, newcomer_s, resident = watch_attack(attack, f"/{attack.__name__}-{way}", server, attacked_port, port)
    worst = f"worst read {noticed['read_max']:.0f} ms, write {noticed['max']:.0f} ms in {noticed['calls']}"
    stalls = f"stalls of a core {noticed['cpu_stall']:.0f} ms, of the disk {noticed['disk_stall']:.0f} ms"
    measured = f"{attack.__name__}, {way}: {worst}, newcomer {newcomer_s * 1000:.0f} ms, {resident:.0f} MiB; {stalls}"
    print(measured)
    assert resident <= RESIDENT_MIB_MAX
    timing.record("longest read", noticed["read_max"] / 1000)
    timing.record("longest write behind a large step" if attack in LARGE_STEPS else "longest write", noticed["max"] / 1000)
    timing.record("newcomer", newcomer_s)


def watch_attack(attack, base, server, attacked_port, port):
    """What the bystander has noticed, the seconds that a newcomer needs, and the MiB of the server."""
    program = Path(__file__).with_name("bystander.py")
    command = [sys.executable, program, f"tls:{port}" if isinstance(port, wire.SecurePort) else str(port)]
    observer = wire.open_session(port)
    before = set(observer.children("/")[0])
    # It goes on until its standard input ends, also when this test fails.
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as bystander:
        wire.eventually(lambda: any(name.startswith("bystander-") for name in set(observer.children("/")[0]) - before))
        observer.ok(wire.CLOSE_SESSION)
        held = like_another_machine(attack, attacked_port, base)
        began = time.monotonic()
        newcomer = wire.open_session(port)
        newcomer.create(base + "-newcomer", b"new")
        assert newcomer.get_data(base + "-newcomer")[0] == b"new"
        newcomer_s = time.monotonic() - began
        out, _ = bystander.communicate()
    assert bystander.returncode == 0, "the bystander was not served"
    noticed, resident = json.loads(out), server.resident_mib()
    del held
    return noticed, newcomer_s, resident


@named(STOPPED)
def test_nobody_keeps_the_server_from_ending(attack):
    server = servers.Server(settings=SETTINGS).start()
    with ThreadPoolExecutor() as pool:
        try:
            attacker = pool.submit(attack, server.port, "/" + attack.__name__)
            wait([attacker], timeout=1)
            code, took_s = server.terminate()
        finally:
            server.remove()
        # It has lost its connections in the middle of something.
        attacker.exception()
    print(f"{attack.__name__}: ended within {took_s * 1000:.0f} ms")
    assert code == 0
    timing.record("shutdown", took_s)
