"""Servers that start from configurations shaped like those of ClickHouse's two Kubernetes operators."""

import urllib.error
import urllib.request

import servers
import wire

OFFICIAL = """listen_host: {listen}
path: {home}/lib
logger:
  console: true
  level: trace
prometheus:
  endpoint: /metrics
  port: {metrics_port}
  metrics: true
  events: true
keeper_server:
  tcp_port: {port}
  server_id: "{id}"
  storage_path: {home}/lib
  digest_enabled: true
  log_storage_path: {home}/lib/coordination/log/
  snapshot_storage_path: {home}/lib/coordination/snapshots/
  coordination_settings:
    compress_logs: false
  http_control:
    port: {control_port}
openSSL: {{}}
"""

ALTINITY = """<!-- generated -->
<clickhouse>
    <listen_host>{listen}</listen_host>
    <listen_try>1</listen_try>
    <prometheus><endpoint>/metrics</endpoint><port>{metrics_port}</port></prometheus>
    <openSSL><server><certificateFile>/missing.crt</certificateFile><verificationMode>none</verificationMode></server></openSSL>
    <keeper_server>
        <server_id from_env="KEEPER_ID"/>
        <tcp_port>{port}</tcp_port>
        <storage_path>{home}/lib/coordination</storage_path>
        <enable_reconfiguration>false</enable_reconfiguration>
        <http_control><port>{control_port}</port><readiness><endpoint>/ready</endpoint></readiness></http_control>
    </keeper_server>
</clickhouse>
"""


class Replica(servers.Server):
    """One server. `more` is YAML that is merged last."""

    def __init__(self, number, operator="official", host="127.0.0.1", more=""):
        super().__init__(prefix=["env", f"KEEPER_ID={number}"], flags=["-Dadmin.serverPort=0"])
        self.id, self.operator, self.host = number, operator, host
        self.peer_port, self.control_port, self.metrics_port = (servers.free_port() for _ in range(3))
        fields = {**vars(self), "listen": host if host == "127.0.0.1" else "0.0.0.0"}
        if operator == "official":
            self.config = self.home / "config.yaml"
            self.write("config.d/00-config.yaml", OFFICIAL.format(**fields))
        else:
            self.config = self.write("keeper_config.xml", "<clickhouse/>")
            self.write("conf.d/host.xml", ALTINITY.format(**fields))
        self.write(f"{self.config.stem}.d/99-extra.yaml", more)
        self.set_servers([self])

    def write(self, name, text):
        (self.home / name).parent.mkdir(parents=True, exist_ok=True)
        (self.home / name).write_text(text)
        return self.home / name

    def with_secret(self):
        self.write("secret", "s" * 32).chmod(0o600)
        self.flags.append(f"-DpeerSecretFile={self.home}/secret")
        return self

    def set_servers(self, replicas):
        if self.operator == "official":
            items = "".join(f'    - id: "{r.id}"\n      hostname: {r.host}\n      port: {r.peer_port}\n' for r in replicas)
            self.write("config.yaml", f"keeper_server:\n  raft_configuration:\n    server:\n{items}")
        else:
            items = "".join(f"<server><id>{r.id}</id><hostname>{r.host}</hostname><port>{r.peer_port}</port></server>" for r in replicas)
            raft = f"<keeper_server><raft_configuration>{items}</raft_configuration></keeper_server>"
            self.write("keeper_config.d/raft.xml", f"<clickhouse>{raft}</clickhouse>")

    def get(self, path, port=None):
        """The status and body of an HTTP response."""
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{port or self.control_port}{path}", timeout=5) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def fields(self, word, separator="\t"):
        lines = servers.four_letters(self.port, word).splitlines()
        return dict(line.rsplit(separator, 1) for line in lines if separator in line)


class Replicas(list):
    """The replicas of one test, which are removed at its end."""

    def add(self, **options):
        self.append(Replica(len(self), **options))
        return self[-1]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for replica in self:
            print(replica.log()[-3000:])
            replica.remove()


def scale(replicas):
    """Rewrites the server lists, starts the new replicas, and waits as the official operator does. Returns the leader."""
    for replica in replicas:
        replica.set_servers(replicas)
        if not replica.alive():
            replica.spawn()
    wire.eventually(lambda: all(replica.serves() and '"status":"ok"' in replica.get("/ready")[1] for replica in replicas), every_s=0.2)

    def leads(replica):
        state = replica.fields(b"mntr")
        expected = ("leader" if len(replicas) > 1 else "standalone", len(replicas) - 1, len(replicas))
        return (state.get("zk_server_state"), int(state.get("zk_followers", 0)), int(state.get("zk_quorum_size", 1))) == expected

    return wire.eventually(lambda: next(filter(leads, replicas), None), every_s=0.2)
