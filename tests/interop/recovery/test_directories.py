"""A server that starts on stale, partial, foreign or mixed directories serves the correct data, or exits with the next step and changes
no file. All directories come from real runs."""

import os
import shutil
import subprocess
import time
from dataclasses import dataclass

import pytest
import servers
import tiers
from directories import copy, log_dir, read, remove, superblock, until, wait_for_segments, wait_for_service, with_log_dir, write

pytestmark = [pytest.mark.falconer_only("uses Falconer's data files"), pytest.mark.time_limit(120)]

ZOOKEEPER_FILES = servers.ROOT / "tests" / "golden" / "files" / "log"
SNAPSHOT_TXNS = 20
# Without these capabilities, file permissions apply to root too.
UNPRIVILEGED = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"] if os.geteuid() == 0 else []


@dataclass
class Refused:
    code: int
    cause: str
    next_step: str


CHECK = "Check that dataDir and dataLogDir are mounted"
STALE_LOG = Refused(3, "the log is an old or incomplete copy", "--from-this-server")
LOG_ENDS_EARLY = Refused(3, "the log ends before the snapshot", CHECK)
NO_SUPERBLOCK = Refused(3, "superblock are missing or corrupt", CHECK)
NO_SEGMENT = Refused(3, "the file is missing", CHECK)
SHORT_SEGMENT = Refused(3, "the file has the wrong length", CHECK)
FOREIGN = Refused(1, "belongs to another server", CHECK)
OTHER_ID = Refused(1, "belongs to server 2, but this is server 3", "Correct the id or dataDir")
MISPLACED = Refused(1, "is in the wrong directory", "Correct dataDir and dataLogDir")
READ_ONLY = Refused(1, "Permission denied", "write access")
NOT_A_FILE = Refused(1, "log.0000", "Replace it with a regular file")
ZOOKEEPER = Refused(1, "contains ZooKeeper data", "falconer import")
NOT_STANDALONE = Refused(1, "belongs to an ensemble,", "List the servers in the configuration")
QUARANTINED = Refused(1, "has quarantined its data", "List the servers in the configuration")


class Copies:
    """Named copies of both directories of a server, and the nodes that each copy holds."""

    def __init__(self):
        self.home = servers.fresh_dir()
        self.nodes = {}
        for kind in ("data", "log"):
            (self.home / "empty" / kind).mkdir(parents=True)
            shutil.copytree(ZOOKEEPER_FILES, self.home / "zookeeper" / kind / "version-2")
            shutil.copytree(ZOOKEEPER_FILES, self.home / "version-2" / kind)

    def take(self, name, server, nodes=()):
        remove(self.home / name)
        (self.home / name).mkdir()
        copy(server.data_dir, self.home / name / "data")
        copy(log_dir(server), self.home / name / "log")
        self.nodes[name] = set(nodes)

    def put(self, server, data, log):
        for kind, name, target in (("data", data, server.data_dir), ("log", log, log_dir(server))):
            remove(target)
            if name != "missing":
                copy(self.home / name / kind, target)


# Each fault modifies the directories `data` and `log` after they have been copied into place.


def files(data, log, pattern):
    """The files that match, or only the last one if the pattern starts with "newest "."""
    found = sorted(path for directory in (data, log) for path in directory.glob(pattern.removeprefix("newest ")))
    assert found, pattern
    return found[-1:] if pattern.startswith("newest ") else found


def fault(name):
    def named(function):
        function.__name__ = name
        return function

    return named


def without(*patterns):
    @fault(f"without {' '.join(patterns)}")
    def apply(data, log, _):
        for pattern in patterns:
            for path in files(data, log, pattern):
                path.unlink()

    return apply


def truncated(pattern):
    @fault(f"truncated {pattern}")
    def apply(data, log, _):
        for path in files(data, log, pattern):
            os.truncate(path, path.stat().st_size // 2)

    return apply


def taken_from(name, pattern):
    @fault(f"{pattern} from {name}")
    def apply(data, log, copies):
        for path in files(copies / name / "data", copies / name / "log", pattern):
            copy(path, (log if path.parent.name == "log" else data) / path.name)

    return apply


def read_only(pattern):
    @fault(f"read-only {pattern}")
    def apply(data, log, _):
        for path in [{"data": data, "log": log}[pattern]] if pattern in ("data", "log") else files(data, log, pattern):
            path.chmod(0o500)

    return apply


def swapped(data, log, _):
    data.rename(data.with_name("swap"))
    log.rename(data)
    data.with_name("swap").rename(log)


def log_in_data_dir(data, log, _):
    for path in log.glob("log.*"):
        path.rename(data / path.name)


def data_in_log_dir(data, log, _):
    for path in data.glob("s*"):
        path.rename(log / path.name)


def leftover_log_in_data_dir(data, log, _):
    copy(log / "log.0000", data / "log.0000")


def renamed_segment(_, log, __):
    copy(log / "log.0000", log / "log.0001")


def preallocated_but_not_copied(_, log, __):
    size = (log / "log.0000").stat().st_size
    os.truncate(log / "log.0000", 0)
    os.truncate(log / "log.0000", size)


def linked_segment(_, log, __):
    (log / "log.0000").rename(log / "moved")
    (log / "log.0000").symlink_to("moved")


def operator_files(data, log, _):
    (data / "notes").write_text("read-only")
    (data / "notes").chmod(0o400)
    (data / "link").symlink_to("notes")
    (data / "log.1").write_text("a rotated text log")
    (log / "lost+found").mkdir(mode=0)


def quarantine_requested(data, *_):
    (data / "damaged").mkdir()


def quarantined(data, log, _):
    for directory in (data, log):
        paths = list(directory.iterdir())
        (directory / "damaged-1").mkdir()
        for path in paths:
            path.rename(directory / "damaged-1" / path.name)


# Rows are the copy in dataDir, the copy in dataLogDir, a fault, and either the copy whose nodes are served or the refusal.
# t1 to t5 are successive copies of one server. t1 was taken during the run that ended in t2, t3 after kill -9, and only t4 and t5 have
# snapshots. "fork" continued from t3 differently.
STANDALONE = [
    *((name, name, None, name) for name in ("t1", "t3", "t5")),
    *((data, log, None, log) for data, log in [("t1", "t2"), ("t1", "t5"), ("t2", "t3"), ("t3", "t4"), ("t4", "t5"), ("t3", "fork")]),
    ("t2", "t1", None, STALE_LOG),
    ("t3", "t2", None, STALE_LOG),
    ("t4", "t3", None, LOG_ENDS_EARLY),
    ("t5", "t4", None, LOG_ENDS_EARLY),
    ("t4", "fork", None, Refused(3, "different histories", CHECK)),
    ("t5", "other", None, FOREIGN),
    ("other", "t5", None, FOREIGN),
    ("t5", "member", None, FOREIGN),
    ("member", "t5", None, FOREIGN),
    ("member", "member", None, NOT_STANDALONE),
    *((name, "t5", None, NO_SUPERBLOCK) for name in ("empty", "missing", "zookeeper")),
    *(("t5", name, None, NO_SEGMENT) for name in ("empty", "missing", "zookeeper")),
    ("zookeeper", "empty", None, ZOOKEEPER),
    ("missing", "zookeeper", None, ZOOKEEPER),
    ("version-2", "version-2", None, ZOOKEEPER),
    *(("t5", "t5", misplace, MISPLACED) for misplace in (swapped, log_in_data_dir, data_in_log_dir)),
    *(("t5", "t5", read_only(name), READ_ONLY) for name in ("data", "log", "lock", "superblock.copy", "log.0000")),
    ("t5", "t5", leftover_log_in_data_dir, "t5"),
    ("t5", "t5", operator_files, "t5"),
    ("t5", "t5", linked_segment, NOT_A_FILE),
    ("t5", "t5", without("superblock"), "t5"),
    ("t5", "t5", truncated("superblock.copy"), "t5"),
    ("t5", "t5", without("superblock*"), NO_SUPERBLOCK),
    ("t5", "t5", truncated("superblock*"), NO_SUPERBLOCK),
    ("t5", "empty", without("superblock*"), NO_SUPERBLOCK),
    ("t5", "t5", without("newest snapshot.*"), "t5"),
    ("t5", "t5", truncated("snapshot.*"), "t5"),
    ("t5", "t4", without("newest snapshot.*"), LOG_ENDS_EARLY),
    ("t5", "t5", without("log.0000"), NO_SEGMENT),
    ("t5", "t5", without("log.0001"), "t5"),
    ("t5", "t5", without("log.0001", "newest-segment"), NO_SEGMENT),
    ("t5", "t5", truncated("log.0000"), SHORT_SEGMENT),
    ("t3", "t3", preallocated_but_not_copied, STALE_LOG),
    ("t5", "t5", preallocated_but_not_copied, Refused(3, "missing or unreadable", CHECK)),
    ("t5", "t5", renamed_segment, Refused(1, "renamed or copied", CHECK)),
    ("t5", "t5", taken_from("t1", "superblock"), "t5"),
    ("t5", "t5", taken_from("t1", "superblock*"), "t5"),
    ("t5", "t5", taken_from("other", "superblock*"), FOREIGN),
    ("t5", "t5", taken_from("other", "snapshot.*"), "t5"),
    ("t3", "t3", taken_from("t2", "log.0000"), STALE_LOG),
    ("t3", "t3", taken_from("t5", "snapshot.*"), STALE_LOG),
    ("t5", "t5", quarantine_requested, QUARANTINED),
    ("member", "member", quarantined, QUARANTINED),
]

# Server 3 of a running ensemble. "now" is its current copy, and "old" one from an earlier epoch of the same disk. "peer" is a copy of
# server 2, and "stranger" of server 3 of another ensemble. The outcome is a refusal, or whether the server quarantines its files.
MEMBER = [
    ("now", "now", None, False),
    ("now", "now", without("superblock", "newest snapshot.*"), False),
    ("now", "now", operator_files, False),
    ("old", "now", None, True),
    ("now", "old", None, True),
    pytest.param("empty", "now", None, True, marks=tiers.RECOVERY),
    pytest.param("now", "missing", None, True, marks=tiers.RECOVERY),
    pytest.param("now", "now", truncated("log.0000"), True, marks=tiers.RECOVERY),
    pytest.param("now", "now", preallocated_but_not_copied, True, marks=tiers.RECOVERY),
    pytest.param("now", "now", quarantine_requested, True, marks=tiers.RECOVERY),
    pytest.param("missing", "empty", None, False, marks=tiers.RECOVERY),
    ("peer", "peer", None, OTHER_ID),
    ("peer", "empty", None, OTHER_ID),
    ("now", "peer", None, FOREIGN),
    ("now", "stranger", None, FOREIGN),
    ("stranger", "now", None, FOREIGN),
    ("now", "t5", None, FOREIGN),
    ("zookeeper", "zookeeper", None, ZOOKEEPER),
    *(("now", "now", misplace, MISPLACED) for misplace in (swapped, log_in_data_dir, data_in_log_dir)),
    *(("now", "now", read_only(name), READ_ONLY) for name in ("data", "log.0000")),
]


def rows(table):
    values = [getattr(row, "values", row) for row in table]
    ids = [f"{data}+{log}" + (f" {fault.__name__}" if fault else "") for data, log, fault, _ in values]
    return pytest.mark.parametrize("data, log, fault, outcome", table, ids=ids)


def standalone():
    return with_log_dir(servers.Server(settings={}, flags=["--shards", "1"], prefix=UNPRIVILEGED))


def three_servers():
    ensemble = servers.Ensemble(3, {**servers.QUICK, "snapCount": SNAPSHOT_TXNS})
    for number, server in enumerate(ensemble.servers, 1):
        with_log_dir(server)
        server.flags, server.prefix = ["--shards", "1", "--id", str(number)], UNPRIVILEGED
        (server.data_dir / "myid").unlink()
    return ensemble


def write_until_snapshot(server, prefix):
    before, nodes = set(server.data_dir.glob("snapshot.*")), set()
    while set(server.data_dir.glob("snapshot.*")) <= before:
        nodes |= write(server, f"{prefix}{len(nodes)}", SNAPSHOT_TXNS // 2)
    return nodes


def run(server, prefix, snapshots=False):
    """Starts the server, writes, and stops it. Returns the new nodes."""
    server.settings["snapCount"] = SNAPSHOT_TXNS if snapshots else 1_000_000
    nodes = (write_until_snapshot if snapshots else write)(wait_for_segments(server.start()), prefix)
    wait_for_snapshot_commit(server)
    assert server.terminate()[0] == 0
    return nodes


def wait_for_snapshot_commit(server):
    """Waits until the superblock refers to the newest snapshot, if there is one."""

    def is_committed():
        newest = max(server.data_dir.glob("snapshot.*"), default=None)
        return newest is None or newest.name in superblock(server)

    until(server.log, is_committed)


@pytest.fixture(scope="module")
def copies():
    made, server, other, ensemble = Copies(), standalone(), standalone(), three_servers()
    try:
        nodes = write(wait_for_segments(server.start()), "a")
        made.take("t1", server, nodes)
        nodes |= write(server, "b")
        server.terminate()
        made.take("t2", server, nodes)
        nodes |= write(server.start(), "c")
        server.kill()
        made.take("t3", server, nodes)
        for name in ("t4", "t5"):
            nodes |= run(server, name, snapshots=True)
            made.take(name, server, nodes)
        made.put(server, "t3", "t3")
        made.take("fork", server, made.nodes["t3"] | run(server, "d") | run(server, "e"))
        made.take("other", other, run(other, "f", snapshots=True))

        stranger = ensemble.start().servers[2]
        write(stranger, "g")
        stranger.terminate()
        for name in ("member", "stranger"):
            made.take(name, stranger)
    finally:
        for used in (server, other, ensemble):
            used.remove()
    yield made
    shutil.rmtree(made.home)


def file_states(server):
    """The identity and change time of every file, except those that only describe the running process."""
    paths = [path for directory in (server.data_dir, log_dir(server)) for path in directory.rglob("*")]
    return {path: (path.lstat().st_ino, path.lstat().st_ctime_ns) for path in paths if path.name not in ("lock", "token")}


def assert_refused(server, refusal):
    before = file_states(server)
    server.spawn()
    until(server.log, lambda: server.serves() or not server.alive())
    assert not server.alive(), f"the server started:\n{server.log()}"
    message = server.log().splitlines()[-1]
    assert server.wait() == refusal.code, server.log()
    assert refusal.cause in message and refusal.next_step in message and str(server.home) in message, server.log()
    assert file_states(server) == before


def arrange(server, copies, data, log, fault):
    copies.put(server, data, log)
    if fault:
        fault(server.data_dir, log_dir(server), copies.home)


@pytest.fixture
def lone_server():
    server = standalone()
    yield server
    if server.alive():
        server.kill()
    for directory in (server.data_dir, log_dir(server), server.home):
        remove(directory)


@rows(STANDALONE)
def test_a_standalone_server(copies, lone_server, data, log, fault, outcome):
    arrange(lone_server, copies, data, log, fault)
    if isinstance(outcome, Refused):
        return assert_refused(lone_server, outcome)
    assert read(wait_for_service(lone_server.spawn())) == copies.nodes[outcome]
    # The directories must be consistent from now on.
    nodes = copies.nodes[outcome] | write(lone_server, "later", 1)
    lone_server.kill()
    assert read(wait_for_service(lone_server.spawn())) == nodes


@pytest.mark.parametrize("fault, refusal", [(truncated("log.0000"), SHORT_SEGMENT), (taken_from("single", "log.0000"), STALE_LOG)])
def test_the_only_voter_of_an_ensemble_keeps_its_files(copies, lone_server, fault, refusal):
    lone_server.settings |= {"standaloneEnabled": "false", "server.1": f"127.0.0.1:{servers.free_port()}:{servers.free_port()}"}
    lone_server.flags += ["--id", "1"]
    run(lone_server, "a")
    copies.take("single", lone_server)
    run(lone_server, "b")
    fault(lone_server.data_dir, log_dir(lone_server), copies.home)
    assert_refused(lone_server, refusal)


@pytest.mark.parametrize("name", [pytest.param("t3", marks=tiers.RECOVERY), pytest.param("t5", marks=tiers.RECOVERY)])
def test_data_from_before_a_rollback_to_zookeeper_is_refused(copies, lone_server, make_server, name):
    copies.put(lone_server, name, name)
    export = [servers.BINARY, "export", "--from", f"{lone_server.data_dir},{log_dir(lone_server)}", "--to", lone_server.data_dir]
    subprocess.run(export, check=True, capture_output=True)
    zookeeper = make_server(data_dir=lone_server.data_dir, apache=True).start()
    write(zookeeper, "rolled-back", 1)
    zookeeper.kill()
    assert_refused(lone_server, Refused(1, "newer than this server's data", "falconer import"))


@pytest.fixture(scope="module")
def ensemble(copies):
    made = three_servers()
    try:
        made.nodes = write_until_snapshot(made.start().servers[2], "first")
        made.servers[1].terminate()
        copies.take("peer", made.servers[1])
        wait_for_service(made.servers[1].spawn())
        yield made
    finally:
        made.remove()


def stop_and_copy(ensemble, copies, name):
    """Copies the directories of server 3, unless it has been stopped since its last copy."""
    server = ensemble.servers[2]
    if server.alive():
        ensemble.nodes |= write(server, f"before{len(ensemble.nodes)}", 1)
        wait_for_snapshot_commit(server)
        # An old log is detected by its watermark, which the leader records only with a heartbeat.
        time.sleep(1)
        server.terminate()
        copies.take(name, server)


def resume(ensemble, copies):
    server = ensemble.servers[2]
    if not server.alive():
        copies.put(server, "now", "now")
        wait_for_service(server.spawn())


@rows(MEMBER)
def test_a_member(copies, ensemble, data, log, fault, outcome):
    server = ensemble.servers[2]
    if "old" in (data, log):
        resume(ensemble, copies)
        stop_and_copy(ensemble, copies, "old")
        for other in ensemble.servers[:2]:
            other.terminate()
        ensemble.start()
    stop_and_copy(ensemble, copies, "now")
    arrange(server, copies, data, log, fault)
    if isinstance(outcome, Refused):
        return assert_refused(server, outcome)
    earlier = set(server.data_dir.glob("damaged-*"))
    ensemble.nodes |= write(ensemble.servers[0], f"meanwhile{len(ensemble.nodes)}", 1)
    assert read(wait_for_service(server.spawn())) == ensemble.nodes
    assert (set(server.data_dir.glob("damaged-*")) != earlier) == outcome, server.log()
    for directory in [*server.data_dir.glob("damaged-*"), *log_dir(server).glob("damaged-*")]:
        remove(directory)


@pytest.mark.parametrize("name", ["stranger", "t5"])
def test_a_member_with_all_files_of_another_cluster_serves_nothing(copies, ensemble, name):
    server = ensemble.servers[2]
    stop_and_copy(ensemble, copies, "now")
    copies.put(server, name, name)
    server.spawn()
    try:
        until(server.log, lambda: "another ensemble" in server.log() or "belongs to another cluster" in server.log())
        assert not server.serves() and servers.mode(server) not in ("leader", "follower")
        assert read(ensemble.servers[0]) == ensemble.nodes
    finally:
        server.kill()
