"""Another client changes, deletes or recreates each node of a recipe command. The command never hangs or falsely succeeds."""

import itertools

import pytest
from command_line import connected
from test_cli import Cli
from wire import eventually

pytestmark = pytest.mark.falconer_only("these are Falconer's own commands")

PROGRAM = "sh -c 'touch started; until [ -e released ]; do sleep 0.02; done; touch finished'"
COMMANDS = {"lock": "lock {}/node", "elect": "elect {}/node", "member": "member {}/node", "queue": "queue take {}/node"}


def subtree(client, root):
    return [root, *(path for name in sorted(client.get_children(root)) for path in subtree(client, f"{root}/{name}"))]


def disturb(client, path, action):
    if action == "change":
        client.set(path, b"other")
        return
    multi = client.transaction()
    for below in reversed(subtree(client, path)):
        multi.delete(below)
    if action == "recreate":
        multi.create(path, b"other")
    assert not any(isinstance(result, Exception) for result in multi.commit())


@pytest.mark.slow
@pytest.mark.sample(action="recreate")
@pytest.mark.parametrize("action", ["change", "delete", "recreate"])
@pytest.mark.parametrize("command", COMMANDS)
def test_a_disturbed_command_ends_honestly(server, base, tmp_path, command, action):
    cli = Cli(server, tmp_path)
    with connected(server.hosts) as client:
        for number in itertools.count():
            root = client.create(f"{base}/{number}")
            if command == "queue":
                cli.prints(f"falconer queue put {root}/node item")
            with cli.start(f"exec falconer {COMMANDS[command].format(root)} -- {PROGRAM}") as process:
                try:
                    eventually((tmp_path / "started").exists)
                    nodes = subtree(client, root)
                    held = [path for path in nodes if client.exists(path).ephemeralOwner]
                    victim = nodes[number]
                    disturb(client, victim, action)
                    is_lost = action != "change" and any(f"{path}/".startswith(f"{victim}/") for path in held)
                    if not is_lost:
                        (tmp_path / "released").touch()
                    output = process.communicate(timeout=20)[0]
                finally:
                    process.kill()

            assert process.returncode == 75 if is_lost else process.returncode in (0, 1, 75), (victim, output)
            if process.returncode == 0:
                assert (tmp_path / "finished").exists(), victim
            if action == "recreate" and victim in held:
                assert client.get(victim)[0] == b"other"
            for name in ("started", "released", "finished"):
                (tmp_path / name).unlink(missing_ok=True)
            if victim == nodes[-1]:
                return
