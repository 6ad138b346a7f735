#!/usr/bin/env python3
"""Events: published once, handled by everybody who wants to know, each of whom may be several processes.

    examples/events.py [ADDRESS] PATH publish TEXT...
    examples/events.py [ADDRESS] PATH ask HANDLER TEXT
    examples/events.py [ADDRESS] PATH handle HANDLER [COUNT]
    examples/events.py [ADDRESS] PATH trim

Needs kazoo. Refuses to lose an event, to publish one twice, and to let a second handling go unnoticed. See
docs/recipes/publish-subscribe.md; examples/events.rs is the same program in Rust, and both work with each other.
"""

import os
import sys
import threading
import uuid

from kazoo.client import KazooClient
from kazoo.exceptions import (
    BadVersionError, ConnectionLoss, KazooException, NodeExistsError, RolledBackError, RuntimeInconsistency
)
from kazoo.security import CREATOR_ALL_ACL

SESSION_TIMEOUT_S = 10
# Events that trim leaves although all have handled them: a publisher may still look for one whose answer was lost.
KEPT = 100


def number(name):
    """The ten digits that the server has put at the end of the name."""
    return int(name[-10:])


def persist(attempt):
    """Tries until there is an answer. A lost one does not say whether anything was done: only for what notices that."""
    while True:
        try:
            return attempt()
        except ConnectionLoss:
            pass  # kazoo is connecting again, and makes the next request wait for it


def wait_for(client, path):
    """Waits until the node is there and returns its data."""
    there = threading.Event()
    while not persist(lambda: client.exists(path, watch=lambda _: there.set())):
        there.wait(SESSION_TIMEOUT_S)  # a watch may have gone with a connection
        there.clear()
    return persist(lambda: client.get(path))[0]


def publish(client, path, text, kind="tell"):
    """Stores the event and returns its number. Events of the kind "ask" are answered."""
    mark = f"{kind}-{uuid.uuid4().hex}"
    while True:
        try:
            return number(client.create(f"{path}/events/{mark}-", text.encode(), sequence=True))
        except ConnectionLoss:
            # The answer is lost; the mark tells whether the event is.
            names = persist(lambda: client.get_children(f"{path}/events"))
            if made := [name for name in names if name.startswith(mark)]:
                return number(made[0])


class Handler:
    """One process that works for `name`. Of several, one is active and the others wait for its end."""

    def __init__(self, client, path, name):
        self.client, self.path = client, path
        self.position = f"{path}/handlers/{name}"
        self.active = f"{self.position}/active"
        self.name = name

    def become_active(self):
        """Waits until no other process works for this name."""
        self.client.ensure_path(self.position)
        gone = threading.Event()
        while True:
            try:
                return self.client.create(self.active, ephemeral=True)
            except NodeExistsError:
                other = persist(lambda: self.client.exists(self.active, watch=lambda _: gone.set()))
                if other and other.owner_session_id == self.client.client_id[0]:
                    return self.active  # ours: the answer to an earlier attempt was lost
                if other:
                    gone.wait(SESSION_TIMEOUT_S)
                    gone.clear()
            except ConnectionLoss:
                pass

    def run(self, work, count):
        """Handles `count` events in order: `work` gets the number, the text, and whether somebody may have handled it before."""
        self.become_active()
        while count:
            try:
                self.handle_next(work)
                count -= 1
            except BadVersionError:
                # Our session has expired meanwhile: whoever was next knows that the event was begun.
                print("another process has taken over", file=sys.stderr, flush=True)
                self.become_active()

    def handle_next(self, work):
        data, stat = persist(lambda: self.client.get(self.position))
        # "12": everything before 12 is done. "12 begun": 12 itself may be, too, but whoever began it has not said so.
        after, _, begun = data.decode().partition(" ")
        name = self.next_event(int(after or 0))
        text = persist(lambda: self.client.get(f"{self.path}/events/{name}"))[0].decode()
        version = self.move(stat.version, f"{number(name)} begun")
        answer = work(number(name), text, again=bool(begun))
        place = f"{self.path}/answers/{number(name)}-{self.name}"
        self.move(version, f"{number(name) + 1}", (place, answer.encode()) if name.startswith("ask") else None)

    def next_event(self, after):
        """Waits for the first event that is not before `after`."""
        changed = threading.Event()
        while True:
            names = persist(lambda: self.client.get_children(f"{self.path}/events", watch=lambda _: changed.set()))
            names = sorted((name for name in names if number(name) >= after), key=number)
            if names:
                return names[0]
            changed.wait(SESSION_TIMEOUT_S)
            changed.clear()

    def move(self, version, position, answer=None):
        """Moves our position, and stores the answer with it. BadVersionError if another process has done so; else the new version."""
        while True:
            both = self.client.transaction()
            both.set_data(self.position, position.encode(), version=version)
            if answer:
                both.create(*answer)
            try:
                results = both.commit()
            except ConnectionLoss:
                # The answer is lost; what stands there tells whether the request is.
                data, stat = persist(lambda: self.client.get(self.position))
                if (data.decode(), stat.version) == (position, version + 1):
                    return version + 1
                continue
            for result in results:
                if isinstance(result, KazooException) and not isinstance(result, (RolledBackError, RuntimeInconsistency)):
                    raise result
            return version + 1


def trim(client, path):
    """Deletes the events that all handlers are done with, but for the newest."""
    handlers = persist(lambda: client.get_children(f"{path}/handlers"))
    positions = [persist(lambda: client.get(f"{path}/handlers/{name}"))[0].decode() for name in handlers]
    done = min((int(position.partition(" ")[0] or 0) for position in positions), default=0)
    events = sorted(persist(lambda: client.get_children(f"{path}/events")), key=number)
    for name in events[:-KEPT]:
        if number(name) < done:
            client.retry(client.delete, f"{path}/events/{name}")


def main():
    words = sys.argv[1:]
    address = words.pop(0) if words and not words[0].startswith("/") else os.environ.get("FALCONER_SERVER", "127.0.0.1:2181")
    if len(words) < 2:
        sys.exit(__doc__)
    path, action, *rest = words
    ca, certificate = os.environ.get("FALCONER_TLS_CA"), os.environ.get("FALCONER_TLS_CERT")
    tls = {"use_ssl": bool(ca), "ca": ca, "certfile": certificate, "keyfile": certificate}
    client = KazooClient(address, timeout=SESSION_TIMEOUT_S, default_acl=CREATOR_ALL_ACL if certificate else None, **tls)
    client.start()
    for part in ("events", "handlers", "answers"):
        persist(lambda: client.ensure_path(f"{path}/{part}"))
    if action == "publish":
        for text in rest:
            print("published", publish(client, path, text), text, flush=True)
    elif action == "ask":
        handler, text = rest
        answer = f"{path}/answers/{publish(client, path, text, 'ask')}-{handler}"
        print("answer", wait_for(client, answer).decode(), flush=True)
        client.delete(answer)
    elif action == "handle":
        def work(number, text, again):
            print("again" if again else "handling", number, text, flush=True)
            return text.upper()  # the work belongs here

        count = int(rest[1]) if len(rest) > 1 else sys.maxsize
        Handler(client, path, rest[0]).run(work, count)
    elif action == "trim":
        trim(client, path)
    else:
        sys.exit(__doc__)
    client.stop()


if __name__ == "__main__":
    main()
