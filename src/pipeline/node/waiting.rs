//! Requests that wait: for a leader, for what a leader makes of them, or for what the next leader's history says of them. All of it
//! is counted, so that it can be bounded. Refuses to hold anybody up: the Node asks for the bytes and decides.

use super::super::id_map::IdMap;
use super::super::identities::Identities;
use super::super::message::{Submit, Up, op};
use crate::wire::extension::opcode::LEAD;
use crate::wire::version::RELAYS;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Requests that wait for a leader, or for this one to begin or to have room, in the order in which they came.
#[derive(Default)]
pub(super) struct Parked {
    requests: VecDeque<ParkedRequest>,
    aside: Aside,
    /// Of both.
    bytes: usize,
    by_server: BTreeMap<u16, usize>,
}

/// Where it came from, and its record.
pub(super) struct ParkedRequest {
    pub server: u16,
    pub boot: u32,
    pub shard: u16,
    record: Vec<u8>,
    /// It is known to ask for a large step.
    pub is_large: bool,
}

impl ParkedRequest {
    pub fn new(server: u16, boot: u32, shard: u16, record: Vec<u8>) -> ParkedRequest {
        ParkedRequest { server, boot, shard, record, is_large: false }
    }

    pub fn submit(&self) -> Submit<'_> {
        let Up::Submit(submit) = Up::decode(&self.record) else { unreachable!("only submits are parked") };
        submit
    }
}

/// Requests that let others pass, see `pace`.
#[derive(Default)]
struct Aside {
    requests: Vec<ParkedRequest>,
    sessions: BTreeSet<i64>,
    bytes: usize,
}

impl Parked {
    fn count(&mut self, request: &ParkedRequest) {
        self.bytes += request.record.len();
        *self.by_server.entry(request.server).or_default() += request.record.len();
    }

    pub fn push(&mut self, request: ParkedRequest) {
        self.count(&request);
        self.requests.push_back(request);
    }

    /// The request that was popped last stays, but does not come up again before [`Parked::recall`].
    pub fn set_aside(&mut self, request: ParkedRequest) {
        self.count(&request);
        self.aside.bytes += request.record.len();
        self.aside.sessions.insert(request.submit().session);
        self.aside.requests.push(request);
    }

    /// What was set aside is first in line again.
    pub fn recall(&mut self) {
        std::mem::take(&mut self.aside).requests.into_iter().rev().for_each(|request| self.requests.push_front(request));
    }

    pub fn has_aside(&self, session: i64) -> bool {
        self.aside.sessions.contains(&session)
    }

    pub fn aside_bytes(&self) -> usize {
        self.aside.bytes
    }

    pub fn pop(&mut self) -> Option<ParkedRequest> {
        let request = self.requests.pop_front()?;
        self.bytes -= request.record.len();
        *self.by_server.entry(request.server).or_default() -= request.record.len();
        Some(request)
    }

    /// Goes before everything that waits already. In the order in which it came.
    pub fn push_front(&mut self, requests: Vec<ParkedRequest>) {
        for request in requests.into_iter().rev() {
            self.count(&request);
            self.requests.push_front(request);
        }
    }

    pub fn clear(&mut self) {
        *self = Parked::default();
    }

    /// Only what came from this server is left: the others see to theirs.
    pub fn keep_only(&mut self, server: u16) {
        self.recall();
        self.requests.retain(|request| request.server == server);
        self.by_server.retain(|other, _| *other == server);
        self.bytes = self.bytes_of(server);
    }

    /// What came from a server whose connection is gone: it sees to that itself.
    pub fn forget(&mut self, server: u16) {
        if let Some(bytes) = self.by_server.remove(&server).filter(|bytes| *bytes > 0) {
            self.recall();
            self.requests.retain(|request| request.server != server);
            self.bytes -= bytes;
        }
    }

    /// But for what is set aside.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Of one server.
    pub fn bytes_of(&self, server: u16) -> usize {
        self.by_server.get(&server).copied().unwrap_or(0)
    }
}

/// A request of ours that is with a leader.
struct Sent {
    /// Rises from one to the next.
    number: u64,
    sequence: u32,
    record: Vec<u8>,
    /// Who asked, as he was then.
    who: Option<Arc<Identities>>,
}

impl Sent {
    /// The record for a leader that knows nobody. By now the client may have shown to be somebody else. Who wanted another leader gets to
    /// know whether that is this one, if the ensemble's `version` has a question for that.
    fn told_again(self, version: u16) -> Vec<u8> {
        let Up::Submit(submit) = Up::decode(&self.record) else { unreachable!("only submits are forwarded") };
        let opcode = if submit.opcode == LEAD && version >= RELAYS { op::LEADS } else { submit.opcode };
        if self.who.is_none() && opcode == submit.opcode {
            return self.record;
        }
        let ids = self.who.as_ref().map(|who| who.encoded()).or(submit.ids);
        Submit { opcode, ids, ..submit }.record()
    }
}

/// Requests of ours that are with the leader, this server or another one: neither a transaction nor an answer has come back.
#[derive(Default)]
pub(super) struct Forwarded {
    requests: IdMap<(u16, u64, u32), Sent>,
    next_number: u64,
    bytes: usize,
}

impl Forwarded {
    /// A request of a connection of a shard, by its sequence number.
    pub fn sent(&mut self, shard: u16, conn: u64, sequence: u32, record: Vec<u8>, who: Option<Arc<Identities>>) {
        self.bytes += record.len();
        self.requests.insert((shard, conn, sequence), Sent { number: self.next_number, sequence, record, who });
        self.next_number += 1;
    }

    pub fn has(&self, shard: u16, conn: u64, sequence: u32) -> bool {
        self.requests.contains_key(&(shard, conn, sequence))
    }

    /// False: it is not with the leader, or not any more.
    pub fn done(&mut self, shard: u16, conn: u64, sequence: u32) -> bool {
        let request = self.requests.remove(&(shard, conn, sequence));
        self.bytes -= request.as_ref().map_or(0, |request| request.record.len());
        request.is_some()
    }

    pub fn clear(&mut self) {
        self.requests.clear();
        self.bytes = 0;
    }

    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The longest of them. Looks at all.
    pub fn longest_bytes(&self) -> usize {
        self.requests.values().map(|request| request.record.len()).max().unwrap_or(0)
    }
}

/// Requests that were with a leader when it was lost. Each is in the next leader's history, or it never happened: a leader orders
/// what a connection sends in its order, so the transaction of one request settles those before it, too.
#[derive(Default)]
pub(super) struct Undecided {
    /// By shard and connection, oldest first.
    by_conn: IdMap<(u16, u64), VecDeque<Sent>>,
}

impl Undecided {
    /// The leader is gone, and with it whatever it would have answered.
    pub fn add(&mut self, forwarded: &mut Forwarded) {
        let mut requests: Vec<_> = forwarded.requests.drain().collect();
        forwarded.bytes = 0;
        requests.sort_unstable_by_key(|(_, sent)| sent.number);
        for ((shard, conn, _), sent) in requests {
            self.by_conn.entry((shard, conn)).or_default().push_back(sent);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.by_conn.is_empty()
    }

    pub fn clear(&mut self) {
        self.by_conn.clear();
    }

    /// The request is in the history. Returns the records of those before it on the same connection, which are not, with their
    /// sequence numbers: the leader had answered them without a transaction, and the answers were lost with it.
    pub fn found(&mut self, shard: u16, conn: u64, sequence: u32) -> Vec<(u32, Vec<u8>)> {
        let Some(requests) = self.by_conn.get_mut(&(shard, conn)) else { return Vec::new() };
        let Some(at) = requests.iter().position(|sent| sent.sequence == sequence) else { return Vec::new() };
        let before = requests.drain(..=at).take(at).map(|sent| (sent.sequence, sent.record)).collect();
        if requests.is_empty() {
            self.by_conn.remove(&(shard, conn));
        }
        before
    }

    /// The next leader's history is here: what is left never happened. In the order in which it came.
    pub fn take(&mut self, server: u16, boot: u32, version: u16) -> Vec<ParkedRequest> {
        let requests = self.by_conn.drain().flat_map(|((shard, _), requests)| requests.into_iter().map(move |sent| (shard, sent)));
        let mut requests: Vec<(u16, Sent)> = requests.collect();
        requests.sort_unstable_by_key(|(_, sent)| sent.number);
        requests.into_iter().map(|(shard, sent)| ParkedRequest::new(server, boot, shard, sent.told_again(version))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::message::ConnId;
    use super::*;
    use crate::wire::request::opcode;

    #[test]
    fn what_is_done_no_longer_counts() {
        let mut forwarded = Forwarded::default();
        forwarded.sent(0, 7, 1, vec![0; 100], None);
        forwarded.sent(1, 7, 1, vec![0; 50], None);
        forwarded.done(0, 7, 1);
        forwarded.done(0, 7, 1);
        assert_eq!(forwarded.bytes(), 50);
        forwarded.clear();
        assert!(forwarded.is_empty() && forwarded.bytes() == 0);
    }

    #[test]
    fn parked_requests_keep_their_order_and_go_with_their_server() {
        let mut parked = Parked::default();
        [(1, "one"), (2, "three"), (1, "two")]
            .iter()
            .for_each(|(server, record)| parked.push(ParkedRequest::new(*server, 1, 0, record.as_bytes().to_vec())));
        assert_eq!((parked.bytes(), parked.bytes_of(1)), (11, 6));
        parked.forget(2);
        assert_eq!(parked.bytes(), 6);
        assert_eq!(parked.pop().map(|request| request.record), Some(b"one".to_vec()));
        assert_eq!(parked.bytes(), 3);
    }

    #[test]
    fn what_a_leader_took_with_it_is_found_or_sent_again_in_order() {
        let (mut forwarded, mut undecided) = (Forwarded::default(), Undecided::default());
        let record = |conn, sequence, opcode| {
            let submit = Submit { conn: ConnId(conn), sequence, route: 0, opcode, session: 1, local: None, ids: None, body: &[0, 0, 0, 3] };
            submit.record()
        };
        for (conn, sequence) in [(7, 1), (8, 1), (7, 2), (7, 3), (8, 2)] {
            forwarded.sent(0, conn, sequence, record(conn, sequence, opcode::SYNC), None);
        }
        forwarded.sent(0, 8, 3, record(8, 3, LEAD), None);
        undecided.add(&mut forwarded);
        assert!(forwarded.is_empty() && forwarded.bytes() == 0);
        assert_eq!(undecided.found(0, 7, 2), [(1, record(7, 1, opcode::SYNC))]);
        assert_eq!(undecided.found(0, 7, 2), []);
        let again: Vec<Vec<u8>> = undecided.take(1, 1, RELAYS).into_iter().map(|request| request.record).collect();
        let sync = opcode::SYNC;
        // No wish for a leader is carried out twice.
        assert_eq!(again, [record(8, 1, sync), record(7, 3, sync), record(8, 2, sync), record(8, 3, op::LEADS)]);
        assert!(undecided.is_empty());
    }
}
