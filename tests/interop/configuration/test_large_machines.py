"""Thread placement on fake topologies, limits with many shards, and how the kernel accounts for an idle server."""

import pathlib
import subprocess
import time
import tomllib

import preload
import pytest
import servers
import wire
from kazoo.client import KazooClient
from namespaces import unshare

pytestmark = pytest.mark.falconer_only("ZooKeeper has no shards")

BASE = {"tickTime": 2000, "4lw.commands.whitelist": "*", "admin.enableServer": "false", "maxClientCnxns": 0}
MOUNT = 'mount --bind "$0/system" /sys/devices/system && mount --bind /dev/null /proc/interrupts && exec "$@"'


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    path = tmp_path_factory.mktemp("affinity") / "fake_affinity.so"
    preload.build(pathlib.Path(__file__).with_name("fake_affinity.c"), path)
    return path


class FakeMachine:
    """A sysfs tree that is mounted in a namespace of its own for each command. `slow` and `excluded` are numbers of cores."""

    def __init__(self, root, library, cores, per_cache, per_node, per_socket, isolated=(), smt=2, slow=(), excluded=()):
        self.cores, self.per_cache, self.per_node, self.log = cores, per_cache, per_node, root / "affinities"
        self.cpus = cpus = range(smt * cores)

        def write(name, value):
            path = root / "system" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f"{value if isinstance(value, int) else ','.join(map(str, value))}\n")

        write("cpu/online", cpus)
        write("cpu/isolated", isolated)
        write("node/online", range(cores // per_node))
        for cpu in cpus:
            write(f"cpu/cpu{cpu}/topology/physical_package_id", cpu % cores // per_socket)
            write(f"cpu/cpu{cpu}/topology/core_id", cpu % cores % per_socket)
            write(f"cpu/cpu{cpu}/topology/thread_siblings_list", self.group(cpu, 1))
            write(f"cpu/cpu{cpu}/topology/core_cpus_list", self.group(cpu, 1))
            write(f"cpu/cpu{cpu}/cpu_capacity", 600 if cpu % cores in slow else 1024)
            write(f"cpu/cpu{cpu}/cache/index3/level", 3)
            write(f"cpu/cpu{cpu}/cache/index3/shared_cpu_list", self.group(cpu, per_cache))
            write(f"node/node{cpu % cores // per_node}/cpulist", self.group(cpu, per_node))
        mask = "".join("0" if cpu in isolated or cpu % cores in excluded else "1" for cpu in cpus)
        environment = [f"LD_PRELOAD={library}", f"FAKE_AFFINITY={mask}", f"FAKE_AFFINITY_LOG={self.log}"]
        self.prefix = [*unshare("--mount"), "sh", "-c", MOUNT, str(root), "env", *environment]

    def group(self, cpu, size):
        """Returns the CPUs of the `size` neighbouring cores that include this CPU's."""
        return [other for other in self.cpus if other % self.cores // size == cpu % self.cores // size]

    def run(self, *words):
        return subprocess.run([*self.prefix, servers.BINARY, *map(str, words)], capture_output=True, text=True, check=False)

    def affinities(self, server):
        """Returns the CPUs that each thread of the server has requested, by the thread's name."""
        requested = {line.split()[0]: set(map(int, line.split()[1:])) for line in self.log.read_text().splitlines()}
        return {name: requested[tid] for name, (tid, *_) in server.threads("stat").items() if tid in requested}


@pytest.mark.parametrize(
    ("layout", "traits", "settings", "server_id"),
    [
        ((16, 16, 16, 16), {}, {}, 1),
        ((32, 8, 8, 32), {}, {"threads.runtime": "epoll"}, 7),
        ((64, 32, 32, 32), {}, {}, 2),
        ((32, 32, 32, 32), {"isolated": range(2, 20)}, {"threads.pinning": "2-19", "tuning.apply": "dedicated"}, 1),
        ((64, 64, 64, 64), {"smt": 1}, {}, 3),
        ((24, 24, 24, 24), {"smt": 1, "slow": range(16)}, {}, 1),
        ((32, 16, 16, 16), {"excluded": range(15)}, {}, 1),
    ],
    ids=["smt", "epyc", "two-sockets", "isolcpus", "graviton", "hybrid", "restricted"],
)
def test_threads_run_where_the_plan_says(make_server, tmp_path, library, layout, traits, settings, server_id):
    machine = FakeMachine(tmp_path, library, *layout, **traits)
    server = make_server(BASE | settings, flags=["--shards", "0", "--id", str(server_id)], prefix=machine.prefix).start()
    threads = machine.affinities(server)
    (pipeline,), (apply,) = threads["pipeline"], threads["apply"]
    shards = set().union(*(threads[f"shard-{number}"] for number in range(16)))
    assert len(shards) == 16 and "shard-16" not in threads
    assert apply in machine.group(pipeline, machine.per_cache) and apply not in machine.group(pipeline, 1)
    serial_cores = set(machine.group(pipeline, 1) + machine.group(apply, 1))
    assert not serial_cores & (shards | threads[servers.BINARY.name])
    assert serial_cores.isdisjoint(traits.get("slow", ()))
    assert {cpu % machine.cores for cpu in shards | serial_cores}.isdisjoint(traits.get("excluded", ()))
    if "threads.pinning" in settings:
        assert shards | {pipeline, apply} == set(range(2, 20))

    checked = subprocess.run([*server.falconer_command(), "--check", "--strict"], capture_output=True, text=True, check=True)
    assert tomllib.loads(checked.stdout)["server"]["id"] == server_id
    table = dict(line.split()[1:3] for line in checked.stdout.split("# THREAD")[1].splitlines()[1:-2])
    assert {name: {int(cpu)} for name, cpu in table.items()} == {name: threads[name] for name in table} and len(table) == 18


@pytest.mark.parametrize(("cores", "smt"), [(8, 1), (18, 1), (8, 2)])
def test_snapshots_and_scrubs_share_no_cpu_with_a_pinned_thread(make_server, tmp_path, library, cores, smt):
    machine = FakeMachine(tmp_path, library, cores, cores, cores, cores, smt=smt)
    server = make_server(BASE, flags=["--shards", "0"], prefix=machine.prefix).start()
    slow = ("snapshots", "scrub", "memory")
    wire.eventually(lambda: machine.affinities(server).keys() >= {*slow, "apply"})

    threads = machine.affinities(server)
    pinned = set().union(*(cpus for name, cpus in threads.items() if name.startswith(("shard-", "pipeline", "apply"))))
    assert all(threads[name] and threads[name].isdisjoint(pinned) for name in slow), threads


def test_the_tree_is_allocated_on_the_node_of_the_pipeline(make_server, tmp_path, library):
    machine = FakeMachine(tmp_path, library, 16, 8, 8, 8)
    server = make_server(BASE, flags=["--shards", "0"], prefix=machine.prefix).start()
    assert "the tree is on NUMA node 0" in server.log()
    maps = server.threads("numa_maps")
    assert [maps[name][1] for name in ("pipeline", "apply", "prefault", "shard-15")] == ["prefer:0"] * 3 + ["local"]


def test_impossible_settings_are_reported(tmp_path, library):
    machine, file = FakeMachine(tmp_path, library, 8, 8, 8, 8), tmp_path / "falconer.toml"
    file.write_text('threads.pinning = "2-17"\n')
    done = machine.run("serve", file, "--check")
    assert done.returncode == 2 and "lists CPUs 16-17, but this machine has only CPUs 0-15" in done.stderr
    file.write_text('threads.pinning = "0-3"\nthreads.shards = 3\ntuning.apply = "dedicated"\n')
    done = machine.run("serve", file, "--check")
    assert done.returncode == 0 and "the apply stage is not pinned" in done.stderr
    assert machine.run("serve", file, "--check", "--strict").returncode == 2
    doctor = machine.run("doctor", "--seconds", 0).stdout
    assert "16 CPUs on 8 physical cores" in doctor and ["ok", "apply", "1", "1,9", "0-15", "0"] in map(str.split, doctor.splitlines())


@pytest.mark.parametrize("shards", ["1", "64"])
def test_client_limits_do_not_depend_on_the_shards(make_server, shards):
    limits = {"jute.maxbuffer": 8_000_000, "limits.watch_bytes_max": 4 << 20, "limits.sessions_per_address_max": 100}
    server = make_server(BASE | limits, flags=["--shards", shards]).start()
    client = KazooClient(server.hosts, timeout=30)
    client.start(30)
    client.create("/large", b"v" * 6_000_000)
    assert len(client.get("/large")[0]) == 6_000_000

    def watches_granted(session):
        """Sets watches of over 1 KiB each until one is refused."""
        replies = (session.call(wire.EXISTS, wire.string(f"/{number:01000}") + b"\1") for number in range(5000))
        return next(number for number, reply in enumerate(replies) if reply.err != wire.NO_NODE)

    sessions = [wire.open_session(server.port) for _ in range(99)]
    assert 3700 < watches_granted(sessions[0]) < 3900
    assert watches_granted(sessions[1]) < 200, "the budget is the server's, not each shard's"
    with pytest.raises(wire.Closed):
        wire.open_session(server.port)
    client.stop()
    client.close()


# For IORING_ENTER_NO_IOWAIT.
@pytest.mark.needs("linux-6.15")
@pytest.mark.also_in(part="resources")
def test_an_idle_server_is_not_waiting_for_io(make_server):
    def tasks_in_io_wait():
        return next(int(line.split()[1]) for line in pathlib.Path("/proc/stat").read_text().splitlines() if "procs_blocked" in line)

    make_server(BASE, flags=["--shards", "32"]).start()
    time.sleep(0.3)
    assert min(tasks_in_io_wait() for _ in range(10)) < 16


def test_a_serving_process_has_disabled_huge_pages(server):
    assert "THP_enabled:\t0" in pathlib.Path(f"/proc/{server.pid}/status").read_text()


def test_the_throughput_profile_keeps_huge_pages(make_server):
    server = make_server(BASE, flags=["--profile", "throughput"]).start()
    assert "THP_enabled:\t1" in pathlib.Path(f"/proc/{server.pid}/status").read_text()
