"""Follows the feed from server to server."""

import contextlib
import itertools
import logging
import os
import pathlib
import random
import socket
import ssl
import threading
import time
from collections.abc import Generator, Iterable, Mapping
from typing import Self

from . import _admin_port, _client_port
from ._checkpoint import Checkpoint
from ._credentials import Sasl
from ._events import Event, FeedError, Kind, PositionLost, Rejected, Unreachable
from ._identities import IdentityRecord
from ._request import Request, Server, check_start, parse_servers

log = logging.getLogger("falconer_feed")
RETRY_DELAY_MIN_S, RETRY_DELAY_MAX_S = 0.05, 1.0
# Python verifies strictly, so it refuses certificates that other clients accept. The keys are OpenSSL's X509_V_ERR_* codes.
STRICTNESS_REMEDIES = {
    85: "issue the server's certificate again with authorityKeyIdentifier=keyid",
    86: "sign the CA's certificate again with subjectKeyIdentifier=hash",
    89: "sign the CA's certificate again with basicConstraints=critical,CA:TRUE",
    92: "sign the CA's certificate again with keyUsage=keyCertSign",
}
# The alerts by which a server rejects a handshake, as OpenSSL names them.
TLS_REJECTIONS = {
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "requires a client certificate",
    "SSLV3_ALERT_BAD_CERTIFICATE": "rejects the client certificate",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "rejects the client certificate",
    "SSLV3_ALERT_CERTIFICATE_REVOKED": "rejects the client certificate",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "rejects the client certificate",
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": "rejects the client certificate",
    "TLSV1_ALERT_DECRYPT_ERROR": "rejects the client certificate",
    "TLSV1_ALERT_UNKNOWN_CA": "rejects the client certificate",
    "SSLV3_ALERT_HANDSHAKE_FAILURE": "accepts none of the offered ciphers",
    "TLSV1_ALERT_PROTOCOL_VERSION": "accepts none of the offered TLS versions",
}


class Feed:
    """An iterator over every event after `start`, once and in order. It connects when the first event is requested.

    servers: client ports as `HOST:PORT` or admin ports as URLs, in a list or separated by commas. The last client port may end in a chroot.
    start: "snapshot", "now", the position of an earlier event, or a zxid.
    checkpoint: a file whose position overrides `start`. An event is saved in it when the next one is requested.
    kinds, data, previous: the kinds of change to deliver (default: all), and whether with their data and previous values.
    auth: a user and password for digest authentication.
    sasl_options: as for kazoo, with the mechanism DIGEST-MD5 or GSSAPI.
    timeout: seconds after which a silent server counts as failed.
    """

    def __init__(
        self,
        servers: str | Iterable[str],
        paths: str | Iterable[str],
        *,
        start: str | int = "snapshot",
        checkpoint: str | os.PathLike[str] | None = None,
        recursive: bool = True,
        kinds: Iterable[Kind] = (),
        data: bool = True,
        previous: bool = False,
        auth: tuple[str, str] | None = None,
        sasl_options: Mapping[str, str] | None = None,
        tls: ssl.SSLContext | None = None,
        timeout: float = 10,
    ) -> None:
        self._servers, chroot = parse_servers(servers)
        schemes = {server.scheme for server in self._servers}
        sasl = Sasl(sasl_options) if sasl_options else None
        if sasl and any(schemes) and ("http" in schemes or auth or not sasl.has_password):
            raise ValueError("on an admin port, sasl_options needs https:// and DIGEST-MD5, and excludes auth")
        if tls and "http" in schemes:
            raise ValueError("tls needs https:// instead of http://")
        random.shuffle(self._servers)
        paths = [paths] if isinstance(paths, str) else list(paths)
        self._request = Request(paths, recursive, list(kinds), data, previous, auth, timeout, chroot, sasl)
        self._start, self._tls = check_start(start), tls
        self._checkpoint = None if checkpoint is None else Checkpoint(pathlib.Path(checkpoint).absolute(), self._request)
        if self._checkpoint and self._checkpoint.position:
            self._start = self._checkpoint.position
        self._position: str | None = None
        self._server: Server | None = None
        self._socket: socket.socket | None = None
        self._events: Generator[Event] | None = None
        self._closed = threading.Event()
        # Reentrant, because a signal handler may close the feed.
        self._lock = threading.RLock()
        self._is_reading = False

    @property
    def position(self) -> str | None:
        """The position of the last event."""
        return self._position

    @property
    def server(self) -> str | None:
        """The server that delivers the feed, or None while there is none."""
        return str(server) if (server := self._server) else None

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        with self._lock:
            self._is_reading = True
            try:
                if self._closed.is_set():
                    raise StopIteration
                self.commit()
                self._events = self._events or self._follow()
                event = self._request.without_chroot(next(self._events))
                self._start = self._position = event.position
                return event
            except BaseException:
                self._disconnect()
                raise
            finally:
                self._is_reading = False
                self._release_if_closed()

    def commit(self) -> None:
        """Saves the last event in the checkpoint now. Call it before you leave the loop after an event that you have handled."""
        with self._lock:
            if self._checkpoint and self._position:
                if self._checkpoint.lock.closed:
                    raise FeedError("cannot commit: the feed is closed")
                self._checkpoint.save(self._position)

    def restart(self) -> None:
        """Makes the next event a snapshot, for example after `PositionLost`."""
        with self._lock:
            self._disconnect()
            self._start = "snapshot"

    def close(self) -> None:
        """Ends the iteration, also from another thread or a signal handler. It does not commit."""
        self._closed.set()
        if sock := self._socket:
            with contextlib.suppress(OSError):
                # `SSLSocket.shutdown` would discard the TLS state that a reading thread uses.
                socket.socket.shutdown(sock, socket.SHUT_RD)
        with self._lock:
            self._release_if_closed()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _disconnect(self) -> None:
        events, self._events = self._events, None
        if events:
            events.close()

    def _release_if_closed(self) -> None:
        if self._closed.is_set() and not self._is_reading:
            self._disconnect()
            if self._checkpoint:
                self._checkpoint.close()

    def _follow(self) -> Generator[Event]:
        """Another server may retain more history or have other settings, so a refusal is final only once all have had their chance."""
        failures: dict[Server, Exception] = {}
        deadline, delay = 0.0, 0.0
        for server in itertools.cycle(self._servers):
            try:
                with contextlib.closing(self._read(server)) as events:
                    for event in events:
                        self._server = server
                        failures.clear()
                        yield event
            except (OSError, FeedError) as error:
                if self._closed.is_set():
                    return
                if not failures:
                    log.warning("disconnected from %s: %s", server, error)
                    deadline, delay = time.monotonic() + self._request.timeout, RETRY_DELAY_MIN_S
                if isinstance(error, FeedError) or not isinstance(failures.get(server), FeedError):
                    failures[server] = error
            finally:
                self._server = None
            if len(failures) == len(self._servers):
                self._raise_if_final(failures, time.monotonic() >= deadline)
                delay = min(2 * delay, RETRY_DELAY_MAX_S)
            if self._closed.wait(random.uniform(delay / 2, delay)):
                return

    def _raise_if_final(self, failures: dict[Server, Exception], is_overdue: bool) -> None:
        refusals = [error for error in failures.values() if isinstance(error, FeedError)]
        if refusals and (is_overdue or len(refusals) == len(failures)):
            raise max(refusals, key=lambda error: isinstance(error, PositionLost))
        if is_overdue and self._position is None:
            raise Unreachable("; ".join(f"cannot connect to {server}: {error}" for server, error in failures.items()))

    def _identities_on_admin_port(self, record: IdentityRecord) -> set[str]:
        """That port does not name a client's identities, and a TLS context does not show its certificate."""
        identities = record.certificates() if self._tls else set()
        if sasl := self._request.sasl:
            identities.add(f"sasl:{sasl.options['username']}")
        return identities

    def _read(self, server: Server) -> Generator[Event]:
        self._socket = socket.create_connection((server.host, server.port), self._request.timeout)
        try:
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self._tls or server.scheme == "https":
                self._socket = (self._tls or ssl.create_default_context()).wrap_socket(self._socket, server_hostname=server.host)
            if self._closed.is_set():
                return
            identities = self._checkpoint.identities if self._checkpoint else None
            if server.scheme:
                if identities:
                    identities.check_and_record(self._identities_on_admin_port(identities))
                yield from _admin_port.read_events(self._socket, server, self._request, self._start)
            else:
                yield from _client_port.read_events(self._socket, server, self._request, self._start, identities)
        except ssl.SSLCertVerificationError as error:
            remedy = f"; {STRICTNESS_REMEDIES[error.verify_code]}" if error.verify_code in STRICTNESS_REMEDIES else ""
            raise Rejected(f"cannot verify the certificate of {server}: {error.verify_message}{remedy}") from error
        except ssl.SSLError as error:
            if error.reason not in TLS_REJECTIONS:
                raise
            raise Rejected(f"{server} {TLS_REJECTIONS[error.reason]} ({error.reason})") from error
        finally:
            self._socket.close()
