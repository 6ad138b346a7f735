"""The examples of docs/concepts/introduction.md, on a new server."""

from pages import examples
from test_cli import Cli


def test_each_example_prints_what_the_page_shows(make_server, tmp_path):
    cli = Cli(make_server().start(), tmp_path)
    shown = list(examples("docs/concepts/introduction.md"))
    assert len(shown) > 5
    for line, expected in shown:
        assert cli.run(line)[0].rstrip() == expected.rstrip(), line
