"""Recovers one ensemble three times, in ways and on dates that a seed chooses. RECOVERY_SEEDS sets the number of seeds."""

import contextlib
import os
import random
import re
import subprocess
import time
from datetime import date
from pathlib import Path

import drills
import prerequisites
import preload
import pytest
import servers
import takeover
import tiers
from copies import Follower, falconer
from directories import read, remove, until, wait_for_service, wait_for_voters, write
from drills import RECOVER, move_aside, rebuild, rejoin, restore, wait_for_status
from kazoo.client import KazooClient
from kazoo.handlers.threading import KazooTimeoutError
from procedures import assert_tolerates_a_failure, shell
from sessions import end, kazoo_client

pytestmark = drills.MARKS
make_ensemble = drills.make_ensemble

EPOCH_JUMP = 4096
OLD_BINARY = prerequisites.release_binary("0.5.0")
SETTINGS = {**takeover.NEW, "admin.enableServer": "true", "admin.serverPort": 0}


@pytest.fixture
def set_days_ahead(tmp_path, monkeypatch):
    library = tmp_path / "later_date.so"
    preload.build(Path(__file__).with_name("later_date.c"), library)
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
@pytest.mark.parametrize("spell", [hex, str])
def test_a_rebuild_with_the_reported_zxid_lets_rejected_clients_return(make_server, tmp_path, spell):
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
        rebuild(server, f"{RECOVER.strip()} --after {spell(seen)}")
        assert write_with(client).mzxid > seen > 1 << 60
    finally:
        end(client)


def test_the_zxid_of_the_newest_backup_orders_a_restore_of_an_older_one(make_server, tmp_path):
    server = make_server({"admin.serverPort": 0}).start()

    def restore_on_a_new_disk(backup, options=""):
        server.kill()
        remove(server.data_dir)
        shell(f"{drills.restore_command(tmp_path / backup, server)} {options}", server)
        server.start()

    for backup in ("oldest", "older"):
        falconer("backup", tmp_path / backup, "--server", server.hosts)
        restore_on_a_new_disk(backup)
    falconer("backup", tmp_path / "newest", "--server", server.hosts)

    client = kazoo_client(server)
    try:
        seen = write_with(client).mzxid
        (zxid,) = re.findall(r"zxid (0x\w+)", shell(f"falconer verify {tmp_path}/newest", server))
        restore_on_a_new_disk("oldest", f"--after {zxid}")
        assert write_with(client).mzxid > seen > int(zxid, 16)
    finally:
        end(client)


@tiers.UPGRADE
@pytest.mark.needs("release-0.5.0")
@pytest.mark.parametrize("restores", [2, 3])
def test_an_upgrade_lets_an_empty_server_join_after_earlier_restores(make_ensemble, monkeypatch, tmp_path, restores):
    with monkeypatch.context() as old_release:
        old_release.setattr(servers, "BINARY", Path(OLD_BINARY))
        ensemble = make_ensemble(**SETTINGS)
        first, second, empty = ensemble.servers
        nodes = write(first, "restored")
        for number in range(restores):
            backup = tmp_path / f"backup-{number}"
            subprocess.run([OLD_BINARY, "backup", backup, "--server", first.hosts], check=True)
            for server in ensemble.servers:
                server.kill()
                replace_disk(server)
                subprocess.run([OLD_BINARY, "restore", backup, server.home / "zoo.cfg"], check=True)
            ensemble.start()

        empty.terminate()
        replace_disk(empty)
        empty.spawn()
        until(empty.log, lambda: "implausibly high epoch" in empty.log())
        with pytest.raises(KazooTimeoutError):
            KazooClient(empty.hosts).start(timeout=10)

    # That release shares no ensemble with this one.
    for server in ensemble.servers:
        server.terminate()
    client = kazoo_client(ensemble.start(), timeout_s=20)
    try:
        session = client.client_id
        assert read(empty) == nodes
        write_with(client)

        first.terminate()
        replace_disk(first)
        began = time.monotonic()
        assert read(wait_for_service(first.spawn())) == nodes
        print(f"joined in {time.monotonic() - began:.1f} s, in epoch {write_with(client).mzxid >> 32}")
        assert client.client_id == session
    finally:
        end(client)
    assert_tolerates_a_failure(ensemble, second, nodes)


@pytest.mark.parametrize("limit", [1 << 21, 0xFF0000, 1 << 24], ids=["exact as a float", "below local session ids", "in a session id"])
def test_elections_carry_the_epoch_across_a_limit(make_ensemble, set_days_ahead, tmp_path, limit):
    # Before 2026, the clock does not raise the epoch of a restore.
    set_days_ahead((date(2025, 1, 1) - date.today()).days)
    ensemble = make_ensemble(**SETTINGS)
    first = ensemble.servers[0]
    falconer("backup", tmp_path / "backup", "--server", first.hosts)
    for server in ensemble.servers:
        server.kill()
        replace_disk(server)
    after = (limit - EPOCH_JUMP - 4) << 32
    falconer("restore", tmp_path / "backup", first.home / "zoo.cfg", "--new-ensemble", "--after", hex(after))
    ensemble.start()

    owners = {}
    epochs = []
    with contextlib.ExitStack() as cleanup:
        while not epochs or epochs[-1] <= limit:
            client = kazoo_client(ensemble, timeout_s=20)
            cleanup.callback(end, client)
            path, stat = client.create("/owner-", ephemeral=True, sequence=True, include_data=True)
            owners[path] = client.client_id[0]
            epochs.append(stat.czxid >> 32)

            leader = ensemble.leader()
            leader.kill()
            leader.spawn()
            wait_for_voters(ensemble)

        assert epochs[0] < limit and epochs == sorted(set(epochs))
        assert len(set(owners.values())) == len(owners)
        assert {path: client.retry(client.exists, path).ephemeralOwner for path in owners} == owners
    assert_tolerates_a_failure(ensemble, first, set())


def test_certificates_are_renewed_under_the_same_ca_after_30_years(set_days_ahead, tmp_path, monkeypatch):
    days = 30 * 366
    later = int(time.time()) + days * 86400
    verify = ["openssl", "verify", "-attime", str(later), "-CAfile", "certs/ca.pem", "certs/app.pem"]
    monkeypatch.chdir(tmp_path)
    falconer("certs", "init")
    falconer("certs", "add", "app")
    assert b"expired" in subprocess.run(verify, capture_output=True).stderr

    set_days_ahead(days)
    falconer("certs", "add", "app", "--renew")
    subprocess.run(verify, check=True)
