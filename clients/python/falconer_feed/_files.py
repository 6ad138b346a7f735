"""Private files that survive crashes."""

import json
import os
import pathlib


def open_private(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NOFOLLOW, 0o600)


def replace_json(path: pathlib.Path, record: object) -> None:
    with open(f"{path}.new", "w", opener=open_private) as file:
        json.dump(record, file)
        file.flush()
        os.fsync(file.fileno())
    os.replace(file.name, path)
    directory = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)
