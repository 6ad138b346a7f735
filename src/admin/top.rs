//! Load attribution from request samples: the heaviest addresses, identities, sessions, paths and
//! operations of the last minute by requests, bytes, CPU time and watches, and the slowest
//! requests.
//!
//! Every list is bounded, regardless of the number of clients and paths.

use super::threads::ThreadStats;
use super::windows::{MINUTE_MS, TICK_MS};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};

const TICK_S: f64 = TICK_MS as f64 / 1000.0;
/// Entries kept per tick, and entries shown, for each measure.
const KEPT: usize = 100;
const SHOWN: usize = 10;
/// Every path counts for its prefix of this many components.
const PREFIX_DEPTH: usize = 2;
/// A deeper subtree gets an entry too if it has this share of the load. The names of sequential
/// nodes therefore do not fragment the stats.
const BUSY_SHARE: f64 = 0.05;
/// That entry is left out if a subtree within it has this share of its load.
const DOMINANT_SHARE: f64 = 0.9;
/// Slow requests shown, for reads and for writes separately.
const SLOWEST_SHOWN: usize = 10;

/// An aggregate of one client's similar requests or watches.
#[derive(Clone, Debug, Default)]
pub struct LoadSample {
    pub address: String,
    pub session: i64,
    /// Empty for an unauthenticated client.
    pub identity: String,
    /// Empty for watches.
    pub operation: &'static str,
    pub is_write: bool,
    pub path: String,
    pub requests: f64,
    pub bytes: f64,
    /// Estimated from the request cost model.
    pub cpu_ns: f64,
    pub watches: u64,
}

/// The load attributed to one address, identity, path prefix, operation or session.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopEntry {
    pub name: String,
    pub requests_per_s: f64,
    pub bytes_per_s: f64,
    /// Percentage of one core, estimated from the request cost model.
    pub cpu_percent: f64,
    /// Current number of watches.
    pub watches: u64,
}

impl TopEntry {
    /// Sort keys: requests, bytes, CPU and watches.
    pub const MEASURES: [fn(&TopEntry) -> f64; 4] = [
        |entry| entry.requests_per_s,
        |entry| entry.bytes_per_s,
        |entry| entry.cpu_percent,
        |entry| entry.watches as f64,
    ];

    fn add(&mut self, other: &TopEntry) {
        self.requests_per_s += other.requests_per_s;
        self.bytes_per_s += other.bytes_per_s;
        self.cpu_percent += other.cpu_percent;
        self.watches += other.watches;
    }

    /// Returns this entry's share of `whole`, by each measure for which `whole` has any load.
    fn shares_of(&self, whole: &TopEntry) -> impl Iterator<Item = f64> {
        let measures = Self::MEASURES.into_iter();
        measures
            .filter(|of| of(whole) > 0.0)
            .map(|of| of(self) / of(whole))
    }

    fn is_busy_part_of(&self, whole: &TopEntry) -> bool {
        self.shares_of(whole).any(|share| share >= BUSY_SHARE)
    }

    fn sum(entries: &[TopEntry]) -> TopEntry {
        let mut sum = TopEntry::default();
        for entry in entries.iter() {
            sum.add(entry);
        }
        sum
    }

    /// Turns rates over `own_ms` into those of the same load over `span_ms`.
    fn spread(&self, own_ms: u64, span_ms: u64) -> TopEntry {
        let share = own_ms as f64 / span_ms as f64;
        TopEntry {
            requests_per_s: self.requests_per_s * share,
            bytes_per_s: self.bytes_per_s * share,
            cpu_percent: self.cpu_percent * share,
            ..self.clone()
        }
    }
}

/// Load by address, identity, path prefix, operation, session and busy subtree.
type TopGroups = [Vec<TopEntry>; 6];

/// Converts one tick's samples to rates in each group.
fn grouped(all: impl Iterator<Item = LoadSample>) -> TopGroups {
    let mut groups = TopGroups::default();
    for one in all {
        let path = prefix(&one.path).to_owned();
        let session = format!("0x{:x}", one.session);
        let names = [
            one.address,
            one.identity,
            path,
            one.operation.to_owned(),
            session,
            one.path,
        ];
        for (group, name) in groups
            .iter_mut()
            .zip(names)
            .filter(|(_, name)| !name.is_empty())
        {
            group.push(TopEntry {
                name,
                requests_per_s: one.requests / TICK_S,
                bytes_per_s: one.bytes / TICK_S,
                cpu_percent: one.cpu_ns / TICK_S / 1e7,
                watches: one.watches,
            });
        }
    }
    let [.., paths] = &mut groups;
    *paths = busy_subtrees(paths);
    groups
}

/// Returns the load of each subtree below [`PREFIX_DEPTH`] that has a [`BUSY_SHARE`] of `paths`.
fn busy_subtrees(paths: &[TopEntry]) -> Vec<TopEntry> {
    let total = TopEntry::sum(paths);
    let mut busy = Vec::new();
    let mut pending = vec![(PREFIX_DEPTH + 1, Vec::from_iter(paths))];
    while let Some((depth, paths)) = pending.pop() {
        let mut subtrees: HashMap<&str, (TopEntry, Vec<&TopEntry>)> = HashMap::new();
        for path in paths {
            if let Some(root) = ancestor(&path.name, depth) {
                let (load, below) = subtrees.entry(root).or_default();
                load.add(path);
                below.push(path);
            }
        }

        for (root, (load, below)) in subtrees {
            if load.is_busy_part_of(&total) {
                busy.push(TopEntry {
                    name: root.into(),
                    ..load
                });
                pending.push((depth + 1, below));
            }
        }
    }
    busy
}

/// Returns the subtrees that are busy over the whole minute, without the ancestors that only repeat
/// their load.
fn notable_subtrees(subtrees: &[TopEntry], total: &TopEntry) -> Vec<TopEntry> {
    let busy = || subtrees.iter().filter(|entry| entry.is_busy_part_of(total));
    let dominates = |inner: &TopEntry, outer: &TopEntry| {
        let rest = inner.name.strip_prefix(&outer.name);
        rest.is_some_and(|rest| rest.starts_with('/'))
            && inner.shares_of(outer).all(|share| share >= DOMINANT_SHARE)
    };
    let notable = busy().filter(|outer| !busy().any(|inner| dominates(inner, outer)));
    notable.cloned().collect()
}

/// Merges entries by name and keeps the top `most` by each measure, sorted by descending request
/// rate.
fn heaviest(entries: impl Iterator<Item = TopEntry>, most: usize) -> Vec<TopEntry> {
    let mut all: HashMap<String, TopEntry> = HashMap::new();
    for entry in entries {
        match all.get_mut(&entry.name) {
            Some(known) => known.add(&entry),
            None => drop(all.insert(entry.name.clone(), entry)),
        }
    }
    let mut all: Vec<(TopEntry, bool)> = all.into_values().map(|entry| (entry, false)).collect();
    // Requests are sorted last, which determines the final order.
    for measure in TopEntry::MEASURES.into_iter().rev() {
        all.sort_unstable_by(|(a, _), (b, _)| {
            measure(b)
                .total_cmp(&measure(a))
                .then_with(|| a.name.cmp(&b.name))
        });
        for (_, is_heavy) in all
            .iter_mut()
            .take(most)
            .filter(|(entry, _)| measure(entry) > 0.0)
        {
            *is_heavy = true;
        }
    }
    all.into_iter()
        .filter_map(|(entry, is_heavy)| is_heavy.then_some(entry))
        .collect()
}

/// A request's latency by [`falconer_core::timing::WriteStage`], in microseconds. A read's `queue`
/// time is spent waiting for earlier writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StageLatencies {
    pub queue: u64,
    /// The parts of a write's `queue`: see [`falconer_core::timing::QueueParts`].
    pub admission: u64,
    pub leader: u64,
    pub log_wait: u64,
    pub log: u64,
    pub quorum: u64,
    pub apply: u64,
    pub send: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Slow {
    /// Unix time in milliseconds.
    pub at_ms: i64,
    pub us: u64,
    /// CPU time, estimated from the request cost model.
    pub cpu_us: u64,
    pub address: String,
    pub session: String,
    pub operation: String,
    pub is_write: bool,
    pub path: String,
    /// `None` if no breakdown was recorded.
    pub stages: Option<StageLatencies>,
}

/// The response to `wtop`: the heaviest entries of each group, the slowest requests, and the threads
/// that carry the load.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadReport {
    /// The time that the rates cover: a minute, or less after a start. 0 if it is unknown.
    pub span_ms: u64,
    pub addresses: Vec<TopEntry>,
    pub identities: Vec<TopEntry>,
    pub prefixes: Vec<TopEntry>,
    pub operations: Vec<TopEntry>,
    pub sessions: Vec<TopEntry>,
    pub slowest: Vec<Slow>,
    pub threads: Vec<ThreadStats>,
}

impl LoadReport {
    /// Adds another server's entries.
    pub fn merge(&mut self, mut other: LoadReport) {
        // A server that has restarted covers less time. Its rates would outrank the others', and
        // count a client again that has moved to it.
        let span_ms = self.span_ms.max(other.span_ms);
        self.extend_to(span_ms);
        other.extend_to(span_ms);

        let LoadReport {
            span_ms: _,
            addresses,
            identities,
            prefixes,
            operations,
            sessions,
            slowest,
            threads,
        } = other;
        merge(&mut self.addresses, addresses);
        merge(&mut self.identities, identities);
        merge(&mut self.prefixes, prefixes);
        merge(&mut self.operations, operations);
        merge(&mut self.sessions, sessions);
        self.slowest = slowest_of(self.slowest.drain(..).chain(slowest));
        self.threads.extend(threads);
    }

    fn extend_to(&mut self, span_ms: u64) {
        let own_ms = std::mem::replace(&mut self.span_ms, span_ms);
        if own_ms == 0 {
            return;
        }
        let groups = [
            &mut self.addresses,
            &mut self.identities,
            &mut self.prefixes,
            &mut self.operations,
            &mut self.sessions,
        ];
        for entry in groups.into_iter().flatten() {
            *entry = entry.spread(own_ms, span_ms);
        }
    }
}

/// Returns the slowest writes and the most expensive reads, sorted by latency. Reads are selected
/// by CPU cost, because an expensive read delays other clients even though it is usually faster
/// than any write.
fn slowest_of(all: impl Iterator<Item = Slow>) -> Vec<Slow> {
    let (mut writes, mut reads): (Vec<Slow>, Vec<Slow>) = all.partition(|slow| slow.is_write);
    writes.sort_by_key(|slow| Reverse(slow.us));
    reads.sort_by_key(|slow| Reverse(slow.cpu_us));
    let mut slowest: Vec<Slow> = writes
        .into_iter()
        .take(SLOWEST_SHOWN)
        .chain(reads.into_iter().take(SLOWEST_SHOWN))
        .collect();
    slowest.sort_by_key(|slow| Reverse(slow.us));
    slowest
}

fn merge(into: &mut Vec<TopEntry>, from: Vec<TopEntry>) {
    *into = heaviest(into.drain(..).chain(from), usize::MAX);
}

struct TopTick {
    at_ms: u64,
    /// The time since the previous tick, which is longer than [`TICK_MS`] after a stall.
    span_ms: u64,
    groups: TopGroups,
    slowest: Vec<Slow>,
}

/// Accumulates the last minute of samples.
#[derive(Default)]
pub struct TopTracker {
    ticks: VecDeque<TopTick>,
}

impl TopTracker {
    /// Records the samples taken since the last tick.
    pub fn tick(
        &mut self,
        at_ms: u64,
        samples: impl Iterator<Item = LoadSample>,
        slowest: Vec<Slow>,
    ) {
        let groups = grouped(samples);
        let groups = groups.map(|group| heaviest(group.into_iter(), KEPT));
        let since_ms = self.ticks.back().map_or(0, |last| at_ms - last.at_ms);
        self.ticks.push_back(TopTick {
            at_ms,
            span_ms: since_ms.max(TICK_MS),
            groups,
            slowest,
        });
        while self
            .ticks
            .front()
            .is_some_and(|tick| tick.at_ms + MINUTE_MS <= at_ms)
        {
            self.ticks.pop_front();
        }
    }

    /// Returns the averages over the last minute, combined with the current `watches`. The report
    /// has no threads.
    pub fn top(&self, watches: impl Iterator<Item = LoadSample>) -> LoadReport {
        let span_ms = self.ticks.iter().map(|tick| tick.span_ms).sum();
        let mut groups = grouped(watches);
        for (number, group) in groups.iter_mut().enumerate() {
            let sampled = self
                .ticks
                .iter()
                .flat_map(|tick| &tick.groups[number])
                .map(|entry| entry.spread(TICK_MS, span_ms));
            *group = heaviest(group.drain(..).chain(sampled), KEPT);
        }

        let [_, _, prefixes, _, _, subtrees] = &mut groups;
        *subtrees = notable_subtrees(subtrees, &TopEntry::sum(prefixes));
        let [
            addresses,
            identities,
            mut prefixes,
            operations,
            sessions,
            subtrees,
        ] = groups.map(|group| heaviest(group.into_iter(), SHOWN));
        merge(&mut prefixes, subtrees);

        let slowest = slowest_of(
            self.ticks
                .iter()
                .flat_map(|tick| tick.slowest.iter().cloned()),
        );
        LoadReport {
            span_ms,
            addresses,
            identities,
            prefixes,
            operations,
            sessions,
            slowest,
            threads: Vec::new(),
        }
    }
}

fn prefix(path: &str) -> &str {
    if path.is_empty() {
        return "(no path)";
    }
    ancestor(path, PREFIX_DEPTH).unwrap_or(path)
}

/// Returns the first `depth` components of a path, or `None` if it has fewer.
fn ancestor(path: &str, depth: usize) -> Option<&str> {
    let slashes = path.match_indices('/').map(|(at, _)| at);
    Some(&path[..slashes.chain([path.len()]).nth(depth)?])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(path: &str, address: &str, requests: f64) -> LoadSample {
        let address = address.into();
        let path = path.into();
        LoadSample {
            address,
            session: 1,
            operation: "get_data",
            path,
            requests,
            bytes: requests * 10.0,
            ..LoadSample::default()
        }
    }

    fn names(entries: &[TopEntry], measure: usize) -> Vec<(&str, f64)> {
        entries
            .iter()
            .map(|entry| (entry.name.as_str(), TopEntry::MEASURES[measure](entry)))
            .collect()
    }

    #[test]
    fn entries_are_sorted_by_load_and_old_samples_expire() {
        let mut heaviest = TopTracker::default();
        heaviest.tick(
            2000,
            [
                sample("/a/b/c", "10.0.0.1", 5.0),
                sample("/a/b/d", "10.0.0.2", 7.0),
                sample("/x", "10.0.0.1", 4.0),
            ]
            .into_iter(),
            Vec::new(),
        );
        let top = heaviest.top(std::iter::empty());
        assert_eq!(
            names(&top.addresses, 0),
            [("10.0.0.1", 4.5), ("10.0.0.2", 3.5)]
        );
        assert_eq!(
            names(&top.prefixes, 0),
            [("/a/b", 6.0), ("/a/b/d", 3.5), ("/a/b/c", 2.5), ("/x", 2.0)]
        );
        assert_eq!(top.operations[0].bytes_per_s, 80.0);
        let writes = (1..=30).map(|ms| Slow {
            us: 1000 * ms,
            is_write: true,
            ..Slow::default()
        });
        let reads = [(70, 2), (40, 30)].map(|(us, cpu_us)| Slow {
            us,
            cpu_us,
            ..Slow::default()
        });
        heaviest.tick(62_001, std::iter::empty(), writes.chain(reads).collect());
        let top = heaviest.top(std::iter::empty());
        let slowest: Vec<u64> = top.slowest.iter().map(|slow| slow.us).collect();
        assert_eq!(
            (top.addresses.len(), slowest.len(), slowest[0], slowest[10]),
            (0, 12, 30_000, 70)
        );
    }

    #[test]
    fn an_entry_that_is_heavy_by_one_measure_is_listed() {
        let mut heaviest = TopTracker::default();
        let busy = (0..50).map(|n| sample("/a", &format!("10.0.0.{n}"), 100.0));
        // Half a second of CPU time in a two-second tick.
        let expensive = LoadSample {
            cpu_ns: 5e8,
            ..sample("/big", "10.9.9.9", 1.0)
        };
        heaviest.tick(0, busy.chain([expensive]), Vec::new());
        let watches = LoadSample {
            address: "10.8.8.8".into(),
            path: "/w".into(),
            watches: 70,
            ..LoadSample::default()
        };
        let mut top = heaviest.top([watches.clone(), watches].into_iter());
        assert!(
            names(&top.addresses, 2).contains(&("10.9.9.9", 25.0))
                && names(&top.addresses, 3).contains(&("10.8.8.8", 140.0)),
            "{top:?}"
        );
        assert_eq!(
            (top.addresses.len(), names(&top.operations, 3)),
            (12, vec![("get_data", 0.0)])
        );
        top.merge(top.clone());
        assert!(names(&top.prefixes, 3).contains(&("/w", 280.0)) && top.addresses.len() == 12);
    }

    #[test]
    fn the_rates_of_a_restarted_server_cover_the_same_time_as_the_others() {
        let report = |ticks: u64, address: &str, per_s: f64| {
            let mut tracker = TopTracker::default();
            for tick in 1..=ticks {
                let samples = [sample("/a", address, per_s * TICK_S)];
                tracker.tick(tick * TICK_MS, samples.into_iter(), Vec::new());
            }
            tracker.top(std::iter::empty())
        };
        let restarted = report(3, "new", 80.0);
        let old = report(40, "old", 20.0);
        for parts in [[&restarted, &old], [&old, &restarted]] {
            let mut all = LoadReport::default();
            for part in parts {
                all.merge(part.clone());
            }
            let rates = names(&all.addresses, 0);
            let rates = Vec::from_iter(rates.iter().map(|(name, rate)| (*name, rate.round())));
            assert_eq!(rates, [("old", 20.0), ("new", 8.0)]);
        }
    }

    #[test]
    fn a_late_tick_does_not_raise_the_rates() {
        let mut tracker = TopTracker::default();
        tracker.tick(2000, [sample("/a", "a", 20.0)].into_iter(), Vec::new());
        tracker.tick(8000, [sample("/a", "a", 60.0)].into_iter(), Vec::new());
        let top = tracker.top(std::iter::empty());
        assert_eq!(names(&top.addresses, 0), [("a", 10.0)]);
    }

    #[test]
    fn a_busy_subtree_is_found_at_any_depth() {
        let samples = (0..100).flat_map(|n| {
            [
                sample(&format!("/app/ch/tables/01/hits/log/log-{n}"), "a", 6.0),
                sample(&format!("/app/ch/tables/01/t{n}/log"), "a", 2.0),
            ]
        });
        let mut tracker = TopTracker::default();
        tracker.tick(0, samples, Vec::new());
        assert_eq!(
            names(&tracker.top(std::iter::empty()).prefixes, 0),
            [
                ("/app/ch", 400.0),
                ("/app/ch/tables/01", 400.0),
                ("/app/ch/tables/01/hits/log", 300.0)
            ]
        );
    }

    #[test]
    fn the_number_of_tracked_names_is_bounded() {
        let mut heaviest = TopTracker::default();
        let many =
            (0..10_000).map(|n| sample(&format!("/n{n}"), "10.0.0.1", f64::from(1 + n % 100)));
        heaviest.tick(0, many, Vec::new());
        assert_eq!(heaviest.ticks[0].groups[2].len(), KEPT);
    }
}
