"""Follows the manual's eight steps on four clean machines, with the commands and files that the pages show, and compares the output.

The machines boot systemd, so apt, ssh, systemctl, the units and Prometheus are the real ones. Only `STAND_INS` differ from the pages.
A kazoo client holds a lock from the restart in step 7 to the end. Then a dead machine is replaced under load, and the new
ensemble is rebuilt and restored. `.ci/long manual` runs this.
"""

import os
import re
import shlex
import shutil
import subprocess

import procedures
import pytest
import servers
from drills import MOVE_ASIDE, RESTORE
from machines import ENVIRONMENT, PACKAGING_WARNING, host, machines
from path_examples import blocks, commands, path_pages, shows
from wire import eventually

pytestmark = [
    pytest.mark.falconer_only("Falconer's own manual"),
    pytest.mark.long_only(part="manual"),
    pytest.mark.needs("package", "root"),
]

SERVERS = ["zk1", "zk2", "zk3"]
PLACES = {"every server": SERVERS, "all four machines": [*SERVERS, "ops"], "ops": ["ops"]}
# The servers after the replacement.
MEMBERS = ["zk1", "zk2", "zk4"]
QUALIFY = "docs/operating/size.md"

STAND_INS = {
    # The programs and the package were built outside the machines, which have no compiler.
    ".ci/install release": "true",
    "cargo build --bin falconer": "true",
    "$(packaging/release x86_64 | grep 'deb$')": "/root/built.deb",
    # The loads are short and light, and their goals hold on any machine.
    "--seconds 60": "--seconds 1",
    "--duration 60s": "--duration 1s",
    "--find-max 'p99<10ms'": "--find-max 'p99<10s' --duration 0.2s --warmup 0 --keys 100",
    "--rate 20k --duration 30m": "--rate 100 --duration 1s --keys 100",
    # A container has no power supply. The servers are killed instead; `power_loss` in tests/ensemble drops unsynced data.
    "while falconer create -s": "(sleep 5; for s in zk1 zk2 zk3; do ssh $s systemctl kill -s KILL falconer & done; wait) >&2 &\n"
    "while falconer create -s",
}

# The failures that step 8 explains, by its headings.
FAULTS = {
    "One server is down": [("zk3", "echo 'client.prot = 2181' >> /etc/falconer/falconer.toml; ! systemctl restart falconer")],
    "A disk is lost": [("zk3", "sed -i /client.prot/d /etc/falconer/falconer.toml; rm -r /var/lib/falconer/*; chown 0 /var/lib/falconer")],
    "There is no leader": [("zk2", "systemctl stop falconer"), ("zk3", "systemctl stop falconer")],
}

# Commands that change nothing, and that a person would repeat until the output appears.
IS_QUERY = re.compile(r"falconer (status|members|verify|get)|promtool|journalctl|curl|xargs falconer stat|.* --dry-run$")
# Output that goes with an exit code other than 0. `doctor` may dislike the disk of the machine that runs the test.
IS_FAILURE = re.compile(r"^(falconer: cannot|! |No leader|2 of 3|\w+ +durable)", re.MULTILINE)

LOCK_HOLDER = """
lock = zk.Lock("/app/lock")
lock.acquire()
session = zk.client_id[0]
print("locked", flush=True)
input()
assert zk.retry(zk.exists, f"/app/lock/{lock.node}").ephemeralOwner == session == zk.client_id[0]
print(zk.get("/app/db")[0].decode())
"""

WRITER = """
import select, sys
states, version, path = [], 0, zk.create("/app/writer-", sequence=True)
zk.add_listener(states.append)
print("writing", flush=True)
while not select.select([sys.stdin], [], [], 0.02)[0]:
    version = zk.set(path, b"load", version).version
print(states)
"""


class Reader:
    """Does what the examples of the pages say."""

    def __init__(self, booted):
        self.machines = booted
        self.unused = {*STAND_INS, *FAULTS}
        self.exports = {}
        self.first_terminal = None
        self.last_output = ""
        # Values that a page takes from earlier output, and their counterparts in this run.
        self.values = {}

    def follow(self, page):
        found = blocks(page)
        assert found, page
        for block in found:
            if block.heading in self.unused:
                self.unused.remove(block.heading)
                for name, script in FAULTS[block.heading]:
                    self.run(name, script)
            self.do(block)
        self.press_ctrl_c()

    def do(self, block):
        if block.language == "text":
            assert all(line in self.last_output for line in block.text.splitlines()), self.last_output
            return
        place, verb, file = re.fullmatch(r"(?:On|In|Run with python3 [oi]n) ([^,]+)(?:, (write|add to) (\S+))?", block.place).groups()
        for name in PLACES.get(place, [place]):
            if file:
                text = block.text.replace("server.id = 1 ", f"server.id = {name[-1]} ")
                self.run(name, f"cat {'>' if verb == 'write' else '>>'} {file} <<'END'\n{text}END")
            elif block.language == "python":
                self.run(name, f"python3 <<'END'\n{block.text}END")
            elif block.language == "sh":
                self.run(name, block.text)
            else:
                for command, shown in commands(block.text):
                    self.type(name, command, shown)

    def adapt(self, place, script):
        """Returns the machine, the script and the directory for a place. Step 1 has two terminals in the repository."""
        self.unused -= {text for text in STAND_INS if text in script}
        for printed, actual in {**STAND_INS, **self.values}.items():
            script = script.replace(printed, actual)
        if place in self.machines:
            return self.machines[place], script, "/root"
        return self.machines["ops"], self.exports.get(place, "") + script, "/root/falconer"

    def attempt(self, place, script):
        machine, script, directory = self.adapt(place, script)
        code, self.last_output = machine.run(script, directory)
        print(f"[{place}] {script.strip()}\n{self.last_output}", flush=True)
        return code

    def run(self, place, script):
        code = self.attempt(place, script)
        assert code == 0 or (code == 1 and script.startswith("falconer doctor")), script + self.last_output

    def type(self, place, command, shown):
        def is_as_shown():
            code = self.attempt(place, command)
            return (code == 0 or IS_FAILURE.search(shown)) and shows(shown, self.last_output)

        if command.startswith("export "):
            self.exports[place] = f"{self.exports.get(place, '')}{command}\n"
        elif "serving clients on" in shown:
            self.start_in_first_terminal(place, command, shown)
        elif IS_QUERY.match(command):
            eventually(is_as_shown, within_s=90, every_s=2)
        else:
            assert is_as_shown(), f"$ {command}\n{self.last_output}\nThe page shows:\n{shown}"
        self.note_values(command, shown)

    def note_values(self, command, shown):
        if leader := re.search(r"Server (\d) has been the leader", self.last_output):
            # The brackets keep pgrep from finding the shell that runs it.
            self.values["three/3/"] = f"three/[{leader[1]}]/"
        if command.startswith("falconer history"):
            zxids = (re.findall(r"\d  (0x\w+)  0x", text) for text in (shown, self.last_output))
            self.values.update(zip(*zxids, strict=True))

    def start_in_first_terminal(self, place, command, shown):
        self.press_ctrl_c()
        machine, script, directory = self.adapt(place, f"echo $$ > /root/foreground; exec {command} > /root/terminal 2>&1")
        self.run("ops", ": > /root/terminal")
        self.first_terminal = subprocess.Popen(machine.command(script, directory), env=ENVIRONMENT)
        (ready,) = (line for line in shown.splitlines() if "serving clients on" in line)
        eventually(lambda: ready in (machine.root / "root/terminal").read_text().splitlines(), within_s=90)

    def press_ctrl_c(self):
        if self.first_terminal:
            self.run("ops", "kill -INT $(cat /root/foreground)")
            self.first_terminal.wait(timeout=60)
            self.first_terminal = None


def check_out(ops):
    """Puts on `ops` the parts of the repository that the steps use, and the results of the builds."""
    repository = ops.root / "root/falconer"
    shutil.copytree(servers.ROOT / "docs/monitoring", repository / "docs/monitoring")
    host("install", "-D", servers.BINARY, repository / "target/debug/falconer")
    shutil.copy(os.environ["FALCONER_PACKAGE"], ops.root / "root/built.deb")


def start_application(ops, script, first_line, hosts=None):
    """Starts the application of step 4, with `script` in place of its requests. It ends when it reads a line."""
    (application,) = (block.text for block in blocks("docs/operating/secure.md") if block.language == "python")
    program = application.partition("zk.create")[0] + script
    if hosts:
        program = program.replace("zk1:2281,zk2:2281,zk3:2281", hosts)
    command = ops.command(f"python3 -c {shlex.quote(program)}")
    child = subprocess.Popen(command, env=ENVIRONMENT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    assert child.stdout.readline() == f"{first_line}\n"
    return child


def finish(application):
    return application.communicate("\n", timeout=120)[0], application.returncode


def wait_for_three_voters(reader):
    """Returns the epoch."""
    reader.type("ops", "falconer status", "Healthy: 3 servers are serving clients.\n...")
    return re.search(r"epoch (\d+)", reader.last_output)[1]


def replace_dead_machine(reader):
    reader.run("zk3", "systemctl start falconer")
    wait_for_three_voters(reader)
    reader.run("ops", "falconer members lead 1")
    epoch = wait_for_three_voters(reader)

    writers = [start_application(reader.machines["ops"], WRITER, "writing", f"{name}:2281") for name in ("zk1", "zk2")]
    reader.run("zk3", "ip link set eth0 down; systemctl stop falconer")
    reader.follow("docs/operating/change-membership.md")
    assert wait_for_three_voters(reader) == epoch
    assert [finish(writer) for writer in writers] == [("[]\n", 0)] * 2


def as_server_user(script):
    return f"cd /; runuser -u falconer -- sh -ec {shlex.quote(script)}"


def rebuild_from_survivor(reader):
    reader.run("ops", f"falconer sync / --server zk1:2281; for server in {' '.join(MEMBERS)}; do ssh $server systemctl stop falconer; done")
    reader.run("zk1", as_server_user(procedures.RECOVER))
    move, add = procedures.blocks(reader.last_output)
    reader.run("zk1", as_server_user(move) + "; systemctl start falconer")
    for name in MEMBERS[1:]:
        reader.run(name, as_server_user(procedures.DISCARD) + "; systemctl start falconer")
    reader.run("ops", add)
    wait_for_three_voters(reader)


def restore_to_stopped_servers(reader):
    reader.run("ops", "falconer backup saved; scp saved zk1:/tmp/; ssh zk1 chown falconer /tmp/saved")
    for name in MEMBERS:
        reader.run(name, "systemctl stop falconer; " + as_server_user(MOVE_ASIDE))
    reader.run("zk1", as_server_user(RESTORE.replace("/backup/zk", "/tmp/saved").replace("zoo.cfg", "falconer.toml")))
    for name in MEMBERS:
        reader.run(name, "systemctl start falconer")
    wait_for_three_voters(reader)


@pytest.mark.time_limit(1500)
def test_the_path_leads_from_clean_machines_to_production():
    try_it, hardware, deploy, secure, monitor, back_up, upgrade, outage = path_pages()
    with machines([*SERVERS, "ops", "zk4"]) as booted:
        reader = Reader(booted)
        check_out(booted["ops"])
        for page in (try_it, hardware, deploy, QUALIFY, secure, monitor, back_up):
            reader.follow(page)
        reader.run("ops", "curl -fs --cacert certs/ca.pem --cert-type P12 --cert ops.p12:$(cat super.password) https://zk1:8080/")

        # The next release is the same program in a package with a higher version.
        reader.run("ops", "dpkg-deb -R built.deb next; sed -i 's/^Version: .*/Version: 99/' next/DEBIAN/control")
        reader.run("ops", "dpkg-deb -Znone -b next built.deb")
        holder = start_application(booted["ops"], LOCK_HOLDER, "locked")
        reader.follow(upgrade)
        for name in PLACES["all four machines"]:
            reader.run(name, "dpkg -s falconer | grep -x 'Version: 99'")
        reader.run("ops", "systemctl is-active falconer-backup; [ $(systemctl is-active falconer) = inactive ]")

        reader.follow(outage)
        assert finish(holder) == ("host=db2\n", 0)
        assert reader.unused == set()

        replace_dead_machine(reader)
        rebuild_from_survivor(reader)
        restore_to_stopped_servers(reader)
        reader.type("ops", "falconer get /app/db", "host=db2")
        for name in [*SERVERS, "zk4"]:
            journal = booted[name].run("journalctl -o cat -t falconer")[1]
            assert servers.SERVING in journal
            complaints = [line for line in journal.splitlines() if PACKAGING_WARNING.search(line)]
            assert not complaints, complaints
