"""An Apache ensemble, and three Falconers that are to take over from it: each follows the old leader first.
Refuses to know what is checked with them.
"""

import shutil
import subprocess

import servers
import wire
from old_leader import held_leader

OLD = {"tickTime": 1000, "initLimit": 10, "syncLimit": 5, "maxClientCnxns": 0, "extendedTypesEnabled": "true", "4lw.commands.whitelist": "*"}
NEW = {"tickTime": 1000, "maxClientCnxns": 0, "extendedTypesEnabled": "true", "zookeeperPasswords": "true", "admin.enableServer": "false"}
QUICK_JVM = ["-XX:TieredStopAtLevel=1", "-Xshare:auto"]


def export_tree(nodes, to):
    """Writes a ZooKeeper data directory with this many nodes. Creating them in ZooKeeper would take minutes."""
    server = servers.Server(settings=NEW).start()
    to.mkdir()
    try:
        if nodes:
            fill = ["fill", "--server", server.hosts, "-n", str(nodes), "-s", "100"]
            subprocess.run([servers.LOADGEN, *fill], check=True, timeout=300)
        server.terminate()
        subprocess.run([servers.BINARY, "export", "--from", server.data_dir, "--to", to], check=True, timeout=300)
    finally:
        server.remove()


class Shadow(servers.Server):
    """One of the new servers, which begins with following the old ensemble."""

    def __init__(self, old, port, **more):
        super().__init__(apache=False, **more)
        self.old = old
        self.port = port

    def falconer_command(self):
        config = self.write_config(self.settings)
        old = self.old.servers[0]
        return [str(servers.BINARY), "takeover", "shadow", str(config), "--from", str(old.home / "zoo.cfg")]


class Takeover:
    """Both ensembles."""

    def __init__(self, voters=3, old=OLD, new=NEW, new_voters=3, java_options=()):
        self.old = servers.Ensemble(voters, old, apache=True, java_options=[*QUICK_JVM, *java_options]).list_client_ports()
        self.new = servers.Ensemble(new_voters, new).list_client_ports()
        made = self.new.servers
        self.new.servers = [Shadow(self.old, settings=server.settings, home=server.home, port=server.port) for server in made]

    def start(self):
        self.old.start()
        for server in self.new.servers:
            server.spawn()
        self.wait_until_ready()
        return self

    def kill_command(self):
        """For `--stop`: ends the process of an old server at once."""
        for number, server in enumerate(self.old.servers, 1):
            (self.old.home / f"{number}.pid").write_text(str(server.pid))
        return f"kill -9 $(cat {self.old.home}/$ID.pid)"

    def command(self, step, *arguments, server=0, timeout_s=60):
        """Runs a step of the takeover; exit code, output and complaints."""
        config = self.new.servers[server].home / "zoo.cfg"
        command = [str(servers.BINARY), "takeover", step, str(config), *map(str, arguments)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=timeout_s)
        return done.returncode, done.stdout, done.stderr

    def switch(self, *arguments, timeout_s=60):
        """Like `command`, for a switch that must reach its barrier."""
        with held_leader(self.old):
            return self.command("switch", *arguments, timeout_s=timeout_s)

    def go_back(self):
        """Stops the new servers after a switch, and starts the old ones on an export of their data."""
        for server in self.new.servers:
            server.terminate()
        for server in self.old.servers:
            shutil.move(server.data_dir / "version-2", server.home / "version-2.old")
        export = [servers.BINARY, "export", "--from", *[server.data_dir for server in self.new.servers]]
        subprocess.run([*export, "--to", *[server.data_dir for server in self.old.servers]], check=True, timeout=60)
        self.old.start()

    def wait_until_ready(self, within_s=30):
        """Until `status` has nothing to complain about."""
        wire.eventually(lambda: self.command("status")[0] == 0, within_s=within_s, every_s=0.1)

    def remove(self):
        self.new.remove()
        self.old.remove()
