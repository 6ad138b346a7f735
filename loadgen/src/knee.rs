//! Finds the knee: the highest rate that the server sustains while meeting the conditions. Doubles
//! the rate until it fails, then bisects.
//!
//! A failed rate is retried, because a single failure may be noise on the machine.

use crate::gates::Gates;
use crate::plan::PlanError;
use crate::report::{CurvePoint, Report};

/// Default starting rate.
pub(crate) const FIRST_RATE: f64 = 1000.0;
pub(crate) const RATE_MIN: f64 = 1.0;
/// A search that knows the rate of a closed loop starts at this share of it.
pub(crate) const FIRST_SHARE: f64 = 0.7;
const DOUBLINGS_MAX: usize = 20;
/// Bisection steps between the highest sustained rate and the lowest failed one.
const HALVINGS: usize = 4;
/// Retries of a run in which the generator was the bottleneck. Such a run does not measure the
/// server.
const INVALID_MAX: usize = 2;
/// A run of this many operations shows which kinds a workload has.
const TELLING_OPS: u64 = 100;

/// Runs the search. Returns the report of the highest sustained rate, with the whole load-latency
/// curve.
pub(crate) fn find_max(
    first_rate: f64,
    gates: &Gates,
    run: impl FnMut(f64) -> Result<Report, PlanError>,
) -> Result<Report, PlanError> {
    find_max_above(RATE_MIN, first_rate, gates, run)
}

/// Like [`find_max`], but gives up below `rate_min`.
pub(crate) fn find_max_above(
    rate_min: f64,
    first_rate: f64,
    gates: &Gates,
    mut run: impl FnMut(f64) -> Result<Report, PlanError>,
) -> Result<Report, PlanError> {
    let mut curve: Vec<CurvePoint> = Vec::new();
    let mut best: Option<(f64, Report)> = None;
    let mut failed_at = None;
    let mut curve_bottleneck = None;
    let mut rate = first_rate;
    for _ in 0..DOUBLINGS_MAX + HALVINGS {
        let (report, why) = match test_rate(rate, gates, &mut run) {
            // Keep the best result found before the interrupt.
            Err(error) if error.is_interruption() && best.is_some() => break,
            Err(error @ PlanError::OutOfBudget) => {
                let (_, report) = best.as_mut().ok_or(PlanError::OutOfBudget)?;
                report.ended_early = Some(format!("{error}, so a higher rate may hold"));
                break;
            }
            decided => decided?,
        };
        let interrupted = report.ended_early.is_some();
        curve.push(curve_point(rate, &why, gates, &report));
        if why.is_empty() {
            best = Some((rate, report))
        } else {
            curve_bottleneck = Some(report.failed_by(&why));
            failed_at = Some((rate, why))
        }
        let lowest = best.as_ref().map_or(0.0, |(rate, _)| *rate);
        rate = match &failed_at {
            None => rate * 2.0,
            Some((failed, _)) => (lowest + failed) / 2.0,
        };
        let close_enough = failed_at
            .as_ref()
            .is_some_and(|(failed, _)| failed - lowest < failed / f64::from(1 << HALVINGS));
        if interrupted || close_enough || rate < rate_min {
            break;
        }
    }
    curve.sort_by(|a, b| a.offered_per_s.total_cmp(&b.offered_per_s));
    match best {
        Some((_, report)) => {
            let limits = gates.latencies(&report).into_iter();
            Ok(Report {
                curve,
                curve_limits: limits.map(|(text, us, _)| (text, us)).collect(),
                curve_bottleneck,
                ..report
            })
        }
        None => {
            let (rate, why) = failed_at.unwrap_or_default();
            Err(PlanError::NoRate { rate, why })
        }
    }
}

fn curve_point(offered_per_s: f64, why: &str, gates: &Gates, report: &Report) -> CurvePoint {
    let all = report.all.clone().unwrap_or_default();
    let conditions = gates.latencies(report).into_iter();
    CurvePoint {
        offered_per_s,
        ops_per_s: report.ops_per_s,
        p50_us: all.p50_us,
        p99_us: all.p99_us,
        p999_us: all.p999_us,
        conditions_us: conditions
            .filter_map(|(text, _, us)| Some((text, us?)))
            .collect(),
        why: why.into(),
    }
}

/// Returns whether a rate passes the test that the search applies to it.
pub(crate) fn sustains(
    rate: f64,
    gates: &Gates,
    mut run: impl FnMut(f64) -> Result<Report, PlanError>,
) -> Result<bool, PlanError> {
    test_rate(rate, gates, &mut run).map(|(_, why)| why.is_empty())
}

/// Tests a rate: it passes if the first run does, or else if the next two do. Returns the last
/// report and the failure reason, which is empty on success.
fn test_rate(
    rate: f64,
    gates: &Gates,
    run: &mut impl FnMut(f64) -> Result<Report, PlanError>,
) -> Result<(Report, String), PlanError> {
    let mut held = 0;
    let mut failed = 0;
    loop {
        let report = run_until_valid(rate, gates, run)?;
        // A lower rate would measure even less, so the search could only fail after many runs.
        if let Some(why) = gates
            .unmeasured(&report)
            .filter(|_| report.ops >= TELLING_OPS)
        {
            return Err(PlanError::Refused(why));
        }
        let why = failure_reasons(rate, gates, &report);
        *if why.is_empty() {
            &mut held
        } else {
            &mut failed
        } += 1;
        if failed != 1 || held == 2 || report.ended_early.is_some() {
            return Ok((report, why));
        }
    }
}

/// Runs at `rate`, retrying a few times while the generator is the bottleneck.
fn run_until_valid(
    rate: f64,
    gates: &Gates,
    run: &mut impl FnMut(f64) -> Result<Report, PlanError>,
) -> Result<Report, PlanError> {
    let mut report = run(rate)?;
    for _ in 0..INVALID_MAX {
        if !is_inconclusive(rate, gates, &report) || report.ended_early.is_some() {
            break;
        }
        report = run(rate)?;
    }
    if !is_inconclusive(rate, gates, &report) {
        report.generator.invalid.clear();
    }
    Ok(report)
}

/// Returns whether the generator may have caused a run to fail. Its lag only adds to the latencies,
/// so a run that passes despite it counts.
pub(crate) fn is_inconclusive(rate: f64, gates: &Gates, report: &Report) -> bool {
    !report.generator.invalid.is_empty()
        && (!gates.unmet(report).is_empty() || report.unsent > 0 || report.fell_behind(rate))
}

/// Returns the reasons the rate was not sustained; empty if it was.
fn failure_reasons(rate: f64, gates: &Gates, report: &Report) -> String {
    let mut why = gates.failures(report);
    if !report.is_clean() {
        why.push(format!("{} errors", report.errors));
    }
    if report.unsent > 0 {
        why.push(format!("{} unsent", report.unsent));
    }
    if report.fell_behind(rate) {
        why.push(format!("{:.0}/s completed", report.ops_per_s));
    }
    why.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::RunError;
    use crate::stats::Op;

    /// Models a server with a capacity of 10,000 ops/s, whose latency grows as the load approaches
    /// it.
    fn server(rate: f64) -> Report {
        stalling_server(rate, 0.0)
    }

    fn stalling_server(rate: f64, stall_us: f64) -> Report {
        let p99_us = stall_us + 500.0 / (1.0 - (rate / 10_000.0).min(0.999));
        Report {
            ops_per_s: rate.min(10_000.0),
            unsent: u64::from(rate > 10_000.0),
            ..Report::with_latencies(&[(Op::Get, 1, p99_us)])
        }
    }

    #[test]
    fn the_knee_is_where_the_condition_breaks() {
        let gates: Gates = "p99<2ms".parse().unwrap();
        let report = find_max(FIRST_RATE, &gates, |rate| Ok(server(rate))).unwrap();
        // 500 us / (1 - r) < 2 ms: r < 0.75.
        assert!(
            (6900.0..7500.0).contains(&report.ops_per_s),
            "{}",
            report.ops_per_s
        );
        assert!(
            report
                .curve
                .windows(2)
                .all(|pair| pair[0].offered_per_s < pair[1].offered_per_s)
        );
        assert!(
            report
                .curve
                .iter()
                .any(|point| point.why.starts_with("p99<2ms: measured"))
        );
    }

    #[test]
    fn the_limit_is_that_of_the_lowest_failed_rate() {
        let found = find_max(FIRST_RATE, &"p99<2ms".parse().unwrap(), |rate| {
            let mut report = server(rate);
            if rate > 7900.0 {
                report.generator.invalid.push("the generator lagged".into());
            }
            Ok(report)
        });
        let screen = crate::report::screen(&found.unwrap());
        assert!(screen.contains("limited by   the conditions"), "{screen}");
    }

    #[test]
    fn a_bad_second_does_not_end_the_search() {
        let gates: Gates = "p99<2ms".parse().unwrap();
        let mut runs = 0;
        let report = find_max(FIRST_RATE, &gates, |rate| {
            runs += 1;
            // At most one stall in any three runs.
            let stall = if runs % 3 == 1 { 100_000.0 } else { 0.0 };
            Ok(stalling_server(rate, stall))
        });
        assert!((6900.0..7500.0).contains(&report.unwrap().ops_per_s));
    }

    #[test]
    fn an_invalid_run_is_repeated() {
        let gates: Gates = "p99<2ms".parse().unwrap();
        let mut runs = 0;
        let report = find_max(FIRST_RATE, &gates, |rate| {
            runs += 1;
            if runs % 3 == 0 {
                return Ok(server(rate));
            }
            let mut report = stalling_server(rate, 5000.0);
            report.generator.invalid.push("it ran out of time".into());
            Ok(report)
        });
        assert!((6900.0..7500.0).contains(&report.unwrap().ops_per_s));
    }

    #[test]
    fn a_run_that_meets_the_goal_despite_generator_lag_counts() {
        let report = find_max(FIRST_RATE, &"p99<2ms".parse().unwrap(), |rate| {
            let mut report = server(rate);
            report.generator.invalid.push("the generator lagged".into());
            Ok(report)
        });
        assert!((6900.0..7500.0).contains(&report.unwrap().ops_per_s));
    }

    #[test]
    fn an_interrupt_returns_the_best_rate_so_far() {
        let gates: Gates = "p99<2ms".parse().unwrap();
        let breaks_off_at = |last| {
            let mut runs = 0;
            find_max(FIRST_RATE, &gates, |rate| {
                runs += 1;
                if runs < last {
                    Ok(server(rate))
                } else {
                    Err(RunError::Interrupted.into())
                }
            })
        };
        assert_eq!(breaks_off_at(4).unwrap().ops_per_s, 4000.0);
        assert!(breaks_off_at(1).err().unwrap().is_interruption());
    }

    #[test]
    fn a_condition_that_never_holds_has_no_knee() {
        let gates: Gates = "p99<1us".parse().unwrap();
        let error = find_max(FIRST_RATE, &gates, |rate| Ok(server(rate)))
            .err()
            .unwrap()
            .to_string();
        assert!(error.contains("p99<1us: measured"), "{error}");
    }
}
