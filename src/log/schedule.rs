//! Decides when a snapshot is due.
//!
//! A snapshot costs as much as the tree is large, so a large tree waits until its log has about
//! that size too. Each server draws its thresholds anew for every snapshot, so that the voters do
//! not write theirs together. Under heavy load it also rests between snapshots.
//!
//! Log that has become part of the tree would only move into the snapshot. So a growing tree waits
//! until the last snapshot and the log have about twice the size of a new snapshot.

use super::config::LogConfig;
use super::verify::LogGrowth;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A snapshot is also due when the log, including frame padding, reaches this multiple of the
/// payload threshold.
const PADDING_FACTOR: u64 = 8;
/// A log whose transactions average this size is replayed about as fast as a snapshot is loaded.
const LARGE_TXN_BYTES: u64 = 4 << 10;
/// Such a log may grow to this multiple of the last snapshot, as far as [`PADDING_FACTOR`] and the
/// disk allow.
const LARGE_TXNS_LOG_FACTOR: u64 = 16;
/// A snapshot up to this size may be larger than the log that it makes obsolete.
const SMALL_SNAPSHOT_BYTES: u64 = 8 << 20;
/// The rest after a large snapshot, as a multiple of its duration. Snapshots then take at most a
/// tenth of the time.
const REST_FACTOR: u64 = 9;
/// The rest ends early when the log reaches this multiple of the threshold, which bounds the time
/// of a restart.
const RESTING_LOG_FACTOR: u64 = 2;
/// A snapshot is worth its cost once it divides what a restart reads by this.
const RECOVERY_FACTOR: u64 = 2;
/// Even the log of a growing tree ends at this multiple of the threshold, because creating its nodes
/// again takes about 1.7 times as long as loading them.
const GROWING_LOG_FACTOR: u64 = 4;

/// What the schedule needs to know about the files.
#[derive(Clone, Copy)]
pub(super) struct SnapshotFacts {
    pub last_bytes: u64,
    /// How much the tree has grown since the last snapshot started.
    pub grown_bytes: u64,
    pub segment_bytes: u64,
    /// The disk has room for more segments beside the snapshots.
    pub may_grow: bool,
}

/// How far the log may grow beyond its threshold.
struct LogExtension {
    /// Multiplies the threshold.
    factor: u64,
    /// The payload up to which a log of large transactions grows.
    payload_bytes_min: u64,
    /// The part of the log that does not count, because the tree has grown with it.
    exempt_bytes: u64,
}

impl LogExtension {
    const NONE: LogExtension = LogExtension {
        factor: 1,
        payload_bytes_min: 0,
        exempt_bytes: 0,
    };
}

pub(super) struct SnapshotSchedule {
    limits: LogConfig,
    /// `limits`, with the thresholds that were drawn for the next snapshot.
    config: LogConfig,
    /// The same draw from the lower half of the range. It applies while the log has no room for
    /// another segment, which a threshold above the mean may need.
    cramped_config: LogConfig,
    /// A random number that selects the thresholds.
    draw: u64,
    since: LogGrowth,
    /// The start of the snapshot in progress, and the log growth before it, which is restored if
    /// that snapshot is cancelled.
    running: Option<(u64, LogGrowth)>,
    rested_at_ms: u64,
}

impl SnapshotSchedule {
    pub(super) fn new(config: LogConfig, since: LogGrowth, seed: u128) -> SnapshotSchedule {
        let draw = xxh3_64_with_seed(&seed.to_le_bytes(), 0);
        SnapshotSchedule {
            limits: config,
            config: drawn(config, draw),
            cramped_config: drawn_below_mean(config, draw),
            draw,
            since,
            running: None,
            rested_at_ms: 0,
        }
    }

    pub(super) fn growth_mut(&mut self) -> &mut LogGrowth {
        &mut self.since
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Returns whether a snapshot could start and would differ from the last one.
    pub(super) fn may_start(&self) -> bool {
        !self.is_running() && self.since.txns > 0
    }

    /// Returns false only if [`SnapshotSchedule::is_due`] is false whatever the facts are.
    #[inline]
    pub(super) fn has_reached_minimum(&self) -> bool {
        let lowest = &self.cramped_config;
        let since = &self.since;
        since.payload_bytes.max(since.frame_bytes / PADDING_FACTOR)
            >= lowest.snapshot_payload_bytes.min(lowest.payload_bytes_max)
            || since.txns >= lowest.snapshot_txns
    }

    /// Returns whether the log has grown enough since the last snapshot started.
    pub(super) fn is_due(&self, facts: SnapshotFacts, now_ms: u64) -> bool {
        let LogGrowth {
            payload_bytes,
            frame_bytes,
            txns,
        } = self.since;
        let may_add_segment = facts.may_grow && self.limits.slots_for_fallback > self.limits.slots;
        let config = if may_add_segment {
            &self.config
        } else {
            &self.cramped_config
        };
        let last_bytes = facts.last_bytes;
        let bytes_min = config.snapshot_payload_bytes;

        let drawn_bytes = last_bytes - self.draw % (last_bytes / 2 + 1);
        let threshold_bytes = bytes_min.max(drawn_bytes);
        // On a nearly full disk, a longer log would take the room of the retained snapshots.
        let extension = if facts.may_grow {
            self.extension(facts, threshold_bytes, now_ms)
        } else {
            LogExtension::NONE
        };

        let due_bytes = (threshold_bytes * extension.factor).min(config.payload_bytes_max);
        let due_payload_bytes = due_bytes.max(extension.payload_bytes_min);
        let is_small = last_bytes <= bytes_min.min(SMALL_SNAPSHOT_BYTES.max(payload_bytes));
        payload_bytes >= config.payload_bytes_max
            || payload_bytes.saturating_sub(extension.exempt_bytes) >= due_payload_bytes
            || frame_bytes.saturating_sub(extension.exempt_bytes) / PADDING_FACTOR >= due_bytes
            || (is_small && txns >= config.snapshot_txns)
    }

    fn extension(&self, facts: SnapshotFacts, threshold_bytes: u64, now_ms: u64) -> LogExtension {
        let since = &self.since;
        let bytes_min = self.config.snapshot_payload_bytes;

        // The log reaches back to the second newest snapshot.
        let capacity_bytes = u64::from(self.config.slots_for_fallback) * facts.segment_bytes / 2;
        let has_room = since.frame_bytes < capacity_bytes;
        let spacing = if has_room { self.config.spacing } else { 1 };
        let is_resting = now_ms < self.rested_at_ms && facts.last_bytes > bytes_min;
        let rest_factor = if is_resting { RESTING_LOG_FACTOR } else { 1 };
        let mut extension = LogExtension {
            factor: spacing * rest_factor,
            ..LogExtension::NONE
        };

        let has_large_txns = since.payload_bytes / since.txns.max(1) >= LARGE_TXN_BYTES;
        if has_large_txns {
            extension.payload_bytes_min = (LARGE_TXNS_LOG_FACTOR * facts.last_bytes)
                .min(bytes_min.saturating_mul(PADDING_FACTOR))
                .min(capacity_bytes);
        }

        let is_bounded = since.payload_bytes < GROWING_LOG_FACTOR * threshold_bytes * spacing;
        if has_room && is_bounded {
            extension.exempt_bytes = RECOVERY_FACTOR * facts.grown_bytes;
        }
        extension
    }

    pub(super) fn on_started(&mut self, now_ms: u64) {
        assert!(!self.is_running(), "a snapshot is already in progress");
        self.running = Some((now_ms, std::mem::take(&mut self.since)));
    }

    /// Ends the snapshot in progress, which is in effect or superseded.
    pub(super) fn on_finished(&mut self, now_ms: u64) {
        if let Some((started_ms, _)) = self.running.take() {
            self.rested_at_ms = now_ms + REST_FACTOR * now_ms.saturating_sub(started_ms);
            self.draw = xxh3_64_with_seed(&self.draw.to_le_bytes(), 0);
            self.config = drawn(self.limits, self.draw);
            self.cramped_config = drawn_below_mean(self.limits, self.draw);
        }
    }

    /// Ends the snapshot in progress. The log growth before it counts towards the next one again.
    pub(super) fn on_cancelled(&mut self) {
        let (_, before) = self.running.take().expect("a snapshot is in progress");
        self.since.payload_bytes += before.payload_bytes;
        self.since.frame_bytes += before.frame_bytes;
        self.since.txns += before.txns;
    }
}

/// Lowers all thresholds by the same random share.
fn drawn(limits: LogConfig, draw: u64) -> LogConfig {
    let lowered = |limit: u64| {
        let early_max = u128::from(limit) * u128::from(limits.early_percent_max) / 100;
        limit - ((early_max * u128::from(draw)) >> u64::BITS) as u64
    };
    LogConfig {
        snapshot_payload_bytes: lowered(limits.snapshot_payload_bytes),
        payload_bytes_max: lowered(limits.payload_bytes_max),
        snapshot_txns: lowered(limits.snapshot_txns),
        ..limits
    }
}

fn drawn_below_mean(limits: LogConfig, draw: u64) -> LogConfig {
    drawn(limits, draw.midpoint(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: SnapshotFacts = SnapshotFacts {
        last_bytes: 4000 << 20,
        grown_bytes: 0,
        segment_bytes: 64 << 20,
        may_grow: true,
    };

    fn schedule(seed: u128) -> SnapshotSchedule {
        SnapshotSchedule::new(
            LogConfig {
                slots_for_fallback: 999,
                ..LogConfig::default()
            },
            LogGrowth::default(),
            seed,
        )
    }

    /// Returns the payload in MiB at which a snapshot is due.
    fn due_mib(
        schedule: &mut SnapshotSchedule,
        facts: SnapshotFacts,
        txn_bytes: u64,
        now_ms: u64,
    ) -> u64 {
        let is_due = |mib: &u64| {
            schedule.since = LogGrowth {
                payload_bytes: mib << 20,
                frame_bytes: mib << 20,
                txns: (mib << 20) / txn_bytes,
            };
            let is_due = schedule.is_due(facts, now_ms);
            assert!(schedule.has_reached_minimum() || !is_due);
            is_due
        };
        (1..).find(is_due).unwrap()
    }

    #[test]
    fn servers_with_a_large_tree_draw_different_thresholds() {
        let mut thresholds: Vec<u64> = (0..100)
            .map(|seed| due_mib(&mut schedule(seed), LARGE, 300, 0))
            .collect();
        thresholds.sort_unstable();
        assert!(
            (2000..2200).contains(&thresholds[0]) && (3800..=4000).contains(&thresholds[99]),
            "{thresholds:?}"
        );
        assert!((0..9).all(|seed| due_mib(
            &mut schedule(seed),
            SnapshotFacts {
                last_bytes: 60 << 20,
                ..LARGE
            },
            300,
            0
        ) == 64));
    }

    #[test]
    fn a_small_tree_draws_each_threshold_from_the_upper_half_of_its_limit() {
        let config = LogConfig {
            early_percent_max: 50,
            slots_for_fallback: 999,
            ..LogConfig::default()
        };
        let small = SnapshotFacts {
            last_bytes: 1 << 20,
            ..LARGE
        };
        // The first reaches the limit of 64 MiB, and the second that of a million transactions.
        for (txn_bytes, limit_mib) in [(300, 64), (32, 31)] {
            let mut schedule = SnapshotSchedule::new(config, LogGrowth::default(), 7);
            let mut thresholds = Vec::new();
            for _ in 0..100 {
                thresholds.push(due_mib(&mut schedule, small, txn_bytes, 0));
                schedule.on_started(0);
                schedule.on_finished(0);
            }
            thresholds.sort_unstable();
            let (lowest, highest) = (thresholds[0], thresholds[99]);
            assert!(
                (limit_mib / 2..limit_mib * 6 / 10).contains(&lowest),
                "{lowest}"
            );
            assert!(
                (limit_mib * 9 / 10..=limit_mib).contains(&highest),
                "{highest}"
            );
        }
    }

    #[test]
    fn without_room_for_more_segments_no_threshold_is_above_the_mean() {
        let small = SnapshotFacts {
            last_bytes: 1 << 20,
            ..LARGE
        };
        let small_disk = (4, true);
        let full_disk = (999, false);
        for (slots_for_fallback, may_grow) in [small_disk, full_disk] {
            let config = LogConfig {
                early_percent_max: 50,
                slots_for_fallback,
                ..LogConfig::default()
            };
            let facts = SnapshotFacts { may_grow, ..small };
            // The limits are 64 MiB and a million transactions, which take 31 MiB.
            for (txn_bytes, expected_mib) in [(300, 33..=48), (32, 16..=23)] {
                let threshold = |seed| {
                    let mut schedule = SnapshotSchedule::new(config, LogGrowth::default(), seed);
                    due_mib(&mut schedule, facts, txn_bytes, 0)
                };
                let mut thresholds: Vec<u64> = (0..200).map(threshold).collect();
                thresholds.sort_unstable();
                assert_eq!(thresholds[0]..=thresholds[199], expected_mib);
            }
        }
    }

    #[test]
    fn a_growing_tree_waits_as_far_as_the_disk_and_an_explicit_limit_allow() {
        let grown = |mib: u64| SnapshotFacts {
            grown_bytes: mib << 20,
            ..LARGE
        };
        let mut schedule = schedule(1);
        let steady_mib = due_mib(&mut schedule, LARGE, 300, 0);
        assert_eq!(
            due_mib(&mut schedule, grown(1000), 300, 0),
            steady_mib + 2000
        );
        assert!(due_mib(&mut schedule, grown(50_000), 300, 0).abs_diff(4 * steady_mib) < 4);
        schedule.config.slots_for_fallback = 200;
        assert_eq!(due_mib(&mut schedule, grown(50_000), 300, 0), 200 * 64 / 2);
        let full_disk = SnapshotFacts {
            may_grow: false,
            ..grown(1000)
        };
        assert_eq!(due_mib(&mut schedule, full_disk, 300, 0), steady_mib);
        schedule.config.payload_bytes_max = 100 << 20;
        assert_eq!(due_mib(&mut schedule, grown(1000), 300, 0), 100);
    }

    #[test]
    fn spacing_delays_a_snapshot_as_far_as_the_disk_and_an_explicit_limit_allow() {
        let mut schedule = schedule(1);
        let steady_mib = due_mib(&mut schedule, LARGE, 300, 0);
        schedule.config.spacing = 4;
        assert!(due_mib(&mut schedule, LARGE, 300, 0).abs_diff(4 * steady_mib) < 4);

        let full_disk = SnapshotFacts {
            may_grow: false,
            ..LARGE
        };
        assert_eq!(due_mib(&mut schedule, full_disk, 300, 0), steady_mib);
        schedule.config.slots_for_fallback = 200;
        assert_eq!(due_mib(&mut schedule, LARGE, 300, 0), 200 * 64 / 2);
        schedule.config.payload_bytes_max = 100 << 20;
        assert_eq!(due_mib(&mut schedule, LARGE, 300, 0), 100);
    }

    #[test]
    fn a_log_of_large_transactions_grows_to_sixteen_snapshots_within_its_bounds() {
        let mut schedule = schedule(1);
        let thresholds = [1, 13, 100].map(|snapshot_mib: u64| {
            let facts = SnapshotFacts {
                last_bytes: snapshot_mib << 20,
                ..LARGE
            };
            due_mib(&mut schedule, facts, 64 << 10, 0)
        });
        assert_eq!(thresholds, [64, 16 * 13, 8 * 64]);

        let full_disk = SnapshotFacts {
            last_bytes: 13 << 20,
            may_grow: false,
            ..LARGE
        };
        assert_eq!(due_mib(&mut schedule, full_disk, 64 << 10, 0), 64);
    }

    #[test]
    fn a_large_snapshot_is_followed_by_a_rest_if_the_log_can_grow() {
        let mut schedule = schedule(1);
        schedule.on_started(1000);
        schedule.on_finished(6000);
        let rested_mib = due_mib(&mut schedule, LARGE, 300, 51_000);
        assert!(due_mib(&mut schedule, LARGE, 300, 50_999).abs_diff(2 * rested_mib) <= 1);
        assert_eq!(
            due_mib(
                &mut schedule,
                SnapshotFacts {
                    may_grow: false,
                    ..LARGE
                },
                300,
                6000
            ),
            rested_mib
        );
    }

    #[test]
    fn an_explicit_limit_applies_to_a_tree_of_any_size() {
        let mut schedule = schedule(1);
        schedule.limits.payload_bytes_max = 100 << 20;
        schedule.on_started(0);
        schedule.on_finished(5000);
        assert_eq!(
            [300, 1 << 20].map(|txn_bytes| due_mib(&mut schedule, LARGE, txn_bytes, 5000)),
            [100, 100]
        );
    }
}
