"""A pytest plugin that starts the files with the longest tests first, so that no worker finishes long after the others."""

from collections import Counter
from pathlib import Path

import pytest


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    limits_s: Counter[Path] = Counter()
    for item in items:
        if marker := item.get_closest_marker("time_limit"):
            limits_s[item.path] += marker.args[0]
    items.sort(key=lambda item: -limits_s[item.path])
