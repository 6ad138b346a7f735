"""A real Prometheus that scrapes test servers and evaluates alert rules."""

import contextlib
import json
import math
import subprocess
import urllib.error
import urllib.parse
import urllib.request

import servers
from wire import eventually

MONITORING = servers.ROOT / "docs" / "monitoring"
RULES = MONITORING / "alerts.yml"
CONFIGURATION = """
global: {{ scrape_interval: {interval}, evaluation_interval: {interval} }}
rule_files: [{rules}]
scrape_configs:
  - job_name: falconer
    static_configs: [targets: {targets}]
"""


class Prometheus:
    def __init__(self, home, ports, rules=RULES, interval="500ms"):
        self.port = servers.free_port()
        configuration = home / "prometheus.yml"
        targets = json.dumps([f"127.0.0.1:{port}" for port in ports])
        configuration.write_text(CONFIGURATION.format(rules=rules, targets=targets, interval=interval))
        command = ["prometheus", f"--config.file={configuration}", f"--storage.tsdb.path={home / 'series'}"]
        with (home / "prometheus.log").open("wb") as log:
            self.child = subprocess.Popen([*command, f"--web.listen-address=127.0.0.1:{self.port}"], stdout=log, stderr=log)

    def await_answer(self):
        def targets():
            with contextlib.suppress(urllib.error.URLError):
                return self.get("targets")

        eventually(targets, every_s=0.1)

    def end(self):
        self.child.kill()
        self.child.wait()

    def get(self, what, **arguments):
        url = f"http://127.0.0.1:{self.port}/api/v1/{what}?{urllib.parse.urlencode(arguments)}"
        with urllib.request.urlopen(url, timeout=10) as answer:
            return json.load(answer)["data"]

    def values(self, query):
        """Returns the numbers that a query finds now. An invalid query raises an HTTPError."""
        return [value for series in self.get("query", query=query)["result"] if not math.isnan(value := float(series["value"][1]))]
