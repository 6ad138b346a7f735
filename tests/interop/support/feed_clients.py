"""Runs a consumer of the change feed in Java or in Python. This file is also the one in Python.

Its arguments are SERVERS PATH CHECKPOINT [PASSWORD], with the password of the `digest` user ann. It prints the path of each change, and
ends after one that has `/last` in it. An error is printed as `CLASS: MESSAGE`.

The timeout is 40 s, because it includes the loading of Java's classes for TLS or Kerberos, which takes seconds on a busy machine. A test
that waits for the timeout shortens it with CONSUMER_TIMEOUT_S.
"""

import os
import sys
from pathlib import Path

CLIENTS = Path(__file__).resolve().parents[3] / "clients"
JAVA_TARGET = CLIENTS / "java" / "target"


def java(program, *properties):
    class_path = f"{JAVA_TARGET}/classes:{JAVA_TARGET}/test-classes:{JAVA_TARGET}/dependency/*"
    options = ["--enable-native-access=ALL-UNNAMED", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", *(f"-D{one}" for one in properties)]
    return ["java", *options, "-cp", class_path, f"falconer.feed.{program}"]


CONSUMERS = {"java": java("Consumer"), "python": [sys.executable, "-u", __file__]}


def consume(servers, path, checkpoint, password=None):
    sys.path.insert(0, str(CLIENTS / "python"))
    from falconer_feed import Feed, FeedError

    timeout_s = int(os.environ.get("CONSUMER_TIMEOUT_S", "40"))
    try:
        with Feed(servers, path, checkpoint=checkpoint, auth=password and ("ann", password), timeout=timeout_s) as feed:
            for event in feed:
                for change in event.changes:
                    print(change.path)
                feed.commit()
                if any("/last" in change.path for change in event.changes):
                    return
    except FeedError as error:
        print(f"{type(error).__name__}: {error}")


if __name__ == "__main__":
    consume(*sys.argv[1:])
