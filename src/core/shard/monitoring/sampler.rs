//! Samples a shard's requests, and keeps its slowest writes and most expensive reads until they are
//! collected.
//!
//! One sample is taken per fixed amount of work, so expensive requests are always seen and cheap
//! ones cost little to count. That interval adapts to the load; under light load every request is
//! sampled. The collector aggregates the samples.

use super::meter::COUNTS;
use crate::cost::REQUEST;
use crate::handoff::committed::BatchTimes;
use falconer_wire::operation::Operation;
use std::net::IpAddr;

/// Target number of samples per collection, and the number above which the sampling rate drops at
/// once.
const TARGET_SAMPLES: usize = 512;
const FULL: usize = 4 * TARGET_SAMPLES;
/// Bounds of the sampling interval. The minimum is the cost of the cheapest request.
const INTERVAL_MIN: u64 = REQUEST;
const INTERVAL_MAX: u64 = 1 << 24;
const SLOWEST: usize = 16;
const PATH_BYTES_MAX: usize = 256;
/// The type, the end flag and the error code that precede each operation of a multi.
const MULTI_HEADER_BYTES: usize = 9;

/// A sampled request, which represents `weight` similar ones.
#[derive(Clone, PartialEq, Debug)]
pub struct RequestSample {
    pub weight: f64,
    pub address: IpAddr,
    pub session: i64,
    /// The client's identity other than its address; empty if it is anonymous.
    pub identity: String,
    pub operation: Operation,
    /// A prefix of the request's path; empty if it has none.
    pub path: String,
    /// Size of the request, plus that of the response for a read.
    pub bytes: usize,
    /// The request's cost: see `cost`.
    pub work: u64,
}

/// A slow request. Times are on the event loop's clock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlowRequest {
    pub came_us: u64,
    /// How long the shard has held a write back.
    pub admission_us: u64,
    /// For a write, the timestamps of its batch if known.
    pub batch: Option<BatchTimes>,
    /// Start of the loop iteration in which it completed, or in which a long read began.
    pub turn_us: u64,
    /// When the response was sent; 0 until then.
    pub left_us: u64,
    /// The request's cost: see `cost`.
    pub work: u64,
    pub address: IpAddr,
    pub session: i64,
    pub operation: Operation,
    pub path: String,
}

impl SlowRequest {
    /// Returns the latency of a write or the cost of a read, in microseconds. All reads of an
    /// iteration have the same latency, so only their cost shows which caused it.
    fn rank(&self) -> u64 {
        if self.operation.is_write() {
            self.turn_us - self.came_us
        } else {
            self.work / 1000
        }
    }
}

/// The highest-ranked requests of one kind.
#[derive(Debug, Default)]
struct SlowestRequests {
    requests: Vec<SlowRequest>,
    /// The lowest rank kept, once the list is full.
    floor: u64,
}

impl SlowestRequests {
    fn add(&mut self, request: SlowRequest) {
        self.requests.push(request);
        if self.requests.len() > SLOWEST {
            self.requests
                .sort_unstable_by_key(|request| std::cmp::Reverse(request.rank()));
            self.requests.truncate(SLOWEST);
            self.floor = self.requests.last().map_or(0, SlowRequest::rank);
        }
    }
}

/// The request sampler of one shard.
#[derive(Debug)]
pub(crate) struct RequestSampler {
    /// The sampling interval, in work. A more expensive request is always sampled, with weight 1.
    interval: u64,
    /// Work units left until the next sample.
    left: i64,
    random: u32,
    samples: Vec<RequestSample>,
    /// Number of samples at which the interval doubles.
    full: usize,
    reads: SlowestRequests,
    writes: SlowestRequests,
    /// A request below this cost is neither sampled for its cost alone nor an expensive read.
    cheap: u64,
    /// Some kept requests completed in the current loop iteration.
    is_open: bool,
}

impl Default for RequestSampler {
    fn default() -> RequestSampler {
        let reads = SlowestRequests::default();
        let writes = SlowestRequests::default();
        RequestSampler {
            interval: INTERVAL_MIN,
            left: 0,
            random: 1,
            samples: Vec::new(),
            full: FULL,
            reads,
            writes,
            cheap: INTERVAL_MIN,
            is_open: false,
        }
    }
}

impl RequestSampler {
    /// Returns whether a request of this cost can be skipped. Call exactly once per request.
    #[inline]
    pub(crate) fn skips(&mut self, work: u64) -> bool {
        self.left -= work as i64;
        self.left > 0 && work < self.cheap
    }

    /// For a request that was not skipped, returns its weight if it is to be sampled.
    pub(crate) fn weigh(&mut self, work: u64) -> Option<f64> {
        if work >= self.interval {
            self.left += work as i64;
            return Some(1.0);
        }
        (self.left <= 0).then(|| self.schedule_next_sample(work))
    }

    fn schedule_next_sample(&mut self, work: u64) -> f64 {
        // Randomize between 0.5 and 1.5 intervals, to avoid aliasing with periodic request
        // patterns.
        self.random = self
            .random
            .wrapping_mul(1_664_525)
            .wrapping_add(1_013_904_223);
        self.left += (self.interval / 2 + u64::from(self.random >> 8) % self.interval) as i64;
        self.interval as f64 / work as f64
    }

    /// Stores the sample for which [`RequestSampler::weigh`] returned a weight.
    pub(crate) fn take(&mut self, sample: RequestSample) {
        self.samples.push(sample);
        if self.samples.len() >= self.full {
            self.interval = (2 * self.interval).min(INTERVAL_MAX);
            self.full += TARGET_SAMPLES;
            self.update_threshold();
        }
    }

    /// Returns whether a read of this cost is among the most expensive so far.
    pub(crate) fn is_expensive(&self, work: u64) -> bool {
        work >= self.expensive_threshold()
    }

    fn expensive_threshold(&self) -> u64 {
        (self.reads.floor + 1) * 1000
    }

    /// Recomputes `cheap` after either of its bounds has changed.
    fn update_threshold(&mut self) {
        self.cheap = self.interval.min(self.expensive_threshold());
    }

    /// Returns whether a write with this latency is among the slowest so far.
    #[inline]
    pub(crate) fn is_slow(&self, us: u64) -> bool {
        COUNTS && us > self.writes.floor
    }

    /// Keeps a slow request that completed in this loop iteration.
    pub(crate) fn keep(&mut self, request: SlowRequest) {
        self.is_open = true;
        if request.operation.is_write() {
            &mut self.writes
        } else {
            &mut self.reads
        }
        .add(request);
        self.update_threshold();
    }

    /// Returns whether [`RequestSampler::sent`] has anything to record.
    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Records that the responses of this loop iteration have been sent.
    pub(crate) fn sent(&mut self, now_us: u64) {
        if std::mem::take(&mut self.is_open) {
            let kept = self
                .reads
                .requests
                .iter_mut()
                .chain(&mut self.writes.requests);
            for request in kept.filter(|request| request.left_us == 0) {
                request.left_us = now_us;
            }
        }
    }

    /// Takes everything recorded since the last call, except slow requests of the current
    /// iteration.
    pub(crate) fn drain(&mut self) -> (Vec<RequestSample>, Vec<SlowRequest>) {
        self.interval = (self.target_interval(self.target_interval(f64::MAX)) as u64)
            .clamp(INTERVAL_MIN, INTERVAL_MAX);
        self.full = FULL;
        self.left = self.left.min(self.interval as i64);
        let kept =
            [&mut self.reads, &mut self.writes].map(|slowest| std::mem::take(slowest).requests);
        let (done, open): (Vec<_>, Vec<_>) = kept
            .into_iter()
            .flatten()
            .partition(|request| request.left_us > 0);
        for request in open {
            self.keep(request);
        }
        self.update_threshold();
        (std::mem::take(&mut self.samples), done)
    }

    /// Returns the interval that would have produced the target number of samples, with each
    /// request's cost capped at `most` so that a few expensive requests do not hide the others.
    fn target_interval(&self, cap: f64) -> f64 {
        self.samples
            .iter()
            .map(|sample| sample.weight * (sample.work as f64).min(cap))
            .sum::<f64>()
            / TARGET_SAMPLES as f64
    }
}

/// Returns a prefix of the request's path, or an empty string if it has none. A multi counts for
/// the path of its first operation.
pub fn path_of(operation: Operation, body: &[u8]) -> String {
    use Operation::{CloseSession, Multi, MultiRead, Other, Ping};
    shortened(match operation {
        CloseSession | Ping | Other => "",
        Multi | MultiRead => body.get(MULTI_HEADER_BYTES..).map_or("", first_string),
        _ => first_string(body),
    })
}

fn first_string(body: &[u8]) -> &str {
    let Some((len, rest)) = body.split_first_chunk::<4>() else {
        return "";
    };
    let path = rest
        .get(..i32::from_be_bytes(*len).max(0) as usize)
        .unwrap_or_default();
    // The body of setWatches does not start with a path.
    falconer_wire::text::of(path)
        .filter(|path| path.starts_with('/'))
        .unwrap_or_default()
}

pub(crate) fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(PATH_BYTES_MAX)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::request::Request;

    const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn offer(sampler: &mut RequestSampler, requests: u32, work: u64) {
        for _ in 0..requests {
            if !sampler.skips(work)
                && let Some(weight) = sampler.weigh(work)
            {
                let address = ADDRESS;
                let identity = String::new();
                let path = String::new();
                sampler.take(RequestSample {
                    weight,
                    address,
                    session: 7,
                    identity,
                    operation: Operation::GetData,
                    path,
                    bytes: 100,
                    work,
                });
            }
        }
    }

    #[test]
    fn samples_are_representative_and_bounded() {
        let mut sampler = RequestSampler::default();
        offer(&mut sampler, 100, 400);
        let (few, _) = sampler.drain();
        assert!(
            few.len() == 100 && few.iter().all(|sample| sample.weight == 1.0),
            "sampling is exact under light load"
        );
        for round in 0..5 {
            // Two requests cost as much as all others together.
            offer(&mut sampler, 100_000, 400);
            offer(&mut sampler, 2, 20_000_000);
            offer(&mut sampler, 100_000, 400);
            let (samples, _) = sampler.drain();
            let (expensive, cheap): (Vec<_>, Vec<_>) =
                samples.iter().partition(|sample| sample.work > 400);
            assert!(
                expensive.len() == 2 && expensive.iter().all(|sample| sample.weight == 1.0),
                "{expensive:?}"
            );
            let all: f64 = cheap.iter().map(|sample| sample.weight).sum();
            assert!((150_000.0..250_000.0).contains(&all), "{all}");
            assert!(
                round == 0 || (TARGET_SAMPLES / 2..TARGET_SAMPLES * 2).contains(&cheap.len()),
                "{}",
                cheap.len()
            );
        }
    }

    #[test]
    fn a_sample_describes_its_request() {
        let path = |request: &Request<'_>| {
            let mut frame = Vec::new();
            request.encode_frame(1, &mut frame);
            path_of(Operation::of(request.opcode()), &frame[12..])
        };
        assert_eq!(
            path(&Request::GetData {
                path: "/app/config".into(),
                watch: false
            }),
            "/app/config"
        );
        assert_eq!(
            path(&Request::GetChildren {
                path: format!("/{}", "é".repeat(200)).into(),
                watch: false
            })
            .len(),
            PATH_BYTES_MAX - 1
        );
        assert_eq!(path(&Request::Ping), "");
    }

    fn slow(operation: Operation, turn_us: u64, work: u64) -> SlowRequest {
        let address = ADDRESS;
        let path = String::new();
        SlowRequest {
            came_us: 50,
            admission_us: 0,
            batch: None,
            turn_us,
            left_us: 0,
            work,
            address,
            session: 1,
            operation,
            path,
        }
    }

    #[test]
    fn the_slowest_writes_and_costliest_reads_are_kept_until_the_iteration_ends() {
        let mut sampler = RequestSampler::default();
        for us in (1..=100).map(|us| us * 37 % 101) {
            if sampler.is_slow(1000 * us) {
                sampler.keep(slow(Operation::Create, 50 + 1000 * us, 0));
            }
            if sampler.is_expensive(1000 * us) {
                sampler.keep(slow(Operation::GetChildren, 50, 1000 * us));
            }
        }
        assert!(sampler.drain().1.is_empty() && sampler.is_open());
        sampler.sent(200_000);
        let ranks = |requests: &[SlowRequest], is_write| {
            let mut ranks: Vec<u64> = requests
                .iter()
                .filter(|r| r.operation.is_write() == is_write)
                .map(SlowRequest::rank)
                .collect();
            ranks.sort_unstable();
            ranks
        };
        let (_, kept) = sampler.drain();
        assert_eq!(ranks(&kept, false), (85..=100).collect::<Vec<_>>());
        assert_eq!(
            ranks(&kept, true),
            (85..=100).map(|ms| 1000 * ms).collect::<Vec<_>>()
        );
        assert!(
            kept.iter().all(|request| request.left_us == 200_000)
                && sampler.is_slow(1)
                && sampler.is_expensive(1000)
        );
    }
}
