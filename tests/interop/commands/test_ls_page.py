"""`falconer ls --page N` lists the same names as `ls`, whatever the page size."""

import json

import pytest
from command_line import create, run

pytestmark = pytest.mark.falconer_only("Apache ZooKeeper cannot list children in pages")


def test_a_directory_is_listed_in_pages(make_server):
    server = make_server({"admin.enableServer": "false"}).start()

    def ls(*words, code=0):
        return run("ls", *words, "--server", server.hosts, code=code)

    for name in "caebd":
        create(server, f"/d/{name}")
    for size in range(1, 7):
        assert ls("--page", size, "/d") == "a\nb\nc\nd\ne\n"
    assert ls("--page", 1, "/d/a", "/d") == "/d/a:\n/d:\na\nb\nc\nd\ne\n"
    assert ls("--page", 2, "-s", "/d").endswith("numChildren = 5\n")
    assert [json.loads(line)["path"] for line in ls("--page", 2, "--json", "/d").splitlines()] == [f"/d/{name}" for name in "abcde"]
    assert "Node does not exist: /none" in ls("--page", 2, "/none", code=1)
    ls("--page", 0, "/d", code=2)
    ls("--page", 2, "-R", "/d", code=2)
