"""Under the unit's sandbox, the saved membership and the record of a moved directory still protect the data."""

import re
import shutil

import pytest
import servers
import test_members
from directories import read, until, wait_for_service, write
from namespaces import unshare
from sessions import end
from test_members import operator, reconfig

pytestmark = [pytest.mark.falconer_only("Falconer's own records"), pytest.mark.needs("namespaces"), pytest.mark.time_limit(120)]

crew = test_members.crew

UNIT = (servers.ROOT / "tuning/falconer.service").read_text()
# As with `ProtectSystem=strict`, only the data directory stays writable. systemd creates it if it is missing.
SANDBOX = 'mkdir -p "$0/data"; mount --bind "$0" "$0"; mount --bind "$0/data" "$0/data"; mount -o remount,bind,ro "$0"; exec "$@"'
JOINING = "joining the saved membership"


def sandbox(server, state_root):
    """Gives the server's next runs the state directories of the packaged unit, and nothing else beside its data."""
    directories = [state_root / name for name in re.search("^StateDirectory=(.*)", UNIT, re.MULTILINE)[1].split()]
    for directory in directories:
        directory.mkdir(exist_ok=True)
    variable = f"STATE_DIRECTORY={':'.join(map(str, directories))}"
    server.prefix = [*unshare("--mount"), "sh", "-ec", SANDBOX, str(server.home), "env", variable]
    return server


def saved(state_root):
    return "".join(path.read_text() for path in state_root.glob("*/*.members"))


def wipe(server):
    server.kill()
    shutil.rmtree(server.data_dir)
    server.data_dir.mkdir()
    (server.data_dir / "myid").write_text("1\n")


def change(crew, **arguments):
    client = operator(crew.members[1])
    reconfig(client, **arguments)
    end(client)


def grow_to_three(crew):
    # A server cannot vote before it serves, and these two must later elect a leader by themselves.
    wait_for_service(crew.add(2))
    wait_for_service(crew.add(3))
    change(crew, joining=crew.spec(2, 3))


@pytest.mark.parametrize("has_dynamic_file", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_wiped_member_joins_the_saved_membership(crew, tmp_path, has_dynamic_file):
    first = wait_for_service(crew.add(1))
    first.kill()
    if has_dynamic_file:
        dynamic = first.settings["dynamicConfigFile"] = first.home / "zoo.cfg.dynamic"
        dynamic.write_text(f"server.1={first.settings.pop('server.1')}\n")
    sandbox(first, tmp_path).start()
    grow_to_three(crew)
    names = write(first, "node")
    until(first.log, lambda: "server.3" in saved(tmp_path))
    assert "cannot save" not in first.log()

    wipe(first)
    assert read(first.start()) == names
    assert JOINING in first.log()


@pytest.mark.slow
def test_a_membership_beside_the_configuration_is_found_and_then_overridden(crew, tmp_path):
    first = wait_for_service(crew.add(1))
    grow_to_three(crew)
    names = write(first, "node")
    until(first.log, (first.home / "zoo.cfg.members").exists)

    wipe(first)
    assert read(sandbox(first, tmp_path).start()) == names
    assert JOINING in first.log()

    change(crew, leaving="2,3")
    until(first.log, lambda: "server.1" in saved(tmp_path) and "server.3" not in saved(tmp_path))
    for number in (2, 3):
        crew.members[number].kill()
    wipe(first)
    assert read(first.start()) == set()


def test_a_server_whose_directory_was_moved_does_not_restart_empty(make_server, tmp_path):
    server = sandbox(make_server({}), tmp_path).start()
    names = write(server, "node")
    moved = server.data_dir.rename(server.home / "moved")
    until(server.log, lambda: "no longer leads to the directory in use" in server.log())
    server.terminate()

    server.spawn()
    until(server.log, lambda: server.serves() or not server.alive())
    assert "lacks acknowledged writes" in server.log()
    assert server.wait() == 3

    shutil.rmtree(server.data_dir)
    moved.rename(server.data_dir)
    assert read(server.start()) == names
    assert list(tmp_path.glob("*/*")) == []
