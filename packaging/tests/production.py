"""Runs in the guest of packaging/try-production: installs the package, and tries what only its unit and cgroup v2 can break.

Usage: production.py PACKAGE [CASE...]. The last line of a successful run is "fine".
"""

import asyncio
import contextlib
import logging
import re
import socket
import subprocess
import sys
import traceback
from pathlib import Path
from types import SimpleNamespace

INTEROP = Path(__file__).resolve().parents[2] / "tests/interop"
sys.path[:0] = [str(INTEROP), str(INTEROP / "support")]

import crowds  # noqa: E402
import procedures  # noqa: E402
import wire  # noqa: E402
from drills import MOVE_ASIDE, RESTORE  # noqa: E402
from kazoo.client import KazooClient  # noqa: E402
from machines import PACKAGING_WARNING  # noqa: E402

CONFIG = Path("/etc/falconer/falconer.toml")
DROP_IN = Path("/run/systemd/system/falconer.service.d/member.conf")
RECORDS = Path("/var/lib/falconer-records")
CGROUP = Path("/sys/fs/cgroup/system.slice/falconer.service")
PATIENCE_S = 120
STANDALONE = 'data.dir = "/var/lib/falconer"\n'
FOR_CROWDS = 'client.connections_per_address_max = 0\nsession.timeout_ms_max = 3600000\nadmin.four_letter_words = "mntr"\n'

logging.getLogger("kazoo").setLevel(logging.CRITICAL)


def shell(script, user=None):
    return subprocess.run(["sh", "-ec", script], stdout=subprocess.PIPE, text=True, check=True, user=user).stdout


def unit_property(name):
    return shell(f"systemctl show --value -p {name} falconer").strip()


def journal():
    return shell("journalctl --sync; journalctl -q -o cat -u falconer")


def eventually(condition):
    wire.eventually(condition, within_s=PATIENCE_S, every_s=1)


@contextlib.contextmanager
def connected(address="127.0.0.1:2181"):
    client = KazooClient(address, timeout=600, connection_retry={"max_tries": -1, "max_delay": 1})
    client.start(PATIENCE_S)
    try:
        yield client
    finally:
        client.stop()


def write(address="127.0.0.1:2181"):
    with connected(address) as client:
        client.create("/kept")


def assert_is_kept():
    with connected() as client:
        client.sync("/")
        assert client.exists("/kept")


def reset(settings=""):
    """Leaves a stopped standalone server without data."""
    shell(f"systemctl stop falconer; systemctl stop peer 2>/dev/null || true; rm -rf /var/lib/falconer /root/peer {RECORDS}/* {DROP_IN}")
    shell("systemctl daemon-reload")
    CONFIG.write_text(STANDALONE + settings)


def install_beside_zookeeper(package):
    """The server must not wait for a port that another program has, and take it when that program restarts."""
    with socket.create_server(("127.0.0.1", 2181)):
        shell(f"dpkg --install {package}")
        assert unit_property("ActiveState") in ("inactive", "failed")
    shell("systemctl start falconer")
    write()
    assert "WARN" not in shell(f"journalctl --sync; journalctl -q -o cat _PID={unit_property('MainPID')}")


# ---- the unit


def sigquit_is_survived():
    reset()
    shell("systemctl start falconer")
    write()
    shell("systemctl kill --signal QUIT falconer")
    eventually(lambda: "ignoring SIGQUIT" in journal())
    assert_is_kept()
    assert unit_property("NRestarts") == "0"


def the_listen_address_appears_late():
    reset('client.address = "10.9.0.1"\n')
    shell("systemctl start --no-block falconer")
    # By default, systemd gives up after five starts.
    eventually(lambda: int(unit_property("NRestarts")) > 6)
    shell("ip address add 10.9.0.1/32 dev lo")
    write("10.9.0.1:2181")


# ---- safeguards that write a file, and the manual's procedures


def the_log_directory_and_the_audit_log_are_writable():
    reset('data.log_dir = "/var/lib/falconer-log"\naudit.enabled = true\naudit.file = "/var/log/falconer/audit.log"\n')
    shell("install -d -o falconer /var/lib/falconer-log; systemctl start falconer")
    write()
    eventually(lambda: "/kept" in Path("/var/log/falconer/audit.log").read_text())
    assert list(Path("/var/lib/falconer-log").glob("log.*"))


def a_moved_directory_is_not_replaced_by_an_empty_one():
    reset()
    shell("systemctl start falconer")
    write()
    shell("mv /var/lib/falconer /var/lib/moved")
    eventually(lambda: list(RECORDS.glob("*.acknowledged")))
    shell("! systemctl restart falconer")
    assert unit_property("ExecMainStatus") == "3"

    shell("rm -r /var/lib/falconer; mv /var/lib/moved /var/lib/falconer; systemctl start falconer")
    assert_is_kept()
    assert not list(RECORDS.iterdir())


def a_backup_is_restored_to_the_stopped_server():
    reset("server.id = 1\n")
    shell("systemctl start falconer")
    write()
    shell("falconer backup /tmp/saved", user="falconer")
    shell("falconer delete /kept; systemctl stop falconer")
    shell(MOVE_ASIDE + RESTORE.replace("/backup/zk", "/tmp/saved").replace("zoo.cfg", CONFIG.name), user="falconer")
    shell("systemctl start falconer")
    assert_is_kept()


def member_line(number):
    return f"server.{number}=127.0.0.1:288{number}:388{number}:participant;127.0.0.1:218{number}"


def member_config(number, data_dir):
    """Each server lists only itself and those before it, as after an ensemble has grown."""
    lines = [f"dataDir={data_dir}", "reconfigEnabled=true", "standaloneEnabled=false", "skipACL=yes", "admin.enableServer=false"]
    return "\n".join(lines + [member_line(other) for other in range(1, number + 1)]) + "\n"


def start_peer():
    shell("systemd-run --quiet --unit peer falconer serve /root/peer.cfg --id 2")


def grow_to_two():
    """The packaged server founds an ensemble, and admits a peer that runs outside the unit."""
    reset()
    Path("/etc/falconer/zoo.cfg").write_text(member_config(1, "/var/lib/falconer"))
    DROP_IN.parent.mkdir(exist_ok=True)
    DROP_IN.write_text("[Service]\nExecStart=\nExecStart=/usr/bin/falconer serve /etc/falconer/zoo.cfg --id 1\n")
    shell("systemctl daemon-reload; systemctl start falconer")

    Path("/root/peer.cfg").write_text(member_config(2, "/root/peer"))
    start_peer()
    write("127.0.0.1:2182")
    shell(f"falconer members add '{member_line(2)}'")
    eventually(lambda: list(RECORDS.glob("*.members")))


def a_wiped_member_does_not_found_a_second_ensemble():
    grow_to_two()
    shell("systemctl stop peer falconer; rm -r /var/lib/falconer/*; systemctl start falconer")
    assert "joining the saved membership" in journal()
    assert unit_property("StatusText").startswith("Not ready")


def a_rebuild_fences_the_server_until_it_quarantines_its_files():
    grow_to_two()
    shell("systemctl stop peer falconer")
    move, add = procedures.blocks(shell(procedures.RECOVER.replace("/var/lib/falconer", "/root/peer")))
    shell(move)
    start_peer()
    shell("systemctl start --no-block falconer")
    eventually(lambda: unit_property("ExecMainStatus") == "3")
    assert Path("/var/lib/falconer/superseded").exists()

    shell(procedures.DISCARD, user="falconer")
    shell(f"systemctl start falconer; {add}")
    assert_is_kept()
    assert Path("/var/lib/falconer/damaged-1").exists()


# ---- crowds


def start_within(memory_mib, tree_mb):
    reset(FOR_CROWDS)
    shell(f"systemctl set-property --runtime falconer MemoryMax={memory_mib}M; systemctl start falconer")
    with connected() as client:
        for number in range(tree_mb * 2):
            client.create(f"/{number}", bytes(500_000))


def serve(crowd, memory_mib, tree_mb=0):
    start_within(memory_mib, tree_mb)

    async def drive():
        server, peak_bytes = SimpleNamespace(port=2181), 0
        clients = asyncio.create_task(crowds.drive(crowd, server, server))
        while not clients.done():
            peak_bytes = max(peak_bytes, int(re.search(r"^sock (\d+)", (CGROUP / "memory.stat").read_text(), re.MULTILINE)[1]))
            await asyncio.wait([clients], timeout=0.05)
        print(f"sockets took at most {peak_bytes >> 20} of {memory_mib} MiB")
        clients.result()

    asyncio.run(drive())
    assert unit_property("NRestarts") == "0"


def pipelining_writers_fit_in_the_memory_limit():
    serve(crowds.Crowd(100, value_bytes=100_000, writes=30), 256, tree_mb=100)


def a_burst_of_writers_is_survived():
    start_within(256, tree_mb=100)
    assert asyncio.run(crowds.burst(2181, 2000, 300_000)) >= 100
    assert unit_property("NRestarts") == "0"


def slow_writers_take_turns():
    serve(crowds.Crowd(130, value_bytes=900_000, writes=2, link_bytes_per_s=400_000, session_ms=15_000), 128)


def slow_readers_take_turns():
    serve(crowds.Crowd(150, value_bytes=900_000, reads=2, link_bytes_per_s=200_000, session_ms=30_000), 128)


def watchers_fit_in_the_memory_limit():
    serve(crowds.Crowd(20, shared_watches=15_000), 512)


# ---- afterwards


def the_server_has_no_complaint_about_its_package():
    complaints = [line for line in journal().splitlines() if PACKAGING_WARNING.search(line)]
    assert not complaints, complaints


def purging_removes_the_records():
    (RECORDS / "stale.members").touch()
    (RECORDS / "stale.stopped").touch()
    shell("dpkg --purge falconer")
    assert not RECORDS.exists()


CASES = [
    sigquit_is_survived,
    the_listen_address_appears_late,
    the_log_directory_and_the_audit_log_are_writable,
    a_moved_directory_is_not_replaced_by_an_empty_one,
    a_backup_is_restored_to_the_stopped_server,
    a_wiped_member_does_not_found_a_second_ensemble,
    a_rebuild_fences_the_server_until_it_quarantines_its_files,
    pipelining_writers_fit_in_the_memory_limit,
    a_burst_of_writers_is_survived,
    slow_writers_take_turns,
    slow_readers_take_turns,
    watchers_fit_in_the_memory_limit,
    the_server_has_no_complaint_about_its_package,
    purging_removes_the_records,
]


def passes(case, *arguments):
    """A boot takes minutes, so a failure does not end the run."""
    print(f"== {case.__name__}")
    try:
        case(*arguments)
    except Exception:
        traceback.print_exc()
        print(*journal().splitlines()[-30:], sep="\n")
        return False
    return True


if __name__ == "__main__":
    package, *names = sys.argv[1:]
    by_name = {case.__name__: case for case in CASES}
    chosen = [by_name[name] for name in names] or CASES
    if all([passes(install_beside_zookeeper, package), *map(passes, chosen)]):
        print("fine")
