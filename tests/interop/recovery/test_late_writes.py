"""A log write that the disk completes after its process has gone must not overwrite the writes of the next run."""

import fcntl
import os
import subprocess

import cgroups
import pytest
import servers
from copies import falconer
from directories import read, until, wait_for_segments, wait_for_service, write
from sessions import end, kazoo_client

pytestmark = [pytest.mark.falconer_only("ZooKeeper's writes end with its process"), pytest.mark.time_limit(120)]

WAITING = "waiting for the disk to finish a write of the previous run"


@pytest.mark.needs("root", "io-cgroup")
def test_a_restart_waits_for_a_write_that_is_stuck_in_the_block_layer(make_server, mount_namespace, after_servers):
    server = make_server({}, flags=["--runtime", "uring"])
    script = "truncate -s 1G disk; mkfs.ext4 -q disk; mkdir data; mount -o loop disk data; stat -c %d data"
    device = int(subprocess.check_output([*mount_namespace, "sh", "-ec", f"cd {server.home}; {script}"]))
    in_cgroup, holding_writes = after_servers.enter_context(cgroups.disk_cgroup(device))
    server.prefix = [*in_cgroup, *mount_namespace]
    server.start()
    inspect = [*mount_namespace, servers.BINARY, "inspect", server.data_dir / "superblock"]

    def superblock():
        return subprocess.run(inspect, capture_output=True, text=True).stdout

    until(server.log, lambda: ["segments", "4"] in map(str.split, superblock().splitlines()))
    # The superblock is written every ten seconds from the start, and a process cannot exit during that write.
    server.kill()
    names = write(server.start(), "before", 20)
    # Otherwise the exit would flush the file `lock`, and the next start would wait for that page.
    subprocess.run([*mount_namespace, "sync", "--file-system", server.data_dir], check=True)

    client = kazoo_client(server)
    with holding_writes():
        stuck = client.create_async("/stuck", bytes(100_000))
        assert not stuck.wait(1)
        server.child.kill()
        server.wait()
        end(client)

        # Commands that only read do not depend on the stuck write.
        subprocess.run([*mount_namespace, servers.BINARY, "recover", "--data-dir", server.data_dir, "--show"], check=True, timeout=30)

        server.prefix = mount_namespace
        server.spawn()
        until(server.log, lambda: server.serves() or WAITING in server.log())
        if server.serves():
            names |= write(server, "during", 100)
    # The cgroup's writes keep their order, so this one ends after the stuck one.
    later_write = ["dd", "if=/dev/zero", f"of={server.data_dir}/later", "bs=4096", "count=1", "oflag=direct,dsync"]
    subprocess.run([*in_cgroup, *mount_namespace, *later_write], check=True)
    names |= write(wait_for_service(server), "after", 100)
    waiting_log = server.log()

    server.kill()
    client = kazoo_client(server.start())
    assert set(client.get_children("/")) - {"zookeeper", "stuck"} == names
    end(client)
    assert WAITING in waiting_log


@pytest.mark.parametrize("name", ["log.0003", "newest-segment"])
def test_a_start_waits_for_every_file_that_a_ring_writes(make_server, name):
    server = wait_for_segments(make_server({}).start())
    names = write(server, "node")
    server.kill()

    path = server.data_dir / name
    with path.open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_SH)
        server.spawn()
        until(server.log, lambda: WAITING in server.log())
        assert str(path) in server.log()
        assert not server.serves()
    assert read(wait_for_service(server)) == names


def test_files_that_were_moved_from_a_running_server_block_nothing(make_server):
    first = wait_for_segments(make_server({}).start())
    names = write(first, "node")
    second = make_server({})
    second.data_dir.mkdir()
    for path in list(first.data_dir.iterdir()):
        if path.name != "lock":
            os.rename(path, second.data_dir / path.name)

    falconer("recover", "--data-dir", second.data_dir, "--show")
    assert read(second.start()) == names
