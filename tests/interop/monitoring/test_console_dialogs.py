"""Every dialog of the console does only what was meant: with double clicks, with Cancel at each moment, and on a link that delays each
response by two seconds. See test_console.py for the setup.
"""

import contextlib
import threading

import pytest
import test_console
import test_console_edits
import wire
from admin_client import session_id, token
from kazoo.security import make_digest_acl
from selenium.webdriver import ActionChains
from test_console import By, Keys, button, fill, press, resize, see, shoot
from test_console_access import type_keys, wait_for_no_dialog
from test_console_data import open_node, sign_in, submit, visit
from test_console_edits import ACL_CARD, PRIVATE, find

pytestmark = test_console.pytestmark
browser = test_console.browser
console = test_console_edits.console

DELAY_MS = 2000


def delay_responses(browser, latency_ms=DELAY_MS):
    browser.execute_cdp_cmd("Network.enable", {})
    conditions = {"offline": False, "latency": latency_ms, "downloadThroughput": -1, "uploadThroughput": -1}
    browser.execute_cdp_cmd("Network.emulateNetworkConditions", conditions)


def centre(browser, element):
    script = """arguments[0].scrollIntoView({ block: "nearest" });
        const box = arguments[0].getBoundingClientRect();
        return { x: box.x + box.width / 2, y: box.y + box.height / 2 };"""
    return browser.execute_script(script, element)


def click_at(browser, point, count=1):
    """`count` is 2 for the second half of a double click, however long the test took to send it."""
    for kind in ("mousePressed", "mouseReleased"):
        browser.execute_cdp_cmd("Input.dispatchMouseEvent", {"type": kind, "button": "left", "clickCount": count, **point})


def double_click(browser, element):
    point = centre(browser, element)
    click_at(browser, point)
    click_at(browser, point, 2)


def dialogs(browser):
    return browser.find_elements(By.CSS_SELECTOR, "dialog[open]")


class Scene:
    """The page of /app/node, and the way through each dialog that changes something."""

    def __init__(self, browser, server, client):
        self.browser, self.server, self.client = browser, server, client
        client.create("/app/node", b"old", makepath=True)
        self.owner = wire.open_session(server.port, timeout_ms=120_000)
        self.owner.create("/app/node/lock", flags=wire.EPHEMERAL)

    def state(self):
        return self.client.exists("/app/node")

    def open(self, name):
        """Opens a dialog with a double click, fills it in, and returns its button."""
        browser = self.browser
        if name == "end":
            visit(browser, self.server, f"sessions/{session_id(self.owner)}")
        else:
            open_node(browser, self.server, "/app/node")
        opener, within, action = {
            "data": ("Edit", "main", "Save"),
            "acl": ("Edit", ACL_CARD, "Save"),
            "create": ("New node", "main", "Create"),
            "delete": ("Delete", "main", "Delete 2 nodes"),
            "end": ("End session …", "main", "End session"),
        }[name]
        double_click(browser, button(browser, opener, within))
        assert len(dialogs(browser)) == 1
        if name == "data":
            find(browser, "dialog textarea").send_keys(" and mine")
        elif name == "acl":
            find(browser, "dialog input[value=d]").click()
        elif name == "create":
            fill(browser, "Name", "n-")
            find(browser, "dialog option[value=sequential]").click()
        return button(browser, action, "dialog")


@pytest.fixture
def scene(browser, console):
    return Scene(browser, *console)


@pytest.mark.parametrize("name", ["data", "acl", "create", "delete", "end"])
def test_a_dialog_stays_until_its_request_has_an_outcome(browser, scene, name):
    before = scene.state()
    scene.open(name)
    submit(browser, "Cancel")
    assert scene.state() == before

    action = scene.open(name)
    delay_responses(browser)
    # The response must not arrive before the test has cancelled, however slow the machine is.
    browser.execute_script("""const send = fetch;
        const released = new Promise((resolve) => { window.release = resolve; });
        window.writes = 0;
        fetch = async (url, options) => {
          const response = send(url, options);
          if (options.method !== "GET") { writes += 1; await released; }
          return response;
        };""")
    double_click(browser, action)
    press(browser, "Cancel", "dialog")
    for _ in range(3):
        type_keys(browser, Keys.ESCAPE)
        see(browser, "It is too late to cancel", "dialog[open]")
    shoot(browser, f"too-late-{name}")
    browser.execute_script("release()")
    see(browser, "The change has been applied.", "#notice")
    wait_for_no_dialog(browser)
    assert scene.state() != before
    assert browser.execute_script("return writes") == 1


@pytest.mark.parametrize("name", ["data", "acl", "create", "delete"])
def test_input_aimed_at_a_button_does_not_confirm_the_retry(browser, scene, name):
    action = scene.open(name)
    scene.client.set("/app/node", b"theirs")
    scene.client.set_acls("/app/node", [*PRIVATE, *scene.client.get_acls("/app/node")[0]])
    theirs = scene.state()
    # A click in the very moment in which the retry appears.
    browser.execute_script("""const retry = document.querySelector("dialog button.danger[type=button]");
        new MutationObserver((_, observer) => {
          if (retry.hidden) return;
          observer.disconnect();
          retry.click();
        }).observe(retry, { attributes: true });""")
    point = centre(browser, action)
    click_at(browser, point)
    see(browser, "Your change was not applied.", "dialog")
    retry = find(browser, "dialog button.danger[type=button]")
    wire.eventually(retry.is_enabled)
    shoot(browser, f"retry-{name}")

    click_at(browser, centre(browser, retry), 2)
    click_at(browser, point)
    type_keys(browser, Keys.ENTER, Keys.SPACE)
    assert retry.is_enabled() and scene.state() == theirs

    # A second conflict shows its retry where the first one was clicked, unless the dialog moves it.
    scene.client.set("/app/node", b"second")
    scene.client.set_acls("/app/node", scene.client.get_acls("/app/node")[0])
    theirs = scene.state()
    point = centre(browser, retry)
    click_at(browser, point)
    wire.eventually(retry.is_enabled)
    click_at(browser, point)
    assert retry.is_enabled() and scene.state() == theirs
    shoot(browser, f"retry-again-{name}")
    retry.click()
    wait_for_no_dialog(browser)
    assert scene.state() != theirs


def test_a_double_click_removes_one_acl_entry(browser, console):
    server, client = console
    acl = [make_digest_acl(user, "secret", all=True) for user in ("ann", "bob", "cay", "app")]
    client.create("/node", acl=acl)
    open_node(browser, server, "/node")
    press(browser, "Edit", ACL_CARD)
    press(browser, "Remove", "dialog")
    click_at(browser, centre(browser, button(browser, "Remove", "dialog")), 2)
    submit(browser, "Save")
    assert client.get_acls("/node")[0] == acl[1:]


def test_a_double_click_leaves_the_focus_in_a_new_acl_entry(browser, scene):
    scene.open("acl")
    double_click(browser, button(browser, "Add entry", "dialog"))
    assert browser.switch_to.active_element == find(browser, "dialog li:nth-child(2) [aria-label=ID]")


def test_a_key_that_is_held_down_confirms_nothing(browser, scene):
    action = scene.open("delete")
    browser.execute_script("arguments[0].focus()", action)
    key = {"type": "keyDown", "key": "Enter", "text": "\r", "windowsVirtualKeyCode": 13}
    browser.execute_cdp_cmd("Input.dispatchKeyEvent", {**key, "autoRepeat": True})
    assert action.is_enabled() and scene.state()
    browser.execute_cdp_cmd("Input.dispatchKeyEvent", key)
    wire.eventually(lambda: not scene.state())


def test_cancel_aborts_a_sign_in(browser, console):
    server, _ = console
    double_click(browser, find(browser, "#identity"))
    assert not dialogs(browser)
    find(browser, "#identity").click()
    see(browser, str(server.data_dir / "token"), "dialog")
    shoot(browser, "sign-in")
    fill(browser, "Password or token", token(server)["Authorization"].split()[1])
    delay_responses(browser, 60_000)
    press(browser, "Sign in", "dialog")
    type_keys(browser, Keys.ESCAPE)
    wait_for_no_dialog(browser)
    assert browser.execute_script("return sessionStorage.length") == 0


def test_the_backup_card_follows_a_sign_in_at_once(browser, console):
    server, _ = console
    find(browser, "#identity").click()
    see(browser, "Sign in to download or restore a backup")
    browser.execute_script("""const send = fetch;
        fetch = (url, options) => (url === "api/ensemble" ? new Promise(() => {}) : send(url, options));""")
    sign_in(browser, server)
    assert "Download a backup" in find(browser, ".backup").text


def test_the_buttons_of_a_node_leave_with_its_address(browser, console):
    server, client = console
    client.create("/app/A/child", makepath=True)
    client.create("/app/B")
    open_node(browser, server, "/app/A")
    delete = button(browser, "Delete")
    delay_responses(browser)
    delete.click()
    see(browser, "Delete /app/A?", "dialog")
    buttons = browser.execute_async_script("""const [done] = arguments;
        addEventListener("hashchange", () => done([...document.querySelectorAll("main button, dialog[open]")]
          .filter((one) => one.checkVisibility()).map((one) => one.textContent)));
        location.hash = "#/tree/app/B";""")
    assert buttons == []
    shoot(browser, "node-loading")
    press(browser, "Delete")
    see(browser, "Delete /app/B?", "dialog")
    submit(browser, "Delete node")
    assert client.get_children("/app") == ["A"]


def test_a_session_that_ends_after_back_leaves_the_address_alone(browser, scene):
    open_node(browser, scene.server, "/app")
    action = scene.open("end")
    delay_responses(browser)
    action.click()
    browser.back()
    wait_for_no_dialog(browser)
    assert browser.current_url.endswith("#/tree/app")


def test_the_name_to_type_is_shown_whole_on_a_phone(browser, console):
    server, client = console
    name = "two  spaces-" + "0123456789abcdef" * 4
    for number in range(11):
        client.create(f"/{name}/{number}", makepath=True)
    resize(browser, "phone")
    visit(browser, server, f"tree/{name}")
    press(browser, "Delete")
    see(browser, "11 descendants", "dialog")
    shoot(browser, "delete-phone")
    assert find(browser, "dialog label").get_property("innerText") == f"Type {name} to confirm"
    box = find(browser, "dialog")
    assert box.get_property("scrollWidth") == box.get_property("clientWidth")


def test_delete_notices_a_new_acl_and_new_data_below(browser, console):
    server, client = console
    client.create("/app/group/leaf", makepath=True)
    changes = [
        ("/app/group/leaf", "Delete node", lambda: client.set_acls("/app/group/leaf", PRIVATE), "The ACL of /app/group/leaf has changed."),
        ("/app", "Delete 3 nodes", lambda: client.set_acls("/app", PRIVATE), "The ACL of /app has changed."),
        ("/app/group", "Delete 2 nodes", lambda: client.set("/app/group/leaf", b"new"), "of a node below /app/group has changed."),
    ]
    for path, action, change, message in changes:
        open_node(browser, server, path)
        press(browser, "Delete")
        confirm = button(browser, action, "dialog")
        change()
        confirm.click()
        see(browser, message, "dialog")
        shoot(browser, f"delete-conflict-{path.count('/')}")
        submit(browser, "Cancel")
        assert client.exists("/app/group/leaf")


@contextlib.contextmanager
def churning(client, path):
    """Keeps replacing a child of `path`, for as long as that exists."""
    stop = threading.Event()

    def churn():
        while not stop.wait(0.05):
            replacement = client.transaction()
            replacement.delete(f"{path}/0")
            replacement.create(f"{path}/0")
            replacement.commit()

    thread = threading.Thread(target=churn)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def test_a_subtree_that_keeps_changing_is_deleted_knowingly(browser, console):
    server, client = console
    client.create("/queue/0", makepath=True)
    open_node(browser, server, "/queue")
    with churning(client, "/queue"):
        press(browser, "Delete")
        press(browser, "Delete 2 nodes", "dialog")
        see(browser, "keeps changing, so another attempt deletes whatever it holds then.", "dialog")
        shoot(browser, "delete-busy")
        # Many nodes still need the typed name.
        for number in range(1, 12):
            client.create(f"/queue/{number}")
        press(browser, "Delete 2 nodes anyway", "dialog")
        press(browser, "Delete 13 nodes anyway", "dialog")
        see(browser, "Type queue exactly to confirm.", "dialog")
        fill(browser, "Type queue to confirm", "queue")
        submit(browser, "Delete 13 nodes anyway")
    assert not client.exists("/queue")


def test_an_acl_conflict_shows_a_changed_password(browser, console):
    server, client = console
    client.create("/node", acl=[*PRIVATE, make_digest_acl("ann", "old", read=True)])
    open_node(browser, server, "/node")
    press(browser, "Edit", ACL_CARD)
    client.set_acls("/node", [*PRIVATE, make_digest_acl("ann", "new", read=True)])
    press(browser, "Save", "dialog")
    see(browser, "The password of ann has changed.", "dialog .other")
    assert "password of app" not in find(browser, "dialog").text
    shoot(browser, "conflict-password")


def test_an_invalid_acl_entry_is_named_on_a_phone(browser, console):
    server, client = console
    client.create("/node", acl=PRIVATE)
    resize(browser, "phone")
    open_node(browser, server, "/node")
    press(browser, "Edit", ACL_CARD)
    assert find(browser, "dialog [aria-label=ID]").size["width"] > 250
    press(browser, "Add entry", "dialog")
    press(browser, "Save", "dialog")
    see(browser, "ACL entry 2 is invalid. A digest entry needs a user and a password.", "dialog")
    find(browser, "dialog li:last-child option[value=ip]").click()
    ActionChains(browser).send_keys_to_element(find(browser, "dialog li:last-child [aria-label=ID]"), "10.0.0.300").perform()
    press(browser, "Save", "dialog")
    see(browser, "ACL entry 2 (ip:10.0.0.300) is invalid: the id must be an IP address", "dialog")
    shoot(browser, "acl-phone")
