"""Runs servers under callgrind, and reads how many instructions their event loops execute."""

import collections
import contextlib
import pathlib
import re
import subprocess
import tempfile
from typing import Any

import callgrind
import servers
from setups import Deployment, Setup

# Instructions by function.
Profile = collections.Counter[str]

# Callgrind would count each byte that a `rep` instruction moves.
NO_REP_INSTRUCTIONS = "glibc.cpu.x86_rep_movsb_threshold=0x10000000:glibc.cpu.x86_rep_stosb_threshold=0x10000000"
SETTINGS = '[threads]\nruntime = "epoll"\npinning = "none"\npipeline = "shared"\n'
NO_SCRUBS = "[data]\nscrub_interval_ms = 0\n"
EVENT_LOOP = "event_loop::"
NAME_NOISE = re.compile(r"::h[0-9a-f]{16}|'\d+$|\.llvm\.\d+|falconer_\w+::")


def read_profile(dump: pathlib.Path) -> Profile:
    """Reads one thread's dump, which has uncompressed names."""
    profile: Profile = collections.Counter()
    function, previous = "", ""
    for line in dump.read_text().splitlines():
        if line.startswith("fn="):
            function = NAME_NOISE.sub("", line.removeprefix("fn="))
        # The line after `calls=` has the cost of the callee, which the dump also lists by itself.
        elif line[:1].isdigit() and not previous.startswith("calls="):
            profile[function] += int(line.split()[1])
        previous = line
    return profile


class CountedServers(contextlib.ExitStack):
    """One server or an ensemble, with one shard each and with their data in memory."""

    def __init__(self, binary: pathlib.Path, count: int, setup: Setup) -> None:
        super().__init__()
        directory = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
        (directory / "settings.toml").write_text(SETTINGS + (NO_SCRUBS if setup.counts_all_threads else ""))
        arguments = ["--profile", str(directory / "settings.toml"), "--shards", "1"]
        self.deployment = Deployment(setup, binary, directory)
        more_settings = self.deployment.settings()

        if count == 1:
            self.service: Any = servers.Falconer(directory / "server", binary, arguments, settings=more_settings)
            self.members: list[Any] = [self.service]
        else:
            self.service = servers.falconers(directory, binary, arguments, count, more_settings=more_settings)
            self.members = self.service.servers

        # /dev/shm may forbid executable files.
        slow_clock = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory())) / "slow_clock.so"
        source = pathlib.Path(__file__).with_name("slow_clock.c")
        subprocess.run(["gcc", "-std=gnu23", "-O2", "-shared", "-fPIC", "-o", slow_clock, source], check=True)
        for member in self.members:
            callgrind.wrap(member, "--separate-threads=yes", "--compress-strings=no", "--compress-pos=no")
            command = ["env", f"LD_PRELOAD={slow_clock}", f"GLIBC_TUNABLES={NO_REP_INSTRUCTIONS}", *member.command()]
            member.command = command.copy

    def start(self) -> Any:
        """Returns the server that orders the writes."""
        self.callback(self.service.stop)
        self.service.start()
        return self.service.leader() if len(self.members) > 1 else self.service

    def reset_counts(self) -> None:
        for member in self.members:
            callgrind.control(member, "zero")

    def take_counts(self) -> Profile:
        """Returns the sum over the event loops, or over all threads if the setup needs that, since `reset_counts`."""
        total: Profile = collections.Counter()
        for member in self.members:
            callgrind.control(member, "dump")
            for dump in member.directory.glob("counts.*"):
                profile = read_profile(dump)
                dump.unlink()
                if self.deployment.setup.counts_all_threads or any(EVENT_LOOP in function for function in profile):
                    total += profile

        if not total:
            raise RuntimeError("callgrind found no event loop; the binary needs its symbols")
        return total
