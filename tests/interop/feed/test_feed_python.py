"""The Python package, on both kinds of port. test_feed_recipes.py runs the examples with its wheel."""

import asyncio
import itertools
import signal
import ssl
import subprocess
import sys
import threading
import time

import kdc
import pytest
import servers
import wire
from admin_client import wait_until_ready, with_admin_port
from feed_consumer import ANN, SETTINGS, connect, metric
from production import LOGIN, PASSWORD, USER
from test_tls import tls_settings

sys.path.insert(0, str(servers.ROOT / "clients" / "python"))
from falconer_feed import AsyncFeed, Cache, Feed, FeedError, PositionLost, Rejected, Unreachable  # noqa: E402

pytestmark = pytest.mark.falconer_only("ZooKeeper has no change feed")

SUPER = {"DigestAuthenticationProvider.superDigest": "super:lK75jTNcA+U9vtVEw5vB51mj/w4="}
BOB = {"mechanism": "DIGEST-MD5", "username": USER, "password": PASSWORD}


@pytest.fixture(params=["client port", "admin port"])
def served(request, make_server):
    """A server, its address for the package, and a session of the user ann."""
    server = wait_until_ready(make_server(with_admin_port(SETTINGS)).start())
    ann = connect(server.port)
    ann.auth("digest", b"ann:pw")
    return server, server.hosts if request.param == "client port" else f"http://127.0.0.1:{server.settings['admin.serverPort']}", ann


def changes(feed):
    return next(event for event in feed if event.changes).changes


def paths(feed, count):
    return [changes(feed)[0].path for _ in range(count)]


def test_starts_filters_and_previous_values(served):
    _, address, client = served
    client.create("/a b+é", b"\xff", flags=wire.EPHEMERAL)
    client.create("/b", None)
    with Feed(address, ["/b", "/a b+é"], previous=True) as feed:
        snapshot, created = next(feed), client.exists("/a b+é")
        assert snapshot.is_snapshot
        assert [(node.data, node.stat) for node in snapshot.changes] == [(b"\xff", created), (None, client.exists("/b"))]
        client.create("/elsewhere")
        client.multi((wire.DELETE, wire.path_version("/a b+é")), (wire.CREATE, wire.create_record("/b/c", b"1")))
        stat = client.set_data("/b/c", b"2")
        assert [(change.kind, change.previous) for change in changes(feed)] == [("deleted", (b"\xff", created)), ("created", None)]
        assert [(change.data, change.previous.data, change.stat) for change in changes(feed)] == [(b"2", b"1", stat)]
    for start in (snapshot.position, snapshot.zxid):
        with Feed(address, "/", start=start, kinds=["data_changed"], data=False) as feed:
            assert [(change.path, change.data) for change in changes(feed)] == [("/b/c", None)]
    with Feed(address, "/b", start="now", recursive=False) as feed:
        assert next(feed).changes == []
        client.delete("/b/c")
        client.delete("/b")
        assert paths(feed, 1) == ["/b"]
    with Feed(address, "/", start=f"{1:016}-1-{1:016}") as feed:
        for _ in range(2):
            with pytest.raises(PositionLost, match="other_ensemble"):
                next(feed)
        feed.restart()
        assert next(feed).is_snapshot


def test_a_checkpoint_repeats_only_the_event_in_progress(server, client, base, tmp_path):
    file = tmp_path / "checkpoint"
    with Feed(server.hosts, base, checkpoint=file) as feed:
        assert next(feed).is_snapshot
        created = [client.create(f"{base}/{number}") for number in range(3)]
        assert paths(feed, 2) == created[:2]
        with pytest.raises(FeedError, match="another consumer"):
            Feed(server.hosts, base, checkpoint=file)
    with pytest.raises(FeedError, match="not a checkpoint of"):
        Feed(server.hosts, "/other", checkpoint=file)
    for path in created[1:]:
        with Feed(server.hosts, base, checkpoint=file) as feed:
            assert paths(feed, 1) == [path]
            feed.commit()
    file.write_text("notes")
    with pytest.raises(FeedError, match="not a checkpoint of"):
        Feed(server.hosts, base, checkpoint=file)
    assert file.read_text() == "notes"


def test_the_cache_follows_permissions(served):
    server, address, ann = served
    for path in ("/app", "/app/a", "/app/a/b", "/app/ab"):
        ann.create(path, b"0")
    with Cache(Feed(address, "/app")) as cache:
        assert (len(cache), cache.is_connected) == (4, True)
        ann.ok(wire.SET_ACL, wire.set_acl_record("/app/a", ANN))
        assert cache.wait_for(lambda: sorted(cache) == ["/app", "/app/ab"], 20)
        stat = ann.set_data("/app/a/b", b"1")
        ann.ok(wire.SET_ACL, wire.set_acl_record("/app/a", wire.OPEN))
        assert cache.wait_for(lambda: cache.get("/app/a/b") == (b"1", stat), 20)
        ann.ok(wire.SET_ACL, wire.set_acl_record("/app", ANN))
        assert cache.wait_for(lambda: not cache, 20)
        server.kill()
        wire.eventually(lambda: not cache.is_connected)
        server.start()
        with pytest.raises(Rejected, match="ACL"):
            cache.wait_for(lambda: False, 20)


def test_another_thread_or_a_signal_handler_can_close_a_feed(served):
    server, address, _ = served
    handler = signal.signal(signal.SIGUSR1, lambda *_: feed.close())
    for by_signal in (False, True):
        feed = Feed(address, "/quiet", timeout=600)
        next(feed)
        action = (signal.pthread_kill, [threading.get_ident(), signal.SIGUSR1]) if by_signal else (feed.close, [])
        threading.Timer(0.1, *action).start()
        assert not any(event.changes for event in feed)
    signal.signal(signal.SIGUSR1, handler)
    wire.eventually(lambda: metric(server, "feed_consumers") == 0)


def test_a_feed_outlives_its_session_and_killed_or_frozen_servers():
    ensemble, numbers = servers.Ensemble(3, SETTINGS), itertools.count()
    try:
        with Feed(ensemble.start().hosts, "/", start="now", timeout=2) as feed:
            next(feed)
            for fault in (None, signal.SIGSTOP, signal.SIGKILL):
                victim = next(server for server in ensemble.servers if server.hosts == feed.server)
                if fault:
                    victim.child.send_signal(fault)
                else:
                    wire.eventually(lambda victim=victim: metric(victim, "feed_consumers") == 0)
                client = connect(ensemble.leader().port)
                created = [client.create(f"/{next(numbers)}") for _ in range(3)]
                assert paths(feed, 3) == created
                if fault == signal.SIGSTOP:
                    victim.child.send_signal(signal.SIGCONT)
                    wire.eventually(lambda victim=victim: servers.mode(victim) == "follower")
    finally:
        ensemble.remove()


def test_an_idle_cache_keeps_its_connection(server, base, caplog):
    with Cache(Feed(server.hosts, base, timeout=3)):
        time.sleep(4)
    assert caplog.messages == []


def test_tls_and_credentials(make_server):
    server = wait_until_ready(make_server(with_admin_port(tls_settings(admin__portUnification="true") | SUPER)).start())
    ann = connect(server.port)
    ann.auth("digest", b"ann:pw")
    ann.create("/secret", b"s", acl=ANN)
    client_port, admin_port = f"localhost:{server.settings['secureClientPort']}", f"https://localhost:{server.settings['admin.serverPort']}"
    for address, auth in ((client_port, ("ann", "pw")), (admin_port, ("ann", "pw")), (admin_port, ("super", "secret"))):
        with Cache(Feed(address, "/secret", tls=wire.as_alice(), auth=auth)) as cache:
            assert cache["/secret"].data == b"s"
        with pytest.raises(Rejected, match="certificate"):
            Cache(Feed(address, "/secret", tls=ssl.create_default_context(), auth=auth))
        with pytest.raises(Rejected):
            Cache(Feed(address, "/secret", tls=wire.as_alice(), auth=(auth[0], "wrong")))

    anonymous = ssl.create_default_context(cafile=servers.ROOT / "tests" / "tls" / "ca.pem")
    for version in (ssl.TLSVersion.TLSv1_3, ssl.TLSVersion.TLSv1_2):
        anonymous.maximum_version = version
        with pytest.raises(Rejected, match="requires a client certificate"):
            next(Feed(client_port, "/", tls=anonymous))


def snapshot_paths(address, **options):
    with Cache(Feed(address, "/", **options)) as cache:
        return [path for path in cache if path != "/" and not path.startswith("/zookeeper")]


def test_a_password_on_the_admin_port_gives_only_its_own_identity(make_server):
    server = wait_until_ready(make_server(with_admin_port(SETTINGS) | SUPER).start())
    client = connect(server.port)
    client.auth("digest", b"ann:pw")
    client.create("/ann", acl=ANN)
    client.create("/local", acl=[(31, "ip", "127.0.0.1")])
    url = f"http://127.0.0.1:{server.settings['admin.serverPort']}"
    assert snapshot_paths(url, auth=("ann", "pw")) == ["/ann"]
    assert snapshot_paths(url, auth=("ann", "wrong")) == []
    with pytest.raises(Rejected, match="401"):
        snapshot_paths(url, auth=("super", "wrong"))


NEW_CERTIFICATE = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc"


def serve_with_own_ca(make_server, directory, ca_options, server_options=""):
    """Returns the address of a server whose certificate is signed by ca.pem. root.pem is a CA that Python accepts."""
    script = f"""
        {NEW_CERTIFICATE} -subj /CN=root -keyout root.key -out root.pem -addext keyUsage=keyCertSign
        {NEW_CERTIFICATE} -subj /CN=CA -keyout ca.key -out ca.pem {ca_options}
        {NEW_CERTIFICATE} -subj /CN=server -keyout server.pem -out server.crt -CA ca.pem -CAkey ca.key \
            -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost {server_options}
        cat server.crt ca.pem >>server.pem
    """
    subprocess.run(["bash", "-ec", script], cwd=directory, check=True)
    server = make_server(tls_settings(ssl__keyStore__location=directory / "server.pem", ssl__clientAuth="none")).start()
    connect(server.port).create("/bob")
    return f"localhost:{server.settings['secureClientPort']}"


@pytest.mark.parametrize(
    ("options", "trusted", "remedy"),
    [
        pytest.param("", "ca.pem", "keyUsage", id="no key usage"),
        pytest.param("-addext basicConstraints=CA:TRUE -addext keyUsage=keyCertSign", "ca.pem", "basicConstraints", id="not critical"),
        pytest.param("-CA root.pem -CAkey root.key", "root.pem", "keyUsage", id="intermediate"),
    ],
)
def test_a_lax_ca_is_refused_until_it_is_signed_again(make_server, tmp_path, options, trusted, remedy):
    address = serve_with_own_ca(make_server, tmp_path, options)
    with pytest.raises(Rejected, match=f"sign the CA's certificate again with {remedy}"):
        snapshot_paths(address, tls=ssl.create_default_context(cafile=tmp_path / trusted))

    script = """
        printf '%s\\n' basicConstraints=critical,CA:TRUE keyUsage=critical,keyCertSign,cRLSign >extensions
        openssl x509 -in ca.pem -key ca.key -preserve_dates -extfile extensions -out new-ca.pem
    """
    subprocess.run(["bash", "-ec", script], cwd=tmp_path, check=True)
    assert "/bob" in snapshot_paths(address, tls=ssl.create_default_context(cafile=tmp_path / "new-ca.pem"))


def test_a_server_certificate_without_a_key_identifier_is_refused_with_the_remedy(make_server, tmp_path):
    address = serve_with_own_ca(make_server, tmp_path, "-addext keyUsage=keyCertSign", "-addext authorityKeyIdentifier=none")
    with pytest.raises(Rejected, match="issue the server's certificate again with authorityKeyIdentifier"):
        snapshot_paths(address, tls=ssl.create_default_context(cafile=tmp_path / "ca.pem"))


def test_a_password_does_not_replace_a_required_certificate(make_server):
    server = wait_until_ready(make_server(with_admin_port(tls_settings(client__plaintext="false"))).start())
    with pytest.raises(Rejected, match="client certificate"):
        snapshot_paths(f"http://127.0.0.1:{server.settings['admin.serverPort']}", auth=("ann", "pw"))


@pytest.mark.parametrize("required", ["sasl", "sasl,digest"])
def test_sasl_with_a_password(make_server, tmp_path, required):
    (tmp_path / "jaas").write_text(LOGIN)
    sasl = {"java.security.auth.login.config": tmp_path / "jaas", "enforce.auth.enabled": "true", "enforce.auth.schemes": required}
    server = wait_until_ready(make_server(with_admin_port(tls_settings(admin__portUnification="true") | sasl)).start())
    create = [servers.BINARY, "create", "/bob", "", f"sasl:{USER}:r", "--server", server.hosts, "--sasl", f"{USER}:{PASSWORD}"]
    subprocess.run(create, check=True)
    for address in (f"localhost:{server.settings['secureClientPort']}", f"https://localhost:{server.settings['admin.serverPort']}"):
        assert snapshot_paths(address, tls=wire.as_alice(), sasl_options=BOB) == ["/bob"]
        rejected = [{}, {"sasl_options": BOB | {"password": "wrong"}}]
        if required == "sasl":
            rejected.append({"auth": (USER, PASSWORD)})
        else:
            assert snapshot_paths(address, tls=wire.as_alice(), auth=(USER, PASSWORD)) == []
        for options in rejected:
            with pytest.raises(Rejected):
                snapshot_paths(address, tls=wire.as_alice(), **options)


def test_sasl_with_kerberos(make_server, after_servers, monkeypatch):
    realm = kdc.Realm()
    after_servers.callback(realm.remove)
    alice = realm.log_in("alice")
    for name in ("KRB5_CONFIG", "KRB5RCACHEDIR", "KRB5CCNAME"):
        monkeypatch.setenv(name, alice[name])
    keytab = f'useKeyTab=true keyTab="{realm.keytab("zookeeper/localhost")}" principal="zookeeper/localhost"'
    (realm.home / "jaas").write_text(f"Server {{ com.sun.security.auth.module.Krb5LoginModule required {keytab}; }};")
    server = make_server(SETTINGS | {"java.security.auth.login.config": realm.home / "jaas"}).start()
    connect(server.port).create("/alice", acl=[(1, "sasl", f"alice@{kdc.REALM}")])
    assert snapshot_paths(f"localhost:{server.port}", sasl_options={"mechanism": "GSSAPI"}) == ["/alice"]
    with pytest.raises(Rejected, match="SASL"):
        snapshot_paths(f"localhost:{server.port}", sasl_options={"mechanism": "GSSAPI", "service": "unknown"})


def test_a_chroot_is_hidden_from_paths_and_belongs_to_the_checkpoint(server, client, base, tmp_path):
    with Cache(Feed(f"{server.hosts}{base}/", "/")) as cache:
        client.create(base + base)
        assert cache.wait_for(lambda: sorted(cache) == ["/", base], 20)
    with Feed([server.hosts + base], [base, "/absent"], checkpoint=tmp_path / "checkpoint") as feed:
        assert paths(feed, 1) == [base]
        feed.commit()
    with pytest.raises(FeedError, match="not a checkpoint of"):
        Feed(server.hosts, [base, "/absent"], checkpoint=tmp_path / "checkpoint")


def test_an_asynchronous_feed_loses_no_event_to_a_timeout(server, client, base, tmp_path):
    async def next_path(feed):
        async for event in feed:
            if event.changes:
                return event.changes[0].path
        return None

    async def time_out_and_create(feed, name):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(next_path(feed), 0.1)
        return client.create(f"{base}/{name}")

    async def consume():
        async with AsyncFeed(Feed(server.hosts, base, checkpoint=tmp_path / "checkpoint")) as feed:
            assert (await anext(feed)).is_snapshot
            assert await time_out_and_create(feed, "a") == await next_path(feed)
            unseen = await time_out_and_create(feed, "b")
            await feed.commit()

        async with AsyncFeed(Feed(server.hosts, base, checkpoint=tmp_path / "checkpoint")) as feed:
            assert await next_path(feed) == unseen
            waiting = asyncio.create_task(next_path(feed))
            await asyncio.sleep(0.1)
        assert await waiting is None

        async with AsyncFeed(Feed(server.hosts, base, start=f"{1:016}-1-{1:016}")) as feed:
            with pytest.raises(PositionLost):
                await anext(feed)
            await feed.restart()
            assert (await anext(feed)).is_snapshot

    asyncio.run(consume())


def test_a_cache_keeps_a_path_below_an_unreadable_node(served):
    _, address, ann = served
    for path in ("/app", "/app/teams", "/app/teams/bob", "/app/teams/eve"):
        ann.create(path)
    paths = ["/app", "/app/teams/bob"]
    with Cache(Feed(address, paths)) as before:
        ann.ok(wire.SET_ACL, wire.set_acl_record("/app/teams", ANN))
        with Cache(Feed(address, paths)) as after:
            ann.create("/app/teams/bob/new")
            for cache in (before, after):
                assert cache.wait_for(lambda cache=cache: "/app/teams/bob/new" in cache, 10)
                assert sorted(cache) == [*paths, "/app/teams/bob/new"]


def test_mistakes_are_errors(make_server):
    server = wait_until_ready(make_server(with_admin_port() | {"feed.enabled": "false"}).start())
    admin = f"127.0.0.1:{server.settings['admin.serverPort']}"
    mistakes = [{"servers": ""}, {"servers": f"{server.hosts}/a//b"}, {"paths": []}, {"paths": "a"}, {"start": "5"}, {"kinds": "deleted"}]
    mistakes += [{"servers": f"{server.hosts}/a,{server.hosts}"}, {"servers": f"http://{admin}/api/feed"}]
    mistakes += [{"sasl_options": {"mechanism": "DIGEST-MD5"}}, {"servers": f"http://{admin}", "sasl_options": BOB}]
    for mistake in [*mistakes, {"servers": f"http://{admin}", "tls": wire.as_alice()}]:
        with pytest.raises(ValueError):
            Feed(**{"servers": server.hosts, "paths": "/"} | mistake)
    for address in (server.hosts, f"http://{admin}"):
        with pytest.raises(Rejected, match="disabled"):
            next(Feed(address, "/"))
    with pytest.raises(Unreachable):
        next(Feed([admin, f"http://{server.hosts}"], "/", timeout=0.3))
