"""The console in a browser: it never alters data, and it tells unknown, warning and outage apart. See test_console.py for the setup."""

import pytest
import servers
import test_console
import wire
from admin_client import session_id, wait_until_ready, with_admin_port
from test_console import By, Keys, WebDriverWait, click, fill, press, resize, see, shoot

pytestmark = test_console.pytestmark
browser = test_console.browser

LONG_SESSIONS = {**servers.QUICK, "maxSessionTimeout": 120_000}


def visit(browser, server, page):
    browser.get(f"http://127.0.0.1:{server.settings['admin.serverPort']}/#/{page}")


def sign_in(browser, server):
    browser.find_element(By.ID, "identity").click()
    fill(browser, "Password or token", (server.data_dir / "token").read_text())
    submit(browser, "Sign in")


def submit(browser, text):
    press(browser, text, "dialog")
    WebDriverWait(browser, 20).until(lambda _: not browser.find_elements(By.CSS_SELECTOR, "dialog"))


@pytest.fixture
def console(browser, make_server):
    """A server and a client of it. The browser is signed in."""
    server = wait_until_ready(make_server(with_admin_port(LONG_SESSIONS, extendedTypesEnabled="true")).start())
    resize(browser, "desk")
    visit(browser, server, "")
    sign_in(browser, server)
    return server, wire.open_session(server.port, timeout_ms=120_000)


def open_node(browser, server, path):
    visit(browser, server, f"tree{path}")
    see(browser, path[1:], "h1")
    wire.eventually(lambda: "Loading …" not in browser.find_element(By.CSS_SELECTOR, ".details").text, every_s=0.1)


def test_json_is_shown_as_it_is_stored(browser, console):
    server, client = console
    client.create("/json", rb'{"id":9007199254740993,"2":1.10,"1":1e400,"id":-0,"s":"\u00e9 \"{ }\" \\","e":[ ],"a":[{}]}')
    open_node(browser, server, "/json")
    expected = r"""{
  "id": 9007199254740993,
  "2": 1.10,
  "1": 1e400,
  "id": -0,
  "s": "\u00e9 \"{ }\" \\",
  "e": [],
  "a": [
    {}
  ]
}"""
    assert browser.find_element(By.CSS_SELECTOR, "pre").get_attribute("textContent") == expected


START, END = Keys.CONTROL + Keys.HOME + Keys.NULL, Keys.CONTROL + Keys.END + Keys.NULL
EDITS = [
    (b"a\r\nb\r\n", "", b"a\r\nb\r\n"),
    (b"a\r\nb\r\n", END + "c\nd", b"a\r\nb\r\nc\r\nd"),
    (b"a\nb\r\nc\rd\n", START + "x\n" + END + "y", b"x\na\nb\r\nc\rd\ny"),
    (b"a\n\r\n\rb", START + Keys.DOWN + Keys.DELETE, b"a\n\rb"),
    ("\ufeff\n\u00a0\U0001f600 \t".encode(), END + "x", "\ufeff\n\u00a0\U0001f600 \tx".encode()),
    (b'{"n":9007199254740993}', END + " ", b'{"n":9007199254740993} '),
    (b"\xff\xfe\r\n\xc3", END + " 00", b"\xff\xfe\r\n\xc3\x00"),
    (b"\xed\xa0\x80", "", b"\xed\xa0\x80"),
    (None, "", None),
]


def test_saving_changes_only_what_was_edited(browser, console):
    server, client = console
    for number, (before, keys, after) in enumerate(EDITS):
        client.create(f"/n{number}", before)
        open_node(browser, server, f"/n{number}")
        press(browser, "Edit")
        browser.find_element(By.CSS_SELECTOR, "dialog textarea").send_keys(keys)
        submit(browser, "Save")
        assert client.get_data(f"/n{number}")[0] == after, before


def test_an_acl_with_a_comma_survives_editing_and_copying(browser, console):
    server, client = console
    acl = [(31, "world", "anyone"), (1, "digest", " last, first:aGFzaA==")]
    client.create("/acl", acl=acl)
    open_node(browser, server, "/acl")
    press(browser, "Edit", "section:nth-of-type(3)")
    browser.find_element(By.CSS_SELECTOR, "dialog input[value=d]").click()
    submit(browser, "Save")
    see(browser, "Anyone: create children, read, write, change permissions")
    press(browser, "New node")
    fill(browser, "Name", "child")
    submit(browser, "Create")
    for path in ("/acl", "/acl/child"):
        assert [tuple(entry) for entry in client.ok(wire.GET_ACL, wire.string(path)).acl()] == [(23, "world", "anyone"), acl[1]]


def test_a_node_shows_its_kind_stat_and_history(browser, console):
    server, client = console
    client.ok(wire.CREATE_TTL, wire.ttl_record("/lease", 600_000, data=b"first"))
    stat = client.set_data("/lease", b"second")
    open_node(browser, server, "/lease")
    see(browser, "TTL node, deleted when it has no children and is not modified for 600000 ms")
    see(browser, f"mZxid\n0x{stat.mzxid:x}\n")
    see(browser, f"mtime\n{stat.mtime}\n")
    press(browser, "Show history")
    see(browser, "first\nACL world:anyone:cdrwa")
    browser.execute_script("scrollTo(0, 9999)")
    shoot(browser, "node-history")
    client.delete("/lease")
    see(browser, "Node /lease does not exist.")
    press(browser, "Reload history")
    see(browser, "Deleted")


def test_sessions_are_ended_whether_connected_or_not(browser, console):
    server, client = console
    gone = wire.open_session(server.port, timeout_ms=120_000)
    gone.create("/lock", flags=wire.EPHEMERAL)
    gone.close()
    click(browser, "Sessions")
    see(browser, session_id(gone), ".disconnected")
    press(browser, session_id(client))
    shoot(browser, "sessions-disconnected")
    press(browser, "End session …", ".disconnected")
    see(browser, "Its 1 ephemeral node will be deleted, which releases its locks:\n/lock", "dialog")
    shoot(browser, "end-session")
    submit(browser, "End session")
    assert client.exists("/lock") is None
    open_node(browser, server, "/lock")
    press(browser, "Show history")
    see(browser, "Deleted because its session was closed by its client or by an operator")
    visit(browser, server, f"sessions/{session_id(client)}")
    press(browser, "End session …", "tr.more")
    submit(browser, "End session")
    assert client.is_closed()
    see(browser, "No client is connected.")


def test_a_refresh_keeps_the_elements_of_the_page(browser, console):
    """A click is lost if its button is replaced between the press and the release."""
    server, client = console
    click(browser, "Sessions")
    see(browser, session_id(client))
    button = browser.find_element(By.ID, session_id(client))
    other = wire.open_session(server.port, timeout_ms=120_000)
    other.create("/node", b"one")
    see(browser, session_id(other))
    button.click()
    see(browser, "This session owns no ephemeral nodes.")

    open_node(browser, server, "/node")
    press(browser, "Hex")
    button = browser.find_element(By.XPATH, "//button[.='Edit']")
    client.set_data("/node", b"two")
    see(browser, "74 77 6f")
    button.click()
    assert browser.find_element(By.CSS_SELECTOR, "dialog textarea").get_attribute("value") == "two"


def test_a_failed_request_is_reported_on_the_page(browser, console):
    """The `browser` fixture fails the test if an error is not caught."""
    server, client = console
    client.create("/many")
    client.ok(wire.MULTI, wire.multi_record(*((wire.CREATE, wire.create_record(f"/many/n{number}")) for number in range(501))))
    open_node(browser, server, "/many")
    see(browser, "More", ".browser .children")
    press(browser, "Edit")
    browser.find_element(By.CSS_SELECTOR, "dialog textarea").send_keys("saved")
    browser.execute_script("""const original = fetch;
        fetch = (url, options) => options.method === "GET" ? Promise.reject(new TypeError("Failed to fetch")) : original(url, options);""")
    submit(browser, "Save")
    see(browser, "The server is not responding.", "#lost")
    press(browser, "More")
    see(browser, "The server is not responding.", ".browser .children")
    assert client.get_data("/many")[0] == b"saved"


def test_a_node_shows_its_changes_live(browser, console):
    server, client = console
    open_node(browser, server, "/live")
    see(browser, "live", ".feed .pill")
    client.create("/live", b"first")
    client.set_data("/live", b"second")
    client.delete("/live")
    client.create("/live", b"\xff\x00")
    client.create("/live/child", b"below")
    see(browser, "ff 00", ".feed")
    see(browser, "1 child")
    see(browser, "Created /live/child", ".feed")
    labels = lambda: [label.get_attribute("textContent") for label in browser.find_elements(By.CSS_SELECTOR, ".feed li b")]  # noqa: E731
    assert labels() == ["Created", "Created", "Deleted", "Data set", "Created"]
    browser.execute_script("scrollTo(0, 9999)")
    shoot(browser, "node-live-subtree")
    server.kill()
    see(browser, "reconnecting", ".feed .pill")
    wire.open_session(server.start().port).set_data("/live", b"after the restart")
    # The restart has replaced the token, so the console signs out, forgets what it has shown, and resumes anonymously.
    see(browser, "after the restart", ".feed")
    assert labels() == ["Data set"]
    browser.execute_script("scrollTo(0, 9999)")
    shoot(browser, "node-live")
    click(browser, "Sessions")
    wire.eventually(lambda: "Connections: 1\n" in servers.four_letters(server.port, b"srvr"), within_s=10)


def test_pages_that_need_an_operator_say_so(browser, make_server):
    server = make_server(with_admin_port(**{"enforce.auth.enabled": "true", "enforce.auth.schemes": "digest"})).start()
    visit(browser, wait_until_ready(server), "sessions")
    see(browser, "Sign in to do this.")
    assert "0 sessions" not in browser.find_element(By.CSS_SELECTOR, "main").text
    sign_in(browser, server)
    see(browser, "No client is connected.")


def colour(browser, selector):
    return browser.execute_script("return getComputedStyle(document.querySelector(arguments[0])).backgroundColor", selector)


def test_members_warnings_outages_and_unknown_states(browser):
    ensemble = servers.Ensemble(3, servers.QUICK).list_client_ports()
    first, second, third = ensemble.servers
    first.settings["admin.serverPort"] = servers.free_port()
    try:
        ensemble.start()
        resize(browser, "desk")
        visit(browser, wait_until_ready(first), "members")
        see(browser, "Voters: 3. Observers: 0.")
        see(browser, "in sync")
        third.terminate()
        see(browser, "not responding", ".pill.warning")
        cells = [cell.text for cell in browser.find_elements(By.CSS_SELECTOR, "tbody tr:last-child td")]
        assert cells[-4:] == ["unknown"] * 4
        shoot(browser, "members")
        for size in ("phone", "desk"):
            resize(browser, size)
            assert browser.execute_script("return document.documentElement.scrollWidth <= innerWidth")
            shoot(browser, f"members-{size}")
        click(browser, "Overview")
        see(browser, "2 of 3 servers", ".verdict.warning")
        see(browser, "The charts are incomplete.")
        warning = colour(browser, ".verdict i"), colour(browser, ".server:last-child .pill")
        shoot(browser, "overview-warning")
        second.terminate()
        see(browser, "not responding", ".server:last-child .pill.outage")
        outage = colour(browser, ".verdict.broken i"), colour(browser, ".server:last-child .pill")
        assert "tolerates" not in browser.find_element(By.CSS_SELECTOR, ".findings").text
        assert warning[0] != outage[0] and warning[1] != outage[1]
        shoot(browser, "overview-outage")
        script = """const [done] = arguments;
            const server = { id: 3, error: "status unknown: timed out" };
            import("./console/members.js").then(({ statePill }) => done(statePill(server, []).className));"""
        assert browser.execute_async_script(script) == "pill unknown"
    finally:
        ensemble.remove()
