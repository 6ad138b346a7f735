"""A position in a file that survives crashes, and that only one consumer uses at a time."""

import fcntl
import json
import pathlib

from ._events import FeedError
from ._files import open_private, replace_json
from ._identities import IdentityRecord
from ._request import POSITION, Request


class Checkpoint:
    def __init__(self, path: pathlib.Path, request: Request) -> None:
        self.path = path
        self.scope = {"paths": sorted(set(request.full_paths)), "recursive": request.recursive}
        self.lock = open(f"{path}.lock", "a", opener=open_private)
        try:
            self.position = self.load()
            self.identities = IdentityRecord(path, request.auth, is_resuming=self.position is not None)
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
        replace_json(self.path, {"position": position, **self.scope})
        self.position = position

    def close(self) -> None:
        self.lock.close()
