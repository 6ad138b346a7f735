"""The migration that keeps every Stat: `mirror --to-backup`, `restore` and `mirror --verify`."""

import shlex
import subprocess
import threading

import pytest
import servers
import wire
from clickhouse_replicas import Replicas
from copies import SETTINGS, describe, falconer
from kazoo.exceptions import BadVersionError
from kazoo.security import make_digest_acl
from migrations import AUTH, copying, restore, tree, verify
from procedures import commands
from sessions import end, kazoo_client
from sites import KEEPER, KEEPER_MEMBER

pytestmark = [
    pytest.mark.falconer_only("runs a ZooKeeper beside Falconer"),
    pytest.mark.needs("zookeeper"),
    pytest.mark.time_limit(300),
]
LOGIN = [("digest", "owner:secret")]


@pytest.mark.needs("clickhouse-server")
def test_replicated_tables_continue(make_server, tmp_path, request):
    old, new = make_server({}, apache=True).start(), servers.Ensemble(3, {**servers.QUICK, "maxSessionTimeout": 30_000})
    request.addfinalizer(new.remove)
    with Replicas() as replicas:
        first, second = replicas.start(old.hosts)
        replicas.insert(range(4))
        first.query("ALTER TABLE events ADD COLUMN before UInt8 DEFAULT 1")
        with copying(old, tmp_path / "backup"):
            replicas.insert(range(4, 8))
            replicas.stop()
        for server in new.servers:
            restore(tmp_path / "backup", server, "--every-server")
        assert "equal" in verify(old, new.start())
        clients = [kazoo_client(old), kazoo_client(new)]
        assert tree(clients[0], replicas.path) == tree(clients[1], replicas.path)
        assert clients[1].exists(f"{replicas.path}/columns").version == 1
        for client in clients:
            end(client)
        old.kill()

        replicas.start(new.hosts)
        # The first two are duplicates. A block's hash covers its columns, so this precedes the ALTER.
        replicas.insert(range(6, 10))
        second.query("ALTER TABLE events ADD COLUMN after UInt8 DEFAULT 2")
        for _ in range(2):
            replicas.insert(range(10, 12))
        assert replicas.agreed("SELECT * FROM events ORDER BY id").splitlines() == [f"{number}\t1\t2" for number in range(12)]


def test_every_field_is_kept_and_compared(make_server, tmp_path):
    old, file = make_server({}, apache=True).start(), tmp_path / "backup"
    client = kazoo_client(old, auth_data=LOGIN)
    for path in ("/keeper/feature_flags", "/t/block_numbers", "/t/metadata", "/t/gone/child", "/t/again", "/t/secret", "/t/größe"):
        client.create(path, b"\xff", makepath=True)
    client.create("/t/null", None)
    client.set("/t/metadata", b"altered")
    falconer("setquota", "-n", 100, "/t", "--server", old.hosts)

    plain = make_server().start()
    assert b"looks like ClickHouse" in falconer("mirror", f"{old.hosts}/", f"{plain.hosts}/", "--once", code=1).stderr
    falconer("mirror", f"{old.hosts}/", f"{plain.hosts}/", "--once", "--reset-versions")
    mirrored = kazoo_client(plain)
    assert mirrored.get("/keeper/feature_flags")[0] != b"\xff"
    # The request with which a current ClickHouse alters a table.
    with pytest.raises(BadVersionError):
        mirrored.set("/t/metadata", b"", version=1)
    end(mirrored)
    assert "/t/metadata: differs in versions, times, zxids" in verify(old, plain, code=1)

    client.create("/t/active", ephemeral=True)
    with copying(old, file, "--source-auth", AUTH):
        client.set_acls("/t/secret", [make_digest_acl("owner", "secret", all=True)])
        client.delete("/t/gone", recursive=True)
        client.delete("/t/again")
        client.create("/t/again", b"new")
        client.delete(client.create("/t/block_numbers/block-", sequence=True))
        client.delete("/t/active")
    new = restore(file, make_server()).start()
    assert "equal" in verify(old, new)
    copy = kazoo_client(new, auth_data=LOGIN)
    assert tree(copy, "/t") == tree(client, "/t") and copy.get("/keeper/feature_flags")[0] != b"\xff"
    assert b"count=100" in copy.get("/zookeeper/quota/t/zookeeper_limits")[0]
    assert copy.set("/t/metadata", b"", version=1).mzxid > client.last_zxid
    assert copy.create("/t/block_numbers/block-", sequence=True).endswith("0000000001")
    client.create("/t/again/late")
    client.set_acls("/t/null", client.get_acls("/t/secret")[0])
    assert verify(old, new, code=1).splitlines() == [
        "/t/again: differs in zxids, sequence counter",
        "/t/again/late: only in the source",
        "/t/block_numbers: differs in zxids, sequence counter",
        "/t/metadata: differs in data, versions, times, zxids",
        "/t/null: differs in ACL, versions",
        "/t/block_numbers/block-0000000001: only in the target",
    ]
    end(client)
    end(copy)


def test_a_copy_survives_a_restart_of_its_source(make_server, tmp_path):
    old = make_server(SETTINGS).start()
    session = wire.open_session(old.port, timeout_ms=4000)
    session.create("/t")
    session.ok(wire.CREATE_TTL, wire.ttl_record("/t/ttl", 3_600_000))
    session.create("/t/active", flags=wire.EPHEMERAL)
    with copying(old, tmp_path / "backup"):
        old.kill()
        old.start()
    new = restore(tmp_path / "backup", make_server(SETTINGS)).start()
    assert "equal" in verify(old, new)
    assert describe(wire.open_session(new.port), "/t") == describe(wire.open_session(old.port), "/t")


def test_a_failed_copy_leaves_no_file(make_server, tmp_path):
    old = make_server().start()
    session, stop = wire.open_session(old.port), threading.Event()

    def fails(*flags, path="/", code=1):
        done = falconer("mirror", old.hosts + path, "--to-backup", tmp_path / "backup", "--once", *flags, code=code)
        assert not list(tmp_path.iterdir())
        return done.stderr.decode()

    def write():
        while not stop.wait(0.01):
            session.set_data("/busy", b"")

    session.create("/busy")
    writer = threading.Thread(target=write)
    writer.start()
    try:
        assert "such as /busy" in fails("--rate", 4)
    finally:
        stop.set()
        writer.join()
    assert "/missing does not exist" in fails(path="/missing")
    assert "--no-acl" in fails("--no-acl", code=2)
    assert "--source-" in fails("--auth", AUTH, code=2)
    session.create("/hidden", acl=[(31, "digest", "other:hash")])
    assert "/hidden" in fails()
    session.delete("/hidden")
    session.create("/readable", acl=[(1, "world", "anyone"), (31, "digest", "other:hash")])
    assert "the full ACL of /readable" in fails() and "--no-acl" not in fails()


def test_the_unit_that_the_manual_configures_serves_the_copy(make_server, tmp_path):
    """Runs steps 1 and 4 below `tmp_path`, and then the command of the unit."""
    configure, _, _, install, _ = commands("clickhouse", "Migrate a cluster")[:5]
    old, new = make_server().start(), make_server()
    falconer("create", "/table", "--server", old.hosts)
    falconer("mirror", f"{old.hosts}/", "--to-backup", tmp_path / "tree.backup")
    (tmp_path / "etc/falconer").mkdir(parents=True)
    member = KEEPER_MEMBER.format(id=1, port=servers.free_port(), votes=True, priority=1)
    (tmp_path / "etc/falconer/keeper_config.xml").write_text(KEEPER.format(id=1, port=new.port, data=new.data_dir, members=member))
    stand_ins = f'PATH={servers.BINARY.parent}:$PATH; systemctl() {{ :; }}; chown() {{ :; }}; runuser() {{ shift 3; "$@"; }}\n'
    subprocess.run(["sh", "-ec", stand_ins + (configure + install).replace("/etc/", f"{tmp_path}/etc/")], cwd=tmp_path, check=True)
    assert "systemctl enable --now falconer" in install
    (drop_in,) = (tmp_path / "etc/systemd/system/falconer.service.d").glob("*.conf")
    new.falconer_command = lambda: shlex.split(drop_in.read_text().rpartition("ExecStart=")[2])
    assert "equal" in verify(old, new.start())
