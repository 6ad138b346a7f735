"""Varies the migration of clickhouse.md, from ZooKeeper to three servers with Keeper's configuration. See `drills`."""

import re
import shlex
import subprocess

import drills
import pytest
import servers
from directories import read, remove, wait_for_voters, write
from drills import wait_a_minute
from procedures import commands, refusal, shell
from sessions import end, kazoo_client
from sites import KEEPER, KEEPER_MEMBER

pytestmark = [*drills.MARKS, pytest.mark.needs("zookeeper")]

_, COPY, _, INSTALL, VERIFY = (block.removeprefix("$ ") for block in commands("clickhouse", "Migrate a cluster")[:5])
COPY, VERIFY = COPY.splitlines()[0], VERIFY.splitlines()[0]
STAND_INS = f'chown() {{ :; }}; runuser() {{ shift 4; {servers.BINARY} "$@"; }}; systemctl() {{ touch started; }}'


class Migration:
    """A ZooKeeper with nodes and a running client, and the servers of step 1."""

    def __init__(self, make_server, home):
        self.home = home
        self.old = make_server({}, apache=True).start()
        self.nodes = write(self.old, "table")
        self.client = kazoo_client(self.old)
        self.client.create("/is_active", ephemeral=True)
        self.servers = [make_server({}, flags=["-Dadmin.serverPort=0"]) for _ in range(3)]
        members = "".join(KEEPER_MEMBER.format(id=id, port=servers.free_port(), votes=True, priority=1) for id in (1, 2, 3))
        for number, server in enumerate(self.servers, 1):
            server.config = server.home / "keeper_config.xml"
            server.config.write_text(KEEPER.format(id=number, port=server.port, data=server.data_dir, members=members))

    def logs(self):
        return "\n".join(server.log() for server in self.servers)

    def localise(self, command, server=None):
        places = {"keeper1:9181": self.old.hosts, "falconer1:9181": ",".join(server.hosts for server in self.servers)}
        places["/etc/falconer"] = (server or self.servers[0]).home
        return re.sub("|".join(places), lambda match: str(places[match[0]]), command)

    def run(self, command, runner=shell):
        return runner(f"cd {self.home}; {self.localise(command)}", self.old)

    def copy(self, while_waiting=lambda: None):
        """Steps 2 and 3."""
        command = [servers.BINARY, *shlex.split(self.localise(COPY))[1:]]
        with subprocess.Popen(command, cwd=self.home, stdout=subprocess.PIPE, text=True) as copy:
            try:
                assert any("stop the clients" in line for line in copy.stdout)
                while_waiting()
                end(self.client)
                assert "equal" in copy.communicate(timeout=90)[0]
            finally:
                copy.kill()

    def install(self, server, runner=shell):
        """Step 4, in an interactive shell, which continues after a command has failed."""
        output = runner(f"cd {self.home}; set +e; {STAND_INS}\n{self.localise(INSTALL, server)}", server)
        if (self.home / "started").exists():
            (self.home / "started").unlink()
            if not server.alive():
                server.spawn()
        return output

    def install_all(self):
        self.install(self.servers[0])
        for server in self.servers[1:]:
            server.spawn()
        wait_for_voters(self)

    def start_again(self):
        """What step 5 advises if the ensembles differ."""
        for server in self.servers:
            server.kill()
            remove(server.data_dir)
        assert "--overwrite" in self.run(COPY, refusal)
        self.run(f"{COPY} --overwrite")
        self.install_all()

    def assert_is_complete(self):
        assert "equal" in self.run(VERIFY)
        assert read(self.old) == self.nodes
        self.old.kill()
        client = kazoo_client(self.servers[2])
        assert {name for name in self.nodes if client.get(f"/{name}")[0] == name.encode()} == self.nodes
        end(client)


@pytest.fixture
def migration(make_server, tmp_path):
    made = Migration(make_server, tmp_path)
    yield made
    made.client.stop()


def test_the_restore_comes_before_the_clients_have_stopped(migration):
    def install_early():
        assert "tree.backup" in migration.install(migration.servers[0], refusal)
        assert not migration.servers[0].alive()
        migration.nodes |= write(migration.old, "meanwhile")

    migration.copy(install_early)
    migration.install_all()
    migration.assert_is_complete()


def test_every_step_is_repeated_with_a_wait(migration):
    migration.copy()
    assert "--overwrite" in migration.run(COPY, refusal)
    migration.install(migration.servers[0])
    wait_a_minute()
    for server in migration.servers[1:]:
        server.spawn()
    wait_for_voters(migration)
    assert "stop" in migration.install(migration.servers[0], refusal)
    migration.run(VERIFY)
    migration.assert_is_complete()


def test_a_client_writes_after_the_copy(migration):
    migration.copy()
    migration.nodes |= write(migration.old, "late")
    migration.install_all()
    assert "/late-0: only in the source" in migration.run(VERIFY, refusal)
    migration.start_again()
    migration.assert_is_complete()


def test_the_servers_start_without_the_restore(migration):
    migration.copy()
    for server in migration.servers:
        server.spawn()
    wait_for_voters(migration)
    assert "stop" in migration.install(migration.servers[0], refusal)
    assert "only in the source" in migration.run(VERIFY, refusal)
    migration.start_again()
    migration.assert_is_complete()


def test_one_server_is_left_out(migration):
    migration.copy()
    migration.install(migration.servers[0])
    migration.servers[1].spawn()
    assert "equal" not in migration.run(VERIFY, refusal)
    migration.servers[2].spawn()
    wait_for_voters(migration)
    migration.assert_is_complete()


def test_one_ensemble_is_compared_with_itself(migration):
    migration.copy()
    migration.install_all()
    assert "equal" not in migration.run(VERIFY.replace("falconer1", "keeper1"), refusal)
    assert "equal" not in migration.run(VERIFY.replace("keeper1", "falconer1"), refusal)
    migration.assert_is_complete()
