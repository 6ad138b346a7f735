"""Reads the fenced examples on the pages of the operator's path. The first line of each is a comment that says where it runs."""

import re
from typing import NamedTuple

from servers import ROOT

HEADING_OR_BLOCK = re.compile(r"^## (?P<heading>[^\n]*)$|^```(?P<language>\w+)\n(?:# (?P<place>[^\n]*)\n)?(?P<text>.*?)^```$", re.M | re.S)


class Block(NamedTuple):
    heading: str
    language: str
    place: str | None
    text: str


def path_pages():
    """The pages of the numbered list on the manual's front page."""
    return [f"docs/{page}" for page in re.findall(r"^\d\. \[.*\]\((.*)\)$", (ROOT / "docs/README.md").read_text(), re.MULTILINE)]


def blocks(page):
    found = []
    heading = ""
    for match in HEADING_OR_BLOCK.finditer((ROOT / page).read_text()):
        if match["heading"]:
            heading = match["heading"]
        else:
            found.append(Block(heading, match["language"], match["place"], match["text"]))
    return found


def commands(transcript):
    """Each command after a `$`, and the output that is shown below it."""
    return [example.partition("\n")[::2] for example in re.split(r"^\$ ", transcript, flags=re.MULTILINE)[1:]]


def without_what_varies(text):
    """Removes numbers, the widths of columns, doctor's verdict on the disk, and all but the address in a row about one server."""
    text = re.sub(r"^(\d +(?:\w+ +)?)(zk\d:\d+) .*", r"\2", text, flags=re.MULTILINE)
    text = re.sub(r"^\w+ +durable", "durable", text, flags=re.MULTILINE)
    text = re.sub(r"0x[0-9a-f]+|\d+ min \d+ s|(?<![\w.])\d+(\.\d+)?( ?[µm]?s\b)?(?! of \d| servers)", "N", text)
    return "\n".join(" ".join(line.split()) for line in text.strip().splitlines())


def shows(shown, output):
    """Whether a page shows this output. `...` stands for any text."""
    pattern = ".*".join(re.escape(part.strip()) for part in without_what_varies(shown).split("..."))
    return re.fullmatch(pattern, without_what_varies(output), re.DOTALL) is not None
