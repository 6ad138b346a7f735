"""What the manual offers an application, on the ensemble of steps 3 and 4 and without operator rights.

The Rust examples need `cargo build --examples --features example-tls`, so only `.ci/long secured` runs them.
"""

import json
import os
import re
import signal
import sys
import tomllib

import pytest
import servers
from command_line import ZXID_OF_COPY
from pages import examples
from path_examples import blocks
from secured_ensemble import APPLICATION, HOSTS, NAMES, SecuredEnsemble

sys.path.insert(0, str(servers.ROOT / "clients" / "python"))
from falconer_feed import Feed, Rejected  # noqa: E402

pytestmark = [pytest.mark.also_in(part="secured"), pytest.mark.falconer_only("Falconer's own manual"), pytest.mark.time_limit(300)]

SECURED = pytest.mark.long_only(part="secured")
OWN_ACL = "x509:CN=app:cdrwa"
URLS = ",".join(f"https://{name}:8080" for name in NAMES)
CURL = "curl -sN --cacert ca.pem --cert app.pem"
WORKLOADS = {file.stem: tomllib.loads(file.read_text()) for file in sorted((servers.ROOT / "loadgen/workloads").glob("*.toml"))}
# The others refuse `--at` on any server.
RECONNECTING = [name for name, spec in WORKLOADS.items() if "operation" in spec or name in ("idle", "feed")]
RUST_EXAMPLES = os.environ.get("FALCONER_EXAMPLES")


@pytest.fixture(scope="module")
def deployed():
    with SecuredEnsemble() as site:
        site.deploy()
        site.run("ops", "falconer certs add other; falconer create /other secret x509:CN=other:cdrwa")
        yield site


@pytest.fixture
def site(deployed):
    """The ensemble with an empty /app."""
    deployed.wait_until_ready()
    deployed.run("ops", f"falconer delete -r /app --yes; falconer create /app '' {OWN_ACL}")
    yield deployed
    deployed.stop_jobs()


class Application:
    """Runs the commands of a page, whose paths start at the root. Without a chroot, it puts /app before each path."""

    def __init__(self, site, has_chroot):
        self.site = site
        self.prefix = "" if has_chroot else "/app"
        self.hosts = f"{HOSTS}/app" if has_chroot else HOSTS
        self.directory = site.file("app")
        for file in (*self.directory.glob("ledger.db*"), *self.directory.glob("*.checkpoint")):
            file.unlink()

    def script(self, command):
        command = re.sub(r"(?<= )/(?=\w)", f"{self.prefix}/", command)
        command = re.sub(r"[\d.]+:2181", self.hosts, command)
        command = re.sub(r"cargo run --example (\w+) --", rf"{RUST_EXAMPLES}/\1", command)
        return f"FALCONER_SERVER={self.hosts}\n{command}"

    def run(self, command, code=0):
        return self.site.run("app", self.script(command), code)

    def start(self, command):
        return self.site.start("app", self.script(f"exec {command}"))

    def write_program(self, name, script):
        (self.directory / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.directory / name).chmod(0o755)

    def assert_protected(self):
        """Checks one of each set of nodes whose paths differ only in their numbers."""
        found = self.site.start("ops", "falconer find /app").finish().split()
        paths = {re.sub(r"\d+", "0", path): path for path in found}.values()
        assert len(paths) > 1
        with self.site.kazoo() as client:
            acls = [client.get_acls_async(path) for path in paths]
            assert [path for path, acl in zip(paths, acls, strict=True) if acl.get()[0] != [(31, ("x509", "CN=app"))]] == []


@pytest.fixture(params=["chroot", "full paths"])
def app(site, request):
    return Application(site, request.param == "chroot")


def printed(recipe, start):
    """Returns the commands of a recipe page that begin with `start`."""
    return re.findall(rf"^    (?:\$ )?({start}.*?)(?: +#.*)?$", (servers.ROOT / f"docs/recipes/{recipe}.md").read_text(), re.MULTILINE)


# ---- commands


def test_the_commands_of_the_reference(app):
    for command, shown in examples("docs/reference/cli.md"):
        if "setquota" in command:
            assert "/zookeeper/quota" in app.run(command, code=1)
            app.site.run("ops", command.replace(" /", " /app/"))
            continue
        output, shown = (ZXID_OF_COPY.sub("", text) for text in (app.run(command), shown))
        if "jsonl" in command:
            output = output.replace(f',"acl":"{OWN_ACL}"', "")
        assert output.replace("/app", "").split() == shown.replace("/app", "").split(), command
    app.site.run("ops", "falconer delquota /app/restored")


def test_the_other_commands_work_or_need_an_operator(app):
    app.run("falconer create -p /a/b/c 1")
    for command in ("stat /a", "sync /a", "count /a", "whoami", "members", "status --ready", "tls check zk1:2281", "deleteall /a/b"):
        app.run(f"falconer {command}")
    app.site.follow(APPLICATION, "Java")
    assert "/falconer-mirrors" in app.run(f"falconer mirror {HOSTS}/app/a /copy --once --source-client-config client.properties", code=1)
    app.assert_protected()
    for command in ("backup all.backup", "history /a", "diff /a --since 1h", "sessions", "log-level debug"):
        assert "Sign in" in app.run(f"falconer {command}", code=1)
    app.run("falconer members lead 2", code=1)


def test_parents_need_no_permission_above_the_subtree(site):
    site.run("ops", f"falconer create -p /teams/blue/app '' {OWN_ACL} --acl x509:CN=admin,O=Example:cdrwa")
    assert site.run("ops", "falconer getacl /teams") == "x509:CN=admin,O=Example:cdrwa\n"
    for command in ("create -p /x", "create -p /a/b/c", "member /m -- true", "lock / -- true", "queue put / item"):
        site.run("app", f"falconer {command} --server {HOSTS}/teams/blue/app")
    assert "/other/a" in site.run("app", f"falconer create -p /other/a/b --server {HOSTS}", code=1)
    site.run("app", "falconer queue put /q item --acl world", code=2)


def test_locks_members_and_queues_outlive_the_leader(app):
    app.run("rm -f finished; falconer queue put /q/mails first second")
    app.write_program("work", "echo working; until [ -e finished ]; do sleep 0.2; done")
    holds = ("lock /locks/a", "elect /leaders/a", "member /groups/web/a", "queue take /q/mails")
    holders = [app.start(f"falconer {hold} --timeout 25 -- ./work").wait_for("working") for hold in holds]
    app.assert_protected()

    app.site.kill_leader()
    app.run("falconer lock /locks/a --wait 0 -- true", code=75)
    app.run("touch finished")
    assert [holder.finish() for holder in holders] == ["working\n"] * len(holds)
    assert app.run("falconer queue take /q/mails") == "second\n"


# ---- recipes


@pytest.fixture(params=["Python", pytest.param("Rust", marks=[SECURED, pytest.mark.needs("examples")])])
def programs(request):
    """How the commands that run the examples of one language begin."""
    return "cargo" if request.param == "Rust" else "examples/"


def test_the_events_recipe(app, programs):
    app.write_program("on-change", 'echo "got $(cat)."')
    cache, handler, shell = map(app.start, printed("events", programs) + printed("events", "falconer watch"))
    *creates, last = printed("events", "falconer create")
    app.run("\n".join(creates))
    cache.wait_for('/app/b"')
    handler.wait_for("total 40")
    shell.wait_for("got 40.")

    app.site.kill_leader()
    app.run(f"{last}; falconer set /app/b three")
    handler.wait_for("total 42")
    assert shell.wait_for("got 2.").output.count("got 40.") == 1
    assert json.loads(cache.wait_for('three"}').output.splitlines()[-1]) == {f"{app.prefix}/app": "one", f"{app.prefix}/app/b": "three"}
    app.assert_protected()


@pytest.mark.slow
def test_the_publish_and_subscribe_recipe(app, programs):
    lines = printed("publish-subscribe", programs)
    handlers = [app.start(line) for line in lines if " handle " in line]
    (publish,) = (line for line in lines if " publish " in line)
    app.run(publish)
    for handler in handlers:
        handler.wait_for("handling 0 hello")

    app.site.kill_leader()
    assert app.run(publish.replace("publish hello", "ask mailer why")).endswith("answer WHY\n")
    app.assert_protected()


@SECURED
@pytest.mark.needs("examples")
@pytest.mark.parametrize("programs", ["Rust"], indirect=True)
def test_the_other_recipes(app, programs):
    app.write_program("deploy.sh", "rm -f finished; echo deploying; until [ -e finished ]; do sleep 0.2; done")
    lock = app.start(printed("lock", programs)[0]).wait_for("deploying")
    first, second = printed("election", programs)
    anna = app.start(first).wait_for("anna leads")
    ben = app.start(second)
    members = [app.start(line).wait_for("members: anna") for line in printed("membership", programs)]
    watch, change = printed("configuration", programs)
    watcher = app.start(watch).wait_for("absent")
    take, put, _ = printed("queue", programs)
    consumer = app.start(take)
    app.run(put.replace("apple pear plum", "fig"))
    consumer.wait_for("done fig")
    app.assert_protected()

    app.site.kill_leader()
    app.run(f"touch finished; {change}; {put}")
    lock.finish()
    watcher.wait_for("color=green size=10")
    consumer.wait_for("done plum")
    members[0].stop(signal.SIGINT)
    members[1].wait_for("members: ben")
    anna.stop(signal.SIGINT)
    ben.wait_for("ben leads")
    assert app.run(printed("election", "falconer")[0]).startswith("ben ")
    app.assert_protected()


@pytest.mark.slow
def test_the_page_for_applications_with_java_and_curl(site):
    site.follow(APPLICATION, "Commands and examples", "Java")
    zkcli = f"java -cp \"$(cat class-path)\" org.apache.zookeeper.ZooKeeperMain -client-configuration client.properties -server {HOSTS}/app"
    site.file("app", "class-path").write_text(f"{servers.CLASSPATH}/*")
    curl, java = (site.start("app", block.text).wait_for("progress") for block in blocks(APPLICATION)[-2:])
    site.run("app", f"{zkcli} create /before data auth::cdrwa")
    curl.wait_for("/app/before")

    site.kill_leader()
    site.run("app", "falconer create /after")
    assert java.wait_for("/app/after").output.count("/app/before") == 1
    Application(site, True).assert_protected()


# ---- the load generator


def small_load(app, workload):
    spec = WORKLOADS[workload]
    keys_max = 6 if workload == "large" else 600
    keys = f"--keys {keys_max}" if spec.get("keys", 0) > keys_max else ""
    # The server's defaults allow 60 connections from one address. Some workloads create 800 nodes for each outstanding request.
    outstanding = min(spec.get("outstanding", 2), 2)
    return f"falconer-loadgen {workload} --server {app.hosts} --root /load/test -c 6 -o {outstanding} {keys} --warmup 0"


@pytest.mark.slow
@pytest.mark.sample(workload="queue")
@pytest.mark.parametrize("workload", WORKLOADS)
def test_workload(app, workload):
    app.run(f"{small_load(app, workload)} --duration 0.2s --keep")
    app.assert_protected()
    app.run(f"falconer-loadgen clean --server {app.hosts} --root /load/test")
    assert app.run("falconer ls /load") == ""


def test_a_load_in_the_top_node_keeps_that_node(site):
    site.run("app", f"falconer-loadgen write --server {HOSTS} --root /app -c 2 --keys 10 --duration 0.1s --warmup 0")
    assert site.run("app", "falconer ls /; falconer getacl /") == f"{OWN_ACL}\n"


@SECURED
@pytest.mark.parametrize("workload", RECONNECTING)
def test_a_load_outlives_the_leader(app, workload):
    app.site.run("ops", "falconer members lead 1")
    leader = app.site.servers["zk1"]
    app.run(f"{small_load(app, workload)} --rate 100 --duration 2s --at 0.3s 'kill -9 {leader.pid}'")
    assert leader.wait() == -signal.SIGKILL
    assert app.run("falconer ls /load") == ""


# ---- the feed over HTTPS


def changes_until(feed, last):
    found = []
    while not found or found[-1][1] != last:
        found += [(change.kind, change.path, change.data) for change in next(feed).changes]
    return found


def test_https_delivers_what_the_client_port_delivers(site):
    with Feed(site.adapt(HOSTS), "/", tls=site.tls()) as client_port, Feed(site.adapt(URLS), "/", tls=site.tls()) as https:
        snapshot = next(https).changes
        assert snapshot == next(client_port).changes
        assert {"/app", "/other"} & {node.path for node in snapshot} == {"/app"}
        writes = [f"create /app/a 1 {OWN_ACL}", "set /other 2", "create /app/local 3 ip:127.0.0.0/8:r"]
        site.run("ops", "\n".join(f"falconer {write}" for write in writes))
        for feed in (client_port, https):
            assert changes_until(feed, "/app/local") == [("created", "/app/a", b"1"), ("created", "/app/local", b"3")]

        site.run("ops", "falconer setacl /app/a x509:CN=other:r; falconer set /app/a hidden; falconer create /app/end 4")
        for feed in (client_port, https):
            assert changes_until(feed, "/app/end") == [("revoked", "/app/a", None), ("created", "/app/end", b"4")]

    for name, path in (("app", "/other"), ("other", "/app"), ("ops", "/app")):
        with Feed(site.adapt(URLS), path, tls=site.tls(name)) as feed, pytest.raises(Rejected, match="403"):
            next(feed)


def test_a_certificate_gives_no_other_right_on_the_admin_port(site):
    table = (servers.ROOT / "docs/security.md").read_text()
    rows = re.findall(r"^\| (?:Paths|Read|Local|Operator|Backup|Restore) \| `.*", table, re.MULTILINE)
    routes = re.findall(r"`([A-Z]+) (\S+)`", "".join(rows))
    assert len(routes) > 20
    for method, route in routes:
        assert site.run("app", f"{CURL} -o response -w '%{{http_code}}' -X {method} 'https://zk1:8080{route}?path=/app'") == "401", route
