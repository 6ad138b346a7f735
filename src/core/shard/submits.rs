//! The two queues between a shard and the pipeline: records for the sequencer, and responses that wait for the shard to apply a batch.

use super::conn::{ClientConn, ConnPhase};
use crate::conn_id::ConnId;
use crate::handoff::message::{SequencerResponse, SubmitRequest, ToSequencer};
use falconer_wire::limits::SUBMITS_BYTES_MAX;
use falconer_wire::request::opcode;
use falconer_wire::response;
use falconer_wire::txn::Origin;
use falconer_wire::zxid::Zxid;
use std::collections::VecDeque;

/// Encoded [`ToSequencer`] records that are not yet in the ring.
#[derive(Default)]
pub(super) struct SubmitQueue {
    records: Vec<u8>,
    leader_generation: u32,
}

impl SubmitQueue {
    pub fn records(&mut self) -> &mut Vec<u8> {
        &mut self.records
    }

    /// While the queue is full, the shard executes no request.
    pub fn is_full(&self) -> bool {
        self.records.len() >= SUBMITS_BYTES_MAX
    }

    /// Sets the leader generation of all further requests. Returns whether it changed.
    pub fn set_leader_generation(&mut self, generation: u32) -> bool {
        std::mem::replace(&mut self.leader_generation, generation) != generation
    }

    pub fn push(&mut self, record: ToSequencer<'_>) {
        record.encode(&mut self.records);
    }

    /// Queues a request. Returns its sequence number and the size of the identities sent with it, once per leader generation.
    #[inline]
    pub fn push_request(&mut self, conn: &mut ClientConn, opcode: i32, body: &[u8]) -> (u32, usize) {
        let sequence = conn.take_sequence();
        (sequence, self.push_numbered(conn, sequence, opcode, body))
    }

    /// Queues a delivery mark for the connection's session: see `feed::watermarks`.
    pub fn push_delivery_mark(&mut self, conn: &mut ClientConn) {
        let mut no_operations = Vec::new();
        response::multi_end(&mut no_operations);
        self.push_numbered(conn, Origin::NO_REQUEST, opcode::MULTI, &no_operations);
    }

    #[inline]
    fn push_numbered(&mut self, conn: &mut ClientConn, sequence: u32, opcode: i32, body: &[u8]) -> usize {
        let route = self.leader_generation;
        let sends_ids = conn.phase == ConnPhase::Open && conn.ids_told.replace(route) != Some(route);
        let ids = sends_ids.then(|| conn.ids.encoded());
        let request = SubmitRequest { conn: conn.id, sequence, route, opcode, session: conn.session, local: None, ids, body };
        self.push(ToSequencer::Submit(request));
        ids.map_or(0, <[u8]>::len)
    }
}

/// A response that is due once `after` is applied: see `FromSequencer::Answer`.
pub(super) struct DeferredResponse {
    pub conn: ConnId,
    pub sequence: u32,
    pub after: Zxid,
    pub what: SequencerResponse,
}

/// Responses and connections that wait for the view of the tree to advance. Between batches, only `deferred` has entries.
#[derive(Default)]
pub(super) struct CompletionQueue {
    deferred: VecDeque<DeferredResponse>,
    /// Connections that received a response and resume once the view includes their write.
    resumable: Vec<ConnId>,
    /// Responses that are due once the resumable connections have served their held reads.
    behind_reads: Vec<DeferredResponse>,
}

impl CompletionQueue {
    pub fn defer(&mut self, response: DeferredResponse) {
        self.deferred.push_back(response);
    }

    pub fn pop_due(&mut self, applied: Zxid) -> Option<DeferredResponse> {
        self.deferred.pop_front_if(|response| response.after <= applied)
    }

    pub fn drop_deferred(&mut self) {
        self.deferred.clear();
    }

    pub fn defer_behind_reads(&mut self, response: DeferredResponse) {
        self.behind_reads.push(response);
    }

    pub fn resume_later(&mut self, conn: ConnId) {
        // A connection's responses are usually adjacent.
        if self.resumable.last() != Some(&conn) {
            self.resumable.push(conn);
        }
    }

    /// Takes the connections to resume, and the responses to send after that.
    pub fn take_resumable(&mut self) -> Option<(Vec<ConnId>, Vec<DeferredResponse>)> {
        (!self.resumable.is_empty()).then(|| (std::mem::take(&mut self.resumable), std::mem::take(&mut self.behind_reads)))
    }

    pub fn assert_invariants(&self) {
        assert!(self.resumable.is_empty(), "a connection was not resumed after its response");
    }
}
