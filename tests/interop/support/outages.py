"""Three servers with the threads of a large machine, and the faults that can befall one of them. Each fault is a context manager."""

import contextlib
import ctypes
import dataclasses
import os
import signal
import subprocess
import threading
import time
from pathlib import Path

import servers
import wire
from old_releases import run_release
from slow_links import Proxy, Speed

SETTINGS = {"tickTime": 2000, "initLimit": 10, "syncLimit": 5, "maxClientCnxns": 0, "4lw.commands.whitelist": "*"}
LARGE_MACHINE = {"threads.pipeline": "dedicated", "tuning.apply": "dedicated"}
PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT = 17, 0x4206, 0x4207
WAIT_ALL = 0x40000000


def run(*command):
    subprocess.run(command, check=True)


def ptrace(request, thread):
    if ctypes.CDLL(None, use_errno=True).ptrace(request, thread, None, None) != 0:
        raise OSError(ctypes.get_errno(), "ptrace")


@contextlib.contextmanager
def ext4(mount_point, image, size):
    mount_point.mkdir(exist_ok=True)
    run("truncate", "--size", size, image)
    run("mkfs.ext4", "-q", image)
    run("mount", "-o", "loop", image, mount_point)
    try:
        yield mount_point
    finally:
        run("umount", "--lazy", mount_point)


@contextlib.contextmanager
def frozen(mount_point):
    # fsfreeze would accept any directory, and freeze the file system that contains it.
    assert mount_point.is_mount()
    run("fsfreeze", "--freeze", mount_point)
    try:
        yield
    finally:
        run("fsfreeze", "--unfreeze", mount_point)


class GatedSource:
    def __init__(self, source, gate):
        self.source, self.gate = source, gate

    def recv(self, size):
        try:
            return self.source.recv(size)
        finally:
            self.gate.wait()


class GatedProxy(Proxy):
    """Forwards nothing in a direction, not even a close, while its event is clear."""

    def __init__(self, target, towards_target, from_target, speed):
        self.towards_target, self.from_target = towards_target, from_target
        super().__init__(target, speed)

    def connect(self, near):
        self.towards_target.wait()
        self.from_target.wait()
        super().connect(near)

    def forward(self, source, sink):
        gate = self.towards_target if source in self.accepted else self.from_target
        super().forward(GatedSource(source, gate), sink)


class ZooKeeperProxy(GatedProxy):
    """A follower retries a refused connection to its new leader, but starts another election if a proxy accepts and closes it."""

    def dial(self, far):
        for _ in range(40):
            with contextlib.suppress(ConnectionRefusedError):
                return super().dial(far)
            time.sleep(0.1)
        return super().dial(far)


class ThreadExited(Exception):
    """The thread to stop no longer exists. Some run only during startup."""


class FaultyEnsemble(servers.Ensemble):
    """Server 3 is the victim. `has_volumes` gives it file systems that can hang, which needs root."""

    def __init__(self, has_volumes, apache=servers.ORACLE, release=None):
        super().__init__(3, SETTINGS, apache=apache, java_options=["-XX:TieredStopAtLevel=1"])
        *self.others, self.victim = self.servers
        self.has_volumes, self.release, self.resources = has_volumes, release, contextlib.ExitStack()
        self.victim_speed, self.others_speed = Speed(), Speed()
        self.inbound, self.outbound, self.always_open = threading.Event(), threading.Event(), threading.Event()
        for gate in (self.inbound, self.outbound, self.always_open):
            gate.set()

    def __enter__(self):
        try:
            for server in [] if self.victim.apache else self.servers:
                server.settings |= LARGE_MACHINE | {"admin.serverPort": servers.free_port()}

            self.route(3, self.others, self.inbound, self.outbound, self.victim_speed)
            for number, other in zip((1, 2), reversed(self.others), strict=True):
                self.route(number, [self.victim], self.outbound, self.inbound, self.victim_speed)
                self.route(number, [other], self.always_open, self.always_open, self.others_speed)

            if self.has_volumes:
                self.mount_volumes()
            for server in self.servers if self.release else []:
                run_release(server, self.release)
            return self.start()
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *_):
        for server in filter(servers.Server.alive, self.servers):
            server.kill()
        self.resources.close()
        self.remove()

    def route(self, number, callers, towards, back, speed):
        host, *ports = callers[0].settings[f"server.{number}"].split(":")
        kind = ZooKeeperProxy if self.victim.apache else GatedProxy
        proxies = [self.resources.enter_context(contextlib.closing(kind(int(port), towards, back, speed))) for port in ports]
        for caller in callers:
            caller.settings[f"server.{number}"] = f"{host}:{proxies[0].port}:{proxies[1].port}"

    def mount_volumes(self):
        mount = self.resources.enter_context
        self.device = mount(ext4(self.home / "device", self.home / "device.img", "5G"))
        mount(ext4(self.victim.data_dir, self.device / "data.img", "4G"))
        (self.victim.data_dir / "myid").write_text("3\n")
        self.victim.log_file = mount(ext4(self.home / "messages", self.home / "messages.img", "256M")) / "server.log"

    def restart_leader(self):
        leader = self.leader()
        leader.kill()
        self.leader()
        self.wait_until_serving(leader.spawn())

    def settle(self, victim_leads):
        def has_role():
            for server in self.servers:
                self.wait_until_serving(server)
            return (self.leader() is self.victim) == victim_leads or self.restart_leader()

        wire.eventually(has_role, within_s=180)

    def thread_names(self):
        """The kernel's io_uring workers cannot be stopped."""
        return sorted(name for name in self.victim.threads("stat") if not name.startswith("iou-"))

    # ---- faults

    @contextlib.contextmanager
    def cut(self, *gates):
        for gate in gates:
            gate.clear()
        try:
            yield
        finally:
            for gate in gates:
                gate.set()

    @contextlib.contextmanager
    def slowed(self, speed, **limits):
        before = dataclasses.asdict(speed)
        vars(speed).update(limits)
        try:
            yield
        finally:
            vars(speed).update(before)

    def partition(self):
        return self.cut(self.inbound, self.outbound)

    def inbound_partition(self):
        return self.cut(self.inbound)

    def outbound_partition(self):
        return self.cut(self.outbound)

    @contextlib.contextmanager
    def flapping_link(self):
        over = threading.Event()

        def flap():
            while not over.wait(1):
                with self.partition():
                    over.wait(2)

        thread = threading.Thread(target=flap)
        thread.start()
        try:
            yield
        finally:
            over.set()
            thread.join()

    def hung_disk(self):
        return frozen(self.device)

    @contextlib.contextmanager
    def hung_message_log(self):
        with frozen(self.victim.log_file.parent):
            # The restart gives the victim something to log.
            other = self.leader() if self.leader() in self.others else self.others[0]
            other.kill()
            other.spawn()
            yield

    @contextlib.contextmanager
    def stopped_process(self):
        self.victim.child.send_signal(signal.SIGSTOP)
        try:
            # The main thread takes the signal, which is late if it waits for the disk.
            wire.eventually(lambda: "T (stopped)" in Path(f"/proc/{self.victim.pid}/status").read_text(), within_s=60)
            yield
        finally:
            self.victim.child.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def stopped_thread(self, name):
        try:
            thread = int(self.victim.threads("stat")[name][0])
            ptrace(PTRACE_SEIZE, thread)
        except (KeyError, ProcessLookupError):
            assert self.victim.alive(), self.victim.log()
            raise ThreadExited(name) from None

        ptrace(PTRACE_INTERRUPT, thread)
        os.waitpid(thread, WAIT_ALL)
        try:
            yield
        finally:
            ptrace(PTRACE_DETACH, thread)
