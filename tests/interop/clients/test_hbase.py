"""HBase with two masters and two region servers on an ensemble of three, all with Kerberos. The ensemble's leader is killed, then the
active master, and then a region server. Needs `.ci/install hbase kerberos`.
"""

from pathlib import Path

import kdc
import pytest
import servers
from applications import JAVA, Cluster, records, run
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError
from kazoo.security import READ_ACL_UNSAFE, make_acl
from prerequisites import HBASE
from test_kerberos import SERVICE, with_kerberos

PROGRAM = Path(__file__).parent / "hbase/Rows.java"
PRINCIPAL = f"hbase/localhost@{kdc.REALM}"
ROWS = 100
OPENED_PACKAGES = ["java.io", "java.lang", "java.lang.reflect", "java.nio", "java.util", "jdk.internal.misc", "sun.nio.ch"]
# With these, HBase has the same name in ACLs on all of its hosts.
SHORT_NAMES = {"kerberos.removeHostFromPrincipal": "true", "kerberos.removeRealmFromPrincipal": "true"}
LOGIN = """
Client {{
    com.sun.security.auth.module.Krb5LoginModule required
    useKeyTab=true keyTab="{keytab}" useTicketCache=false principal="{principal}";
}};
"""
LOGGING = """
log4j.rootLogger=INFO,console
log4j.appender.console=org.apache.log4j.ConsoleAppender
log4j.appender.console.layout=org.apache.log4j.PatternLayout
log4j.appender.console.layout.ConversionPattern=%d %p %c{1}: %m%n
"""

pytestmark = [
    pytest.mark.long_only(part="applications"),
    pytest.mark.needs("jdk", "hbase", "kerberos"),
    pytest.mark.time_limit(1200),
]


@pytest.fixture
def realm(monkeypatch):
    realm = kdc.Realm()
    try:
        for name in ("KRB5_CONFIG", "KRB5RCACHEDIR"):
            monkeypatch.setenv(name, realm.environment[name])
        realm.service = realm.keytab(SERVICE)
        yield realm
    finally:
        realm.remove()


@pytest.fixture
def cluster(realm, tmp_path, monkeypatch):
    """Its client has HBase's name in ACLs."""
    monkeypatch.setenv("KRB5CCNAME", realm.log_in("hbase/observer")["KRB5CCNAME"])
    cluster = Cluster(tmp_path)
    # The host's name is part of the service's principal.
    hosts = cluster.ensemble.hosts.replace("127.0.0.1", "localhost")
    cluster.client = KazooClient(hosts, sasl_options={"mechanism": "GSSAPI"})
    for server in cluster.ensemble.servers:
        with_kerberos(server, realm, **SHORT_NAMES)
    with cluster.running():
        yield cluster


@pytest.fixture
def stranger(cluster):
    """A client without a ticket."""
    client = KazooClient(cluster.ensemble.hosts)
    client.start()
    yield client
    client.stop()


def write_site(path: Path, settings: dict) -> None:
    properties = [f"<property><name>{name}</name><value>{value}</value></property>\n" for name, value in settings.items()]
    path.write_text(f"<configuration>\n{''.join(properties)}</configuration>\n")


def configure(cluster: Cluster, realm: kdc.Realm) -> list[str]:
    """Writes HBase's configuration, and returns the command that starts a JVM with it."""
    home = cluster.directory / "conf"
    home.mkdir()
    keytab = realm.keytab(PRINCIPAL)
    (home / "jaas.conf").write_text(LOGIN.format(keytab=keytab, principal=PRINCIPAL))
    (home / "log4j.properties").write_text(LOGGING)
    write_site(home / "core-site.xml", {"hadoop.security.authentication": "kerberos"})
    settings = {
        "hbase.cluster.distributed": "true",
        "hbase.zookeeper.quorum": cluster.ensemble.hosts,
        "zookeeper.session.timeout": 20000,
        # HBase protects its nodes only if it uses Kerberos itself.
        "hbase.security.authentication": "kerberos",
        "hbase.master.kerberos.principal": PRINCIPAL,
        "hbase.master.keytab.file": keytab,
        "hbase.regionserver.kerberos.principal": PRINCIPAL,
        "hbase.regionserver.keytab.file": keytab,
        "hbase.client.keytab.principal": PRINCIPAL,
        "hbase.client.keytab.file": keytab,
        # A local directory stands in for HDFS.
        "hbase.rootdir": (cluster.directory / "root").as_uri(),
        "hbase.tmp.dir": cluster.directory / "tmp",
        "fs.file.impl": "org.apache.hadoop.fs.RawLocalFileSystem",
        "hbase.unsafe.stream.capability.enforce": "false",
        "hbase.wal.provider": "filesystem",
        # Everything listens on loopback only.
        "hbase.master.hostname": "localhost",
        "hbase.master.ipc.address": "127.0.0.1",
        "hbase.master.info.port": -1,
        "hbase.unsafe.regionserver.hostname": "localhost",
        "hbase.regionserver.ipc.address": "127.0.0.1",
        "hbase.regionserver.info.port": -1,
    }
    write_site(home / "hbase-site.xml", settings)
    return [
        *JAVA,
        *(f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in OPENED_PACKAGES),
        "--enable-native-access=ALL-UNNAMED",
        "--sun-misc-unsafe-memory-access=allow",
        "-Djava.net.preferIPv4Stack=true",
        f"-Djava.security.auth.login.config={home}/jaas.conf",
        f"-Djava.security.krb5.conf={realm.configuration}",
        f"-Dzookeeper.server.principal={SERVICE}@{kdc.REALM}",
        f"--class-path={home}:{HBASE}/*",
    ]


def test_failovers(cluster, realm, stranger):
    java = configure(cluster, realm)
    tables = []

    def start(name, role, main_class):
        port = f"-Dhbase.{role}.port={servers.free_port()}"
        cluster.spawn(name, [*java, f"org.apache.hadoop.hbase.{role}.{main_class}", port, "start"])

    def add_table_and_verify(name):
        tables.insert(0, name)
        output = run([*java, PROGRAM, str(ROWS), *tables])
        assert records(output) == [f"{number:04} {table}-{number}" for table in tables for number in range(ROWS)]

    def active_master():
        return cluster.owner("/hbase/master")

    def backup_masters():
        return set(cluster.owners("/hbase/backup-masters").values())

    def region_servers():
        return set(cluster.owners("/hbase/rs").values())

    # The first master becomes active, and the first region server gets the catalog and the first table.
    start("first-master", "master", "HMaster")
    cluster.wait_until(active_master)
    start("first-server", "regionserver", "HRegionServer")
    cluster.wait_until(region_servers)
    add_table_and_verify("first")
    first_master = active_master()
    [first_server] = region_servers()

    start("second-master", "master", "HMaster")
    start("second-server", "regionserver", "HRegionServer")
    cluster.wait_until(backup_masters)
    cluster.wait_until(lambda: len(region_servers()) == 2)
    [second_master] = backup_masters()
    [second_server] = region_servers() - {first_server}

    cluster.kill_ensemble_leader()
    add_table_and_verify("second")
    assert active_master() == first_master
    assert backup_masters() == {second_master}
    assert region_servers() == {first_server, second_server}

    cluster.kill("first-master")
    cluster.wait_until(lambda: active_master() == second_master)
    add_table_and_verify("third")

    # No region has been flushed, so the other server has to recover the rows from this one's log.
    cluster.kill("first-server")
    cluster.wait_until(lambda: region_servers() == {second_server})
    add_table_and_verify("fourth")
    assert active_master() == second_master

    acl, _ = cluster.client.get_acls("/hbase/master")
    assert sorted(acl) == [*READ_ACL_UNSAFE, make_acl("sasl", "hbase", all=True)]
    with pytest.raises(NoAuthError):
        stranger.get("/hbase/running")
    with pytest.raises(NoAuthError):
        stranger.delete("/hbase/master")
