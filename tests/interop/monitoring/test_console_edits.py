"""The console's dialogs in a browser: conflicts, ACLs, typed text and error messages. See test_console.py for the setup."""

import pytest
import test_console
import wire
from admin_client import request, token, wait_until_ready, with_admin_port
from kazoo.client import KazooClient
from kazoo.security import make_digest_acl
from selenium.webdriver import ActionChains
from selenium.webdriver.support.ui import Select
from test_console import By, Keys, WebDriverWait, fill, press, resize, see, shoot
from test_console_data import LONG_SESSIONS, open_node, sign_in, submit, visit

pytestmark = test_console.pytestmark
browser = test_console.browser

PRIVATE = [make_digest_acl("app", "secret", all=True)]
ACL_CARD = "section:nth-of-type(3)"


@pytest.fixture
def console(browser, make_server):
    """A server and a kazoo client with the password of the user `app`. The browser is signed in."""
    server = wait_until_ready(make_server(with_admin_port(LONG_SESSIONS)).start())
    client = KazooClient(server.hosts, timeout=120, auth_data=[("digest", "app:secret")])
    client.start(30)
    resize(browser, "desk")
    visit(browser, server, "")
    sign_in(browser, server)
    yield server, client
    client.stop()


def find(browser, selector):
    return browser.find_element(By.CSS_SELECTOR, selector)


def replace(client, path, data, acl=None):
    client.delete(path)
    client.create(path, data, acl)


def sign_in_as(browser, user, password):
    fill(browser, "User", user)
    fill(browser, "Password or token", password)
    submit(browser, "Sign in")


def test_an_edit_does_not_overwrite_a_replaced_node(browser, console):
    server, client = console
    client.create("/config", b"old")
    open_node(browser, server, "/config")
    press(browser, "Edit")
    find(browser, "dialog textarea").send_keys(" and mine")
    replace(client, "/config", b"theirs")
    press(browser, "Save", "dialog")
    see(browser, "/config has been deleted and created again.", "dialog")
    see(browser, "theirs", "dialog .other")
    shoot(browser, "conflict-replaced")

    # The retry is tied to the value that the conflict has shown.
    client.set("/config", b"second")
    press(browser, "Overwrite anyway", "dialog")
    see(browser, "second", "dialog .other")
    client.set("/config", b"third")
    press(browser, "Overwrite anyway", "dialog")
    see(browser, "keeps changing", "dialog")
    assert client.get("/config")[0] == b"third"
    client.set("/config", b"fourth")
    submit(browser, "Overwrite anyway")
    assert client.get("/config")[0] == b"old and mine"


def test_an_acl_or_a_child_is_not_given_to_a_replaced_node(browser, console):
    server, client = console
    client.create("/node")
    open_node(browser, server, "/node")
    press(browser, "Edit", ACL_CARD)
    replace(client, "/node", b"secret", PRIVATE)
    press(browser, "Save", "dialog")
    see(browser, "User app: all permissions", "dialog .other")
    shoot(browser, "conflict-acl")
    assert client.get_acls("/node")[0] == PRIVATE
    submit(browser, "Cancel")

    see(browser, "User app: all permissions")
    press(browser, "New node")
    fill(browser, "Name", "child")
    replace(client, "/node", b"")
    press(browser, "Create", "dialog")
    see(browser, "Anyone: all permissions", "dialog .other")
    assert client.get_children("/node") == []
    submit(browser, "Create anyway")
    assert client.get_children("/node") == ["child"]


def test_delete_spares_nodes_that_have_replaced_others(browser, console):
    server, client = console
    client.create("/jobs/group/old", makepath=True)
    open_node(browser, server, "/jobs/group/old")
    press(browser, "Delete")
    see(browser, "This cannot be undone.", "dialog")
    replace(client, "/jobs/group/old", b"another")
    press(browser, "Delete node", "dialog")
    see(browser, "another", "dialog .other")
    submit(browser, "Cancel")

    visit(browser, server, "tree/jobs")
    see(browser, "2 descendants")
    press(browser, "Delete")
    see(browser, "2 descendants will also be deleted.", "dialog")
    client.delete("/jobs/group/old")
    client.create("/jobs/new")
    press(browser, "Delete 3 nodes", "dialog")
    see(browser, "Nodes below /jobs have been created or deleted.", "dialog")
    see(browser, "group\nnew", "dialog .other")
    shoot(browser, "conflict-delete")
    assert client.exists("/jobs/new")
    submit(browser, "Delete 3 nodes anyway")
    assert not client.exists("/jobs")


def test_same_as_parent_copies_ids_that_the_operator_cannot_see(browser, console):
    server, client = console
    ops = make_digest_acl("ops", "pw", read=True, create=True)
    assert request(server, "PUT", "/api/acl?path=/", token(server), f"world:anyone:cdrwa,digest:{ops.id.id}:cdrwa").status == 200
    client.create("/app", acl=[*PRIVATE, ops])
    find(browser, "#identity").click()
    find(browser, "#identity").click()
    sign_in_as(browser, "ops", "pw")
    open_node(browser, server, "/app")
    press(browser, "New node")
    fill(browser, "Name", "child")
    submit(browser, "Create")
    assert client.get_acls("/app/child")[0] == [*PRIVATE, ops]


def test_the_acl_editor_hashes_a_password(browser, console):
    server, client = console
    client.create("/node")
    open_node(browser, server, "/node")
    press(browser, "Edit", ACL_CARD)
    press(browser, "Remove", "dialog")
    press(browser, "Add entry", "dialog")
    user = find(browser, "dialog [aria-label=ID]")
    user.send_keys("app:secret")
    press(browser, "Save", "dialog")
    see(browser, "A user name has no colon.", "dialog")
    user.clear()
    user.send_keys("app")
    kind = Select(find(browser, "dialog [aria-label='Kind of secret']"))
    kind.select_by_value("hash")
    find(browser, "dialog [aria-label=Hash]").send_keys("secret")
    press(browser, "Save", "dialog")
    see(browser, "To enter a password, choose Password.", "dialog")
    kind.select_by_value("password")
    find(browser, "dialog [aria-label=Password]").send_keys("secret")
    shoot(browser, "acl-password")
    submit(browser, "Save")
    assert client.get_acls("/node")[0] == PRIVATE

    see(browser, "User app: all permissions")
    press(browser, "Edit", ACL_CARD)
    find(browser, "dialog [aria-label=ID]").send_keys("2")
    press(browser, "Save", "dialog")
    see(browser, "This hash belongs to app.", "dialog")


def test_typed_text_survives_escape_and_a_restart(browser, console):
    server, client = console
    client.create("/draft")
    open_node(browser, server, "/draft")
    press(browser, "Edit")
    find(browser, "dialog textarea").send_keys(Keys.ESCAPE)
    WebDriverWait(browser, 20).until(lambda _: not browser.find_elements(By.CSS_SELECTOR, "dialog"))

    press(browser, "Edit")
    find(browser, "dialog textarea").send_keys("an hour of work")
    for _ in range(3):
        ActionChains(browser).send_keys(Keys.ESCAPE).perform()
        see(browser, "Your input is not saved.", "dialog[open]")
    server.kill()
    wait_until_ready(server.start())
    see(browser, "Your sign-in has ended.", "#notice")
    press(browser, "Save", "dialog")
    see(browser, "Sign in again, and then choose “Save”.", "dialog")
    shoot(browser, "sign-in-ended")
    press(browser, "Sign in again", "dialog")
    fill(browser, "Password or token", (server.data_dir / "token").read_text())
    press(browser, "Sign in", "dialog")
    see(browser, "token", "#identity")
    wire.eventually(lambda: "has ended" not in find(browser, "dialog").text)
    submit(browser, "Save")
    assert client.retry(client.get, "/draft")[0] == b"an hour of work"


def test_errors_are_explained(browser, console):
    server, client = console
    open_node(browser, server, "/zookeeper")
    press(browser, "Delete")
    press(browser, "Delete 3 nodes", "dialog")
    see(browser, "/zookeeper is a system node, and cannot be deleted.", "dialog")
    submit(browser, "Cancel")

    client.create("/app")
    open_node(browser, server, "/app")
    press(browser, "New node")
    fill(browser, "Name", "a\u009fb")
    press(browser, "Create", "dialog")
    see(browser, "is not a valid path. It contains U+009F. A name cannot contain control characters", "dialog")
    fill(browser, "Name", "a/b")
    press(browser, "Create", "dialog")
    see(browser, "“a/b” is not a valid name: a name cannot contain a slash.", "dialog")
    submit(browser, "Cancel")

    press(browser, "Delete")
    see(browser, "This cannot be undone.", "dialog")
    client.create("/app/child")
    press(browser, "Delete node", "dialog")
    see(browser, "1 descendant will also be deleted.", "dialog")
    client.create("/app/more")
    press(browser, "Delete 2 nodes anyway", "dialog")
    see(browser, "Delete 3 nodes anyway", "dialog")
    assert "nodes_max" not in find(browser, "dialog").text
