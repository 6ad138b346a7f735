"""Runs the recovery procedures of the manual with default settings. The commands come from the pages and from the program's output."""

import os
import re
import subprocess
import textwrap

import host_disk
import pytest
import servers
import test_members
from directories import (
    copy,
    log_dir,
    long_only,
    read,
    remove,
    until,
    wait_for_segments,
    wait_for_service,
    wait_for_voters,
    with_log_dir,
    write,
)

pytestmark = [pytest.mark.falconer_only("Falconer's own procedures"), pytest.mark.time_limit(120)]


def blocks(text):
    """The indented blocks of a text. A continuation line of a numbered step is indented less."""
    return [textwrap.dedent(block) for block in re.findall(r"(?:^ {4,}\S.*\n)+", text, re.MULTILINE)]


def commands(page, heading):
    text = (servers.ROOT / "docs" / "operating" / f"{page}.md").read_text()
    return blocks(text.split(f"\n## {heading}\n")[1].split("\n## ")[0])


def run_on(command, server, **environment):
    """Runs a command as on the machine of `server`."""
    paths = {"/var/lib/falconer": server.data_dir, "/var/lib/falconer-log": log_dir(server)}
    command = re.sub("/var/lib/falconer(-log)?", lambda match: str(paths[match[0]]), command)
    # On a busy machine, a healthy server can take longer to respond than the default timeout.
    command = command.replace("falconer status", "falconer status --timeout 5s")
    script = f'falconer() {{ "{servers.BINARY}" "$@"; }}\n{command}'
    environment = {**os.environ, "FALCONER_SERVER": server.hosts, **environment}
    done = subprocess.run(["sh", "-ec", script], env=environment, capture_output=True, text=True, timeout=60)
    print(f"$ {command.strip()}\n{done.stdout}{done.stderr}")
    return done


def refusal(command, server, **environment):
    """Runs a command that must fail, and returns all its output with single spaces."""
    done = run_on(command, server, **environment)
    assert done.returncode != 0, command + done.stdout + done.stderr
    return " ".join((done.stdout + done.stderr).split())


def shell(command, server, code=0, **environment):
    """Runs a command that must exit with `code`, and returns its standard output."""
    done = run_on(command, server, **environment)
    is_excused = (done.returncode, code) == (1, 0) and host_disk.is_only_warning(done.stdout)
    assert done.returncode == code or is_excused, command + done.stdout + done.stderr
    return done.stdout


def with_log_flag(command, server):
    """Applies the page's rule for a separate log directory."""
    return f"{command.strip()} --log-dir {log_dir(server)}" if "dataLogDir" in server.settings else command


@pytest.fixture
def make_ensemble():
    made = []

    def make(separate_log=False, **settings):
        made.append(servers.Ensemble(3, settings).list_client_ports())
        for server in made[-1].servers if separate_log else []:
            with_log_dir(server)
        return made[-1].start()

    yield make
    for ensemble in made:
        print(ensemble.logs())
        ensemble.remove()


def kill_all(ensemble):
    for server in ensemble.servers:
        server.kill()


def install_empty_disk(server):
    for directory in {server.data_dir, log_dir(server)}:
        remove(directory)
        (directory / "lost+found").mkdir(parents=True)


def assert_tolerates_a_failure(ensemble, failing, nodes):
    """All servers have `nodes`, and the others keep them and accept writes without `failing`."""
    wait_for_voters(ensemble)
    for server in ensemble.servers:
        assert read(server) == nodes
    failing.kill()
    first, second = (server for server in ensemble.servers if server is not failing)
    ensemble.leader()
    assert nodes | write(first, "finally") == read(second)


def assert_is_fenced(server):
    until(server.log, lambda: not server.alive())
    assert server.child.returncode == 3
    assert f"run `mkdir {server.data_dir}/damaged`" in server.log()


(INSPECT,) = commands("recover-from-disaster", "Inspect a data directory")
RECOVER, DISCARD, CHECK = commands("recover-from-disaster", "Rebuild from a surviving server")


def naming_all(command, ensemble):
    return command.replace("zk1:2181,zk2:2181,zk3:2181", ensemble.hosts)


def last_zxid(server):
    found = re.search(r"up to zxid (0x\w+)", shell(with_log_flag(INSPECT, server), server))
    return int(found[1], 16) if found else 0


@pytest.mark.parametrize("separate_log, reconfig", [(False, False), long_only(True, False), long_only(False, True)])
def test_rebuild_from_a_surviving_server(make_ensemble, separate_log, reconfig):
    ensemble = make_ensemble(separate_log, **(test_members.SETTINGS if reconfig else {}))
    wiped, survivor, behind = ensemble.servers
    nodes = write(survivor, "early")
    behind.kill()
    ensemble.leader()
    nodes |= write(survivor, "late")
    kill_all(ensemble)
    install_empty_disk(wiped)
    (wiped.data_dir / "myid").write_text("1\n")

    assert max(ensemble.servers, key=last_zxid) is survivor
    install, add_members = blocks(shell(with_log_flag(RECOVER, survivor), survivor))
    shell(install, survivor)
    assert read(wait_for_service(survivor.spawn())) == nodes
    nodes |= write(survivor, "alone")

    # A server that returns with its old data stops, and does not disturb the new ensemble.
    shell(DISCARD, wiped)
    wiped.spawn()
    assert_is_fenced(behind.spawn())
    nodes |= write(survivor, "meanwhile")

    shell(DISCARD, behind)
    behind.spawn()
    if reconfig:
        shell(add_members, survivor, FALCONER_AUTH="digest:super:secret")
    wait_for_voters(ensemble)
    shell(naming_all(CHECK, ensemble), survivor)
    assert_tolerates_a_failure(ensemble, survivor, nodes)


def test_rebuild_from_quarantined_files(make_ensemble):
    (recover,) = commands("recover-from-disaster", "Rebuild from quarantined files")
    ensemble = make_ensemble(separate_log=True)
    first, *others = ensemble.servers
    nodes = write(first, "kept")
    kill_all(ensemble)
    for server in ensemble.servers:
        log_dir(server).rename(server.home / "volume")
        server.spawn()
    for server in ensemble.servers:
        until(ensemble.logs, lambda server=server: "quarantined" in server.log() and (server.data_dir / "superblock.copy").exists())
    kill_all(ensemble)
    for server in ensemble.servers:
        assert not server.serves()
        remove(log_dir(server))
        (server.home / "volume").rename(log_dir(server))

    shell(blocks(shell(recover, first))[0], first)
    wait_for_service(first.spawn())
    for server in others:
        shell(DISCARD, server)
        server.spawn()
    assert_tolerates_a_failure(ensemble, first, nodes)


def make_conflict(ensemble):
    """Leaves server 1 with writes that the others lack. Returns the nodes of the others, the lost ones, and the last common zxid."""
    status, _, _ = commands("recover-from-disaster", "Resolve a conflicting history")
    witness, rolled_back, absent = ensemble.servers
    nodes = write(witness, "shared")
    assert read(absent) == read(rolled_back) == nodes
    absent.terminate()
    rolled_back.terminate()
    copy(rolled_back.data_dir, rolled_back.home / "old")
    wait_for_service(rolled_back.spawn())
    lost = write(witness, "lost")
    kill_all(ensemble)
    remove(rolled_back.data_dir)
    (rolled_back.home / "old").rename(rolled_back.data_dir)
    rolled_back.spawn()
    nodes |= write(wait_for_service(absent.spawn()), "new")
    witness.spawn()

    def common_zxid():
        return re.search(r"after zxid (0x\w+)", shell(status, absent, code=1))

    until(ensemble.logs, common_zxid)
    return nodes, lost, common_zxid()[1]


def test_resolve_a_conflicting_history(make_ensemble):
    _, list_writes, discard = commands("recover-from-disaster", "Resolve a conflicting history")
    ensemble = make_ensemble()
    witness, _, absent = ensemble.servers
    nodes, lost, zxid = make_conflict(ensemble)
    witness.terminate()
    listed = shell(list_writes.replace("ZXID", zxid), witness)
    assert set(re.findall(r" /(\S+)  created\n  \+ \1\n", listed)) == lost, listed
    shell(discard, witness)
    witness.spawn()
    assert_tolerates_a_failure(ensemble, absent, nodes)
    assert (witness.data_dir / "damaged-1" / "superblock").exists()


def roll_back_log(server, snapshot):
    """Leaves a stopped standalone server with an old copy of its log. Returns the nodes in that log, and all nodes."""
    old_nodes = write(wait_for_segments(with_log_dir(server).start()), "old")
    server.terminate()
    copy(log_dir(server), server.home / "old-log")
    server.settings |= {"snapCount": 2} if snapshot else {}
    nodes = old_nodes | write(server.start(), "new")
    earlier = set(server.data_dir.glob("snapshot.*"))
    while snapshot and len(set(server.data_dir.glob("snapshot.*")) - earlier) < 2:
        read(server)
    server.terminate()
    remove(log_dir(server))
    (server.home / "old-log").rename(log_dir(server))
    assert server.spawn().wait() == 3
    return old_nodes, nodes


@pytest.mark.parametrize("source", ["manual", long_only("error message")])
def test_continue_from_an_old_log(make_server, source):
    recover, _ = commands("recover-from-disaster", "Continue from an old log")
    server = make_server({})
    nodes, _ = roll_back_log(server, snapshot=False)
    assert "incomplete" in shell(with_log_flag(INSPECT, server), server, code=3)
    assert "add --log-dir" in shell(INSPECT, server, code=3)
    if source == "error message":
        recover = re.search("`(falconer recover .*?)`", server.log())[1].replace("NEW_DIR", f"'{server.home}/a new directory'")
    output = shell(recover, server)
    assert "are lost" in output.splitlines()[1]
    (install,) = blocks(output)
    shell(install, server)
    assert read(server.start()) == nodes


def test_continue_from_an_old_log_with_fewer_segments(make_server):
    recover, _ = commands("recover-from-disaster", "Continue from an old log")
    server = make_server({})
    nodes, _ = roll_back_log(server, snapshot=False)
    (log_dir(server) / "log.0003").unlink()
    os.truncate(log_dir(server) / "log.0002", 1 << 20)
    assert server.spawn().wait() == 3
    assert re.search("^incomplete: .*log.0002", shell(with_log_flag(INSPECT, server), server, code=3))
    output = shell(recover, server)
    assert "log.0002" in output and "are lost" in output
    (install,) = blocks(output)
    shell(install, server)
    assert read(server.start()) == nodes


def test_continue_from_a_snapshot_that_is_newer_than_the_log(make_server):
    recover, restore = commands("recover-from-disaster", "Continue from an old log")
    server = make_server({})
    _, nodes = roll_back_log(server, snapshot=True)
    shell(re.search("`(falconer recover .*?)`", server.log())[1], server, code=3)
    shell(recover, server, code=3)
    newest = re.search(r"snapshot\.(\w+)", shell("falconer inspect /var/lib/falconer/superblock", server))[1]
    shell(restore.replace("ZXID", newest), server)
    server.data_dir = server.settings["dataLogDir"] = server.data_dir / "recovered"
    assert read(server.start()) == nodes


@pytest.mark.parametrize("method", ["replace", long_only("quarantine")])
def test_replace_a_disk(make_ensemble, method):
    status, write_id, wait = commands("replace-a-disk", "Procedure")
    (discard,) = commands("replace-a-disk", "Quarantined files")
    ensemble = make_ensemble(separate_log=True)
    first, _, third = ensemble.servers
    nodes = write(third, "before")
    assert "Server 3 can be stopped" in shell(status, third)
    third.terminate()
    if method == "replace":
        install_empty_disk(third)
    shell(write_id if method == "replace" else discard, third)
    nodes |= write(first, "meanwhile")
    shell(wait, third.spawn())
    assert (log_dir(third) / "damaged-1" / "log.0000").exists() == (method == "quarantine")
    assert_tolerates_a_failure(ensemble, first, nodes)
