"""The operating pages on the ensemble of steps 3 and 4. test_operators_path.py has the parts that need systemd or Prometheus."""

import contextlib
import json
import re

import pytest
import servers
from pages import examples
from path_examples import blocks
from secured_ensemble import DEPLOY, NAMES, SECURE, WAIT_S, SecuredEnsemble
from wire import eventually

pytestmark = [pytest.mark.falconer_only("Falconer's own manual"), pytest.mark.time_limit(300)]

ROTATE = "docs/operating/rotate-secrets.md"
CA = "openssl ca -config ca.conf -cert certs/ca.pem -keyfile certs/ca.key"
CA_CONFIG = "[ca]\ndefault_ca=it\n[it]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\ndefault_crl_days=9\n"


@pytest.fixture
def site():
    with SecuredEnsemble() as site:
        yield site.deploy()


def section(page, heading):
    return [block for block in blocks(page) if block.heading == heading]


def follow_feed(site, name):
    return site.start("ops", f"curl -sN --cacert certs/ca.pem --cert certs/{name}.pem https://zk1:8080/api/feed?path=/")


@contextlib.contextmanager
def without_downtime(site):
    """Yields a function that writes a node and waits until the backup has it. The session and the backup must last."""
    site.start_backup()
    with site.kazoo() as client:
        session = client.client_id

        def write():
            zxid = client.retry(client.set, "/app/db", b"next").mzxid

            def is_backed_up():
                ends = re.findall(r"restorable from .* to (0x\w+)", site.run("ops", "falconer verify /var/lib/falconer-backup"))
                assert len(ends) == 1 and site.backup.child.poll() is None, site.backup.output
                return int(ends[0], 16) >= zxid

            eventually(is_backed_up, WAIT_S, every_s=0.5)
            assert client.client_id == session

        yield write
        write()


def test_the_super_password_rotates_with_an_overlap(site):
    def count_accepting(file):
        whoami = f"falconer whoami --auth digest:super:$(cat {file}) --server"
        return sum("super:" in site.run("ops", f"{whoami} {name}:2281") for name in NAMES)

    add, switch, remove = section(ROTATE, "The super user's password")
    site.run("ops", "cp super.password old.password")
    with without_downtime(site) as write:
        site.do(add)
        site.restart_in_turn()
        assert (count_accepting("old.password"), count_accepting("new.password")) == (3, 3)
        write()

        site.do(switch)
        site.do(remove)
        site.restart_in_turn()
    assert "super:" in site.run("ops", "falconer whoami")
    assert (count_accepting("super.password"), count_accepting("old.password")) == (3, 0)


@pytest.mark.slow
def test_the_certificates_and_the_peer_secret_rotate(site):
    site.run("ops", "cp certs/app.pem certs/old.pem")
    old_secret = site.file("zk1", "/etc/falconer/peer.secret").read_text()
    old_feed = follow_feed(site, "old").wait_for("progress")
    with without_downtime(site) as write:
        for block in section(ROTATE, "Certificates and the CA"):
            assert old_feed.child.poll() is None
            site.do(block)
            site.equip_application()
            write()
        site.follow(ROTATE, "The peer secret")
        old_feed.child.wait(WAIT_S)
        site.kill_leader()
    site.run("ops", "falconer ls / --tls-cert certs/old.pem", code=75)
    site.run("ops", "falconer certs add ops --renew; falconer ls /")
    assert site.file("zk1", "/etc/falconer/peer.secret").read_text() != old_secret


def test_a_revocation_ends_the_feed_of_that_certificate(site):
    site.file("ops", "ca.conf").write_text(CA_CONFIG)
    site.run("ops", f"touch index; echo 01 > number; {CA} -gencrl -out ca.crl")
    site.edit_configurations(lambda text: f'{text}tls.revocations = "{site.file("ops", "ca.crl")}"\n')
    site.run("zk1", "systemctl restart falconer")
    site.wait_until_ready()
    revoked, trusted = (follow_feed(site, name).wait_for("progress") for name in ("app", "ops"))

    site.run("ops", f"{CA} -revoke certs/app.pem; {CA} -gencrl -out ca.crl; ssh zk1 systemctl reload falconer")
    assert revoked.child.wait(WAIT_S) != 0
    again = follow_feed(site, "app")
    assert again.child.wait(WAIT_S) != 0 and again.output == ""
    site.run("ops", "falconer create /later")
    trusted.wait_for("/later")


def test_one_command_changes_the_log_level_even_without_a_leader(site):
    assert site.run("ops", "falconer log-level info").splitlines() == [f"https://{name}:8080: the log level is info" for name in NAMES]
    assert "loud" in site.run("ops", "falconer log-level loud", code=1)
    assert json.loads(site.run("ops", "falconer log-level warn --server zk2:2281 --json"))["url"] == "https://zk2:8080"

    site.run("ops", "ssh zk1 systemctl stop falconer; ssh zk2 systemctl stop falconer")
    eventually(lambda: site.attempt("ops", "falconer status --ready --server zk3:2281")[0] != 0, WAIT_S, every_s=0.5)
    assert "DEBUG" not in site.servers["zk3"].log()
    assert "https://zk3:8080: the log level is debug" in site.run("ops", "falconer log-level debug", code=75)
    site.wait_until_ready()
    eventually(lambda: "DEBUG" in site.servers["zk3"].log())


@pytest.mark.slow
def test_tls_is_turned_on_in_a_running_ensemble():
    settings, _, save_client_settings, check = section(SECURE, "Turn on TLS")
    restart, find_plain = section("docs/operating/tls.md", "Turn on TLS in a running ensemble")
    with SecuredEnsemble() as site:
        site.follow(DEPLOY)
        with site.kazoo(is_plain=True) as plain:
            session = plain.client_id[0]
            site.follow(SECURE, "Create the certificates", "Create the super user")
            site.do(settings._replace(text=settings.text.replace("plaintext = false", "plaintext = true")))
            site.do(restart)
            site.do(save_client_settings)
            plain.retry(plain.exists, "/")
            assert int(json.loads(site.run("ops", find_plain.text))["id"], 16) == session

        site.equip_application()
        follow_feed(site, "app").wait_for("progress")
        with site.kazoo() as moved:
            moved.create("/held", ephemeral=True)
            assert site.run("ops", find_plain.text, code=1) == ""
            site.edit_configurations(lambda text: text.replace("plaintext = true", "plaintext = false"))
            site.restart_in_turn()
            assert moved.retry(moved.exists, "/held").ephemeralOwner == moved.client_id[0]
        site.do(check)


@pytest.mark.slow
def test_the_commands_of_the_operating_pages(site):
    site.follow("docs/operating/monitor.md", "Open the console")
    site.run("ops", "falconer delete /app/db")
    for command, _ in examples("docs/operating/back-up-and-restore.md"):
        site.run("ops", command)
        site.wait_until_ready()
    assert site.run("app", "falconer get /db") == "host=db2"

    set_quota, *others = re.findall(r"^    (falconer .*)", (servers.ROOT / "docs/operating/limit-clients.md").read_text(), re.MULTILINE)
    (protect,) = re.findall(r"`(falconer setacl .*)`", (servers.ROOT / SECURE).read_text())
    site.run("ops", f"{set_quota}; {protect}")
    site.run("app", "falconer delquota /", code=1)
    site.run("app", "falconer create /counted")
    assert re.search(r"3 +100", site.run("ops", "\n".join(others)))

    member = site.start("app", "falconer member /member -- sh -c 'echo joined; sleep 200'").wait_for("joined")
    (session,) = re.findall(r"^(0x\w+) .*/app/member", site.run("ops", "falconer sessions"), re.MULTILINE)
    site.run("ops", f"falconer sessions end {session} --yes")
    member.finish(75)

    site.run("ops", "until falconer status --can-stop 3; do sleep 1; done")
    site.run("zk3", "systemctl stop falconer; rm -r /var/lib/falconer; systemctl start falconer")
    site.run("ops", "until falconer status --ready --server zk3:2281; do sleep 1; done; falconer members lead 3")
    assert site.leader() == "zk3"
