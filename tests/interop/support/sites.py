"""Six servers in two sites, with a delay between the sites that can also be cut."""

import socket
import threading
import time

import servers
import test_members
import wire
from sessions import end, kazoo_client
from slow_links import Proxy, Speed

MAIN, STANDBY = (1, 2, 3), (4, 5, 6)
ROUND_TRIP_MS = 25

KEEPER = """<clickhouse><listen_host>127.0.0.1</listen_host><keeper_server>
<server_id>{id}</server_id><tcp_port>{port}</tcp_port><four_letter_word_white_list>*</four_letter_word_white_list>
<snapshot_storage_path>{data}</snapshot_storage_path><log_storage_path>{data}</log_storage_path>
<raft_configuration>{members}</raft_configuration>
</keeper_server></clickhouse>"""
KEEPER_MEMBER = """<server><id>{id}</id><hostname>127.0.0.1</hostname><port>{port}</port>
<can_become_leader>{votes}</can_become_leader><priority>{priority}</priority></server>"""


class SiteProxy(Proxy):
    """Stands before the peer port of one server, and reads the dialler's id from its Hello."""

    def __init__(self, target, number, sites):
        self.number, self.sites, self.crossing = number, sites, []
        self.remote = Proxy(target, Speed(round_trip_ms=ROUND_TRIP_MS))
        super().__init__(target, Speed())

    def connect(self, near):
        dialler = int.from_bytes(near.recv(12, socket.MSG_PEEK | socket.MSG_WAITALL)[10:], "little")
        if (dialler in MAIN) == (self.number in MAIN):
            super().connect(near)
        elif self.sites.is_cut:
            near.close()
        else:
            self.remote.connect(near)


class Sites:
    """`kind` is "list", "reconfig" or "keeper". The servers are indexed by id."""

    def __init__(self, kind, voters=MAIN, priorities=None, ids=MAIN + STANDBY, flags=()):
        self.kind, self.is_cut, self.priorities = kind, False, priorities or {}
        self.servers = {number: servers.Server(flags=["--shards", "1", "-Dadmin.serverPort=0", *flags]) for number in ids}
        self.peer_ports = {number: servers.free_port() for number in ids}
        self.election_ports = {number: servers.free_port() for number in ids}
        self.proxies = {number: SiteProxy(port, number, self) for number, port in self.peer_ports.items()}
        for number, server in self.servers.items():
            server.data_dir.mkdir()
            (server.data_dir / "myid").write_text(f"{number}\n")
        self.configure(ids, voters)

    def __getitem__(self, number):
        return self.servers[number]

    def __enter__(self):
        try:
            return self.start(self.servers)
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *_):
        for number, server in self.servers.items():
            print(f"== {number}\n{server.log()[-5000:]}")
            server.remove()
            self.proxies[number].close()
            self.proxies[number].remote.close()

    def line(self, number, is_voter, own=None):
        port = self.peer_ports[number] if number == own else self.proxies[number].port
        return f"127.0.0.1:{port}:{self.election_ports[number]}{'' if is_voter else ':observer'};{self[number].port}"

    def configure(self, numbers, voters):
        for own in numbers:
            server = self[own]
            if self.kind == "keeper":
                ports = {number: proxy.port for number, proxy in self.proxies.items()} | {own: self.peer_ports[own]}
                members = (
                    KEEPER_MEMBER.format(id=number, port=port, votes=number in voters, priority=self.priorities.get(number, 1))
                    for number, port in ports.items()
                )
                server.config, server.settings = server.home / "keeper.xml", {}
                server.config.write_text(KEEPER.format(id=own, port=server.port, data=server.data_dir, members="".join(members)))
                continue
            server.settings = {f"server.{number}": self.line(number, number in voters, own) for number in self.servers}
            server.settings |= test_members.SETTINGS if self.kind == "reconfig" else {}
            server.settings |= {"tickTime": 2000, "initLimit": 10, "syncLimit": 5, "4lw.commands.whitelist": "*"}
            if own in self.priorities:
                server.settings["replication.leader_priority"] = self.priorities[own]

    def start(self, numbers):
        for number in numbers:
            self[number].spawn()
        self.until(lambda: all(self[number].serves() for number in numbers))
        return self

    def cut(self, is_cut=True):
        self.is_cut = is_cut
        for proxy in self.proxies.values() if is_cut else []:
            proxy.remote.disconnect()

    def modes(self, numbers):
        return sorted(servers.mode(self[number]) for number in numbers)

    def leader(self):
        return next((number for number, server in self.servers.items() if server.alive() and servers.mode(server) == "leader"), None)

    def until(self, is_done, timeout_s=45):
        wire.eventually(is_done, timeout_s, 0.05, lambda: self.modes(self.servers))

    def wait_for_roles(self, voters, observers):
        self.until(lambda: self.modes(voters) == ["follower", "follower", "leader"] and set(self.modes(observers)) <= {"observer"})

    @property
    def hosts(self):
        return ",".join(server.hosts for server in self.servers.values())


class Writer:
    """Creates sequential nodes in one kazoo session that also owns an ephemeral node."""

    def __init__(self, target):
        self.client, self.created, self.states, self.longest_pause_s = kazoo_client(target, timeout_s=30), [], [], 0.0
        self.client.add_listener(self.states.append)
        self.client.ensure_path("/writes")
        self.owned = self.client.create("/owner-", ephemeral=True, sequence=True)
        self.is_stopped, self.thread = False, threading.Thread(target=self.run, daemon=True)

    def run(self):
        last = time.monotonic()
        while not self.is_stopped:
            result = self.client.create_async("/writes/n-", sequence=True)
            result.wait(30)
            if result.successful():
                self.created.append(result.get().removeprefix("/writes/"))
                self.longest_pause_s, last = max(self.longest_pause_s, time.monotonic() - last), time.monotonic()
            time.sleep(0.005)

    def wait_for_write(self):
        """Waits until a write that was sent after this call is acknowledged. One earlier write may still be in flight."""
        count = len(self.created) + 2
        wire.eventually(lambda: len(self.created) >= count, within_s=30)

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, error, *_):
        self.is_stopped = True
        self.thread.join(40)
        try:
            if error is None:
                self.client.retry(self.client.sync, "/writes")
                assert self.created and set(self.created) <= set(self.client.get_children("/writes"))
                assert "LOST" not in self.states and self.client.exists(self.owned)
        finally:
            self.states = list(self.states)
            end(self.client)
