//! How much of a trace a run replays, and how fast.

use crate::trace::{TraceFile, TraceReader};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The starts of the copies are spread over this share of the run, so that their bursts do not
/// coincide.
const STAGGER: f64 = 0.02;
/// A search gives up below this multiple of the recorded speed.
const SEARCH_SPEED_MIN: f64 = 0.25;

#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Speed {
    /// A multiple of the recorded speed.
    Times(f64),
    /// The speed at which all copies together average this many requests per second.
    Rate(f64),
    /// Each request as soon as its dependencies allow.
    Max,
    /// Each request as long after what it waited for as in the recording.
    Client,
}

impl Speed {
    pub(crate) fn parse(text: &str) -> Result<Speed, &'static str> {
        match text.parse() {
            Ok(times) if (0.001..=1e6).contains(&times) => Ok(Speed::Times(times)),
            _ if text == "max" => Ok(Speed::Max),
            _ if text == "client" => Ok(Speed::Client),
            _ => Err("expected a factor from 0.001 to 1000000, client or max"),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Pace {
    pub copies: u32,
    /// The number of requests that each copy replays.
    pub requests: u64,
    /// The time in which they are due; zero in a closed loop.
    pub length: Duration,
    /// Whether a closed loop keeps the client's pause before each request.
    pub keeps_pauses: bool,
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
        if speed == Speed::Client && !trace.header.has_waits {
            return Err(format!(
                "--speed client needs response times, which {} lacks; record it again",
                trace.path.display()
            ));
        }
        let seconds = duration
            .filter(|_| ops.is_none())
            .map_or(f64::INFINITY, |time| time.as_secs_f64());
        let all = f64::from(copies);
        let requests_max = ops.map_or(u64::MAX, |ops| ops.div_ceil(copies.into()));
        let (requests, recorded_us) = match speed {
            Speed::Times(times) => beginning(trace, requests_max, (seconds * times * 1e6) as u64)?,
            Speed::Rate(rate) => beginning(
                trace,
                requests_max.min((seconds * rate / all).ceil() as u64),
                u64::MAX,
            )?,
            Speed::Max | Speed::Client => beginning(trace, requests_max, u64::MAX)?,
        };
        let mut pace = Pace {
            copies,
            requests,
            length: Duration::ZERO,
            keeps_pauses: speed == Speed::Client,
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
            Speed::Max | Speed::Client => pace.cut = duration.filter(|_| ops.is_none()),
        }
        Ok(pace)
    }

    pub(crate) fn cut_at(self, time: Duration) -> Pace {
        Pace {
            cut: Some(time),
            ..self
        }
    }

    /// Returns the time that the run may take even on a fast server.
    pub(crate) fn planned_time(&self) -> Duration {
        let pauses = Duration::from_micros(if self.keeps_pauses {
            self.recorded_us
        } else {
            0
        });
        self.length.max(pauses).max(self.cut.unwrap_or_default())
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

    /// Returns the mean rate of all copies, or `None` in a closed loop.
    pub(crate) fn offered_per_s(&self) -> Option<f64> {
        (!self.length.is_zero())
            .then(|| self.requests as f64 * f64::from(self.copies) / self.length.as_secs_f64())
    }

    /// Returns the multiple of the recorded speed, or `None` in a closed loop.
    pub(crate) fn times(&self) -> Option<f64> {
        (!self.length.is_zero()).then(|| {
            self.recorded_us as f64 / 1e6 / (1.0 - self.stagger()) / self.length.as_secs_f64()
        })
    }
}

/// Returns the lowest rate that a search tries on a trace, where a lower rate means a longer run.
/// `reached_per_s` is the rate of a closed loop, and `limit` the time that a run may take.
pub(crate) fn search_rate_min(
    trace: &TraceFile,
    copies: u64,
    reached_per_s: f64,
    limit: Duration,
) -> f64 {
    let requests = trace.header.requests as f64 * copies as f64;
    let recorded_per_s = requests * 1e6 / trace.header.duration_us.max(1) as f64;
    let slowest_per_s = SEARCH_SPEED_MIN * recorded_per_s.min(reached_per_s);
    let within_limit_per_s = requests / limit.as_secs_f64();
    slowest_per_s
        .max(within_limit_per_s)
        .min(SEARCH_SPEED_MIN * reached_per_s)
}

/// Returns the number and the recorded duration of the first requests within both limits, which are
/// at least one.
fn beginning(trace: &TraceFile, requests_max: u64, us_max: u64) -> Result<(u64, u64), String> {
    if trace.header.requests <= requests_max && trace.header.duration_us <= us_max {
        return Ok((trace.header.requests, trace.header.duration_us));
    }
    let mut reader = TraceReader::open(&trace.path)?;
    let mut requests = 0;
    let mut us = 0;
    while let Some(request) = reader
        .next_request()?
        .filter(|request| requests == 0 || (requests < requests_max && request.us <= us_max))
    {
        requests += 1;
        us = us.max(request.us);
    }
    Ok((requests, us))
}
