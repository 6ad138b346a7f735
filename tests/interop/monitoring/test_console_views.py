"""The console's pages in a browser: they show what is true now, or say that they cannot. See test_console.py for the setup."""

import signal
import socket

import pytest
import servers
import test_console
import test_console_edits
import wire
from admin_client import get_json, session_id, wait_until_ready
from slow_links import SlowEnsemble, Speed
from test_console import Keys, click, press, resize, see, shoot
from test_console_data import open_node, sign_in, submit, visit
from test_console_edits import PRIVATE, find

pytestmark = test_console.pytestmark
browser = test_console.browser
console = test_console_edits.console


def start_with_consoles(ensemble):
    for server in ensemble.list_client_ports().servers:
        server.settings["admin.serverPort"] = servers.free_port()
    for server in ensemble.start().servers:
        wait_until_ready(server)
    return ensemble.servers


@pytest.fixture
def three(browser):
    ensemble = servers.Ensemble(3, servers.QUICK)
    resize(browser, "desk")
    try:
        yield start_with_consoles(ensemble)
    finally:
        ensemble.remove()


def texts(browser, selector):
    return browser.execute_script("return [...document.querySelectorAll(arguments[0])].map((one) => one.textContent)", selector)


def wait_for_names(browser, names):
    script = "return [...document.querySelectorAll('.browser .children a')].map((one) => one.title)"
    listed = lambda: browser.execute_script(script)  # noqa: E731
    wire.eventually(lambda: listed() == names, every_s=0.2, describe=lambda: str(set(listed()) ^ set(names)))


def create_all(client, paths, **options):
    transaction = client.transaction()
    for path in paths:
        transaction.create(path, **options)
    return transaction.commit()


@pytest.mark.parametrize("fault", [signal.SIGSTOP, signal.SIGKILL], ids=["frozen", "killed"])
def test_the_overview_of_a_dead_server_is_unknown_and_links_to_the_others(browser, three, fault):
    first, second, third = three
    visit(browser, first, "")
    see(browser, "Healthy: 3 servers")
    # The headline must not wait for a request to time out.
    browser.execute_script("AbortSignal.timeout = () => new AbortController().signal")
    first.child.send_signal(fault)
    see(browser, "The state is unknown.", "h1")
    assert "Healthy" not in find(browser, "main").text
    assert texts(browser, "#lost a") == [f"http://127.0.0.1:{server.settings['admin.serverPort']}/" for server in (second, third)]
    shoot(browser, f"overview-unknown-{fault.name}")
    if fault == signal.SIGSTOP:
        first.child.send_signal(signal.SIGCONT)
        see(browser, "Healthy: 3 servers")
        assert "unknown." not in find(browser, "main").text
    else:
        find(browser, "#lost a").click()
        see(browser, "2 of 3 servers")


def test_another_frozen_server_leaves_the_state_known(browser, three):
    leader, _, follower = sorted(three, key=lambda server: servers.mode(server) != "leader")
    visit(browser, leader, "")
    see(browser, "Healthy: 3 servers")
    follower.child.send_signal(signal.SIGSTOP)
    see(browser, "2 of 3 servers")
    assert "catching up" not in find(browser, ".findings").text
    shoot(browser, "overview-peer-frozen")
    for page in "Sessions", "Tree":
        click(browser, page)
        see(browser, "is not included")
        wire.eventually(lambda: not find(browser, "#lost").is_displayed())


def test_consoles_on_other_hosts_are_named_as_they_can_be_reached(browser, console):
    script = """const [servers, done] = arguments;
        import("./console/outage.js").then(({ rememberConsoles, showOutage }) => {
          rememberConsoles({ servers });
          showOutage("", 0);
          done([...document.querySelectorAll("#lost li")].map((item) => item.textContent));
        });"""
    listeners = [{"address": "127.0.0.1:8080"}, {"address": "0.0.0.0:8080"}, {"address": "[::]:8443", "https_only": True}, {}]
    members = [{"id": id, "address": f"zk{id}.example:2181", "status": {"admin": admin}} for id, admin in enumerate(listeners, 1)]
    assert browser.execute_async_script(script, members) == [
        "Server 1 accepts only local callers: ssh -L 8080:127.0.0.1:8080 zk1.example",
        "Server 2: http://zk2.example:8080/",
        "Server 3: https://zk3.example:8443/",
    ]


def test_a_partition_is_shown_and_heals(browser):
    speed = Speed()
    ensemble = SlowEnsemble(3, speed, servers.QUICK)
    try:
        first = start_with_consoles(ensemble)[0]
        resize(browser, "desk")
        visit(browser, first, "")
        see(browser, "Healthy: 3 servers")
        speed.round_trip_ms = 3_600_000
        see(browser, "No leader", ".verdict.broken")
        shoot(browser, "partition-overview")
        click(browser, "Tree")
        see(browser, "This server is not serving clients", "#lost")
        assert len(texts(browser, "#lost a")) == 2
        shoot(browser, "partition-tree")
        speed.round_trip_ms = 0
        for proxy in ensemble.proxies:
            proxy.disconnect()
        see(browser, "zookeeper", ".browser .children")
        see(browser, "live", ".feed .pill")
    finally:
        ensemble.remove()


def test_charts_show_no_zero_for_lost_history(browser, three):
    first, second, _ = three
    client = wire.open_session(second.port)
    visit(browser, first, "")
    connections = lambda: texts(browser, ".chart .now b")[-1]  # noqa: E731
    see(browser, "Requests, last minute", ".server")
    see(browser, "last 2 s", ".chart footer")
    wire.eventually(lambda: connections() == "1", every_s=0.2, describe=connections)
    second.kill()
    client.close()
    wire.eventually(lambda: connections() == "unknown", every_s=0.2, describe=connections)
    wait_until_ready(second.start())
    browser.refresh()
    see(browser, "Healthy: 3 servers")
    wire.eventually(lambda: connections() == "0", every_s=0.2, describe=connections)
    # The other servers have figures for the time before the restart, but the line must not use them alone.
    line_start, shading_end = browser.execute_script("""const chart = document.querySelector(".chart:last-child");
        const line = [...chart.querySelectorAll("path.line")].at(-1).getBBox();
        const shading = chart.querySelector("path.partial").getBBox();
        return [line.x, shading.x + shading.width];""")
    assert line_start > shading_end > 0
    browser.execute_script("scrollTo(0, 9999)")
    shoot(browser, "charts-after-restart")


def test_protected_names_leave_the_page_at_sign_out(browser, console):
    server, client = console
    client.create("/vault", acl=PRIVATE)
    open_node(browser, server, "/")
    see(browser, "live", ".feed .pill")
    client.create("/vault/hidden-name", b"hidden-value", PRIVATE, ephemeral=True)
    see(browser, "hidden-value", ".feed")
    find(browser, "input[type=search]").send_keys("hidden", Keys.ENTER)
    see(browser, "1 node with “hidden”")
    find(browser, "#identity").click()
    assert "hidden-" not in browser.page_source
    see(browser, "vault", ".browser .children")
    assert "hidden-" not in browser.page_source
    open_node(browser, server, "/vault")
    see(browser, "The ACL of /vault denies read access.\nSign in")
    shoot(browser, "node-denied")

    sign_in(browser, server)
    open_node(browser, server, "/vault/hidden-name")
    find(browser, "#identity").click()
    assert "hidden-" not in browser.page_source + browser.current_url
    see(browser, "vault", ".browser .children")


def test_a_restart_ends_the_sign_in_on_a_page_that_needs_none(browser, console):
    server, _ = console
    server.kill()
    wait_until_ready(server.start())
    see(browser, "Sign in to download or restore a backup")
    assert find(browser, "#identity").text == "Sign in"


def test_the_charts_of_a_new_ensemble_are_complete_and_count_only_clients(browser, three):
    first = three[0]
    client = wire.open_session(first.port, timeout_ms=60_000)
    visit(browser, first, "")
    wire.eventually(lambda: texts(browser, ".chart .now b")[-1] == "1", every_s=0.2)
    assert "incomplete" not in find(browser, "main").text
    shoot(browser, "charts-new")

    def points():
        return get_json(first, "/api/history")["servers"][0]["points"]

    with socket.create_connection(("127.0.0.1", first.port)):
        known = len(points())
        wire.eventually(lambda: len(points()) > known + 1, every_s=0.2)
    assert [point["connections"] for point in points()[known : known + 2]] == [1, 1]
    client.close()


def test_an_identity_leads_to_its_sessions(browser, console):
    server, client = console
    namesake = wire.open_session(server.port, timeout_ms=120_000)
    namesake.auth("digest", b"app2:secret")
    client.create("/lock", ephemeral=True)
    click(browser, "Top")
    see(browser, "digest:app")
    find(browser, "[id='identities-digest:app']").click()
    see(browser, "2 sessions")
    assert texts(browser, "td[data-name=Identity]") == ["digest:app"]
    click(browser, "Sessions")
    see(browser, session_id(namesake))
    assert find(browser, "input[type=search]").get_attribute("value") == ""
    shoot(browser, "sessions-identities")


def test_ending_the_sessions_of_an_identity_brings_up_no_others(browser, console):
    server, _ = console
    sessions = [wire.open_session(server.port, timeout_ms=120_000) for _ in range(3)]
    for session, user in zip(sessions, (b"job", b"job", b"job2"), strict=True):
        session.auth("digest", user + b":secret")
    visit(browser, server, "sessions/digest:job")
    see(browser, "4 sessions")
    for ended, session in enumerate(sessions[:2], 1):
        find(browser, f"[id='{session_id(session)}']").click()
        press(browser, "End session …")
        submit(browser, "End session")
        see(browser, f"{4 - ended} sessions")
        assert "digest:job2" not in find(browser, "main").text
    see(browser, "No connected session matches.")


@pytest.mark.parametrize("size", ["desk", "phone"])
def test_a_search_result_opens_within_the_window(browser, console, size):
    server, client = console
    create_all(client, [f"/job-{number:03}" for number in range(100)], value=b"payload")
    resize(browser, size)
    open_node(browser, server, "/")
    find(browser, "input[type=search]").send_keys("job", Keys.ENTER)
    see(browser, "/job-099", ".results")
    find(browser, ".results a:last-of-type").click()
    see(browser, "payload", ".details")
    script = "const box = document.querySelector(arguments[0]).getBoundingClientRect(); return box.top >= 0 && box.bottom <= innerHeight"
    see(browser, "No watchers")
    assert browser.execute_script(script, ".details pre")
    shoot(browser, f"search-opened-{size}")
    press(browser, "Show results")
    see(browser, "/job-099", ".results")


def test_child_lists_follow_the_tree(browser, console):
    server, client = console
    names = [f"n{number:04}" for number in range(1200)]
    create_all(client, ["/many", *(f"/many/{name}" for name in names)])
    open_node(browser, server, "/many")
    wait_for_names(browser, names[:500])
    browser.execute_script("const more = document.querySelector('.browser .children button'); more.click(); more.click();")
    wait_for_names(browser, names[:1000])

    def rename(old, new):
        client.delete(f"/many/{old}")
        client.create(f"/many/{new}")
        names[names.index(old)] = new

    rename("n0700", "n0700-new")
    wait_for_names(browser, names[:1000])
    # The page of a leaf lists its siblings.
    open_node(browser, server, "/many/n1100")
    wait_for_names(browser, names[1100:])
    rename("n1101", "n1101-new")
    wait_for_names(browser, names[1100:])
    start = find(browser, ".browser .children input")
    start.clear()
    start.send_keys("n1190", Keys.ENTER)
    rename("n1195", "n1195-new")
    wait_for_names(browser, names[1190:])


def test_the_holder_of_a_lock_comes_first(browser, console):
    server, client = console
    lock = client.Lock("/lock")
    lock.acquire()
    # More than a page of waiters, most of whose names sort before the holder's.
    waiters = create_all(client, [f"/lock/{600 - number:032x}__lock__" for number in range(600)], sequence=True, ephemeral=True)
    open_node(browser, server, "/lock")
    wait_for_names(browser, [lock.node, *(path.removeprefix("/lock/") for path in waiters[:499])])
    see(browser, "Lowest sequence number first", ".browser .children")
    assert browser.execute_script("""const link = document.querySelector(".browser .children a");
        const end = link.querySelector("span:last-of-type");
        return end.textContent.endsWith("0000000000") && end.getBoundingClientRect().right <= link.getBoundingClientRect().right""")
    assert texts(browser, ".browser .children a:has(.pill)") == [f"{lock.node}holder"]
    see(browser, "Descendant data size: 0 B at ")
    assert " ago" not in find(browser, ".details").text, "an age is not kept up to date"
    shoot(browser, "lock")
    lock.release()
    wire.eventually(lambda: texts(browser, ".browser .children a:has(.pill)") == [f"{waiters[0].removeprefix('/lock/')}holder"])


def test_the_session_filter_finds_any_ephemeral_node(browser, console):
    server, client = console
    create_all(client, [f"/worker-{number:02}" for number in range(40)], ephemeral=True)
    click(browser, "Sessions")
    see(browser, "1 session")
    find(browser, "input[type=search]").send_keys("worker-39")
    press(browser, f"0x{client.client_id[0]:x}")
    see(browser, "/worker-39", "tr.more")
    find(browser, "input[type=search]").send_keys("9")
    see(browser, "No connected session matches.")


def test_live_changes_skip_a_flood_and_say_so(browser, console):
    server, client = console
    client.create("/busy/node", makepath=True)
    open_node(browser, server, "/busy")
    see(browser, "live", ".feed .pill")

    def floods():
        transaction = client.transaction()
        for _ in range(1500):
            transaction.set_data("/busy/node", b"flood")
        transaction.commit()
        return "Changes are missing here" in find(browser, ".feed").text

    wire.eventually(floods)
    see(browser, "live", ".feed .pill")
    client.set("/busy/node", b"calm")
    see(browser, "calm", ".feed")


def test_a_second_search_and_odd_addresses(browser, console):
    server, client = console
    create_all(client, ["/apple", "/pear", "/100%", "/100%/ü"])
    open_node(browser, server, "/")
    search = find(browser, "input[type=search]")
    search.send_keys("apple", Keys.ENTER)
    see(browser, "/apple", ".results")
    find(browser, ".results a").click()
    see(browser, "apple", "h1")
    search.clear()
    search.send_keys("pear", Keys.ENTER)
    see(browser, "/pear", ".results")
    shoot(browser, "search-whole-tree")
    search.send_keys(Keys.ESCAPE)
    assert (search.get_attribute("value"), find(browser, ".results").is_displayed()) == ("pear", False)

    pages = {"tree/100%": "1 child", "tree/100%/%C3%BC": "No children", "tree/%ff": "does not exist", "constructor": "Healthy"}
    for address, text in pages.items():
        visit(browser, server, address)
        browser.refresh()
        see(browser, text)
