"""`queue take` deletes only what its reader has read, and stops when it is told to."""

import os
import select
import signal
import socket

import pytest
from sessions import end, kazoo_client
from test_cli import Cli
from wire import eventually

ITEMS = [f"job{number}" for number in range(20)]


@pytest.fixture
def cli(server, tmp_path, base):
    cli = Cli(server, tmp_path)
    cli.prints(f"falconer queue put {base} {' '.join(ITEMS)}")
    return cli


@pytest.fixture
def kazoo(server):
    client = kazoo_client(server)
    yield client
    end(client)


def remaining(kazoo, base):
    return [kazoo.get(f"{base}/items/{name}")[0].decode() for name in sorted(kazoo.get_children(f"{base}/items"))]


def take_into(cli, base, kind="pipe", flags="--follow"):
    """Returns the command, and the descriptor from which its output can be read."""
    ours, theirs = os.pipe() if kind == "pipe" else (side.detach() for side in socket.socketpair())
    taker = cli.start(f"exec env --default-signal falconer queue take {flags} {base}", stdout=theirs, stderr=None)
    os.close(theirs)
    return taker, ours


def wait_for_output(reader):
    assert select.select([reader], [], [], 30)[0]


@pytest.mark.parametrize("kind", ["pipe", "socket"])
def test_unread_items_stay_when_the_reader_exits(cli, kazoo, base, kind):
    taker, reader = take_into(cli, base, kind)
    assert os.read(reader, 5) == b"job0\n"
    wait_for_output(reader)
    assert len(kazoo.get_children(f"{base}/claims")) == 1
    os.close(reader)
    assert taker.wait(30) == 0
    assert remaining(kazoo, base) == ITEMS[1:]


def test_a_single_item_that_nobody_reads_is_a_failure(cli, kazoo, base):
    taker, reader = take_into(cli, base, flags="")
    wait_for_output(reader)
    os.close(reader)
    assert (taker.wait(30), remaining(kazoo, base)) == (1, ITEMS)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("first", ["small", "x" * 500_000], ids=["small", "larger than the pipe"])
def test_a_signal_ends_the_wait_for_the_reader(cli, kazoo, base, number, first):
    kazoo.create(f"{base}/items/first", first.encode())
    taker, reader = take_into(cli, base)
    wait_for_output(reader)
    taker.send_signal(number)
    assert taker.wait(30) == 128 + number
    os.close(reader)
    assert (remaining(kazoo, base), kazoo.get_children(f"{base}/claims")) == ([first, *ITEMS], [])


def test_a_signal_that_the_program_survives_ends_the_command_after_that_item(cli, kazoo, base):
    taker = cli.start(f"exec falconer queue take --follow {base} -- sh -c 'trap \"exit 0\" TERM; sleep 30 & touch ready; wait'")
    eventually((cli.folder / "ready").exists)
    taker.terminate()
    assert (taker.wait(20), remaining(kazoo, base)) == (128 + signal.SIGTERM, ITEMS[1:])


def test_an_item_that_another_consumer_gives_up_comes_next(cli, kazoo, base):
    names = sorted(kazoo.get_children(f"{base}/items"))
    claim = kazoo.create(f"{base}/claims/{names[0]}", ephemeral=True)
    taker, reader = take_into(cli, base)
    wait_for_output(reader)
    kazoo.delete(claim)
    for finished_elsewhere in names[2:-1]:
        kazoo.delete(f"{base}/items/{finished_elsewhere}")
    kazoo.create(f"{base}/items/item-", b"later", sequence=True)
    assert [os.read(reader, 100) for _ in range(4)] == [b"job1\n", b"job0\n", b"job19\n", b"later\n"]
    eventually(lambda: not kazoo.get_children(f"{base}/items"))
    taker.terminate()
    taker.wait(30)
    os.close(reader)


def test_the_cost_of_an_item_does_not_depend_on_the_backlog(cli, server, base):
    """A listing of the backlog takes 95 kB."""
    cli.prints(f"falconer queue put {base} $(seq 5000)")
    taker, reader = take_into(cli, base)

    def received_after(count):
        for _ in range(count):
            os.read(reader, 100)
        sockets = cli.run(f"ss -Htinp dport = :{server.port} | grep -A1 pid={taker.pid}, | grep -o 'bytes_received:[0-9]*'")[0]
        return int(sockets.partition(":")[2])

    first = received_after(1)
    assert received_after(20) - first < 20 * 1000
    os.close(reader)
    assert taker.wait(30) == 0
