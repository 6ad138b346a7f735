"""Observes the programs that `lock` and its relatives run."""

from pathlib import Path

from wire import eventually


def pid_in(cli, name):
    file = cli.folder / name
    return int(eventually(lambda: file.exists() and file.read_text()))


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(") ", 1)[1][0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False
