"""A position in a file that survives crashes, and that only one consumer uses at a time."""

import fcntl
import json
import os
import pathlib

from ._events import FeedError
from ._request import POSITION, Request


class Checkpoint:
    def __init__(self, path: pathlib.Path, request: Request) -> None:
        self.path = path
        self.scope = {"paths": sorted(set(request.full_paths)), "recursive": request.recursive}
        self.lock = open(f"{path}.lock", "a")
        try:
            self.position = self.load()
        except BaseException:
            self.close()
            raise

    def load(self) -> str | None:
        try:
            fcntl.flock(self.lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            saved = json.loads(self.path.read_bytes())
        except BlockingIOError:
            raise FeedError(f"another consumer is using the checkpoint {self.path}") from None
        except FileNotFoundError:
            return None
        except ValueError:
            saved = None
        match saved:
            case {"position": str(position), **scope} if POSITION.fullmatch(position) and scope == self.scope:
                return position
        raise FeedError(f"{self.path} is not a checkpoint of {self.scope}")

    def save(self, position: str) -> None:
        if position == self.position:
            return
        with open(f"{self.path}.new", "w") as file:
            json.dump({"position": position, **self.scope}, file)
            file.flush()
            os.fsync(file.fileno())
        os.replace(file.name, self.path)
        directory = os.open(self.path.parent, os.O_RDONLY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)
        self.position = position

    def close(self) -> None:
        self.lock.close()
