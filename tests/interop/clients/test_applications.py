"""Kafka in ZooKeeper mode and SolrCloud, each with two nodes on an ensemble of three. The ensemble's leader is killed, and then the node
that leads the application. Needs `.ci/install solr`, whose distribution also contains Kafka's broker.
"""

import json
import urllib.parse
import urllib.request
from pathlib import Path

import pytest
import servers
from applications import JAVA, WAIT_S, Cluster, records, run
from prerequisites import SOLR

SOLR_JARS = f"{SOLR}/server/solr-webapp/webapp/WEB-INF/lib/*:{SOLR}/server/lib/ext/*"
KAFKA_JARS = f"{SOLR}/cross-dc-manager/lib/*:{SOLR}/modules/cross-dc/lib/*:{SOLR_JARS}"

pytestmark = [
    pytest.mark.long_only(part="applications"),
    pytest.mark.needs("solr"),
    pytest.mark.time_limit(1200),
]


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path).running() as cluster:
        yield cluster


def test_kafka(cluster, tmp_path):
    ports = {name: servers.free_port() for name in ("1", "2")}
    for name, port in ports.items():
        settings = tmp_path / f"{name}.properties"
        settings.write_text(
            f"broker.id={name}\nlisteners=PLAINTEXT://127.0.0.1:{port}\nlog.dirs={tmp_path}/{name}\nlog.cleaner.enable=false\n"
            f"zookeeper.connect={cluster.ensemble.hosts}/kafka\n"
        )
        cluster.spawn(name, [*JAVA, "-cp", KAFKA_JARS, "kafka.Kafka", str(settings)])

    def round_trip(topic, replicas, *old):
        brokers = ",".join(f"127.0.0.1:{ports[name]}" for name in cluster.nodes)
        program = Path(__file__).parent / "kafka/RoundTrip.java"
        output = run([*JAVA, "-cp", KAFKA_JARS, program, brokers, topic, str(replicas), *old])
        assert records(output) == [f"{name}-{partition}" for name in (topic, *old) for partition in range(4)]

    cluster.wait_until(lambda: len(cluster.owners("/kafka/brokers/ids")) == 2)
    sessions = cluster.owners("/kafka/brokers/ids")
    round_trip("first", 2)

    cluster.kill_ensemble_leader()
    round_trip("second", 2, "first")
    assert cluster.owners("/kafka/brokers/ids") == sessions

    cluster.kill(str(cluster.read("/kafka/controller")["brokerid"]))
    [survivor] = cluster.nodes
    cluster.wait_until(lambda: cluster.read("/kafka/controller")["brokerid"] == int(survivor))
    round_trip("third", 1, "first", "second")


def test_solrcloud(cluster, tmp_path):
    for port in (servers.free_port(), servers.free_port()):
        home = tmp_path / str(port)
        home.mkdir()
        properties = {
            "jetty.port": port,
            "solr.jetty.host": "127.0.0.1",
            "host": "127.0.0.1",
            "zkHost": f"{cluster.ensemble.hosts}/solr",
            "createZkChroot": "true",
            "solr.solr.home": home,
            "solr.log.dir": home / "logs",
            "solr.install.dir": SOLR,
            "solr.default.confdir": SOLR / "server/solr/configsets/_default/conf",
            "jetty.home": SOLR / "server",
        }
        options = [f"-D{key}={value}" for key, value in properties.items()]
        cluster.spawn(f"127.0.0.1:{port}_solr", [*JAVA, *options, "-jar", "start.jar", "--module=http"], cwd=SOLR / "server")
        cluster.wait_until(lambda: len(cluster.owners("/solr/live_nodes")) == len(cluster.nodes))

    def request(path, documents=None, **query):
        node = next(iter(cluster.nodes)).removesuffix("_solr")
        body = documents and json.dumps(documents).encode()
        asked = urllib.request.Request(
            f"http://{node}/solr/{path}?{urllib.parse.urlencode(query)}", body, {"Content-Type": "application/json"}
        )
        with urllib.request.urlopen(asked, timeout=WAIT_S) as response:
            return json.load(response)

    def add_and_list(name):
        # A new field changes the schema, which is a node.
        request("items/update", [{"id": name, f"field_{name}": 1}], commit="true")
        return [found["id"] for found in request("items/select", q="*:*", sort="id asc")["response"]["docs"]]

    def shard_leader():
        replicas = cluster.read("/solr/collections/items/state.json")["items"]["shards"]["shard1"]["replicas"].values()
        return next((replica["node_name"] for replica in replicas if replica.get("leader") == "true"), None)

    sessions = cluster.owners("/solr/live_nodes")
    request("admin/collections", action="CREATE", name="items", numShards=1, replicationFactor=2, waitForFinalState="true")
    assert add_and_list("a") == ["a"]

    cluster.kill_ensemble_leader()
    request("admin/collections", action="CREATEALIAS", name="alias", collections="items")
    assert add_and_list("b") == ["a", "b"]
    assert cluster.owners("/solr/live_nodes") == sessions

    cluster.kill(shard_leader())
    cluster.wait_until(lambda: shard_leader() in cluster.nodes)
    assert add_and_list("c") == ["a", "b", "c"]
