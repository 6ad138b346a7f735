"""Reads the tables of docs/security.md."""

import re

import servers

PAGE = (servers.ROOT / "docs" / "security.md").read_text()
QUERY = "?path=/vault&text=secret&after=0-0&level=info&traceMask=1&id=0x7fff"


def table(heading):
    """Returns the rows of the first table of a section, without its header."""
    section = PAGE.split(f"## {heading}\n")[1].split("\n##")[0]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in section.splitlines() if line.startswith("| ")][1:]


def quoted(cell):
    return re.findall("`([^`]+)`", cell)


ENTRIES = [(name, right) for right, names in table("Routes and commands") for name in quoted(names)]
ROUTES = [(*name.split(), right) for name, right in ENTRIES if " " in name]
