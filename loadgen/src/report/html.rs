//! A self-contained HTML report: summary, charts and tables. It has no scripts and loads no
//! external resources.

use super::chart::{Axis, Chart, ChartSeries, Scale, bars};
use super::compare::{self, SideReports};
use super::curve::{objective_charts, series};
use super::files::latency_rows;
use super::{Bottleneck, Limit, Report, curve_rows, qualified, si, us_text};
use crate::actions::ActionResult;
use crate::coordinator::SecondStats;
use maud::{DOCTYPE, Html, html};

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
pub(super) const COUNT: Axis = (Scale::Linear, si);
const SECONDS: Axis = (Scale::Linear, second_mark);

/// Renders the report of one run.
pub(crate) fn html(report: &Report) -> String {
    let body = html! {
        (summary(report))
        (recorded_latency(report))
        (by_offered_rate(report))
        (over_time(report))
        (latency_distribution(report))
        (operations(report))
        (thread_utilization(report))
        (thread_costs(report))
        (server_metrics(report))
        (environment(report))
    };
    page(&report.scenario, body)
}

fn by_offered_rate(report: &Report) -> Html {
    let lines = vec![
        series("p50", report, |point| Some(point.p50_us)),
        series("p99", report, |point| Some(point.p99_us)),
        series("p99.9", report, |point| Some(point.p999_us)),
    ];
    html! {
        @if !report.curve_limits.is_empty() { (objective_charts(&[("measured", report)])) }
        (section("Latency by offered rate", &Chart::new(lines, COUNT, LATENCY).svg()))
        (table_section("Rates tested", &curve_rows(report)))
    }
}

fn latency_distribution(report: &Report) -> Html {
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
    html! {
        (section("Latency by percentile", &Chart::new(lines, SHARE, LATENCY).svg()))
        (section("Latency histogram", &bars(&["operations"], &groups)))
    }
}

/// Renders the headline result, the bottleneck and any errors.
fn summary(report: &Report) -> Html {
    let rate = si(report.ops_per_s);
    let headline = match &report.all {
        Some(_) if !report.curve.is_empty() => {
            format!("Sustains {rate} operations per second")
        }
        Some(all) => format!("{rate} operations per second, p99 {}", us_text(all.p99_us)),
        None => format!("{rate} operations per second"),
    };
    let headline = report
        .wrong_headline()
        .unwrap_or_else(|| qualified(headline, report.unreliable_because()));
    // An invalid run has its own notice below.
    let is_shown = |limit: &Bottleneck| {
        report.is_clean() && (limit.kind != Limit::Generator || report.generator.invalid.is_empty())
    };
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
    html! {
        p.quiet { (report.title) }
        h1 { (headline) }
        @if !report.is_clean() {
            p { "The figures below are not comparable with those of a correct server." }
        }
        (error_list(&report.examples))
        @if let Some(replay) = &report.replay { p { (replay) "." } }
        @if let Some(limit) = report.limited_by().filter(is_shown) {
            p { "Limited by " (limit) "." }
        }
        @if let Some(replay) = &report.replay { p.quiet { (replay.fidelity()) } }
        @for text in invalid.chain(unanswered).chain(report.ended_early.clone()) {
            p.bad { (text) }
        }
        (tiles(report))
    }
}

fn tiles(report: &Report) -> Html {
    let latencies = report.all.iter().flat_map(|all| {
        [
            ("p50", all.p50_us),
            ("p99", all.p99_us),
            ("p99.9", all.p999_us),
            ("max", all.max_us),
        ]
    });
    let mut tiles = vec![("operations per second", si(report.ops_per_s))];
    tiles.extend(latencies.map(|(name, us)| (name, us_text(us))));
    tiles.push(("longest stall", us_text(report.longest_stall_ms * 1000.0)));
    tiles.extend(
        report
            .server_cpu_us_per_op
            .map(|us| ("server CPU per operation", format!("{us:.1} us"))),
    );
    html! {
        div.tiles {
            @for (name, value) in tiles { div { b { (value) } span { (name) } } }
        }
    }
}

fn error_list(examples: &[String]) -> Html {
    html! {
        @if let Some((first, others)) = examples.split_first() {
            p.bad { (first) @for example in others { br; (example) } }
        }
    }
}

fn recorded_latency(report: &Report) -> Html {
    let Some((recorded, replayed)) = report.recorded_and_replayed() else {
        return Html::default();
    };
    let rows = latency_rows([("recorded", recorded), ("replayed", replayed)]);
    table_section("Time from request to response", &rows)
}

fn over_time(report: &Report) -> Html {
    let series = |name, value: fn(&SecondStats) -> f64| {
        let point = |row: &SecondStats| (f64::from(row.second), value(row));
        let points = report.rows.iter().map(point).collect();
        ChartSeries { name, points }
    };
    let event = |action: &ActionResult| (action.at_s, action.command.clone());
    let chart = |lines, y| Chart {
        events: report.actions.iter().map(event).collect(),
        ..Chart::new(lines, SECONDS, y)
    };
    let operations = vec![series("operations per second", |row| row.ops as f64)];
    let latencies = vec![
        series("p50", |row| row.p50_us),
        series("p99", |row| row.p99_us),
        series("max", |row| row.max_us),
    ];
    html! {
        (section("Throughput over time", &chart(operations, COUNT).svg()))
        (section("Latency over time", &chart(latencies, LATENCY).svg()))
    }
}

fn operations(report: &Report) -> Html {
    let rows = latency_rows(report.named_latencies().chain(&report.servers));
    table_section("By operation, task and server", &rows)
}

fn percent(value: f64) -> String {
    format!("{value:.0} %")
}

fn thread_utilization(report: &Report) -> Html {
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
    table_section("Server utilization", &rows)
}

fn thread_costs(report: &Report) -> Html {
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
    table_section("Server CPU time by thread", &rows)
}

/// Lists the server metrics that changed during the run.
fn server_metrics(report: &Report) -> Html {
    let servers = report.server_figures.iter().map(|(server, metrics)| {
        let changed = metrics.iter().filter(|(_, (start, end))| start != end);
        let mut rows = vec![["metric", "before", "after"].map(String::from).to_vec()];
        rows.extend(
            changed
                .map(|(name, (start, end))| vec![name.clone(), start.to_string(), end.to_string()]),
        );
        (server, rows)
    });
    html! {
        @for (server, rows) in servers.filter(|(_, rows)| rows.len() > 1) {
            section { details { summary { "Metrics of " (server) } (table(&rows)) } }
        }
    }
}

fn environment(report: &Report) -> Html {
    let header = serde_json::to_string_pretty(&report.header).expect("strings and numbers only");
    html! { section { details { summary { "Command and environment" } pre { (header) } } } }
}

/// Renders a comparison: the result, overlaid latency percentiles and each round's throughput.
pub(crate) fn compare_html(sides: &[SideReports]) -> String {
    let rows: Vec<Vec<String>> = compare::rows(sides)
        .into_iter()
        .map(|row| row.into_iter().map(|cell| cell.replace("**", "")).collect())
        .collect();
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
    let by_percentile = Chart::new(spectra.collect(), SHARE, LATENCY);
    let names: Vec<&str> = sides.iter().map(|side| side.name.as_str()).collect();
    let groups: Vec<_> = compare::distribution(sides)
        .into_iter()
        .map(|(upper_us, shares)| (us_text(upper_us), shares))
        .collect();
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
    let by_round = Chart::new(lines, (Scale::Linear, whole_mark), COUNT);
    let searches: Vec<(&str, &Report)> = labels.iter().map(String::as_str).zip(&medians).collect();
    let title = title_of(sides);
    let body = html! {
        p.quiet { (title) }
        @for verdict in compare::verdicts(sides) { h1 { (verdict) } }
        (error_list(&compare::wrong_examples(sides)))
        @for note in compare::notes(sides) { p { (note) } }
        (objective_charts(&searches))
        (section("Medians (min to max) and ratios (confidence interval)", &table(&rows)))
        (section(
            "Latency by percentile, in the round with the median throughput",
            &by_percentile.svg(),
        ))
        (section("Latency histogram of all rounds", &bars(&names, &groups)))
        (section("Operations per second by round", &by_round.svg()))
        @for (name, search) in &searches {
            (table_section(&format!("Rates tested on {name}"), &curve_rows(search)))
        }
        @if let Some(report) = medians.first() { (environment(report)) }
    };
    page(&title, body)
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
pub(crate) fn table(rows: &[Vec<String>]) -> Html {
    html! {
        @if let Some((header, body)) = rows.split_first() {
            table {
                tr { @for cell in header { th { (cell) } } }
                @for row in body { tr { @for cell in row { td { (cell) } } } }
            }
        }
    }
}

/// Renders a section with a table, unless that has only its header.
fn table_section(heading: &str, rows: &[Vec<String>]) -> Html {
    html! { @if rows.len() > 1 { (section(heading, &table(rows))) } }
}

pub(crate) fn page(title: &str, body: Html) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            meta charset="utf-8";
            meta name="viewport" content="width=device-width";
            title { (title) }
            style { (Html::from_already_escaped_const(STYLE)) }
            body { (body) }
        }
    };
    page.into_string() + "\n"
}

/// Renders a section, unless its content is empty.
pub(crate) fn section(heading: &str, content: &Html) -> Html {
    let is_empty = content.clone().into_string().is_empty();
    html! { @if !is_empty { section { h2 { (heading) } (content) } } }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{CurvePoint, LatencySummary};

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
            conditions_us: [("p99<5ms".into(), 900.0)].into(),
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
