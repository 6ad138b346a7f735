"""The load generator logs in as `falconer` does, but only with what its command names."""

import re

import pytest
import servers
from command_line import connected
from kazoo.security import make_digest_acl
from loadgen_runs import LOADGEN, SHORT, loadgen
from path_examples import blocks
from secured_ensemble import HOSTS, SecuredEnsemble

pytestmark = pytest.mark.falconer_only("tests Falconer's load generator")
ANN = "digest:ann:hunter2"


@pytest.fixture
def target(server, base):
    """The options for a root that only ann may create."""
    with connected(server.hosts) as kazoo:
        kazoo.create(f"{base}/ann", acl=[make_digest_acl("ann", "hunter2", all=True)])
    return ["--root", f"{base}/ann/load", "--acl", "auth::cdrwa", *SHORT]


def client_file(file, hosts):
    file.parent.mkdir(exist_ok=True)
    file.touch(0o600)
    file.write_text(f'server = "{hosts}"\nauth = ["{ANN}"]\n')
    return file


def test_every_session_logs_in(server, target, tmp_path, monkeypatch):
    write = ["write", "--server", server.hosts, *target]
    assert "pass credentials with --auth" in loadgen(*write, status=2)
    assert "choose a --root" in loadgen(*write, "--auth", "digest:bob:other", status=2)
    assert "expected SCHEME:CREDENTIALS" in loadgen(*write, "--auth", "hunter2", status=2)
    assert "hunter2" not in loadgen(*write, "--auth", ANN, "--json")
    loadgen(*write, "--client-config", client_file(tmp_path / "client.toml", server.hosts))
    loadgen("compare", f"a={server.hosts}", f"b={server.hosts}", "--rounds", 1, *target, "--client-config", tmp_path / "client.toml")
    monkeypatch.setenv("FALCONER_AUTH", ANN)
    loadgen(*write, "--generators", "a", "--launch", f"env -u FALCONER_AUTH {LOADGEN}")


def test_no_setting_is_read_unasked_and_no_file_selects_the_target(server, target, tmp_path, monkeypatch):
    closed = f"127.0.0.1:{servers.free_port()}"
    file = client_file(tmp_path / "falconer/client.toml", closed)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("FALCONER_SERVER", closed)
    assert "cannot create" in loadgen("write", "--server", server.hosts, *target, status=2)
    assert f"write on {server.hosts}" in loadgen("write", "--server", server.hosts, *target, "--client-config", file)


def test_a_saved_password_goes_only_to_its_hosts(server, target, tmp_path):
    file = client_file(tmp_path / "client.toml", "127.0.0.2:1")
    for command in (["write", "--server", server.hosts], ["compare", f"a={server.hosts}", f"b={server.hosts}"]):
        text = loadgen(*command, *target, "--client-config", file, status=2)
        assert "not sending the passwords" in text and "cannot create" in text


@pytest.mark.slow
@pytest.mark.time_limit(300)
def test_the_command_of_the_tuning_page_runs_on_the_secured_ensemble():
    (block,) = [block for block in blocks("docs/operating/tune.md") if block.place == "On ops"]
    with SecuredEnsemble() as site:
        site.deploy()
        assert "If its port requires TLS" in site.run("ops", f"falconer-loadgen write --server {HOSTS}", code=2)
        text = site.run("ops", f"{block.text.strip()} -k 100 -w 0 -d 1")
        assert "errors       0" in text and "--metrics" not in block.text
        leader = re.search(r"(zk\d)\S* .*leader", site.run("ops", "falconer status"))[1]
        assert re.search(rf"utilization  leader {leader}:8080: .*shard-0 \d+ %.*log writes", text), text
        assert site.run("ops", "falconer ls /").split() == ["app", "zookeeper"]
