//! Follows this server's requests from the moment they are sent to a leader, which may be this
//! server, until their outcome is known.
//!
//! A request is *forwarded* until its transaction is published or its response is released. If the
//! leader is lost first, it is *undecided* until the next leader's history shows whether it was
//! executed. `waiting` has both queues.

use super::waiting::{ForwardedRequests, UndecidedRequests};
use super::withdrawal::WithdrawalProgress;
use crate::handoff::message::{SequencerResponse, ToSequencer, op};
use crate::sequencer::outbox::{Outbox, ShardResponse};
use falconer_wire::batch::Batch;
use falconer_wire::code::Code;
use falconer_wire::extension::opcode::LEAD;
use falconer_wire::mutant;
use falconer_wire::request::opcode;
use falconer_wire::txn::{ArchivedOrigin, Origin};
use falconer_wire::zxid::Zxid;
use std::collections::{HashSet, VecDeque};

pub(crate) struct RequestsInFlight {
    server: u16,
    boot: u32,
    pub forwarded: ForwardedRequests,
    pub undecided: UndecidedRequests,
    /// The leader's responses that wait for a commit. If the leader is lost first, the request's
    /// outcome is as unknown as that of the requests before it.
    pub tentative: VecDeque<ShardResponse>,
    /// The most recent leader.
    pub last_leader: u16,
    pub withdrawal: WithdrawalProgress,
    /// The last zxid that has been compared with the undecided requests.
    pub published: Zxid,
}

impl RequestsInFlight {
    pub(crate) fn new(server: u16, boot: u32, published: Zxid) -> RequestsInFlight {
        RequestsInFlight {
            server,
            boot,
            forwarded: Default::default(),
            undecided: Default::default(),
            tentative: Default::default(),
            last_leader: 0,
            withdrawal: Default::default(),
            published,
        }
    }

    fn is_own(&self, origin: &ArchivedOrigin) -> bool {
        origin.server == self.server && origin.boot == self.boot
    }

    /// Returns whether the connection whose latest request is `last` has any in flight.
    pub(crate) fn has_any_up_to(&self, last: &Origin) -> bool {
        self.forwarded.has(last.shard, last.conn, last.sequence)
            || self.undecided.has_any_of(last.shard, last.conn)
    }

    /// Releases the leader's responses that depend only on committed transactions.
    pub(crate) fn release_tentative(&mut self, committed: Zxid, outbox: &mut Outbox) {
        while let Some(response) = self
            .tentative
            .pop_front_if(|response| response.after <= committed)
        {
            if self
                .forwarded
                .done(response.shard, response.conn, response.sequence)
            {
                outbox.respond(response);
            }
        }
    }

    pub(crate) fn on_leader_lost(&mut self, has_crashed: bool) {
        self.tentative.clear();
        self.withdrawal.on_leader_lost();
        if has_crashed {
            self.forwarded.on_leader_crash();
        }
        self.undecided.add(&mut self.forwarded);
    }

    /// Returns whether the batch contains a request of this server whose predecessor has no
    /// response yet. A connection's responses arrive in order, so only the immediate predecessor is
    /// checked.
    pub(crate) fn awaits_responses(&self, batch: &Batch) -> bool {
        if self.forwarded.is_empty() || mutant!(AnswersAreOvertaken) {
            return false;
        }
        let mut here = HashSet::new();
        batch.txns().map(|txn| &txn.origin).any(|origin| {
            let is_ours = self.is_own(origin);
            let shard = origin.shard.to_native();
            let conn = origin.conn.to_native();
            let number = origin.sequence.to_native() & Origin::REQUEST_NUMBERS;
            let before = number.checked_sub(1).unwrap_or(Origin::REQUEST_NUMBERS - 1);
            let is_open = |sequence| {
                self.forwarded.has(shard, conn, sequence)
                    && !self.has_tentative_response(shard, conn, sequence)
            };
            let flags = [
                0,
                Origin::BEHIND_READS,
                Origin::BEHIND_READS | Origin::FOLLOWS_SUBMIT,
            ];
            let waits = is_ours
                && !here.contains(&(shard, conn, before))
                && flags.iter().any(|flags| is_open(before | flags));
            if is_ours {
                here.insert((shard, conn, number));
            }
            waits
        })
    }

    /// Returns whether the response has arrived and only waits for a commit.
    fn has_tentative_response(&self, shard: u16, conn: u64, sequence: u32) -> bool {
        self.tentative.iter().any(|response| {
            (response.shard, response.conn, response.sequence) == (shard, conn, sequence)
        })
    }

    /// Removes the requests that the batch commits from `forwarded`.
    pub(crate) fn complete_forwarded(&mut self, batch: &Batch) {
        if self.forwarded.is_empty() {
            return;
        }
        for origin in batch.txns().map(|txn| &txn.origin) {
            if self.is_own(origin) {
                self.forwarded.done(
                    origin.shard.to_native(),
                    origin.conn.to_native(),
                    origin.sequence.to_native(),
                );
            }
        }
    }

    /// Resolves undecided requests that appear in the batch, and reconstructs the lost responses
    /// that preceded them.
    pub(crate) fn resolve_undecided(&mut self, batch: &Batch, outbox: &mut Outbox) {
        self.published = batch.position().zxid;
        if self.undecided.is_empty() || mutant!(RequestsHappenTwice) {
            return;
        }
        for txn in batch.txns() {
            let origin = &txn.origin;
            if !self.is_own(origin) {
                continue;
            }
            let shard = origin.shard.to_native();
            let conn = origin.conn.to_native();
            let after = txn.zxid.to_native().previous();
            for (sequence, record) in self
                .undecided
                .found(shard, conn, origin.sequence.to_native())
            {
                let ToSequencer::Submit(submit) = ToSequencer::decode(&record) else {
                    unreachable!("only submits are forwarded")
                };
                let what = match submit.opcode {
                    // The later transaction proves that the leader was still leading.
                    opcode::SYNC | op::BARRIER => SequencerResponse::Synced,
                    LEAD | op::LEADS => SequencerResponse::Refused {
                        code: Code::RECONFIG_IN_PROGRESS,
                    },
                    // A write without a transaction was rejected.
                    _ => SequencerResponse::Refused {
                        code: Code::SYSTEM_ERROR,
                    },
                };
                outbox.respond(ShardResponse {
                    shard,
                    conn,
                    sequence,
                    after,
                    what,
                });
            }
        }
    }
}
