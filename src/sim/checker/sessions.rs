//! Checks session ownership and expiry times (G3 to G6).

use super::sequences::Sequences;
use super::{CheckedConnId, ClientChecker, ConnEndReason, violated};
use falconer_core::handoff::lease::lease_ms;
use falconer_wire::zxid::Zxid;

/// The owner and activity times of an open session.
pub(super) struct CheckedSessionClock {
    pub owner: CheckedConnId,
    /// Time at which a complete request last arrived at a server that could reach the leader.
    received_ms: u64,
    received_anywhere_ms: u64,
    /// End of the last period without requests that lasted at least the timeout.
    silent_until_ms: Option<u64>,
    timeout_ms: u64,
    /// The last move in an ensemble.
    last_move: Option<SessionMove>,
}

/// After a move, the leader waits for the timeout of a connection that the client may still have.
#[derive(Clone, Copy)]
struct SessionMove {
    at_ms: u64,
    earlier_timeout_ms: u64,
}

impl SessionMove {
    fn timeout_end_ms(self) -> u64 {
        self.at_ms + self.earlier_timeout_ms
    }
}

impl CheckedSessionClock {
    /// Creates the clock of a session requested at `requested_ms` and committed at `now_ms`.
    pub(super) fn new(
        owner: CheckedConnId,
        timeout_ms: i32,
        requested_ms: u64,
        now_ms: u64,
    ) -> CheckedSessionClock {
        CheckedSessionClock {
            owner,
            received_ms: requested_ms,
            received_anywhere_ms: now_ms,
            silent_until_ms: None,
            timeout_ms: timeout_ms as u64,
            last_move: None,
        }
    }

    /// Returns the move that takes the session from this owner at `now_ms`.
    fn move_at(&self, now_ms: u64) -> SessionMove {
        let recent = self
            .last_move
            .filter(|last| now_ms < last.timeout_end_ms() + lease_ms(last.earlier_timeout_ms));
        let recent_timeout_ms = recent.map_or(0, |last| last.earlier_timeout_ms);
        SessionMove {
            at_ms: now_ms,
            earlier_timeout_ms: self.timeout_ms.max(recent_timeout_ms),
        }
    }

    pub(super) fn heard(&mut self, now_ms: u64, in_touch: bool) {
        self.received_anywhere_ms = now_ms;
        if in_touch {
            if now_ms >= self.received_ms + self.timeout_ms {
                self.silent_until_ms = Some(now_ms);
            }
            self.received_ms = now_ms;
        }
    }
}

impl ClientChecker {
    /// Moves the session to `link` at `zxid`. The previous connection must see nothing from then
    /// on.
    pub(super) fn session_owned(
        &mut self,
        session: i64,
        link: CheckedConnId,
        timeout_ms: i32,
        zxid: Zxid,
        now_ms: u64,
    ) {
        self.created.entry(session).or_insert(zxid);
        let requested_ms = self.conns[&link].hello_ms.unwrap_or(now_ms);
        let mut clock = CheckedSessionClock::new(link, timeout_ms, requested_ms, now_ms);
        if let Some(before) = self.clocks.get(&session) {
            self.judged.moved += 1;
            clock.last_move = self.settings.in_ensemble.then(|| before.move_at(now_ms));
            if let Some(conn) = self.conns.get_mut(&before.owner) {
                conn.end = Some((zxid, ConnEndReason::Moved));
            }
        }
        self.clocks.insert(session, clock);
        let conn = self
            .conns
            .get_mut(&link)
            .expect("the connection is registered");
        conn.session = session;
        conn.attached = true;
        conn.zxid = conn.zxid.max(zxid);
    }

    /// Records that the session ended at `zxid`. `by` is the connection that closed it, if any.
    pub(super) fn session_ended(
        &mut self,
        session: i64,
        by: Option<CheckedConnId>,
        zxid: Zxid,
        now_ms: u64,
    ) {
        let clock = self
            .clocks
            .remove(&session)
            .expect("an open session has a clock");
        if by.is_none() {
            self.judged.expired += 1;
            self.not_too_early(session, &clock, now_ms);
        }
        if let Some(conn) = self.conns.get_mut(&clock.owner) {
            conn.end = Some((
                zxid,
                if by == Some(clock.owner) {
                    ConnEndReason::ClosedHere
                } else {
                    ConnEndReason::Closed
                },
            ));
        }
    }

    /// Ends all sessions for a tree replacement requested by `by`.
    pub(super) fn all_sessions_ended(&mut self, by: CheckedConnId, zxid: Zxid) {
        for clock in std::mem::take(&mut self.clocks).into_values() {
            if let Some(conn) = self.conns.get_mut(&clock.owner) {
                conn.end = Some((
                    zxid,
                    if by == clock.owner {
                        ConnEndReason::ClosedHere
                    } else {
                        ConnEndReason::Closed
                    },
                ));
            }
        }
        self.sequences = Sequences::default();
    }

    /// Returns the maximum error of a session timeout on a server's clock, including rounding at
    /// both ends.
    fn drift_ms(&self, clock: &CheckedSessionClock) -> u64 {
        match self.settings.drift_ppm {
            0 => 0,
            ppm => 2 + 2 * clock.timeout_ms * ppm / 1_000_000,
        }
    }

    pub(super) fn not_too_early(&self, session: i64, clock: &CheckedSessionClock, now_ms: u64) {
        let slack_ms = self.settings.touch_slack_ms + self.drift_ms(clock);
        let silent = now_ms + slack_ms >= clock.received_ms + clock.timeout_ms;
        let was_silent = clock
            .silent_until_ms
            .is_some_and(|until| now_ms <= until + self.settings.expiry_slack_ms);
        if !silent && !was_silent {
            let received_ms = clock.received_ms;
            let timeout_ms = clock.timeout_ms;
            violated(
                "G3",
                format_args!(
                    "session 0x{session:x} expired at {now_ms} ms, last active at {received_ms} \
                     ms, timeout {timeout_ms} ms"
                ),
            );
        }
    }

    /// Asserts that no open session has been silent for its timeout plus `bound_ms` within the
    /// current epoch. Call only after a leader has been stable for long enough.
    pub(crate) fn none_overdue(&self, now_ms: u64, bound_ms: u64) {
        // The checker does not see a consumer's pings.
        for (session, clock) in self
            .clocks
            .iter()
            .filter(|(_, clock)| clock.owner != super::feed::CONSUMER)
        {
            let silent_ms = clock.received_anywhere_ms.max(self.epoch_ms) + clock.timeout_ms;
            let moved_ms = clock.last_move.map_or(0, SessionMove::timeout_end_ms);
            let due_ms = silent_ms.max(moved_ms) + self.drift_ms(clock) + bound_ms;
            if now_ms > due_ms {
                violated(
                    "G4",
                    format_args!(
                        "session 0x{session:x} is open at {now_ms} ms, it was due at {due_ms} ms"
                    ),
                );
            }
        }
    }

    /// Returns the number of open sessions.
    pub(crate) fn open_sessions(&self) -> usize {
        self.clocks.len()
    }
}
