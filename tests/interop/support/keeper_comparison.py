"""Sends the same random requests, multis and watches to a real Keeper and to Falconer, and names each way in which they differ.

After each step every session is flushed with a ping, so the events that the step has caused are compared too. A zxid is compared as the
number of the step that took it, an owner as the number of its session, and times not at all.
"""

import contextlib
import enum
import random
from collections import Counter
from collections.abc import Iterator
from typing import Any, NamedTuple

import wire
from wire import boolean, i32, string

FILTERED_LIST, CHECK_NOT_EXISTS, CREATE_IF_NOT_EXISTS, REMOVE_RECURSIVE, CHECK_STAT, TRY_REMOVE, LIST_WITH_DATA, LIST_RECURSIVE = range(
    500, 508
)
NAMES = {
    **{wire.CREATE: "create", wire.DELETE: "delete", wire.EXISTS: "exists", wire.GET_DATA: "get", wire.SET_DATA: "set"},
    **{wire.GET_ACL: "getAcl", wire.SET_ACL: "setAcl", wire.GET_CHILDREN: "children", wire.GET_CHILDREN2: "children2", wire.SYNC: "sync"},
    **{wire.CHECK: "check", wire.MULTI: "multi", wire.MULTI_READ: "multiRead", wire.CLOSE_SESSION: "close"},
    **{wire.ADD_WATCH: "addWatch", wire.REMOVE_WATCHES: "removeWatches", wire.CHECK_WATCHES: "checkWatches"},
    **{FILTERED_LIST: "filteredList", CHECK_NOT_EXISTS: "checkNotExists", CREATE_IF_NOT_EXISTS: "createIfNotExists"},
    **{REMOVE_RECURSIVE: "removeRecursive", CHECK_STAT: "checkStat", TRY_REMOVE: "tryRemove"},
    **{LIST_WITH_DATA: "listWithData", LIST_RECURSIVE: "listRecursive"},
}
WRITES = [*[wire.CREATE] * 5, wire.SET_DATA, wire.SET_DATA, wire.DELETE, CREATE_IF_NOT_EXISTS, REMOVE_RECURSIVE, TRY_REMOVE]
CHECKS = [wire.CHECK, CHECK_NOT_EXISTS, CHECK_STAT]
READS = [wire.EXISTS, wire.GET_DATA, wire.GET_CHILDREN, wire.GET_CHILDREN2, FILTERED_LIST, *[LIST_WITH_DATA] * 3, LIST_RECURSIVE]
WATCHES = [wire.ADD_WATCH, wire.REMOVE_WATCHES, wire.CHECK_WATCHES]
OTHERS = [wire.GET_ACL, wire.SET_ACL, wire.SYNC, *[wire.MULTI] * 4, wire.MULTI_READ, wire.MULTI_READ]
CHANGES = {*WRITES, wire.SET_ACL, wire.MULTI}
STANDARD_TYPES = {CHECK_NOT_EXISTS: wire.CHECK, CHECK_STAT: wire.CHECK, CREATE_IF_NOT_EXISTS: wire.CREATE}
STANDARD_TYPES |= {REMOVE_RECURSIVE: wire.DELETE, TRY_REMOVE: wire.DELETE}
PATHS = ["/a", "/a", "/b", "/a/x", "/a/y", "/b/x", "/a/x/z"]
ACLS = {"open": wire.OPEN, "unreadable": [(30, "world", "anyone")], "read-only": [(17, "world", "anyone")], "empty": []}
# The nodes that each sequence starts with.
FIRST_NODES = ["", "/a", "/a/x", "/a/y"]
SESSIONS = 2
STEPS = 60


class Request(NamedTuple):
    op: int
    record: bytes
    # For people.
    text: str
    path: str = ""
    # The requests in a multi.
    parts: tuple[Any, ...] = ()


class Known(enum.Enum):
    """What Keeper does and Falconer does not. docs/operating/clickhouse.md lists the same."""

    LIST_WATCH = "the watch of a list with data also fires when a child's data or ACL changes"
    UNREADABLE_EVENT = "events are sent for a node that the client may not read"
    PZXID = "deleting a child leaves pzxid as it is"
    OPEN_ACL = "the open ACL is returned as an empty list"
    EMPTY_ACL = "an empty ACL is accepted"
    LEAVES = "a recursive removal needs the delete permission on leaves"
    FILTER = "a filtered list needs the read permission on the children that it leaves out"
    LONE_CHECK = "a check outside a multi is answered"
    RESULT_TYPE = "the result of an extension in a multi has the extension's type"
    CLOSE = "closeSession is not answered"


class Difference(NamedTuple):
    # None for one that is not known.
    kind: Known | None
    # The steps that lead to it.
    story: str


def random_request(rng: random.Random, op: int, base: str) -> Request:
    if op == wire.CLOSE_SESSION:
        return Request(op, b"", NAMES[op])
    if op in (wire.MULTI, wire.MULTI_READ):
        ops = rng.choices(WRITES + CHECKS if op == wire.MULTI else READS, k=rng.randint(1, 3))
        parts = [random_request(rng, one, base) for one in ops]
        record = wire.multi_record(*[(part.op, part.record) for part in parts])
        return Request(op, record, f"{NAMES[op]} [{'; '.join(part.text for part in parts)}]", parts=tuple(parts))

    path = base + rng.choice(PATHS)
    fields = random_fields(rng, op)
    record = string(path) + b"".join(encoded for _, encoded in fields)
    return Request(op, record, " ".join([NAMES[op], path.removeprefix(base), *[text for text, _ in fields]]), path)


def random_fields(rng: random.Random, op: int) -> list[tuple[str, bytes]]:
    """The fields of a request after its path, each as text and encoded."""

    def number(name: str, *values: int) -> tuple[str, bytes]:
        value = rng.choice(values)
        return f"{name}={value}", i32(value)

    def switch(name: str) -> tuple[str, bytes]:
        value = rng.random() < 0.5
        return f"{name}={value}", boolean(value)

    def child_filter() -> tuple[str, bytes]:
        value = rng.randrange(3)
        return f"filter={value}", bytes([value])

    content = rng.choice([b"", b"pear", b"plum"])
    data = f"data={content!r}", wire.buffer(content)
    [acl_name] = rng.choices(list(ACLS), weights=[30, 5, 4, 1])
    acl = acl_name, wire.acl_list(ACLS[acl_name])
    version = number("version", -1, -1, -1, 0, 1)
    children = rng.choice([-1, 0, 1])
    stat = f"children={children}", wire.i64(-1) * 4 + i32(-1) * 3 + wire.i64(-1) + i32(-1) + i32(children) + wire.i64(-1)
    fields = {
        wire.CREATE: [data, acl, number("flags", 0, 0, 0, 0, 1, 2, 3)],
        CREATE_IF_NOT_EXISTS: [data, acl, number("flags", 0, 0, 1)],
        wire.SET_DATA: [data, version],
        wire.SET_ACL: [acl, version],
        CHECK_STAT: [version, stat],
        REMOVE_RECURSIVE: [number("limit", 1, 2, 100)],
        LIST_RECURSIVE: [number("limit", 100)],
        FILTERED_LIST: [switch("watch"), child_filter()],
        LIST_WITH_DATA: [switch("watch"), child_filter(), switch("stats"), switch("data")],
        wire.ADD_WATCH: [number("mode", 0, 1)],
        **{one: [number("type", 1, 2, 3, 4, 5)] for one in (wire.REMOVE_WATCHES, wire.CHECK_WATCHES)},
        **{one: [version] for one in (wire.DELETE, wire.CHECK, CHECK_NOT_EXISTS, TRY_REMOVE)},
        **{one: [switch("watch")] for one in (wire.EXISTS, wire.GET_DATA, wire.GET_CHILDREN, wire.GET_CHILDREN2)},
    }
    return fields.get(op, [])


class Side:
    """The sessions of one sequence on one server."""

    def __init__(self, port: int, base: str) -> None:
        self.port = port
        self.base = base
        self.steps_by_zxid: dict[int, int] = {}
        self.owners = {0: 0}
        self.sessions = [self.open_session() for _ in range(SESSIONS)]
        for step, path in enumerate(FIRST_NODES, -len(FIRST_NODES)):
            self.call(step, self.sessions[0], Request(wire.CREATE, wire.create_record(base + path), ""))

    def open_session(self) -> Any:
        session = wire.open_session(self.port, timeout_ms=100_000)
        # As ClickHouse does. Falconer then uses Keeper's encoding of a multiRead.
        session.get_data("/keeper/feature_flags")
        self.owners[session.hello.session] = len(self.owners)
        return session

    def close(self) -> None:
        for session in self.sessions:
            with contextlib.suppress(OSError):
                session.send(wire.CLOSE_SESSION)
            session.close()

    def run(self, step: int, seat: int, request: Request) -> dict[str, Any]:
        """The fields of the response, and the events of each session."""
        if request.op == wire.CLOSE_SESSION:
            fields = self.replace_session(step, seat)
        else:
            fields = self.call(step, self.sessions[seat], request)
        try:
            events = [(number, *event) for number, session in enumerate(self.sessions) for event in session.take_events()]
        except wire.Closed:
            events = [("the connection is closed",)]
        return fields | {"events": sorted(events)}

    def call(self, step: int, session: Any, request: Request) -> dict[str, Any]:
        session.send(request.op, request.record)
        reply = session.receive_reply()
        if request.op in CHANGES:
            self.steps_by_zxid[reply.zxid] = step
        fields = {f"{NAMES[request.op]} code": reply.err}
        if reply.err == 0:
            fields |= self.read_record(request.op, reply.body, request)
        return fields | {"surplus bytes": reply.body.data[reply.body.at :]}

    def replace_session(self, step: int, seat: int) -> dict[str, Any]:
        session = self.sessions[seat]
        session.send(wire.CLOSE_SESSION)
        try:
            reply = session.receive_reply()
            self.steps_by_zxid[reply.zxid] = step
            is_answered = reply.err == 0
        except wire.Closed:
            is_answered = False
        session.close()
        self.sessions[seat] = self.open_session()
        return {"response to close": is_answered}

    def read_record(self, op: int, body: Any, request: Request) -> dict[str, Any]:
        if op in (wire.CREATE, CREATE_IF_NOT_EXISTS, wire.SYNC):
            return {"path": body.string()}
        if op in (wire.EXISTS, wire.SET_DATA, wire.SET_ACL):
            return self.read_stat(body)
        if op == wire.GET_DATA:
            return {"data": body.buffer(), **self.read_stat(body)}
        if op == wire.GET_ACL:
            return {"acl": body.acl(), **self.read_stat(body)}
        if op in (wire.GET_CHILDREN, LIST_RECURSIVE):
            return {"names": sorted(body.strings())}
        if op in (wire.GET_CHILDREN2, FILTERED_LIST):
            return {"names": sorted(body.strings()), **self.read_stat(body)}
        if op == LIST_WITH_DATA:
            return self.read_list_with_data(body)
        if op in (wire.MULTI, wire.MULTI_READ):
            return self.read_results(body, request)
        return {"record": body.i32()} if op == wire.ADD_WATCH else {}

    def read_stat(self, body: Any) -> dict[str, Any]:
        stat = body.stat()._asdict()
        del stat["ctime"], stat["mtime"]
        stat["ephemeral_owner"] = self.owners[stat["ephemeral_owner"]]
        return stat | {name: self.steps_by_zxid.get(stat[name], stat[name]) for name in ("czxid", "mzxid", "pzxid")}

    def read_list_with_data(self, body: Any) -> dict[str, Any]:
        names = body.strings()
        fields = {"names": sorted(names), **self.read_stat(body)}
        for name in names[: body.i32()]:
            fields |= {f"{name}: {key}": value for key, value in self.read_stat(body).items()}
        return fields | {f"{name}: data": body.buffer() for name in names[: body.i32()]}

    def read_results(self, body: Any, request: Request) -> dict[str, Any]:
        fields: dict[str, Any] = {}
        for number, part in enumerate(request.parts):
            kind, _, code = body.i32(), body.boolean(), body.i32()
            result = {f"{NAMES[part.op]} code": code, f"result type in a {NAMES[request.op]}": kind}
            if kind == -1:
                result["repeated code"] = body.i32()
            elif code == 0:
                result |= self.read_record(part.op, body, part)
            fields |= {f"{number}: {key}": value for key, value in result.items()}
        return fields | {"end of the results": (body.i32(), body.boolean(), body.i32())}


def random_steps(rng: random.Random, base: str) -> Iterator[tuple[int, Request]]:
    usual = WRITES + CHECKS[1:] + READS + WATCHES + OTHERS
    for _ in range(STEPS):
        [op] = rng.choices([rng.choice(usual), wire.CLOSE_SESSION, wire.CHECK], weights=[400, 8, 1])
        yield rng.randrange(SESSIONS), random_request(rng, op, base)


def explain_outcome(request: Request, codes: dict[str, tuple[Any, Any]]) -> Known | None:
    """Why one server has refused what the other has not. `codes` has Keeper's and Falconer's for each operation in which they differ."""
    if request.op == wire.CHECK:
        return Known.LONE_CHECK
    for key, (theirs, ours) in codes.items():
        name = key.split()[-2]
        if ours == wire.INVALID_ACL and " empty" in request.text:
            return Known.EMPTY_ACL
        if name == "removeRecursive" and theirs == wire.NO_AUTH:
            return Known.LEAVES
        if name in ("filteredList", "listWithData") and (theirs, ours) == (wire.NO_AUTH, wire.OK):
            return Known.FILTER
    return None


def explain_events(history: list[tuple[int, Request]], theirs: list[Any], ours: list[Any]) -> Known | None:
    """Why Keeper has sent events that Falconer has not. `history` ends with the step that caused them."""
    if Counter(ours) - Counter(theirs):
        return None
    operations = [(seat, part) for seat, request in history for part in request.parts or [request]]
    last = history[-1][1]
    changed_parents = {part.path.rpartition("/")[0] for part in last.parts or [last] if part.op in (wire.SET_DATA, wire.SET_ACL)}
    watched_lists = {(seat, part.path) for seat, part in operations if part.op == LIST_WITH_DATA and "watch=True" in part.text}
    unreadable = tuple(part.path for _, part in operations if " unreadable" in part.text)

    def explain(seat: int, kind: int, path: str) -> Known | None:
        if kind == wire.CHILDREN_CHANGED and path in changed_parents and (seat, path) in watched_lists:
            return Known.LIST_WATCH
        # A sequential node has a number after the requested path.
        return Known.UNREADABLE_EVENT if path.rstrip("0123456789") in unreadable else None

    kinds = [explain(*event) for event in Counter(theirs) - Counter(ours)]
    return None if None in kinds else kinds[0]


def explain_field(name: str, theirs: Any, ours: Any) -> Known | None:
    if name == "pzxid" and theirs < ours:
        return Known.PZXID
    if name == "acl" and (theirs, ours) == ([], wire.OPEN):
        return Known.OPEN_ACL
    if name == "result type in a multi" and STANDARD_TYPES.get(theirs) == ours:
        return Known.RESULT_TYPE
    return Known.CLOSE if name == "response to close" and ours else None


def compare(keeper_port: int, falconer_port: int, seed: int) -> Iterator[Difference]:
    """Runs one sequence, until the trees or the watches of the two servers may differ."""
    base = f"/s{seed}"
    with contextlib.closing(Side(keeper_port, base)) as keeper, contextlib.closing(Side(falconer_port, base)) as falconer:
        history = []
        for step, (seat, request) in enumerate(random_steps(random.Random(seed), base)):
            history.append((seat, request))
            theirs, ours = keeper.run(step, seat, request), falconer.run(step, seat, request)
            unequal = {key: (theirs.get(key), ours.get(key)) for key in theirs | ours if theirs.get(key) != ours.get(key)}
            codes = {key: pair for key, pair in unequal.items() if key.endswith(" code")}
            story = "\n".join([*[f"session {seat}: {request.text}" for seat, request in history], f"Keeper, Falconer: {unequal}"])
            if codes:
                yield Difference(explain_outcome(request, codes), story)
                return

            events = unequal.pop("events", None)
            for key, pair in unequal.items():
                yield Difference(explain_field(key.rpartition(": ")[2], *pair), story)
            if events:
                yield Difference(explain_events(history, *events), story)
                return
