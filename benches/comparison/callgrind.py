"""Counts a real server's instructions in user space. The server must use epoll: valgrind does not support io_uring well enough."""

import re
import subprocess

from interleaved import Service


def wrap(server: Service, *options: str) -> None:
    """Makes a server that has not started run under callgrind, whose dumps are the files `counts.*` in its directory."""
    command = server.command()
    server.command = lambda: ["valgrind", "--tool=callgrind", "--callgrind-out-file=counts", "--vgdb-prefix=vgdb", *options, *command]


def control(server: Service, order: str) -> None:
    """`order` is `zero` or `dump`."""
    subprocess.run(["vgdb", f"--vgdb-prefix={server.directory}/vgdb", order], check=True, capture_output=True, timeout=60)


def total(dump: str) -> int:
    return int(re.findall(r"^totals: (\d+)", dump, re.MULTILINE)[0])
