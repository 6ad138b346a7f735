"""Clients and key stores that work with ZooKeeper keep working after a migration."""

import random

import pytest
import wire
from copies import falconer
from kazoo.security import ACL, Id
from sessions import end, kazoo_client
from test_tls import FILES, kazoo, tls_settings

pytestmark = pytest.mark.falconer_only("tests Falconer's commands and settings")

OWN = [(31, "auth", "")]


def login(server, credentials):
    session = wire.open_session(server.port)
    assert session.auth("digest", credentials).err == 0
    return session


def may_read(session, path):
    return session.code(wire.GET_DATA, wire.path_watch(path)) == 0


@pytest.mark.slow
@pytest.mark.needs("zookeeper")
@pytest.mark.time_limit(120)
@pytest.mark.parametrize("charset", ["UTF-8", "US-ASCII", "ISO-8859-1"])
def test_passwords_and_paths_in_any_charset_survive_an_import(make_server, charset):
    rng = random.Random(1)
    passwords = ["pässwort".encode(), b"p\xe4ss", b"\xed\xa0\x80", b"\xed\xa0x", b"\xf0\x9f\x98", *(rng.randbytes(24) for _ in range(40))]
    logins = {f"/ä-漢-{number}": "jörg:".encode() + password for number, password in enumerate(passwords)}
    old = make_server(apache=True, java_options=[f"-Dfile.encoding={charset}"]).start()
    for path, credentials in logins.items():
        login(old, credentials).create(path, acl=OWN)
    old.kill()

    new = make_server()
    assert b"matches ZooKeeper's digest" in falconer("import", "--from", old.data_dir, "--data-dir", new.data_dir).stdout
    new.start()
    stranger = login(new, "jörg:ötherwise".encode())
    for path, credentials in logins.items():
        assert may_read(login(new, credentials), path) and not may_read(stranger, path), credentials
    client = kazoo_client(new, auth_data=[("digest", "jörg:pässwort")])
    assert client.get("/ä-漢-0")
    end(client)


def test_passwords_that_zookeeper_confuses_stay_distinct(server, base):
    login(server, b"bob:\xfe").create(f"{base}/own", acl=OWN)
    assert may_read(login(server, b"bob:\xfe"), f"{base}/own")
    assert not any(may_read(login(server, other), f"{base}/own") for other in [b"bob:\xff", b"bob:?", "bob:\ufffd".encode()])


def test_an_address_may_have_leading_zeros(server, base):
    client = kazoo_client(server)
    client.create(f"{base}/padded", b"x", acl=[ACL(31, Id("ip", "127.000.000.001"))])
    assert client.get(f"{base}/padded")[0] == b"x"
    end(client)


def test_addauth_x509_confirms_a_certificate(make_server):
    server = make_server(tls_settings()).start()
    client = kazoo(server.settings["secureClientPort"])
    client.start()
    assert client.add_auth("x509", "") and client.exists("/")
    end(client)
    assert wire.open_session(server.port).auth("x509", b"").err == wire.AUTH_FAILED


def test_a_key_store_from_bouncy_castle(make_server):
    store = {"ssl.keyStore.location": FILES / "server-bouncy-castle.p12", "ssl.keyStore.password": "changeit"}
    client = kazoo(make_server(tls_settings() | store).start().settings["secureClientPort"])
    client.start()
    assert client.exists("/")
    end(client)
