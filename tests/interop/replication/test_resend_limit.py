"""A request that was in flight when its leader crashed is resent once, so a request that crashes leaders leaves a majority running."""

import signal
import socket
import threading
from contextlib import contextmanager, suppress

import pytest
import servers
import wire
from kazoo.exceptions import ConnectionLoss
from sessions import end, kazoo_client

pytestmark = pytest.mark.falconer_only("intercepts Falconer's peer protocol")

# Two elections on a busy machine must not close the connection for another reason.
SETTINGS = {**servers.QUICK, "replication.leaderless_ms": 30000, "maxSessionTimeout": 60000}
POISON = b"this request crashes the leader"
# The offset of the sender's id in the first message of the peer handshake.
SERVER_ID_OFFSET = 10
# A stopped process is silent and keeps its links open, like one that writes a core dump.
every_crash = pytest.mark.parametrize("stop", [signal.SIGKILL, signal.SIGSTOP], ids=["exit", "hang"])


@contextmanager
def poisoned_ensemble(crashes_max, stop):
    """Yields five servers and a list of those that were killed. The others reach server 1 through a proxy. In place of delivering a
    request with `POISON` from server 1, the proxy sends the signal `stop` to its recipient, at most `crashes_max` times."""
    ensemble, killed = servers.Ensemble(5, SETTINGS), []
    first, *others = ensemble.servers
    peer_port = int(first.settings["server.1"].split(":")[1])

    def copy(source, target, recipient=None):
        with suppress(OSError):
            while data := source.recv(65536):
                if recipient and POISON in data and len(killed) < crashes_max:
                    killed.append(recipient)
                    recipient.child.send_signal(stop)
                elif recipient not in killed:
                    target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    def relay(dialler):
        with suppress(OSError), dialler, wire.connect(peer_port) as listener:
            listener.settimeout(None)
            hello = dialler.recv(SERVER_ID_OFFSET + 1, socket.MSG_PEEK | socket.MSG_WAITALL)
            threading.Thread(target=copy, args=(dialler, listener), daemon=True).start()
            copy(listener, dialler, ensemble.servers[hello[SERVER_ID_OFFSET] - 1])

    def accept(proxy):
        with suppress(OSError):
            while True:
                threading.Thread(target=relay, args=[proxy.accept()[0]], daemon=True).start()

    try:
        with socket.create_server(("127.0.0.1", servers.free_port())) as proxy:
            threading.Thread(target=accept, args=[proxy], daemon=True).start()
            for server in others:
                server.settings["server.1"] = first.settings["server.1"].replace(f":{peer_port}:", f":{proxy.getsockname()[1]}:")
            ensemble.start()
            while ensemble.leader() is first:
                first.terminate()
                ensemble.leader()
                ensemble.wait_until_serving(first.spawn())
            yield ensemble, killed
    finally:
        ensemble.remove()


@every_crash
def test_a_request_survives_one_leader_crash(stop):
    with poisoned_ensemble(1, stop) as (ensemble, killed):
        client = kazoo_client(ensemble.servers[0], timeout_s=60)
        assert client.create("/poison", POISON) == "/poison"
        assert (len(killed), client.states) == (1, ["CONNECTED"])
        end(client)


@every_crash
def test_a_request_fails_after_two_leader_crashes(stop):
    with poisoned_ensemble(5, stop) as (ensemble, killed):
        first = ensemble.servers[0]
        client = kazoo_client(first, timeout_s=60)
        session, result = client.client_id, client.create_async("/poison", POISON)
        assert result.wait(30)
        # Server 1 campaigns last. If it wins nevertheless, it executes the request itself.
        if result.successful():
            assert ensemble.leader() is first and 1 <= len(killed) <= 2 and client.get("/poison")[0] == POISON
        else:
            assert isinstance(result.exception, ConnectionLoss) and "failing it instead of resending it" in first.log()
            client.retry(client.ensure_path, "/afterwards")
            assert (len(killed), client.exists("/poison"), client.client_id) == (2, None, session)
        end(client)
