"""The defaults and log messages that the manual quotes are those of the server."""

import re
import subprocess

import pytest
import servers
import tomllib

pytestmark = pytest.mark.falconer_only("tests Falconer's manual")

DOCS = servers.ROOT / "docs"
# A setting followed by its default, as in "`limits.handshake_timeout_ms` (10 s)".
STATED_DEFAULT = re.compile(r"`(\w+)\.(\w+)`\s\(([\d,]+)(?: (\w+))?\)")
FACTORS = {"": 1, "ms": 1, "s": 1000, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
# The unit in a setting's name, if it is not bytes or milliseconds.
SUFFIXES = {"s": 1000, "kb": 1 << 10, "mb": 1 << 20}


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


def test_the_log_messages_of_limits_exist():
    sources = "".join(file.read_text() for file in (servers.ROOT / "src").rglob("*.rs"))
    tables = re.findall(r"^\| Symptom \| Log message .*?\n\n", (DOCS / "reference" / "limits.md").read_text(), re.MULTILINE | re.DOTALL)
    cells = [row.split("|")[2] for table in tables for row in table.strip().splitlines()]
    parts = [part.strip() for cell in cells for quote in re.findall("`(.*?)`", cell) for part in quote.split("...")]
    assert len(parts) > 20
    assert [part for part in parts if part not in sources] == []
