//! Open-loop arrival times: constant or Poisson, in one or more rate steps, divided among the
//! workers.
//!
//! The schedule never slips or skips: an operation keeps its due time, however late the worker is.

use crate::content::XorShiftRng;
use falconer_host::duration::parse_duration;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const SECOND_NS: f64 = 1e9;

/// Distribution of the intervals between operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum)]
pub(crate) enum Arrivals {
    /// Random arrivals, as from independent clients, with bursts and gaps.
    #[default]
    Poisson,
    /// One operation every 1/rate seconds.
    Constant,
}

/// A rate and its duration.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct RateStep {
    /// Operations per second across all workers.
    pub rate: f64,
    /// `None` means until the end of the run; allowed only in the last step.
    pub length: Option<Duration>,
}

/// A sequence of rate steps that repeats.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Schedule {
    pub steps: Vec<RateStep>,
    pub arrivals: Arrivals,
}

impl Schedule {
    pub(crate) fn steady(rate: f64, arrivals: Arrivals) -> Schedule {
        let steps = vec![RateStep { rate, length: None }];
        Schedule { steps, arrivals }
    }

    /// Parses a rate such as `50k`, or repeating steps such as `10k:5s,20k:5s`.
    pub(crate) fn parse(text: &str) -> Result<Vec<RateStep>, String> {
        let parts: Vec<&str> = text.split(',').collect();
        let step = |(at, part): (usize, &&str)| {
            let (rate, length) = match part.split_once(':') {
                Some((rate, length)) => (rate, Some(parse_duration(length)?)),
                None => (*part, None),
            };
            if length.is_none() && at + 1 < parts.len() {
                return Err(format!("{part}: only the last step may omit its duration"));
            }
            if length.is_some_and(|length| length.is_zero()) {
                return Err(format!("{part}: the duration must be positive"));
            }
            Ok(RateStep {
                rate: count(rate)?,
                length,
            })
        };
        let steps = parts
            .iter()
            .enumerate()
            .map(step)
            .collect::<Result<Vec<_>, String>>()?;
        if steps.iter().any(|step| step.rate > 0.0) {
            Ok(steps)
        } else {
            Err("at least one rate must be positive".into())
        }
    }

    pub(crate) fn scaled(&self, factor: f64) -> Schedule {
        let mut schedule = self.clone();
        for step in &mut schedule.steps {
            step.rate *= factor;
        }
        schedule
    }

    /// Returns the mean rate per second over the first `duration` of the phase.
    pub(crate) fn mean_rate(&self, duration: Duration) -> f64 {
        let mut left = duration.as_secs_f64();
        let mut due = 0.0;
        let mut at = 0;
        while left > 0.0 {
            let step = self.steps[at % self.steps.len()];
            let length = step
                .length
                .map_or(left, |length| length.as_secs_f64().min(left));
            due += step.rate * length;
            left -= length;
            at += 1;
        }
        due / duration.as_secs_f64()
    }
}

/// One worker's arrival times.
pub(crate) struct ArrivalGenerator {
    schedule: Schedule,
    /// This worker's fraction of the rate.
    share: f64,
    rng: XorShiftRng,
    /// The current step and its end.
    step: usize,
    step_end_ns: u64,
    next_ns: u64,
}

impl ArrivalGenerator {
    /// Creates the arrivals of worker `part` out of `parts`. Nothing is due before
    /// [`ArrivalGenerator::hold`] or [`ArrivalGenerator::start`].
    pub(crate) fn new(schedule: Schedule, part: u32, parts: u32, seed: u64) -> ArrivalGenerator {
        let rng = XorShiftRng::new(seed ^ (u64::from(part) + 1) << 40);
        ArrivalGenerator {
            schedule,
            share: 1.0 / f64::from(parts),
            rng,
            step: 0,
            step_end_ns: u64::MAX,
            next_ns: u64::MAX,
        }
    }

    /// Holds the first step's rate indefinitely, for the warm-up.
    pub(crate) fn hold(&mut self, now_ns: u64) {
        self.step = 0;
        self.step_end_ns = u64::MAX;
        self.next_ns = now_ns;
        self.advance();
    }

    /// Starts the schedule at its first step.
    pub(crate) fn start(&mut self, from_ns: u64) {
        self.step = 0;
        self.step_end_ns = self.end_after(from_ns);
        self.next_ns = from_ns;
        self.advance();
    }

    /// Returns the next due time, or `u64::MAX` if there is none.
    pub(crate) fn next_ns(&self) -> u64 {
        self.next_ns
    }

    fn end_after(&self, from_ns: u64) -> u64 {
        let length = self.schedule.steps[self.step].length;
        length.map_or(u64::MAX, |length| {
            from_ns.saturating_add(length.as_nanos() as u64)
        })
    }

    /// Advances to the following arrival.
    pub(crate) fn advance(&mut self) {
        let mut from_ns = self.next_ns;
        loop {
            let rate = self.schedule.steps[self.step].rate * self.share;
            let gap = match self.schedule.arrivals {
                _ if rate <= 0.0 => f64::INFINITY,
                Arrivals::Constant => 1.0,
                Arrivals::Poisson => -self.rng.unit().ln(),
            };
            let at = from_ns as f64 + gap / rate * SECOND_NS;
            if at < self.step_end_ns as f64 {
                // An `f64` represents nanoseconds exactly for about 100 days.
                self.next_ns = at as u64;
                return;
            }
            if self.step_end_ns == u64::MAX {
                self.next_ns = u64::MAX;
                return;
            }
            // Poisson arrivals are memoryless, so drawing a new gap at the step boundary introduces
            // no bias.
            from_ns = self.step_end_ns;
            self.step = (self.step + 1) % self.schedule.steps.len();
            self.step_end_ns = self.end_after(from_ns);
        }
    }
}

/// Parses a number with an optional k or M suffix.
pub(crate) fn count(text: &str) -> Result<f64, String> {
    let text = text.trim();
    let (digits, factor) = match text.char_indices().next_back() {
        Some((at, 'k' | 'K')) => (&text[..at], 1e3),
        Some((at, 'm' | 'M')) => (&text[..at], 1e6),
        _ => (text, 1.0),
    };
    match digits.parse::<f64>() {
        Ok(number) if number.is_finite() && number >= 0.0 => Ok(number * factor),
        _ => Err(format!("{text:?} is not a number (such as 500, 50k, 1.5M)")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn due(text: &str, arrivals: Arrivals, parts: u32, seconds: u64) -> Vec<u64> {
        let schedule = Schedule {
            steps: Schedule::parse(text).unwrap(),
            arrivals,
        };
        let mut all = Vec::new();
        for part in 0..parts {
            let mut pace = ArrivalGenerator::new(schedule.clone(), part, parts, 1);
            assert_eq!(pace.next_ns(), u64::MAX);
            pace.start(5 * SECOND);
            while pace.next_ns() < (5 + seconds) * SECOND {
                all.push(pace.next_ns() - 5 * SECOND);
                pace.advance();
            }
        }
        all
    }

    #[test]
    fn constant_arrivals_are_evenly_spaced() {
        let times = due("1k", Arrivals::Constant, 1, 2);
        assert!((1999..=2000).contains(&times.len()));
        assert!(times.windows(2).all(|pair| pair[1] - pair[0] == 1_000_000));
    }

    #[test]
    fn poisson_arrivals_have_the_expected_mean_and_variance() {
        let times = due("10k", Arrivals::Poisson, 3, 10);
        assert!((98_000..102_000).contains(&times.len()), "{}", times.len());
        let mut per_ms = vec![0u32; 10_000];
        for at in &times {
            per_ms[(at / 1_000_000) as usize] += 1;
        }
        let mean = times.len() as f64 / 10_000.0;
        let variance = per_ms
            .iter()
            .map(|&n| (f64::from(n) - mean).powi(2))
            .sum::<f64>()
            / 10_000.0;
        assert!(
            (0.9..1.1).contains(&(variance / mean)),
            "variance {variance}, mean {mean}"
        );
    }

    #[test]
    fn steps_follow_each_other_and_repeat() {
        let times = due("1k:1s,0:500ms,3k:500ms", Arrivals::Constant, 1, 4);
        let between = |from: f64, to: f64| {
            times
                .iter()
                .filter(|&&at| (from..to).contains(&(at as f64 / 1e9)))
                .count()
        };
        assert!((999..=1000).contains(&between(0.0, 1.0)));
        assert_eq!(between(1.0, 1.5), 0);
        assert!((1499..=1500).contains(&between(1.5, 2.0)));
        assert!((999..=1001).contains(&between(2.0, 3.0)));
        let schedule = Schedule {
            steps: Schedule::parse("1k:1s,0:500ms,3k:500ms").unwrap(),
            arrivals: Arrivals::Constant,
        };
        assert!((schedule.mean_rate(Duration::from_secs(4)) - 1250.0).abs() < 1e-6);
    }

    #[test]
    fn rate_steps_are_parsed() {
        assert_eq!(count("1.5M"), Ok(1.5e6));
        for bad in ["", "k", "-1", "5x", "inf"] {
            assert!(count(bad).is_err(), "{bad}");
        }
        for bad in ["1k,2k", "0", "1k:0s", "1k:2s,"] {
            assert!(Schedule::parse(bad).is_err(), "{bad}");
        }
    }
}
