"""The settings of servers with dedicated stages, and clients for them."""

from kazoo.client import KazooClient

APPLY = {"tuning.apply": "dedicated"}
STAGES = APPLY | {"threads.pipeline": "dedicated"}
BASE = {"tickTime": 2000, "4lw.commands.whitelist": "*", "admin.enableServer": "false", "znode.container.checkIntervalMs": 200}


def connect(hosts):
    client = KazooClient(hosts, timeout=20)
    client.start(20)
    return client


def close(client):
    client.stop()
    client.close()


def run_ns(server, thread):
    return int(server.threads("schedstat")[thread][0])
