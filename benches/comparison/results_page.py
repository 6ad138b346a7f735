"""Fills the blocks between `<!-- compare: NAME -->` and `<!-- end -->` in a page with the saved results of `compare`.

A figure needs three rounds that the hypervisor did not throttle. A block without such figures keeps its text, so each block names its
own build, machine and command.
"""

import math
import os
import pathlib
import re
import statistics
from collections.abc import Callable

import ceiling_rows
import charts
import ensemble_rows
import failover_rows
import profile_rows
from interleaved import KEEPER, KEEPERS, LOG_ONLY, OTHER, STOLEN, THIS, ZOOKEEPER, Report, Rounds
from tables import contenders, markdown, rounded, show, show_rounds, table

ROUNDS_MIN = 3
# The share of its core from which the generator counts as a limit.
GENERATOR_BUSY = 0.85
# The README's title for each measure. The chart has the rates.
SUMMARY = {
    f"{ceiling_rows.LOADS['get'][0]}: {ceiling_rows.RATE}": "Pipelined clients, one server: reads of 1 KiB per second",
    f"{ceiling_rows.LOADS['set'][0]}: {ceiling_rows.RATE}": "Pipelined clients, one server: durable writes per second",
    ensemble_rows.BLOCKING_RATE: "50 blocking clients, three servers: requests per second",
    ensemble_rows.BLOCKING_CPU: "50 blocking clients, three servers: CPU time per request, µs",
    failover_rows.PAUSE: "Pause in writes after `kill -9` of the leader, ms",
}


def publishable(measures: Rounds, steal_max: float) -> Rounds:
    kept: Rounds = {}
    for title, rounds in measures.items():
        for name, values in rounds.items():
            pairs = zip(values, measures[STOLEN][name], strict=False)
            clean = [value for value, stolen in pairs if stolen <= steal_max and not math.isnan(value)]
            if title != STOLEN and name != OTHER and len(clean) >= ROUNDS_MIN:
                kept.setdefault(title, {})[name] = clean
    return kept


def with_better_keeper(measures: Rounds) -> Rounds:
    """Keeps the Keeper whose median is better in the row's first measure, or neither if one of them lacks figures."""
    kept = {title: {name: values for name, values in rounds.items() if name not in KEEPERS} for title, rounds in measures.items()}
    first = next(iter(measures), "")
    if measures.get(first, {}).keys() >= set(KEEPERS):
        pick = max if first.endswith(ceiling_rows.RATE) else min
        better = pick(KEEPERS, key=lambda name: statistics.median(measures[first][name]))
        for title, rounds in measures.items():
            kept[title] |= {KEEPER: rounds[better]} if better in rounds else {}
    return {title: rounds for title, rounds in kept.items() if rounds}


def growth_note(snapshots: dict[str, list[float]]) -> str:
    def span(counts: list[float]) -> str:
        return f"{min(counts):g}" + f" to {max(counts):g}" * (max(counts) > min(counts))

    spans = [f"{name} {span(snapshots[name])}" for name in contenders({"": snapshots}) if name != LOG_ONLY]
    return "‡ The tree grows throughout." + f" Snapshots per round: {', '.join(spans)}." * bool(spans)


def ceilings(measures: Rounds) -> str:
    names = contenders(measures)
    titles = [title for title, _, _ in ceiling_rows.LOADS.values() if f"{title}: {ceiling_rows.RATE}" in measures]

    def values(title: str, measure: str, name: str) -> list[float]:
        return measures[f"{title}: {measure}"].get(name, [])

    def rate(title: str, name: str) -> str:
        is_limited = statistics.median(values(title, ceiling_rows.GENERATOR, name) or [0]) >= GENERATOR_BUSY
        return show_rounds(values(title, ceiling_rows.RATE, name)) + " †" * is_limited

    def cores(title: str, name: str) -> str:
        allowed = values(title, ceiling_rows.CPUS_ALLOWED, name)
        return f"{show_rounds(values(title, ceiling_rows.CORES, name))} of {allowed[0]:g}" if allowed else ""

    creates = ceiling_rows.LOADS["create"][0]
    rates = [[title + " ‡" * (title == creates), *(rate(title, name) for name in names)] for title in titles]
    used = [[title, *(cores(title, name) for name in names)] for title in titles]

    parts = [markdown(["Requests per second", *names], rates)]
    if "†" in parts[0]:
        parts.append(f"† The generator used at least {GENERATOR_BUSY:.0%} of its core, so the server may be able to do more.")
    if creates in titles:
        parts.append(growth_note(measures.get(f"{creates}: {ceiling_rows.SNAPSHOTS}", {})))
    return "\n\n".join([*parts, markdown(["Cores used, of those allowed", *names], used)])


def profiles(measures: Rounds) -> str:
    def verdict(title: str, ratios: list[float]) -> str:
        if rounded(min(ratios)) <= 1 <= rounded(max(ratios)):
            return "No difference"
        return "Wins" if (ratios[0] > 1) == title.endswith(profile_rows.RATE) else "Loses"

    lines = [[title, show_rounds(rounds[THIS]), verdict(title, rounds[THIS])] for title, rounds in measures.items()]
    return markdown(["Profile, load and measure", "Multiple of the default", "Result"], lines)


class Page:
    """`rows` maps each row of `compare` to its block. Charts go to `chart_directory`."""

    def __init__(self, path: pathlib.Path, saved: Report, rows: dict[str, str], chart_directory: pathlib.Path, steal_max: float) -> None:
        self.path, self.saved, self.chart_directory = path, saved, chart_directory
        results = {row: with_better_keeper(publishable(saved["rows"][row]["measures"], steal_max)) for row in rows if row in saved["rows"]}
        self.results = {row: measures for row, measures in results.items() if measures}
        self.blocks = {row: rows[row] for row in self.results}

    def merged(self, rows: list[str]) -> Rounds:
        return {title: rounds for row in rows for title, rounds in self.results[row].items()}

    def chart(self, name: str, description: str, draw: Callable[[Rounds, pathlib.Path], None], measures: Rounds) -> str:
        path = self.chart_directory / f"{name}.svg"
        draw(measures, path)
        return f"![{description}]({os.path.relpath(path, self.path.parent)})"

    def source(self, rows: list[str]) -> str:
        """Returns the builds, the machine and the commands."""
        setup = self.saved["setup"]
        builds = ", ".join(f"{name} {setup[name]}" for name in contenders(self.merged(rows)) if name in setup)

        by_flags: dict[str, list[str]] = {}
        for row in rows:
            by_flags.setdefault(self.saved["rows"][row]["timing"], []).append(row)
        commands = [f"    benches/compare --rows {','.join(names)} {flags}".rstrip() for flags, names in by_flags.items()]
        return "\n".join([f"*{builds}. {setup['Machine']}.*", "", *commands])

    def summary(self) -> str | None:
        known = self.merged(list(self.results))
        measures = {title: known[key] for key, title in SUMMARY.items() if {THIS, ZOOKEEPER} <= known.get(key, {}).keys()}
        rates = {title: rounds for title, rounds in measures.items() if title.endswith("per second")}
        if not rates:
            return None

        setup = self.saved["setup"]
        header = ["", *(f"{name} {setup[name].split()[0]}" for name in (THIS, ZOOKEEPER))]
        lines = [[title, *(show(statistics.median(rounds[name])) for name in (THIS, ZOOKEEPER))] for title, rounds in measures.items()]
        chart = self.chart("summary", "Requests per second of Falconer and ZooKeeper", charts.rates, rates)
        return f"{chart}\n\n{markdown(header, lines)}"

    def content(self, block: str) -> str | None:
        if block == "summary":
            return self.summary()
        rows = [row for row, own in self.blocks.items() if own == block]
        if not rows:
            return None

        measures = self.merged(rows)
        if block == "ceilings":
            parts = [ceilings(measures)]
        elif block == "profiles":
            parts = [profiles(measures)]
        elif block == "tail":
            parts = [self.chart(block, "p99 latency against the offered load", charts.tail, measures), table(measures)]
        elif block == "failover":
            parts = [self.chart(block, "A client's writes while the leader dies", charts.time_line, measures)]
            parts.append(table({failover_rows.PAUSE: measures[failover_rows.PAUSE]}))
        else:
            parts = [table(measures)]
        return "\n\n".join([*parts, self.source(rows)])

    def fill(self) -> None:
        def replace(found: re.Match[str]) -> str:
            content = self.content(found[2])
            print(f"{self.path.name}: {found[2]}: {'filled in' if content else 'no publishable results, so it keeps its text'}")
            return f"{found[1]}\n\n{content}\n\n{found[3]}" if content else found[0]

        blocks = re.compile(r"^(<!-- compare: (\w+) -->).*?(<!-- end -->)", re.DOTALL | re.MULTILINE)
        text, count = blocks.subn(replace, self.path.read_text())
        if not count:
            raise SystemExit(f"{self.path} has no `<!-- compare: NAME -->` to fill in")
        self.path.write_text(text)
