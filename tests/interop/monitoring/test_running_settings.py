"""A server says what it runs with, where its peers differ, and whether it could return from a stop."""

import pytest
from admin_client import request, token, wait_until_ready, with_admin_port
from copies import falconer
from on_call import SECRET, Site, restart, write_secret
from wire import eventually

pytestmark = pytest.mark.falconer_only("about Falconer's admin port")


def test_an_operator_sees_the_settings_as_check_prints_them(make_server):
    server = wait_until_ready(make_server(with_admin_port(), flags=["--profile", "latency"]).start())
    assert request(server, "GET", "/settings").status == 401
    shown = request(server, "GET", "/settings", token(server)).body
    assert b"# Profile: latency\n" in shown
    assert shown == falconer(*server.falconer_command()[1:], "--check").stdout


@pytest.mark.time_limit(120)
def test_settings_that_differ_are_reported_and_hinder_nothing():
    with Site() as site:
        odd = site.servers[0]
        odd.settings |= {"skipACL": "yes", "DigestAuthenticationProvider.superDigest": "super:c2VjcmV0aGFzaA=="}
        for server in site.servers:
            server.spawn()
        eventually(lambda: "different settings" in str(site.status()["findings"]), 60, 1)
        assert len(site.status()["findings"]) == 1
        assert site.falconer("status", "--can-stop", "2").returncode == 0

        leader = site.ensemble.leader()
        public = [request(leader, "GET", path).body.decode() for path in ("/statusz", "/metrics", "/api/ensemble")]
        assert "skip_acl" not in "".join(public) + site.falconer("status").stdout
        assert "\nfalconer_peers_with_other_settings 0" not in public[1]
        shown = request(site.servers[1], "GET", "/settings", token(site.servers[1])).body.decode()
        assert "features.skip_acl is false here, and true on server 1" in shown
        assert "super_digest is not set here, and set on server 1" in shown
        assert "features.skip_acl" in leader.log() and "c2VjcmV0aGFzaA" not in shown + site.logs()

        del odd.settings["skipACL"], odd.settings["DigestAuthenticationProvider.superDigest"]
        restart(odd)
        site.await_health()


@pytest.mark.time_limit(120)
def test_can_stop_needs_the_credentials_for_a_restart():
    with Site() as site:
        site.use_tls()
        jaas = site.home / "jaas.conf"
        jaas.touch(0o600)
        logins = 'Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_bob="pw"; };'
        jaas.write_text(logins)
        site.configure({"java.security.auth.login.config": jaas})
        site.start()

        def answer():
            done = site.falconer("status", "--can-stop", "1")
            return done.returncode, done.stdout + done.stderr

        eventually(lambda: answer()[0] == 0)
        site.servers[0].settings["peerSecretFile"].unlink()
        code, why = answer()
        assert code == 1 and "peer secret" in why and str(site.home) not in why
        write_secret(site.servers[0], SECRET)
        assert answer()[0] == 0

        jaas.write_text("Server {")
        assert "JAAS" in answer()[1]
        jaas.write_text(logins)

        site.issue(leaf=0)
        eventually(lambda: "expired" in answer()[1])
        site.servers[1].kill()
        code, why = answer()
        assert code == 1 and "expired" not in why

        site.issue()
        site.servers[1].spawn()
        eventually(lambda: answer()[0] == 0, 60, 0.5)
