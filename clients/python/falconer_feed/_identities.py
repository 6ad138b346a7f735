"""Records who has read a feed up to its checkpoint.

A feed omits the changes that its consumer may not read. With fewer identities than before, the checkpoint would pass them for good.
"""

import hashlib
import json
import pathlib
import secrets

from ._events import FeedError, Rejected
from ._files import replace_json

# The digits of a password's salted hash that are kept. They tell two passwords apart, and are too few to confirm a guess.
CHECK_DIGITS = 4


class IdentityRecord:
    def __init__(self, checkpoint: pathlib.Path, auth: tuple[str, str] | None, *, is_resuming: bool) -> None:
        self.path = pathlib.Path(f"{checkpoint}.identities")
        self.salt = secrets.token_hex(16)
        self.recorded: set[str] | None = None
        if is_resuming and self.path.exists():
            self.load()
        self.passwords = {self.digest_identity(*auth)} if auth else set()

    def load(self) -> None:
        try:
            saved = json.loads(self.path.read_bytes())
            self.salt, self.recorded = str(saved["salt"]), set(saved["identities"])
        except (ValueError, KeyError, TypeError) as error:
            raise FeedError(f"{self.path} is not a record of identities") from error

    def digest_identity(self, user: str, password: str) -> str:
        check = hashlib.sha256(f"{self.salt}{user}:{password}".encode()).hexdigest()
        return f"digest:{user}:{check[:CHECK_DIGITS]}"

    def certificates(self) -> set[str]:
        return {identity for identity in self.recorded or () if identity.startswith("x509:")}

    def check_and_record(self, verified: set[str]) -> None:
        """`verified` has the `sasl` and `x509` identities of a new connection."""
        identities = verified | self.passwords
        if missing := min((self.recorded or set()) - identities, default=None):
            is_password = missing.startswith("digest:")
            what = f"the earlier password of {missing.rpartition(':')[0]}" if is_password else f"the identity {missing}"
            why = "changes that only it may read would be skipped"
            raise Rejected(f"cannot resume without {what}: {why}. To accept that, delete {self.path}")
        if identities != self.recorded:
            replace_json(self.path, {"salt": self.salt, "identities": sorted(identities)})
            self.recorded = identities
