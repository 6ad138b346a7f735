"""Draws the results of `compare` as SVG charts. Each shows the medians and the ranges of the rounds."""

import pathlib
import re
import statistics
from typing import Any

from failover_rows import INTERVAL_MS, TIME_LINE
from interleaved import THIS, ZOOKEEPER, Rounds
from tables import show

COLOURS = {THIS: "#0072b2", ZOOKEEPER: "#e69f00"}


def new_figure(height: float) -> Any:
    # Only --page needs matplotlib.
    import matplotlib
    from matplotlib.figure import Figure

    matplotlib.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "falconer", "font.size": 10,
                                "axes.spines.top": False, "axes.spines.right": False})
    return Figure(figsize=(8.5, height), layout="constrained")


def save(figure: Any, path: pathlib.Path) -> None:
    path.parent.mkdir(exist_ok=True)
    figure.savefig(path, metadata={"Date": None, "Creator": None})


def plot(axes: Any, points: dict[float, dict[str, list[float]]], marker: str = "") -> None:
    for name, colour in COLOURS.items():
        own = {x: rounds[name] for x, rounds in points.items() if name in rounds}
        axes.plot(list(own), [statistics.median(values) for values in own.values()], marker=marker, color=colour, label=name)
        axes.fill_between(list(own), list(map(min, own.values())), list(map(max, own.values())), color=colour, alpha=0.2, linewidth=0)
    axes.grid(alpha=0.3)
    axes.legend()


def rates(measures: Rounds, path: pathlib.Path) -> None:
    """Draws a pair of bars per measure. Each pair has its own scale."""
    figure = new_figure(0.95 * len(measures))
    for (title, rounds), [axes] in zip(measures.items(), figure.subplots(len(measures), squeeze=False), strict=True):
        for name, values in ((name, rounds[name]) for name in COLOURS if name in rounds):
            median = statistics.median(values)
            bars = axes.barh(name, median, xerr=[[median - min(values)], [max(values) - median]], color=COLOURS[name], ecolor="#444444")
            axes.bar_label(bars, [show(median)], padding=5, fontweight="bold")

        axes.set_title(title, loc="left", fontsize=10, fontweight="bold")
        axes.set(xticks=[], xlim=(0, 1.13 * max(max(rounds.get(name, [0])) for name in COLOURS)))
        axes.invert_yaxis()
        axes.spines["bottom"].set_visible(False)
        axes.tick_params(length=0)
    save(figure, path)


def tail(measures: Rounds, path: pathlib.Path) -> None:
    """Draws p99 against the offered load, for reads and for writes."""
    figure = new_figure(3)
    for kind, axes in zip(("Reads", "Writes"), figure.subplots(1, 2, sharey=True), strict=True):
        by_rate = {float(re.sub(r"\D", "", measure)): rounds for measure, rounds in measures.items() if measure.startswith(kind)}
        plot(axes, by_rate, marker="o")
        axes.set(title=kind, xlabel="Offered requests per second", ylabel="p99, ms", yscale="log", xticks=list(by_rate))
        axes.yaxis.set_major_formatter("{x:g}")
    save(figure, path)


def time_line(measures: Rounds, path: pathlib.Path) -> None:
    figure = new_figure(2.8)
    axes = figure.subplots()
    intervals = {title.removeprefix(TIME_LINE): rounds for title, rounds in measures.items() if title.startswith(TIME_LINE)}
    plot(axes, {int(start) + INTERVAL_MS / 2: rounds for start, rounds in intervals.items()})
    axes.axvline(0, color="#444444", linestyle=":")
    axes.set(xlabel="Time since kill -9 of the leader, ms", ylabel="One client's writes per second")
    save(figure, path)
