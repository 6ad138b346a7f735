"""Whatever succeeded on an earlier release succeeds on this build, with the same result.

A seeded sequence of requests, commands, feeds and restarts runs three times: on the release, on this build, and with an upgrade in the
middle. RELEASE_SEEDS is the number of sequences.
"""

import hashlib
import os
import random
import subprocess

import prerequisites
import pytest
import servers
import tiers
import wire
from feed_consumer import (
    ANN,
    FEED_STOP,
    FEED_XID,
    POSITION,
    SETTINGS,
    SNAPSHOT,
    ZXID,
    Consumer,
    FeedEndedError,
    connect,
    feed_record,
    last_zxid,
)

RELEASES = {version: prerequisites.release_binary(version) for version in prerequisites.RELEASES}
pytestmark = [tiers.UPGRADE, pytest.mark.falconer_only("compares releases of Falconer")]

MB = 1_000_000
# Less than a log segment.
BURST_MB = 50
FEED_SELECT, REMOVE_RECURSIVE = 2023, 503
# The steps whose result was wrong up to a release, and the words of the changelog about it.
CORRECTED = {
    "feed_of_protected_history": ("0.2.0", "protected after their creation"),
    "feed_of_nested_paths": ("0.3.0", "a path below another of its paths"),
}
# Sizes on both sides of the thresholds at which the server takes another path or applies a limit.
SIZES = {
    # A batch's buffer, ZooKeeper's frame limit, and copying a write in steps.
    "write_value": [0, 200_000, 300_000, MB, 3 * MB, 5 * MB],
    # Applying and listing on a background thread.
    "write_children": [10, 4000, 6000, 20_000],
    # The feed's buffer, and the usual size of the change files, which also hold previous values.
    "overwrite": [1, 20, 150],
    # The tree that release 0.3.0 would load for a rebuild.
    "grow_tree": [1, 40],
    # The index of the ACLs of deleted nodes.
    "delete_protected": [10, 30_000],
    # The copies from the tree that one batch records.
    "set_acls": [1, 40],
    # Truncation in the audit log, and the limit on identities.
    "log_in": [10, 2000, 60_000],
    # Setting watches in chunks.
    "restore_watches": [10, 20_000],
}
FEEDS = ["feed_from_zero", "feed_one_back", "feed_from_saved", "feed_snapshot", "feed_of_protected_history", "feed_of_nested_paths"]


def sequence(seed):
    """Returns the steps before and after the upgrade. An odd seed starts no feed before it, so nothing has been recorded."""
    rng = random.Random(seed)
    sized = [(name, size) for name, sizes in SIZES.items() for size in sizes]
    rng.shuffle(sized)
    feeds, others = [(name,) for name in FEEDS], [("restart", "kill"), ("restart", "terminate"), ("commands",)]
    halves = [sized[::2] + others + ([] if seed % 2 else feeds + [("save_position",)]), sized[1::2] + others + feeds]
    for half in halves:
        rng.shuffle(half)
    return [("prepare",), *([] if seed % 2 else [("save_position",)]), *halves[0]], [*halves[1], ("save_position",), *feeds]


def digest(value):
    text = repr(value)
    return text if len(text) < 300 else hashlib.sha256(text.encode()).hexdigest()


def content(changes):
    """Leaves out zxids and times, which differ between runs."""
    return [(change.kind, change.path, hash(change.data), change.stat and change.stat.version) for change in changes]


def is_filled(segment):
    with segment.open("rb") as file:
        size = file.seek(0, os.SEEK_END)
        return size > 0 and os.lseek(file.fileno(), 0, os.SEEK_HOLE) == size


class Run:
    """The steps. Each returns its result, or raises if it fails."""

    def __init__(self, server):
        self.server, self.positions, self.count, self.client = server, [], 0, None

    def start(self, binary):
        self.binary = binary
        self.server.falconer_command = lambda: [binary, "serve", self.server.write_config(self.server.settings), "--shards", "2"]
        self.client = connect(self.server.start().port)
        self.client.sock.settimeout(120)
        self.client.auth("digest", b"ann:pw")

    def run(self, steps):
        results = []
        for name, *arguments in steps:
            self.count += 1
            self.wait_for_segments()
            try:
                results.append((True, digest(getattr(self, name)(*arguments))))
            except (wire.Refused, wire.Closed, FeedEndedError, subprocess.CalledProcessError, LookupError) as error:
                results.append((False, repr(error)))
            self.client.set_data("/app", str(self.count).encode())
        return results

    def wait_for_segments(self):
        """Waits until the new log segments are zero-filled.

        A server that has none ready reuses its oldest segment, so the speed of the disk would decide how far back a feed can start.
        """
        wire.eventually(lambda: all(map(is_filled, self.server.data_dir.glob("log.*"))), within_s=120)

    def restart(self, how):
        getattr(self.server, how)()
        self.start(self.binary)
        return sorted(self.client.children("/app")[0])

    def create_all(self, paths, acl=wire.OPEN):
        for first in range(0, len(paths), 10_000):
            self.client.multi(*[(wire.CREATE, wire.create_record(path, acl=acl)) for path in paths[first : first + 10_000]])

    def prepare(self):
        self.create_all(["/app", "/bulk", "/bulk/large", "/nested", "/nested/a", "/nested/a/b", "/private", "/private/old"])
        for path in ("/nested/a", "/private/old"):
            self.client.ok(wire.SET_ACL, wire.set_acl_record(path, ANN))

    def write_value(self, size):
        path = self.client.create(f"/app/value-{self.count}", random.Random(size).randbytes(size))
        return hash(self.client.get_data(path)[0])

    def write_children(self, count):
        parent = self.client.create(f"/app/parent-{self.count}")
        self.create_all([f"{parent}/{number}" for number in range(count)])
        return sorted(self.client.children(parent)[0])

    def overwrite(self, count):
        versions = []
        for number in range(count):
            if number % BURST_MB == 0:
                self.wait_for_segments()
            versions.append(self.client.set_data("/bulk/large", bytes(MB)).version)
        return versions

    def grow_tree(self, count):
        return [self.client.create(f"/bulk/{self.count}-{number}", bytes(MB)) for number in range(count)]

    def delete_protected(self, count):
        top = self.client.create(f"/bulk/jobs-{self.count}")
        self.create_all([f"{top}/{number}{child}" for number in range(count) for child in ("", "/state")], ANN)
        self.client.ok(REMOVE_RECURSIVE, wire.string(top) + wire.i32(100_000))

    def set_acls(self, count):
        paths = [self.client.create(f"/app/acl-{self.count}-{number}", bytes(700_000)) for number in range(count)]
        for path in paths:
            self.client.send(wire.SET_ACL, wire.set_acl_record(path, wire.OPEN))
        return [self.client.receive_reply().err for _ in paths]

    def log_in(self, size):
        client = connect(self.server.port)
        client.auth("digest", b"u" * size + b":x")
        path = client.create(f"/bulk/own-{self.count}", acl=ANN)
        return client.ok(wire.GET_ACL, wire.string(path)).acl()

    def restore_watches(self, count):
        client = connect(self.server.port)
        client.ok(wire.SET_WATCHES, wire.set_watches_record(0, ["/app"], [f"/missing/{number}" for number in range(count)]))
        return client.take_events()

    def commands(self):
        def output(*words):
            return subprocess.run([self.binary, *words, "--server", self.server.hosts], capture_output=True, check=True).stdout

        return output("create", f"/app/command-{self.count}", "text"), output("get", "/app"), output("ls", "/app")

    def changes(self, path, start, position=(0, 0, 0)):
        end, consumer = last_zxid(self.client), Consumer(self.server.port, path, start, position)
        consumer.connection.sock.settimeout(120)
        consumer.reach(end).connection.close()
        return content(consumer.nodes), [content(group.changes) for group in consumer.groups]

    def save_position(self):
        consumer = Consumer(self.server.port, "/app").reach()
        consumer.connection.close()
        self.positions.append(consumer.position)

    def feed_from_zero(self):
        return self.changes("/app", ZXID)

    def feed_one_back(self):
        return self.changes("/app", ZXID, (0, self.client.set_data("/app", b"last").mzxid - 1, 0))

    def feed_from_saved(self):
        return self.changes("/app", POSITION, self.positions[0])

    def feed_snapshot(self):
        return self.changes("/app", SNAPSHOT)

    def feed_of_protected_history(self):
        return self.changes("/private", ZXID)

    def feed_of_nested_paths(self):
        consumer = Consumer(self.server.port, "/nested").reach()
        consumer.connection.send(FEED_STOP)
        while consumer.connection.receive_reply().xid == FEED_XID:
            pass
        consumer.position, filters = None, wire.i32(0) + bytes(2)
        consumer.connection.ok(FEED_SELECT, feed_record("/nested", SNAPSHOT) + wire.i32(1) + wire.string("/nested/a/b") + filters)
        return content(consumer.reach().nodes)


def results_of(make_server, seed, binaries):
    server = make_server(SETTINGS | {"jute.maxbuffer": 8 * MB, "audit.enable": "true"})
    server.settings["audit.file"] = server.home / "audit.log"
    run, results = Run(server), []
    for steps, binary in zip(sequence(seed), binaries, strict=True):
        # Release 0.1.0 rejects this key.
        if seed % 2 == 0 and binary != RELEASES.get("0.1.0"):
            server.settings["feed.retention_s"] = 86_400
        run.start(binary)
        results += run.run(steps)
        server.terminate()
    server.remove()
    return results


@pytest.mark.time_limit(1200)
@pytest.mark.parametrize("seed", range(int(os.environ.get("RELEASE_SEEDS", "2"))))
@pytest.mark.parametrize("release", [pytest.param(version, marks=pytest.mark.needs(f"release-{version}")) for version in RELEASES])
def test_what_succeeded_on_a_release_succeeds_with_the_same_result(make_server, monkeypatch, release, seed):
    # It waits for the zeros of the log segments.
    monkeypatch.setattr(servers, "VARIABLES", {})
    halves, old, new = sequence(seed), RELEASES[release], servers.BINARY
    steps, expected = [*halves[0], *halves[1]], results_of(make_server, seed, [old, old])
    assert sum(succeeded for succeeded, _ in expected) > len(steps) // 2
    corrected = {name for name, (last, _) in CORRECTED.items() if release <= last}
    for binaries in ([old, new], [new, new]):
        compared = zip(steps, expected, results_of(make_server, seed, binaries), strict=True)
        assert [(step, was, now) for step, was, now in compared if was[0] and now != was and not (step[0] in corrected and now[0])] == []


def test_every_corrected_result_is_in_the_changelog():
    changelog = " ".join((servers.ROOT / "CHANGELOG.md").read_text().split())
    assert [words for _, words in CORRECTED.values() if words not in changelog] == []
