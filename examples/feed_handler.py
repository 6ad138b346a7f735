#!/usr/bin/env python3
"""A handler that processes each event once, by committing its checkpoint in the same SQLite transaction as its work.

    examples/feed_handler.py SERVER,... ORDERS DATABASE

Adds the number in each node that is created below ORDERS to a total in DATABASE. See docs/recipes/events.md.
"""

import sqlite3
import sys

from falconer_feed import Change, Feed, FeedError, tls_from_environment


def amount(change: Change) -> int:
    """Data that is not a number of up to 15 characters counts as 0. SQLite's integers have 64 bits."""
    try:
        return int(change.data) if change.kind in ("created", "existing") and change.data and len(change.data) <= 15 else 0
    except ValueError:
        return 0


def handle(servers: str, orders: str, database: sqlite3.Connection) -> None:
    with database:
        database.execute("CREATE TABLE IF NOT EXISTS ledger (id INTEGER PRIMARY KEY, total INTEGER, position TEXT)")
        database.execute("INSERT OR IGNORE INTO ledger VALUES (1, 0, NULL)")
    total, position = database.execute("SELECT total, position FROM ledger").fetchone()
    for event in Feed(servers, orders, start=position or "snapshot", tls=tls_from_environment()):
        total += sum(map(amount, event.changes))
        with database:
            # The old position is the condition, so a second process cannot commit the same event.
            update = "UPDATE ledger SET total = ?, position = ? WHERE position IS ?"
            if not database.execute(update, (total, event.position, position)).rowcount:
                sys.exit("another handler is using this database")
        position = event.position
        if event.is_snapshot or event.changes:
            print(f"total {total}", flush=True)


def main() -> None:
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    try:
        handle(sys.argv[1], sys.argv[2], sqlite3.connect(sys.argv[3]))
    except (FeedError, ValueError) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
