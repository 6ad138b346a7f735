"""The test suites of kazoo, the C client and Curator give the same results in production configurations as in the plain one.

A response that waits for a ping fails its test. By default a sample runs. MATRIX=all runs every test in every configuration, and
`benches/latencies matrix` compares their durations. With ZOOKEEPER_ORACLE=1 the servers are ZooKeeper's.
"""

import functools
import itertools
import os
import re

import matrix_suites
import production
import pytest
import timing

pytestmark = pytest.mark.also_in(part="matrix")

IS_FULL = os.environ.get("MATRIX") == "all"
CONFIGURATIONS = [
    "follower sasl epoll shards keeper audit memory",
    "observer sasl keeper feed memory",
    "tls sasl epoll shards feed memory",
    "tls follower sasl feed audit",
    "tls observer epoll shards keeper audit memory",
    "certificates shards keeper feed audit memory",
    "certificates follower epoll shards keeper",
    "certificates observer sasl epoll audit",
]
# A configuration has at most one of each pair. `certificates` is TLS with client certificates.
ALTERNATIVES = [{"tls", "certificates"}, {"follower", "observer"}]
SAMPLE_CONFIGURATION = "tls follower sasl feed audit"
SAMPLES = {"kazoo": "KazooDataWatcherTests::test_data_watcher$|test_lock_one|test_basic_queue|test_put", "c": "multi::testWatch"}
# With such sessions, the first ping comes after a test's time limit.
LONG_SESSIONS = {"minSessionTimeout": 1_800_000, "maxSessionTimeout": 1_800_000}
# These get the timeouts that they ask for. kazoo's waits for a session to expire. The C client's are about pings, or restart the server:
# that client pauses for a sixtieth of its session timeout before it reconnects.
NEED_SHORT_SESSIONS = {
    "kazoo": "test_lock_reconnect",
    "c": "testPing|testAuth|testRemoveWatchers|test.*WatcherAutoReset.*",
}
TIME_LIMIT_S = 1800 if IS_FULL else 240
# These expect an oversized request to close the connection without a response (T49 in tests/compatibility.md).
DEVIATIONS = ["test_create_large_value", "testBigAsyncMulti"]
# These expect a client to have no identity but the one that it adds. SASL and a certificate give it another, on ZooKeeper too.
NEED_ANONYMITY = ["plain_access", "testAuth", "test_create_makepath_incompatible_acls"]
# This expects ZCONNECTIONLOSS while no server runs. With TLS the C client reports ZSSLCONNECTIONERROR.
NEED_PLAIN_TEXT = ["testRemoveWatchers"]
# A suite that has fewer has ended early.
TESTS_MIN = {"kazoo": 200, "c": 30, "java": 25}


def cases():
    if IS_FULL:
        return list(itertools.product(matrix_suites.SUITES, CONFIGURATIONS))
    return [(suite, SAMPLE_CONFIGURATION) for suite in SAMPLES]


def is_among(name, short_names):
    return name.rpartition("::")[2] in short_names


def run(suite, options, tests):
    """Like `matrix_suites.run`, with long sessions for every test that allows them."""
    if not IS_FULL or suite not in NEED_SHORT_SESSIONS:
        return matrix_suites.run(suite, options, tests, LONG_SESSIONS)

    short = f".*::({NEED_SHORT_SESSIONS[suite]})$"
    results, output = matrix_suites.run(suite, options, f"^(?!{short}).*({tests})", LONG_SESSIONS)
    short_results, short_output = matrix_suites.run(suite, options, f"^(?={short}).*({tests})", {})
    assert short_results, short_output
    return results | short_results, output + short_output


@functools.cache
def plain_run(suite):
    return run(suite, [], "." if IS_FULL else SAMPLES[suite])


def test_the_configurations_cover_each_pair():
    rows = [set(), *(set(configuration.split()) for configuration in CONFIGURATIONS)]
    for first, second in itertools.combinations(production.OPTIONS, 2):
        seen = {(first in row, second in row) for row in rows}
        assert len(seen) == (3 if {first, second} in ALTERNATIVES else 4), (first, second)


@pytest.mark.time_limit(TIME_LIMIT_S)
@pytest.mark.parametrize("suite", matrix_suites.SUITES if IS_FULL else SAMPLES)
def test_the_plain_run_passes(suite):
    results, output = plain_run(suite)
    assert len(results) >= (TESTS_MIN[suite] if IS_FULL else 1), output
    failed = [name for name, result in results.items() if result.outcome == "failed"]
    assert [name for name in failed if not is_among(name, DEVIATIONS)] == [], output


@pytest.mark.time_limit(TIME_LIMIT_S)
@pytest.mark.parametrize(("suite", "configuration"), cases())
def test_a_configuration_changes_nothing(suite, configuration):
    plain, output = plain_run(suite)
    assert plain, output
    options = set(configuration.split())
    left_out = []
    if options & {"sasl", "certificates"}:
        left_out += NEED_ANONYMITY
    if options & {"tls", "certificates"}:
        left_out += NEED_PLAIN_TEXT
    names = [name for name in plain if not is_among(name, left_out)]
    tests = "|".join(f"^{re.escape(name)}$" for name in names)
    results, output = run(suite, configuration.split(), tests)
    outcomes = {name: result.outcome for name, result in results.items()}
    assert outcomes == {name: plain[name].outcome for name in names}, output
    for name in names:
        timing.record(name, results[name].seconds)
