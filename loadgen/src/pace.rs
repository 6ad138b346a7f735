//! How much of a trace a run replays, and how fast.

use crate::trace::{TraceFile, TraceReader};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The starts of the copies are spread over this share of the run, so that their bursts do not
/// coincide.
const STAGGER: f64 = 0.02;

#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Speed {
    /// A multiple of the recorded speed.
    Times(f64),
    /// The speed at which all copies together average this many requests per second.
    Rate(f64),
    /// Each request as soon as its dependencies allow.
    Max,
}

impl Speed {
    pub(crate) fn parse(text: &str) -> Result<Speed, &'static str> {
        match text.parse() {
            Ok(times) if (0.001..=1e6).contains(&times) => Ok(Speed::Times(times)),
            _ if text == "max" => Ok(Speed::Max),
            _ => Err("expected a factor from 0.001 to 1000000, or max"),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Pace {
    pub copies: u32,
    /// The number of requests that each copy replays.
    pub requests: u64,
    /// The time in which they are due; zero at the maximum speed.
    pub length: Duration,
    /// The time after which no further request starts.
    pub cut: Option<Duration>,
    recorded_us: u64,
}

impl Pace {
    /// `duration` and `ops` select the beginning of the trace.
    pub(crate) fn new(
        trace: &TraceFile,
        copies: u32,
        speed: Speed,
        duration: Option<Duration>,
        ops: Option<u64>,
    ) -> Result<Pace, String> {
        let (seconds, all) = (
            duration
                .filter(|_| ops.is_none())
                .map_or(f64::INFINITY, |time| time.as_secs_f64()),
            f64::from(copies),
        );
        let requests_max = ops.map_or(u64::MAX, |ops| ops.div_ceil(copies.into()));
        let (requests, recorded_us) = match speed {
            Speed::Times(times) => beginning(trace, requests_max, (seconds * times * 1e6) as u64)?,
            Speed::Rate(rate) => beginning(
                trace,
                requests_max.min((seconds * rate / all).ceil() as u64),
                u64::MAX,
            )?,
            Speed::Max => beginning(trace, requests_max, u64::MAX)?,
        };
        let mut pace = Pace {
            copies,
            requests,
            length: Duration::ZERO,
            cut: None,
            recorded_us: recorded_us.max(1),
        };
        let length = |seconds| {
            Duration::try_from_secs_f64(seconds)
                .map_err(|_| "the replay would never end; raise its speed")
        };
        match speed {
            Speed::Times(times) => {
                pace.length =
                    length(pace.recorded_us as f64 / 1e6 / times / (1.0 - pace.stagger()))?
            }
            Speed::Rate(rate) => pace.length = length(requests as f64 * all / rate)?,
            Speed::Max => pace.cut = duration.filter(|_| ops.is_none()),
        }
        Ok(pace)
    }

    pub(crate) fn cut_at(self, time: Duration) -> Pace {
        Pace {
            cut: Some(time),
            ..self
        }
    }

    fn stagger(&self) -> f64 {
        STAGGER * f64::from(self.copies - 1) / f64::from(self.copies)
    }

    /// Returns when a copy sends the request of this recorded time, in nanoseconds since the start.
    pub(crate) fn due_ns(&self, copy: u32, us: u64) -> u64 {
        let share = STAGGER * f64::from(copy) / f64::from(self.copies)
            + (1.0 - self.stagger()) * us as f64 / self.recorded_us as f64;
        (self.length.as_secs_f64() * 1e9 * share) as u64
    }

    /// Returns the mean rate of all copies, or `None` at the maximum speed.
    pub(crate) fn offered_per_s(&self) -> Option<f64> {
        (!self.length.is_zero())
            .then(|| self.requests as f64 * f64::from(self.copies) / self.length.as_secs_f64())
    }

    /// Returns the multiple of the recorded speed, or `None` at the maximum speed.
    pub(crate) fn times(&self) -> Option<f64> {
        (!self.length.is_zero()).then(|| {
            self.recorded_us as f64 / 1e6 / (1.0 - self.stagger()) / self.length.as_secs_f64()
        })
    }
}

/// Returns the number and the recorded duration of the first requests within both limits, which are
/// at least one.
fn beginning(trace: &TraceFile, requests_max: u64, us_max: u64) -> Result<(u64, u64), String> {
    if trace.header.requests <= requests_max && trace.header.duration_us <= us_max {
        return Ok((trace.header.requests, trace.header.duration_us));
    }
    let (mut reader, mut requests, mut us) = (TraceReader::open(&trace.path)?, 0, 0);
    while let Some(request) = reader
        .next_request()?
        .filter(|request| requests == 0 || (requests < requests_max && request.us <= us_max))
    {
        (requests, us) = (requests + 1, us.max(request.us));
    }
    Ok((requests, us))
}
