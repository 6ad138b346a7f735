//! The effects that the sequencer has queued for its caller, in order.

use crate::conn_id::ConnId;
use crate::handoff::message::{FromSequencer, SequencerResponse};
use falconer_wire::batch::Batch;
use falconer_wire::members::Members;
use falconer_wire::zxid::Zxid;
use falconer_zab::ZabEffect;
use falconer_zab::message::EncodedPeerMessage;
use std::collections::VecDeque;
use std::sync::Arc;

/// An action that the sequencer asks its caller to perform.
pub enum SequencerEffect {
    /// A committed batch for all shards to apply. Responses that precede it have already been
    /// emitted.
    Publish(Arc<Batch>),
    ToShard {
        shard: u16,
        message: FromSequencer,
    },
    /// The new membership. The host keeps connections to these servers.
    Members(Members),
    /// I/O for the replication layer.
    Replication(ZabEffect),
}

/// The response to a request of a local shard. It is valid once everything up to `after` is
/// committed.
pub(super) struct ShardResponse {
    pub shard: u16,
    pub conn: u64,
    pub sequence: u32,
    pub after: Zxid,
    pub what: SequencerResponse,
}

pub(super) struct Outbox {
    effects: VecDeque<SequencerEffect>,
    shards: u16,
}

impl Outbox {
    pub(super) fn new(shards: usize) -> Outbox {
        Outbox {
            effects: VecDeque::new(),
            shards: shards as u16,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.effects.is_empty()
    }

    pub(super) fn push(&mut self, effect: SequencerEffect) {
        self.effects.push_back(effect);
    }

    pub(super) fn pop(&mut self) -> Option<SequencerEffect> {
        self.effects.pop_front()
    }

    pub(super) fn send_to_peer(&mut self, peer: u16, message: EncodedPeerMessage) {
        self.push(SequencerEffect::Replication(ZabEffect::Send {
            peer,
            message,
        }));
    }

    pub(super) fn send_to_shard(&mut self, shard: u16, message: FromSequencer) {
        self.push(SequencerEffect::ToShard { shard, message });
    }

    pub(super) fn send_to_shards(&mut self, message: FromSequencer) {
        for shard in 0..self.shards {
            self.send_to_shard(shard, message);
        }
    }

    pub(super) fn respond(
        &mut self,
        ShardResponse {
            shard,
            conn,
            sequence,
            after,
            what,
        }: ShardResponse,
    ) {
        self.send_to_shard(
            shard,
            FromSequencer::Response {
                conn: ConnId(conn),
                sequence,
                after,
                what,
            },
        );
    }
}
