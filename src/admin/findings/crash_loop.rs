//! The findings for servers that fail again and again, but are up whenever someone looks.

use super::list::FindingList;
use super::surveyed::{SurveyedServer, statuses};
use super::voters::joined;
use crate::failures::LeaderFailure;
use crate::severity::Severity;
use std::collections::{BTreeMap, BTreeSet};

const LEADER_FAILURES_MIN: usize = 3;
/// Higher, because orderly restarts count too.
const RESTARTS_MIN: usize = 4;
/// A series is over once it has paused for this many of its mean intervals.
const QUIET_INTERVALS: u64 = 3;

impl FindingList {
    pub(super) fn crash_loops(&mut self, servers: &[SurveyedServer]) {
        self.failing_leaders(servers);
        self.restarting_peers(servers);
    }

    fn failing_leaders(&mut self, servers: &[SurveyedServer]) {
        let mut reports: Vec<&LeaderFailure> = statuses(servers)
            .flat_map(|status| &status.symptoms.leader_failures)
            .collect();
        // A report that was passed on lags, so the oldest of each epoch is kept.
        reports.sort_by_key(|failure| failure.ago_ms);
        let by_epoch: BTreeMap<u32, &LeaderFailure> = reports
            .into_iter()
            .map(|failure| (failure.epoch, failure))
            .collect();
        let ages_ms: Vec<u64> = by_epoch.values().map(|failure| failure.ago_ms).collect();
        let Some(series) = ongoing_series(&ages_ms, LEADER_FAILURES_MIN) else {
            return;
        };

        let failed: BTreeSet<u16> = by_epoch.values().map(|failure| failure.server).collect();
        let noun = if failed.len() == 1 {
            "server"
        } else {
            "servers"
        };
        self.add(
            Severity::Warning,
            format!("The leader has failed {series}: {noun} {}.", joined(failed)),
            "Each failure pauses all writes. The leader crashes, freezes or is cut off: check \
             its log, and `dmesg` for the OOM killer.",
        );
    }

    fn restarting_peers(&mut self, servers: &[SurveyedServer]) {
        let Some(leader) = statuses(servers).find(|status| status.leads()) else {
            return;
        };
        for seen in servers {
            let restarts = leader.symptoms.peer_restarts.iter();
            let own = restarts.filter(|restart| restart.server == seen.id);
            let ages_ms: Vec<u64> = own.map(|restart| restart.ago_ms).collect();
            if let Some(series) = ongoing_series(&ages_ms, RESTARTS_MIN) {
                self.add(
                    Severity::Warning,
                    format!("{} has restarted {series}.", seen.name()),
                    "Check its log, its liveness probe, and `dmesg` for the OOM killer.",
                );
            }
        }
    }
}

/// Describes the events with these ages, unless they are too few or have stopped.
fn ongoing_series(ages_ms: &[u64], count_min: usize) -> Option<String> {
    let count = ages_ms.len();
    if count < count_min {
        return None;
    }

    let newest_ms = *ages_ms.iter().min()?;
    let oldest_ms = *ages_ms.iter().max()?;
    let interval_ms = (oldest_ms - newest_ms) / (count as u64 - 1);
    let span = match oldest_ms.div_ceil(1000) {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds.div_ceil(60)),
    };
    (newest_ms / QUIET_INTERVALS <= interval_ms)
        .then(|| format!("{count} times in the last {span}"))
}
