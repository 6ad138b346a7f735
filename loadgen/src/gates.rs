//! Pass/fail conditions on a report, such as `set.p99<5ms,errors=0,worst>0.8*mean`, and comparison
//! with a baseline.
//!
//! An assertion always fails if the load generator was the bottleneck.

use crate::arrivals::count;
use crate::report::{Report, us_text};
use falconer_host::duration::parse_duration;
use std::str::FromStr;

/// The quantity that a condition tests. Times are in microseconds and rates are per second.
#[derive(Clone, PartialEq, Debug)]
enum GateField {
    /// A quantile of the latencies with this name in [`Report::histograms`].
    Latency(String, f64),
    Stall,
    Ops,
    /// Operations in the worst second.
    Worst,
    Errors,
    Unsent,
}

impl GateField {
    fn parse(text: &str) -> Option<GateField> {
        let named = |(name, rank): (&str, &str)| Some((name.into(), quantile(rank)?));
        Some(match text {
            "stall" => GateField::Stall,
            "ops" => GateField::Ops,
            "worst" => GateField::Worst,
            "errors" => GateField::Errors,
            "unsent" => GateField::Unsent,
            _ => {
                let (name, quantile) =
                    named(("all", text)).or(text.split_once('.').and_then(named))?;
                GateField::Latency(name, quantile)
            }
        })
    }

    fn is_time(&self) -> bool {
        matches!(self, GateField::Latency(..) | GateField::Stall)
    }

    /// Returns the quantity's value in `report`, if it has one.
    fn of(&self, report: &Report) -> Option<f64> {
        match self {
            GateField::Latency(name, quantile) => report.latency_us(name, *quantile),
            GateField::Stall => Some(report.longest_stall_ms * 1000.0),
            GateField::Ops => Some(report.ops_per_s),
            GateField::Worst => report.worst_second_ops.map(|ops| ops as f64),
            GateField::Errors => Some(report.errors as f64),
            GateField::Unsent => Some(report.unsent as f64),
        }
    }
}

/// Parses `max` or a percentile such as `p99.95`.
fn quantile(text: &str) -> Option<f64> {
    let percent: f64 = match text {
        "max" => 100.0,
        "p999" => 99.9,
        _ => text.strip_prefix('p')?.parse().ok()?,
    };
    (percent > 0.0 && percent <= 100.0).then_some(percent / 100.0)
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum GateLimit {
    Value(f64),
    /// A multiple of the mean throughput.
    OfMean(f64),
}

/// One condition.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Gate {
    text: String,
    field: GateField,
    /// `<`, `>` or `=`.
    relation: char,
    limit: GateLimit,
}

/// Conditions that must all hold.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Gates(Vec<Gate>);

impl FromStr for Gates {
    type Err = String;

    fn from_str(text: &str) -> Result<Gates, String> {
        text.split(',')
            .map(|part| parse_gate(part.trim()))
            .collect::<Result<_, _>>()
            .map(Gates)
    }
}

impl std::fmt::Display for Gates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(
            &self
                .0
                .iter()
                .map(|gate| gate.text.as_str())
                .collect::<Vec<_>>()
                .join(","),
        )
    }
}

fn parse_gate(text: &str) -> Result<Gate, String> {
    let at = text.find(['<', '>', '=']).ok_or_else(|| {
        format!("invalid condition {text:?}: expected a form such as p99<5ms or errors=0")
    })?;
    let name = text[..at].trim();
    let relation = text.as_bytes()[at] as char;
    let value = text[at + 1..].trim();
    let field = GateField::parse(name).ok_or_else(|| {
        format!(
            "unknown quantity {name:?}: expected a latency such as p99.9, max or set.p99, or one \
             of stall, ops, worst, errors, unsent"
        )
    })?;
    let limit = match value.strip_suffix("*mean") {
        Some(factor) if matches!(field, GateField::Worst) => GateLimit::OfMean(count(factor)?),
        _ if field.is_time() && value.ends_with('s') => {
            GateLimit::Value(parse_duration(value)?.as_secs_f64() * 1e6)
        }
        _ if field.is_time() => {
            return Err(format!(
                "{text:?}: expected a duration with a unit, such as 5ms"
            ));
        }
        _ => GateLimit::Value(count(value)?),
    };
    Ok(Gate {
        text: text.into(),
        field,
        relation,
        limit,
    })
}

impl Gates {
    /// Returns a message for each condition that does not hold.
    pub(crate) fn unmet(&self, report: &Report) -> Vec<String> {
        self.0
            .iter()
            .filter_map(|gate| gate.failures(report))
            .collect()
    }

    /// Returns a message for the first condition on something that the run has not measured.
    pub(crate) fn unmeasured(&self, report: &Report) -> Option<String> {
        let gate = self.0.iter().find(|gate| gate.field.of(report).is_none())?;
        gate.failures(report)
    }

    /// Like [`Gates::unmet`], but an invalid run fails too.
    pub(crate) fn failures(&self, report: &Report) -> Vec<String> {
        let mut failures = self.unmet(report);
        if !report.generator.invalid.is_empty() {
            failures.push("the run is invalid: the generator was the bottleneck".into());
        }
        failures
    }

    /// Returns the conditions on latencies, for a chart: the text, the limit and the value in
    /// `report`. The times are in microseconds.
    pub(crate) fn latencies(&self, report: &Report) -> Vec<(String, f64, Option<f64>)> {
        let latency = |gate: &Gate| match (&gate.field, gate.limit) {
            (GateField::Latency(..), GateLimit::Value(us)) => {
                Some((gate.text.clone(), us, gate.field.of(report)))
            }
            _ => None,
        };
        self.0.iter().filter_map(latency).collect()
    }
}

impl Gate {
    fn failures(&self, report: &Report) -> Option<String> {
        let Some(value) = self.field.of(report) else {
            if matches!(self.field, GateField::Worst) {
                return Some(format!(
                    "{}: not measured, because the run had no whole second",
                    self.text
                ));
            }
            let names: Vec<&str> = report.histograms.keys().map(String::as_str).collect();
            return Some(format!(
                "{}: not measured in this run, which has latencies for {}",
                self.text,
                names.join(", ")
            ));
        };
        let limit = match self.limit {
            GateLimit::Value(limit) => limit,
            GateLimit::OfMean(factor) => factor * report.ops_per_s,
        };
        let holds = match self.relation {
            '<' => value < limit,
            '>' => value > limit,
            _ => value == limit,
        };
        let shown = if self.field.is_time() {
            us_text(value)
        } else {
            format!("{value:.0}")
        };
        (!holds).then(|| format!("{}: measured {shown}", self.text))
    }
}

/// Returns a message for each regression beyond `tolerance` (0.1 means 10%).
pub(crate) fn regressions(report: &Report, baseline: &Report, tolerance: f64) -> Vec<String> {
    let mut worse = Vec::new();
    let mut compare_field =
        |name: &str, now: Option<f64>, before: Option<f64>, more_is_better: bool| {
            let (Some(now), Some(before)) = (now, before) else {
                return;
            };
            let ratio = now / before;
            if before > 0.0
                && (if more_is_better {
                    ratio < 1.0 - tolerance
                } else {
                    ratio > 1.0 + tolerance
                })
            {
                worse.push(format!(
                    "{name}: {now:.2}, baseline {before:.2} ({ratio:.2}x)"
                ));
            }
        };
    compare_field(
        "ops/s",
        Some(report.ops_per_s),
        Some(baseline.ops_per_s),
        true,
    );
    if let (Some(now), Some(before)) = (&report.all, &baseline.all) {
        compare_field("p50 in us", Some(now.p50_us), Some(before.p50_us), false);
        compare_field("p99 in us", Some(now.p99_us), Some(before.p99_us), false);
    }
    compare_field(
        "server CPU in us/op",
        report.server_cpu_us_per_op,
        baseline.server_cpu_us_per_op,
        false,
    );
    if report.scenario != baseline.scenario {
        worse.push(format!(
            "{} cannot be compared with {}",
            report.scenario, baseline.scenario
        ));
    }
    worse
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::Op;

    fn report() -> Report {
        let operations = [
            (Op::Get, 980, 100.0),
            (Op::Set, 15, 4000.0),
            (Op::Set, 5, 9000.0),
        ];
        Report {
            ops_per_s: 1000.0,
            worst_second_ops: Some(850),
            ..Report::with_latencies(&operations)
        }
    }

    fn failures(text: &str) -> usize {
        text.parse::<Gates>().unwrap().failures(&report()).len()
    }

    #[test]
    fn gate_conditions_are_parsed_and_evaluated() {
        assert_eq!(failures("p99<5ms, errors=0,worst>0.8*mean,ops>999"), 0);
        assert_eq!(failures("p99<4ms"), 1);
        assert_eq!(failures("p99.9<5ms,ops>1k"), 2);
        assert_eq!(failures("worst>0.9*mean"), 1);
        let mut invalid = report();
        invalid.generator.invalid.push("slow".into());
        assert_eq!(
            "errors=0"
                .parse::<Gates>()
                .unwrap()
                .failures(&invalid)
                .len(),
            1
        );
        for bad in [
            "",
            "p99",
            "p101<5ms",
            "set.ops<5",
            "p99<5",
            "ops<x",
            "errors=0,",
        ] {
            assert!(bad.parse::<Gates>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_condition_may_name_an_operation_and_any_percentile() {
        assert_eq!(
            failures("p97.5<1ms,get.max<1ms,read.p99<1ms,set.p70<5ms"),
            0
        );
        assert_eq!(
            failures("p98.5<1ms,set.p50<1ms,write.p99<5ms,list.p99<1s"),
            4
        );
    }

    #[test]
    fn unsent_operations_count_against_every_name_and_never_for_it() {
        for (set_us, unsent_us) in [(100.0, 9000.0), (9000.0, 100.0)] {
            let report =
                Report::with_latencies(&[(Op::Set, 1, set_us), (Op::Unsent, 9, unsent_us)]);
            assert!(report.latency_us("set", 0.5).unwrap() >= 9000.0);
        }
    }

    #[test]
    fn only_worse_results_are_regressions() {
        let old = report();
        let mut new = report();
        new.ops_per_s = 950.0;
        assert!(regressions(&new, &old, 0.1).is_empty());
        new.ops_per_s = 850.0;
        new.all.as_mut().unwrap().p99_us = 1.0;
        assert_eq!(regressions(&new, &old, 0.1).len(), 1);
        assert!(regressions(&old, &new, 0.1)[0].contains("p99"));
    }
}
