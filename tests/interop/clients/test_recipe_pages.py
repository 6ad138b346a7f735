"""The kazoo and Curator programs on the pages in docs/recipes, and what those pages say about sharing a path.

The programs run as printed, except for the server's address. The Rust examples take part only in `.ci/long secured`, which builds them.
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
import threading
from pathlib import Path

import prerequisites
import pytest
import servers
import wire
from faulty_proxy import faulty
from outages import GatedProxy
from path_examples import blocks
from sessions import end, kazoo_client
from slow_links import Speed
from test_java import class_path
from wire import eventually

pytestmark = pytest.mark.time_limit(180)

ADDRESS = '"127.0.0.1:2181"'
JAVA = ["java", "-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
CLASSES = {"election": "Candidate", "queue": "Worker", "membership": "Member", "configuration": "Settings"}
QUEUES = {"kazoo": "/jobs", "Curator": "/tasks"}
LIBRARIES = ["kazoo", "Curator"]
# Shortens the programs' sessions, and deletes empty containers at once.
SETTINGS = {"tickTime": 500, "maxSessionTimeout": 6000, "maxClientCnxns": 0, "znode.container.checkIntervalMs": 100}


def with_rust(*values):
    return pytest.param(*values, marks=[pytest.mark.long_only(part="secured"), pytest.mark.needs("examples")])


def printed(recipe, language):
    (text,) = (block.text for block in blocks(f"docs/recipes/{recipe}.md") if block.language == language)
    assert text.count(ADDRESS) == 1
    return text


@pytest.fixture(scope="module")
def classes(tmp_path_factory):
    prerequisites.require("jdk")
    folder = tmp_path_factory.mktemp("recipes")
    for recipe, name in CLASSES.items():
        (folder / f"{name}.java").write_text(printed(recipe, "java").replace(ADDRESS, 'System.getenv("FALCONER_SERVER")'))
    subprocess.run(["javac", "-cp", class_path(), *folder.glob("*.java")], check=True)
    return folder


class Programs(contextlib.ExitStack):
    """A server, and programs that append to one file, so that their lines are in the order of time."""

    def __init__(self, server, classes, folder):
        super().__init__()
        self.server, self.classes = server, classes
        self.output, self.errors = folder / "output", folder / "errors"
        self.zk = kazoo_client(server)
        self.callback(end, self.zk)

    def spawn(self, *command, hosts=None):
        environment = {**os.environ, "FALCONER_SERVER": hosts or self.server.hosts, "XDG_CONFIG_HOME": "/nonexistent"}
        with self.output.open("a") as output, self.errors.open("a") as errors:
            child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=errors, env=environment)
        self.callback(kill, child)
        return child

    def start(self, kind, recipe, *arguments, hosts=None):
        if kind == "kazoo":
            source = printed(recipe, "python").replace(ADDRESS, repr(hosts or self.server.hosts))
            return self.spawn(sys.executable, "-c", f"import sys; sys.stdout.reconfigure(line_buffering=True)\n{source}", *arguments)
        if kind == "Curator":
            return self.spawn(*JAVA, "-cp", f"{self.classes}:{class_path()}", CLASSES[recipe], *arguments, hosts=hosts)
        return self.spawn(Path(os.environ["FALCONER_EXAMPLES"], recipe), *arguments)

    def falconer(self, *words):
        return self.spawn(servers.BINARY, *words)

    def link(self):
        """Returns an address of the server, and an event. The link is silent while the event is clear."""
        is_open = threading.Event()
        is_open.set()
        proxy = GatedProxy(self.server.port, is_open, is_open, Speed())
        self.callback(proxy.close)
        self.callback(is_open.set)
        return f"127.0.0.1:{proxy.port}", is_open

    def lines(self):
        return self.output.read_text().splitlines()

    def wait_until(self, condition):
        return eventually(condition, within_s=60, describe=lambda: f"{self.lines()[-20:]}\n{self.errors.read_text()[-3000:]}")

    def wait_for(self, pattern, since=0, count=1):
        self.wait_until(lambda: sum(bool(re.fullmatch(pattern, line)) for line in self.lines()[since:]) >= count)

    def children(self, path):
        return self.zk.get_children(path) if self.zk.exists(path) else []


def kill(child):
    child.kill()
    child.wait()


@pytest.fixture
def programs(make_server, classes, tmp_path):
    with Programs(make_server(SETTINGS).start(), classes, tmp_path) as started:
        yield started


# ---- election


def candidate(programs, kind, name, hosts=None):
    """Returns once the candidate has joined."""
    before = set(programs.children("/election"))
    if kind == "command":
        child = programs.falconer("elect", "/election", "--", "sh", "-c", f"while echo {name} leads; do sleep 0.5; done")
    elif kind == "Rust":
        child = programs.start(kind, "election", "/election", name)
    else:
        child = programs.start(kind, "election", name, hosts=hosts)
    programs.wait_until(lambda: set(programs.children("/election")) - before)
    return child


def leaders(programs):
    """The names of the leaders, once for each turn."""
    names = [line.split()[0] for line in programs.lines() if " leads" in line]
    return [name for at, name in enumerate(names) if names[at - 1 : at] != [name]]


@pytest.mark.slow
@pytest.mark.parametrize("kind", LIBRARIES)
def test_a_leader_that_is_cut_off_stops_before_its_successor_starts(programs, kind):
    links = {}
    for name in ("anna", "ben"):
        hosts, links[name] = programs.link()
        candidate(programs, kind, name, hosts)
    programs.wait_for("anna leads")

    # Anna's second turn shows that a candidate rejoins, and still stops after a reconnection.
    for leader, successor in (("anna", "ben"), ("ben", "anna"), ("anna", "ben")):
        programs.wait_until(lambda: len(programs.children("/election")) == 2)
        links[leader].clear()
        programs.wait_for(f"{successor} leads", since=len(programs.lines()), count=3)
        links[leader].set()
    assert leaders(programs) == ["anna", "ben", "anna", "ben"]


@pytest.mark.slow
@pytest.mark.parametrize("kind", LIBRARIES)
def test_a_sole_candidate_leads_again_after_its_session_expired(programs, kind):
    hosts, link = programs.link()
    candidate(programs, kind, "anna", hosts)
    programs.wait_for("anna leads")
    link.clear()
    programs.wait_until(lambda: not programs.children("/election"))

    # Once this container is gone, the server has had the chance to delete /election too.
    assert programs.falconer("create", "-c", "/container").wait() == 0
    programs.zk.delete(programs.zk.create("/container/child"))
    programs.wait_until(lambda: not programs.zk.exists("/container"))
    since = len(programs.lines())
    link.set()
    programs.wait_for("anna leads", since)


@pytest.mark.slow
@pytest.mark.sample(first="Curator", second="command")
@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("kazoo", "command"),
        ("command", "kazoo"),
        ("Curator", "command"),
        ("command", "Curator"),
        with_rust("Curator", "Rust"),
        with_rust("Rust", "Curator"),
    ],
)
def test_candidates_that_can_share_an_election(programs, first, second):
    anna = candidate(programs, first, "anna")
    programs.wait_for("anna leads.*")
    candidate(programs, second, "ben")
    if first != "Rust":
        programs.wait_for("anna leads", since=len(programs.lines()), count=3)
    assert leaders(programs) == ["anna"]

    kill(anna)
    programs.wait_for("ben leads.*")
    assert leaders(programs) == ["anna", "ben"]


@pytest.mark.slow
@pytest.mark.parametrize("first", ["Curator", with_rust("Rust")])
def test_kazoo_leads_beside_a_leader_of_another_library(programs, first):
    candidate(programs, first, "anna")
    programs.wait_for("anna leads.*")
    candidate(programs, "kazoo", "ben")
    programs.wait_for("ben leads")
    assert len(programs.children("/election")) == 2


# ---- queue


def items(programs, kind):
    return programs.children("/jobs/entries" if kind == "kazoo" else "/tasks")


def claims(programs, kind):
    return programs.children("/jobs/taken" if kind == "kazoo" else "/task-claims")


@contextlib.contextmanager
def link_that_fails_at_a_claim(programs, fault):
    """Yields an address at which `fault()` runs instead of the delivery of the first response that confirms a claim."""
    has_failed = threading.Event()

    def respond(opcode, frame):
        if opcode in (wire.CREATE, wire.CREATE2) and re.search(b"/(taken|task-claims)/", frame) and not has_failed.is_set():
            has_failed.set()
            fault()
        return [frame]

    with faulty(programs.server.port, respond) as hosts:
        yield hosts


@pytest.mark.parametrize("kind", LIBRARIES)
def test_a_worker_does_its_items_in_order_and_ignores_those_of_the_command(programs, kind):
    path = QUEUES[kind]
    assert programs.falconer("queue", "put", path, "foreign").wait() == 0
    programs.start(kind, "queue", "apple", "pear", "plum")
    programs.wait_for("doing plum")
    programs.wait_until(lambda: not [name for name in items(programs, kind) if "-" in name])
    assert programs.lines() == ["doing apple", "doing pear", "doing plum"]

    assert programs.falconer("queue", "take", path).wait() == 0
    assert programs.lines()[3:] == ["foreign"]


@pytest.mark.slow
@pytest.mark.parametrize("kind", LIBRARIES)
def test_the_item_of_a_crashed_worker_is_repeated_but_not_by_the_command(programs, kind):
    with link_that_fails_at_a_claim(programs, lambda: kill(worker)) as hosts:
        worker = programs.start(kind, "queue", "apple", hosts=hosts)
        programs.wait_until(lambda: worker.returncode is not None)
    programs.wait_until(lambda: not claims(programs, kind))

    programs.zk.create(f"{QUEUES[kind]}/items/item-", b"pear", sequence=True, makepath=True)
    assert programs.falconer("queue", "take", QUEUES[kind]).wait() == 0
    assert programs.lines() == ["pear"]
    programs.start(kind, "queue")
    programs.wait_for("doing apple")


@pytest.mark.slow
def test_a_kazoo_worker_gives_up_a_claim_whose_response_was_lost(programs):
    def disconnect():
        raise ConnectionResetError

    with link_that_fails_at_a_claim(programs, disconnect) as hosts:
        assert programs.start("kazoo", "queue", "apple", hosts=hosts).wait() == 1
    programs.start("kazoo", "queue")
    programs.wait_for("doing apple")


@pytest.mark.slow
def test_kazoo_and_curator_do_not_see_the_items_of_each_other(programs):
    programs.zk.LockingQueue("/tasks").put(b"foreign")
    worker = programs.start("Curator", "queue", "apple")
    programs.wait_for("doing apple")
    programs.wait_until(lambda: sorted(items(programs, "Curator")) == ["entries", "taken"])
    kill(worker)
    assert programs.lines() == ["doing apple"]

    programs.zk.create("/tasks/queue-", b"unseen", sequence=True)
    assert len(programs.zk.LockingQueue("/tasks")) == 1


@pytest.mark.parametrize("kind", [with_rust("Rust")])
def test_the_example_and_the_command_share_a_queue(programs, kind):
    assert programs.start(kind, "queue", "/queue", "put", "apple").wait() == 0
    assert programs.falconer("queue", "put", "/queue", "pear").wait() == 0
    since = len(programs.lines())
    assert programs.falconer("queue", "take", "/queue").wait() == 0
    assert programs.start(kind, "queue", "/queue", "take", "1").wait() == 0
    assert programs.lines()[since:] == ["apple", "doing pear", "done pear"]


# ---- membership


@pytest.mark.slow
@pytest.mark.sample(kind="kazoo")
@pytest.mark.parametrize("kind", LIBRARIES)
def test_a_member_rejoins_after_its_session_expired(programs, kind):
    hosts, link = programs.link()
    anna = programs.start(kind, "membership", "anna", hosts=hosts)
    programs.wait_until(lambda: programs.children("/group"))
    link.clear()
    programs.wait_until(lambda: not programs.children("/group"))
    link.set()
    programs.wait_until(lambda: programs.children("/group"))

    programs.start(kind, "membership", "ben")
    programs.wait_for("members: anna ben", count=2)
    kill(anna)
    programs.wait_for("members: ben", since=len(programs.lines()))


@pytest.mark.parametrize("other", ["command", with_rust("Rust")])
def test_curator_shares_a_group(programs, other):
    if other == "Rust":
        ben = programs.start(other, "membership", "/group", "ben")
    else:
        ben = programs.falconer("member", "/group/ben", "--", "sleep", "180")
    programs.wait_until(lambda: programs.children("/group"))
    programs.start("Curator", "membership", "anna")
    programs.wait_for("members: anna ben")
    programs.wait_until(lambda: sorted(programs.children("/group")) == ["anna", "ben"])

    since = len(programs.lines())
    ben.send_signal(signal.SIGINT if other == "Rust" else signal.SIGTERM)
    programs.wait_for("members: anna", since)


@pytest.mark.slow
def test_a_party_lists_only_its_own_kind(programs):
    programs.start("Curator", "membership", "anna")
    programs.wait_until(lambda: programs.children("/group"))
    programs.start("kazoo", "membership", "ben")
    programs.wait_for("members: ben")
    programs.wait_for(r"members: (anna )?\w{32}__party__( anna)?")


# ---- configuration


def test_editors_and_watchers_share_a_configuration(programs):
    programs.start("kazoo", "configuration", "color=green")
    programs.start("Curator", "configuration", "size=10")
    programs.wait_for("{color=green, size=10}")
    programs.wait_for("{.*'size': '10'.*}")

    assert programs.falconer("set", "/config", "color=red").wait() == 0
    programs.wait_for("{color=red}|{'color': 'red'}", count=2)
    since = len(programs.lines())
    programs.zk.delete("/config")
    programs.wait_for("{}", since, count=2)


@pytest.mark.parametrize("kind", [with_rust("Rust")])
def test_the_example_shares_a_configuration(programs, kind):
    programs.start(kind, "configuration", "/config", "watch")
    programs.start(kind, "configuration", "/config", "set", "a=1")
    programs.start("kazoo", "configuration", "b=2")
    programs.start("Curator", "configuration", "c=3")
    programs.wait_for("{a=1, b=2, c=3}")
    programs.wait_for(r"version 3: \w=\d \w=\d \w=\d")


@pytest.mark.slow
@pytest.mark.parametrize("kind", LIBRARIES)
def test_an_editor_keeps_an_edit_that_follows_its_read(programs, kind):
    def edit_once(opcode, frame):
        if opcode == wire.GET_DATA and b"a=1" in frame and programs.zk.exists("/config").version == 0:
            programs.zk.set("/config", b"a=1\nb=2\n")
        return [frame]

    programs.zk.create("/config", b"a=1\n")
    with faulty(programs.server.port, edit_once) as hosts:
        programs.start(kind, "configuration", "c=3", hosts=hosts)
        programs.wait_for("{.*c.*3.*}")
    assert programs.zk.get("/config")[0] == b"a=1\nb=2\nc=3\n"


@pytest.mark.slow
@pytest.mark.parametrize("kind", LIBRARIES)
def test_a_watcher_catches_up_after_its_session_expired(programs, kind):
    hosts, link = programs.link()
    programs.start(kind, "configuration", "color=green", hosts=hosts)
    programs.wait_for("{.*green.*}")
    link.clear()

    # This member's session is as long as the watcher's, and falls silent later.
    member = programs.start("kazoo", "membership", "clock")
    programs.wait_until(lambda: programs.children("/group"))
    kill(member)
    programs.wait_until(lambda: not programs.children("/group"))

    programs.zk.set("/config", b"color=red")
    link.set()
    programs.wait_for("{.*red.*}")
    programs.zk.set("/config", b"color=blue")
    programs.wait_for("{.*blue.*}")
