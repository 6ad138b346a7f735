"""What `/api/openapi.json` says about the HTTP endpoint, held against a real server: each operation is asked for, and statuses and
answers must be among those that are described, with no field more or less.
"""

import json
import urllib.error
import urllib.parse
import urllib.request

import pytest
import wire
from admin_client import read_body
from jsonschema import Draft202012Validator
from test_admin import admin  # noqa: F401

pytestmark = pytest.mark.falconer_only("ZooKeeper has no such description")
# What to ask of each operation, in this order, and the status that is wanted. `{...}` stands for a parameter in the path.
ASKED = [
    ("get", "/api/openapi.json", {}, None, 200),
    ("post", "/api/node", {"path": "/a", "kind": "persistent", "acl": "world:anyone:cdrwa"}, b'{"b": 1}', 201),
    ("post", "/api/node", {"path": "/a"}, b"", 409),
    ("post", "/api/node", {"path": "/none/b"}, b"", 404),
    ("post", "/api/node", {"path": "/a/n-", "kind": "sequential"}, b"", 201),
    ("post", "/api/node", {"path": "/a/b", "kind": "round"}, b"", 400),
    ("put", "/api/node", {"path": "/a", "version": 0}, b"", 200),
    ("put", "/api/node", {"path": "/a", "version": 0}, b"", 409),
    ("put", "/api/acl", {"path": "/a", "version": 0}, b"world:anyone:cdrwa", 200),
    ("put", "/api/acl", {"path": "/a"}, b"world", 400),
    ("put", "/api/acl", {"path": "/a", "czxid": "0x1"}, b"world:anyone:r", 409),
    ("put", "/api/node", {"path": "/a", "czxid": "0x1", "mzxid": "0x1"}, b"", 409),
    ("post", "/api/node", {"path": "/a/c", "acl": "parent", "parent_czxid": "0x1", "parent_aversion": 1}, b"", 409),
    ("delete", "/api/node", {"path": "/a", "below": "true", "czxid": "0x1", "mzxid": "0x1", "fingerprint": "0"}, None, 409),
    ("get", "/api/node", {"path": "/a"}, None, 200),
    ("get", "/api/node", {"path": "/none"}, None, 404),
    ("get", "/api/node/history", {"path": "/a"}, None, 200),
    ("get", "/api/feed", {"path": "/a", "recursive": "false", "from": "snapshot"}, None, 200),
    ("get", "/api/feed", {"path": "a"}, None, 400),
    ("get", "/api/feed", {"path": "/a", "from": "0x7fff00000000"}, None, 410),
    ("delete", "/api/sessions", {"id": "0x7fff"}, None, 404),
    ("get", "/api/children", {"path": "/", "after": "a", "limit": 1}, None, 200),
    ("get", "/api/search", {"path": "/a", "text": "N-", "limit": 5}, None, 200),
    ("get", "/api/search", {"text": ""}, None, 400),
    ("get", "/api/size", {"path": "/a"}, None, 200),
    ("get", "/api/size", {"path": "/a", "contents": "true"}, None, 200),
    ("delete", "/api/node", {"path": "/a", "below": "true", "aversion": 1, "content_fingerprint": "0"}, None, 409),
    ("get", "/api/size", {"path": "/none"}, None, 404),
    ("get", "/api/identity", {}, None, 200),
    ("get", "/api/ensemble", {}, None, 200),
    ("get", "/api/history", {"after_ms": 1}, None, 200),
    ("get", "/api/sessions", {"ephemeral": "/e"}, None, 200),
    ("get", "/api/top", {}, None, 200),
    ("delete", "/api/node", {"path": "/a", "below": "true", "nodes_max": 5}, None, 200),
    ("get", "/livez", {}, None, 200),
    ("get", "/readyz", {}, None, 200),
    ("get", "/statusz", {}, None, 200),
    ("get", "/can-stop", {}, None, 409),
    ("get", "/metrics", {}, None, 200),
    ("post", "/log", {"level": "info"}, b"", 200),
    ("get", "/commands/{command}", {"command": "monitor"}, None, 200),
    ("get", "/commands/{command}", {"command": "restore"}, None, 405),
    ("post", "/commands/{command}", {"command": "restore"}, b"no snapshot", 400),
    ("post", "/commands/{command}", {"command": "shed_connections"}, b'{"percentage": 0}', 200),
]


def ask(port, method, path, query, body, token):
    """Status, type without what follows it, and body."""
    rest = {name: value for name, value in query.items() if f"{{{name}}}" not in path}
    url = f"http://127.0.0.1:{port}{path.format(**query)}"
    if rest:
        url += "?" + urllib.parse.urlencode(rest, quote_via=urllib.parse.quote)
    request = urllib.request.Request(url, body, {"Authorization": f"Bearer {token}"}, method=method.upper())
    try:
        answer = urllib.request.urlopen(request, timeout=20)
    except urllib.error.HTTPError as error:
        answer = error
    with answer:
        return answer.status, answer.headers["Content-Type"].split(";")[0], read_body(answer)


def test_every_answer_is_described(admin):  # noqa: F811
    server, port = admin
    token = (server.data_dir / "token").read_text()
    client = wire.open_session(server.port)
    client.create("/e", b"", flags=wire.EPHEMERAL)
    for _ in range(50):
        client.set_data("/e", b"x" * 100)
    described = json.loads(ask(port, "get", "/api/openapi.json", {}, None, token)[2])
    untold = {(method, path) for path, methods in described["paths"].items() for method in methods}
    for method, path, query, body, wanted in ASKED:
        status, kind, answer = ask(port, method, path, query, body, token)
        assert status == wanted, (method, path, query, answer)
        operation = described["paths"][path][method]
        assert set(query) <= {parameter["name"] for parameter in operation.get("parameters", ())}, (method, path)
        response = operation["responses"][str(status)]
        if "$ref" in response:
            response = described["components"]["responses"][response["$ref"].rsplit("/", 1)[1]]
        schema = response["content"][kind]["schema"]
        if kind == "application/json":
            Draft202012Validator({**schema, "components": described["components"]}).validate(json.loads(answer))
        untold.discard((method, path))
    assert not untold, "described and not asked for"
    client.close()
