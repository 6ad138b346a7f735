"""A stock client that holds an ephemeral node and keeps writing through the release's service."""

import threading

from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss, SessionExpiredError
from namespace import wait_until


class Writer(threading.Thread):
    def __init__(self, namespace, **options):
        super().__init__(daemon=True)
        service = f"falconer.{namespace.name}.svc.cluster.local:2181"
        self.client = KazooClient(service, timeout=40, connection_retry={"max_tries": -1, "max_delay": 1}, **options)
        self.client.start(timeout=120)
        self.ephemeral = self.client.create("/writer-", ephemeral=True, sequence=True)
        self.acknowledged = []
        self.stopped = threading.Event()
        self.start()

    def run(self):
        while not self.stopped.wait(0.2):
            try:
                # The count keeps a later node from taking the place of a lost one with the same sequence number.
                self.acknowledged.append(self.client.create(f"{self.ephemeral}-{len(self.acknowledged)}-", sequence=True))
            except (ConnectionLoss, SessionExpiredError):
                pass

    def check(self):
        """Checks that writes succeed, none was lost, and the first session still exists."""
        self.check_nodes([self.ephemeral, *self.acknowledged])

    def check_nodes(self, paths):
        target = len(self.acknowledged) + 3
        wait_until(lambda: len(self.acknowledged) >= target)
        assert paths and set(paths) <= {f"/{name}" for name in self.client.retry(self.client.get_children, "/")}

    def stop(self):
        self.stopped.set()
        self.client.stop()
        self.join(10)
