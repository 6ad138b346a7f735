"""A build can be identified from its command line and from a running ensemble."""

import json
import re
import subprocess

import pytest
import servers
from test_members import until

pytestmark = pytest.mark.falconer_only("uses Falconer's command line")


def falconer(*words):
    return subprocess.run([servers.BINARY, *words], capture_output=True, text=True, check=False).stdout


def test_version_status_and_members_show_the_commit():
    if not (servers.ROOT / ".git").exists():
        assert re.fullmatch(r"falconer \S+\n", falconer("--version")), "a build outside a Git checkout has no commit"
        return

    version, commit = re.fullmatch(r"falconer (\S+) \(([0-9a-f]{8})\)\n", falconer("--version")).groups()
    subprocess.run(["git", "cat-file", "-e", f"{commit}^{{commit}}"], cwd=servers.ROOT, check=True)
    ensemble = servers.Ensemble(3, {"tickTime": 2000, "initLimit": 10, "syncLimit": 5, "admin.enableServer": "false"})
    try:
        ensemble.start()
        target = ["--server", ensemble.hosts]
        assert re.search(rf"falconer-{version}, built on .*, commit {commit}\n", falconer("status", "--timeout", "10s", *target))
        until("the table has each commit", lambda: falconer("members", *target).count(f"falconer-{version} ({commit})") == 3)

        def commits():
            return [json.loads(line)["commit"] for line in falconer("members", "--json", *target).splitlines()]

        until("the JSON has each commit", lambda: commits() == [commit] * 3)
        assert commit not in servers.four_letters(ensemble.servers[0].port, b"srvr"), "other tools parse this version"
    finally:
        ensemble.remove()
