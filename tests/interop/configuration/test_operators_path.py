"""Follows the manual's eight steps on four clean machines, with the commands and files that the pages show, and compares the output.

The machines boot systemd, so apt, ssh, systemctl, the units and Prometheus are the real ones. Only `STAND_INS` differ from the pages.
A kazoo client holds a lock from the restart in step 7 to the end. `.ci/long manual` runs this.
"""

import os
import re
import shutil
import subprocess

import pytest
import servers
from machines import ENVIRONMENT, host, machines
from path_examples import blocks, commands, path_pages, shows
from wire import eventually

pytestmark = [
    pytest.mark.falconer_only("Falconer's own manual"),
    pytest.mark.long_only(part="manual"),
    pytest.mark.needs("package", "root"),
]

SERVERS = ["zk1", "zk2", "zk3"]
PLACES = {"every server": SERVERS, "all four machines": [*SERVERS, "ops"], "ops": ["ops"], "zk3": ["zk3"]}
BARE_METAL = "docs/operating/bare-metal.md"

STAND_INS = {
    # The programs and the package were built outside the machines, which have no compiler.
    "cargo build --release -p falconer -p falconer-loadgen": "true",
    "cargo build --bin falconer": "true",
    '"$(packaging/deb)"': "/root/built.deb",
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
        eventually(lambda: shown.splitlines()[-1] in (machine.root / "root/terminal").read_text().splitlines(), within_s=90)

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


def hold_lock(ops):
    """Starts the application of step 4, changed to take a lock and to keep it until it reads a line."""
    (application,) = (block.text for block in blocks("docs/operating/secure.md") if block.language == "python")
    (ops.root / "root/holder.py").write_text(application.partition("zk.create")[0] + LOCK_HOLDER)
    holder = subprocess.Popen(ops.command("python3 holder.py"), env=ENVIRONMENT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    assert holder.stdout.readline() == "locked\n"
    return holder


@pytest.mark.time_limit(1500)
def test_the_path_leads_from_clean_machines_to_production():
    try_it, hardware, deploy, secure, monitor, back_up, upgrade, outage = path_pages()
    with machines([*SERVERS, "ops"]) as booted:
        reader = Reader(booted)
        check_out(booted["ops"])
        for page in (try_it, hardware, deploy, BARE_METAL, secure, monitor, back_up):
            reader.follow(page)
        reader.run("ops", "curl -fs --cacert certs/ca.pem --cert-type P12 --cert ops.p12:$(cat super.password) https://zk1:8080/")

        # The next release is the same program in a package with a higher version.
        reader.run("ops", "dpkg-deb -R built.deb next; sed -i 's/^Version: .*/Version: 99/' next/DEBIAN/control")
        reader.run("ops", "dpkg-deb -Znone -b next built.deb")
        holder = hold_lock(booted["ops"])
        reader.follow(upgrade)
        for name in booted:
            reader.run(name, "dpkg -s falconer | grep -x 'Version: 99'")
        reader.run("ops", "systemctl is-active falconer-backup; [ $(systemctl is-enabled falconer) = masked ]")

        reader.follow(outage)
        assert (holder.communicate("\n", timeout=120)[0], holder.returncode) == ("host=db2\n", 0)
        assert reader.unused == set()
