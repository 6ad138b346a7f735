"""Reads the commands of a procedure from the manual, and runs them on test servers."""

import os
import re
import subprocess
import textwrap

import host_disk
import pytest
import servers
from directories import (
    copy,
    log_dir,
    read,
    remove,
    until,
    wait_for_segments,
    wait_for_service,
    wait_for_voters,
    with_log_dir,
    write,
)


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
    # A server recognises what `cp -a` has copied. A volume snapshot leaves no such trace.
    for segment in rolled_back.data_dir.glob("log.*"):
        segment.touch()
    rolled_back.spawn()
    nodes |= write(wait_for_service(absent.spawn()), "new")
    witness.spawn()

    def common_zxid():
        return re.search(r"after zxid (0x\w+)", shell(status, absent, code=1))

    until(ensemble.logs, common_zxid)
    return nodes, lost, common_zxid()[1]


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
