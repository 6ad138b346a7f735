"""Five machines whose operator edits their server lists."""

import contextlib
import json
import re
import shutil
import subprocess
import threading
import time
import types

import host_disk
import pytest
import servers
from kazoo.exceptions import KazooException
from kazoo.handlers.threading import KazooTimeoutError
from sessions import end, kazoo_client
from test_members import until


class Site:
    """Five machines, and the addresses that an operator would put into their server lists."""

    def __init__(self):
        self.home = servers.fresh_dir()
        self.settings = dict(servers.QUICK)
        self.wildcards = False
        self.servers, self.addresses = {}, {}
        for number in range(1, 6):
            (self.home / str(number) / "data").mkdir(parents=True)
            (self.home / str(number) / "data" / "myid").write_text(f"{number}\n")
            self.servers[number] = servers.Server(home=self.home / str(number), java_options=["-XX:TieredStopAtLevel=1"])
            self.move(number)

    def move(self, number):
        self.addresses[number] = f"127.0.0.{number}:{servers.free_port()}:{servers.free_port()}"

    def use_secret(self):
        secret = self.home / "peer.secret"
        secret.write_text("0123456789abcdef" * 4)
        secret.chmod(0o600)
        self.settings["peerSecretFile"] = secret

    def restart(self, number, count, observers=(), without=()):
        """Starts or restarts a server with a list of the servers 1 to `count`."""
        server = self.servers[number]
        if server.alive():
            server.terminate()
        listed = (member for member in range(1, count + 1) if member not in without)
        lines = {f"server.{member}": self.addresses[member] + ":observer" * (member in observers) for member in listed}
        if self.wildcards:
            lines[f"server.{number}"] = re.sub("^[^:]+", "0.0.0.0", self.addresses[number])
        server.settings = {**self.settings, **lines}
        return server.spawn()

    def start(self, count):
        for number in range(1, count + 1):
            self.restart(number, count)
        self.wait_for(*range(1, count + 1))

    def wait_for(self, *numbers):
        for server in (self.servers[number] for number in numbers):
            until(f"{server.home} serves", lambda s=server: servers.mode(s) in ("leader", "follower", "standalone"))
            until(f"{server.home} has started", lambda s=server: s.apache or s.serves())

    def roll(self, order, count):
        for number in order:
            self.restart(number, count)
            # As a playbook does, continue after a timeout if the server has no quorum yet.
            deadline = time.monotonic() + (10 if servers.ORACLE else 1)
            while not servers.mode(self.servers[number]) and time.monotonic() < deadline:
                time.sleep(0.02)

    def wait_for_membership(self, count):
        expected = [f"server.{number}={self.addresses[number]}:participant" for number in range(1, count + 1)]
        self.wait_for(*range(1, count + 1))
        client = kazoo_client(self.servers[1])

        def listed():
            return [line.split(";")[0] for line in client.retry(client.get, "/zookeeper/config")[0].decode().splitlines()[:-1]]

        # With reconfiguration disabled, ZooKeeper does not keep this node current.
        until(f"the membership is {expected}", lambda: servers.ORACLE or listed() == expected)
        end(client)
        if count > 1 and not servers.ORACLE:
            admitted = f"zk_synced_followers\t{count - 1}\n"
            until("every disk is admitted", lambda: admitted in servers.four_letters(self.servers[self.leader()].port, b"mntr"))

    def kill(self, *numbers):
        for number in numbers:
            self.servers[number].kill()

    def leader(self):
        running = {number: server for number, server in self.servers.items() if server.alive()}
        found = []
        until("there is a leader", lambda: found.extend(n for n, s in running.items() if servers.mode(s) == "leader") or found)
        return found[0]

    def status(self, number):
        command = [servers.BINARY, "status", "--json", "--timeout=5s", "--server", self.servers[number].hosts]
        return host_disk.without_its_findings(json.loads(subprocess.run(command, capture_output=True, text=True, timeout=30).stdout))

    def says(self, number, text):
        until(f"the status says {text!r}", lambda: any(text in f["what"] + f["advice"] for f in self.status(number)["findings"]))

    def confirm(self, number):
        """Runs the command that the status names for a list that is in one file only."""
        self.wait_for(number)
        self.says(number, "If that is intended")
        command = re.search("`falconer (members .*?)`", str(self.status(number)["findings"]))[1].split()
        subprocess.run([servers.BINARY, *command, "--server", self.servers[number].hosts], check=True, timeout=30)

    @contextlib.contextmanager
    def load(self):
        """Creates nodes throughout. At the end, writes must succeed again and every acknowledged node must exist."""
        acknowledged, stop = [], threading.Event()
        client = kazoo_client(types.SimpleNamespace(hosts=",".join(server.hosts for server in self.servers.values())))
        client.ensure_path("/load")

        def write():
            while not stop.wait(0.005):
                with contextlib.suppress(KazooException, KazooTimeoutError):
                    acknowledged.append(client.create_async("/load/n", sequence=True).get(timeout=2))

        thread = threading.Thread(target=write)
        thread.start()
        try:
            until("the first writes succeed", lambda: len(acknowledged) > 5)
            yield acknowledged
            count = len(acknowledged)
            until("writes succeed afterwards", lambda: len(acknowledged) > count + 5)
        finally:
            stop.set()
            thread.join()
            end(client)
        assert len(set(acknowledged)) == len(acknowledged)
        for server in (server for server in self.servers.values() if server.alive()):
            assert set(acknowledged) <= nodes(server), server.home


def nodes(server):
    client = kazoo_client(server)
    client.retry(client.sync, "/load")
    names = client.retry(client.get_children, "/load")
    end(client)
    return {f"/load/{name}" for name in names}


@pytest.fixture
def site():
    made = Site()
    yield made
    for number, server in made.servers.items():
        print(f"--- {number}\n{server.log_file.read_text() if server.log_file.exists() else ''}")
        server.remove()
    shutil.rmtree(made.home)


def falconer(server, *arguments):
    return subprocess.run([servers.BINARY, *arguments, "--server", server.hosts], capture_output=True, text=True, timeout=60, check=False)
