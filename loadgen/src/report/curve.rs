//! The rates that `--find-max` has tested, and their charts.

use super::Report;
use super::chart::{Chart, ChartSeries};
use super::html::{COUNT, LATENCY, section};
use maud::{Html, html};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The result of one rate tested by `--find-max`.
#[derive(Clone, Serialize, Deserialize, Debug, Default)]
#[serde(default)]
pub(crate) struct CurvePoint {
    pub offered_per_s: f64,
    pub ops_per_s: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
    /// By condition on a latency, the value that it tests.
    pub conditions_us: BTreeMap<String, f64>,
    /// The reason this rate failed; empty if it was sustained and met the conditions.
    pub why: String,
}

/// Returns one point for each rate of a search at which `value` was measured.
pub(super) fn series<'a>(
    name: &'a str,
    search: &Report,
    value: impl Fn(&CurvePoint) -> Option<f64>,
) -> ChartSeries<'a> {
    let point = |point: &CurvePoint| Some((point.offered_per_s, value(point)?));
    let points = search.curve.iter().filter_map(point).collect();
    ChartSeries { name, points }
}

/// Renders a chart for each condition on a latency, with its limit and a line for each of the named
/// searches. Without such a condition, the chart shows p99.
pub(super) fn objective_charts(searches: &[(&str, &Report)]) -> Html {
    let chart = |limit: Option<&(String, f64)>| {
        let value = |point: &CurvePoint| match limit {
            Some((condition, _)) => point.conditions_us.get(condition).copied(),
            None => Some(point.p99_us),
        };
        let lines = searches
            .iter()
            .map(|(name, search)| series(name, search, value));
        let chart = Chart {
            limits: limit.into_iter().cloned().collect(),
            ..Chart::new(lines.collect(), COUNT, LATENCY)
        };
        let shown = limit.map_or("p99", |(condition, _)| condition);
        section(&format!("Latency by offered rate: {shown}"), &chart.svg())
    };
    let limits = &searches[0].1.curve_limits;
    html! {
        @if limits.is_empty() { (chart(None)) }
        @for limit in limits { (chart(Some(limit))) }
    }
}
