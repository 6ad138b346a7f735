#!/usr/bin/env python3
"""A cache of a subtree that stays exact across connection losses, restarts and leader elections.

    examples/feed_cache.py SERVER,... PATH

Prints the cache as JSON after each transaction. Every line is a state that the subtree really had. See docs/recipes/events.md.
"""

import json
import sys

from falconer_feed import Cache, Event, Feed, FeedError, tls_from_environment


def show(cache: Cache, _: Event) -> None:
    print(json.dumps({path: (node.data or b"").decode(errors="replace") for path, node in cache.items()}, sort_keys=True), flush=True)


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    try:
        with Cache(Feed(sys.argv[1], sys.argv[2], tls=tls_from_environment()), on_change=show) as cache:
            cache.wait_for(lambda: False)
    except (FeedError, ValueError) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
