"""A proxy on loopback that passes on one request at a time, so that a test can act between any two, and count round trips."""

import contextlib
import select
import socket
import threading

import wire
from faulty_proxy import NOTIFICATION, Accepted


class Disconnect(Exception):
    """Raised by `after` to close the connection before the client gets the response."""


class LockstepProxy:
    """Calls `after(opcode, request)` when the server has answered a request. Watch events pass only together with a response."""

    def __init__(self, port, after=lambda opcode, request: None):
        self.port, self.after = port, after
        self.round_trips = 0
        self.largest_batch = 0
        self.failures = []
        self.lock = threading.Lock()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.hosts = f"127.0.0.1:{self.listener.getsockname()[1]}"

    def __enter__(self):
        threading.Thread(target=self.accept, daemon=True).start()
        return self

    def __exit__(self, *_):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()
        with self.lock:
            self.after = lambda opcode, request: None
        if self.failures:
            raise self.failures[0]

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                sock, _ = self.listener.accept()
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=self.serve, args=(sock,), daemon=True).start()

    def serve(self, sock):
        client, server = Accepted(sock), wire.Connection(self.port)
        with sock, server.sock, contextlib.suppress(wire.Closed, OSError, Disconnect):
            # A four-letter command.
            if sock.recv(1, socket.MSG_PEEK).isalpha():
                return
            server.send_frame(client.receive_frame())
            client.send_frame(server.receive_frame())
            while True:
                batch = [client.receive_frame()]
                while client.input or select.select([sock], [], [], 0)[0]:
                    batch.append(client.receive_frame())
                with self.lock:
                    self.round_trips += any(request[4:8] != wire.i32(wire.PING) for request in batch)
                    self.largest_batch = max(self.largest_batch, len(batch))
                    responses = [frame for request in batch for frame in self.call(server, request)]
                client.send_raw(b"".join(map(wire.buffer, responses)))

    def call(self, server, request):
        server.send_frame(request)
        frames = [server.receive_frame()]
        while frames[-1][:4] == NOTIFICATION:
            frames.append(server.receive_frame())
        try:
            self.after(wire.Reader(request[4:]).i32(), request[8:])
        except Disconnect:
            raise
        except Exception as failure:
            self.failures.append(failure)
        return frames
