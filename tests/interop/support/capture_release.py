"""Writes the fixtures of a release to tests/releases/VERSION, using that release's binary:

    FALCONER_BIN=/path/to/falconer tests/interop/run capture_release VERSION SETTINGS_PAGE

SETTINGS_PAGE is the page of that release's manual with the generated table of settings. Needs GNU tar, xz and fallocate.
"""

import gzip
import json
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import everything
import keeper
import release
import servers
import wire
from feed_consumer import Consumer, last_zxid
from loadgen_runs import loadgen
from recordings import TRACES, recording
from release import falconer, succeed
from sessions import end, kazoo_client
from trace_files import port_of, race

# Commands and spellings that the help does not list.
HIDDEN_COMMANDS = "config reconfig deleteall rmr getAcl setAcl getEphemerals getAllChildrenNumber".split()
FLAG_ALIASES = {"--client-config": "--client-configuration"}
# A realistic value for a flag whose placeholder matches the pattern.
PLACEHOLDERS = {"URL": "http://127.0.0.1:1", "HOST:": "127.0.0.1:1", "SCHEME|digest": "digest:a:b", "USER:": "a:b", "FILE|DIR|PATH": "/a"}
# Values to try for other flags, and for settings, until the release accepts one.
FLAG_VALUES = [
    *("1", "1s", "/a", "digest:a:b", "127.0.0.1:1", "http://127.0.0.1:1", "world:anyone:r", "20000", "a=b"),
    *("0x100000005", "SHA-256", "/a=1"),
]
SETTING_VALUES = [
    *("127.0.0.2", "a", "debug", "ruok", "sasl", "digest", "TLSv1.3", "TLS_AES_128_GCM_SHA256", "RULE:[1:$1]", "SHA256"),
    *("super:lK75jTNcA+U9vtVEw5vB51mj/w4=", "tls/server.pem", "tls/ca.pem", "tls/revocations.pem"),
    *("CN=admin", "/admin", "private", "zookeeper/localhost@EXAMPLE.COM"),
]
# Lines that some settings are only valid with.
SETTING_CONTEXTS = [
    "",
    "tls.certificate='tls/server.pem'\ntls.trust='tls/ca.pem'\n",
    "tls.certificate='tls/server.pem'\ntls.trust='tls/ca.pem'\nclient.tls_port=2281\n",
    "tls.certificate='tls/server.pem'\ntls.trust='tls/ca.pem'\nadmin.https_only=true\n",
    "ssl.keyStore.location=tls/server.pem\nssl.trustStore.location=tls/ca.pem\n",
    "ssl.keyStore.location=tls/server.pem\nssl.trustStore.location=tls/ca.pem\nadmin.forceHttps=true\n",
    "sslQuorum=true\nssl.quorum.keyStore.location=tls/server.pem\nssl.quorum.trustStore.location=tls/ca.pem\n",
    "ssl.keyStore.location=tls/server.pem\nssl.trustStore.location=tls/ca.pem\nsecureClientPort=2281\n",
    "sasl.keytab='private'\n",
    "learnerElectionPort=3889\nzookeeperPasswords=true\n",
    "localSessionsEnabled=true\n",
    "links.certificate='tls/server.pem'\nlinks.trust='tls/ca.pem'\n",
    "learners.election_port=3889\nsession.zookeeper_passwords=true\n",
    "replication.local_sessions=true\n",
]
# Metrics that are named after a node appear only once the server has sampled its traffic.
SAMPLED = re.compile(r"_(app|new|zookeeper)_(read|write)_per_namespace")


def accepts(*arguments):
    return falconer(*arguments, "--help").returncode == 0


def commands(prefix=()):
    """Every command as a tuple of words, subcommands included."""
    yield prefix
    names = re.findall(r"^  (?!falconer )([a-z]+) +\S", falconer(*prefix, "-h").stdout, re.MULTILINE)
    for name in names + ([] if prefix else HIDDEN_COMMANDS):
        if name != "help":
            yield from commands((*prefix, name))


def capture_flags():
    """For each command, an accepted use of every flag and of every enumerated value."""
    found = {}
    for command in commands():
        assert accepts(*command) and not accepts(*command, "--no-such-flag"), command
        uses = found[" ".join(command)] = []
        for entry in re.split(r"\n(?= {2,6}[-<\[])", succeed(*command, "-h")):
            head = entry.strip().split("  ")[0]
            listed = re.search(r"\[possible values: (.*?)\]", " ".join(entry.split()))
            values = listed[1].split(", ") if listed else []
            flags = [flag for flag in re.findall(r"(?:^|, )(--?[\w-]+)", head) if flag not in ("-h", "--help")]
            for flag in flags + [FLAG_ALIASES[flag] for flag in flags if flag in FLAG_ALIASES]:
                if "<" not in head:
                    uses.append(flag)
                else:
                    candidates = [value for pattern, value in PLACEHOLDERS.items() if re.search(pattern, head)] + FLAG_VALUES
                    values = values or [next(value for value in candidates if accepts(*command, flag, value))]
                    uses += [f"{flag} {value}" for value in values]
            if not flags:
                uses += values
        assert all(accepts(*command, *use.split()) for use in uses), command
    return found


def setting_case(directory, name, key, file_name, allowed):
    """A configuration file in which `key` changes the setting `name`, and the value that results."""
    for context in SETTING_CONTEXTS:
        base = context if file_name.endswith(".toml") else "dataDir=data\nclientPort=2181\n" + context.replace("'", "")
        base = "".join(line for line in base.splitlines(keepends=True) if line.split("=")[0] not in (name, key))
        default = (release.effective_settings(directory, file_name, base) or {}).get(name)
        if key == "skipACL":
            values = ["yes"]  # The only value that ZooKeeper accepts. Release 0.1.0 wrongly accepted `true` as well.
        elif allowed == "true or false":
            values = [False, True] if default else [True, False]
        elif re.match(r"\d+ to \d+", allowed):
            values = [(default or 0) + 1, 2281, 1 << 20, 1 << 30]
        else:
            values = re.findall(r'"([^"]+)"', allowed) + SETTING_VALUES
        for value in values:
            literal = value if isinstance(value, str) and not file_name.endswith(".toml") else json.dumps(value)
            text = f"{base}{key}={literal}\n"
            effective = release.effective_settings(directory, file_name, text)
            if effective and name.endswith(("password", "super_digest")):
                return [file_name, text, None, None]  # Secrets are not printed, so only their acceptance can be checked.
            if effective and effective.get(name) not in (None, default):
                return [file_name, text, name, effective[name]]
    raise AssertionError(f"no value of {key} changes {name}: extend SETTING_VALUES or SETTING_CONTEXTS")


def capture_settings(page):
    cases = {}
    table = page.read_text().split("<!-- settings")[1].split("<!-- end")[0]
    with tempfile.TemporaryDirectory() as directory:
        for row in re.findall(r"^\| \w+\..*", table, re.MULTILINE):
            name, zookeeper_key, _, allowed = (cell.strip() for cell in row.split("|")[1:5])
            cases[name] = setting_case(Path(directory), name, name, "falconer.toml", allowed)
            if zookeeper_key:
                cases[f"zoo.cfg {zookeeper_key}"] = setting_case(Path(directory), name, zookeeper_key, "zoo.cfg", allowed)
    return cases


def capture_facts(observe):
    """Keeps only what three runs agree on."""
    runs = [observe() for _ in range(3)]
    agreed = {subject: set.intersection(*(run[subject] for run in runs)) for subject in runs[0]}
    return {subject: sorted(fact for fact in facts if not SAMPLED.search(fact)) for subject, facts in agreed.items()}


def set_quota(server):
    succeed("setquota", "-N", 2, "/limited", "--server", server.hosts)


def populate(server, set_quota=set_quota):
    """Writes every kind of node twice: below /early, followed by a snapshot, and below /late. Returns the open sessions."""
    holders = everything.plant(server.port, base="/early", large_bytes=20_000)
    client = kazoo_client(server)
    while not any(server.data_dir.glob("snapshot.*")):
        client.set("/early/bytes", b"until a snapshot is due")
    client.create("/limited/first", makepath=True)
    end(client)
    set_quota(server)
    holders += everything.plant(server.port, base="/late", large_bytes=20_000)
    for base in ("/early", "/late"):
        # Replaces the one-hour TTL with one of 30 years.
        holders[0].delete(f"{base}/ttl")
        holders[0].ok(wire.CREATE_TTL, wire.ttl_record(f"{base}/ttl", 30 * 365 * 86_400_000))
    holders[0].create(release.EXPIRING)
    holders[0].ok(wire.CREATE_TTL, wire.ttl_record(f"{release.EXPIRING}/ttl", 1))
    return holders


def describe(server, holders):
    return {"sessions": [[holder.hello.session, holder.hello.password.hex()] for holder in holders], "tree": release.tree(server)}


def copy_data(server, target):
    shutil.copytree(server.data_dir, target, ignore=shutil.ignore_patterns("token", "lock"))
    for segment in target.rglob("log.*"):
        subprocess.run(["fallocate", "--dig-holes", segment], check=True)


def capture_data(staging):
    """Fills `staging` with data directories and backups, and returns what they hold."""
    settings = {**release.SETTINGS, "snapCount": 150, "znode.container.checkIntervalMs": 3_600_000}
    server = release.enable_http(servers.Server(settings=settings))
    ensemble = release.fixture_ensemble(settings)
    try:
        release.wait_for_http(server.start())
        http = ["--http", f"http://127.0.0.1:{server.settings['admin.serverPort']}"]
        with subprocess.Popen([servers.BINARY, "backup", "--follow", staging / "continuous", *http]) as follower:
            try:
                wire.eventually(lambda: any(staging.glob("continuous/*.changes")))
                holders = populate(server)
                expected = {"standalone": describe(server, holders)}
                wire.eventually(lambda: release.EXPIRING + "/ttl" in succeed("history", "/", "--from", staging / "continuous"))
            finally:
                follower.terminate()
        succeed("backup", staging / "full.backup", *http)
        (staging / "late.dump").write_text(succeed("dump", "/late", "--server", server.hosts, "--auth", "digest:admin:secret"))
        server.kill()
        copy_data(server, staging / "standalone")
        # A directory that no server has opened yet is in format version 1.
        server.data_dir = server.home / "restored"
        succeed("restore", staging / "full.backup", "--data-dir", server.data_dir)
        copy_data(server, staging / "restored")

        leader = ensemble.start().leader()
        holders = populate(leader)
        expected["ensemble"] = describe(leader, holders)
        for number, member in enumerate(ensemble.servers, 1):
            assert member.terminate()[0] == 0
            copy_data(member, staging / "ensemble" / str(number))
        return expected
    finally:
        server.remove()
        ensemble.remove()


def capture_feed(staging):
    """Stores a directory with change files. Returns a position in them, and the changes that follow it."""
    server = servers.Server(settings={**release.SETTINGS, "maxSessionTimeout": 600_000, "snapCount": 150})
    try:
        consumer = Consumer(server.start().port, "/").reach()
        start, holders = consumer.position, populate(server)
        consumer.reach(last_zxid(holders[0]))
        assert server.terminate()[0] == 0
        copy_data(server, staging / "feed")
        return {"start": start, "end": consumer.position.zxid, "groups": release.feed_groups(consumer)}
    finally:
        server.remove()


def capture_keeper(staging):
    """Stores a directory and a backup in format version 5, whose parents count the sets of their children. Returns their tree."""
    with keeper.Replicas() as replicas:
        server = replicas.add()
        server.flags.append("-DsnapCount=150")
        server.data_dir = server.home / "lib"
        client = kazoo_client(server.start())
        client.create("/early/child", makepath=True)
        while not any(server.home.rglob("snapshot.*")):
            client.set("/early/child", b"until a snapshot is due")
        client.create("/late/child", makepath=True)
        client.set("/late/child", b"only in the log")
        end(client)
        tree = release.tree(server)
        succeed("backup", staging / "keeper.backup", "--server", server.hosts)
        server.kill()
        copy_data(server, staging / "keeper")
        return {"tree": tree}


def capture_traces(staging):
    """Stores a recorded trace, an anonymised one and an imported one."""
    traces = staging / "traces"
    traces.mkdir()
    server = servers.Server(settings=release.SETTINGS)
    try:
        wire.open_session(server.start().port).create("/app")
        for name, flags in {"recorded": [], "anonymised": ["--anonymise"]}.items():
            with recording(server.hosts, traces / f"{name}.trace", *flags) as (address, _):
                race(port_of(address), "/app", seed=1, requests=200)
    finally:
        server.remove()
    log = staging / "zookeeper_log.jsonl"
    log.write_bytes(gzip.decompress((TRACES / "zookeeper_log.jsonl.gz").read_bytes()))
    loadgen("import", log, "--output", traces / "imported.trace")
    log.unlink()


def write_json(path, sections):
    """One entry per line."""
    entries = {
        name: ",\n".join(f"  {json.dumps(key)}: {json.dumps(value)}" for key, value in part.items()) for name, part in sections.items()
    }
    path.write_text("{\n" + ",\n".join(f'"{name}": {{\n{text}\n}}' for name, text in entries.items()) + "\n}\n")


def main(version, settings_page):
    target = release.RELEASES / version
    target.mkdir(parents=True, exist_ok=True)
    interface = {"flags": capture_flags(), "settings": capture_settings(Path(settings_page))}
    write_json(target / "interface.json", interface | {name: capture_facts(observe) for name, observe in release.OBSERVERS.items()})
    with tempfile.TemporaryDirectory() as directory:
        staging = Path(directory)
        expected = capture_data(staging) | {"feed": capture_feed(staging), "keeper": capture_keeper(staging)}
        (staging / "expected.json").write_text(json.dumps(expected))
        capture_traces(staging)
        subprocess.run(["tar", "-cJSf", target / "data.tar.xz", "--owner=0", "--group=0", "-C", staging, "."], check=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
