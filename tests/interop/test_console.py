"""The console in a real browser: every page is opened and clicked through, at three sizes, light and dark. Needs Debian's
chromium and chromium-driver and the package selenium; without them it fails. CONSOLE_PICTURES names a folder for
screenshots.
"""

import contextlib
import os
import shutil
from pathlib import Path

import pytest
import servers
from kazoo.client import KazooClient
from test_admin import SETTINGS, wait_for

webdriver = pytest.importorskip("selenium.webdriver")
from selenium.common.exceptions import NoSuchElementException, StaleElementReferenceException  # noqa: E402
from selenium.webdriver.common.by import By  # noqa: E402
from selenium.webdriver.common.keys import Keys  # noqa: E402
from selenium.webdriver.support.ui import WebDriverWait  # noqa: E402

pytestmark = [
    pytest.mark.long_only(part="console"),
    pytest.mark.falconer_only("ZooKeeper has no console"),
    pytest.mark.needs("chromium"),
    pytest.mark.time_limit(120),
]
SIZES = {"desk": (1360, 900), "tablet": (820, 1100), "phone": (390, 844)}


@contextlib.contextmanager
def chromium(folder, preferences=None):
    """A browser that downloads to `folder`, and has its home in `folder/home`. An uncaught error of a page fails the test."""
    options = webdriver.ChromeOptions()
    offline = ("--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync")
    for argument in ("--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", *offline):
        options.add_argument(argument)
    options.add_experimental_option("prefs", {"download.default_directory": str(folder), **(preferences or {})})
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    (folder / "home").mkdir(exist_ok=True)
    service = webdriver.ChromeService(shutil.which("chromedriver"), env={**os.environ, "HOME": str(folder / "home")})
    with webdriver.Chrome(options=options, service=service) as driver:
        yield driver
        errors = [entry["message"] for entry in driver.get_log("browser") if "Uncaught" in entry["message"]]
    assert not errors, errors


@pytest.fixture
def browser(tmp_path):
    with chromium(tmp_path) as driver:
        yield driver


def resize(driver, size):
    """As a device of this size has it: no window is as narrow as a phone."""
    width, height = SIZES[size]
    metrics = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": size == "phone"}
    driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)


def see(driver, text, within="main"):
    """Waits until the page says this."""
    page = lambda driver: text in driver.find_element(By.CSS_SELECTOR, within).text  # noqa: E731
    gone = [NoSuchElementException, StaleElementReferenceException]
    WebDriverWait(driver, 30, ignored_exceptions=gone).until(page, f"{text!r} never came up")


def test_every_page_by_clicks(browser, make_server):
    port = servers.free_port()
    server = make_server({**SETTINGS, "admin.serverPort": port}).start()
    wait_for(port, "/readyz")
    client = KazooClient(server.hosts)
    client.start(30)
    client.create("/app")
    client.create("/app/config", b'{"mode": "a"}')
    client.create("/app/worker", b"\x00\x01", ephemeral=True)
    for size in SIZES:
        resize(browser, size)
        browser.get(f"http://127.0.0.1:{port}/")
        see(browser, "Healthy.")
        shoot(browser, f"overview-{size}")
        click(browser, "Tree")
        see(browser, "app", ".browser .children")
        browser.find_element(By.LINK_TEXT, "app").click()
        see(browser, "config")
        browser.find_element(By.LINK_TEXT, "config").click()
        see(browser, '"mode": "a"')
        # A node without children stands among its siblings.
        assert browser.find_element(By.CSS_SELECTOR, "[aria-current=true]").get_attribute("textContent") == "config"
        see(browser, "Anyone: all permissions")
        shoot(browser, f"node-{size}")
        jump = browser.find_element(By.CSS_SELECTOR, "input[type=search]")
        jump.send_keys("/app/worker", Keys.ENTER)
        see(browser, f"Ephemeral, owned by session 0x{client.client_id[0]:x}")
        click(browser, "Sessions")
        see(browser, "1 session")
        # The page covers only the last minute.
        for _ in range(20):
            client.set("/app/config", b'{"mode": "a"}')
        click(browser, "Top")
        see(browser, "/app/config")
        press(browser, "CPU")
        see(browser, "% of a core")
        shoot(browser, f"top-{size}")
        # No page is wider than its window.
        assert browser.execute_script("return document.documentElement.scrollWidth <= innerWidth")
        browser.find_element(By.ID, "theme").click()
    client.stop()


def test_an_ensemble_is_shown_as_one(browser):
    port = servers.free_port()
    ensemble = servers.Ensemble(3, SETTINGS).list_client_ports()
    first, second, third = ensemble.servers
    first.settings["admin.serverPort"] = port
    try:
        ensemble.start()
        clients = [KazooClient(server.hosts) for server in (first, second)]
        for number, client in enumerate(clients):
            client.start(30)
            client.create(f"/here-{number}", ephemeral=True)
        resize(browser, "desk")
        browser.get(f"http://127.0.0.1:{port}/#/sessions")
        see(browser, "2 sessions")
        rows = [row.text.split() for row in browser.find_elements(By.CSS_SELECTOR, "tbody tr")]
        assert {row[0]: row[2] for row in rows} == {f"0x{client.client_id[0]:x}": f"{number}" for number, client in enumerate(clients, 1)}
        shoot(browser, "sessions-of-three")
        # The other server's client watches it.
        clients[1].get("/here-0", watch=print)
        browser.get(f"http://127.0.0.1:{port}/#/tree/here-0")
        see(browser, f"0x{clients[1].client_id[0]:x} from 127.0.0.1")
        click(browser, "Top")
        see(browser, "/here-1")
        click(browser, "Overview")
        see(browser, "Healthy: 3 servers are serving clients.")
        # Connections of all servers, in a chart.
        wait = WebDriverWait(browser, 20)
        wait.until(lambda _: browser.find_elements(By.CSS_SELECTOR, ".chart .now b")[-1].text == "2")
        shoot(browser, "overview-of-three")
        third.terminate()
        see(browser, "Server 3")
        click(browser, "Sessions")
        see(browser, "Server 3 is not included: ")
        [client.stop() for client in clients]
    finally:
        ensemble.remove()


def test_a_backup_goes_and_comes_back(browser, make_server, tmp_path):
    port = servers.free_port()
    server = make_server({**SETTINGS, "admin.serverPort": port}).start()
    wait_for(port, "/readyz")
    client = KazooClient(server.hosts)
    client.start(30)
    client.create("/app", b"kept")
    resize(browser, "desk")
    browser.get(f"http://127.0.0.1:{port}/")
    press(browser, "Sign in to download or restore a backup")
    fill(browser, "Password or token", (server.data_dir / "token").read_text())
    press(browser, "Sign in", "dialog")
    press(browser, "Download a backup")
    wait = WebDriverWait(browser, 20)
    (file,) = wait.until(lambda _: [file for file in tmp_path.glob("snapshot.*") if file.suffix != ".crdownload"])
    client.set("/app", b"lost")
    press(browser, "Restore …")
    fill(browser, "Snapshot", str(file), clear=False)
    fill(browser, "Type replace to confirm", "yes")
    press(browser, "Replace everything", "dialog")
    see(browser, "Type replace exactly to confirm.", "dialog")
    shoot(browser, "restore")
    assert client.get("/app")[0] == b"lost"
    fill(browser, "Type replace to confirm", "replace")
    press(browser, "Replace everything", "dialog")
    wait.until(lambda driver: not driver.find_elements(By.CSS_SELECTOR, "dialog"))
    see(browser, f"Restored {file.name} at ", ".backup")
    see(browser, f"Restored {file.name} at ", "#notice")
    shoot(browser, "restored")
    assert client.retry(client.get, "/app")[0] == b"kept"
    client.stop()


def test_a_node_from_its_creation_to_its_end(browser, make_server):
    port = servers.free_port()
    server = make_server({**SETTINGS, "admin.serverPort": port}).start()
    wait_for(port, "/readyz")
    client = KazooClient(server.hosts)
    client.start(30)
    client.create("/app")
    for number in range(12):
        client.create(f"/app/job-{number}")
    watched = []
    client.get("/app", watch=watched.append)
    resize(browser, "desk")
    browser.get(f"http://127.0.0.1:{port}/#/tree/app")
    see(browser, f"0x{client.client_id[0]:x} from 127.0.0.1")
    press(browser, "Sign in to make changes")
    fill(browser, "Password or token", "wrong")
    press(browser, "Sign in", "dialog")
    see(browser, "The credentials are wrong, or the user has no operator rights.", "dialog")
    fill(browser, "Password or token", (server.data_dir / "token").read_text())
    press(browser, "Sign in", "dialog")

    press(browser, "New node")
    fill(browser, "Name", "settings")
    fill(browser, "Data", '{"size": 1}')
    shoot(browser, "create")
    press(browser, "Create", "dialog")
    see(browser, '"size": 1')
    assert client.get("/app/settings")[0] == b'{"size": 1}'

    press(browser, "Edit")
    area = browser.find_element(By.CSS_SELECTOR, "dialog textarea")
    area.clear()
    area.send_keys('{"size": 2')
    see(browser, "The data is no longer valid JSON.", "dialog")
    area.send_keys("}")
    client.set("/app/settings", b'{"size": 7}')
    press(browser, "Save", "dialog")
    see(browser, "The data of /app/settings has changed.", "dialog")
    see(browser, '{"size": 7}', "dialog .other")
    assert client.get("/app/settings")[0] == b'{"size": 7}'
    shoot(browser, "conflict")
    press(browser, "Overwrite anyway", "dialog")
    see(browser, '"size": 2')

    press(browser, "Edit", "section:nth-of-type(3)")
    browser.find_element(By.CSS_SELECTOR, "dialog input[value=d]").click()
    shoot(browser, "permissions")
    press(browser, "Save", "dialog")
    see(browser, "Anyone: create children, read, write, change permissions")

    jump = browser.find_element(By.CSS_SELECTOR, "input[type=search]")
    jump.send_keys("JOB-1", Keys.ENTER)
    see(browser, "3 nodes with “JOB-1” in the name in the whole tree")
    press(browser, "Only below /app/settings")
    see(browser, "No node name below /app/settings contains “JOB-1”")
    browser.find_element(By.LINK_TEXT, "app").click()
    see(browser, "job-11")
    press(browser, "Whole tree")
    press(browser, "Only below /app")
    see(browser, "3 nodes with “JOB-1” in the name below /app")
    shoot(browser, "search")

    press(browser, "Delete")
    see(browser, "13 descendants will also be deleted.", "dialog")
    fill(browser, "Type app to confirm", "ap")
    press(browser, "Delete 14 nodes", "dialog")
    see(browser, "Type app exactly to confirm.", "dialog")
    shoot(browser, "delete")
    assert client.exists("/app") and not watched
    fill(browser, "Type app to confirm", "app")
    press(browser, "Delete 14 nodes", "dialog")
    see(browser, "zookeeper")
    assert not client.exists("/app")
    client.stop()


def press(driver, text, within="main"):
    button(driver, text, within).click()


def button(driver, text, within="main"):
    """Waits for an enabled button that says this."""
    found = lambda driver: next(  # noqa: E731
        (one for one in driver.find_elements(By.CSS_SELECTOR, f"{within} button") if one.text == text and one.is_enabled()), None
    )
    return WebDriverWait(driver, 30, ignored_exceptions=[StaleElementReferenceException]).until(found, f"no button {text!r}")


def fill(driver, label, text, clear=True):
    """Types into the field of a dialog that has this label."""
    name = next(one for one in driver.find_elements(By.CSS_SELECTOR, "dialog label") if one.text == label)
    field = driver.find_element(By.ID, name.get_attribute("for"))
    if clear:
        field.clear()
    field.send_keys(text)


def click(driver, tab):
    next(link for link in driver.find_elements(By.CSS_SELECTOR, "nav .tab") if link.text.strip() == tab).click()


def shoot(driver, name):
    if folder := os.environ.get("CONSOLE_PICTURES"):
        driver.save_screenshot(str(Path(folder) / f"{name}.png"))
