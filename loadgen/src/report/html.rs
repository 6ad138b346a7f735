//! A self-contained HTML report: summary, charts and tables. It has no scripts and loads no
//! external resources.

use super::chart::{Axis, Chart, ChartSeries, Scale, bars, escape};
use super::compare::{self, SideReports};
use super::{Bottleneck, CurvePoint, Limit, Report, curve_rows, qualified, si, us_text};
use crate::coordinator::SecondStats;
use std::fmt::Write;

const STYLE: &str = include_str!("page.css");
/// Threads that used less of a core are not listed.
const THREAD_PERCENT_MIN: f64 = 0.5;

fn us_mark(us: f64) -> String {
    match us {
        us if us >= 1e6 => format!("{} s", us / 1e6),
        us if us >= 1e3 => format!("{} ms", us / 1e3),
        us => format!("{us} us"),
    }
}

fn second_mark(second: f64) -> String {
    // Round away floating-point error: 3 * 0.2 is not 0.6.
    format!("{} s", (second * 1000.0).round() / 1000.0)
}

const SHARE: Axis = (Scale::Nines, us_mark);
pub(crate) const LATENCY: Axis = (Scale::Log, us_mark);
const COUNT: Axis = (Scale::Linear, si);
const SECONDS: Axis = (Scale::Linear, second_mark);

/// Renders the report of one run.
pub(crate) fn html(report: &Report) -> String {
    let mut body = String::new();
    summary(&mut body, report);
    recorded_latency(&mut body, report);
    let plain = |lines, x, y| Chart {
        lines,
        x,
        y,
        events: Vec::new(),
        limits: Vec::new(),
    };
    let curve = |value: fn(&CurvePoint) -> f64| {
        report
            .curve
            .iter()
            .map(|point| (point.offered_per_s, value(point)))
            .collect()
    };
    let lines = vec![
        ChartSeries {
            name: "p50",
            points: curve(|point| point.p50_us),
        },
        ChartSeries {
            name: "p99",
            points: curve(|point| point.p99_us),
        },
        ChartSeries {
            name: "p99.9",
            points: curve(|point| point.p999_us),
        },
    ];
    section(
        &mut body,
        "Latency by offered rate",
        &Chart {
            limits: report.curve_limits.clone(),
            ..plain(lines, COUNT, LATENCY)
        }
        .svg(),
    );
    section(
        &mut body,
        "Rates tested",
        &if report.curve.is_empty() {
            String::new()
        } else {
            table(&curve_rows(report))
        },
    );
    over_time(&mut body, report);
    let mut lines = vec![ChartSeries {
        name: "response",
        points: below_all(&report.spectrum),
    }];
    if !report.service_spectrum.is_empty() {
        lines.push(ChartSeries {
            name: "service",
            points: below_all(&report.service_spectrum),
        });
    }
    section(
        &mut body,
        "Latency by percentile",
        &plain(lines, SHARE, LATENCY).svg(),
    );
    let total = report
        .bars
        .iter()
        .map(|(_, count)| count)
        .sum::<u64>()
        .max(1) as f64;
    let groups: Vec<_> = report
        .bars
        .iter()
        .map(|(upper_us, count)| (us_text(*upper_us), vec![100.0 * *count as f64 / total]))
        .collect();
    section(
        &mut body,
        "Latency histogram",
        &bars(&["operations"], &groups),
    );
    operations(&mut body, report);
    threads(&mut body, report);
    server_metrics(&mut body, report);
    environment(&mut body, report);
    page(&report.scenario, &body)
}

/// Writes the headline result, the bottleneck and any errors.
fn summary(body: &mut String, report: &Report) {
    let rate = si(report.ops_per_s);
    let headline = match &report.all {
        Some(_) if !report.curve.is_empty() => {
            format!(
                "Sustains {} operations per second",
                si(report.offered_per_s.unwrap_or(report.ops_per_s))
            )
        }
        Some(all) => format!("{rate} operations per second, p99 {}", us_text(all.p99_us)),
        None => format!("{rate} operations per second"),
    };
    let headline = report
        .wrong_headline()
        .unwrap_or_else(|| qualified(headline, report.unreliable_because()));
    let _ = write!(
        body,
        "<p class=\"quiet\">{}</p><h1>{}</h1>",
        escape(&report.title),
        escape(&headline)
    );
    if !report.is_clean() {
        *body += "<p>The figures below are not comparable with those of a correct server.</p>";
    }
    error_list(body, &report.examples);
    if let Some(replay) = &report.replay {
        let _ = write!(body, "<p>{replay}.</p>");
    }
    // An invalid run has its own notice below.
    let is_shown = |limit: &Bottleneck| {
        report.is_clean() && (limit.kind != Limit::Generator || report.generator.invalid.is_empty())
    };
    if let Some(limit) = report.limited_by().filter(is_shown) {
        let _ = write!(body, "<p>Limited by {}.</p>", escape(&limit.to_string()));
    }
    if let Some(replay) = &report.replay {
        let _ = write!(
            body,
            "<p class=\"quiet\">{}</p>",
            escape(&replay.fidelity())
        );
    }
    let invalid = report
        .generator
        .invalid
        .iter()
        .map(|why| format!("This run is invalid: {why}"));
    let unanswered = (report.unanswered > 0).then(|| {
        format!(
            "{} requests were lost with their connection.",
            report.unanswered
        )
    });
    for text in invalid.chain(unanswered).chain(report.ended_early.clone()) {
        let _ = write!(body, "<p class=\"bad\">{}</p>", escape(&text));
    }
    let latencies = report.all.iter().flat_map(|all| {
        [
            ("p50", all.p50_us),
            ("p99", all.p99_us),
            ("p99.9", all.p999_us),
            ("max", all.max_us),
        ]
    });
    let mut tiles = vec![("operations per second", rate)];
    tiles.extend(latencies.map(|(name, us)| (name, us_text(us))));
    tiles.push(("longest stall", us_text(report.longest_stall_ms * 1000.0)));
    tiles.extend(
        report
            .server_cpu_us_per_op
            .map(|us| ("server CPU per operation", format!("{us:.1} us"))),
    );
    let tiles: String = tiles
        .into_iter()
        .map(|(name, value)| format!("<div><b>{value}</b><span>{name}</span></div>"))
        .collect();
    let _ = write!(body, "<div class=\"tiles\">{tiles}</div>");
}

fn error_list(body: &mut String, examples: &[String]) {
    if !examples.is_empty() {
        let lines: Vec<String> = examples.iter().map(|example| escape(example)).collect();
        let _ = write!(body, "<p class=\"bad\">{}</p>", lines.join("<br>"));
    }
}

fn recorded_latency(body: &mut String, report: &Report) {
    let Some((recorded, replayed)) = report.recorded_and_replayed() else {
        return;
    };
    let mut rows = vec![
        ["", "p50", "p90", "p99", "p99.9", "max"]
            .map(String::from)
            .to_vec(),
    ];
    for (name, l) in [("recorded", recorded), ("replayed", replayed)] {
        let times = [l.p50_us, l.p90_us, l.p99_us, l.p999_us, l.max_us].map(us_text);
        rows.push([vec![name.into()], times.to_vec()].concat());
    }
    section(body, "Time from request to response", &table(&rows));
}

fn over_time(body: &mut String, report: &Report) {
    let series = |value: fn(&SecondStats) -> f64| {
        report
            .rows
            .iter()
            .map(|row| (f64::from(row.second), value(row)))
            .collect()
    };
    let events: Vec<(f64, String)> = report
        .actions
        .iter()
        .map(|action| (action.at_s, action.command.clone()))
        .collect();
    let chart = |lines, y| {
        Chart {
            lines,
            x: SECONDS,
            y,
            events: events.clone(),
            limits: Vec::new(),
        }
        .svg()
    };
    let operations = vec![ChartSeries {
        name: "operations per second",
        points: series(|row| row.ops as f64),
    }];
    section(body, "Throughput over time", &chart(operations, COUNT));

    let latencies = vec![
        ChartSeries {
            name: "p50",
            points: series(|row| row.p50_us),
        },
        ChartSeries {
            name: "p99",
            points: series(|row| row.p99_us),
        },
        ChartSeries {
            name: "max",
            points: series(|row| row.max_us),
        },
    ];
    section(body, "Latency over time", &chart(latencies, LATENCY));
}

fn operations(body: &mut String, report: &Report) {
    let mut rows = vec![
        ["operation", "count", "p50", "p90", "p99", "p99.9", "max"]
            .map(str::to_string)
            .to_vec(),
    ];
    let each = report
        .operations
        .iter()
        .map(|(name, operation)| (name, &operation.response))
        .chain(&report.servers);
    for (name, l) in each {
        let times = [l.p50_us, l.p90_us, l.p99_us, l.p999_us, l.max_us].map(us_text);
        rows.push([vec![name.clone(), si(l.ops as f64)], times.to_vec()].concat());
    }
    if rows.len() > 1 {
        section(body, "By operation and server", &table(&rows));
    }
}

fn threads(body: &mut String, report: &Report) {
    let percent = |value: f64| format!("{value:.0} %");
    let mut rows = vec![
        ["thread", "utilization", "running", "waiting for a core"]
            .map(String::from)
            .to_vec(),
    ];
    let loads = report.server_utilization.iter();
    rows.extend(loads.map(|thread| {
        vec![
            report.thread_label(thread),
            percent(thread.percent()),
            percent(thread.busy_percent),
            percent(thread.waiting_percent),
        ]
    }));
    rows.extend(report.server_log.iter().map(|log| {
        vec![
            "log writes".into(),
            percent(log.busy_percent),
            String::new(),
            String::new(),
        ]
    }));
    if rows.len() > 1 {
        section(body, "Server utilization", &table(&rows));
    }
    let mut rows = vec![
        ["thread", "CPU time per operation", "share of one core"]
            .map(String::from)
            .to_vec(),
    ];
    let costs = report
        .server_threads
        .iter()
        .filter(|thread| thread.cpu_percent >= THREAD_PERCENT_MIN);
    rows.extend(costs.map(|thread| {
        vec![
            thread.name.clone(),
            format!("{:.2} us", thread.cpu_us_per_op),
            percent(thread.cpu_percent),
        ]
    }));
    if rows.len() > 1 {
        section(body, "Server CPU time by thread", &table(&rows));
    }
}

/// Lists the server metrics that changed during the run.
fn server_metrics(body: &mut String, report: &Report) {
    for (server, metrics) in &report.server_figures {
        let changed = metrics.iter().filter(|(_, (start, end))| start != end);
        let rows: Vec<Vec<String>> = changed
            .map(|(name, (start, end))| vec![name.clone(), start.to_string(), end.to_string()])
            .collect();
        if !rows.is_empty() {
            let head = vec!["metric".to_string(), "before".into(), "after".into()];
            let _ = write!(
                body,
                "<section><details><summary>Metrics of {}</summary>",
                escape(server)
            );
            let _ = write!(
                body,
                "{}</details></section>",
                table(&[vec![head], rows].concat())
            );
        }
    }
}

fn environment(body: &mut String, report: &Report) {
    let header = serde_json::to_string_pretty(&report.header).expect("strings and numbers only");
    let _ = write!(
        body,
        "<section><details><summary>Command and environment</summary><pre>{}</pre></details></section>",
        escape(&header)
    );
}

/// Renders a comparison: the result, overlaid latency percentiles and each round's throughput.
pub(crate) fn compare_html(sides: &[SideReports]) -> String {
    let mut body = format!("<p class=\"quiet\">{}</p>", escape(&title_of(sides)));
    for verdict in &compare::verdicts(sides) {
        body += &format!("<h1>{}</h1>", escape(verdict));
    }
    error_list(&mut body, &compare::wrong_examples(sides));
    for note in compare::replay_notes(sides) {
        body += &format!("<p>{}</p>", escape(&note));
    }
    let rows: Vec<Vec<String>> = compare::rows(sides)
        .into_iter()
        .map(|row| row.into_iter().map(|cell| cell.replace("**", "")).collect())
        .collect();
    section(
        &mut body,
        "Medians (min to max) and ratios (confidence interval)",
        &table(&rows),
    );
    let medians: Vec<Report> = sides
        .iter()
        .map(|side| Report::median(side.reports.clone()))
        .collect();
    let label = |(side, median): (&SideReports, &Report)| {
        let round = side
            .reports
            .iter()
            .position(|report| report.ops_per_s == median.ops_per_s)
            .unwrap_or(0)
            + 1;
        format!("{}, round {round}", side.name)
    };
    let labels: Vec<String> = sides.iter().zip(&medians).map(label).collect();
    let spectra = labels
        .iter()
        .zip(&medians)
        .map(|(name, report)| ChartSeries {
            name,
            points: below_all(&report.spectrum),
        });
    let chart = |lines, x, y| {
        Chart {
            lines,
            x,
            y,
            events: Vec::new(),
            limits: Vec::new(),
        }
        .svg()
    };
    section(
        &mut body,
        "Latency by percentile, in the round with the median throughput",
        &chart(spectra.collect(), SHARE, LATENCY),
    );
    let names: Vec<&str> = sides.iter().map(|side| side.name.as_str()).collect();
    let groups: Vec<_> = compare::distribution(sides)
        .into_iter()
        .map(|(upper_us, shares)| (us_text(upper_us), shares))
        .collect();
    section(
        &mut body,
        "Latency histogram of all rounds",
        &bars(&names, &groups),
    );
    let rounds = |side: &SideReports| {
        side.reports
            .iter()
            .enumerate()
            .map(|(at, report)| (at as f64 + 1.0, report.ops_per_s))
            .collect()
    };
    let lines = sides
        .iter()
        .map(|side| ChartSeries {
            name: &side.name,
            points: rounds(side),
        })
        .collect();
    section(
        &mut body,
        "Operations per second by round",
        &chart(lines, (Scale::Linear, whole_mark), COUNT),
    );
    if let Some(report) = medians.first() {
        environment(&mut body, report);
    }
    page(&title_of(sides), &body)
}

fn title_of(sides: &[SideReports]) -> String {
    let names: Vec<&str> = sides.iter().map(|side| side.name.as_str()).collect();
    let scenario = sides
        .first()
        .and_then(|side| side.reports.first())
        .map_or("", |report| report.scenario.as_str());
    format!("{scenario}: {}", names.join(" and "))
}

pub(crate) fn whole_mark(value: f64) -> String {
    if value.fract() == 0.0 {
        format!("{value}")
    } else {
        String::new()
    }
}

fn below_all(points: &[(f64, f64)]) -> Vec<(f64, f64)> {
    points
        .iter()
        .filter(|(quantile, _)| *quantile < 1.0)
        .copied()
        .collect()
}

/// Renders a table whose first row is the header.
pub(crate) fn table(rows: &[Vec<String>]) -> String {
    let cells = |row: &[String], tag: &str| {
        row.iter()
            .map(|cell| format!("<{tag}>{}", escape(cell)))
            .collect::<String>()
    };
    let rows = rows
        .iter()
        .enumerate()
        .map(|(at, row)| format!("<tr>{}", cells(row, if at == 0 { "th" } else { "td" })));
    format!("<table>{}</table>", rows.collect::<String>())
}

pub(crate) fn page(title: &str, body: &str) -> String {
    let title = escape(title);
    format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><meta name=\"viewport\" \
         content=\"width=device-width\"><title>{title}</title><style>{STYLE}</style><body>\
         {body}</body></html>\n"
    )
}

/// Writes a section, unless its content is empty.
pub(crate) fn section(body: &mut String, heading: &str, content: &str) {
    if !content.is_empty() {
        let _ = write!(body, "<section><h2>{heading}</h2>{content}</section>");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::LatencySummary;

    #[test]
    fn the_page_is_self_contained_and_escapes_its_text() {
        let report = Report {
            title: "<script>alert(1)</script>".into(),
            spectrum: vec![(0.0, 100.0), (0.5, 150.0), (0.99, 2000.0), (1.0, 9000.0)],
            errors: 2,
            ..Report::default()
        };
        let page = html(&report);
        assert!(
            !page.contains("<script")
                && page.contains("&lt;script&gt;")
                && page.contains("<h1>2 responses or events were wrong")
        );
        assert!(!page.contains("http") && page.contains("<polyline"));
        assert!(
            !page.contains("Throughput over time"),
            "the report has no per-second rows"
        );
        assert!(!page.contains("NaN") && !page.contains("inf"));
    }

    #[test]
    fn the_summary_comes_first_and_a_knee_shows_its_limit() {
        let all = LatencySummary {
            p99_us: 1500.0,
            ..LatencySummary::default()
        };
        let point = |offered_per_s| CurvePoint {
            offered_per_s,
            p50_us: 100.0,
            p99_us: 900.0,
            p999_us: 1e3,
            ..CurvePoint::default()
        };
        let run = Report {
            ops_per_s: 4200.0,
            all: Some(all),
            ..Report::default()
        };
        assert!(
            html(&run).contains("<h1>4200 operations per second, p99 1.50 ms</h1><p>Limited by ")
        );
        let knee = Report {
            curve: vec![point(1000.0), point(2000.0)],
            curve_limits: vec![("p99<5ms".into(), 5000.0)],
            ..run
        };
        let page = html(&knee);
        assert!(
            page.contains("<h1>Sustains 4200 operations per second</h1>")
                && page.contains(">p99&lt;5ms</text>"),
            "{page}"
        );
    }
}
