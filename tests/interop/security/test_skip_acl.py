"""`skipACL` turns ACLs off only for the value `yes`, as in ZooKeeper, and the server warns about either surprise."""

import pytest
import servers
from kazoo.exceptions import NoAuthError
from kazoo.security import make_digest_acl
from sessions import end, kazoo_client

ACLS_OFF = "ACLs are not enforced"


def enforces_acls(server):
    client = kazoo_client(server)
    try:
        client.create("/secret", b"x", acl=[make_digest_acl("ann", "pw", all=True)])
        client.get("/secret")
    except NoAuthError:
        return True
    finally:
        end(client)
    return False


@pytest.mark.parametrize("value", ["true", "YES", "1"])
def test_other_values_leave_acls_on(make_server, value):
    server = make_server({"skipACL": value}).start()
    assert enforces_acls(server)
    if not servers.ORACLE:
        assert f'skipACL: "{value}" leaves the setting off' in server.log()
        assert ACLS_OFF not in server.log()


def test_yes_turns_acls_off_with_a_warning(make_server):
    server = make_server({"skipACL": "yes"}).start()
    assert not enforces_acls(server)
    assert servers.ORACLE or any("WARN" in line and ACLS_OFF in line for line in server.log().splitlines())


@pytest.mark.falconer_only("TOML is Falconer's own format")
def test_toml_turns_acls_off_with_a_warning(make_server):
    server = make_server()
    server.config = server.home / "falconer.toml"
    server.config.write_text(f'[client]\nport = {server.port}\n[data]\ndir = "{server.data_dir}"\n[features]\nskip_acl = true\n')
    assert not enforces_acls(server.start())
    assert ACLS_OFF in server.log()
