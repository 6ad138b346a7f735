"""Keeps a ZooKeeper leader from stepping down in the middle of a takeover's switch.

The leader checks its quorum once per tick. If that check falls between the stop of a follower and the barrier, the switch is rolled back.
The check also counts followers that are still in their handshake. They acknowledge nothing, so the leader cannot commit with them.
"""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import servers
from wire import buffer, i32, i64

FOLLOWERINFO = 11
LEADERINFO = 17
PROTOCOL_VERSION = 0x10000


def begin_handshake(link: socket.socket, follower_id: int) -> None:
    learner_info = i64(follower_id) + i32(PROTOCOL_VERSION)
    zxid = i64(0)
    no_auth_info = i32(-1)
    link.sendall(i32(FOLLOWERINFO) + zxid + buffer(learner_info) + no_auth_info)
    assert link.recv(4) == i32(LEADERINFO)


@contextmanager
def held_leader(ensemble: servers.Ensemble) -> Iterator[None]:
    """The leader passes its quorum check until the block ends, for at most `initLimit` ticks."""
    leader = ensemble.leader()
    leader_id = ensemble.servers.index(leader) + 1
    peer_port = int(leader.settings[f"server.{leader_id}"].split(":")[1])
    with ExitStack() as links:
        for server_id, server in enumerate(ensemble.servers, 1):
            if server is not leader:
                link = links.enter_context(socket.create_connection(("127.0.0.1", peer_port), timeout=30))
                begin_handshake(link, server_id)
        yield
