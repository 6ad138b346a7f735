"""The operating pages on the ensemble of steps 3 and 4. test_operators_path.py has the parts that need systemd or Prometheus."""

import contextlib
import json
import re

import prerequisites
import procedures
import pytest
import servers
import takeover
from drills import MOVE_ASIDE, RESTORE
from kazoo.exceptions import NoAuthError
from old_leader import held_leader
from pages import examples
from path_examples import blocks
from secured_ensemble import DEPLOY, NAMES, SECURE, WAIT_S, SecuredEnsemble
from sessions import end, kazoo_client
from wire import eventually

pytestmark = [pytest.mark.also_in(part="secured"), pytest.mark.falconer_only("Falconer's own manual"), pytest.mark.time_limit(300)]

SECURED = pytest.mark.long_only(part="secured")
CONFIG = "/etc/falconer/falconer.toml"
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


@pytest.mark.slow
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
        for block in section(ROTATE, "Replace the CA"):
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
    site.attempt("ops", "falconer status --ready --server zk3:2281")
    eventually(lambda: re.search("DEBUG .*four-letter command received", site.servers["zk3"].log()))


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
    site.run("ops", set_quota)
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


def printed(page, start):
    """Returns the first command of an operating page that begins with `start`."""
    text = (servers.ROOT / f"docs/operating/{page}.md").read_text()
    return re.search(rf"(?:    |\$ |`)({re.escape(start)}[^`\n]*)", text)[1]


def stop_all(site):
    for name in NAMES:
        site.run(name, "systemctl stop falconer")


def add_settings(site, lines):
    site.edit_configurations(lambda text: f"{text}{lines}\n")
    site.restart_in_turn()


def disable_reconfiguration(site):
    site.edit_configurations(lambda text: text.replace("features.reconfig = true\n", ""))
    site.restart_in_turn()


def wait_for_voters(client, ids):
    def voters():
        config = client.retry(client.get, "/zookeeper/config")[0].decode()
        return [int(voter) for voter in re.findall(r"server\.(\d)=\S*:participant", config)]

    eventually(lambda: voters() == ids, WAIT_S, 0.2, voters)


@SECURED
def test_the_audit_log_names_the_application_and_the_operator(site):
    log = site.file("ops", "audit.log")
    add_settings(site, f'audit.enabled = true\naudit.file = "{log}"')
    site.run("ops", "falconer create /other secret x509:CN=other:cdrwa; falconer backup all.backup; falconer log-level info")
    with site.kazoo() as client:
        client.set("/app/db", b"secret")
        with pytest.raises(NoAuthError):
            client.get("/other")

    def wait_for_line(pattern):
        eventually(lambda: log.exists() and re.search(pattern, log.read_text()), WAIT_S, 0.2, log.read_text)

    for pattern in ("CN=ops.*=create", "super.*=backup", "super.*=setLogFilter", "CN=app.*=setData.*success", "CN=app.*/other.*failure"):
        wait_for_line(pattern)
    assert "secret" not in log.read_text()
    assert site.file("ops", "super.password").read_text().strip() not in log.read_text()

    log.rename(log.with_suffix(".1"))
    site.run("app", "until [ -e ../ops/audit.log ]; do falconer set /db rotated; sleep 0.2; done; falconer delete /db")
    wait_for_line("CN=app.*=delete")


# ---- membership


def start_fourth_server(site, listed_on):
    entry = site.adapt('{ id = 4, host = "zk4", peer_port = 2888 },')
    site.add_machine("zk4")
    site.edit_configurations(lambda text: text.replace("\n]", f"\n{entry}\n]"), listed_on)
    site.run("zk4", "systemctl start falconer")


@SECURED
def test_edited_lists_grow_and_shrink_the_ensemble(site):
    disable_reconfiguration(site)
    with site.kazoo() as client:
        start_fourth_server(site, [*NAMES, "zk4"])
        site.restart_in_turn()
        wait_for_voters(client, [1, 2, 3, 4])

        site.edit_configurations(lambda text: re.sub(r"\{ id = [234].*", "", text), ["zk1"])
        site.run("zk1", "systemctl restart falconer")
        confirm = printed("change-membership", "falconer members remove 2 3") + " 4"
        eventually(lambda: confirm in " ".join(site.attempt("ops", "falconer status")[1].split()), WAIT_S, every_s=0.5)
        site.run("app", confirm, code=1)
        site.run("ops", confirm)
        wait_for_voters(client, [1])

        site.run("ops", "for server in zk2 zk3 zk4; do ssh $server systemctl stop falconer; done")
        client.retry(client.set, "/app/db", b"alone")


@SECURED
def test_the_members_command_changes_the_ensemble(site):
    def members(change):
        return printed("change-membership", f"falconer members {change}").replace(";2181", "").replace(" 5", " 4")

    start_fourth_server(site, ["zk4"])
    changes = {"add '4": [1, 2, 3, 4], "demote": [1, 2, 3], "promote": [1, 2, 3, 4]}
    with site.kazoo() as client:
        for change, voters in changes.items():
            assert "needs the super user" in site.run("app", members(change), code=1)
            site.run("ops", members(change))
            wait_for_voters(client, voters)

        site.run("ops", "falconer members remove 4")
        site.run("ops", members("replace 2"))
        wait_for_voters(client, [1, 3, 4])
        assert b";" not in client.get("/zookeeper/config")[0], "Curator would move to this client port"

        site.run("zk2", "systemctl stop falconer")
        site.run("zk4", "systemctl restart falconer")
        site.run("ops", "until falconer status --can-stop 3; do sleep 1; done; ssh zk3 systemctl stop falconer")
        client.retry(client.set, "/app/db", b"replaced")


@SECURED
def test_without_reconfiguration_the_refusal_leads_to_a_replacement(site):
    disable_reconfiguration(site)
    site.servers["zk3"].kill()
    site.leader()
    advice = site.run("ops", printed("change-membership", "falconer members replace 3"), code=1)
    assert "first start the new one with the dead server's id" in " ".join(advice.split())

    site.add_machine("zk4")
    site.edit_configurations(lambda text: text.replace(site.adapt('"zk3"'), site.adapt('"zk4"')), ["zk1", "zk2", "zk4"])
    site.edit_configurations(lambda text: text.replace("server.id = 4", "server.id = 3"), ["zk4"])
    site.run("zk4", "systemctl start falconer")
    site.run("ops", "until falconer status --ready --server zk4:2281; do sleep 1; done")
    for number in (1, 2):
        site.run("ops", f"until falconer status --can-stop {number}; do sleep 1; done; ssh zk{number} systemctl restart falconer")
        site.run("ops", f"until falconer status --ready --server zk{number}:2281; do sleep 1; done")
    eventually(lambda: "zk4:2888" in site.attempt("ops", "falconer get /zookeeper/config")[1], WAIT_S, every_s=0.5)


# ---- disasters


def assert_is_recovered(site, client, before):
    site.wait_until_ready()
    wait_for_voters(client, [1, 2, 3])
    assert "3 servers are serving" in site.attempt("ops", procedures.CHECK.replace(":2181", ":2281"))[1]
    assert client.retry(client.set, "/app/db", b"after", before.version).mzxid > before.mzxid
    with pytest.raises(NoAuthError):
        client.create("/outside")
    site.start_backup()


@SECURED
@pytest.mark.parametrize("reconfig", [False, True])
def test_the_ensemble_is_rebuilt_from_a_survivor(site, reconfig):
    if not reconfig:
        disable_reconfiguration(site)
    with site.kazoo() as client:
        before = client.set("/app/db", b"before")
        site.run("ops", "falconer sync / --server zk1:2281")
        stop_all(site)
        site.run("zk1", procedures.INSPECT)
        advice = site.run("zk1", procedures.RECOVER)
        site.run("zk1", procedures.blocks(advice)[0] + "systemctl start falconer")

        site.run("zk2", "systemctl start falconer")
        assert site.servers["zk2"].wait(WAIT_S) == 3
        for name in ("zk2", "zk3"):
            site.run(name, procedures.DISCARD + "systemctl start falconer")
        if reconfig:
            site.run("ops", re.search(r"falconer members add [^`\n]*", advice)[0])
        assert_is_recovered(site, client, before)


@SECURED
def test_a_backup_is_restored_to_stopped_servers(site):
    with site.kazoo() as client:
        before = client.set("/app/db", b"before")
        site.run("ops", "falconer sync /; falconer backup saved; scp saved zk1:saved")
        stop_all(site)
        for name in NAMES:
            site.run(name, MOVE_ASIDE)
        site.run("zk1", RESTORE.replace("/backup/zk", "saved").replace("zoo.cfg", "falconer.toml"))
        assert_is_recovered(site, client, before)


# ---- migrations


@pytest.fixture
def old():
    """A ZooKeeper ensemble without TLS that has the node /shop/item."""
    prerequisites.require("zookeeper")
    settings = {"tickTime": 2000, "initLimit": 10, "syncLimit": 5}
    ensemble = servers.Ensemble(3, settings, apache=True, java_options=takeover.QUICK_JVM).list_client_ports()
    try:
        client = kazoo_client(ensemble.start())
        client.create("/shop/item", b"old", makepath=True)
        end(client)
        yield ensemble
    finally:
        ensemble.remove()


def empty_all(site):
    for name in NAMES:
        site.run(name, "systemctl stop falconer; rm -r /var/lib/falconer/*")


def change_migrated_item(site):
    site.wait_until_ready()
    with site.kazoo() as client:
        client.sync("/")
        assert client.get("/shop/item")[0] == b"old"
        client.set("/shop/item", b"new")


def assert_is_rolled_back(old):
    client = kazoo_client(old)
    client.sync("/")
    assert client.get("/shop/item")[0] == b"new"
    end(client)


@SECURED
def test_a_mirror_moves_an_application_in_and_back(site, old):
    def mirror(start):
        command = printed("migrate-from-zookeeper", start).replace("zk1:2181", old.hosts)
        site.run("ops", re.sub(r"new1:\d+", "zk1:2281", command) + " --once")

    mirror("falconer mirror zk1")
    change_migrated_item(site)
    mirror("falconer mirror new1")
    assert_is_rolled_back(old)


@SECURED
def test_an_exact_copy_is_restored_and_verified(site, old):
    def step(start):
        command = printed("clickhouse", start).removesuffix("&&").replace("keeper_config.xml", "falconer.toml")
        return command.replace("keeper1:9181", old.hosts).replace("falconer1:9181", "zk1:2281")

    empty_all(site)
    site.run("ops", step("falconer mirror keeper1") + "; scp tree.backup zk1:tree.backup")
    site.run("zk1", step("runuser -u falconer"))
    site.wait_until_ready()
    assert "equal" in site.run("ops", step("falconer mirror keeper1:9181/ falconer1"))
    change_migrated_item(site)


@SECURED
def test_files_are_imported_and_exported(site, old):
    empty_all(site)
    procedures.kill_all(old)
    sources = " ".join(str(server.data_dir) for server in old.servers)
    command = printed("migrate-from-zookeeper", "falconer import zoo.cfg --from").replace("zoo.cfg", CONFIG)
    for name in NAMES:
        site.run(name, command.replace("zk1 zk2 zk3", sources))
    change_migrated_item(site)

    stop_all(site)
    export = re.sub(r"DIR(\d)", r"../zk\1/falconer", printed("migrate-from-zookeeper", "falconer export"))
    for server in old.servers:
        (server.data_dir / "version-2").rename(server.home / "before-export")
        site.run("ops", export.replace("/var/lib/zookeeper", str(server.data_dir)))
    assert_is_rolled_back(old.start())


@SECURED
def test_the_servers_take_over(site, old):
    def step(verb):
        return printed("migrate-by-takeover", f"falconer takeover {verb} new.cfg").replace("new.cfg", CONFIG)

    empty_all(site)
    site.edit_configurations(lambda text: text.replace("plaintext = false", "plaintext = true"))
    shadow = step("shadow").replace("old.cfg", str(old.servers[0].home / "zoo.cfg"))
    for name in NAMES:
        site.servers[name].child = site.start(name, f"exec {shadow}").child
    eventually(lambda: site.attempt("zk1", step("status"))[0] == 0, WAIT_S, every_s=0.5)
    site.run("zk1", step("check"))

    for number, server in enumerate(old.servers, 1):
        site.file("zk1", f"{number}.pid").write_text(str(server.pid))
    switch = re.sub("'.*'", "'kill -9 $(cat $ID.pid)'", step("switch"))
    with held_leader(old):
        site.run("zk1", switch)
    change_migrated_item(site)
    assert "too late to roll back" in site.run("zk1", step("abort"), code=1)
