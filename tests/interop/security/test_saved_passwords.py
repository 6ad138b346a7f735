"""The passwords of a client configuration file go only to the hosts that it names."""

import os
import subprocess

import pytest
import servers
from admin_client import wait_until_ready, with_admin_port
from command_line import connected
from kazoo.security import make_digest_acl, make_digest_acl_credential

pytestmark = pytest.mark.falconer_only("about Falconer's commands")
# The server listens on all addresses, so this name of it stands for another host.
OTHER = "127.0.0.2"
NOTICE = f"does not name the host {OTHER}"


@pytest.fixture
def server(make_server, tmp_path):
    jaas = tmp_path / "jaas.conf"
    jaas.write_text('Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_bob="pw"; };')
    jaas.chmod(0o600)
    settings = {
        "admin.serverAddress": "0.0.0.0",
        "java.security.auth.login.config": jaas,
        "DigestAuthenticationProvider.superDigest": make_digest_acl_credential("super", "pw"),
    }
    server = wait_until_ready(make_server(with_admin_port(**settings)).start())
    with connected(server.hosts) as client:
        client.create("/private", b"", [make_digest_acl("ann", "pw", all=True)])
    return server


@pytest.fixture
def falconer(tmp_path):
    def run(*words, names="server = '127.0.0.1:1'", stdin="", **variables):
        file = tmp_path / "client.toml"
        file.write_text(f"{names}\nauth = ['digest:super:pw']\nsasl.user = 'bob'\nsasl.password = 'pw'\n")
        file.chmod(0o600)
        command = [servers.BINARY, *map(str, words), "--client-config", file]
        return subprocess.run(command, input=stdin, env=os.environ | variables, capture_output=True, text=True, timeout=30, check=False)

    return run


def schemes(done):
    return {line.split(":")[0] for line in done.stdout.splitlines()} - {"ip"}


def test_another_host_gets_no_saved_password(server, falconer):
    other = f"{OTHER}:{server.port}"
    for hosts in (other, f"{other},{server.hosts}"):
        done = falconer("whoami", "--server", hosts)
        assert (done.returncode, schemes(done), done.stderr.count(NOTICE)) == (0, set(), 1), done

    for done in (
        falconer("watch", "/private", "-1", "--from", "0", "--server", other),
        falconer("cp", f"{other}/private", "/copy", "--server", server.hosts),
        falconer("shell", "--server", server.hosts, stdin=f"connect {other}\nget /private\n"),
    ):
        assert done.returncode != 0 and done.stderr.count(NOTICE) == 1, done


def test_only_an_admin_port_that_the_user_names_gets_a_saved_password(server, falconer, tmp_path):
    # Without a password, the commands would use the token in the data directory.
    token = tmp_path / "token"
    token.write_text("0" * 64)
    other = ("--server", f"{OTHER}:{server.port}")
    for command in (["history", "/private"], ["backup", tmp_path / "backup"]):
        done = falconer(*command, *other, FALCONER_TOKEN_FILE=token)
        assert done.returncode != 0 and done.stderr.count(NOTICE) == 1, done

    for options in (
        ("--server", server.hosts),
        ("--http", f"http://{OTHER}:{server.settings['admin.serverPort']}"),
        (*other, "--auth", "digest:super:pw"),
    ):
        done = falconer("history", "/private", *options, FALCONER_TOKEN_FILE=token)
        assert done.returncode == 0 and "/private" in done.stdout and NOTICE not in done.stderr, done


def test_the_load_generator_withholds_a_saved_password(server, falconer, tmp_path):
    falconer("whoami", "--server", server.hosts)
    for host, notices in ((OTHER, 1), ("127.0.0.1", 0)):
        command = [servers.LOADGEN, "clean", "--server", f"{host}:{server.port}", "--client-config", tmp_path / "client.toml"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=30, check=True)
        assert done.stderr.count(NOTICE) == notices


def test_named_hosts_and_explicit_passwords_are_not_affected(server, falconer):
    other = f"{OTHER}:{server.port}"
    for done in (
        falconer("whoami", "--server", server.hosts),
        falconer("whoami", "--server", other, names=""),
        falconer("whoami", "--server", other, "--auth", "digest:super:pw", "--sasl", "bob:pw"),
    ):
        assert (schemes(done), done.stderr) == ({"digest", "sasl", "super"}, ""), done
