"""Recovers one ensemble three times, in ways and on dates that a seed chooses. RECOVERY_SEEDS sets the number of seeds."""

import os
import random
import subprocess
import time
from pathlib import Path

import drills
import pytest
import takeover
from copies import Follower, falconer
from directories import read, remove, until, wait_for_voters, write
from drills import RECOVER, move_aside, rebuild, rejoin, restore, wait_for_status
from sessions import end, kazoo_client

pytestmark = drills.MARKS
make_ensemble = drills.make_ensemble

SETTINGS = {**takeover.NEW, "admin.enableServer": "true", "admin.serverPort": 0}


@pytest.fixture
def set_days_ahead(tmp_path, monkeypatch):
    library = tmp_path / "later_date.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("later_date.c")], check=True)
    monkeypatch.setenv("DAYS_AHEAD", "0")
    monkeypatch.setenv("LD_PRELOAD", str(library))
    return lambda days: monkeypatch.setenv("DAYS_AHEAD", str(days))


def replace_disk(server):
    remove(server.data_dir)
    server.data_dir.mkdir()
    (server.data_dir / "myid").write_text(server.home.name)


def write_with(client):
    """Returns the `Stat` of a write, once the client has reconnected."""
    until("the client is locked out", lambda: client.connected)
    return client.retry(client.set, "/", b"")


class Incident:
    """Each recovery starts with stopped servers, and returns the nodes that they must have."""

    def __init__(self, ensemble, rng, home):
        self.ensemble, self.servers, self.rng, self.home = ensemble, ensemble.servers, rng, home
        self.backups = {}
        self.nodes = set()
        self.write_and_back_up()
        self.stop()
        self.exported = self.nodes
        (home / "export").mkdir()
        falconer("export", "--from", *(server.data_dir for server in self.servers), "--to", home / "export")
        ensemble.start()

    def stop(self):
        for server in self.servers:
            server.kill()

    def write_and_back_up(self):
        directory = self.home / f"backup-{len(self.backups)}"
        with Follower(directory, "--server", self.servers[0].hosts) as follower:
            follower.wait_until_following()
            self.nodes = self.nodes | write(self.servers[0], directory.name)
            follower.wait_until_current()
            follower.stop()
        assert all(read(server) == self.nodes for server in self.servers)
        self.backups[directory] = self.nodes

    def move_all_aside(self):
        for server in self.servers:
            move_aside(server, f"before-{len(self.backups)}")

    def by_restore(self):
        self.move_all_aside()
        backup = self.rng.choice(list(self.backups))
        restore(backup, self.rng.choice(self.servers))
        self.ensemble.start()
        return self.backups[backup]

    def by_rebuild(self):
        survivor, *others = self.rng.sample(self.servers, 3)
        rebuild(survivor)
        for server in others:
            rejoin(server)
        return self.nodes

    def by_import(self):
        self.move_all_aside()
        for server in self.servers:
            falconer("import", server.home / "zoo.cfg", "--from", self.home / "export", "--accept-doubts")
        self.ensemble.start()
        return self.exported

    def by_takeover(self):
        self.move_all_aside()
        both = takeover.Takeover()
        both.new.remove()
        both.new.servers = [takeover.Shadow(both.old, server.port, settings=server.settings, home=server.home) for server in self.servers]
        try:
            nodes = write(both.start().old.servers[0], "from-zookeeper")
            both.wait_until_ready()
            code, output, errors = both.switch("--stop", both.kill_command())
            assert code == 0, output + errors
        finally:
            both.old.remove()
            for server, shadow in zip(self.servers, both.new.servers, strict=True):
                server.child, server.log_start = shadow.child, shadow.log_start
        return nodes


@pytest.mark.parametrize("seed", range(int(os.environ.get("RECOVERY_SEEDS", "8"))))
def test_three_recoveries_in_a_row(make_ensemble, set_days_ahead, tmp_path, seed):
    rng = random.Random(seed)
    ensemble = make_ensemble(**SETTINGS)
    incident = Incident(ensemble, rng, tmp_path)
    client = kazoo_client(ensemble)
    days = 0
    try:
        for recover in rng.choices([incident.by_restore, incident.by_rebuild, incident.by_import, incident.by_takeover], [3, 3, 2, 1], k=3):
            before = write_with(client)
            incident.stop()
            days = rng.choice([days, rng.randint(days, 3653)])
            set_days_ahead(days)
            print(f"{recover.__name__} on day {days}")
            incident.nodes = recover()
            wait_for_voters(ensemble)
            after = write_with(client)
            assert after.mzxid > before.mzxid
            assert round((after.last_modified - time.time()) / 86400) == days

            replaced = rng.choice(ensemble.servers)
            replaced.terminate()
            replace_disk(replaced)
            replaced.spawn()
            wait_for_voters(ensemble)
            incident.write_and_back_up()
    finally:
        end(client)


@pytest.mark.sample
def test_a_rebuild_with_the_reported_zxid_lets_rejected_clients_return(make_server, tmp_path):
    server = make_server({"admin.serverPort": 0}).start()
    falconer("backup", tmp_path / "backup", "--server", server.hosts)

    def restore_on_a_new_disk(*options):
        server.kill()
        remove(server.data_dir)
        falconer("restore", tmp_path / "backup", "--data-dir", server.data_dir, "--new-ensemble", *options)
        return server.start()

    client = kazoo_client(restore_on_a_new_disk("--after", hex(1 << 60)))
    try:
        seen = write_with(client).mzxid
        wait_for_status(restore_on_a_new_disk(), hex(seen))
        server.terminate()
        rebuild(server, f"{RECOVER.strip()} --after {hex(seen)}")
        assert write_with(client).mzxid > seen > 1 << 60
    finally:
        end(client)
