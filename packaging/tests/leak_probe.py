"""Searches what the image, the package or the chart gives to an anonymous caller on another host.

The server must accept all four-letter commands, and open its client port and its admin port to other hosts. Each password in its
configuration contains `PASSWORD`.
"""

import re
import shlex
import time
from collections.abc import Callable
from pathlib import Path

PASSWORD = "planted"
# Any client may read these values, but only through the client port, and the first only while it is recent.
OLD_VALUE, NEW_VALUE = "open-value-1", "open-value-2"
GUARDS = Path(__file__).resolve().parents[2] / "docs/security.md"

# Runs a bash script, and returns its standard output and error, whatever its exit code.
Shell = Callable[[str], str]

# The script's own command line must not contain the password.
PLANT = f"""
    set -e
    word=$(echo {PASSWORD.upper()} | tr A-Z a-z)
    export FALCONER_AUTH=digest:ann:$word
    falconer create /open {OLD_VALUE}
    falconer set /open {NEW_VALUE}
    falconer create -p /created/a/secret $word auth::cdrwa
    falconer cp /created/a/secret /copied/a/secret
    falconer dump /created/a/secret | falconer load /loaded/a/secret
    falconer mirror --once --source-auth digest:ann:$word 127.0.0.1:2181/created/a/secret /mirrored/a/secret
    falconer lock --auth digest:$word /lock -- \\
        sh -c 'cat /proc/[0-9]*/cmdline; curl -sS --noproxy "*" localhost:8080/api/sessions'
    echo finished
"""


def check(on_server: Shell, on_other_host: Shell, host: str) -> None:
    """Plants secrets with the shipped commands on the server `host`, and fails if the other host finds one."""

    def anonymously(script: str) -> str:
        return on_other_host(f"env -i PATH=$PATH FALCONER_SERVER={host}:2181 bash -c {shlex.quote(script)}")

    shown = on_server(PLANT)
    assert shown.endswith("finished\n") and "lock\0--auth" in shown and "(hidden)" in shown and PASSWORD not in shown, shown

    watch = "timeout 3 falconer watch -R / --from 0x0"
    assert anonymously("falconer get /open").strip() == NEW_VALUE
    for top in ("created", "copied", "loaded", "mirrored"):
        for command in (f"get /{top}/a/secret", f"delete /{top}/a/secret", f"create /{top}/a/other", f"setacl /{top} world:anyone:cdrwa"):
            answer = anonymously(f"falconer {command}")
            assert "permission" in answer.lower(), (command, answer)

    guards = GUARDS.read_text().partition("## Guards")[0]
    routes = sorted(set(re.findall(r"`GET (\S+)`", guards)))
    curl = "curl -s --noproxy '*' --max-time 10 --write-out '\\n%{url} %{http_code}\\n'"
    served = anonymously(" ".join([curl, *(f"'http://{host}:8080{route}?path=/open'" for route in routes)]))
    assert "/commands/configuration?path=/open 200" in served, served
    for route in ("node", "children", "search", "size", "feed"):
        assert f"/api/{route}?path=/open 401" in served, served

    words = " ".join(sorted(set(re.findall(r"`([a-z]{4})`", guards)) - {"rqld", "ydld", "stmk"}))
    served += anonymously(f"for word in {words}; do (echo $word >&3; cat <&3) 3<>/dev/tcp/{host}/2181; done")
    assert "clientPort=2181" in served, served
    leaks = [line for line in served.splitlines() if any(secret in line for secret in (PASSWORD, OLD_VALUE, NEW_VALUE))]
    assert not leaks, leaks

    # The changes become old after the maximum session timeout.
    deadline = time.monotonic() + 180
    while "feed.open_history" not in (watched := anonymously(watch)):
        assert PASSWORD not in watched and time.monotonic() < deadline, watched
    assert PASSWORD not in watched and OLD_VALUE not in watched, watched
