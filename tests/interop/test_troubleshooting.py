"""docs/operating/troubleshooting.md explains messages: here it is seen that the program has each of them, and that the most frequent ones come when
the page says so.
"""

import re
import subprocess

import pytest
import servers

pytestmark = pytest.mark.falconer_only("these are Falconer's own messages")
PAGE = (servers.ROOT / "docs" / "operating" / "troubleshooting.md").read_text()


def explained():
    """The first column of the tables, as far as it is a message."""
    return re.findall(r"^\| `([^`]+)` \|", PAGE, re.MULTILINE)


def says(message, text):
    return re.search(".*".join(re.escape(part) for part in message.split("...")), text) is not None


def test_the_program_has_every_message():
    sources = "\n".join(path.read_text() for path in (servers.ROOT / "src").rglob("*.rs"))
    parts = [part for message in explained() for part in message.split("...") if len(part.strip(" :.")) > 1]
    assert len(parts) > 15
    # What the system says stands in no source.
    assert [part for part in parts if part not in sources and "Connection refused" not in part] == []


def test_they_come_when_the_page_says_so(make_server):
    server = make_server(None).start()
    other = make_server(None)

    def output(*words):
        done = subprocess.run([str(servers.BINARY), *map(str, words)], capture_output=True, text=True, timeout=30)
        assert done.returncode != 0, words
        return done.stderr

    seen = {
        "address already in use": output("serve", "--client-port", server.port, "--data-dir", other.data_dir),
        "is in use": output("serve", "--client-port", other.port, "--data-dir", server.data_dir),
        "Connection refused": output("ls", "/", "--server", other.hosts),
        "the chroot in": output("ls", "/", "--server", f"{server.hosts}/nowhere"),
    }
    for part, text in seen.items():
        (message,) = [message for message in explained() if part in message]
        assert says(message, text), (message, text)
