"""The ensemble of the manual's steps 3 and 4, built by running the commands on those pages. It needs no privileges.

Each machine is a directory, and each server has a loopback address. `ssh`, `scp` and `systemctl` are shell functions.
test_operators_path.py runs the same pages with the real ones.
"""

import contextlib
import itertools
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys

import servers
from kazoo.client import KazooClient
from path_examples import blocks, commands, shows
from wire import eventually

DEPLOY = "docs/getting-started/three-machines.md"
SECURE = "docs/operating/secure.md"
APPLICATION = "docs/recipes/secured.md"
NAMES = ["zk1", "zk2", "zk3"]
HOSTS = "zk1:2281,zk2:2281,zk3:2281"
WAIT_S = 60
FUNCTIONS = """
ssh() { (cd "../$1"; shift; eval "$*"); }
scp() { cp "$1" "../${2/://}"; }
chown() { :; }
runuser() { shift 3; "$@"; }
systemctl() { echo "${PWD##*/} $1 ${!#}" >&$SERVICES; read -ru $SERVICES; }
"""


class Job:
    """A shell script in a process group of its own. `output` is its standard output and error so far."""

    def __init__(self, script, file, **options):
        self.file = file
        with file.open("w") as sink:
            streams = {"stdin": subprocess.DEVNULL, "stdout": sink, "stderr": sink}
            self.child = subprocess.Popen(["bash", "-ec", script], start_new_session=True, **streams, **options)

    @property
    def output(self):
        return self.file.read_text(errors="replace")

    def wait_for(self, text):
        with contextlib.suppress(AssertionError):
            eventually(lambda: text in self.output or self.child.poll() is not None, WAIT_S)
        assert text in self.output, self.output
        return self

    def finish(self, code=0):
        assert self.child.wait(WAIT_S) == code, self.output
        return self.output

    def stop(self, number=signal.SIGKILL):
        if self.child.poll() is None:
            os.killpg(self.child.pid, number)
            self.child.wait(WAIT_S)


class SecuredEnsemble:
    """A context manager for the machines zk1 to zk3, `ops` and `app`. Methods take the manual's names, ports and paths."""

    def __init__(self):
        self.home = servers.fresh_dir()
        self.ports = {port: str(servers.free_port()) for port in ("2181", "2281", "2888", "7000", "8080")}
        self.job_numbers = itertools.count()
        self.jobs = []
        self.backup = None
        self.app_variables = ""
        for name in (*NAMES, "ops", "app"):
            self.file(name, "etc").mkdir(parents=True)
        (self.home / "bin").mkdir()
        (self.home / "bin/falconer").symlink_to(servers.BINARY.absolute())
        (self.home / "bin/falconer-loadgen").symlink_to(servers.LOADGEN.absolute())
        self.servers = {name: servers.Server(home=self.file(name), flags=["--shards", "1"], apache=False) for name in NAMES}

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop_jobs()
        for name, server in self.servers.items():
            print(f"== {name}\n{server.log()[-2000:]}")
            server.remove()
        shutil.rmtree(self.home)

    def stop_jobs(self):
        while self.jobs:
            self.jobs.pop().stop()

    def deploy(self):
        """Follows steps 3 and 4, and gives the machine `app` its files and variables."""
        self.follow(DEPLOY)
        self.follow(SECURE)
        self.equip_application()
        self.file("app", "examples").symlink_to(servers.ROOT / "examples")
        self.app_variables = blocks(APPLICATION)[0].text
        return self

    def add_machine(self, name):
        """Prepares a further server with the files of zk1 and its own certificate."""
        shutil.copytree(self.file("zk1", "etc"), self.file(name, "etc"))
        self.run("ops", f"falconer certs add {name} --host {name}; scp certs/{name}.pem {name}:/etc/falconer/server.pem")
        self.run(name, f"sed -i '/host =/!s/zk1/{name}/; s/server.id = 1/server.id = {name[-1]}/' /etc/falconer/falconer.toml")
        self.servers[name] = servers.Server(home=self.file(name), flags=["--shards", "1"], apache=False)

    def equip_application(self):
        self.run("ops", "cp certs/ca.pem certs/app.pem ../app/")

    def adapt(self, text):
        text = re.sub(r"\bzk(?=\d|\$id)", "127.0.4.", text)
        text = re.sub(rf"(?:(?<=:)|(?<=port = ))({'|'.join(self.ports)})\b", lambda port: self.ports[port[0]], text)
        for printed, actual in {"/etc/falconer": "etc", "/var/lib/": "", "/var/tmp/": "", "install -o falconer": "install"}.items():
            text = text.replace(printed, actual)
        return text.replace("/root/certs", f"{self.home}/ops/certs")

    def as_printed(self, output):
        for printed, actual in self.ports.items():
            output = output.replace(f":{actual}", f":{printed}")
        return output.replace("127.0.4.", "zk").replace("127.0.0.1", "192.0.2.4")

    def file(self, machine, path=""):
        return self.home / self.adapt(machine) / self.adapt(path)

    def edit_configurations(self, edit, names=NAMES):
        for name in names:
            file = self.file(name, "/etc/falconer/falconer.toml")
            file.write_text(edit(file.read_text()))

    # ---- commands

    def start(self, machine, script, services=None):
        search_path = f"{self.home}/bin:{os.path.dirname(sys.executable)}:{os.environ['PATH']}"
        variables = {"HOME": str(self.file(machine)), "PATH": search_path, "SERVICES": str(services), "LANG": "C.UTF-8"}
        script = FUNCTIONS + self.adapt((self.app_variables if machine == "app" else "") + script)
        output = self.home / f"job-{next(self.job_numbers)}"
        self.jobs.append(Job(script, output, cwd=self.file(machine), env=variables, pass_fds=[services] if services else []))
        return self.jobs[-1]

    def attempt(self, machine, script):
        """Returns the exit code and the output."""
        ours, theirs = socket.socketpair()
        ours.settimeout(2 * WAIT_S)
        with ours, ours.makefile() as requests:
            with theirs:
                job = self.start(machine, script, theirs.fileno())
            try:
                for request in requests:
                    self.systemctl(*self.as_printed(request).split())
                    ours.sendall(b"\n")
            finally:
                print(f"[{machine}] {script.strip()}\n{job.output}")
        return job.child.wait(WAIT_S), self.as_printed(job.output)

    def run(self, machine, script, code=0):
        actual, output = self.attempt(machine, script)
        assert actual == code, f"{script}\n{output}"
        return output

    def follow(self, page, *headings):
        """Does what the fenced examples say, on the whole page or below these headings."""
        chosen = [block for block in blocks(page) if block.place and (not headings or block.heading in headings)]
        assert chosen and {block.heading for block in chosen} >= set(headings)
        for block in chosen:
            self.do(block)

    def do(self, block):
        place, verb, path = re.fullmatch(r"(?:On|Run with python3 on) ([^,]+)(?:, (write|add to) (\S+))?", block.place).groups()
        for name in NAMES if place == "every server" else [place]:
            if path:
                with self.file(name, path).open("w" if verb == "write" else "a") as file:
                    file.write(self.adapt_configuration(name, block.text))
            elif block.language == "console":
                for command, shown in commands(block.text):
                    self.type(name, command, shown)
            else:
                self.run(name, f"python3 <<'END'\n{block.text}END" if block.language == "python" else block.text)
        if place == "every server" and not path:
            self.wait_until_ready()

    def type(self, machine, command, shown):
        def is_as_shown():
            code, output = self.attempt(machine, command)
            return (code == 0 or shown.startswith("falconer: ")) and shows(shown, output)

        if command.startswith("falconer status"):
            # Its findings depend on the disk and the load of the machine that runs the test.
            eventually(lambda: "has been the leader" in self.attempt(machine, command)[1], WAIT_S, every_s=0.5)
        elif command.startswith("falconer verify"):
            eventually(is_as_shown, WAIT_S, every_s=0.5)
        else:
            assert is_as_shown(), f"$ {command}\nThe page shows:\n{shown}"

    # ---- services

    def adapt_configuration(self, name, text):
        """The servers share a machine, so each gets its own address, and the ports that the pages leave at their defaults."""
        text = text.replace('admin.address = "0.0.0.0"\n', "").replace("0.0.0.0", name).replace('" }', '", peer_port = 2888 }')
        text = text.replace("server.id = 1 ", f'client.port = 2181\nadmin.port = 8080\nadmin.address = "{name}"\nserver.id = {name[-1]} ')
        return self.adapt(text.replace('= "/', '= "HOME//')).replace("HOME", str(self.file(name)))

    def systemctl(self, machine, verb, unit):
        if unit == "falconer-backup":
            if self.backup:
                assert self.backup.child.poll() is None, self.backup.output
                self.backup.stop(signal.SIGTERM)
            script = "set -a; . /etc/falconer/backup.env; HOME=/nonexistent exec falconer backup --follow /var/lib/falconer-backup"
            self.backup = self.start(machine, script).wait_for("following from")
            return

        server = self.servers[machine]
        if verb == "reload":
            server.child.send_signal(signal.SIGHUP)
        if verb == "stop" or (verb == "restart" and server.alive()):
            assert server.terminate()[0] == 0
        if verb in ("start", "restart"):
            server.config = self.file(machine, "/etc/falconer/falconer.toml")
            server.spawn()

    def wait_until_ready(self):
        """Also starts the servers that are down."""
        for server in self.servers.values():
            if not server.alive():
                server.spawn()
        for name in NAMES:
            probe = f"curl -fs http://{name}:7000/readyz"
            eventually(lambda probe=probe: self.attempt("ops", probe)[0] == 0, WAIT_S, every_s=0.2)
            # The `falconer` command would find the token, which it cannot read on another machine.
            self.file(name, "/var/lib/falconer/token").unlink(missing_ok=True)

    def restart_in_turn(self):
        self.follow("docs/operating/rolling-upgrade.md", "Restart without downtime")

    def start_backup(self):
        self.follow("docs/operating/set-up-backups.md", "Start the continuous backup")

    def leader(self):
        found = eventually(lambda: re.search(r"Server (\d) has been the leader", self.attempt("ops", "falconer status")[1]), WAIT_S)
        return f"zk{found[1]}"

    def kill_leader(self):
        """Kills zk1 as the leader, because clients try it first. Returns once it has rejoined under a successor."""
        self.run("ops", "falconer members lead 1")
        self.wait_until_ready()
        self.servers["zk1"].kill()
        eventually(lambda: self.leader() != "zk1", WAIT_S)
        self.wait_until_ready()

    # ---- clients in this process

    def tls(self, name="app"):
        context = ssl.create_default_context(cafile=self.file("ops", "certs/ca.pem"))
        context.load_cert_chain(self.file("ops", f"certs/{name}.pem"))
        return context

    @contextlib.contextmanager
    def kazoo(self, is_plain=False):
        """A session of the application."""
        own = str(self.file("app", "app.pem"))
        tls = {} if is_plain else {"use_ssl": True, "ca": str(self.file("app", "ca.pem")), "certfile": own, "keyfile": own}
        retry = {"max_tries": -1, "max_delay": 0.5}
        hosts = self.adapt(HOSTS.replace("2281", "2181") if is_plain else HOSTS)
        client = KazooClient(hosts, timeout=40, connection_retry=retry, command_retry=retry, **tls)
        client.start(WAIT_S)
        try:
            yield client
        finally:
            client.stop()
            client.close()
