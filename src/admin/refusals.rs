//! Counts the clients that a server's limits have turned away recently.
//!
//! Failed logins and invalid requests do not count: the server is right to reject those, and a port
//! scanner causes them.

use falconer_core::shard::ShardCounters;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// Longer than a usual scrape interval, and short enough that a single refusal fires no alert.
pub(crate) const WINDOW_S: u64 = 30;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Refusals {
    pub connections: u64,
    pub sessions: u64,
    pub watches: u64,
    /// Large requests for which no memory became free.
    pub requests: u64,
    /// Connections that were closed because their buffers took too much memory.
    pub evictions: u64,
}

impl Refusals {
    fn of(counters: &ShardCounters) -> Refusals {
        Refusals {
            connections: counters.connections_rejected,
            sessions: counters.sessions_refused,
            watches: counters.watches_refused,
            requests: counters.requests_refused_memory,
            evictions: counters.partial_requests_closed
                + counters.readers_closed
                + counters.watchers_closed,
        }
    }

    fn since(self, earlier: Refusals) -> Refusals {
        // `srst` resets the counters.
        let increase = |now: u64, before| now.checked_sub(before).unwrap_or(now);
        Refusals {
            connections: increase(self.connections, earlier.connections),
            sessions: increase(self.sessions, earlier.sessions),
            watches: increase(self.watches, earlier.watches),
            requests: increase(self.requests, earlier.requests),
            evictions: increase(self.evictions, earlier.evictions),
        }
    }

    pub(crate) fn total(self) -> u64 {
        self.connections + self.sessions + self.watches + self.requests + self.evictions
    }
}

/// The totals at the start of the window, and at each tick within it.
#[derive(Default)]
pub struct RefusalWindow {
    start: Refusals,
    ticks: VecDeque<(u64, Refusals)>,
}

impl RefusalWindow {
    pub fn record(&mut self, now_ms: u64, counters: &ShardCounters) {
        self.ticks.push_back((now_ms, Refusals::of(counters)));
        while let Some(&(at_ms, totals)) = self.ticks.front()
            && at_ms + WINDOW_S * 1000 <= now_ms
        {
            self.start = totals;
            self.ticks.pop_front();
        }
    }

    pub fn recent(&self, counters: &ShardCounters) -> Refusals {
        Refusals::of(counters).since(self.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_counts_at_once_and_until_the_window_has_passed() {
        let counters = |watches_refused| ShardCounters {
            watches_refused,
            ..ShardCounters::default()
        };
        let mut window = RefusalWindow::default();
        assert_eq!(window.recent(&counters(3)).watches, 3);
        for (now_ms, expected) in [(2000, 3), (30_000, 3), (32_000, 0)] {
            window.record(now_ms, &counters(3));
            assert_eq!(window.recent(&counters(3)).total(), expected);
        }
        assert_eq!(window.recent(&counters(1)).total(), 1, "after a reset");
    }
}
