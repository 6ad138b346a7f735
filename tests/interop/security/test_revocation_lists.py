"""A CRL file either takes effect or is an error, at startup and on reload. The CAs and lists are made with `openssl ca`."""

import os
import signal
import subprocess

import pytest
import servers
import wire
from certificate_checks import CONFIG, responds

pytestmark = pytest.mark.falconer_only("ZooKeeper has no ssl.crlFile")

UNUSABLE = {
    "empty": "no X509 CRL block",
    "root.crt": "no X509 CRL block",
    "root.der": "openssl crl -inform DER",
    "truncated": "corrupt",
    "garbled": "corrupt",
    "other.crl": 'issuer "CN=other" is not in the trust store',
    "namesake.crl": "signature does not match",
}


@pytest.fixture(scope="module")
def pki(tmp_path_factory):
    home = tmp_path_factory.mktemp("pki")

    def openssl(command):
        subprocess.run(["openssl", *command.split()], cwd=home, check=True, capture_output=True)

    def issue(name, issuer=None, is_ca=False, subject=None):
        signer = f"-CA {issuer}.crt -CAkey {issuer}.key" if issuer else ""
        key = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key"
        openssl(f"req -x509 {key} {signer} -subj /CN={subject or name} -addext basicConstraints=CA:{str(is_ca).upper()} -out {name}.crt")
        parts = [f"{name}.key", f"{name}.crt", *([f"{issuer}.crt"] if issuer else [])]
        (home / f"{name}.pem").write_text("".join((home / part).read_text() for part in parts))
        for suffix, text in [("cnf", CONFIG.format(name=name)), ("index", ""), ("number", "01\n")]:
            (home / f"{name}.{suffix}").write_text(text)

    def publish(ca, file, *revoked):
        for action in [*(f"-revoke {name}.crt" for name in revoked), f"-gencrl -out {file}"]:
            openssl(f"ca -config {ca}.cnf -cert {ca}.crt -keyfile {ca}.key {action}")

    issue("root", is_ca=True)
    issue("other", is_ca=True)
    issue("namesake", is_ca=True, subject="root")
    issue("sub", "root", is_ca=True)
    for name, issuer in [("server", "sub"), ("alice", "root"), ("bob", "root"), ("carol", "sub")]:
        issue(name, issuer)
    publish("root", "old.crl")
    publish("root", "root.crl", "bob")
    publish("root", "no-sub.crl", "sub")
    publish("sub", "sub.crl", "carol")
    publish("other", "other.crl")
    publish("namesake", "namesake.crl")
    openssl("crl -in root.crl -outform DER -out root.der")
    lines = (home / "root.crl").read_text().splitlines(keepends=True)
    for name, kept in [("empty", []), ("truncated", lines[:2]), ("garbled", [lines[0], *lines[2:]])]:
        (home / name).write_text("".join(kept))
    return home


def configure(make_server, pki, lists, trust=("root.crt",)):
    server = make_server({**servers.QUICK, "secureClientPort": servers.free_port(), "ssl.keyStore.location": pki / "server.pem"})
    for key, names in [("ssl.trustStore.location", trust), ("ssl.crlFile", lists)]:
        server.settings[key] = server.home / key
        server.settings[key].write_bytes(b"".join((pki / name).read_bytes() for name in names))
    return server


def admitted(server, pki):
    return [name for name in ["alice", "bob", "carol"] if responds(server.settings["secureClientPort"], pki / f"{name}.pem", b"srvr")]


@pytest.mark.parametrize("file", UNUSABLE)
def test_an_unusable_file_stops_the_start(make_server, pki, file):
    server = configure(make_server, pki, [file]).spawn()
    assert server.wait(5) != 0
    assert "ssl.crlFile contains an invalid revocation list" in server.log() and UNUSABLE[file] in server.log()


def test_an_unusable_file_is_rejected_on_reload(make_server, pki):
    server = configure(make_server, pki, ["root.crl"]).start()
    for count, file in enumerate(UNUSABLE, 1):
        (server.home / "next").write_bytes((pki / file).read_bytes())
        (server.home / "next").rename(server.settings["ssl.crlFile"])
        os.kill(server.pid, signal.SIGHUP)
        wire.eventually(lambda count=count: server.log().count("keeping the previous ones") >= count)
        assert admitted(server, pki) == ["alice", "carol"]


@pytest.mark.parametrize(
    ("lists", "trust", "expected"),
    [
        (["old.crl", "root.crl"], ["root.crt"], ["alice", "carol"]),
        (["other.crl", "root.crl"], ["root.crt"], ["alice", "carol"]),
        (["sub.crl"], ["root.crt"], ["alice", "bob"]),
        (["no-sub.crl"], ["root.crt", "sub.crt"], ["alice"]),
    ],
    ids=["newest wins", "one list applies", "intermediate from the key store", "revoked trust store entry"],
)
def test_lists_take_effect(make_server, pki, lists, trust, expected):
    assert admitted(configure(make_server, pki, lists, trust).start(), pki) == expected
