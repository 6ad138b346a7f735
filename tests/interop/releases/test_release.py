"""The current build opens the data and backups of every release in tests/releases, and keeps the last one's interface."""

import json
import shutil
import subprocess

import keeper
import pytest
import release
import servers
import wire
from feed_consumer import POSITION, Consumer, metric
from loadgen_runs import report

pytestmark = [pytest.mark.falconer_only("compares with Falconer's own releases"), pytest.mark.time_limit(180)]

SETTINGS = {**release.SETTINGS, "znode.container.checkIntervalMs": 200}
QUOTA_EXCEEDED = -125
# The changelog has the upgrade steps.
REMOVED_SETTINGS = set()
EXPORT = "mkdir exported && falconer export --from restored --to exported"
UPGRADED_COMMANDS = {EXPORT: f"{EXPORT} --extended-types"}
VERSIONS = sorted(path for path in release.RELEASES.iterdir() if path.is_dir())
SINCE_0_4_0 = pytest.mark.parametrize("fixtures", VERSIONS[3:], ids=lambda path: path.name)


@pytest.fixture(params=VERSIONS, ids=lambda path: path.name)
def fixtures(request):
    return request.param


@pytest.fixture
def interface():
    return json.loads((VERSIONS[-1] / "interface.json").read_text())


def unpacked(archive):
    directory = servers.fresh_dir()
    subprocess.run(["tar", "-xJf", archive, "--no-same-owner", "-C", directory], check=True)
    yield directory
    shutil.rmtree(directory)


@pytest.fixture
def data(fixtures):
    yield from unpacked(fixtures / "data.tar.xz")


@pytest.fixture
def format_1():
    yield from unpacked(release.RELEASES / "format-1.tar.xz")


def format_version(directory):
    return int.from_bytes((directory / "superblock").read_bytes()[8:12], "little")


def expected(data, name):
    return json.loads((data / "expected.json").read_text())[name]


def test_commands_and_flags_are_accepted(interface):
    lines = [f"{command} {use}" for command, uses in interface["flags"].items() for use in ["", *uses]]
    # Arguments before --help are parsed, so an unknown one is still an error.
    assert release.falconer("ls", "--no-such-flag", "--help").returncode == 2
    assert [line for line in lines if release.falconer(*line.split(), "--help").returncode != 0] == []


def test_settings_take_effect(interface, tmp_path):
    broken = {}
    for key, (file_name, text, name, value) in interface["settings"].items():
        effective = release.effective_settings(tmp_path, file_name, text)
        if effective is None or effective.get(name) != value:
            broken[key] = "rejected" if effective is None else f"{name} is {effective.get(name)!r}, not {value!r}"
    assert broken == dict.fromkeys(REMOVED_SETTINGS, "rejected")


@pytest.mark.parametrize("name", release.OBSERVERS)
def test_exit_codes_routes_fields_and_metrics_remain(interface, name):
    observed = release.OBSERVERS[name]()
    expected = {UPGRADED_COMMANDS.get(subject, subject): facts for subject, facts in interface[name].items()}
    missing = {subject: sorted(set(facts) - observed[subject]) for subject, facts in expected.items()}
    assert {subject: facts for subject, facts in missing.items() if facts} == {}


def check_contents(members, contents):
    """Every server has the release's tree. Its sessions, ACLs, quotas, sequence numbers, containers and TTLs still work."""
    sessions = []
    for session, password in contents["sessions"]:
        sessions.append(wire.open_session(members[0].port, timeout_ms=30000, session=session, password=bytes.fromhex(password)))
        assert sessions[-1].hello.session == session
    for member in members:
        assert release.tree(member) == contents["tree"]
    client = wire.open_session(members[0].port, timeout_ms=30000)
    assert client.code(wire.CREATE, wire.create_record("/limited/second")) == QUOTA_EXCEEDED
    for session in sessions:
        session.ok(wire.CLOSE_SESSION)
    for base in ("/early", "/late"):
        assert client.code(wire.GET_DATA, wire.path_watch(f"{base}/acl-digest")) == wire.NO_AUTH
        assert client.create(f"{base}/queue/item-", flags=wire.SEQUENTIAL) == f"{base}/queue/item-0000000008"
        assert client.exists(f"{base}/here-0") is None
        client.delete(f"{base}/container/child")
    wire.eventually(lambda: not any(map(client.exists, ["/early/container", "/late/container", f"{release.EXPIRING}/ttl"])))
    assert client.exists("/early/ttl") and client.exists("/late/ttl")
    client.ok(wire.CLOSE_SESSION)


def check_standalone(server, contents):
    check_contents([server.start()], contents)
    # The current build must also read what it has appended to the release's files.
    before = release.tree(server)
    server.kill()
    assert release.tree(server.start()) == before


@pytest.mark.parametrize("directory, version", [("standalone", 2), ("restored", 1)])
def test_a_data_directory_opens(data, make_server, directory, version):
    assert format_version(data / directory) == version
    check_standalone(make_server(SETTINGS, data_dir=data / directory), expected(data, "standalone"))


@pytest.mark.parametrize("backup", ["full.backup", "continuous"])
def test_a_backup_is_restored(data, make_server, backup):
    check_backup(data, make_server, backup)


def check_backup(data, make_server, backup):
    server = make_server(SETTINGS)
    release.succeed("verify", data / backup)
    release.succeed("restore", data / backup, "--data-dir", server.data_dir)
    check_standalone(server, expected(data, "standalone"))


def test_a_dump_is_loaded(data, make_server):
    server = make_server(SETTINGS).start()
    with (data / "late.dump").open() as dump:
        command = [servers.BINARY, "load", "/late", "--server", server.hosts, "--auth", "digest:admin:secret"]
        subprocess.run(command, stdin=dump, timeout=60, check=True)

    def persistent(tree):
        return {path: (value, acl) for path, (value, _, acl) in tree.items() if path.startswith("/late") and not is_ephemeral(path)}

    def is_ephemeral(path):
        return "/here-" in path or "/lock-" in path

    assert persistent(release.tree(server)) == persistent(expected(data, "standalone")["tree"])


@pytest.mark.parametrize("fixtures", [path for path in VERSIONS if path.name not in ("0.1.0", "0.2.0")], ids=lambda path: path.name)
def test_a_feed_resumes_from_the_change_files(data, make_server):
    feed = expected(data, "feed")
    server = make_server({**release.SETTINGS, "maxSessionTimeout": 600_000}, data_dir=data / "feed").start()
    consumer = Consumer(server.port, "/", POSITION, feed["start"]).reach(feed["end"])
    assert release.feed_groups(consumer)[: len(feed["groups"])] == feed["groups"]
    assert metric(server, "feed_rebuilds") == 0


@SINCE_0_4_0
def test_a_directory_of_format_5_keeps_its_counts(data):
    assert [format_version(superblock.parent) for superblock in (data / "keeper").rglob("superblock")] == [5]
    with keeper.Replicas() as replicas:
        server = replicas.add()
        shutil.move(data / "keeper", server.home / "lib")
        assert release.tree(server.start()) == expected(data, "keeper")["tree"]


@SINCE_0_4_0
def test_a_backup_of_format_5_keeps_its_counts(data, make_server):
    server = make_server({**SETTINGS, "keeper.enabled": "true"})
    release.succeed("restore", data / "keeper.backup", "--data-dir", server.data_dir)
    restored, tree = release.tree(server.start()), expected(data, "keeper")["tree"]
    for path in ("/early", "/early/child", "/late", "/late/child"):
        assert restored[path] == tree[path]


@SINCE_0_4_0
@pytest.mark.parametrize("name", ["recorded", "anonymised", "imported"])
def test_a_trace_is_replayed(data, server, name):
    replay = report(server, "replay", data / "traces" / f"{name}.trace", "--speed", "max", "-w", 0)["replay"]
    assert replay["compared"] > 100 and replay["different"] == 0


def test_an_ensemble_opens_its_directories(data):
    check_ensemble(data)


def check_ensemble(data):
    ensemble = release.fixture_ensemble(SETTINGS)
    try:
        for number, server in enumerate(ensemble.servers, 1):
            server.data_dir = data / "ensemble" / str(number)
        check_contents(ensemble.start().servers, expected(data, "ensemble"))
        # A server that rejected its files would quarantine them and fetch the data from the others.
        assert list(data.glob("ensemble/*/damaged-*")) == []
    finally:
        ensemble.remove()


def test_a_data_directory_of_format_1_opens(format_1, make_server):
    assert format_version(format_1 / "standalone") == 1
    check_standalone(make_server(SETTINGS, data_dir=format_1 / "standalone"), expected(format_1, "standalone"))


def test_a_backup_of_format_1_is_restored(format_1, make_server):
    check_backup(format_1, make_server, "full.backup")


def test_an_ensemble_opens_its_directories_of_format_1(format_1):
    assert {format_version(directory) for directory in (format_1 / "ensemble").iterdir()} == {1}
    check_ensemble(format_1)
