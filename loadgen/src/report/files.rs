//! Report files for other tools: per-second CSV, a Markdown table, and the latency distribution as
//! `.hgrm`. All derive from the same values as the JSON report.

use super::{LatencySummary, Report, qualified, us_text};
use falconer_host::table::markdown_table;
use std::fmt::Write;

/// Formats one CSV line per second.
pub(crate) fn csv(report: &Report) -> String {
    let mut out = String::from("second,ops,p50_us,p99_us,max_us,wrong,disconnects\n");
    for row in &report.rows {
        let _ = writeln!(
            out,
            "{},{},{:.1},{:.1},{:.1},{},{}",
            row.second, row.ops, row.p50_us, row.p99_us, row.max_us, row.wrong, row.disconnects
        );
    }
    out
}

/// Returns a table with a row for each named summary.
pub(super) fn latency_rows<'a>(
    all: impl IntoIterator<Item = (impl ToString, &'a LatencySummary)>,
) -> Vec<Vec<String>> {
    let header = [
        "operation",
        "count",
        "p50",
        "p90",
        "p99",
        "p99.9",
        "p99.99",
        "max",
    ];
    let mut rows = vec![header.map(String::from).to_vec()];
    for (name, l) in all {
        let times = [
            l.p50_us, l.p90_us, l.p99_us, l.p999_us, l.p9999_us, l.max_us,
        ]
        .map(us_text);
        rows.push([vec![name.to_string(), l.ops.to_string()], times.to_vec()].concat());
    }
    rows
}

/// Formats the title and a Markdown table with one row per operation type and task.
pub(crate) fn md(report: &Report) -> String {
    let mut latencies = Vec::from_iter(report.all.iter().map(|all| ("all", all)));
    latencies.extend(
        report
            .named_latencies()
            .map(|(name, times)| (name.as_str(), times)),
    );
    if let Some((recorded, replayed)) = report.recorded_and_replayed() {
        latencies.extend([("replayed", replayed), ("recorded", recorded)]);
    }
    let mut out = format!("{}\n\n    {}\n\n", report.title, report.header.command);
    if let Some(headline) = report.wrong_headline() {
        let _ = writeln!(out, "**WRONG**: {headline}.\n");
    }
    let mut headline = format!(
        "{:.0} ops/s over {:.1} s, {} errors",
        report.ops_per_s, report.seconds, report.errors
    );
    if report.unanswered > 0 {
        headline += &format!(", {} requests unanswered", report.unanswered);
    }
    out += &qualified(headline + ".", report.unreliable_because());
    out += "\n\n";
    if let Some(limit) = report.limited_by().filter(|_| report.is_clean()) {
        let _ = writeln!(out, "Limited by {limit}.\n");
    }
    if let Some(replay) = &report.replay {
        let _ = writeln!(out, "{replay}. {}\n", replay.fidelity());
    }
    for why in &report.generator.invalid {
        let _ = writeln!(out, "**INVALID**: {why}\n");
    }
    if !report.curve.is_empty() {
        out += &markdown_table(&curve_rows(report));
        out += "\n";
    }
    out += &markdown_table(&latency_rows(latencies));
    out
}

/// Returns the load-latency curve as table rows.
pub(crate) fn curve_rows(report: &Report) -> Vec<Vec<String>> {
    let mut rows = vec![
        ["offered/s", "answered/s", "p50", "p99", "p99.9", "held"]
            .map(str::to_string)
            .to_vec(),
    ];
    for point in &report.curve {
        let held = if point.why.is_empty() {
            "yes".to_string()
        } else {
            format!("no: {}", point.why)
        };
        let times = [point.p50_us, point.p99_us, point.p999_us].map(us_text);
        let rates = [point.offered_per_s, point.ops_per_s].map(|rate| format!("{rate:.0}"));
        rows.push([rates.to_vec(), times.to_vec(), vec![held]].concat());
    }
    rows
}

/// Formats the latency distribution in milliseconds for HdrHistogram's plotters.
pub(crate) fn hgrm(report: &Report) -> String {
    let mut out = String::from("       Value     Percentile TotalCount 1/(1-Percentile)\n\n");
    let Some(all) = &report.all else {
        return out;
    };
    let count = all.ops;
    for (quantile, us) in &report.spectrum {
        let total = (quantile * count as f64).round();
        let inverse = if *quantile < 1.0 {
            format!("{:.2}", 1.0 / (1.0 - quantile))
        } else {
            "inf".into()
        };
        let _ = writeln!(
            out,
            "{:12.3} {quantile:14.12} {total:10.0} {inverse:>14}",
            us / 1000.0
        );
    }
    let _ = writeln!(out, "#[Mean    = {:12.3}]", all.mean_us / 1000.0);
    let _ = writeln!(
        out,
        "#[Max     = {:12.3}, Total count    = {count:12}]",
        all.max_us / 1000.0
    );
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::SecondStats;

    fn report() -> Report {
        let all = LatencySummary {
            ops: 1000,
            p99_us: 1500.0,
            max_us: 9000.0,
            ..LatencySummary::default()
        };
        let rows = vec![
            SecondStats {
                second: 0,
                ops: 500,
                ..SecondStats::default()
            },
            SecondStats {
                second: 1,
                ops: 480,
                ..SecondStats::default()
            },
        ];
        Report {
            all: Some(all),
            rows,
            spectrum: vec![(0.5, 800.0), (1.0, 9000.0)],
            ..Report::default()
        }
    }

    #[test]
    fn csv_has_one_row_per_second() {
        assert_eq!(csv(&report()).lines().count(), 3);
        assert!(csv(&report()).lines().nth(2).unwrap().starts_with("1,480,"));
    }

    #[test]
    fn hgrm_ends_with_the_total_count() {
        let text = hgrm(&report());
        let last: Vec<&str> = text
            .lines()
            .rfind(|line| !line.starts_with('#'))
            .unwrap()
            .split_whitespace()
            .collect();
        assert_eq!(last, ["9.000", "1.000000000000", "1000", "inf"]);
    }

    #[test]
    fn markdown_has_one_row_per_operation() {
        assert!(md(&report()).contains("| all"));
        assert!(md(&report()).contains("1.50 ms"));
    }
}
