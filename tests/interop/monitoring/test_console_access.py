"""Ways into the console: with the keyboard alone, over HTTPS with a client certificate, and where the tree needs a sign-in."""

import subprocess
from pathlib import Path

import pytest
import servers
import test_console
import wire
from admin_client import wait_until_ready, with_admin_port
from kazoo.client import KazooClient
from kazoo.security import make_digest_acl_credential
from selenium.webdriver import ActionChains
from test_console import By, Keys, button, chromium, click, press, resize, see, shoot
from test_console_data import submit, visit
from test_console_edits import find, sign_in_as

pytestmark = test_console.pytestmark
browser = test_console.browser

TLS = Path(__file__).parents[2] / "tls"
SUPER = {"DigestAuthenticationProvider.superDigest": make_digest_acl_credential("super", "pw")}


def type_keys(browser, *keys):
    ActionChains(browser).send_keys(*keys).perform()


def focused(browser):
    script = "const one = document.activeElement; return one === document.body ? null : one.ariaLabel ?? one.textContent"
    return browser.execute_script(script)


def tab_to(browser, text):
    """Fails if it takes many stops, as it would through a long list."""
    for _ in range(30):
        type_keys(browser, Keys.TAB)
        if focused(browser) == text:
            return
    pytest.fail(f"the Tab key does not reach {text!r}")


def wait_for_no_dialog(browser):
    wire.eventually(lambda: not browser.find_elements(By.CSS_SELECTOR, "dialog"), every_s=0.1)


def test_with_the_keyboard_alone(browser, make_server):
    server = wait_until_ready(make_server(with_admin_port(**SUPER)).start())
    client = KazooClient(server.hosts)
    client.start(30)
    for number in range(100):
        client.create(f"/n{number:02}", b"old")
    resize(browser, "desk")
    visit(browser, server, "")
    see(browser, "Healthy")
    tab_to(browser, "Tree")
    type_keys(browser, Keys.ENTER)
    see(browser, "n99")
    tab_to(browser, "Sign in to make changes")
    type_keys(browser, Keys.ENTER, "super", Keys.TAB, "pw", Keys.ENTER)
    see(browser, "New node")

    tab_to(browser, "n00")
    type_keys(browser, Keys.DOWN, Keys.DOWN)
    client.create("/a-new-sibling")
    see(browser, "a-new-sibling", ".browser .children")
    assert focused(browser) == "n02", "a refresh has moved the focus"
    type_keys(browser, Keys.ENTER)
    see(browser, "No children", ".details")
    tab_to(browser, "Edit")
    shoot(browser, "keyboard")
    type_keys(browser, Keys.ENTER, "typed ")
    client.set("/n02", b"theirs")
    tab_to(browser, "Save")
    type_keys(browser, Keys.ENTER)
    see(browser, "theirs", "dialog .other")
    type_keys(browser, Keys.ENTER)
    assert focused(browser).startswith("The data of /n02 has changed.")
    button(browser, "Overwrite anyway", "dialog")
    tab_to(browser, "Overwrite anyway")
    type_keys(browser, Keys.ENTER)
    wait_for_no_dialog(browser)
    assert b"typed " in client.get("/n02")[0]
    assert focused(browser) == "Edit"

    tab_to(browser, "Delete")
    type_keys(browser, Keys.ENTER)
    button(browser, "Delete node", "dialog")
    tab_to(browser, "Delete node")
    type_keys(browser, Keys.ENTER)
    wait_for_no_dialog(browser)
    assert not client.exists("/n02")
    type_keys(browser, "/", "n77", Keys.ENTER)
    see(browser, "1 node with")
    tab_to(browser, "/n77")
    type_keys(browser, Keys.ENTER)
    see(browser, "n77", "h1")
    client.stop()


def edit_after_signing_in(browser, client):
    """Starts on the page of `/app`, which the server refuses."""
    press(browser, "Sign in", ".refused")
    sign_in_as(browser, "super", "pw")
    see(browser, "live", ".feed .pill")
    press(browser, "Edit")
    find(browser, "dialog textarea").send_keys("edited")
    submit(browser, "Save")
    see(browser, "edited", ".feed")
    assert client.get("/app")[0] == b"edited"
    find(browser, "#identity").click()
    see(browser, "Sign in", ".refused")
    assert "edited" not in browser.page_source and "tree/app" not in browser.page_source


def test_with_enforced_authentication(browser, make_server):
    enforced = {"enforce.auth.enabled": "true", "enforce.auth.schemes": "digest"}
    server = wait_until_ready(make_server(with_admin_port(**SUPER, **enforced)).start())
    client = KazooClient(server.hosts, auth_data=[("digest", "app:secret")])
    client.start(30)
    client.create("/app")
    resize(browser, "desk")
    visit(browser, server, "tree/app")
    see(browser, "Sign in to do this.", ".refused")
    shoot(browser, "tree-refused")
    edit_after_signing_in(browser, client)
    client.stop()


def install_certificates(home):
    """Imports the test CA and a client certificate into Chromium's store."""
    store = home / ".pki/nssdb"
    store.mkdir(parents=True)
    database = ["-d", f"sql:{store}"]
    for command in (
        ["certutil", *database, "-N", "--empty-password"],
        ["certutil", *database, "-A", "-n", "ca", "-t", "C,,", "-i", TLS / "ca.pem"],
        ["openssl", "pkcs12", "-export", "-in", TLS / "alice.pem", "-out", home / "alice.p12", "-passout", "pass:pw"],
        ["pk12util", *database, "-i", home / "alice.p12", "-W", "pw"],
    ):
        subprocess.run(command, check=True, capture_output=True)


def test_over_https_with_a_client_certificate(make_server, tmp_path):
    settings = with_admin_port(
        **SUPER,
        **{
            "ssl.keyStore.location": TLS / "server.pem",
            "ssl.trustStore.location": TLS / "ca.pem",
            "admin.forceHttps": "true",
            "admin.needClientAuth": "true",
            "enforce.auth.enabled": "true",
            "enforce.auth.schemes": "digest",
            "secureClientPort": servers.free_port(),
        },
    )
    server = make_server(settings).start()
    client = KazooClient(server.hosts, auth_data=[("digest", "app:secret")])
    client.start(30)
    client.create("/app")
    origin = f"https://localhost:{settings['admin.serverPort']}"
    install_certificates(tmp_path / "home")
    chooses_certificate = {"profile.content_settings.exceptions.auto_select_certificate": {f"{origin},*": {"setting": {"filters": [{}]}}}}
    with chromium(tmp_path, chooses_certificate) as browser:
        resize(browser, "desk")
        browser.get(origin)
        see(browser, "Healthy")
        click(browser, "Sessions")
        see(browser, "Sign in", ".refused")
        browser.get(f"{origin}/#/tree/app")
        edit_after_signing_in(browser, client)
    client.stop()
