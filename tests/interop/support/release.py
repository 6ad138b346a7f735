"""Observes what programs rely on in a Falconer binary, without reading any message text.

capture_release.py stores the observations of a release in tests/releases. test_release.py repeats them on the current build, which
must still show every stored fact and may show more.
"""

import hashlib
import json
import os
import re
import subprocess
import tomllib
import urllib.error
import urllib.request

import everything
import servers
import wire

RELEASES = servers.ROOT / "tests" / "releases"
SUPER = "--auth digest:super:secret"
SETTINGS = {
    "tickTime": 2000,
    "maxClientCnxns": 0,
    "extendedTypesEnabled": "true",
    "enforceQuota": "true",
    "4lw.commands.whitelist": "*",
    "admin.enableServer": "false",
    "replication.election_timeout_ms": 1500,
    "replication.disk_stall_ms": 30000,
    "DigestAuthenticationProvider.superDigest": "super:lK75jTNcA+U9vtVEw5vB51mj/w4=",
}
# A subtree of the data fixtures whose TTL node has expired by the time they are opened.
EXPIRING = "/expiring"

# JSON fields whose contents depend on the machine or its load. The OpenAPI schema covers those that are served over HTTP.
VOLATILE = {"findings", "slowest", "prefixes", "addresses", "points", "expiry_time_to_session_ids"}
# JSON fields whose values are enumerated.
ENUMERATED = {"change", "command", "event", "kind", "mode", "role", "server_state", "state", "type"}

# Shell commands, run in this order in an empty directory against one new server.
SESSION = [
    "falconer create -p /app/db one --json",
    "falconer create -s /app/n- x --json",
    "falconer create -c /app/container --json",
    "falconer create --ttl 3600000 /app/ttl --json",
    "falconer create /app/db",
    "falconer set /app/db two --version 0 --json",
    "falconer set /app/db two --version 0",
    "falconer get /app/db --json",
    "falconer get -s /app/db --json",
    "falconer get /missing",
    "falconer get",
    "falconer stat /app/db --json",
    "falconer ls /app --json",
    "falconer ls -s /app --json",
    "falconer ls -R /app --json",
    "falconer ls / --server 127.0.0.1:$CLOSED_PORT",
    "falconer tree /app --json",
    "falconer find /app --json",
    "falconer grep two /app --json",
    "falconer du /app --json",
    "falconer count /app --json",
    "falconer cp /app/db /copy --json",
    "falconer setacl /copy world:anyone:cdrwa,ip:127.0.0.1:r --json",
    "falconer getacl /copy --json",
    "falconer setquota -n 100 /app --json",
    "falconer listquota /app --json",
    "falconer delquota /app --json",
    f"falconer whoami --json {SUPER}",
    "falconer sync --json",
    "falconer dump /app | tee dump",
    "falconer load /loaded --json < dump",
    "falconer queue put /queue item --json",
    "falconer queue take /queue --json",
    "falconer lock /lock -- sh -c 'exit 7'",
    "falconer elect /election -- sh -c 'exit 7'",
    "falconer member /group/one -- sh -c 'exit 7'",
    "printf 'create -e /mine\\nephemerals --json\\nquit\\n' | falconer shell",
    "falconer backup backup --json",
    "falconer verify backup --json",
    "falconer inspect backup --json",
    "falconer inspect $DATA_DIR/superblock --json",
    "falconer inspect $DATA_DIR/log.0000 --json",
    "falconer set /app/db three",
    "falconer history /app --json",
    "falconer diff /app --since 1h --json",
    "falconer delete /app/ttl && falconer create /app/unwanted",
    "falconer restore backup --path /app --dry-run --json",
    "falconer restore backup --path /app --yes --json",
    "falconer mirror $FALCONER_SERVER/app $FALCONER_SERVER/mirrored --once --json",
    "falconer delete -r /loaded --json",
    "falconer restore backup --data-dir restored --json",
    "falconer recover --show --data-dir restored",
    "mkdir exported && falconer export --from restored --to exported --extended-types",
    "falconer import --from exported --data-dir imported --accept-doubts",
    "falconer doctor --seconds 1 --data-dir missing --json",
    "falconer certs init --dir certs && falconer certs add server --host localhost --dir certs && test -s certs/server.pem",
    "falconer tls check $FALCONER_SERVER",
    "falconer completions bash",
    "falconer restore backup --everything --yes --json",
]

COMMANDS = """configuration connection_stat_reset connections dirs dump environment get_trace_mask hash initial_configuration is_read_only
    last_snapshot leader monitor observer_connection_stat_reset observers ruok server_stats stat_reset stats system_properties voting_view
    watch_summary watches watches_by_path zabstate conf cons crst envi gtmk isro mntr srst srvr stat wchc wchp wchs snapshot""".split()
PAGES = """/ /livez /readyz /metrics /commands /backup /backup/past /backup/changes?after=0-0 /api/ensemble /api/history /api/sessions
    /api/top /api/identity /api/node?path=/app /api/children?path=/ /api/search?text=app /api/size?path=/app""".split()
ROUTES = [
    "POST /api/node?path=/new",
    "PUT /api/node?path=/new",
    "PUT /api/acl?path=/new",
    "DELETE /api/node?path=/new",
    "POST /log?level=info,falconer::zab=debug",
    "POST /commands/restore",
    *(f"GET {page}" for page in PAGES),
    *(f"GET /commands/{command}" for command in COMMANDS),
]


def falconer(*arguments, **options):
    command = [servers.BINARY, *map(str, arguments)]
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60, check=False, **options)


def succeed(*arguments):
    done = falconer(*arguments)
    assert done.returncode == 0, done
    return done.stdout


def effective_settings(directory, file_name, text):
    """The settings that result from a configuration file, as {"section.key": value}; None if the file is rejected."""
    if not (directory / "tls").exists():
        (directory / "tls").symlink_to(servers.ROOT / "tests" / "tls")
        # `data.create_dirs = false` is only valid with the directory.
        (directory / "data").mkdir()
        (directory / "falconer-data").mkdir()
        (directory / "private").touch(0o600)
        (directory / "private").write_text('Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_bob="secret"; };')
    (directory / file_name).write_text(text)
    environment = {name: value for name, value in os.environ.items() if name != "FALCONER_RUNTIME"}
    done = falconer("serve", file_name, "--check", cwd=directory, env=environment)
    if done.returncode != 0:
        return None
    sections = tomllib.loads(done.stdout).items()
    return {f"{section}.{key}": value for section, values in sections if isinstance(values, dict) for key, value in values.items()}


def fields(value, path=""):
    """The paths of all fields in a JSON value. Keys that are data, such as session ids and node paths, become `*`."""
    if isinstance(value, list):
        for element in value:
            yield from fields(element, f"{path}[]")
    elif isinstance(value, dict):
        for key, element in value.items():
            inner = f"{path}.{key if re.match('[A-Za-z_]', key) else '*'}"
            yield inner
            # A value with a number in it is a message, not a member of an enumeration.
            if key in ENUMERATED and isinstance(element, str) and re.fullmatch(r"\D+", element):
                yield f"{inner}={element}"
            if key not in VOLATILE:
                yield from fields(element, inner)


def fields_of_lines(text):
    return {field for line in text.splitlines() if line.startswith(("{", "[")) for field in fields(json.loads(line))}


def schema_fields(schema, document, path=""):
    """The paths of all properties and enumerated values in an OpenAPI schema."""
    if "$ref" in schema:
        yield from schema_fields(resolve(schema, document), document, path)
    for name, inner in schema.get("properties", {}).items():
        yield f"{path}.{name}"
        yield from schema_fields(inner, document, f"{path}.{name}")
    if "items" in schema:
        yield from schema_fields(schema["items"], document, f"{path}[]")
    for inner in schema.get("oneOf", []) + schema.get("anyOf", []) + schema.get("allOf", []):
        yield from schema_fields(inner, document, path)
    yield from (f"{path}={value}" for value in schema.get("enum", []))


def resolve(part, document):
    if "$ref" not in part:
        return part
    for name in part["$ref"].split("/")[1:]:
        document = document[name]
    return document


def request(server, route):
    """The status, content type and body of the response to an authenticated request such as "GET /metrics"."""
    method, path = route.split()
    url = f"http://127.0.0.1:{server.settings['admin.serverPort']}{path}"
    body = b"world:anyone:cdrwa" if method in ("POST", "PUT") else None
    try:
        response = urllib.request.urlopen(
            urllib.request.Request(url, body, {"Authorization": "digest super:secret"}, method=method), timeout=30
        )
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, response.headers.get_content_type(), response.read()


def enable_http(server):
    server.settings = {**server.settings, "admin.enableServer": "true", "admin.serverPort": servers.free_port()}
    return server


def wait_for_http(server):
    def is_ready():
        try:
            return request(server, "GET /readyz")[0] == 200
        except OSError:
            return False

    wire.eventually(is_ready)


def observe_session():
    """The exit code and JSON fields of each command in SESSION."""
    server = enable_http(servers.Server(settings=SETTINGS))
    try:
        wait_for_http(server.start())
        (server.home / "bin").mkdir()
        (server.home / "bin" / "falconer").symlink_to(servers.BINARY)
        environment = {
            **os.environ,
            "PATH": f"{server.home}/bin:{os.environ['PATH']}",
            "FALCONER_SERVER": server.hosts,
            "FALCONER_HTTP": f"http://127.0.0.1:{server.settings['admin.serverPort']}",
            "DATA_DIR": str(server.data_dir),
            "CLOSED_PORT": str(servers.free_port()),
        }
        facts = {}
        for line in SESSION:
            options = {"cwd": server.home, "env": environment, "stdin": subprocess.DEVNULL, "capture_output": True, "text": True}
            done = subprocess.run(line, shell=True, timeout=60, check=False, **options)
            facts[line] = {f"exit {done.returncode}"} | (set() if "completions" in line else fields_of_lines(done.stdout))
        return facts
    finally:
        server.remove()


def observe_server(server):
    """The HTTP routes, the metrics, and the JSON of the commands that report on a running server."""
    wait_for_http(server)
    client = wire.open_session(server.port, timeout_ms=40000)
    client.code(wire.CREATE, wire.create_record("/app"))
    client.code(wire.CREATE, wire.create_record("/app/mine", flags=wire.EPHEMERAL))
    client.get_data("/app", watch=True)
    samples = [line for line in request(server, "GET /metrics")[2].decode().splitlines() if not line.startswith("#")]
    facts = {
        "metrics": {re.sub(r'="[^"]*"', "", line.rsplit(" ", 1)[0]) for line in samples},
        "mntr": {line.split("\t")[0] for line in servers.four_letters(server.port, b"mntr").splitlines()},
    }
    for route in ROUTES:
        status, content_type, body = request(server, route)
        facts[route] = {f"status {status}", content_type} | set(fields(json.loads(body)) if content_type == "application/json" else ())
    for command in ("status", "top"):
        facts[f"falconer {command} --json"] = first_json_line(command, "--json", "--server", server.hosts)
    client.ok(wire.CLOSE_SESSION)
    client.close()
    for subject in ("GET /api/top", "falconer top --json"):
        # Which sessions are listed depends on the sampling window.
        facts[subject] = {fact for fact in facts[subject] if "[]" not in fact}
    # Some names contain the id of a follower, which depends on the election.
    return {subject: {re.sub(r"_server_\d+_", "_server_N_", fact) for fact in found} for subject, found in facts.items()}


def first_json_line(*arguments):
    """The fields of the first line that a command prints. The command is then stopped, because `top` never ends."""
    with subprocess.Popen([servers.BINARY, *arguments], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as child:
        try:
            return fields_of_lines(child.stdout.readline())
        finally:
            child.kill()


def observe_openapi(server):
    document = json.loads(request(server, "GET /api/openapi.json")[2])
    facts = {}
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            found = {f"parameter {resolve(parameter, document)['name']}" for parameter in operation.get("parameters", [])}
            schema = resolve(operation["responses"].get("200") or operation["responses"]["201"], document).get("content", {})
            found.update(schema_fields(schema.get("application/json", {}).get("schema", {}), document))
            facts[f"OpenAPI {method.upper()} {path}"] = found | {"documented"}
    return facts


def observe_standalone():
    server = enable_http(servers.Server(settings=SETTINGS))
    try:
        return observe_server(server.start()) | observe_openapi(server)
    finally:
        server.remove()


def observe_leader():
    """An ensemble's leader has metrics and fields that a standalone server lacks."""
    ensemble = servers.Ensemble(3, SETTINGS).list_client_ports()
    try:
        for server in ensemble.servers:
            enable_http(server)
        facts = observe_server(ensemble.start().leader())
        facts["falconer members --json"] = fields_of_lines(succeed("members", "--json", "--server", ensemble.hosts))
        return facts
    finally:
        ensemble.remove()


OBSERVERS = {"session": observe_session, "standalone": observe_standalone, "leader": observe_leader}


def fixture_ensemble(settings):
    """The ensemble of the data fixtures. Its membership is part of its data, so its peer ports are fixed, below those of `free_port`."""
    ensemble = servers.Ensemble(3, settings)
    for server in ensemble.servers:
        server.settings |= {f"server.{number}": f"127.0.0.1:{19870 + number}:{19880 + number}" for number in (1, 2, 3)}
    return ensemble


def tree(server):
    """Every node's data checksum, stat and ACL, in the form that JSON preserves."""
    return {
        path: [data if data is None else hashlib.sha256(data).hexdigest()[:16], list(stat), [list(entry) for entry in acl]]
        for path, (data, stat, acl) in everything.picture(server).items()
        if not path.startswith(EXPIRING)
    }


def feed_groups(consumer):
    """A checksum of each transaction that a feed consumer has received, by zxid."""
    return [[group.position.zxid, hashlib.sha256(repr(group).encode()).hexdigest()[:16]] for group in consumer.groups]
