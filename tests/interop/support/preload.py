"""Compiles the libraries that tests load into a server with LD_PRELOAD."""

import subprocess
from pathlib import Path


def build(source: Path, library: Path) -> None:
    subprocess.run(["gcc", "-std=gnu23", "-shared", "-fPIC", "-o", library, source], check=True)
