//! Decides whether a silent peer is dead or only slow.
//!
//! * Any part of a message is a sign of life, except election messages, which a server also sends
//!   after it has given up its role.
//! * Time in which this server did not run is not a peer's silence.
//! * Copying a large node holds up an event loop, so the server that receives one warns the others
//!   first.
//! * A follower whose leader is overdue first polls the other voters, and keeps following unless a
//!   quorum has lost the leader too. A delay on one link therefore costs no synchronisation and no
//!   client connection.

use super::timeouts::Silence;
use crate::ZabConfig;
use crate::context::ZabContext;
use crate::protocol::message::ZabMessage;
use falconer_wire::data_format;

/// Timeouts without any input after which a link is closed.
const LINK_TIMEOUTS: u64 = 5;
/// Heartbeats after which a follower or leader runs again at the latest, unless it is stalled.
pub(crate) const WAKE_BEATS: u64 = 2;

pub(crate) fn is_sign_of_life(message: &ZabMessage<'_>) -> bool {
    use ZabMessage::{AckEpoch, NewEpoch, PreVote, PreVoteReply, Watermarks};
    // Any server may send watermarks.
    !matches!(
        message,
        PreVote { .. }
            | PreVoteReply { .. }
            | NewEpoch { .. }
            | AckEpoch { .. }
            | Watermarks { .. }
    )
}

/// A leader that this server left because it was silent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AbandonedLeader {
    pub server: u16,
    pub epoch: u32,
    pub timeout_ms: u64,
    pub at_ms: u64,
}

/// A period in which this server did not run.
#[derive(Clone, Copy)]
pub(crate) struct OwnStall {
    length_ms: u64,
    end_ms: u64,
}

impl OwnStall {
    /// Moves the time of a peer's last message forward, so that the stall does not count as its
    /// silence.
    pub(crate) fn discount(self, received_ms: &mut u64) {
        *received_ms = (*received_ms + self.length_ms)
            .min(self.end_ms)
            .max(*received_ms);
    }
}

/// When this server's event loop last ran, and what it has told its peers about pauses.
#[derive(Clone, Debug)]
pub(crate) struct LoopActivity {
    /// The start of the last loop iteration, and the last heartbeat sent in place of one.
    iteration_ms: u64,
    kept_alive_ms: u64,
    /// The earliest time for announcing a large request again.
    next_large_request_ms: u64,
}

impl LoopActivity {
    pub(crate) fn new(now_ms: u64) -> LoopActivity {
        LoopActivity {
            iteration_ms: now_ms,
            kept_alive_ms: now_ms,
            next_large_request_ms: 0,
        }
    }

    /// Returns the stall before this iteration, if it is late.
    pub(crate) fn begin_iteration(&mut self, config: &ZabConfig, now_ms: u64) -> Option<OwnStall> {
        let due_ms =
            std::mem::replace(&mut self.iteration_ms, now_ms) + WAKE_BEATS * config.heartbeat_ms;
        (now_ms > due_ms).then(|| OwnStall {
            length_ms: now_ms - due_ms,
            end_ms: now_ms,
        })
    }

    /// Returns whether a heartbeat is due in place of an iteration, and if so counts it as sent.
    pub(crate) fn take_keep_alive(&mut self, config: &ZabConfig, now_ms: u64) -> bool {
        let quiet_since_ms = self.iteration_ms.max(self.kept_alive_ms);
        let is_due = now_ms >= quiet_since_ms + config.heartbeat_ms
            && now_ms < self.iteration_ms + config.ack_stall_ms;
        if is_due {
            self.kept_alive_ms = now_ms;
        }
        is_due
    }
}

impl ZabContext {
    /// Whether the ensemble takes large requests, and none was announced within the election
    /// timeout.
    pub(crate) fn may_announce_large_request(&self, now_ms: u64) -> bool {
        self.data_format() >= data_format::LARGE_TRANSACTIONS
            && now_ms >= self.activity.next_large_request_ms
    }

    /// Makes every server allow for the pauses that a large request causes.
    pub(crate) fn announce_large_request(&mut self, now_ms: u64) {
        if !self.may_announce_large_request(now_ms) {
            return;
        }
        self.activity.next_large_request_ms = now_ms + self.config.election_timeout_ms;
        self.timeouts.expect_pauses(now_ms);
        self.outbox.broadcast(&ZabMessage::LargeRequest, |_| true);
    }

    /// Returns how long a link may receive nothing before it is closed.
    pub(crate) fn link_timeout_ms(&self) -> u64 {
        let minimum_ms = LINK_TIMEOUTS * self.config.election_timeout_ms;
        (LINK_TIMEOUTS * self.timeouts.longest_silence_ms(self.now_ms))
            .min(self.config.ack_stall_ms)
            .max(minimum_ms)
    }

    /// Backs off if this server is about to rejoin the leader that it has just left: that leader
    /// was slow, not dead.
    pub(crate) fn back_off_if_rejoining(&mut self, leader: u16, epoch: u32) {
        if let Some(left) = self.abandoned.take()
            && (left.server, left.epoch) == (leader, epoch)
            && self.now_ms < left.at_ms + self.config.ack_stall_ms
        {
            self.timeouts
                .back_off(Silence::Source, left.timeout_ms, self.now_ms);
        }
    }
}
