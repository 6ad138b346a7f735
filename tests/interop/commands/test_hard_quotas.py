"""A hard quota that `setquota` has accepted is enforced."""

import os
import re
import subprocess

import pytest
import servers
from command_line import connected, create, run
from kazoo.exceptions import QuotaExceededError

pytestmark = pytest.mark.falconer_only("about Falconer's defaults and commands")


def test_hard_quotas_are_enforced_by_default(make_server):
    server = make_server(None).start()
    create(server, "/app/a")
    run("setquota", "/app", "-N", 2, "--server", server.hosts)
    with connected(server.hosts) as client, pytest.raises(QuotaExceededError):
        client.create("/app/b")


def test_a_hard_limit_that_the_server_would_ignore_needs_force(make_server):
    server = make_server().start()
    create(server, "/app/a")
    target = ("/app", "--server", server.hosts)
    for option in ("-N", "-B"):
        assert "enforceQuota=true" in run("setquota", *target, option, 2, code=1)
    assert "no quota" in run("listquota", *target, code=1)

    run("setquota", *target, "-n", 1)
    run("setquota", *target, "-N", 2, "--force")
    shell = [servers.BINARY, "shell", "--zkcli", "--server", server.hosts]
    subprocess.run(shell, input=b"setquota -B 5 /app\n", check=True, env={**os.environ, "XDG_CONFIG_HOME": "/nonexistent"})
    with connected(server.hosts) as client:
        assert client.get("/zookeeper/quota/app/zookeeper_limits")[0].endswith(b"byteHardLimit=5;countHardLimit=2")
        # As in ZooKeeper, whose configuration this server has.
        client.create("/app/b")


def test_the_manuals_command_finds_exceeded_limits(make_server):
    server = make_server().start()
    quotas = {"/over nodes": ("-N", 1), "/over/bytes": ("-B", 1), "/full": ("-N", 2), "/soft": ("-n", 1)}
    with connected(server.hosts) as client:
        for path, limit in quotas.items():
            client.create(f"{path}/child", b"data", makepath=True)
            run("setquota", path, *limit, "--server", server.hosts, FALCONER_FORCE_QUOTA="true")
    page = (servers.ROOT / "docs/operating/limit-clients.md").read_text()
    command = re.search(r"falconer find /zookeeper/quota[^`]*", page)[0]
    variables = {"PATH": f"{servers.BINARY.parent}:{os.environ['PATH']}", "FALCONER_SERVER": server.hosts}
    found = subprocess.check_output(["bash", "-o", "pipefail", "-c", command], env=variables, text=True)
    assert sorted(found.splitlines()) == ["/over nodes", "/over/bytes"]
