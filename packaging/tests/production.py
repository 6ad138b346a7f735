"""Runs in the guest of packaging/try-production: installs the package, and tries what only its unit and cgroup v2 can break.

The last line of a successful run is "fine".
"""

import contextlib
import logging
import re
import subprocess
import sys
import time
from pathlib import Path

from kazoo.client import KazooClient

CONFIG = Path("/etc/falconer/falconer.toml")
RECORDS = Path("/var/lib/falconer-records")
CGROUP = Path("/sys/fs/cgroup/system.slice/falconer.service")
PATIENCE_S = 240
STANDALONE = 'data.dir = "/var/lib/falconer"\n'
# The server logs these if its package or its unit denies it something.
PACKAGING_WARNING = re.compile(r"cannot (write|save|lock|notify|set|start)|Read-only file|Permission denied|not permitted|on epoll|plain threads")

logging.getLogger("kazoo").setLevel(logging.CRITICAL)


def shell(script):
    return subprocess.run(["sh", "-ec", script], stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def unit_property(name):
    return shell(f"systemctl show --value -p {name} falconer")


def journal():
    return shell("journalctl -q -o cat -u falconer")


def eventually(condition):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.5)


@contextlib.contextmanager
def connected(host="127.0.0.1"):
    client = KazooClient(f"{host}:2181", timeout=600)
    client.start(PATIENCE_S)
    try:
        yield client
    finally:
        client.stop()


def reset(config):
    shell("systemctl stop falconer; rm -rf /var/lib/falconer")
    CONFIG.write_text(config)


def sigquit_is_survived():
    with connected() as client:
        client.create("/kept")
        shell("systemctl kill --signal QUIT falconer")
        eventually(lambda: "ignoring SIGQUIT" in journal())
        assert client.exists("/kept")
    assert unit_property("NRestarts") == "0"


def a_moved_directory_is_not_replaced_by_an_empty_one():
    shell("mv /var/lib/falconer /var/lib/moved")
    eventually(lambda: list(RECORDS.glob("*.acknowledged")))
    shell("! systemctl restart falconer")
    assert unit_property("ExecMainStatus") == "3"

    shell("rm -r /var/lib/falconer; mv /var/lib/moved /var/lib/falconer; systemctl start falconer")
    with connected() as client:
        assert client.exists("/kept")
    assert not list(RECORDS.iterdir())


def the_listen_address_appears_late():
    reset(STANDALONE + 'client.address = "10.9.0.1"\n')
    shell("systemctl start --no-block falconer")
    # By default, systemd gives up after five starts.
    eventually(lambda: int(unit_property("NRestarts")) > 6)
    shell("ip address add 10.9.0.1/32 dev lo")
    with connected("10.9.0.1") as client:
        assert client.exists("/")


def member_config(number, data_dir):
    """Each server lists only itself and those before it, as after an ensemble has grown."""
    lines = [f"dataDir={data_dir}", "reconfigEnabled=true", "standaloneEnabled=false", "skipACL=yes", "admin.enableServer=false"]
    return "\n".join(lines + [member_line(other) for other in range(1, number + 1)]) + "\n"


def member_line(number):
    return f"server.{number}=127.0.0.1:288{number}:388{number}:participant;127.0.0.1:218{number}"


def a_wiped_member_does_not_found_a_second_ensemble():
    reset(STANDALONE)
    Path("/etc/falconer/zoo.cfg").write_text(member_config(1, "/var/lib/falconer"))
    drop_in = Path("/run/systemd/system/falconer.service.d/member.conf")
    drop_in.parent.mkdir(exist_ok=True)
    drop_in.write_text("[Service]\nExecStart=\nExecStart=/usr/bin/falconer serve /etc/falconer/zoo.cfg --id 1\n")
    shell("systemctl daemon-reload; systemctl start falconer")

    Path("/root/peer.cfg").write_text(member_config(2, "/root/peer"))
    shell("systemd-run --quiet --unit peer falconer serve /root/peer.cfg --id 2")
    eventually(lambda: shell("falconer ls / --server 127.0.0.1:2182 2>/dev/null || true"))
    with connected() as client:
        client.create("/kept")
        client.retry(client.reconfig, joining=member_line(2), leaving=None, new_members=None)
    eventually(lambda: list(RECORDS.glob("*.members")))

    shell("systemctl stop peer falconer; rm -r /var/lib/falconer/*; systemctl start falconer")
    assert "joining the saved membership" in journal()
    assert unit_property("StatusText").startswith("Not ready")

    drop_in.unlink()
    shell("systemctl daemon-reload")


def pipelining_writers_fit_in_the_memory_limit():
    reset(STANDALONE + "client.connections_per_address_max = 0\nsession.timeout_ms_max = 600000\n")
    shell("systemctl set-property --runtime falconer MemoryMax=128M; systemctl start falconer")
    value, peak_bytes = bytes(100_000), 0

    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(connected()) for _ in range(50)]
        for created in [clients[0].create_async(f"/{number}", value) for number in range(300)]:
            created.get()
        writes = [client.set_async(f"/{number}", value) for _ in range(20) for number, client in enumerate(clients)]

        for write in writes:
            write.get()
            peak_bytes = max(peak_bytes, int(re.search(r"^sock (\d+)", (CGROUP / "memory.stat").read_text(), re.MULTILINE)[1]))

    print(f"sockets took at most {peak_bytes >> 20} MiB")
    assert peak_bytes < 32 << 20
    assert unit_property("NRestarts") == "0"


def the_server_has_no_complaint_about_its_package():
    assert [line for line in journal().splitlines() if PACKAGING_WARNING.search(line)] == []


def purging_removes_the_records():
    shell("dpkg --purge falconer")
    assert not RECORDS.exists()


CASES = [
    sigquit_is_survived,
    a_moved_directory_is_not_replaced_by_an_empty_one,
    the_listen_address_appears_late,
    a_wiped_member_does_not_found_a_second_ensemble,
    pipelining_writers_fit_in_the_memory_limit,
    the_server_has_no_complaint_about_its_package,
    purging_removes_the_records,
]

if __name__ == "__main__":
    shell(f"dpkg --install {sys.argv[1]}")
    for case in CASES:
        print(f"== {case.__name__.replace('_', ' ')}")
        try:
            case()
        except BaseException:
            print(*journal().splitlines()[-30:], sep="\n")
            raise
    print("fine")
