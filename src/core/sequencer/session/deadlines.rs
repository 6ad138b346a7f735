//! Session expiry deadlines.
//!
//! They run on *session time*, which excludes periods in which the event loop did not run (a
//! stopped process, a frozen machine). A session is due only after its shard or server reports
//! having drained its sockets past the deadline. The caller closes due sessions.
//!
//! In an ensemble that report may never come, while the server still responds to the client. The
//! session is then due one timeout after the server's lease (`handoff::lease`) has ended.

use crate::handoff::lease::{LeaseStart, lease_ms};
use falconer_tree::id_map::IdMap;
use falconer_wire::mutant;
use falconer_wire::txn::Origin;
use std::collections::{BTreeMap, BTreeSet};

/// The location of a session's connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SessionHolder {
    /// A shard of this server.
    Shard(u16),
    /// Another server.
    Server(u16),
    /// No live connection.
    Unassigned,
}

struct SessionTimer {
    timeout_ms: u64,
    deadline_ms: u64,
    /// Its key in `queue`: no later than the session can be due, and updated lazily.
    queued_ms: u64,
    holder: SessionHolder,
    /// The run of the holder's server in which the session connected.
    boot: u32,
    /// `None` if no server but the holder can have the client.
    elsewhere: Option<ClientElsewhere>,
}

/// A connection that the client of a moved session may still have to another server.
///
/// A move may come from an abandoned connection attempt. The client is then on a server that has
/// yet to learn of the move. No number of reports by the holder rules that out, because it may
/// report the attempt repeatedly.
#[derive(Clone, Copy)]
struct ClientElsewhere {
    /// The earliest expiry of the session.
    until_ms: u64,
    /// The timeout of that connection. The abandoned attempt may have got a shorter one.
    timeout_ms: u64,
}

impl SessionTimer {
    /// Allows for another server that responds to the client for one more lease, unreported.
    fn allow_for_other_server(&mut self) {
        let active_ms = self.deadline_ms - self.timeout_ms;
        self.allow_for_connection(self.longest_timeout_ms(active_ms));
    }

    /// The same, for a connection that has `timeout_ms`.
    fn allow_for_connection(&mut self, timeout_ms: u64) {
        let active_ms = self.deadline_ms - self.timeout_ms;
        self.elsewhere = Some(ClientElsewhere {
            until_ms: active_ms + lease_ms(timeout_ms) + timeout_ms,
            timeout_ms,
        });
    }

    /// Returns the longest timeout that the client can have at `session_ms`.
    fn longest_timeout_ms(&self, session_ms: u64) -> u64 {
        self.elsewhere
            .filter(|elsewhere| session_ms < elsewhere.until_ms)
            .map_or(self.timeout_ms, |elsewhere| elsewhere.timeout_ms)
    }
}

/// What the leader knows of a server's lease.
#[derive(Default)]
struct KnownLease {
    boot: Option<u32>,
    /// The latest start that the server has requested.
    start: LeaseStart,
    /// The session time at which that request arrived. The lease began no later.
    requested_ms: u64,
}

/// The deadlines of a set of sessions. The leader keeps those of all global sessions.
pub(crate) struct SessionDeadlines {
    timers: IdMap<i64, SessionTimer>,
    queue: BTreeSet<(u64, i64)>,
    /// Per shard, the session time up to which it has drained its sockets.
    reported_ms: Vec<u64>,
    /// The same per remote server.
    servers_reported_ms: BTreeMap<u16, u64>,
    leases: BTreeMap<u16, KnownLease>,
    /// Real time minus session time: the sum of all gaps.
    paused_ms: u64,
    last_turn_ms: Option<u64>,
    gap_ms: u64,
}

impl SessionDeadlines {
    /// `gap_ms`: an event loop pause longer than this does not count toward timeouts. ZooKeeper's
    /// tickTime is a good value.
    pub(crate) fn new(shards: usize, gap_ms: u64) -> SessionDeadlines {
        SessionDeadlines {
            timers: IdMap::default(),
            queue: BTreeSet::new(),
            reported_ms: vec![0; shards],
            servers_reported_ms: BTreeMap::new(),
            leases: BTreeMap::new(),
            paused_ms: 0,
            last_turn_ms: None,
            gap_ms,
        }
    }

    /// Takes time linear in the number of sessions.
    pub(crate) fn assert_invariants(&self) {
        let session_ms = self.last_turn_ms.unwrap_or(0) - self.paused_ms;

        assert_eq!(
            self.queue.len(),
            self.timers.len(),
            "each timer is queued once"
        );
        for (queued_ms, session) in &self.queue {
            let timer = &self.timers[session];
            assert_eq!(*queued_ms, timer.queued_ms, "a timer knows its key");
            assert!(
                *queued_ms <= timer.deadline_ms.max(session_ms + 1),
                "a timer is queued no later than it is due"
            );
        }

        assert!(
            self.leases
                .values()
                .all(|lease| lease.requested_ms <= session_ms),
            "a lease is noted on the leader's clock"
        );
    }

    /// Advances to the real time `now_ms` and returns the session time.
    pub(crate) fn session_time(&mut self, now_ms: u64) -> u64 {
        let gap = now_ms - self.last_turn_ms.unwrap_or(now_ms);
        if gap > self.gap_ms {
            self.paused_ms += gap;
        }
        self.last_turn_ms = Some(now_ms);
        now_ms - self.paused_ms
    }

    /// Starts or restarts a session's timeout.
    pub(crate) fn start(
        &mut self,
        session: i64,
        timeout_ms: i32,
        holder: SessionHolder,
        session_ms: u64,
    ) {
        self.remove(session);
        let timeout_ms = timeout_ms.max(0) as u64;
        let deadline_ms = session_ms + timeout_ms;
        self.timers.insert(
            session,
            SessionTimer {
                timeout_ms,
                deadline_ms,
                queued_ms: deadline_ms,
                holder,
                boot: 0,
                elsewhere: None,
            },
        );
        self.queue.insert((deadline_ms, session));
    }

    /// Returns the longest timeout that a session's client can have at `session_ms`, or 0 if the
    /// session is unknown.
    pub(crate) fn longest_timeout_ms(&self, session: i64, session_ms: u64) -> u64 {
        let timer = self.timers.get(&session);
        timer.map_or(0, |timer| timer.longest_timeout_ms(session_ms))
    }

    /// Records the connection of a session whose timeout has just started in an ensemble. If the
    /// client may have an earlier connection, `earlier_timeout_ms` is the timeout of that one.
    pub(crate) fn set_owner(
        &mut self,
        session: i64,
        owner: &Origin,
        earlier_timeout_ms: Option<u64>,
    ) {
        let timer = self
            .timers
            .get_mut(&session)
            .expect("the timeout has started");
        timer.boot = owner.boot;
        if let Some(earlier_ms) = earlier_timeout_ms {
            let is_forgotten = mutant!(MoveForgetsLongerTimeout);
            let earlier_ms = if is_forgotten { 0 } else { earlier_ms };
            timer.allow_for_connection(earlier_ms.max(timer.timeout_ms));
        }
    }

    /// Extends the deadline of an active session. Unknown sessions have closed in the meantime and
    /// are ignored.
    pub(crate) fn touch(&mut self, session: i64, holder: SessionHolder, session_ms: u64) {
        let Some(timer) = self.timers.get_mut(&session) else {
            return;
        };
        let is_elsewhere = timer.holder != holder;
        if is_elsewhere && timer.elsewhere.is_none() {
            return;
        }

        timer.deadline_ms = timer.deadline_ms.max(session_ms + timer.timeout_ms);
        if is_elsewhere {
            timer.allow_for_other_server();
        } else if mutant!(HandshakeConfirmsMove) {
            timer.elsewhere = None;
        }
    }

    /// Records that the run `boot` of `server` may hold a lease from `start`.
    pub(crate) fn on_lease_request(
        &mut self,
        server: u16,
        boot: u32,
        start: LeaseStart,
        session_ms: u64,
    ) {
        let lease = self.leases.entry(server).or_default();

        // The reports of a new run say nothing about the last responses of the previous one.
        if lease.boot.replace(boot) != Some(boot) {
            lease.start = LeaseStart::default();
            for timer in self.timers.values_mut() {
                if timer.holder == SessionHolder::Server(server) && timer.boot != boot {
                    timer.deadline_ms =
                        timer.deadline_ms.max(lease.requested_ms + timer.timeout_ms);
                    timer.holder = SessionHolder::Unassigned;
                    timer.allow_for_other_server();
                }
            }
        }

        if start > lease.start {
            lease.start = start;
            lease.requested_ms = session_ms;
        }
    }

    /// Records that `holder` had drained all its sockets at the real time `at_ms`.
    pub(crate) fn report(&mut self, holder: SessionHolder, at_ms: u64) {
        let at_ms = at_ms.saturating_sub(self.paused_ms);
        let reported = match holder {
            SessionHolder::Shard(shard) => &mut self.reported_ms[usize::from(shard)],
            SessionHolder::Server(server) => self.servers_reported_ms.entry(server).or_default(),
            SessionHolder::Unassigned => return,
        };
        *reported = (*reported).max(at_ms);
    }

    /// Returns the time up to which `holder` has read all client input. A disconnected server
    /// cannot delay expiry.
    fn drained_ms(
        &self,
        holder: SessionHolder,
        session_ms: u64,
        is_linked: &impl Fn(u16) -> bool,
    ) -> u64 {
        match holder {
            SessionHolder::Shard(shard) => self.reported_ms[usize::from(shard)],
            SessionHolder::Server(server) if is_linked(server) => {
                self.servers_reported_ms.get(&server).copied().unwrap_or(0)
            }
            SessionHolder::Server(_) | SessionHolder::Unassigned => session_ms,
        }
    }

    /// Returns each session with the real time at which it is due unless it is touched.
    pub(crate) fn all(&self) -> impl Iterator<Item = (i64, u64)> {
        self.timers
            .iter()
            .map(|(session, timer)| (*session, timer.deadline_ms + self.paused_ms))
    }

    pub(crate) fn remove(&mut self, session: i64) {
        if let Some(timer) = self.timers.remove(&session) {
            self.queue.remove(&(timer.queued_ms, session));
        }
    }

    /// Returns a session that is due at session time `session_ms`. It is returned again until it is
    /// removed. `is_linked`: whether a server currently follows this one.
    pub(crate) fn due(&mut self, session_ms: u64, is_linked: impl Fn(u16) -> bool) -> Option<i64> {
        self.first_due(session_ms, session_ms, |deadlines, timer| {
            deadlines.drained_ms(timer.holder, session_ms, &is_linked) >= timer.deadline_ms
        })
    }

    /// Like [`SessionDeadlines::due`], for the `leader` of an ensemble.
    pub(crate) fn due_after_lease(&mut self, session_ms: u64, leader: u16) -> Option<i64> {
        // All sessions of a silent server wait. They are not checked again for each that is due.
        self.first_due(session_ms, session_ms + 1, |deadlines, timer| {
            session_ms >= deadlines.expiry_ms(timer, session_ms, leader)
        })
    }

    /// Returns the time by which a timeout has passed since the last request of the session that any
    /// server can have answered.
    fn expiry_ms(&self, timer: &SessionTimer, session_ms: u64, leader: u16) -> u64 {
        let elsewhere_until_ms = timer.elsewhere.map_or(0, |elsewhere| elsewhere.until_ms);
        let is_reported = self.drained_ms(timer.holder, session_ms, &|_| true) >= timer.deadline_ms;
        if is_reported {
            return timer.deadline_ms.max(elsewhere_until_ms);
        }

        let server = match timer.holder {
            SessionHolder::Server(server) => server,
            SessionHolder::Shard(_) | SessionHolder::Unassigned => leader,
        };
        let lease = self.leases.get(&server);
        let requested_ms = lease.map_or(0, |lease| lease.requested_ms);

        // A lease that an earlier leader granted began before this timer did.
        let expiry_ms = timer.deadline_ms.max(requested_ms + timer.timeout_ms);
        if mutant!(ExpiresWithinLease) {
            return expiry_ms;
        }
        elsewhere_until_ms.max(expiry_ms + lease_ms(timer.timeout_ms))
    }

    /// Returns a session that is past its deadline and `may_expire`. The others that are past it are
    /// checked again from `retry_ms`.
    fn first_due(
        &mut self,
        session_ms: u64,
        retry_ms: u64,
        may_expire: impl Fn(&SessionDeadlines, &SessionTimer) -> bool,
    ) -> Option<i64> {
        let mut postponed = Vec::new();
        let mut found = None;
        while let Some(&(queued_ms, session)) = self.queue.first()
            && queued_ms <= session_ms
        {
            let timer = &self.timers[&session];
            if timer.deadline_ms <= session_ms && may_expire(self, timer) {
                found = Some(session);
                break;
            }

            self.queue.pop_first();
            let timer = self
                .timers
                .get_mut(&session)
                .expect("every queued session has a timer");
            timer.queued_ms = timer.deadline_ms.max(retry_ms);
            postponed.push((timer.queued_ms, session));
        }
        self.queue.extend(postponed);
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due(deadlines: &mut SessionDeadlines, session_ms: u64) -> Vec<i64> {
        std::iter::from_fn(|| {
            deadlines
                .due(session_ms, |_| true)
                .inspect(|&s| deadlines.remove(s))
        })
        .collect()
    }

    #[test]
    fn an_idle_session_expires_and_a_touch_extends_the_deadline() {
        let mut d = SessionDeadlines::new(1, 1000);
        d.session_time(0);
        d.start(1, 100, SessionHolder::Shard(0), 0);
        d.start(2, 100, SessionHolder::Shard(0), 0);
        d.touch(2, SessionHolder::Shard(0), 50);
        d.report(SessionHolder::Shard(0), 120);
        assert!(due(&mut d, 99).is_empty());
        assert_eq!(due(&mut d, 120), [1]);
        d.report(SessionHolder::Shard(0), 151);
        assert_eq!(due(&mut d, 151), [2]);
        assert!(d.timers.is_empty());
    }

    #[test]
    fn no_session_expires_until_its_shard_has_drained_its_sockets() {
        let mut d = SessionDeadlines::new(2, 1000);
        d.session_time(0);
        d.start(1, 100, SessionHolder::Shard(0), 0);
        d.start(2, 100, SessionHolder::Shard(1), 0);
        d.start(3, 100, SessionHolder::Unassigned, 0);
        d.report(SessionHolder::Shard(0), 100);
        d.report(SessionHolder::Shard(1), 99);
        assert_eq!(due(&mut d, 200), [1, 3]);
        d.report(SessionHolder::Shard(1), 100);
        assert_eq!(due(&mut d, 200), [2]);
    }

    #[test]
    fn an_event_loop_pause_does_not_count_toward_timeouts() {
        let mut d = SessionDeadlines::new(1, 1000);
        let ours = d.session_time(0);
        d.start(1, 100, SessionHolder::Shard(0), ours);
        let ours = d.session_time(5_000);
        d.report(SessionHolder::Shard(0), 5_000);
        assert!(due(&mut d, ours).is_empty());
        let ours = d.session_time(5_100);
        d.report(SessionHolder::Shard(0), 5_100);
        assert_eq!(due(&mut d, ours), [1]);
    }

    #[test]
    fn another_shards_touch_does_not_keep_a_moved_session() {
        let mut d = SessionDeadlines::new(2, 1000);
        d.session_time(0);
        d.start(1, 100, SessionHolder::Shard(0), 0);
        d.start(1, 100, SessionHolder::Shard(1), 10);
        d.touch(1, SessionHolder::Shard(0), 100);
        d.report(SessionHolder::Shard(1), 200);
        assert_eq!(due(&mut d, 110), [1]);
        assert!(d.timers.is_empty());
    }

    #[test]
    fn expiry_waits_for_the_report_of_a_connected_server() {
        let mut d = SessionDeadlines::new(1, 1000);
        d.session_time(0);
        d.start(1, 100, SessionHolder::Server(2), 0);
        assert_eq!(
            d.due(150, |_| true),
            None,
            "the server has not reported yet"
        );
        d.report(SessionHolder::Server(2), 99);
        assert_eq!(d.due(150, |_| true), None);
        assert_eq!(d.due(150, |_| false), Some(1), "its link is down");
        d.touch(1, SessionHolder::Server(2), 150);
        assert_eq!(d.due(240, |_| false), None);
        d.report(SessionHolder::Server(2), 250);
        assert_eq!(d.due(250, |_| true), Some(1));
    }

    const LEADER: u16 = 1;
    const FOLLOWER: SessionHolder = SessionHolder::Server(2);

    /// Session 1 has a timeout of 6 s from time 0, on run 7 of the follower.
    fn on_follower(has_moved: bool) -> SessionDeadlines {
        let mut d = SessionDeadlines::new(1, 1000);
        d.start(1, 6000, FOLLOWER, 0);
        d.set_owner(
            1,
            &Origin {
                boot: 7,
                ..Origin::default()
            },
            has_moved.then_some(6000),
        );
        d
    }

    fn expires_at(mut d: SessionDeadlines) -> Option<u64> {
        (0..30_000).find(|ms| d.due_after_lease(*ms, LEADER).is_some())
    }

    #[test]
    fn a_lease_does_not_delay_a_session_that_is_reported_idle() {
        let mut d = on_follower(false);
        d.on_lease_request(2, 7, LeaseStart(900), 6000);
        d.report(FOLLOWER, 6000);
        assert_eq!(expires_at(d), Some(6000));
    }

    #[test]
    fn a_silent_server_keeps_its_sessions_for_its_lease_and_a_timeout() {
        assert_eq!(expires_at(on_follower(false)), Some(11_000));

        let mut d = on_follower(false);
        d.on_lease_request(2, 7, LeaseStart(900), 2000);
        // This request does not extend the lease.
        d.on_lease_request(2, 7, LeaseStart(900), 3000);
        assert_eq!(expires_at(d), Some(13_000));
    }

    #[test]
    fn restarts_neither_shorten_nor_extend_the_wait_for_an_earlier_run() {
        let mut d = on_follower(false);
        d.on_lease_request(2, 7, LeaseStart(900), 2000);
        d.on_lease_request(2, 8, LeaseStart(100), 4000);
        d.on_lease_request(2, 9, LeaseStart(100), 6000);
        d.report(FOLLOWER, 6000);
        assert_eq!(expires_at(d), Some(13_000));
    }

    #[test]
    fn a_moved_session_may_be_on_another_server_for_a_lease() {
        const OTHER: SessionHolder = SessionHolder::Server(3);

        // One report per second. Those of the holder may all stem from an abandoned attempt.
        let cases: [(&[SessionHolder], u64); 7] = [
            (&[OTHER], 12_000),
            (&[FOLLOWER], 11_000),
            (&[FOLLOWER, FOLLOWER], 11_000),
            (&[FOLLOWER; 7], 13_000),
            (&[FOLLOWER, OTHER], 13_000),
            (&[FOLLOWER, OTHER, FOLLOWER], 13_000),
            (&[FOLLOWER, FOLLOWER, OTHER], 14_000),
        ];
        for (reporters, expiry_ms) in cases {
            let mut d = on_follower(true);
            for (second, reporter) in (1..).zip(reporters) {
                d.touch(1, *reporter, second * 1000);
            }
            d.report(FOLLOWER, 20_000);
            assert_eq!(expires_at(d), Some(expiry_ms), "{reporters:?}");
        }
    }

    /// Moves session 1 to server 3, with a timeout of 1 s.
    fn move_with_short_timeout(d: &mut SessionDeadlines, session_ms: u64) {
        let earlier_timeout_ms = d.longest_timeout_ms(1, session_ms);
        d.start(1, 1000, SessionHolder::Server(3), session_ms);
        d.set_owner(1, &Origin::default(), Some(earlier_timeout_ms));
    }

    #[test]
    fn a_move_allows_for_the_longer_timeout_of_the_earlier_connection() {
        let moved = || {
            let mut d = on_follower(false);
            move_with_short_timeout(&mut d, 1000);
            d
        };
        assert_eq!(expires_at(moved()), Some(12_000));

        let mut d = moved();
        d.report(SessionHolder::Server(3), 20_000);
        d.touch(1, FOLLOWER, 3000);
        assert_eq!(expires_at(d), Some(14_000));

        let mut d = moved();
        move_with_short_timeout(&mut d, 2000);
        assert_eq!(expires_at(d), Some(13_000));

        // By now the first connection has timed out.
        let mut d = moved();
        d.touch(1, SessionHolder::Server(3), 11_500);
        move_with_short_timeout(&mut d, 12_000);
        assert_eq!(expires_at(d), Some(18_000));
    }
}
