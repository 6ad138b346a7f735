"""Does to data directories what people do, on this build, on two releases and on ZooKeeper, and compares the next start.

    tests/interop/run directory_campaign [--jobs N] [SCENE...]

Each scene runs twice: with a wait between its steps, and as a script that does not wait. The campaign fails if another server reaches the
outcome that the person wants and this build does not, unless NEEDS_HELP has the reason. It also fails if this build serves with writes
missing where the last release refuses.
"""

import argparse
import contextlib
import logging
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass

import servers
from directories import read, write
from kazoo.exceptions import KazooException
from kazoo.handlers.threading import KazooTimeoutError
from old_releases import run_release

THIS_BUILD, LAST_RELEASE, ZOOKEEPER = "this build", "0.7.0", "ZooKeeper"
KINDS = [THIS_BUILD, "0.6.0", LAST_RELEASE, ZOOKEEPER]
WHOLE, EMPTY, PARTIAL, NO_SERVICE = "all writes", "empty", "writes missing", "no service"
# Longer than any release takes to notice a change of its files.
NOTICE_S = 3
PATIENCE_S = 20

STOP, CRASH = "kill $PID", "kill -9 $PID"
# A client writes. This step is no shell command.
WRITE = "write"
COPY_AND_SWAP = ("cp -a --sparse=always data new", "mv data old", "mv new data")


@dataclass(frozen=True)
class Scene:
    # Shell commands, which run in the directory above `data` of each server.
    steps: tuple[str, ...]
    wanted: str
    servers: int = 1
    # The last server stays down.
    has_dead_peer: bool = False
    # Each server has run alone before, as after the installation of a package.
    has_run_alone: bool = False


SCENES = {
    "reset-contents": Scene((STOP, "rm -rf data/*"), EMPTY),
    "reset-directory": Scene((STOP, "rm -rf data"), EMPTY),
    "reset-and-recreate": Scene((STOP, "rm -rf data", "mkdir data"), EMPTY),
    "reset-after-crash": Scene((CRASH, "rm -rf data/*"), EMPTY),
    "set-aside": Scene((STOP, "mv data data.old"), EMPTY),
    "move-and-link": Scene((STOP, "mv data elsewhere", "ln -s elsewhere data"), WHOLE),
    "move-and-return": Scene((STOP, "mv data away", "mv away data"), WHOLE),
    "move-and-return-while-running": Scene(("mv data away", "mv away data", WRITE, STOP), WHOLE),
    "move-while-running": Scene(("mv data away", WRITE, "sleep 3", STOP), WHOLE),
    "copy-and-swap": Scene((STOP, *COPY_AND_SWAP), WHOLE),
    "copy-without-times": Scene((STOP, "cp -r --sparse=always data new", "rm -rf data", "mv new data"), WHOLE),
    "copy-and-swap-while-running": Scene((*COPY_AND_SWAP, WRITE, "sleep 3", STOP), WHOLE),
    "ensemble-reset": Scene((STOP, "find data -mindepth 1 ! -name myid -delete"), EMPTY, servers=3),
    "ensemble-copy-and-swap": Scene((STOP, *COPY_AND_SWAP), WHOLE, servers=3),
    "ensemble-copy-and-swap-with-dead-peer": Scene((STOP, *COPY_AND_SWAP), WHOLE, servers=3, has_dead_peer=True),
    "ensemble-provisioned-after-install": Scene((STOP,), WHOLE, servers=3, has_run_alone=True),
}
NEEDS_HELP = {
    "ensemble-copy-and-swap-with-dead-peer": "a fresh copy looks like an old one, and only the dead peer could tell them apart",
}


@contextlib.contextmanager
def servers_of(scene: Scene, kind: str) -> Iterator[list[servers.Server]]:
    is_apache = kind == ZOOKEEPER
    java_options = ["-XX:TieredStopAtLevel=1"]
    if scene.servers == 1:
        owner = servers.Server(dict(servers.QUICK), apache=is_apache, java_options=java_options)
        members = [owner]
    else:
        owner = servers.Ensemble(scene.servers, servers.QUICK, apache=is_apache, java_options=java_options)
        members = owner.servers
    try:
        yield members
    finally:
        owner.remove()


def start(members: list[servers.Server], kind: str) -> bool:
    """Returns whether all of them serve."""
    for server in members:
        vars(server).pop("falconer_command", None)
        if kind not in (THIS_BUILD, ZOOKEEPER):
            run_release(server, kind)
        server.spawn()

    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline and all(server.alive() for server in members):
        if all(servers.mode(server) and (server.apache or server.serves()) for server in members):
            return True
        time.sleep(0.1)
    return False


def run_alone(server: servers.Server, kind: str) -> None:
    settings = server.settings
    server.settings = dict(servers.QUICK)
    assert start([server], kind), server.log()
    server.terminate()
    server.settings = settings


def take_steps(scene: Scene, members: list[servers.Server], waits: bool) -> set[str]:
    """Returns the nodes that were written meanwhile."""
    written = set()
    for step in scene.steps:
        if step == WRITE:
            written |= write(members[0], "during")
            continue

        # A command fails if the server changes a file under it, and the outcome shows what that has cost.
        for server in members:
            subprocess.run(["sh", "-c", f"PID={server.pid}; {step}"], cwd=server.home, check=False, capture_output=True)
        if waits and step in (STOP, CRASH):
            for server in members:
                server.wait()
        elif waits and members[0].alive():
            time.sleep(NOTICE_S)
    return written


def play(name: str, kind: str, waits: bool) -> str:
    logging.disable()
    scene = SCENES[name]
    with servers_of(scene, kind) as members:
        for server in members if scene.has_run_alone else []:
            run_alone(server, kind)
        if not start(members, kind):
            return NO_SERVICE

        try:
            written = write(members[0], "before") | take_steps(scene, members, waits)
        except (KazooException, KazooTimeoutError):
            return NO_SERVICE
        for server in members:
            server.wait()
        if not start(members[:-1] if scene.has_dead_peer else members, kind):
            return NO_SERVICE

        found = read(members[0])
        return WHOLE if found == written else PARTIAL if found else EMPTY


def fault_of(name: str, outcomes: dict[str, str]) -> str | None:
    ours, wanted = outcomes[THIS_BUILD], SCENES[name].wanted
    if ours == wanted:
        return None
    if wanted in outcomes.values() and not (name in NEEDS_HELP and ours == NO_SERVICE):
        return f"{ours}, although another server needs no help"
    if wanted == WHOLE and ours != NO_SERVICE and outcomes[LAST_RELEASE] == NO_SERVICE:
        return f"{ours}, although {LAST_RELEASE} refuses to start"
    return None


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenes", nargs="*", metavar="SCENE", help=f"by default all: {', '.join(SCENES)}")
    parser.add_argument("--jobs", type=int, default=4, help="how many scenes run side by side")
    options = parser.parse_args()
    if unknown := set(options.scenes) - set(SCENES):
        parser.error(f"unknown scene {min(unknown)}")

    print("| Scene | Waits | Wanted |", " | ".join(KINDS), "|", flush=True)
    failures = []
    with ProcessPoolExecutor(options.jobs) as pool:
        cases = [(name, waits) for name in options.scenes or SCENES for waits in (True, False)]
        runs = {(name, waits): {kind: pool.submit(play, name, kind, waits) for kind in KINDS} for name, waits in cases}
        for (name, waits), by_kind in runs.items():
            outcomes = {kind: run.result() for kind, run in by_kind.items()}
            print("|", " | ".join([name, "yes" if waits else "no", SCENES[name].wanted, *outcomes.values()]), "|", flush=True)
            if fault := fault_of(name, outcomes):
                failures.append(f"{name}, {'with' if waits else 'without'} waits: {fault}")

    for failure in failures:
        print(f"FAILED: {failure}")
    return int(bool(failures))


if __name__ == "__main__":
    sys.exit(main())
