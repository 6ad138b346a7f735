"""zookeeper-env.sh and java.env, with bash as the oracle. zkServer.sh runs any script, and `falconer serve` reads plain ones."""

import os
import random
import signal
import subprocess
import tomllib

import pytest
import servers
import wire
from copies import falconer

pytestmark = pytest.mark.falconer_only("the oracle is bash")

BIN = servers.ROOT / "packaging/zookeeper/bin"
# KEY in a script. Its value is any text, and `--check` prints it.
OPTION = "-Dzookeeper.letAnySaslUserDoX"
REQUIRE_SASL = "-Dzookeeper.sessionRequireClientSASLAuth=true"
AUTH_REQUIRED = -124
PLAIN = [
    '#!/bin/bash\n# JVMFLAGS=KEY=no\nexport JVMFLAGS="-Xmx1g\n  KEY=a#b \\\n  -Xms1g" # it\'s set',
    "A=one; B='$A'\nJVMFLAGS=KEY=$A${A}x$B\\$\"'\"",
    'JVMFLAGS="$JVMFLAGS KEY=${UNSET:-default}${OUTER:-no}"; export JVMFLAGS',
    'export JVMFLAGS=KEY=a OTHER=1\nJVMFLAGS+=b\nCLIENT_JVMFLAGS="KEY=no"',
    'JVMFLAGS="KEY=C:\\Users\\\\a\\"b"',
    "A=old\nexport A=new JVMFLAGS=KEY=$A",
    "A=old\nA=new JVMFLAGS=KEY=$A",
    "JVMFLAGS=\nSERVER_JVMFLAGS=KEY=server",
]
NOT_PLAIN = [
    '. "$ZOOCFGDIR/conf.d/security.sh"',
    '. "$(dirname "${BASH_SOURCE[0]}")/conf.d/security.sh"',
    'eval "$(cat "$ZOOCFGDIR/conf.d/security.sh")"',
    'read -r JVMFLAGS <"$ZOOCFGDIR/flags"',
    'for file in "$ZOOCFGDIR"/conf.d/*.sh; do . "$file"; done',
    'printf -v JVMFLAGS %s "KEY=printed"',
    "declare JVMFLAGS=KEY=declared",
    "JVMFLAGS=(KEY=first); JVMFLAGS+=(-Xmx1g)",
    'add() { JVMFLAGS+=" $1"; }\nadd KEY=$(echo called)',
    'if grep -q dataDir "$ZOOCFG"; then JVMFLAGS=KEY=found; fi',
    "shift; config=x lib=y IFS=:; echo noise; JVMFLAGS=KEY=$UNSET; false; JVMFLAGS+=last; return 3",
]
PIECES = [
    "A",
    "B",
    "=",
    "=",
    "+=",
    "$A",
    "${B}",
    "${A:-d}",
    "$",
    "'",
    '"',
    "\\",
    " ",
    "\n",
    ";",
    "#",
    "x",
    "export ",
    "{",
    "}",
    "~",
    "*",
    ":",
]


@pytest.fixture
def home(tmp_path):
    (tmp_path / "zoo.cfg").write_text(f"dataDir={tmp_path}/data\n")
    (tmp_path / "flags").write_text(f"{OPTION}=read\n")
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "conf.d/security.sh").write_text(f"JVMFLAGS={OPTION}=included\n")
    # In place of a server that starts, this prints its settings.
    (tmp_path / "falconer").write_text(f'#!/bin/sh\ncase "$*" in *--check) ;; *) set -- "$@" --check ;; esac\nexec {servers.BINARY} "$@"\n')
    (tmp_path / "falconer").chmod(0o755)
    return tmp_path


def run(home, *command):
    variables = {"PATH": f"{home}:{os.environ['PATH']}", "ZOOCFGDIR": str(home), "OUTER": "outer", "JVMFLAGS": f"{OPTION}=inherited"}
    return subprocess.run(
        command, cwd=home, env=variables, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=50, check=False
    )


def by_bash(home):
    program = 'ZOOCFG=$ZOOCFGDIR/zoo.cfg; . ./java.env >&2; unset IFS; set -f; printf "%s\\n" $SERVER_JVMFLAGS $JVMFLAGS'
    words = run(home, "bash", "-c", program).stdout.split()
    return [word.removeprefix(f"{OPTION}=") for word in words if word.startswith(OPTION)][-1]


def value_in(done):
    assert done.returncode == 0, done.stderr
    return tomllib.loads(done.stdout)["sasl"]["every_user"]


@pytest.mark.parametrize("script", PLAIN + NOT_PLAIN)
def test_a_script_means_what_it_means_to_bash(home, script):
    (home / "java.env").write_text(script.replace("KEY", OPTION))
    expected = by_bash(home)
    assert expected != "inherited"
    assert value_in(run(home, BIN / "zkServer.sh", "start-foreground")) == expected

    alone = run(home, "falconer", "serve", home / "zoo.cfg")
    if script in PLAIN:
        assert value_in(alone) == expected
    else:
        assert alone.returncode == 2 and "java.env:1: " in alone.stderr and "zkServer.sh" in alone.stderr


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line", [f"export JVMFLAGS={OPTION}=included", ". $ZOOCFGDIR/conf.d/security.sh"])
def test_a_script_may_be_saved_as_on_windows(home, encoding, line):
    (home / "java.env").write_text(f"{line}\n\nif true; then\n  A=1\nfi\n", encoding, newline="\r\n")
    assert value_in(run(home, BIN / "zkServer.sh", "start-foreground")) == "included"


def test_such_a_script_is_refused_if_it_asks_where_it_is(home):
    (home / "java.env").write_text('. "$(dirname "${BASH_SOURCE[0]}")/conf.d/security.sh"\n', newline="\r\n")
    done = run(home, BIN / "zkServer.sh", "start-foreground")
    assert (done.returncode, done.stdout) == (2, "") and "carriage returns" in done.stderr


def test_a_script_may_replace_the_search_path(home):
    (home / "zookeeper-env.sh").write_text("export PATH=/opt/java/bin\n")
    (home / "java.env").write_text(f"JVMFLAGS={OPTION}=found\nPATH=/opt/java/bin\n")
    assert value_in(run(home, BIN / "zkServer.sh", "start-foreground")) == "found"


@pytest.mark.slow
@pytest.mark.time_limit(600)
def test_a_random_script_is_refused_or_means_what_it_means_to_bash(home):
    rng = random.Random(int(os.environ.get("SEED", "1")))
    accepted = 0
    for _ in range(500):
        middle = rng.choice(["A=", "export B=", 'A=1 B="2"']) + "".join(rng.choices(PIECES, k=rng.randrange(7)))
        (home / "java.env").write_text(f'A=a B=b\n{middle}\nJVMFLAGS="{OPTION}=<$A|$B>"\n')
        done = run(home, "falconer", "serve", home / "zoo.cfg")
        # Bash runs only what was accepted, and so nothing but assignments.
        if done.returncode == 0:
            accepted += 1
            assert value_in(done) == by_bash(home), middle
        else:
            assert "java.env:" in done.stderr
    assert accepted > 100


@pytest.mark.parametrize("name", ["zookeeper-env.sh", "java.env"])
@pytest.mark.parametrize("line", ["exit 0", "set -e; false", ': "${UNSET:?}"', "if then"])
def test_a_script_that_ends_early_stops_the_start(home, name, line):
    (home / name).write_text(f"{line}\nJVMFLAGS={REQUIRE_SASL}\n")
    done = run(home, BIN / "zkServer.sh", "start-foreground")
    assert (done.returncode, done.stdout) == (2, "") and f"{name} did not run to its end" in done.stderr


def test_a_server_that_the_script_started_does_not_read_the_files_again(make_server):
    server = make_server({})
    server.write_config(server.settings)
    (server.home / "java.env").write_text(f'eval "JVMFLAGS={REQUIRE_SASL}"\n')
    path = f"PATH={servers.BINARY.parent}:{os.environ['PATH']}"
    server.falconer_command = lambda: ["env", path, f"ZOOCFGDIR={server.home}", BIN / "zkServer.sh", "start-foreground"]
    assert wire.open_session(server.start().port).code(wire.EXISTS, wire.path_watch("/")) == AUTH_REQUIRED

    server.write_config({"snapCount": 5000})
    server.child.send_signal(signal.SIGHUP)
    wire.eventually(lambda: "not in effect until" in server.log() or "reload failed" in server.log())
    assert "data.snapshot_txns" in server.log() and "auth.required" not in server.log().partition("not in effect until")[2]


def test_the_commands_on_data_only_warn(home):
    (home / "java.env").write_text(". /etc/security.sh\n")
    imported = falconer("import", home / "zoo.cfg", "--from", servers.ROOT / "tests/golden/files/log")
    (home / "exported").mkdir()
    exported = falconer("export", home / "zoo.cfg", "--to", home / "exported", "--extended-types")
    assert all(b"java.env:1: not a plain assignment; ignoring" in done.stderr for done in (imported, exported))
