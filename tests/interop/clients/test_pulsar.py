"""Pulsar with two brokers and three bookies on an ensemble of three, and the batches of its metadata store. Needs `.ci/install pulsar`."""

import json
import re
import urllib.request
from collections import Counter
from pathlib import Path

import pytest
import servers
from applications import JAVA, WAIT_S, Cluster, records, run
from prerequisites import PULSAR

PROGRAMS = Path(__file__).parent / "pulsar"
OPENED_PACKAGES = [
    "java.base/java.io",
    "java.base/java.lang",
    "java.base/java.nio",
    "java.base/java.util.zip",
    "java.base/jdk.internal.misc",
    "java.base/jdk.internal.platform",
    "java.base/sun.net",
    "java.base/sun.nio.ch",
    "java.management/sun.management",
    "jdk.management/com.sun.management.internal",
]
PULSAR_JAVA = [
    *JAVA,
    *(f"--add-opens={package}=ALL-UNNAMED" for package in OPENED_PACKAGES),
    "--enable-native-access=ALL-UNNAMED",
    "--sun-misc-unsafe-memory-access=allow",
    "-Djava.net.preferIPv4Stack=true",
    "-Dlog4j2.level=INFO",
    "-Dbookkeeper.metadata.client.drivers=org.apache.pulsar.metadata.bookkeeper.PulsarMetadataClientDriver",
    "-Dbookkeeper.metadata.bookie.drivers=org.apache.pulsar.metadata.bookkeeper.PulsarMetadataBookieDriver",
    f"--class-path={PULSAR}/*",
]
TOPIC = "public/default/items"
MESSAGES = 100
BROKERS = "/loadbalance/brokers"
BOOKIES = "/ledgers/available"
DEFAULT_LIMIT_BYTES = 2**20 - 1
LAUNCHER_LIMIT_BYTES = 10 * 2**20
# What a create adds to a multi beside its path and value: a header, two lengths, the open ACL and the flags.
CREATE_OVERHEAD_BYTES = 48

pytestmark = [
    pytest.mark.long_only(part="applications"),
    pytest.mark.needs("jdk", "pulsar"),
    pytest.mark.time_limit(1200),
]


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path).running() as cluster:
        yield cluster


def write_settings(path: Path, settings: dict) -> Path:
    path.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    return path


def start_bookie(cluster: Cluster) -> None:
    port = servers.free_port()
    home = cluster.directory / str(port)
    settings = {
        "metadataServiceUri": f"metadata-store:zk:{cluster.ensemble.hosts.replace(',', ';')}",
        "bookiePort": port,
        "listeningInterface": "lo",
        "advertisedAddress": "127.0.0.1",
        "allowLoopback": "true",
        "journalDirectories": home / "journal",
        "ledgerDirectories": home / "ledgers",
        "journalPreAllocSizeMB": 1,
        "diskUsageThreshold": 0.999,
        "diskUsageWarnThreshold": 0.998,
        "zkTimeout": 30000,
    }
    path = write_settings(home.with_suffix(".conf"), settings)
    cluster.spawn(f"127.0.0.1:{port}", [*PULSAR_JAVA, "org.apache.bookkeeper.server.Main", "--conf", path])


def start_broker(cluster: Cluster) -> tuple[str, str]:
    """Returns the broker's name, which is its HTTP address, and the address for its clients."""
    web_port = servers.free_port()
    client_port = servers.free_port()
    settings = {
        "clusterName": "test",
        "metadataStoreUrl": f"zk:{cluster.ensemble.hosts}",
        "bindAddress": "127.0.0.1",
        "advertisedAddress": "127.0.0.1",
        "webServicePort": web_port,
        "brokerServicePort": client_port,
        "managedLedgerDefaultEnsembleSize": 2,
        "managedLedgerDefaultWriteQuorum": 2,
        "managedLedgerDefaultAckQuorum": 2,
        # Messages stay without a subscription, and readers get them from the bookies.
        "defaultRetentionTimeInMinutes": -1,
        "defaultRetentionSizeInMB": -1,
        "managedLedgerCacheSizeMB": 0,
        # Only a failure moves the topic.
        "loadBalancerSheddingEnabled": "false",
    }
    path = write_settings(cluster.directory / f"{web_port}.conf", settings)
    name = f"127.0.0.1:{web_port}"
    cluster.spawn(name, [*PULSAR_JAVA, "org.apache.pulsar.PulsarBrokerStarter", "--broker-conf", path], cwd=cluster.directory)
    return name, f"127.0.0.1:{client_port}"


def initialize(cluster: Cluster) -> None:
    store = f"zk:{cluster.ensemble.hosts}"
    options = ["--cluster=test", f"--metadata-store={store}", f"--configuration-store={store}", "--web-service-url=http://127.0.0.1"]
    run([*PULSAR_JAVA, "org.apache.pulsar.PulsarClusterMetadataSetup", *options])


def test_failovers(cluster):
    initialize(cluster)
    for _ in range(3):
        start_bookie(cluster)
    bookies = set(cluster.nodes)
    cluster.wait_until(lambda: bookies <= cluster.owners(BOOKIES).keys())
    brokers = dict(start_broker(cluster) for _ in range(2))
    cluster.wait_until(lambda: cluster.owners(BROKERS).keys() == brokers.keys())
    sent = []

    def append_and_verify(prefix):
        url = "pulsar://" + ",".join(brokers.values())
        output = run([*PULSAR_JAVA, PROGRAMS / "Messages.java", url, TOPIC, prefix, str(MESSAGES)])
        sent.extend(f"{prefix}-{number}" for number in range(MESSAGES))
        assert records(output) == sent

    def admin(path):
        broker = next(iter(brokers))
        with urllib.request.urlopen(f"http://{broker}/admin/v2/{path}", timeout=WAIT_S) as response:
            return json.load(response)

    def topic_owner():
        return admin(f"persistent/{TOPIC}/stats")["ownerBroker"]

    def unload_topic():
        """Makes the next client load the topic again, which changes its metadata and creates a ledger."""
        request = urllib.request.Request(f"http://{topic_owner()}/admin/v2/persistent/{TOPIC}/unload", method="PUT")
        urllib.request.urlopen(request, timeout=WAIT_S).close()

    def writing_bookies():
        """The bookies of the last fragment of the topic's last ledger."""
        ledgers = admin(f"persistent/{TOPIC}/internalStats?metadata=true")["ledgers"]
        return re.findall(r"127\.0\.0\.1:\d+", ledgers[-1]["metadata"])[-2:]

    def sessions():
        return cluster.owners(BROKERS) | cluster.owners(BOOKIES)

    append_and_verify("first")
    sessions_before = sessions()

    cluster.kill_ensemble_leader()
    unload_topic()
    append_and_verify("second")
    assert sessions() == sessions_before

    owner = topic_owner()
    cluster.kill(owner)
    del brokers[owner]
    [survivor] = brokers
    cluster.wait_until(lambda: owner not in cluster.owners(BROKERS))
    append_and_verify("third")
    assert topic_owner() == survivor
    assert admin("brokers/leaderBroker")["brokerId"] == survivor

    bookie = writing_bookies()[0]
    cluster.kill(bookie)
    cluster.wait_until(lambda: bookie not in cluster.owners(BOOKIES))
    append_and_verify("fourth")
    assert set(writing_bookies()) == bookies - {bookie}

    del sessions_before[owner]
    del sessions_before[bookie]
    assert sessions() == sessions_before


@pytest.mark.falconer_only("ZooKeeper closes the connection, and Pulsar then sends the writes singly")
@pytest.mark.parametrize("client_limit_bytes", [DEFAULT_LIMIT_BYTES, LAUNCHER_LIMIT_BYTES])
def test_batches_above_the_limit(cluster, client_limit_bytes):
    """Pulsar fills a batch with paths and values up to its own `jute.maxbuffer`, so even equal limits are exceeded."""
    count = 3000
    repeats = 1000
    cluster.client.create("/batched")
    arguments = [f"zk:{cluster.ensemble.hosts}", "/batched", str(count), str(repeats)]
    output = run([*PULSAR_JAVA, f"-Djute.maxbuffer={client_limit_bytes}", PROGRAMS / "MetadataWrites.java", *arguments])
    values = {f"/batched/{number:04}": b"%04d" % number * repeats for number in range(count)}
    assert records(output) == list(values)

    cluster.client.sync("/batched")
    # The nodes of one multi have the same zxid.
    batch_bytes = Counter()
    for path, expected in values.items():
        value, stat = cluster.client.get(path)
        assert value == expected
        assert stat.version == 0
        batch_bytes[stat.czxid] += CREATE_OVERHEAD_BYTES + len(path) + len(value)
    assert max(batch_bytes.values()) > DEFAULT_LIMIT_BYTES
