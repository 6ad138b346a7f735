"""The features that a row of benches/instructions enables. Each setup gets its own server, so that none affects the plain rows."""

import pathlib
import ssl
import struct
import subprocess
from typing import NamedTuple

import servers

ALL_PERMISSIONS = 31
LOGIN = b"user:password"
LOGIN_DIGEST = "user:tpUq/4Pn5A64fVZyQ0gOJ8ZWqkY="


def buffer(value: bytes) -> bytes:
    return struct.pack(">i", len(value)) + value


def encode_acl(scheme: str, ids: list[str]) -> bytes:
    entries = [struct.pack(">i", ALL_PERMISSIONS) + buffer(scheme.encode()) + buffer(name.encode()) for name in ids]
    return struct.pack(">i", len(ids)) + b"".join(entries)


class Setup(NamedTuple):
    name: str = ""
    # Of every node.
    acl: bytes = servers.OPEN_ACL
    has_login: bool = False
    has_quota: bool = False
    is_audited: bool = False
    has_tls: bool = False
    has_feed: bool = False
    has_http_feed: bool = False
    has_browser: bool = False
    idle_sessions: int = 0

    @property
    def has_admin_port(self) -> bool:
        return self.has_http_feed or self.has_browser or self.idle_sessions > 0

    @property
    def counts_all_threads(self) -> bool:
        """Whether part of the work happens outside the event loops."""
        return self.is_audited or self.has_feed or self.has_admin_port


PLAIN = Setup()
QUOTA = Setup("a quota", has_quota=True)
AUDIT = Setup("the audit log", is_audited=True)
# The clients match the last entry.
IP_ACL = Setup("20 ip entries", encode_acl("ip", [*(f"10.{number}.0.0/16" for number in range(19)), "127.0.0.0/8"]))
OTHER_DIGESTS = [f"app{number}:{'x' * 27}=" for number in range(4)]
DIGEST_ACL = Setup("5 digest entries", encode_acl("digest", [*OTHER_DIGESTS, LOGIN_DIGEST]), has_login=True)
SECURED = Setup("all security", encode_acl("x509", ["CN=app"]), has_quota=True, is_audited=True, has_tls=True)
FEED = Setup("a feed", has_feed=True)
HTTP_FEED = Setup("an HTTP feed", has_http_feed=True)
BROWSER = Setup("the admin port", has_browser=True)
CROWD = Setup("2000 sessions", idle_sessions=2000)


class Deployment:
    """The ports and files of one setup."""

    def __init__(self, setup: Setup, binary: pathlib.Path, directory: pathlib.Path) -> None:
        self.setup, self.certificates = setup, directory / "certs"
        self.admin_port, self.tls_port = servers.free_port(), servers.free_port()

        if setup.has_tls:
            for command in ["init"], ["add", "server", "--host", "127.0.0.1"], ["add", "app"]:
                subprocess.run([str(binary), "certs", *command, "--dir", str(self.certificates)], check=True, stdout=subprocess.DEVNULL)

    def settings(self) -> str:
        """Returns the lines for a zoo.cfg."""
        lines = [f"admin.serverPort={self.admin_port}" if self.setup.has_admin_port else "admin.enableServer=false"]
        if self.setup.has_quota:
            lines += ["enforceQuota=true"]
        if self.setup.is_audited:
            lines += ["audit.enable=true"]
        if self.setup.has_tls:
            lines += [
                f"secureClientPort={self.tls_port}",
                "secureClientPortAddress=127.0.0.1",
                "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory",
                f"ssl.keyStore.location={self.certificates / 'server.pem'}",
                f"ssl.trustStore.location={self.certificates / 'ca.pem'}",
            ]
        return "".join(line + "\n" for line in lines)

    def client_tls(self) -> ssl.SSLContext | None:
        if not self.setup.has_tls:
            return None
        context = ssl.create_default_context(cafile=self.certificates / "ca.pem")
        context.load_cert_chain(self.certificates / "app.pem")
        return context
