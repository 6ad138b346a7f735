"""The console's downloads and restores, through a proxy with little bandwidth. See test_console.py for the setup."""

import os

import pytest
import test_console
import wire
from admin_client import request, token, wait_until_ready, with_admin_port
from slow_links import Proxy, Speed
from test_console import Keys, button, click, fill, press, resize, see, shoot
from test_console_access import type_keys, wait_for_no_dialog
from test_console_data import LONG_SESSIONS, sign_in
from test_console_dialogs import double_click
from test_console_edits import find

pytestmark = test_console.pytestmark
browser = test_console.browser

# Far more than the socket buffers hold, into which a browser writes at once.
LARGE_MB = 30


@pytest.fixture
def site(browser, make_server):
    """A server, a client of it, and the proxy through which the browser has signed in."""
    server = wait_until_ready(make_server(with_admin_port(LONG_SESSIONS)).start())
    proxy = Proxy(server.settings["admin.serverPort"], Speed(mbit_per_s=8))
    resize(browser, "desk")
    browser.get(f"http://127.0.0.1:{proxy.port}/")
    see(browser, "Healthy")
    sign_in(browser, server)
    yield server, wire.open_session(server.port, timeout_ms=120_000), proxy
    proxy.close()


def fill_tree(client, megabytes):
    for number in range(megabytes):
        client.create(f"/n{number}", os.urandom(1_000_000))


def prepare_restore(browser, server, client, file):
    """Returns the button that would undo the creation of /later."""
    file.write_bytes(request(server, "GET", "/commands/snapshot", token(server)).body)
    client.create("/later")
    press(browser, "Restore …")
    fill(browser, "Snapshot", str(file), clear=False)
    fill(browser, "Type replace to confirm", "replace")
    return button(browser, "Replace everything", "dialog")


@pytest.mark.parametrize("way", ["Cancel", "Escape"])
def test_cancel_stops_the_upload_of_a_restore(browser, site, tmp_path, way):
    server, client, _ = site
    fill_tree(client, LARGE_MB)
    double_click(browser, prepare_restore(browser, server, client, tmp_path / "backup"))
    see(browser, "Uploading: ", "dialog")
    shoot(browser, "restore-uploading")
    if way == "Cancel":
        press(browser, "Cancel", "dialog")
    else:
        type_keys(browser, Keys.ESCAPE)
    see(browser, "The restore was cancelled. Nothing was changed.", "#notice")
    wait_for_no_dialog(browser)
    wire.eventually(lambda: "restore failed" in server.log(), every_s=0.2)
    assert server.log().count("restore requested") == 1 and client.exists("/later")


def test_a_restore_that_has_left_the_browser_cannot_be_cancelled(browser, site, tmp_path):
    server, client, proxy = site
    confirm = prepare_restore(browser, server, client, tmp_path / "backup")
    proxy.speed.round_trip_ms = 2000
    confirm.click()
    see(browser, "The file has been sent.", "dialog")
    press(browser, "Cancel", "dialog")
    see(browser, "too late to cancel", "body")
    shoot(browser, "restore-too-late")
    see(browser, "The change has been applied.", "#notice")
    assert not wire.open_session(server.port).exists("/later")


def test_a_download_reports_on_every_page(browser, site, tmp_path):
    _, client, proxy = site
    fill_tree(client, LARGE_MB)
    double_click(browser, button(browser, "Download a backup"))
    see(browser, "Downloading the backup: ", "#download")
    press(browser, "Cancel", "#download")
    see(browser, "The download was cancelled.", "#notice")

    press(browser, "Download a backup")
    click(browser, "Members")
    see(browser, " of 28.6 MiB", "#download")
    shoot(browser, "download")
    proxy.disconnect()
    see(browser, "The download of the backup failed, and no file was saved.", "#notice")
    shoot(browser, "download-failed")
    assert not list(tmp_path.glob("snapshot.*"))
    click(browser, "Overview")
    see(browser, "Healthy")
    assert "failed" not in find(browser, "main").text
