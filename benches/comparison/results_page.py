"""Renders the results of `compare` as Markdown tables and SVG charts."""

import pathlib
import re
import statistics
from collections.abc import Sequence

from interleaved import CONTENDERS, ETCD, LOG_ONLY, OTHER, THIS, ZOOKEEPER, Rounds

# The contenders that a page shows.
COLOURS = {THIS: "#0072b2", ZOOKEEPER: "#e69f00", ETCD: "#8c8c8c"}
CHART_TITLES = {"tail": "p99 latency on three servers, local disk",
                "tail_slow": "p99 latency on three servers, 1 ms disk and 1 ms round trip"}


def show(value: float) -> str:
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def show_rounds(values: Sequence[float]) -> str:
    if not values:
        return ""
    return show(statistics.median(values)) + (f" ({show(min(values))} to {show(max(values))})" if len(values) > 1 else "")


def table(measures: Rounds, contenders: Sequence[str] = CONTENDERS) -> str:
    """With another build, the last column has the ratios of the rounds."""
    names = [name for name in contenders if any(name in rounds for rounds in measures.values())]
    header = ["Measure", *names] + [f"{THIS} / other"] * (OTHER in names)
    lines = [header, ["---"] + ["--:"] * (len(header) - 1)]
    for title, rounds in measures.items():
        ratios = [ours / theirs for ours, theirs in zip(rounds.get(THIS, []), rounds.get(OTHER, []), strict=False) if theirs]
        lines.append([title, *(show_rounds(rounds.get(name, [])) for name in names)] + [show_rounds(ratios)] * (OTHER in names))
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def draw(measures: Rounds, title: str, path: pathlib.Path) -> None:
    """Draws p99 against the offered load, for reads and for writes."""
    import matplotlib
    from matplotlib.figure import Figure

    matplotlib.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "falconer", "font.size": 9})
    figure = Figure(figsize=(8.5, 3), layout="constrained")
    figure.suptitle(title, fontweight="bold")

    for kind, axes in zip(("Reads", "Writes"), figure.subplots(1, 2, sharey=True), strict=True):
        by_rate = {int(re.sub(r"\D", "", measure)): rounds for measure, rounds in measures.items() if measure.startswith(kind)}
        for name in (THIS, ZOOKEEPER):
            medians = {rate: statistics.median(rounds[name]) for rate, rounds in by_rate.items() if name in rounds}
            axes.plot(list(medians), list(medians.values()), "o-", color=COLOURS[name], label=name)
        axes.set(title=kind, xlabel="Offered requests per second", ylabel="p99, ms", yscale="log", xticks=list(by_rate))
        axes.yaxis.set_major_formatter("{x:g}")
        axes.grid(which="both", alpha=0.3)
        axes.legend()

    path.parent.mkdir(exist_ok=True)
    figure.savefig(path, metadata={"Date": None, "Creator": None})


def fill(page: pathlib.Path, setup: str, tables: dict[str, Rounds]) -> None:
    """Replaces what is between `<!-- compare: NAME -->` and `<!-- end -->`, so that no figure of an earlier build remains."""
    def content(name: str) -> str:
        chart = page.parent / "charts" / f"{name}.svg"
        chart.unlink(missing_ok=True)
        if name not in tables:
            return setup if name == "setup" else "This run did not measure it."
        text = table(tables[name], [*COLOURS, LOG_ONLY] if name == "limit" else list(COLOURS))
        if name not in CHART_TITLES:
            return text
        draw(tables[name], CHART_TITLES[name], chart)
        return f"![{CHART_TITLES[name]}](charts/{chart.name})\n\n{text}"

    blocks = re.compile(r"^(<!-- compare: (\w+) -->).*?(<!-- end -->)", re.DOTALL | re.MULTILINE)
    text, count = blocks.subn(lambda found: f"{found[1]}\n\n{content(found[2])}\n\n{found[3]}", page.read_text())
    if not count:
        raise SystemExit(f"{page} has no `<!-- compare: NAME -->` to fill in")
    page.write_text(text)
