"""The events recipe in Python (docs/recipes/publish-subscribe.md), as its users run it: processes that die, and a server that is killed."""

import subprocess
import sys
from pathlib import Path

import pytest
PROGRAM = Path(__file__).parents[2] / "examples" / "events.py"


@pytest.fixture
def run(make_server, tmp_path):
    """A server, and a function that starts the program on it with its output in a file."""
    server, running = make_server().start(), []

    def start(*words):
        output = tmp_path / str(len(running))
        command = [sys.executable, PROGRAM, f"127.0.0.1:{server.port}", "/news", *words]
        running.append(subprocess.Popen(command, stdout=output.open("w")))
        return running[-1], lambda: output.read_text().splitlines()

    yield server, start
    for process in running:
        process.kill()
        process.wait()


def finished(started):
    process, lines = started
    assert process.wait(30) == 0
    return lines()


@pytest.mark.time_limit(60)
def test_events_outlive_their_handler_and_the_server(run):
    server, start = run
    first, first_lines = start("handle", "mailer")
    assert finished(start("ask", "mailer", "e0")) == ["answer E0"]
    first.kill()
    published = [line.removeprefix("published ") for line in finished(start("publish", "e1", "e2", "e3"))]
    server.kill()
    server.start()
    second, second_lines = start("handle", "mailer", "4")
    answer = start("ask", "mailer", "how much?")
    assert finished(answer) == ["answer HOW MUCH?"]
    assert second.wait(30) == 0
    assert first_lines() == ["handling 0 e0"]
    assert second_lines() == [f"handling {event}" for event in [*published, "4 how much?"]]
    finished(start("trim"))
