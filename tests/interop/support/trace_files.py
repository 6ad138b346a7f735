"""Reads and writes the load generator's traces, and makes traffic to record."""

import gzip
import json
import random

import wire

FAST = ["--speed", "max", "-w", 0]


def lines(trace):
    return [json.loads(line) for line in gzip.decompress(trace.read_bytes()).splitlines()]


def write_trace(trace, records):
    trace.write_bytes(gzip.compress("".join(json.dumps(record) + "\n" for record in records).encode()))
    return trace


def port_of(address):
    return int(address.split(":")[1])


def race(port, base, seed, requests=400):
    """Sends random requests on few paths, so that many of them fail, and changes its session now and then."""
    rng, session, created = random.Random(seed), wire.open_session(port), []

    def path():
        return rng.choice(created[-3:]) if created and rng.random() < 0.2 else "/".join([base, *rng.choices("ab", k=rng.randint(1, 3))])

    def write(*more):
        version, data = rng.choice([-1, -1, 0, 1]), b"x" * rng.randrange(9)
        create = (wire.CREATE, wire.create_record(path(), data, flags=rng.choice([0, 0, 0, 0, 1, 2, 3])))
        delete, set_data = (wire.DELETE, wire.path_version(path(), version)), (wire.SET_DATA, wire.set_data_record(path(), data, version))
        return rng.choice([create, create, delete, delete, set_data, *more])

    for _ in range(requests):
        multi = wire.multi_record(*(write((wire.CHECK, wire.path_version(path(), rng.randrange(2)))) for _ in range(rng.randint(2, 3))))
        read = (rng.choice([wire.GET_DATA, wire.EXISTS, wire.GET_CHILDREN]), wire.path_watch(path(), watch=True))
        op, record = rng.choice([write(), write(), read, read, (wire.MULTI, multi)])
        reply = session.call(op, record)
        created += [reply.body.string()] if op == wire.CREATE and reply.err == 0 else []
        if rng.random() < 0.01:
            session.ok(wire.CLOSE_SESSION)
            session = wire.open_session(port)
    session.ok(wire.CLOSE_SESSION)
