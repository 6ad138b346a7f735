"""The defaults, metrics, commands and routes in the manual are those of the server."""

import json
import os
import re
import subprocess
import textwrap
import urllib.request

import pytest
import servers
import tomllib
from wire import eventually

pytestmark = pytest.mark.falconer_only("tests Falconer's manual")

DOCS = servers.ROOT / "docs"
# A setting followed by its default, as in "`limits.handshake_timeout_ms` (10 s)".
STATED_DEFAULT = re.compile(r"`(\w+)\.(\w+)`\s\(([\d,]+)(?: (\w+))?\)")
FACTORS = {"": 1, "ms": 1, "s": 1000, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
# The unit in a setting's name, if it is not bytes or milliseconds.
SUFFIXES = {"s": 1000, "kb": 1 << 10, "mb": 1 << 20}
TLS = servers.ROOT / "tests" / "tls"
# A leader exports these only once it has a follower, has sampled its threads, and has checked its health.
LATE_METRICS = ("falconer_behind_txns", "falconer_thread_utilization", "falconer_certificate_overdue")


def check_generated(page, name, wanted):
    """Checks the part of a page between the marks for `name`. With `UPDATE=1`, this rewrites it instead."""
    pattern = rf"(.*<!-- {name}: written by a test -->\n\n)(.*)(\n\n<!-- end of {name} -->.*)"
    head, found, tail = re.fullmatch(pattern, page.read_text(), re.DOTALL).groups()
    if os.environ.get("UPDATE"):
        page.write_text(head + wanted + tail)
    else:
        assert found == wanted, "run this test with UPDATE=1"


def test_stated_defaults_are_the_servers(tmp_path):
    defaults = tomllib.loads(subprocess.check_output([servers.BINARY, "serve", "--check"], cwd=tmp_path, text=True, timeout=30))
    # The manual rounds ZooKeeper's 0xfffff up, and gives ticks as time.
    defaults["client"]["frame_bytes_max"] += 1
    for key in ("init_limit_ticks", "sync_limit_ticks"):
        defaults["replication"][key] *= defaults["session"]["tick_time_ms"]
    stated = [(page.name, *found) for page in DOCS.rglob("*.md") for found in STATED_DEFAULT.findall(page.read_text())]
    stated = [(page, section, key, number, unit) for page, section, key, number, unit in stated if section in defaults]
    assert len(stated) > 20
    for page, section, key, number, unit in stated:
        default = defaults[section][key] * SUFFIXES.get(key.rpartition("_")[2], 1)
        assert int(number.replace(",", "")) * FACTORS[unit] == default, f"{page}: {section}.{key}"


def metrics_table(exposition):
    """Returns a table of the metrics that only Falconer has, with their labels and help texts."""
    rows = ["| Metric | Meaning |", "|---|---|"]
    for name, meaning in re.findall(r"^# HELP (falconer_\w+) (.*)$", exposition, re.MULTILINE):
        # The samples of a histogram have a suffix.
        label = re.search(rf"^{name}(?:_count)?\{{(\w+)=", exposition, re.MULTILINE)
        rows.append(f"| `{name}{{{label[1]}}}` | {meaning} |" if label else f"| `{name}` | {meaning} |")
    return "\n".join(rows)


@pytest.fixture
def ensemble_with_every_metric():
    """Some metrics exist only with peers, a certificate or an audit log."""
    stores = {"ssl.keyStore.location": TLS / "server.pem", "ssl.trustStore.location": TLS / "ca.pem"}
    ensemble = servers.Ensemble(2, {"audit.enable": "true", **stores})
    for server in ensemble.servers:
        server.settings |= {"secureClientPort": servers.free_port(), "admin.serverPort": servers.free_port()}
    try:
        yield ensemble.start()
    finally:
        ensemble.remove()


def test_the_metrics_reference_is_that_of_the_server(ensemble_with_every_metric):
    def complete_exposition():
        port = ensemble_with_every_metric.leader().settings["admin.serverPort"]
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=30) as response:
            exposition = response.read().decode()
        return all(name in exposition for name in LATE_METRICS) and exposition

    wanted = metrics_table(eventually(complete_exposition, within_s=60, every_s=0.2))
    check_generated(DOCS / "monitoring" / "README.md", "metrics", wanted)


def test_the_command_reference_is_that_of_the_help():
    text = subprocess.check_output([servers.BINARY, "help"], text=True, timeout=30)
    groups = re.findall(r"^[^ \n].*:\n(?:  [a-z].*\n)+", text, re.MULTILINE)
    check_generated(DOCS / "reference" / "cli.md", "commands", textwrap.indent("\n".join(groups).rstrip(), "    "))


def test_the_route_reference_is_that_of_the_openapi_document():
    paths = json.loads((servers.ROOT / "src" / "admin" / "openapi.json").read_text())["paths"]
    rows = ["| Route | Purpose |", "|---|---|"]
    for path, methods in paths.items():
        if path.startswith("/api/") and path != "/api/openapi.json":
            rows += [f"| `{method.upper()} {path}` | {operation['summary']} |" for method, operation in methods.items()]
    check_generated(DOCS / "reference" / "http.md", "routes", "\n".join(rows))
