//! The two queues between a shard and the pipeline: records for the sequencer, and responses that
//! wait for the shard to apply a batch.

use crate::conn_id::ConnId;
use crate::handoff::message::{SequencerResponse, SubmitRequest, ToSequencer};
use crate::shard::connection::conn::{ClientConn, ConnPhase};
use falconer_wire::limits::{LARGE_REQUEST_BYTES, SUBMIT_COPIED_BYTES_MAX, SUBMITS_BYTES_MAX};
use falconer_wire::request::opcode;
use falconer_wire::response;
use falconer_wire::txn::Origin;
use falconer_wire::zxid::Zxid;
use std::collections::VecDeque;

/// A write above [`LARGE_REQUEST_BYTES`] is copied into the queue over several loop iterations, this much
/// in each.
const STAGED_STEP_BYTES: usize = 1 << 20;

/// The record of a large write while it is being copied. It starts with room for the header and the
/// identities.
struct StagedWrite {
    conn: ConnId,
    record: Vec<u8>,
    body_start: usize,
}

/// Encoded [`ToSequencer`] records that are not yet in the ring.
#[derive(Default)]
pub(crate) struct SubmitQueue {
    /// Buffers that precede `records`. A long write has its own, so that the ring can take it
    /// without a copy.
    earlier: VecDeque<Vec<u8>>,
    records: Vec<u8>,
    staged: Option<StagedWrite>,
    leader_generation: u32,
}

impl SubmitQueue {
    /// Returns the oldest records.
    #[inline]
    pub(crate) fn records(&mut self) -> &mut Vec<u8> {
        while self
            .earlier
            .pop_front_if(|records| records.is_empty())
            .is_some()
        {}
        self.earlier.front_mut().unwrap_or(&mut self.records)
    }

    /// While the queue is full, the shard executes no request.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        let mut bytes = self.records.len();
        if !self.earlier.is_empty() {
            bytes += self.earlier_bytes();
        }
        bytes >= SUBMITS_BYTES_MAX
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty() && (self.earlier.is_empty() || self.earlier_bytes() == 0)
    }

    #[inline(never)]
    fn earlier_bytes(&self) -> usize {
        self.earlier.iter().map(Vec::len).sum()
    }

    /// Makes the next record start a new buffer.
    #[cold]
    fn end_buffer(&mut self) {
        self.earlier.push_back(std::mem::take(&mut self.records));
    }

    /// Copies the next part of the connection's next write, unless it is complete or another write
    /// is staged. Returns whether it did.
    pub(crate) fn stage(&mut self, conn: &ClientConn, body: &[u8]) -> bool {
        let staged = self.staged.get_or_insert_with(|| {
            let body_start = SubmitRequest::prefix_bytes(conn.ids.encoded());
            let mut record = Vec::with_capacity(body_start + body.len());
            record.resize(body_start, 0);
            StagedWrite {
                conn: conn.id,
                record,
                body_start,
            }
        });
        let rest = if staged.conn == conn.id {
            &body[staged.record.len() - staged.body_start..]
        } else {
            &[]
        };
        staged
            .record
            .extend_from_slice(&rest[..rest.len().min(STAGED_STEP_BYTES)]);
        !rest.is_empty()
    }

    /// Whether all of `body` is staged, so that [`SubmitQueue::push_request`] need not copy it.
    pub(crate) fn has_staged(&self, conn: &ClientConn, body: &[u8]) -> bool {
        self.staged.as_ref().is_some_and(|staged| {
            staged.conn == conn.id && staged.record.len() == staged.body_start + body.len()
        })
    }

    /// Drops the write that this connection has staged, if any.
    pub(crate) fn unstage(&mut self, conn: ConnId) {
        self.staged.take_if(|staged| staged.conn == conn);
    }

    /// Sets the leader generation of all further requests. Returns whether it changed.
    pub(crate) fn set_leader_generation(&mut self, generation: u32) -> bool {
        std::mem::replace(&mut self.leader_generation, generation) != generation
    }

    pub(crate) fn push(&mut self, record: ToSequencer<'_>) {
        record.encode(&mut self.records);
    }

    /// Queues a request. Returns its sequence number and the size of the identities sent with it,
    /// once per leader generation.
    #[inline]
    pub(crate) fn push_request(
        &mut self,
        conn: &mut ClientConn,
        opcode: i32,
        body: &[u8],
    ) -> (u32, usize) {
        let sequence = conn.take_sequence();
        (sequence, self.push_numbered(conn, sequence, opcode, body))
    }

    /// Queues a delivery mark for the connection's session: see `feed::watermarks`.
    pub(crate) fn push_delivery_mark(&mut self, conn: &mut ClientConn) {
        let mut no_operations = Vec::new();
        response::multi_end(&mut no_operations);
        self.push_numbered(conn, Origin::NO_REQUEST, opcode::MULTI, &no_operations);
    }

    /// Queues a feed mark: see `feed`.
    pub(crate) fn push_feed_mark(&mut self, conn: &mut ClientConn) {
        let mut check_root = Vec::new();
        response::multi_header(&mut check_root, opcode::CHECK, false, -1);
        falconer_wire::jute::write_string(&mut check_root, "/");
        falconer_wire::jute::write_i32(&mut check_root, -1);
        response::multi_end(&mut check_root);
        self.push_numbered(conn, Origin::NO_REQUEST, opcode::MULTI, &check_root);
    }

    #[inline]
    fn push_numbered(
        &mut self,
        conn: &mut ClientConn,
        sequence: u32,
        opcode: i32,
        body: &[u8],
    ) -> usize {
        let generation = self.leader_generation;
        let sends_ids = conn.phase == ConnPhase::Open
            && conn.ids_generation.replace(generation) != Some(generation);
        let ids = sends_ids.then(|| conn.ids.encoded());
        let request = SubmitRequest {
            conn: conn.id,
            sequence,
            generation,
            opcode,
            session: conn.session.id(),
            local: None,
            ids,
            body,
            buffer: None,
        };
        if body.len() > LARGE_REQUEST_BYTES && self.has_staged(conn, body) {
            return self.push_staged(SubmitRequest {
                ids: Some(conn.ids.encoded()),
                ..request
            });
        }

        let has_own_buffer = body.len() > SUBMIT_COPIED_BYTES_MAX;
        if has_own_buffer {
            self.end_buffer();
        }
        request.encode_from(0, &mut self.records);
        if has_own_buffer {
            self.end_buffer();
        }
        ids.map_or(0, <[u8]>::len)
    }

    #[cold]
    fn push_staged(&mut self, request: SubmitRequest<'_>) -> usize {
        let StagedWrite {
            mut record,
            body_start,
            ..
        } = self.staged.take().expect("checked by the caller");
        let mut prefix = Vec::new();
        request.encode_prefix(0, &mut prefix);
        // The connection has executed no other request since staging began, so its identities are
        // the same.
        record[..body_start].copy_from_slice(&prefix);
        self.end_buffer();
        self.earlier.push_back(record);
        request.ids.map_or(0, <[u8]>::len)
    }
}

/// A response that is due once `after` is applied: see `FromSequencer::Response`.
pub(crate) struct DeferredResponse {
    pub conn: ConnId,
    pub sequence: u32,
    pub after: Zxid,
    pub what: SequencerResponse,
}

/// Responses and connections that wait for the view of the tree to advance. Between batches, only
/// `deferred` has entries.
#[derive(Default)]
pub(crate) struct CompletionQueue {
    deferred: VecDeque<DeferredResponse>,
    /// Connections that received a response and resume once the view includes their write.
    resumable: Vec<ConnId>,
    /// Responses that are due once the resumable connections have served their held reads.
    behind_reads: Vec<DeferredResponse>,
}

impl CompletionQueue {
    pub(crate) fn defer(&mut self, response: DeferredResponse) {
        self.deferred.push_back(response);
    }

    pub(crate) fn pop_due(&mut self, applied: Zxid) -> Option<DeferredResponse> {
        self.deferred
            .pop_front_if(|response| response.after <= applied)
    }

    pub(crate) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    pub(crate) fn drop_deferred(&mut self) {
        self.deferred.clear();
    }

    pub(crate) fn defer_behind_reads(&mut self, response: DeferredResponse) {
        self.behind_reads.push(response);
    }

    pub(crate) fn resume_later(&mut self, conn: ConnId) {
        // A connection's responses are usually adjacent.
        if self.resumable.last() != Some(&conn) {
            self.resumable.push(conn);
        }
    }

    pub(crate) fn has_resumable(&self) -> bool {
        !self.resumable.is_empty()
    }

    /// Takes the connections to resume, and the responses to send after that.
    pub(crate) fn take_resumable(&mut self) -> Option<(Vec<ConnId>, Vec<DeferredResponse>)> {
        (!self.resumable.is_empty()).then(|| {
            (
                std::mem::take(&mut self.resumable),
                std::mem::take(&mut self.behind_reads),
            )
        })
    }

    pub(crate) fn assert_invariants(&self) {
        assert!(
            self.resumable.is_empty(),
            "a connection was not resumed after its response"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handoff::message::next_record;

    #[test]
    fn a_large_write_is_copied_in_steps_and_keeps_its_place() {
        let conn =
            |slot| ClientConn::new(ConnId::new(slot, 0), ([127, 0, 0, 1], 1).into(), [0; 16], 0);
        let mut queue = SubmitQueue::default();
        let mut writer = conn(0);
        let closed = conn(1);
        let body: Vec<u8> = (0..LARGE_REQUEST_BYTES + 5)
            .map(|at| (at % 251) as u8)
            .collect();
        assert!(queue.stage(&closed, &vec![0; body.len()]) && !queue.stage(&writer, &body));
        queue.unstage(closed.id);
        assert_eq!(
            std::iter::repeat_with(|| queue.stage(&writer, &body))
                .take_while(|has_copied| *has_copied)
                .count(),
            5
        );
        queue.push(ToSequencer::Touch { session: 1 });
        queue.push_request(&mut writer, opcode::SET_DATA, &body);
        queue.push(ToSequencer::Touch { session: 2 });
        assert!(queue.is_full() && !queue.has_staged(&writer, &body));
        let buffers = [(); 3].map(|()| std::mem::take(queue.records()));
        let [before, ToSequencer::Submit(write), after] = buffers
            .each_ref()
            .map(|buffer| ToSequencer::decode(next_record(buffer).unwrap().0))
        else {
            panic!("the write is not the second record");
        };
        assert_eq!(
            [before, after],
            [1, 2].map(|session| ToSequencer::Touch { session })
        );
        assert!(write.body == body && write.ids == Some(writer.ids.encoded()) && !queue.is_full());
    }

    #[test]
    fn long_writes_get_their_own_buffers_and_count_towards_the_limit() {
        let mut conn = ClientConn::new(ConnId::new(0, 0), ([127, 0, 0, 1], 1).into(), [0; 16], 0);
        let mut queue = SubmitQueue::default();
        let body = vec![7; SUBMITS_BYTES_MAX / 4];
        for session in 0..4 {
            assert!(!queue.is_full());
            queue.push(ToSequencer::Touch { session });
            queue.push_request(&mut conn, opcode::SET_DATA, &body);
        }
        assert!(queue.is_full());

        for session in 0..4 {
            let [touch, write] = [(); 2].map(|()| std::mem::take(queue.records()));
            let (touch, _) = next_record(&touch).unwrap();
            assert_eq!(ToSequencer::decode(touch), ToSequencer::Touch { session });
            let (write, rest) = next_record(&write).unwrap();
            assert!(write.ends_with(&body) && rest.is_empty());
        }
        assert!(queue.is_empty());
    }
}
