//! Queues of requests that wait for a leader, for the leader's response, or for the next leader's
//! history.
//!
//! The queues only report their sizes; the sequencer enforces the limits.

use crate::acl::identities::Identities;
use crate::handoff::long_record::{LongRecord, free_bytes};
use crate::handoff::message::{SubmitRequest, ToSequencer, op};
use falconer_tree::id_map::IdMap;
use falconer_wire::extension::opcode::LEAD;
use falconer_wire::txn::Origin;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// How often a request is resent after its leader crashed or hung. The request itself may be the
/// cause, and must not stop every server.
const RESENDS_MAX: u8 = 1;

/// Requests in arrival order that wait for a leader, or for this leader to start or to have
/// capacity.
#[derive(Default)]
pub(crate) struct ParkedRequests {
    requests: VecDeque<ParkedRequest>,
    deferred: DeferredRequests,
    /// Total of `requests` and `deferred`.
    bytes: usize,
    by_server: BTreeMap<u16, usize>,
}

/// An encoded request and its source.
pub(crate) struct ParkedRequest {
    pub server: u16,
    pub boot: u32,
    pub shard: u16,
    record: LongRecord,
    /// The request is known to be a large transaction.
    pub is_large: bool,
    /// See [`ForwardedRequest::crashes`].
    crashes: u8,
}

impl ParkedRequest {
    pub(crate) fn new(server: u16, boot: u32, shard: u16, record: Vec<u8>) -> ParkedRequest {
        ParkedRequest::of_record(server, boot, shard, LongRecord::new(record))
    }

    pub(crate) fn of_record(
        server: u16,
        boot: u32,
        shard: u16,
        record: LongRecord,
    ) -> ParkedRequest {
        ParkedRequest {
            server,
            boot,
            shard,
            record,
            is_large: false,
            crashes: 0,
        }
    }

    pub(crate) fn submit(&self) -> SubmitRequest<'_> {
        let message = ToSequencer::decode(&self.record).in_buffer(Some(&self.record));
        let ToSequencer::Submit(submit) = message else {
            unreachable!("only submits are parked")
        };
        submit
    }
}

/// Deferred requests, which others may overtake: see `pacing`.
#[derive(Default)]
struct DeferredRequests {
    requests: Vec<ParkedRequest>,
    sessions: BTreeSet<i64>,
    bytes: usize,
}

impl ParkedRequests {
    pub(crate) fn assert_invariants(&self) {
        let size = |request: &ParkedRequest| request.record.len();
        assert_eq!(
            self.deferred.bytes,
            self.deferred.requests.iter().map(size).sum::<usize>()
        );
        assert_eq!(
            self.bytes,
            self.deferred.bytes + self.requests.iter().map(size).sum::<usize>()
        );
        assert_eq!(self.bytes, self.by_server.values().sum::<usize>());
    }

    fn count(&mut self, request: &ParkedRequest) {
        self.bytes += request.record.len();
        *self.by_server.entry(request.server).or_default() += request.record.len();
    }

    pub(crate) fn push(&mut self, request: ParkedRequest) {
        self.count(&request);
        self.requests.push_back(request);
    }

    /// Defers the request that was popped last until [`ParkedRequests::recall`].
    pub(crate) fn defer(&mut self, request: ParkedRequest) {
        self.count(&request);
        self.deferred.bytes += request.record.len();
        self.deferred.sessions.insert(request.submit().session);
        self.deferred.requests.push(request);
    }

    /// Moves the deferred requests back to the front of the queue.
    pub(crate) fn recall(&mut self) {
        for request in std::mem::take(&mut self.deferred)
            .requests
            .into_iter()
            .rev()
        {
            self.requests.push_front(request);
        }
    }

    pub(crate) fn has_deferred(&self, session: i64) -> bool {
        self.deferred.sessions.contains(&session)
    }

    pub(crate) fn deferred_bytes(&self) -> usize {
        self.deferred.bytes
    }

    pub(crate) fn first(&self) -> Option<&ParkedRequest> {
        self.requests.front()
    }

    pub(crate) fn pop(&mut self) -> Option<ParkedRequest> {
        let request = self.requests.pop_front()?;
        self.bytes -= request.record.len();
        *self.by_server.entry(request.server).or_default() -= request.record.len();
        Some(request)
    }

    /// Puts `requests` at the front of the queue, keeping their order.
    pub(crate) fn push_front(&mut self, requests: Vec<ParkedRequest>) {
        for request in requests.into_iter().rev() {
            self.count(&request);
            self.requests.push_front(request);
        }
    }

    pub(crate) fn clear(&mut self) {
        *self = ParkedRequests::default();
    }

    /// Drops the requests of all other servers, which resubmit their own.
    pub(crate) fn keep_only(&mut self, server: u16) {
        self.recall();
        self.requests.retain(|request| request.server == server);
        self.by_server.retain(|other, _| *other == server);
        self.bytes = self.bytes_of(server);
    }

    /// Drops the requests of a disconnected server, which resubmits them itself.
    pub(crate) fn forget(&mut self, server: u16) {
        if let Some(bytes) = self.by_server.remove(&server).filter(|bytes| *bytes > 0) {
            self.recall();
            self.requests.retain(|request| request.server != server);
            self.bytes -= bytes;
        }
    }

    /// Returns whether no request is queued, ignoring deferred ones.
    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the bytes queued for one server.
    pub(crate) fn bytes_of(&self, server: u16) -> usize {
        self.by_server.get(&server).copied().unwrap_or(0)
    }
}

/// A local request that has been sent to a leader.
struct ForwardedRequest {
    /// Position in sending order.
    number: u64,
    sequence: u32,
    record: Vec<u8>,
    /// The client's identities when the request was sent.
    ids: Option<Arc<Identities>>,
    /// Number of leaders that crashed or hung while the request was in flight.
    crashes: u8,
}

impl ForwardedRequest {
    /// Re-encodes the request for a new leader with its original identities, since the client may
    /// have added more. A leadership transfer becomes a query whether the new leader is the target.
    fn encode_for_resubmit(self) -> Vec<u8> {
        let ToSequencer::Submit(submit) = ToSequencer::decode(&self.record) else {
            unreachable!("only submits are forwarded")
        };
        let opcode = if submit.opcode == LEAD {
            op::LEADS
        } else {
            submit.opcode
        };
        if self.ids.is_none() && opcode == submit.opcode {
            return self.record;
        }
        let ids = self.ids.as_ref().map(|ids| ids.encoded()).or(submit.ids);
        SubmitRequest {
            opcode,
            ids,
            ..submit
        }
        .record()
    }
}

/// Local requests sent to the leader, which may be this server, for which no transaction or
/// response has arrived.
#[derive(Default)]
pub(crate) struct ForwardedRequests {
    requests: IdMap<(u16, u64, u32), ForwardedRequest>,
    next_number: u64,
    bytes: usize,
}

impl ForwardedRequests {
    pub(crate) fn assert_invariants(&self) {
        assert_eq!(
            self.bytes,
            self.requests
                .values()
                .map(|request| request.record.len())
                .sum::<usize>()
        );
    }

    /// Records a request, keyed by shard, connection and sequence number. All marks have the same
    /// number, so only a connection's last one is kept.
    pub(crate) fn sent(
        &mut self,
        shard: u16,
        conn: u64,
        sequence: u32,
        record: Vec<u8>,
        ids: Option<Arc<Identities>>,
    ) {
        self.bytes += record.len();
        let request = ForwardedRequest {
            number: self.next_number,
            sequence,
            record,
            ids,
            crashes: 0,
        };
        self.bytes -= self
            .requests
            .insert((shard, conn, sequence), request)
            .map_or(0, |replaced| replaced.record.len());
        self.next_number += 1;
    }

    pub(crate) fn on_leader_crash(&mut self) {
        for request in self.requests.values_mut() {
            request.crashes = request.crashes.saturating_add(1);
        }
    }

    /// Carries the crash count of a resubmitted request over to its new entry.
    pub(crate) fn inherit_crashes(&mut self, resubmitted: &ParkedRequest) {
        if resubmitted.crashes > 0 {
            let SubmitRequest { conn, sequence, .. } = resubmitted.submit();
            self.requests
                .entry((resubmitted.shard, conn.0, sequence))
                .and_modify(|request| request.crashes = resubmitted.crashes);
        }
    }

    pub(crate) fn has(&self, shard: u16, conn: u64, sequence: u32) -> bool {
        self.requests.contains_key(&(shard, conn, sequence))
    }

    /// Removes a request. Returns false if it was not outstanding.
    pub(crate) fn done(&mut self, shard: u16, conn: u64, sequence: u32) -> bool {
        let request = self.requests.remove(&(shard, conn, sequence));
        let Some(ForwardedRequest { record, .. }) = request else {
            return false;
        };
        self.bytes -= record.len();
        free_bytes(record);
        true
    }

    pub(crate) fn clear(&mut self) {
        self.requests.clear();
        self.bytes = 0;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the size of the largest request, in linear time.
    pub(crate) fn longest_bytes(&self) -> usize {
        self.requests
            .values()
            .map(|request| request.record.len())
            .max()
            .unwrap_or(0)
    }
}

/// Requests that were in flight when the leader was lost. Each is either in the next leader's
/// history or was never executed. A leader preserves each connection's order, so finding one
/// request also resolves those before it.
#[derive(Default)]
pub(crate) struct UndecidedRequests {
    /// By shard and connection, oldest first.
    by_conn: IdMap<(u16, u64), VecDeque<ForwardedRequest>>,
}

impl UndecidedRequests {
    /// Takes over all forwarded requests after the leader is lost.
    pub(crate) fn add(&mut self, forwarded: &mut ForwardedRequests) {
        let mut requests: Vec<_> = forwarded.requests.drain().collect();
        forwarded.bytes = 0;
        requests.sort_unstable_by_key(|(_, sent)| sent.number);
        for ((shard, conn, _), sent) in requests {
            self.by_conn
                .entry((shard, conn))
                .or_default()
                .push_back(sent);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_conn.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.by_conn.clear();
    }

    pub(crate) fn has_any_of(&self, shard: u16, conn: u64) -> bool {
        self.by_conn.contains_key(&(shard, conn))
    }

    /// Whether a request has been resent as often as it may be.
    pub(crate) fn has_exhausted_resends(&self) -> bool {
        self.by_conn
            .values()
            .flatten()
            .any(|request| request.crashes > RESENDS_MAX)
    }

    /// Resolves a request that was found in the history. Returns the sequence numbers and records
    /// of the connection's earlier requests: the old leader responded to them without a
    /// transaction, and those responses were lost.
    pub(crate) fn found(&mut self, shard: u16, conn: u64, sequence: u32) -> Vec<(u32, Vec<u8>)> {
        let Some(requests) = self.by_conn.get_mut(&(shard, conn)) else {
            return Vec::new();
        };
        let Some(at) = requests.iter().position(|sent| sent.sequence == sequence) else {
            return Vec::new();
        };
        // A transaction without a request may be an earlier mark or a session's upgrade, so it says
        // nothing about other requests.
        let first = if sequence == Origin::NO_REQUEST {
            at
        } else {
            0
        };
        let before = requests
            .drain(first..=at)
            .take(at - first)
            .map(|sent| (sent.sequence, sent.record))
            .collect();
        if requests.is_empty() {
            self.by_conn.remove(&(shard, conn));
        }
        before
    }

    /// Takes the remaining requests, in their original order. Call once the new leader's history is
    /// known not to contain them.
    pub(crate) fn take(&mut self, server: u16, boot: u32) -> Vec<ParkedRequest> {
        let requests = self
            .by_conn
            .drain()
            .flat_map(|((shard, _), requests)| requests.into_iter().map(move |sent| (shard, sent)));
        let mut requests: Vec<(u16, ForwardedRequest)> = requests.collect();
        requests.sort_unstable_by_key(|(_, sent)| sent.number);
        let park = |(shard, sent): (u16, ForwardedRequest)| ParkedRequest {
            crashes: sent.crashes,
            ..ParkedRequest::new(server, boot, shard, sent.encode_for_resubmit())
        };
        requests.into_iter().map(park).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conn_id::ConnId;
    use falconer_wire::request::opcode;

    #[test]
    fn completed_requests_release_their_bytes() {
        let mut forwarded = ForwardedRequests::default();
        forwarded.sent(0, 7, 1, vec![0; 100], None);
        forwarded.sent(1, 7, 1, vec![0; 50], None);
        forwarded.done(0, 7, 1);
        forwarded.done(0, 7, 1);
        assert_eq!(forwarded.bytes(), 50);
        forwarded.clear();
        assert!(forwarded.is_empty() && forwarded.bytes() == 0);
    }

    #[test]
    fn a_mark_in_the_history_does_not_fail_the_write_before_another_mark() {
        let mut forwarded = ForwardedRequests::default();
        let mut undecided = UndecidedRequests::default();
        for sequence in [Origin::NO_REQUEST, 1, Origin::NO_REQUEST] {
            forwarded.sent(0, 7, sequence, vec![0; 10], None);
        }
        forwarded.assert_invariants();
        undecided.add(&mut forwarded);
        assert!(undecided.found(0, 7, Origin::NO_REQUEST).is_empty() && !undecided.is_empty());
        assert!(undecided.found(0, 7, 1).is_empty() && undecided.is_empty());
    }

    #[test]
    fn parked_requests_keep_their_order_and_can_be_dropped_by_server() {
        let mut parked = ParkedRequests::default();
        for (server, record) in &[(1, "one"), (2, "three"), (1, "two")] {
            parked.push(ParkedRequest::new(
                *server,
                1,
                0,
                record.as_bytes().to_vec(),
            ))
        }
        assert_eq!((parked.bytes(), parked.bytes_of(1)), (11, 6));
        parked.forget(2);
        assert_eq!(parked.bytes(), 6);
        assert_eq!(
            parked.pop().map(|request| request.record.to_vec()),
            Some(b"one".to_vec())
        );
        assert_eq!(parked.bytes(), 3);
    }

    #[test]
    fn undecided_requests_are_resolved_or_resubmitted_in_order() {
        let mut forwarded = ForwardedRequests::default();
        let mut undecided = UndecidedRequests::default();
        let record = |conn, sequence, opcode| {
            let submit = SubmitRequest {
                conn: ConnId(conn),
                sequence,
                generation: 0,
                opcode,
                session: 1,
                local: None,
                ids: None,
                body: &[0, 0, 0, 3],
                buffer: None,
            };
            submit.record()
        };
        for (conn, sequence) in [(7, 1), (8, 1), (7, 2), (7, 3), (8, 2)] {
            forwarded.sent(
                0,
                conn,
                sequence,
                record(conn, sequence, opcode::SYNC),
                None,
            );
        }
        forwarded.sent(0, 8, 3, record(8, 3, LEAD), None);
        undecided.add(&mut forwarded);
        assert!(forwarded.is_empty() && forwarded.bytes() == 0);
        assert_eq!(undecided.found(0, 7, 2), [(1, record(7, 1, opcode::SYNC))]);
        assert_eq!(undecided.found(0, 7, 2), []);
        let again: Vec<Vec<u8>> = undecided
            .take(1, 1)
            .into_iter()
            .map(|request| request.record.to_vec())
            .collect();
        let sync = opcode::SYNC;
        // A leadership transfer is never executed twice.
        assert_eq!(
            again,
            [
                record(8, 1, sync),
                record(7, 3, sync),
                record(8, 2, sync),
                record(8, 3, op::LEADS)
            ]
        );
        assert!(undecided.is_empty());
    }
}
