"""Formats the results of `compare` as Markdown tables."""

import math
import statistics
from collections.abc import Sequence

from interleaved import CONTENDERS, OTHER, THIS, Rounds


def rounded(value: float, digits: int = 2) -> float:
    return float(f"{value:.{digits}g}")


def show(value: float, digits: int = 2) -> str:
    """Returns that many significant digits."""
    value = rounded(value, digits)
    decimals = digits - 1 - math.floor(math.log10(abs(value))) if value else 0
    return f"{value:,.{max(decimals, 0)}f}"


def show_rounds(values: Sequence[float], digits: int = 2) -> str:
    """Returns the median and the range."""
    values = [value for value in values if not math.isnan(value)]
    if not values:
        return ""
    median, low, high = (show(pick(values), digits) for pick in (statistics.median, min, max))
    return f"{median} ({low} to {high})" if len(values) > 1 else median


def markdown(header: Sequence[str], lines: Sequence[Sequence[str]]) -> str:
    rule = ["---"] + ["--:"] * (len(header) - 1)
    return "\n".join(f"| {' | '.join(cells)} |" for cells in (header, rule, *lines))


def contenders(measures: Rounds) -> list[str]:
    return [name for name in CONTENDERS if any(name in rounds for rounds in measures.values())]


def table(measures: Rounds, digits: int = 2) -> str:
    """With another build, the last column has the ratios of the rounds."""
    names = contenders(measures)
    lines = []
    for title, rounds in measures.items():
        ratios = [ours / theirs for ours, theirs in zip(rounds.get(THIS, []), rounds.get(OTHER, []), strict=False) if theirs]
        columns = [rounds.get(name, []) for name in names] + [ratios] * (OTHER in names)
        lines.append([title, *(show_rounds(values, digits) for values in columns)])
    return markdown(["Measure", *names] + [f"{THIS} / other"] * (OTHER in names), lines)
