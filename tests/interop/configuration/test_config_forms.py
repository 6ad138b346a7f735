"""Forms of configuration that users bring from elsewhere: TOML arrays, and the TLS port in ZooKeeper 3.10's server lines."""

import subprocess
import tomllib

import pytest
import servers
import wire

pytestmark = pytest.mark.falconer_only("ZooKeeper has no --check")
STORES = f"ssl.keyStore.location={wire.CERTIFICATES}/server.pem\nssl.trustStore.location={wire.CERTIFICATES}/ca.pem\n"


def check(path, text):
    path.write_text(text)
    return subprocess.run(
        [servers.BINARY, "serve", path, "--id=1", "--check"], cwd=path.parent, capture_output=True, text=True, check=False
    )


def test_an_array_is_taken_only_for_a_list(tmp_path):
    def admin(line):
        return tomllib.loads(check(tmp_path / "a.toml", f"[admin]\n{line}").stdout)["admin"]

    assert admin('four_letter_words = ["ruok", "mntr"]') == admin('four_letter_words = "ruok, mntr"') != admin("")
    for text in ('[data]\ndir = ["a"]', "[admin]\nfour_letter_words = [1]", '[sasl]\nsuper_users = ["a,b"]'):
        assert check(tmp_path / "a.toml", text).returncode == 2


@pytest.mark.parametrize("peers", ["", "server.2=127.0.0.1:2889:3889;;2282\n"])
@pytest.mark.parametrize(
    ("ports", "more", "expected"),
    [
        ("2181;2281", STORES, (True, 2281)),
        (";[::1]:2281", STORES, (False, 2281)),
        ("2181;2281", STORES + "secureClientPort=2281", (True, 2281)),
        ("2181;2281", STORES + "secureClientPort=2381", "TLS port 2281 contradicts secureClientPort 2381"),
        ("2181;2281", "", "needs tls.certificate"),
    ],
    ids=["both", "only", "repeated", "contradicted", "no_stores"],
)
def test_the_tls_port_of_a_server_line_is_used_or_refused(tmp_path, peers, ports, more, expected):
    done = check(tmp_path / "zoo.cfg", f"dataDir=data\nserver.1=127.0.0.1:2888:3888;{ports}\n{peers}{more}")
    if isinstance(expected, str):
        assert done.returncode == 2 and "zoo.cfg:2" in done.stderr and expected in done.stderr
        return
    assert done.returncode == 0, done.stderr
    client = tomllib.loads(done.stdout)["client"]
    assert (client["plaintext"], client["tls_port"]) == expected
