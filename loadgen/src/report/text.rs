//! Plain-text reports: a full screen, or a one-line summary.

use super::{LatencySummary, Report, curve_rows};
use falconer_host::table::markdown_table;
use falconer_wire::code::Code;
use std::fmt::Write;

const BAR: usize = 34;
const BARS_MAX: usize = 12;
const THREADS_MAX: usize = 4;

/// Formats a count with a k or M suffix.
pub(crate) fn si(value: f64) -> String {
    match value {
        v if v >= 9_999_500.0 => format!("{:.1}M", v / 1e6),
        v if v >= 9_999.5 => format!("{:.1}k", v / 1e3),
        v => format!("{v:.0}"),
    }
}

/// Formats microseconds with three significant digits and a unit.
pub(crate) fn us_text(us: f64) -> String {
    match us {
        v if v >= 999_500.0 => format!("{:.2} s", v / 1e6),
        v if v >= 99_950.0 => format!("{:.0} ms", v / 1e3),
        v if v >= 9_995.0 => format!("{:.1} ms", v / 1e3),
        v if v >= 999.5 => format!("{:.2} ms", v / 1e3),
        v => format!("{v:.0} us"),
    }
}

fn quantiles(l: &LatencySummary) -> String {
    let [p50, p90, p99, p999, max] =
        [l.p50_us, l.p90_us, l.p99_us, l.p999_us, l.max_us].map(us_text);
    format!("p50 {p50:>8}  p90 {p90:>8}  p99 {p99:>8}  p99.9 {p999:>8}  max {max:>8}")
}

/// Formats the one-line summary.
pub(crate) fn one_line(report: &Report) -> String {
    let wrong = if report.is_clean() {
        ""
    } else {
        "WRONG RESULTS, "
    };
    let mut line = format!("{}: {wrong}{} ops/s", report.scenario, si(report.ops_per_s));
    if let Some(all) = &report.all {
        let [p50, p99, p999] = [all.p50_us, all.p99_us, all.p999_us].map(us_text);
        let _ = write!(line, ", p50 {p50}, p99 {p99}, p99.9 {p999}");
    }
    let _ = write!(line, ", errors {}", report.errors);
    if let Some(replay) = &report.replay {
        let _ = write!(line, ", {replay}");
    }
    if report.unanswered > 0 {
        let _ = write!(line, ", {} requests unanswered", report.unanswered);
    }
    if let Some(why) = report.unreliable_because() {
        let label = if report.generator.invalid.is_empty() {
            "UNRELIABLE"
        } else {
            "INVALID"
        };
        let _ = write!(line, ", {label}: {why}");
    }
    line
}

/// Formats the full report.
pub(crate) fn screen(report: &Report) -> String {
    let mut out = String::new();
    let f = &mut out;
    let _ = writeln!(f, "{}", report.title);
    correctness_lines(f, report);
    if let Some(why) = report.unreliable_because() {
        let _ = writeln!(f, "  UNRELIABLE   {why}");
    }
    header_lines(f, report);
    if report.ops + report.unsent > 0 {
        let offered = report
            .offered_per_s
            .map_or(String::new(), |rate| format!(", {} offered", si(rate)));
        let _ = writeln!(
            f,
            "  throughput   {:.0} ops/s ({} in {:.2} s{offered})",
            report.ops_per_s, report.ops, report.seconds
        );
    }
    if let Some(limit) = report.limited_by().filter(|_| report.is_clean()) {
        let _ = writeln!(f, "  limited by   {limit}");
    }
    latency_lines(f, report);
    stability_lines(f, report);
    for line in markdown_table(&curve_rows(report))
        .lines()
        .filter(|_| !report.curve.is_empty())
    {
        let _ = writeln!(f, "    {line}");
    }
    resource_lines(f, report);
    verdict_lines(f, report);
    out
}

/// Writes what was wrong, and how a replay compares with its recording.
fn correctness_lines(f: &mut String, report: &Report) {
    if let Some(headline) = report.wrong_headline() {
        let _ = writeln!(
            f,
            "  WRONG        {headline}, so the figures below are not comparable"
        );
    }
    for example in &report.examples {
        let _ = writeln!(f, "    {example}");
    }
    if let Some(replay) = &report.replay {
        let _ = writeln!(f, "  results      {replay}");
        for example in &replay.results.examples {
            let _ = writeln!(f, "    {example}");
        }
        let _ = writeln!(f, "  trace        {}", replay.trace);
        if let Some(adaptations) = replay.adaptations() {
            let _ = writeln!(f, "  adapted      {adaptations}");
        }
    }
}

fn header_lines(f: &mut String, report: &Report) {
    let header = &report.header;
    if header.cores > 0 {
        let _ = writeln!(
            f,
            "  on           {} ({} cores, {} MB), Linux {}, load {}",
            header.cpu, header.cores, header.memory_mb, header.kernel, header.load_average
        );
    }
    if let Some(disk) = &header.disk {
        let [p50, p99, max] = [disk.p50_us, disk.p99_us, disk.max_us].map(us_text);
        let _ = writeln!(
            f,
            "  disk         {}: {:.0} durable writes/s, p50 {p50}, p99 {p99}, max {max}",
            disk.directory, disk.writes_per_s
        );
    }
    let versions: Vec<&str> = header
        .server_versions
        .iter()
        .map(String::as_str)
        .filter(|text| !text.is_empty())
        .collect();
    if !versions.is_empty() {
        let round_trip = header
            .round_trip_us
            .map_or(String::new(), |us| format!(", round trip {}", us_text(us)));
        let _ = writeln!(f, "  server       {}{round_trip}", versions.join(", "));
    }
}

/// The server metrics shown in the text report: `mntr` name and label.
const SHOWN_METRICS: [(&str, &str); 5] = [
    ("zk_znode_count", "znodes"),
    ("zk_num_alive_connections", "connections"),
    ("zk_watch_count", "watches"),
    ("zk_avg_latency", "avg latency ms"),
    ("zk_max_latency", "max latency ms"),
];

fn metric_lines(f: &mut String, report: &Report) {
    for (server, metrics) in &report.server_figures {
        let known = SHOWN_METRICS
            .iter()
            .filter_map(|(name, text)| Some(format!("{text} {}", metrics.get(*name)?.1)));
        let known: Vec<String> = known.collect();
        if !known.is_empty() {
            let _ = writeln!(f, "  {server:12} reports: {}", known.join(", "));
        }
    }
}

fn latency_lines(f: &mut String, report: &Report) {
    let Some(all) = &report.all else { return };
    let name = if report.service.is_some() {
        "response"
    } else {
        "latency"
    };
    if let Some((recorded, _)) = report.recorded_and_replayed() {
        let _ = writeln!(f, "  recorded     {}", quantiles(recorded));
    }
    let _ = writeln!(f, "  {name:12} {}", quantiles(all));
    if let Some(service) = &report.service {
        let _ = writeln!(f, "  service      {}", quantiles(service));
    }
    if report.named_latencies().count() > 1 {
        let lengths = report.named_latencies().map(|(name, _)| name.len());
        let width = lengths.fold(10, usize::max);
        for (name, latency) in report.named_latencies() {
            let count = si(latency.ops as f64);
            let _ = writeln!(f, "    {name:width$} {}  ({count})", quantiles(latency));
        }
    }
    if report.servers.len() > 1 {
        for (name, latency) in &report.servers {
            let _ = writeln!(
                f,
                "  {name:21} {}  ({})",
                quantiles(latency),
                si(latency.ops as f64)
            );
        }
    }
    bars(f, &report.bars);
}

/// Draws the latency histogram with at most `BARS_MAX` bars.
fn bars(f: &mut String, bars: &[(f64, u64)]) {
    let total: u64 = bars.iter().map(|(_, count)| count).sum();
    if bars.len() < 2 {
        return;
    }
    for group in bars.chunks(bars.len().div_ceil(BARS_MAX)) {
        let share = group.iter().map(|(_, count)| *count as f64).sum::<f64>() / total as f64;
        let bar = "█".repeat((share * BAR as f64).round() as usize);
        let _ = writeln!(
            f,
            "    up to {:>8} {bar:BAR$} {:6.2} %",
            us_text(group[group.len() - 1].0),
            share * 100.0
        );
    }
}

fn stability_lines(f: &mut String, report: &Report) {
    // A slow second of a replay may be the application's own pause.
    if let Some(worst) = report.worst_second_ops.filter(|_| report.replay.is_none()) {
        let share = if report.ops_per_s > 0.0 {
            100.0 * worst as f64 / report.ops_per_s
        } else {
            0.0
        };
        let _ = write!(
            f,
            "  worst second {} ops ({share:.0} % of the mean)",
            si(worst as f64)
        );
        let _ = writeln!(
            f,
            ", {} of {} seconds below half",
            report.slow_seconds,
            report.rows.len()
        );
    }
    if report.ops > 0 {
        let ms = report.longest_stall_ms;
        let at = report.longest_stall_at_s;
        let _ = writeln!(f, "  longest stall {} at {at:.1} s", us_text(ms * 1000.0));
    }
    // The line `results` has the events of a replay.
    let shows_events = report.events > 0 && report.replay.is_none();
    if shows_events && report.events_unchecked {
        let _ = writeln!(f, "  events       {} delivered", report.events);
    } else if shows_events {
        let wrong = |kind: &str| report.misses.get(kind).copied().unwrap_or(0);
        let lost = wrong("lost-event");
        let twice = wrong("duplicate-event");
        let _ = writeln!(
            f,
            "  events       {} delivered, {lost} lost, {twice} duplicated",
            report.events
        );
    }
    if let Some(seconds) = report.catch_up_s {
        let _ = writeln!(
            f,
            "  catch-up     {}, {} events/s",
            us_text(seconds * 1e6),
            si(report.events as f64 / seconds)
        );
    }
    if report.disconnects + report.expiries > 0 {
        let _ = writeln!(
            f,
            "  connections  {} lost, {} sessions expired",
            report.disconnects, report.expiries
        );
    }
    for action in &report.actions {
        let recovery = action.recovery_s.map_or("never back to 90 %".into(), |s| {
            format!("back to 90 % after {s:.1} s")
        });
        let _ = writeln!(
            f,
            "  at {:5.1} s   {}: {recovery}",
            action.at_s, action.command
        );
    }
    if let Some(spread) = &report.spread {
        let _ = writeln!(
            f,
            "  {} runs       {} to {} ops/s, p99 {} to {}; this is the median",
            spread.runs,
            si(spread.ops_per_s_min),
            si(spread.ops_per_s_max),
            us_text(spread.p99_us_min),
            us_text(spread.p99_us_max)
        );
    }
}

fn resource_lines(f: &mut String, report: &Report) {
    let generator = &report.generator;
    if let Some(us) = report.client_cpu_us_per_op {
        let _ = write!(
            f,
            "  generator    {us:.2} us CPU/op, busiest thread {:.0} %",
            generator.thread_running_percent
        );
        let _ = write!(
            f,
            " (waiting for a core {:.0} %)",
            generator.thread_waiting_percent
        );
        let _ = match generator.lag_p99_us {
            Some(lag) => writeln!(f, ", lag p99 {}", us_text(lag)),
            None => writeln!(f),
        };
    }
    if let Some(us) = report.server_cpu_us_per_op {
        let _ = writeln!(f, "  server CPU   {us:.2} us/op");
    }
    if let Some(percent) = report.server_cpu_percent {
        let _ = writeln!(f, "  server load  {percent:.1} % of one core");
    }
    if !report.server_threads.is_empty() {
        let busiest = report.server_threads.iter().take(THREADS_MAX);
        let busiest: Vec<String> = busiest
            .map(|thread| format!("{} {:.2}", thread.name, thread.cpu_us_per_op))
            .collect();
        let _ = writeln!(f, "  by thread    {} us/op", busiest.join(", "));
    }
    let loads = report.utilization_text(THREADS_MAX);
    if !loads.is_empty() {
        let _ = writeln!(f, "  utilization  {loads}");
    }
    if let (Some(per_op), Some(per_s)) = (
        report.server_disk_bytes_per_op,
        report.server_disk_bytes_per_s,
    ) {
        let _ = writeln!(
            f,
            "  server disk  {per_op:.0} B written per operation, {:.1} MB/s",
            per_s / 1e6
        );
    }
    metric_lines(f, report);
    let mb = |bytes: u64| bytes as f64 / 1e6;
    if let (Some(before), Some(after)) = (
        report.server_rss_before_bytes,
        report.server_rss_after_bytes,
    ) {
        let _ = writeln!(
            f,
            "  server RSS   {:.1} MB before, {:.1} MB after",
            mb(before),
            mb(after)
        );
    }
    if let Some(bytes) = report.bytes_per_node {
        let _ = writeln!(f, "  memory       {bytes:.0} B per node");
    }
    if let Some(bytes) = report.bytes_per_session {
        let _ = writeln!(f, "  memory       {bytes:.0} B per session");
    }
    if let Some(rate) = report.sessions_per_s {
        let _ = writeln!(f, "  opening      {rate:.0} sessions/s");
    }
}

fn verdict_lines(f: &mut String, report: &Report) {
    if report.unsent > 0 {
        let _ = writeln!(
            f,
            "  UNSENT       {} operations were due but never sent: the server could not keep up",
            report.unsent
        );
    }
    if report.unanswered > 0 {
        let _ = writeln!(
            f,
            "  UNANSWERED   {} requests were lost with their connection (ConnectionLoss)",
            report.unanswered
        );
    }
    if let Some(checked) = report.checked_at_end {
        let _ = writeln!(f, "  at the end   {checked} nodes verified");
    }
    if let Some(why) = &report.ended_early {
        let _ = writeln!(f, "  ENDED EARLY  {why}");
    }
    for why in &report.generator.invalid {
        let _ = writeln!(f, "  INVALID      {why}");
    }
    let _ = writeln!(f, "  errors       {}", report.errors);
    for (kind, count) in &report.misses {
        let _ = writeln!(f, "    {kind}: {count}");
    }
    for (code, count) in &report.codes {
        let _ = writeln!(f, "    error code {code} ({}): {count}", Code(*code).name());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_three_digits() {
        assert_eq!(si(1234.0), "1234");
        assert_eq!(si(123_456.0), "123.5k");
        assert_eq!(si(12_345_678.0), "12.3M");
        for (us, text) in [
            (4.0, "4 us"),
            (1234.0, "1.23 ms"),
            (12_345.0, "12.3 ms"),
            (123_456.0, "123 ms"),
            (2_500_000.0, "2.50 s"),
        ] {
            assert_eq!(us_text(us), text);
        }
    }

    #[test]
    fn errors_appear_in_both_report_forms() {
        let report = Report {
            errors: 3,
            examples: vec!["key 7 is wrong".into()],
            ..Report::default()
        };
        assert!(
            screen(&report).contains("errors       3")
                && screen(&report).contains("key 7 is wrong")
        );
        assert!(one_line(&report).contains("errors 3"));
    }
}
