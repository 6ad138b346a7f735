#!/usr/bin/env python3
"""A cache of a subtree that stays exact across connection losses, restarts and leader elections.

    examples/feed_cache.py URL,... PATH

Prints the cache as JSON after each transaction. Every line is a state that the subtree really had. See docs/recipes/events.md.
"""

import json
import sys

from feed_client import PositionLost, follow


def mirror(urls: list[str], path: str) -> None:
    cache: dict[str, str] = {}
    for event in follow(urls, path, None):
        for change in event.changes:
            if change.kind in ("deleted", "revoked"):
                below = change.path.rstrip("/") + "/"
                cache = {path: data for path, data in cache.items() if path != change.path and not path.startswith(below)}
            elif change.kind == "acl_changed" and change.path not in cache:
                raise PositionLost(f"{change.path} has become readable, with any descendants")
            else:
                cache[change.path] = change.data.decode(errors="replace")
        if event.is_snapshot or event.changes:
            print(json.dumps(cache, sort_keys=True), flush=True)


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    while True:
        try:
            mirror(sys.argv[1].split(","), sys.argv[2])
        except PositionLost as error:
            print(f"reloading the cache: {error}", file=sys.stderr)


if __name__ == "__main__":
    main()
