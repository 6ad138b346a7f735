"""The installed package gives no password and no protected data to another machine, or to another user of its own."""

import os
import shutil

import leak_probe
import pytest
import servers
from machines import machines
from wire import eventually

pytestmark = [
    pytest.mark.falconer_only("Falconer's own package"),
    pytest.mark.long_only(part="manual"),
    pytest.mark.needs("package", "root"),
]

OPEN_THE_PORTS = f"""
sed -i 's/^address = .*/address = "0.0.0.0"/' /etc/falconer/falconer.toml
cat >> /etc/falconer/falconer.toml <<END
[admin]
address = "0.0.0.0"
four_letter_words = "*"
[sasl]
super_password = "{leak_probe.PASSWORD}"
[tls]
password = "{leak_probe.PASSWORD}"
END
systemctl restart falconer
"""


def succeed(machine, script):
    code, output = machine.run(script)
    assert code == 0, output
    return output


@pytest.mark.time_limit(600)
def test_nothing_leaks_to_other_hosts_or_users():
    with machines(["zk1", "other"]) as booted:
        server, other = booted.values()
        for machine in booted.values():
            shutil.copy(os.environ["FALCONER_PACKAGE"], machine.root / "root/falconer.deb")
            succeed(machine, "dpkg --install falconer.deb")

        def wait_until_ready():
            eventually(lambda: server.run("curl -fs localhost:8080/readyz")[0] == 0, within_s=90, every_s=0.5)

        wait_until_ready()
        for port in (2181, 8080):
            assert "Connection refused" in other.run(f": </dev/tcp/zk1/{port}")[1]

        succeed(server, OPEN_THE_PORTS)
        wait_until_ready()
        leak_probe.check(lambda script: server.run(script)[1], lambda script: other.run(script)[1], "zk1")

        journal = succeed(server, "journalctl --output cat")
        assert servers.SERVING in journal and leak_probe.PASSWORD not in journal
        readable = succeed(server, "cd /; runuser -u nobody -- find /var/lib/falconer* -type f -readable 2>/dev/null || true")
        assert readable == "" and leak_probe.PASSWORD in succeed(server, f"grep -rhoa {leak_probe.PASSWORD} /var/lib/falconer")
