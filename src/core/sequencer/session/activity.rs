//! A follower's reports of active sessions, from which the leader decides when they expire.

use falconer_wire::mutant;
use std::collections::{BTreeSet, VecDeque};

/// A follower's record of active sessions, and of when each shard last drained its sockets.
pub(crate) struct SessionActivity {
    sessions: BTreeSet<i64>,
    /// Reported sessions that the leader may not have received, with the time of the report.
    unconfirmed: VecDeque<(u64, i64)>,
    /// Per shard, on the local clock.
    drained_ms: Vec<u64>,
    /// The heartbeat round that the next report covers, and when it arrived.
    received: Option<(u64, u64)>,
    reported: u64,
    reported_ms: u64,
    /// The epoch whose heartbeats these are.
    epoch: u32,
}

impl SessionActivity {
    pub(crate) fn new(shards: usize) -> SessionActivity {
        SessionActivity {
            sessions: BTreeSet::new(),
            unconfirmed: VecDeque::new(),
            drained_ms: vec![0; shards],
            received: None,
            reported: 0,
            reported_ms: 0,
            epoch: 0,
        }
    }

    pub(crate) fn touch(&mut self, session: i64) {
        self.sessions.insert(session);
    }

    pub(crate) fn on_reported(&mut self, session: i64, now_ms: u64) {
        self.unconfirmed.push_back((now_ms, session));
    }

    /// Handles the grant of a lease from `at_ms`. Its request followed all earlier reports.
    pub(crate) fn confirm_before(&mut self, at_ms: u64) {
        let confirmed = self
            .unconfirmed
            .partition_point(|(reported_ms, _)| *reported_ms < at_ms);
        self.unconfirmed.drain(..confirmed);
    }

    /// Repeats the reports that may have been lost with a link or an epoch. The next report would
    /// otherwise tell the leader that those sessions were idle.
    pub(crate) fn repeat_unconfirmed(&mut self) {
        let lost = self.unconfirmed.drain(..).map(|(_, session)| session);
        self.sessions
            .extend(lost.filter(|_| !mutant!(LostReportsAreNotRepeated)));
    }

    /// Forgets all activity, because this server is the new leader and restarts every timeout.
    pub(crate) fn clear(&mut self) {
        self.sessions.clear();
        self.unconfirmed.clear();
    }

    pub(crate) fn drained(&mut self, shard: u16, at_ms: u64) {
        let drained = &mut self.drained_ms[usize::from(shard)];
        *drained = (*drained).max(at_ms);
    }

    /// Returns a report for the leader if every shard has drained its sockets since a heartbeat
    /// arrived. One slow shard must not hold back the activity of the others, so active
    /// sessions are reported with the previous round after `delay_ms_max`.
    pub(crate) fn report(
        &mut self,
        epoch: u32,
        round: u64,
        delay_ms_max: u64,
        now_ms: u64,
    ) -> Option<(u64, Vec<i64>)> {
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.received = None;
            self.reported = 0;
            self.repeat_unconfirmed();
        }
        if round != self.reported && self.received.is_none() {
            self.received = Some((round, now_ms));
        }
        match self.received.take_if(|(_, at_ms)| {
            self.drained_ms
                .iter()
                .all(|drained_ms| *drained_ms >= *at_ms)
        }) {
            Some((round, _)) => self.reported = round,
            None if !self.sessions.is_empty() && now_ms >= self.reported_ms + delay_ms_max => {}
            None => return None,
        }
        self.reported_ms = now_ms;
        let sessions = std::mem::take(&mut self.sessions);
        for session in &sessions {
            self.on_reported(*session, now_ms);
        }
        Some((
            self.reported,
            if mutant!(FollowerReadsIgnored) {
                Vec::new()
            } else {
                sessions.into_iter().collect()
            },
        ))
    }
}
