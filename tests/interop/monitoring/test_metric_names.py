"""New metrics follow Prometheus's naming rules. Released names stay as they are."""

import json
import re
import subprocess
import urllib.request

import pytest
import servers
import wire

pytestmark = [
    pytest.mark.falconer_only("ZooKeeper's own names do not pass"),
    pytest.mark.needs("prometheus"),
]


def test_promtool_warns_only_about_released_names(request):
    ensemble = servers.Ensemble(3, servers.QUICK)
    request.addfinalizer(ensemble.remove)
    for server in ensemble.servers:
        server.settings["admin.serverPort"] = servers.free_port()
    # ZooKeeper has released these, and dashboards query them.
    released = {"connection_revalidate_count", "diff_count"}
    for file in servers.ROOT.glob("tests/releases/*/interface.json"):
        for sample in (sample for part in json.loads(file.read_text()).values() for sample in part.get("metrics", ())):
            name = sample.partition("{")[0]
            released |= {name, re.sub("_(sum|count|bucket)$", "", name)}
    for server in ensemble.start().servers:
        wire.open_session(server.port).create(f"/{server.port}")
        with urllib.request.urlopen(f"http://127.0.0.1:{server.settings['admin.serverPort']}/metrics", timeout=10) as response:
            done = subprocess.run(["promtool", "check", "metrics"], input=response.read().decode(), capture_output=True, text=True)
        # Code 3 means warnings, and 1 that the text is invalid.
        assert done.returncode in (0, 3), done.stderr
        assert [line for line in done.stderr.splitlines() if line.split()[0] not in released] == []
