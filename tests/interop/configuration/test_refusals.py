"""Configurations that would lose a protection, or use up the stack or the memory, prevent startup."""

import re
import tomllib

import pytest
import servers
from admin_client import wait_until_ready, with_admin_port
from command_line import connected, run
from test_tls import FILES

pytestmark = pytest.mark.falconer_only("ZooKeeper runs the scripts")


@pytest.fixture
def check(tmp_path):
    def check(script, code):
        (tmp_path / "zoo.cfg").write_text(f"dataDir={tmp_path}/data\nclientPort=2181\n")
        (tmp_path / "java.env").write_text(script + "\n")
        return run("serve", tmp_path / "zoo.cfg", "--check", code=code)

    return check


@pytest.mark.parametrize("option", ["@", "-XX:VMOptionsFile="])
def test_a_file_of_options_is_read(check, tmp_path, option):
    script = f"SERVER_JVMFLAGS={option}$ZOOCFGDIR/jvm.options"
    assert "jvm.options: cannot be read" in check(script, 2)
    options = '-Xmx1g # -Dzookeeper.skipACL=yes\n-Dzookeeper.enforce.auth.enabled=true\n-Dzookeeper.enforce.auth.schemes="digest"\n'
    (tmp_path / "jvm.options").write_text(options)
    settings = tomllib.loads(check(script, 0))
    assert (settings["auth"]["required"], settings["features"]["skip_acl"]) == ("digest", False)


@pytest.mark.parametrize(
    "setting",
    ["dynamicConfigFile", "java.security.auth.login.config", "ssl.keyStore.passwordPath", "ssl.keyStore.location"],
)
def test_an_endless_file_that_a_setting_names(tmp_path, setting):
    tls = {"secureClientPort": 2281, "ssl.keyStore.location": FILES / "server.pem", "ssl.trustStore.location": FILES / "ca.pem"}
    settings = {"dataDir": tmp_path, "clientPort": 2181, **tls, setting: "/dev/zero"}
    (tmp_path / "zoo.cfg").write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    assert re.search("/dev/zero.* MiB", run("serve", tmp_path / "zoo.cfg", "--check", code=2))


def test_an_endless_file_that_a_command_names(make_server):
    member = {"standaloneEnabled": "false", "server.1": f"127.0.0.1:{servers.free_port()}:{servers.free_port()}"}
    server = make_server(member, flags=["--id", "1"]).start()
    for words in (
        ("serve", "/dev/zero"),
        ("ls", "/", "--client-config", "/dev/zero"),
        ("reconfig", "--file", "/dev/zero", "--server", server.hosts),
    ):
        assert "limit of 16 MiB" in run(*words, code=2), words
    admin = wait_until_ready(make_server(with_admin_port()).start())
    assert "not an admin token" in run("history", "/", "--token-file", "/dev/zero", "--server", admin.hosts, code=2)


@pytest.mark.parametrize(
    "script, message",
    [
        pytest.param("A=" + "${B:-" * 100_000 + "}" * 100_000, "not a plain assignment", id="substitutions"),
        pytest.param("if true; then\n" * 100_000, "not a plain assignment", id="blocks"),
        pytest.param("A=a\n" + "A=$A$A\n" * 24, "exceed 4 MiB", id="doubling"),
    ],
)
def test_limits_of_a_script(check, script, message):
    assert message in check(script, 2)


def test_without_autocreate_the_directories_must_exist(make_server, tmp_path):
    log_dir = tmp_path / "log"
    server = make_server({"datadir.autocreate": "false", "dataLogDir": log_dir})
    for directory in (server.data_dir, log_dir):
        assert server.spawn().wait() == 2
        assert f"{directory} does not exist" in server.log() and not directory.exists()
        directory.mkdir()
    with connected(server.start().hosts) as client:
        assert client.create("/a") == "/a"


def test_the_other_ways_to_turn_autocreate_off(check):
    for script in ("ZOO_DATADIR_AUTOCREATE_DISABLE=1", "JVMFLAGS=-Dzookeeper.datadir.autocreate=false"):
        assert "data does not exist" in check(script, 2)
