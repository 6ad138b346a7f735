"""TLS files and SASL. SASL uses the library and the options of kazoo."""

import os
import ssl
from collections.abc import Callable, Mapping

from ._events import Rejected

# ZooKeeper's DIGEST-MD5 uses this name for every server.
DIGEST_HOST = "zk-sasl-md5"


def tls_from_environment() -> ssl.SSLContext | None:
    """Returns a context for the PEM files in the variables FALCONER_TLS_*, or None if FALCONER_TLS_CA is not set."""
    if not (trust := os.environ.get("FALCONER_TLS_CA")):
        return None
    file = trust
    try:
        context = ssl.create_default_context(cafile=trust)
        if file := os.environ.get("FALCONER_TLS_CERT", ""):
            context.load_cert_chain(file, os.environ.get("FALCONER_TLS_KEY"), os.environ.get("FALCONER_TLS_PASSWORD"))
    except OSError as error:
        raise ValueError(f"cannot load {file}: {error}") from error
    return context


class Sasl:
    def __init__(self, options: Mapping[str, str]) -> None:
        self.options = {"service": "zookeeper", **options}
        self.has_password = options.get("mechanism") == "DIGEST-MD5" and {"username", "password"} <= options.keys()
        if not self.has_password and options.get("mechanism") != "GSSAPI":
            raise ValueError("invalid sasl_options: expected the mechanism GSSAPI, or DIGEST-MD5 with a username and a password")

    def authorization(self) -> bytes:
        """Returns the header for an admin port."""
        return f"sasl {self.options['username']}:{self.options['password']}".encode()

    def authenticate(self, host: str, exchange: Callable[[bytes], bytes | None]) -> None:
        """`exchange` sends a token to the server, and returns the server's."""
        try:
            from puresasl.client import SASLClient
        except ImportError as error:
            raise ImportError("SASL needs the package pure-sasl, and GSSAPI needs kerberos too") from error

        try:
            client = SASLClient(DIGEST_HOST if self.has_password else host, **self.options)
            token = client.process()
            while not client.complete:
                if (challenge := exchange(token or b"")) is None:
                    raise Rejected("SASL authentication failed: the credentials are wrong, or the server lacks the mechanism")
                token = client.process(challenge)
            if token:
                exchange(token)
        except (OSError, Rejected):
            raise
        except Exception as error:
            # The errors of pure-sasl and of the Kerberos modules have no common base class.
            raise Rejected(f"SASL authentication failed: {error}") from error
