"""A proxy on loopback that plants faults in the responses of a server."""

import contextlib
import socket
import threading

import wire

NOTIFICATION = wire.i32(-1)


@contextlib.contextmanager
def faulty(port, fault):
    """Yields an address in front of `port`. `fault(opcode, frame)` returns the frames to send instead. An event has the opcode None."""

    def requests(client, server, opcodes):
        server.send_frame(client.receive_frame())
        while True:
            frame = client.receive_frame()
            opcodes[frame[:4]] = wire.Reader(frame[4:]).i32()
            server.send_frame(frame)

    def responses(client, server, opcodes):
        client.send_frame(server.receive_frame())
        while True:
            frame = server.receive_frame()
            for changed in fault(None if frame[:4] == NOTIFICATION else opcodes[frame[:4]], frame):
                client.send_frame(changed)

    def forward(direction, client, server, opcodes):
        with contextlib.suppress(wire.Closed, OSError):
            direction(client, server, opcodes)
        for side in (client, server):
            with contextlib.suppress(OSError):
                side.sock.shutdown(socket.SHUT_RDWR)

    def accept():
        with contextlib.suppress(OSError):
            while True:
                sock, _ = listener.accept()
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                if sock.recv(1, socket.MSG_PEEK).isalpha():
                    sock.close()
                    continue
                client, server, opcodes = Accepted(sock), wire.Connection(port), {}
                for direction in (requests, responses):
                    threading.Thread(target=forward, args=(direction, client, server, opcodes), daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        try:
            yield f"127.0.0.1:{listener.getsockname()[1]}"
        finally:
            listener.shutdown(socket.SHUT_RDWR)


class Accepted(wire.Connection):
    def __init__(self, sock):
        self.sock, self.input = sock, b""
