"""Migrates trees that only Keeper, or a very old server, can hold. A stand-in serves them."""

import contextlib
import re
import socketserver
import struct
import threading

import pytest
from copies import falconer
from sessions import end, kazoo_client

pytestmark = [pytest.mark.falconer_only("Falconer's own commands"), pytest.mark.time_limit(120)]

CLOSE, EXISTS, GET_DATA, GET_ACL, SYNC, PING, CHILDREN, MULTI = -11, 3, 4, 6, 9, 11, 12, 14
ROLLED_BACK, NO_NODE, NO_AUTH, BAD_VERSION = -2, -101, -102, -103


def sized(payload):
    return struct.pack(">i", len(payload)) + payload


class Session(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True

    def handle(self):
        with contextlib.suppress(OSError, struct.error, KeyError):
            if (head := self.rfile.read(4)).isalpha():
                return
            self.rfile.read(int.from_bytes(head))
            self.wfile.write(sized(struct.pack(">iiq", 0, 30000, 5) + sized(bytes(16))))
            while request := self.rfile.read(int.from_bytes(self.rfile.read(4))):
                code, body = self.server.respond(int.from_bytes(request[4:8], signed=True), request[8:])
                self.wfile.write(sized(request[:4] + struct.pack(">qi", 7, code) + body))


class Keeper(socketserver.ThreadingTCPServer):
    """`creations` has each path, with the number of children that it has ever had."""

    daemon_threads = True

    def __init__(self, creations, allows_create=True, version=0):
        super().__init__(("127.0.0.1", 0), Session)
        self.creations, self.allows_create, self.version = {b"/": 1, **creations}, allows_create, version
        self.hosts = f"127.0.0.1:{self.server_address[1]}"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def respond(self, opcode, body):
        if opcode in (CLOSE, PING):
            return 0, b""
        if opcode == MULTI:
            return 0, self.answer_about_counter(body)
        path = body[4 : 4 + int.from_bytes(body[:4])]
        split = (other.rpartition(b"/") for other in self.creations)
        names = [name for parent, _, name in split if name and (parent or b"/") == path]
        cversion = (2 * self.creations.get(path, 0) - len(names)) % 2**32
        stat = struct.pack(">qqqqiIiqiiq", 7, 7, 1, 1, self.version, cversion, 0, 0, 0, len(names), 7)
        listing = struct.pack(">i", len(names)) + b"".join(map(sized, names))
        bodies = {EXISTS: stat, GET_DATA: sized(b"") + stat, GET_ACL: bytes(4) + stat, SYNC: sized(path), CHILDREN: listing + stat}
        return (0, bodies[opcode]) if path in self.creations else (NO_NODE, b"")

    def answer_about_counter(self, body):
        """The results of a sequential create, a check of its name, and a check that fails."""
        parent, number = re.search(rb"((?:/\w+)*)/falconer-verify-(\d{10})", body).groups()
        if not self.allows_create:
            codes = [NO_AUTH, ROLLED_BACK, ROLLED_BACK]
        elif self.creations[parent or b"/"] == int(number):
            codes = [0, 0, BAD_VERSION]
        else:
            codes = [0, NO_NODE, ROLLED_BACK]
        return b"".join(struct.pack(">i?ii", -1, False, code, code) for code in codes) + struct.pack(">i?i", -1, True, -1)


def migrate(source, make_server):
    server = make_server({"keeper.enabled": "true"})
    with source:
        falconer("mirror", f"{source.hosts}/", "--to-backup", server.home / "backup")
        falconer("restore", server.home / "backup", server.write_config(server.settings))
        falconer("mirror", f"{source.hosts}/", f"{server.start().hosts}/", "--verify")
    return server


@pytest.mark.parametrize(("log", "allows_create"), [(b"log", False), (b"journal", True)])
def test_a_log_that_is_numbered_by_another_node_changes_no_counter(make_server, log, allows_create):
    entries = {b"/db/%s/query-%010d" % (log, number): 0 for number in range(50, 60)}
    tree = {b"/db": 2, b"/db/counter": 60, b"/db/" + log: 58, **entries}
    client = kazoo_client(migrate(Keeper(tree, allows_create), make_server))
    assert client.create("/db/counter/cnt-", sequence=True) == "/db/counter/cnt-0000000060"
    end(client)


@pytest.mark.parametrize(("name", "shown"), [(b"one\n", r"one\n"), (b"a\tb", r"a\tb"), (b"..", ".."), (b"caf\xe9", "caf\ufffd")])
def test_a_name_that_falconer_cannot_serve_is_refused(tmp_path, name, shown):
    with Keeper({b"/replicas": 1, b"/replicas/" + name: 0}) as source:
        done = falconer("mirror", f"{source.hosts}/", "--to-backup", tmp_path / "backup", code=1)
    assert f'"/replicas/{shown}"' in done.stderr.decode()
    assert not (tmp_path / "backup").exists()


def test_a_dump_does_not_pass_over_a_name_that_is_not_text():
    with Keeper({b"/replicas": 1, b"/replicas/caf\xe9": 0}) as source:
        assert b"is not UTF-8" in falconer("dump", "/replicas", "--server", source.hosts, code=1).stderr


def test_the_counters_of_a_node_pass_their_limits(make_server):
    server = migrate(Keeper({b"/busy": 2**32 - 2}, version=2**31 - 1), make_server)
    client = kazoo_client(server)
    assert client.set("/busy", b"", version=2**31 - 1).version == -(2**31)
    before = client.exists("/busy").cversion
    for name in "abcde":
        client.create(f"/busy/{name}")
    assert sorted(client.get_children("/busy")) == list("abcde")
    assert client.exists("/busy").cversion == before + 5

    server.kill()
    server.start()
    assert sorted(client.retry(client.get_children, "/busy")) == list("abcde")
    end(client)


def test_a_version_skips_the_one_that_means_any(make_server):
    client = kazoo_client(migrate(Keeper({b"/busy": 0}, version=-2), make_server))
    assert client.set("/busy", b"", version=-2).version == 0
    end(client)
