"""Plants passwords wherever the programs accept one, and searches what they show for them."""

import signal
import subprocess
from pathlib import Path

import pytest
import servers
import wire
from admin_client import request, token, wait_for_audit, wait_until_ready, with_admin_port
from command_line import connected, run
from guard_tables import QUERY, ROUTES
from kazoo.security import CREATOR_ALL_ACL, READ_ACL_UNSAFE, make_digest_acl_credential
from test_tls import tls_settings

pytestmark = pytest.mark.falconer_only("about Falconer's output")
PLANTED = "planted"
WORDS = [b"conf", b"cons", b"dump", b"envi", b"mntr", b"stat", b"stts", b"wchc", b"wchp", b"wses", b"wtop"]


def command_line(pid):
    return Path(f"/proc/{pid}/cmdline").read_text()


def test_a_server_shows_no_password(make_server, tmp_path):
    jaas = tmp_path / "jaas.conf"
    jaas.write_text(f'Server {{ org.apache.zookeeper.server.auth.DigestLoginModule required user_bob="{PLANTED}-jaas"; }};')
    jaas.chmod(0o600)
    super_digest = make_digest_acl_credential("super", f"{PLANTED}-super")
    settings = {
        "ssl.keyStore.password": f"{PLANTED}-key",
        "java.security.auth.login.config": jaas,
        "audit.enable": "true",
        "audit.file": tmp_path / "audit.log",
        "log.level": "trace",
    }
    flags = [f"-Dzookeeper.DigestAuthenticationProvider.superDigest={super_digest}", "-D", f"ssl.trustStore.password={PLANTED}-trust"]
    prefix = ["env", f"JVMFLAGS=-Dzookeeper.SASLAuthenticationProvider.superPassword={PLANTED}-sasl"]
    server = wait_until_ready(make_server(with_admin_port(tls_settings(**settings)), flags=flags, prefix=prefix).start())

    shown = {"ps": command_line(server.pid), "--check": run("serve", server.home / "zoo.cfg", "--check", *flags)}
    shown["right"] = run("whoami", "--server", server.hosts, "--auth", f"digest:super:{PLANTED}-super", "--sasl", f"bob:{PLANTED}-jaas")
    assert "super:" in shown["right"]
    for header in (f"digest {PLANTED}", f"digest super:{PLANTED}", f"sasl bob:{PLANTED}", f"Bearer {PLANTED}", PLANTED):
        for path in ("/api/identity", "/api/feed?path=/"):
            shown[header, path] = request(server, "GET", path, {"Authorization": header}).body.decode()

    with connected(server.hosts) as client:
        # Monitoring shows only the first identity.
        client.add_auth("digest", f"{PLANTED}-without-a-user")
        client.add_auth("digest", f"ann:{PLANTED}")
        client.create("/mine", acl=[*CREATOR_ALL_ACL, *READ_ACL_UNSAFE], ephemeral=True)
        shown["getacl"] = run("getacl", "/mine", "--server", server.hosts)
        shown["node"] = request(server, "GET", "/api/node?path=/mine").body.decode()
        shown["history"] = run("history", "/mine", "--server", server.hosts, "--auth", f"digest:super:{PLANTED}-super")
        client.get("/mine", watch=lambda _: None)
        wait_for_audit(tmp_path / "audit.log", operation="create", znode="/mine")
        for method, path, right in ROUTES:
            if method == "GET" and right != "Backup":
                shown[path] = request(server, method, path + QUERY, token(server)).body.decode()
        shown |= {word: servers.four_letters(server.port, word) for word in WORDS}
    shown |= {"log": server.log(), "audit": (tmp_path / "audit.log").read_text()}

    assert "ann" in shown["audit"] and "(hidden)" in shown["/api/sessions"]
    secrets = (PLANTED, super_digest.split(":")[1])
    assert [place for place, text in shown.items() if any(secret in text for secret in secrets)] == []


def test_an_error_does_not_quote_a_password(tmp_path):
    file = tmp_path / "client.toml"
    for line in (f'sasl = "bob:{PLANTED}"', f'auth = "digest:ann:{PLANTED}"', f"tls.password = {PLANTED}"):
        file.write_text(line)
        assert PLANTED not in run("ls", "/", "--client-config", file, code=2)
    for program in ([servers.BINARY, "ls", "/"], [servers.LOADGEN]):
        done = subprocess.run([*program, "--sasl", PLANTED], capture_output=True, text=True, timeout=30, check=False)
        assert done.returncode == 2 and "USER:PASSWORD" in done.stderr and PLANTED not in done.stderr


def test_ps_shows_no_password_of_a_command(server, base, tmp_path):
    ready = tmp_path / "ready"
    options = ["--server", server.hosts, "--auth", f"digest:ann:{PLANTED}", f"--auth=digest:bob:{PLANTED}", "--tls-password", PLANTED]
    script = 'echo "$PPID $2" > "$0.new"; mv "$0.new" "$0"; exec cat'
    job = ["sh", "-c", script, ready, "--auth", f"digest:job:{PLANTED}"]
    with subprocess.Popen([servers.BINARY, "lock", base, *options, "--", *job], stdin=subprocess.PIPE) as lock:
        wire.eventually(ready.exists)
        parent, argument = ready.read_text().split()
        shown = command_line(lock.pid) + command_line(parent)
        lock.send_signal(signal.SIGTERM)
    assert argument == f"digest:job:{PLANTED}"
    assert base in shown and PLANTED not in shown
