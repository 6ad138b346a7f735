"""Writes over HTTP apply only to the nodes that the caller has seen, and store only ACLs that work."""

import json
import threading
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

import pytest
import wire
from admin_client import get_json, request, token, wait_for_audit, wait_until_ready, with_admin_port
from kazoo.client import KazooClient
from kazoo.exceptions import NoNodeError
from kazoo.security import make_acl, make_digest_acl

pytestmark = pytest.mark.falconer_only("ZooKeeper has no such API")
OPEN = make_acl("world", "anyone", all=True)


class Site:
    """A server, and a kazoo client with the password of the user `app`."""

    def __init__(self, server):
        self.server = wait_until_ready(server)
        self.client = KazooClient(server.hosts, auth_data=[("digest", "app:secret")])
        self.client.start(30)

    def get(self, route, **query):
        return get_json(self.server, f"/api/{route}?{urllib.parse.urlencode(query)}", token(self.server))

    def write(self, method, route, body=b"", headers=None, **query):
        response = request(self.server, method, f"/api/{route}?{urllib.parse.urlencode(query)}", headers or token(self.server), body)
        return response.status, json.loads(response.body)

    def delete_subtree(self, path, seen):
        return self.write("DELETE", "node", path=path, below="true", nodes_max=seen["nodes_below"] + 1, fingerprint=seen["fingerprint"])[0]

    def replace(self, path, data=b"new", acl=None):
        self.client.delete(path)
        self.client.create(path, data, acl)


@pytest.fixture
def open_site(make_server):
    sites = []

    def open_site(**settings):
        sites.append(Site(make_server(with_admin_port(**settings)).start()))
        return sites[-1]

    yield open_site
    for site in sites:
        site.client.stop()


def test_a_replaced_node_is_not_changed(open_site):
    site = open_site()
    private = [make_digest_acl("app", "secret", all=True)]
    site.client.create("/a", b"old")
    czxid = site.get("node", path="/a")["zxids"]["czxid"]
    site.replace("/a", acl=private)
    before = site.client.get("/a")

    assert site.write("PUT", "node", b"edited", path="/a", version=0, czxid=czxid)[0] == 409
    assert site.write("PUT", "acl", b"world:anyone:r", path="/a", version=0, czxid=czxid)[0] == 409
    assert site.write("DELETE", "node", path="/a", version=0, czxid=czxid)[0] == 409
    assert site.write("DELETE", "node", path="/a", below="true", czxid=czxid)[0] == 409
    assert site.write("DELETE", "node", path="/a", below="true", version=1)[0] == 409
    assert site.write("POST", "node", path="/a/b", parent_czxid=czxid)[0] == 409
    assert (site.client.get("/a"), site.client.get_acls("/a")[0]) == (before, private)


def test_a_write_with_a_precondition_that_holds_is_applied_and_audited(open_site, tmp_path):
    site = open_site(**{"audit.enable": "true", "audit.file": tmp_path / "audit"})
    site.client.create("/a", b"old")
    zxids = site.get("node", path="/a")["zxids"]
    czxid = zxids["czxid"]

    assert site.write("POST", "node", path="/a/n-", kind="sequential", parent_czxid=czxid) == (201, {"path": "/a/n-0000000000"})
    assert site.write("POST", "node", path="/a/box", kind="container", acl="parent") == (201, {"path": "/a/box"})
    assert site.get("node", path="/a/box")["kind"] == "container"
    assert site.write("POST", "node", path="/a/box", acl="parent") == (409, {"error": "Node /a/box already exists."})
    assert site.write("PUT", "node", b"edited", path="/a", czxid=czxid, mzxid=zxids["mzxid"])[0] == 200
    assert site.write("PUT", "node", b"again", path="/a", czxid=czxid, mzxid=zxids["mzxid"])[0] == 409
    assert site.client.get("/a")[0] == b"edited"
    assert site.delete_subtree("/a", site.get("size", path="/a")) == 200
    assert not site.client.exists("/a")
    for operation in ("setData", "delete"):
        wait_for_audit(tmp_path / "audit", operation=operation, znode="/a", result="success")


def test_a_subtree_is_deleted_only_with_the_nodes_that_were_seen(open_site):
    site = open_site()
    client = site.client
    for path in ("/t/a/deep/leaf", "/t/b", "/t/c"):
        client.create(path, makepath=True)

    def move_leaf():
        client.delete("/t/c")
        client.create("/t/b/c")

    for change in (lambda: site.replace("/t/b"), lambda: site.replace("/t/a/deep/leaf"), move_leaf, lambda: client.create("/t/b/c/d")):
        seen = site.get("size", path="/t")
        change()
        assert site.delete_subtree("/t", seen) == 409
    # Data does not count for this fingerprint.
    seen = site.get("size", path="/t")
    client.set("/t/b", b"beat")
    assert site.delete_subtree("/t", seen) == 200


def test_a_subtree_is_deleted_only_with_the_contents_that_were_seen(open_site):
    site = open_site()
    client = site.client
    client.create("/t/a/leaf", makepath=True)

    def delete(seen):
        return site.write("DELETE", "node", path="/t", below="true", content_fingerprint=seen["content_fingerprint"])[0]

    for path in ("/t", "/t/a", "/t/a/leaf"):
        for change, value in ((client.set, b"new"), (client.set_acls, [OPEN])):
            seen = site.get("size", path="/t", contents="true")
            change(path, value)
            assert delete(seen) == 409, (path, value)
    assert site.write("DELETE", "node", path="/t/a/leaf", aversion=0)[0] == 409
    assert delete(site.get("size", path="/t", contents="true")) == 200


@pytest.mark.parametrize("change", ["set", "delete"])
def test_a_delete_that_races_with_a_change_of_contents_is_a_conflict(open_site, change):
    site = open_site()
    client = site.client
    for number in range(24):
        top = f"/race{number}"
        client.create(f"{top}/leaf", makepath=True)
        query = {"path": top, "below": "true", "content_fingerprint": site.get("size", path=top, contents="true")["content_fingerprint"]}
        with ThreadPoolExecutor() as pool:
            deletion = pool.submit(site.write, "DELETE", "node", **query)
            # The writes before the change move it through the steps of the delete.
            for _ in range(number % 8):
                client.set("/", b"")
            write = client.transaction()
            if change == "set":
                write.set_data(f"{top}/leaf", b"new")
            else:
                write.delete(f"{top}/leaf")
            is_changed = not isinstance(write.commit()[0], NoNodeError)
        assert (deletion.result()[0], bool(client.exists(top))) == (409 if is_changed else 200, is_changed)


def test_a_delete_that_races_with_replacements_removes_no_unseen_node(open_site):
    site = open_site()
    client = site.client
    for number in range(40):
        top = f"/race{number}"
        client.create(f"{top}/inner/leaf", makepath=True)
        seen = site.get("size", path=top)
        statuses = []
        deleter = threading.Thread(target=lambda top=top, seen=seen, statuses=statuses: statuses.append(site.delete_subtree(top, seen)))
        deleter.start()
        # The writes before the replacement move it through the steps of the delete.
        for _ in range(number % 8):
            client.set("/", b"")
        replacement = client.transaction()
        replacement.delete(f"{top}/inner/leaf")
        replacement.create(f"{top}/inner/leaf", b"new")
        is_replaced = not isinstance(replacement.commit()[0], NoNodeError)
        deleter.join()
        assert (statuses, bool(client.exists(top))) == ([409 if is_replaced else 200], is_replaced)


def test_a_subtree_whose_checks_exceed_one_request_is_still_compared_and_deleted(open_site):
    site = open_site(**{"jute.maxbuffer": 4096})
    for created in [site.client.create_async(f"/wide/{number:03}/leaf", makepath=True) for number in range(100)]:
        created.get()
    seen = site.get("size", path="/wide")
    site.replace("/wide/099/leaf")
    assert site.delete_subtree("/wide", seen) == 409
    assert site.delete_subtree("/wide", site.get("size", path="/wide")) == 200


def test_an_operator_without_rights_on_a_node_copies_its_acl_and_deletes_below_it(open_site):
    site = open_site()
    client = site.client
    root = [{"scheme": "world", "id": "anyone", "perms": 31}, {"scheme": "digest", "id": "ops", "password": "a:b", "perms": 31}]
    assert site.write("PUT", "acl", json.dumps(root), path="/")[0] == 200
    ops = {"Authorization": "digest ops:a:b"}
    acl = [make_digest_acl("app", "secret", all=True), make_digest_acl("ops", "a:b", read=True, create=True, delete=True)]
    client.create("/app", acl=acl)

    assert site.write("POST", "node", b"x", ops, path="/app/copy", acl="parent")[0] == 201
    assert client.get_acls("/app/copy")[0] == acl
    masked = get_json(site.server, "/api/node?path=/app", ops)["acl"]
    status, refusal = site.write("POST", "node", b"x", ops, path="/app/masked", acl=json.dumps(masked, separators=(",", ":")))
    assert (status, "app:x is masked" in refusal["error"]) == (400, True)

    client.create("/app/unreadable", acl=[acl[0], make_acl("world", "anyone", delete=True)])
    client.create("/app/unreadable/leaf")
    fingerprint = site.get("size", path="/app")["fingerprint"]
    assert site.write("DELETE", "node", b"", ops, path="/app", below="true", fingerprint=fingerprint)[0] == 200
    assert "a:b" not in site.server.log() and acl[1].id.id not in site.server.log()


def test_the_session_filter_finds_every_visible_ephemeral_node(open_site):
    site = open_site()
    site.client.create("/private", acl=[make_digest_acl("app", "secret", all=True)])
    for path in [*(f"/e{number:02}" for number in range(30)), "/private/Secret"]:
        site.client.create(path, acl=[OPEN], ephemeral=True)

    def paths(text, headers=None):
        return wire.eventually(lambda: get_json(site.server, f"/api/sessions?ephemeral={text}", headers)["sessions"])[0]["paths"]

    assert paths("E29")[0] == "/e29"
    assert paths("secret", token(site.server))[0] == "/private/Secret"
    assert paths("secret") == paths("nothing")
