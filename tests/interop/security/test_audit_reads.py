"""Every read that an ACL denies on the client port has a line in the audit log."""

import re

import pytest
import servers
import wire
from wire import boolean, i32, multi_record, path_version, path_watch, string

pytestmark = pytest.mark.falconer_only("ZooKeeper audits no reads")

# Everything but READ and ADMIN.
UNREADABLE = [(14, "world", "anyone")]
FILTERED_LIST, CHECK_NOT_EXISTS, LIST_WITH_STATS_AND_DATA, CHILDREN_PAGE, LEAD = 500, 501, 506, 2000, 2001


@pytest.fixture
def server(make_server):
    server = make_server()
    server.settings = {**servers.QUICK, "audit.enable": "true", "audit.file": server.home / "audit.log"}
    return server.start()


@pytest.fixture
def client(server):
    client = wire.open_session(server.port)
    client.create("/open")
    client.create("/secret", acl=UNREADABLE)
    return client


def audit_log(server, client):
    """Returns the log once it has everything that the client did so far."""
    client.create("/end")
    file = server.home / "audit.log"
    wire.eventually(lambda: file.exists() and "znode=/end" in file.read_text())
    return file.read_text()


def denials(server, client):
    return re.findall(r"operation=(\w+)\tznode=(\S+)\tresult=failure", audit_log(server, client))


def test_each_denied_operation_of_a_multi_read(server, client):
    reads = [(op, path_watch(path)) for op in (wire.GET_DATA, wire.GET_CHILDREN, wire.EXISTS) for path in ("/open", "/secret", "/none")]
    client.ok(wire.MULTI_READ, multi_record(*reads, (FILTERED_LIST, path_watch("/secret") + b"\0")))
    assert denials(server, client) == [(operation, "/secret") for operation in ("getData", "getChildren", "exists", "getChildren")]


def test_a_multi_read_on_the_background_thread_is_logged_once(server, client):
    client.set_data("/open", bytes(500_000))
    secret = (wire.GET_DATA, path_watch("/secret"))
    client.ok(wire.MULTI_READ, multi_record(secret, *[(wire.GET_DATA, path_watch("/open"))] * 12, secret))
    assert denials(server, client) == [("getData", "/secret")] * 2


def test_single_reads(server, client):
    reads = [
        ("getData", wire.GET_DATA, path_watch("/secret", True)),
        ("exists", wire.EXISTS, path_watch("/secret", True)),
        ("getChildren", wire.GET_CHILDREN2, path_watch("/secret")),
        ("getAcl", wire.GET_ACL, string("/secret")),
        ("read", wire.GET_ALL_CHILDREN_NUMBER, string("/secret")),
        ("getChildren", FILTERED_LIST, path_watch("/secret") + b"\0"),
        ("read", CHECK_NOT_EXISTS, path_version("/secret")),
        ("getChildren", LIST_WITH_STATS_AND_DATA, path_watch("/secret") + b"\0" + boolean(True) + boolean(True)),
        ("getChildren", CHILDREN_PAGE, string("/secret") + string("") + i32(0) + i32(0) + boolean(False)),
    ]
    assert [client.code(op, record) for _, op, record in reads] == [wire.NO_AUTH] * len(reads)
    assert denials(server, client) == [(operation, "/secret") for operation, _, _ in reads]


def test_withheld_watch_events(server, client):
    client.ok(wire.ADD_WATCH, string("/") + i32(1))
    client.set_data("/secret", b"new")
    client.ok(wire.SET_WATCHES, wire.set_watches_record(0, data=["/secret", "/open"]))
    assert denials(server, client) == [("watchEvent", "/secret"), ("setWatches", "/secret")]


def test_a_flood_of_denials_is_counted(server, client):
    client.ok(wire.MULTI_READ, multi_record(*[(wire.GET_DATA, path_watch("/secret"))] * 20_000))
    log = audit_log(server, client)
    omitted = int(re.search(r"operation=deniedReadsOmitted\tcount=(\d+)", log)[1])
    assert omitted > 0 and omitted + log.count("operation=getData") == 20_000


def test_a_rejected_leadership_transfer(server, client):
    assert client.code(LEAD, i32(2)) != wire.OK
    assert re.search(r"operation=transferLeadership\t.*result=failure", audit_log(server, client))
