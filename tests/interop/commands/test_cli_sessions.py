"""`falconer sessions` and `falconer top`, which reach the admin port through `--server`."""

import json

import pytest
import servers
import wire
from kazoo.protocol.states import KazooState
from kazoo.security import make_digest_acl_credential
from sessions import end, kazoo_client
from test_cli import Cli
from wire import eventually

pytestmark = pytest.mark.falconer_only("ZooKeeper has no such admin port")


@pytest.fixture
def cli(make_server, tmp_path):
    digest = make_digest_acl_credential("super", "pw")
    settings = {"admin.serverPort": servers.free_port(), "DigestAuthenticationProvider.superDigest": digest}
    cli = Cli(make_server(settings).start(), tmp_path)
    eventually(lambda: cli.run("falconer sessions")[1] == 0)
    return cli


def listed(cli):
    text, code = cli.run("falconer sessions --json")
    assert code == 0, text
    return [(session["id"], session["state"], session["paths"]) for session in map(json.loads, text.splitlines())]


def test_a_session_is_listed_and_ended(cli):
    client = kazoo_client(cli.server)
    client.create("/held", ephemeral=True)
    session = hex(client.client_id[0])
    assert listed(cli) == [(session, "connected", ["/held"])]
    header, row = cli.run("falconer sessions")[0].splitlines()
    assert header.startswith("SESSION") and row.startswith(session) and row.endswith("1 (/held)")
    assert cli.run(f"falconer sessions end {session}")[1] == 2
    assert session in cli.run(f"falconer sessions end {session} --dry-run")[0]
    assert cli.run(f"falconer sessions end {session} --yes --auth digest:eve:pw")[1] == 1
    assert client.exists("/held")
    cli.prints(f"falconer sessions end {session} --yes --auth digest:super:pw", f"session {session} ended\n")
    eventually(lambda: KazooState.LOST in client.states)
    assert cli.run("falconer stat /held")[1] == 1
    assert cli.run(f"falconer sessions end {session} --yes")[1] == 1
    assert [cli.run(f"falconer sessions {words}")[1] for words in ("end", "end nonsense", f"list {session}")] == [2, 2, 1]
    end(client)


def test_a_disconnected_owner_of_ephemeral_nodes_is_listed_and_ended(cli):
    connection = wire.open_session(cli.server.port)
    connection.create("/held", flags=1)
    connection.close()
    [(session, _, paths)] = eventually(lambda: [session for session in listed(cli) if session[1] == "disconnected"])
    assert paths == ["/held"] and f"ephemeralOwner = {session}\n" in cli.run("falconer stat /held")[0]
    cli.prints(f"falconer sessions end {session} --yes --json", f'{{"id":"{session}","state":"ended"}}\n')
    assert listed(cli) == []


def test_top_needs_no_whitelist_entry_on_the_host_of_a_server(cli):
    text, code = cli.run("falconer top --json")
    assert code == 0 and "addresses" in json.loads(text), text
