//! Compares services under the same load. Rounds alternate their order (A B, B A), so that drift on
//! the machine affects all of them equally. Every ratio is printed with its confidence interval.

use super::{DoubtCounts, ReplaySummary, Report, qualified, si, us_text};
use crate::significance::Ratio;
use crate::stats::distinct_examples;
use falconer_host::table::markdown_table;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// An interval whose ends differ by more than this factor is not worth printing.
const INTERVAL_SPAN_MAX: f64 = 100.0;

/// The reports of one side, in round order.
#[derive(serde::Serialize)]
pub(crate) struct SideReports {
    pub name: String,
    pub reports: Vec<Report>,
}

impl SideReports {
    fn errors(&self) -> u64 {
        self.reports.iter().map(|report| report.errors).sum()
    }
}

/// Returns the median, minimum and maximum.
fn spread(mut values: Vec<f64>) -> Option<(f64, f64, f64)> {
    values.sort_by(f64::total_cmp);
    let min = *values.first()?;
    let max = *values.last()?;
    Some((
        values[(values.len() - 1) / 2].midpoint(values[values.len() / 2]),
        min,
        max,
    ))
}

/// A compared quantity: its name, accessor and formatter.
type Measure = (
    String,
    Box<dyn Fn(&Report) -> Option<f64>>,
    fn(f64) -> String,
);

fn measures(sides: &[SideReports]) -> Vec<Measure> {
    let measure = |name: &str, value: fn(&Report) -> Option<f64>, shown: fn(f64) -> String| {
        (name.to_string(), Box::new(value) as Box<_>, shown)
    };
    let mut measures: Vec<Measure> = vec![
        measure("ops/s", |run| Some(run.ops_per_s), si),
        measure("p50", |run| Some(run.all.as_ref()?.p50_us), us_text),
        measure("p99", |run| Some(run.all.as_ref()?.p99_us), us_text),
        measure("p99.9", |run| Some(run.all.as_ref()?.p999_us), us_text),
        measure(
            "longest stall",
            |run| Some(run.longest_stall_ms * 1e3),
            us_text,
        ),
        measure(
            "recovery",
            |run| Some(longest_recovery_s(run)? * 1e6),
            us_text,
        ),
        measure(
            "server CPU us/op",
            |run| run.server_cpu_us_per_op,
            |us| format!("{us:.2}"),
        ),
        measure(
            "server RSS MB",
            |run| Some(run.server_rss_after_bytes? as f64 / 1e6),
            |mb| format!("{mb:.0}"),
        ),
    ];
    let tasks = sides[0].reports.iter().flat_map(|run| run.tasks.keys());
    for task in BTreeSet::from_iter(tasks.cloned()) {
        let name = format!("{task}.p99");
        let value = move |run: &Report| Some(run.tasks.get(&task)?.p99_us);
        measures.push((name, Box::new(value), us_text));
    }
    measures
}

/// Returns the longest recovery from a command of `--at`. Without a recovery, the rest of the run
/// counts.
fn longest_recovery_s(report: &Report) -> Option<f64> {
    report
        .actions
        .iter()
        .map(|action| action.recovery_s.unwrap_or(report.seconds - action.at_s))
        .reduce(f64::max)
}

/// Returns the ratio of `other` to the first side for each measure that both have.
fn ratios(sides: &[SideReports], other: &SideReports) -> Vec<(String, Option<Ratio>)> {
    let first = &sides[0];
    let measures = measures(sides);
    let has = |(_, value, _): &&Measure| first.reports.iter().any(|run| value(run).is_some());
    // The total number of ratios, for the Bonferroni correction.
    let compared = (measures.iter().filter(has).count() * (sides.len() - 1)).max(1);
    let ratio = |(name, value, _): Measure| {
        let pairs: Vec<(f64, f64)> = first
            .reports
            .iter()
            .zip(&other.reports)
            .filter_map(|(a, b)| Some((value(a)?, value(b)?)))
            .collect();
        // A refusal is faster than the work, so wrong results make every figure meaningless.
        let is_comparable = first.errors() == 0 && other.errors() == 0;
        (name, Ratio::of(&pairs, compared).filter(|_| is_comparable))
    };
    measures.into_iter().map(ratio).collect()
}

/// Returns why the ratios of these sides cannot be trusted, or `None` if they can.
fn unreliable_because(first: &SideReports, other: &SideReports) -> Option<String> {
    let mut counts = DoubtCounts::default();
    for report in first.reports.iter().chain(&other.reports) {
        counts.add(report.doubts());
    }
    let why = counts.text("runs")?;
    let header = &first.reports.first()?.header;
    let load = header.load_average.split(' ').next();
    Some(match load.filter(|load| !load.is_empty()) {
        Some(load) => format!("{why} (load average {load} on {} cores)", header.cores),
        None => why,
    })
}

/// Returns a sentence for each side with wrong results, and then for each comparison of a correct
/// side with a correct first one.
pub(crate) fn verdicts(sides: &[SideReports]) -> Vec<String> {
    let first = &sides[0];
    let verdict = |other: &SideReports| {
        let rounds = first.reports.len().min(other.reports.len());
        if rounds < 2 {
            return format!(
                "{} and {}: one round is not enough to detect a difference",
                other.name, first.name
            );
        }
        let different = ratios(sides, other)
            .into_iter()
            .filter_map(|(name, ratio)| Some((name, ratio?)));
        let different: Vec<String> = different
            .filter(|(_, ratio)| ratio.is_significant())
            .map(|(name, ratio)| {
                format!(
                    "{name} {:.2} times ({:.2} to {:.2})",
                    ratio.middle, ratio.low, ratio.high
                )
            })
            .collect();
        if different.is_empty() {
            format!(
                "{} and {}: no significant difference in {rounds} rounds",
                other.name, first.name
            )
        } else {
            format!(
                "{} relative to {}: {}",
                other.name,
                first.name,
                different.join(", ")
            )
        }
    };
    let wrong = sides.iter().filter(|side| side.errors() > 0).map(|side| {
        format!(
            "{} returned wrong results, so it gets no ratio (errors: {})",
            side.name,
            side.errors()
        )
    });
    let comparable = sides[1..]
        .iter()
        .filter(|other| first.errors() == 0 && other.errors() == 0);
    wrong
        .chain(comparable.map(|other| qualified(verdict(other), unreliable_because(first, other))))
        .collect()
}

/// Returns the first few errors of each side.
pub(super) fn wrong_examples(sides: &[SideReports]) -> Vec<String> {
    let of_side = |side: &SideReports| {
        let examples = side.reports.iter().flat_map(|report| &report.examples);
        let named = distinct_examples(examples)
            .into_iter()
            .map(|example| format!("{}: {example}", side.name));
        named.collect::<Vec<_>>()
    };
    sides.iter().flat_map(of_side).collect()
}

/// Returns why a side's run ended early. For a trace, also returns how each side's results compare
/// with it in all rounds, and how faithful it is.
pub(super) fn notes(sides: &[SideReports]) -> Vec<String> {
    let mut notes = Vec::new();
    let mut trace = None;
    for side in sides {
        let early = side.reports.iter().find_map(|run| run.ended_early.as_ref());
        notes.extend(early.map(|why| format!("{} ended early: {why}.", side.name)));
        let mut replays = side
            .reports
            .iter()
            .filter_map(|report| report.replay.as_ref());
        let Some(mut sum) = replays.next().cloned() else {
            continue;
        };
        for replay in replays {
            sum.results.add(&replay.results);
        }
        let adaptations = sum
            .adaptations()
            .map_or(String::new(), |text| format!("; {text}"));
        notes.push(format!("{}: {sum}{adaptations}.", side.name));
        trace = Some(sum);
    }
    if let Some(ReplaySummary {
        trace, recorded, ..
    }) = trace
    {
        notes.push(format!("The trace has {trace}."));
        notes.extend(recorded.map(|latency| {
            format!(
                "Recorded latency: p50 {}, p99 {}.",
                us_text(latency.p50_us),
                us_text(latency.p99_us)
            )
        }));
    }
    notes
}

/// Returns a table of medians with their ranges, and each side's ratio to the first. Significant
/// differences are bold in Markdown, unless they cannot be trusted.
pub(crate) fn rows(sides: &[SideReports]) -> Vec<Vec<String>> {
    let mut rows = vec![vec![String::new()]];
    rows[0].push(sides[0].name.clone());
    rows[0].extend(sides[1..].iter().flat_map(|side| {
        [
            side.name.clone(),
            format!("{} / {}", side.name, sides[0].name),
        ]
    }));
    if sides.iter().any(|side| side.errors() > 0) {
        let mut row = vec!["errors".to_string(), sides[0].errors().to_string()];
        row.extend(
            sides[1..]
                .iter()
                .flat_map(|side| [side.errors().to_string(), "-".into()]),
        );
        rows.push(row);
    }
    let ratios: Vec<_> = sides[1..].iter().map(|side| ratios(sides, side)).collect();
    for (number, (name, value, shown)) in measures(sides).into_iter().enumerate() {
        let mut row = vec![name.to_string()];
        for (at, side) in sides.iter().enumerate() {
            row.push(
                match spread(side.reports.iter().filter_map(&value).collect()) {
                    Some((median, min, max)) => {
                        format!("{} ({} to {})", shown(median), shown(min), shown(max))
                    }
                    None => "-".into(),
                },
            );
            if at > 0 {
                row.push(match ratios[at - 1][number].1 {
                    Some(ratio)
                        if !ratio.is_significant()
                            && ratio.high > INTERVAL_SPAN_MAX * ratio.low =>
                    {
                        format!("{:.2}x (too few rounds)", ratio.middle)
                    }
                    Some(ratio) => {
                        let is_reliable = unreliable_because(&sides[0], side).is_none();
                        let mark = if is_reliable && ratio.is_significant() {
                            "**"
                        } else {
                            ""
                        };
                        format!(
                            "{mark}{:.2}x{mark} ({:.2} to {:.2})",
                            ratio.middle, ratio.low, ratio.high
                        )
                    }
                    None => "-".into(),
                });
            }
        }
        if row[1..].iter().any(|cell| cell != "-") {
            rows.push(row);
        }
    }
    rows
}

/// Returns the latency histogram over all rounds: each bucket's upper bound in microseconds, and
/// each side's percentage in it.
pub(crate) fn distribution(sides: &[SideReports]) -> Vec<(f64, Vec<f64>)> {
    let of_side = |side: &SideReports| {
        let mut bars: BTreeMap<u64, u64> = BTreeMap::new();
        // Bounds are powers of two in microseconds and can be below 1, so the key is in
        // nanoseconds.
        let all = side.reports.iter().flat_map(|report| &report.bars);
        for (upper_us, count) in all {
            *bars.entry((upper_us * 1000.0) as u64).or_default() += count
        }
        bars
    };
    let bars: Vec<BTreeMap<u64, u64>> = sides.iter().map(of_side).collect();
    let share = |bars: &BTreeMap<u64, u64>, upper_ns: &u64| {
        let count = bars.get(upper_ns).copied().unwrap_or(0);
        let total = bars.values().sum::<u64>();
        100.0 * count as f64 / total.max(1) as f64
    };
    let bounds = bars
        .iter()
        .flat_map(BTreeMap::keys)
        .collect::<BTreeSet<_>>();
    bounds
        .into_iter()
        .map(|upper_ns| {
            (
                *upper_ns as f64 / 1000.0,
                bars.iter().map(|bars| share(bars, upper_ns)).collect(),
            )
        })
        .collect()
}

/// Formats the comparison as Markdown, starting with the result.
pub(crate) fn text(sides: &[SideReports]) -> String {
    let mut spread = vec![
        [
            vec!["latency".to_string()],
            sides.iter().map(|side| side.name.clone()).collect(),
        ]
        .concat(),
    ];
    for (upper_us, shares) in distribution(sides) {
        let shares = shares
            .iter()
            .map(|percent| format!("{percent:6.2} %"))
            .collect();
        spread.push([vec![format!("up to {}", us_text(upper_us))], shares].concat());
    }
    format!(
        "{}\n\n{}\n{}",
        [verdicts(sides), wrong_examples(sides), notes(sides)]
            .concat()
            .join("\n"),
        markdown_table(&rows(sides)),
        markdown_table(&spread)
    )
}

/// Formats the comparison as one line of JSON.
pub(crate) fn json(sides: &[SideReports]) -> String {
    let of_side = |side: &SideReports| {
        let ratios = ratios(sides, side)
            .into_iter()
            .filter_map(|(measure, ratio)| Some((measure, ratio?)));
        let entry = |(measure, ratio): (String, Ratio)| {
            let significant = ratio.is_significant();
            json!({
                "side": side.name,
                "measure": measure,
                "ratio": ratio,
                "significant": significant,
                "unreliable": unreliable_because(&sides[0], side),
            })
        };
        ratios.map(entry).collect::<Vec<_>>()
    };
    json!({
        "verdicts": verdicts(sides),
        "ratios": sides[1..].iter().flat_map(of_side).collect::<Vec<_>>(),
        "sides": sides,
    })
    .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn side(name: &str, rates: &[f64]) -> SideReports {
        SideReports {
            name: name.into(),
            reports: rates
                .iter()
                .map(|rate| Report {
                    ops_per_s: *rate,
                    ..Report::default()
                })
                .collect(),
        }
    }

    #[test]
    fn the_verdict_comes_first_and_uses_paired_rounds() {
        // The machine slows down every round, and B is twice as fast as A.
        let sides = [
            side("A", &[400.0, 200.0, 100.0, 50.0]),
            side("B", &[800.0, 404.0, 199.0, 100.0]),
        ];
        let text = text(&sides);
        assert!(
            text.starts_with("B relative to A: ops/s 2.00 times"),
            "{text}"
        );
        assert!(
            text.contains("B / A")
                && text.contains("150 (50 to 400)")
                && text.contains("**2.00x**"),
            "{text}"
        );
        let equal = [
            side("A", &[400.0, 200.0, 100.0]),
            side("B", &[390.0, 210.0, 99.0]),
        ];
        assert_eq!(
            verdicts(&equal),
            ["B and A: no significant difference in 3 rounds"]
        );
        assert!(verdicts(&[side("A", &[1.0]), side("B", &[9.0])])[0].contains("one round"));
    }

    #[test]
    fn a_difference_that_cannot_be_trusted_says_so_and_is_not_bold() {
        let mut sides = [
            side("A", &[400.0, 200.0, 100.0, 50.0]),
            side("B", &[800.0, 404.0, 199.0, 100.0]),
        ];
        let disturbed = &mut sides[0].reports[0];
        disturbed.header.has_cold_jvm = true;
        disturbed.generator.invalid.push("it lagged".into());
        let text = text(&sides);
        assert!(
            text.lines().next().unwrap().ends_with(
                "UNRELIABLE: the generator was the bottleneck in 1 of 8 runs, and ZooKeeper's JVM \
                 was cold (use -w 20) in 1 of 8 runs."
            ),
            "{text}"
        );
        assert!(text.contains("2.00x") && !text.contains("**"), "{text}");
    }

    #[test]
    fn two_noisy_rounds_give_no_interval() {
        assert!(
            text(&[side("A", &[100.0, 200.0]), side("B", &[200.0, 100.0])])
                .contains("1.00x (too few rounds)")
        );
    }

    #[test]
    fn the_latency_distribution_sums_all_rounds() {
        let report = |bars: &[(f64, u64)]| Report {
            bars: bars.to_vec(),
            ..Report::default()
        };
        let side = |name: &str, reports| SideReports {
            name: name.into(),
            reports,
        };
        let a = side(
            "A",
            vec![report(&[(0.5, 1), (64.0, 2)]), report(&[(64.0, 1)])],
        );
        assert_eq!(
            distribution(&[a, side("B", vec![report(&[(64.0, 5)])])]),
            [(0.5, vec![25.0, 0.0]), (64.0, vec![75.0, 100.0])]
        );
    }
}
