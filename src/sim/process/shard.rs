//! The event loop of a simulated shard: its queues, its sockets and its loop iteration.

use super::settings::{HASH_SEED, TICK_MS};
use super::{ProcessEffect, SimProcess, ThreadNotice};
use crate::checker::violated;
use falconer_core::conn_id::ConnId;
use falconer_core::feed::ArchiveRead;
use falconer_core::handoff::message::{FromSequencer, next_record};
use falconer_core::pipeline::CoreControl;
use falconer_core::shard::conn::ConnPhase;
use falconer_core::shard::{LongRead, Shard, ShardAction};
use falconer_tree::TreeView;
use std::collections::{BTreeMap, VecDeque};

/// The socket of a connection that the shard does not read.
#[derive(Default)]
struct PausedSocket {
    unread: Vec<u8>,
    /// The client has sent something since the last tick.
    has_progressed: bool,
}

/// A shard, and what its thread holds for it.
pub(crate) struct SimShard {
    pub shard: Shard,
    /// Number of batches of `published` that this shard has applied.
    pub(super) applied: usize,
    /// Number of further batches for which the pipeline has not woken it.
    pub(super) slept_through: usize,
    pub(super) responses: VecDeque<FromSequencer>,
    pub(super) orders: VecDeque<CoreControl>,
    /// Answered in the next loop iteration, after the batches committed by then.
    long_read: Option<LongRead>,
    /// Likewise.
    archive_read: Option<ArchiveRead>,
    /// Bytes received from clients, by connection.
    pub inbox: VecDeque<(ConnId, Vec<u8>)>,
    paused: BTreeMap<ConnId, PausedSocket>,
    /// The sends that complete in the next loop iteration.
    sends: BTreeMap<ConnId, Vec<u8>>,
    /// The clock of the last loop iteration.
    ran_ms: u64,
    next_tick_ms: u64,
    /// The server is stopping.
    is_leaving: bool,
    /// The pipeline is waiting for this shard to drain its responses.
    parting: bool,
    /// Time of the shard's next loop iteration, in µs.
    pub turn_us: Option<u64>,
    /// An event, and not only a timer, has asked for that iteration.
    pub is_woken: bool,
}

impl SimShard {
    pub(super) fn new(shard: Shard) -> SimShard {
        SimShard {
            shard,
            applied: 0,
            slept_through: 0,
            responses: VecDeque::new(),
            orders: VecDeque::new(),
            long_read: None,
            archive_read: None,
            inbox: VecDeque::new(),
            paused: BTreeMap::new(),
            sends: BTreeMap::new(),
            ran_ms: 0,
            next_tick_ms: 0,
            is_leaving: false,
            parting: false,
            turn_us: None,
            is_woken: false,
        }
    }

    /// Returns how long the thread sleeps after an iteration, or `None` if I/O has completed since.
    pub(crate) fn idle_ms(&self) -> Option<u64> {
        let has_completions = self.has_reads() || !self.sends.is_empty() || !self.inbox.is_empty();
        let idle_ms = self.shard.idle_ms(self.next_tick_ms);
        (!has_completions && idle_ms > 0).then_some(idle_ms)
    }

    /// Closes a socket, and drops what it has not delivered.
    pub(crate) fn close(&mut self, conn: ConnId) {
        self.inbox.retain(|(other, _)| *other != conn);
        self.paused.remove(&conn);
        self.sends.remove(&conn);
        self.shard.closed(conn);
    }

    fn has_reads(&self) -> bool {
        self.long_read.is_some() || self.archive_read.is_some()
    }

    fn handle_sockets(&mut self) {
        for (conn, buffer) in std::mem::take(&mut self.sends) {
            self.shard.sent(conn, buffer);
        }
        while let Some((conn, bytes)) = self.inbox.pop_front() {
            match self.paused.get_mut(&conn) {
                Some(socket) => {
                    falconer_wire::mark!("request waits in a paused socket");
                    socket.unread.extend(bytes);
                    socket.has_progressed = true;
                }
                None => self.shard.receive(conn, &bytes),
            }
        }
    }

    fn resume_socket(&mut self, conn: ConnId) {
        let socket = self.paused.remove(&conn);
        if let Some(socket) = socket.filter(|socket| !socket.unread.is_empty()) {
            self.inbox.push_front((conn, socket.unread));
        }
    }

    fn tick(&mut self) {
        for (conn, socket) in &mut self.paused {
            if std::mem::take(&mut socket.has_progressed) {
                self.shard.on_client_progress(*conn);
            }
        }
        self.shard.tick();
    }

    /// Moves the shard's submitted requests into the ring, record by record.
    fn submit(&mut self, ring: &mut VecDeque<Vec<u8>>) {
        while self.shard.has_submits() {
            let submits = std::mem::take(self.shard.submits());
            let mut rest = &submits[..];
            while let Some((record, behind)) = next_record(rest) {
                ring.push_back(record.to_vec());
                rest = behind;
            }
        }
    }

    /// Asserts that a connection with nothing left to execute is read (L11).
    fn check_pauses(&self, k: usize) {
        if self.paused.is_empty() || self.is_leaving {
            return;
        }
        for conn in self.shard.conns() {
            let is_idle = conn.phase == ConnPhase::Open && conn.unparsed() == 0;
            if is_idle && self.paused.contains_key(&conn.id) {
                violated(
                    "L11",
                    format_args!("shard {k} does not read an idle connection"),
                );
            }
        }
    }
}

impl SimProcess {
    /// Takes responses, then applies published batches. The order matters: responses belong between
    /// transactions.
    pub(super) fn hear(&mut self, k: usize, now_ms: u64, mut applied: impl FnMut(&TreeView)) {
        if let Some(pool) = &self.pool {
            pool.measure(self.shards.iter().map(|host| &host.shard));
        }

        let host = &mut self.shards[k];
        host.ran_ms = now_ms;
        host.shard.begin_iteration(now_ms * 1000);
        while let Some(message) = host.responses.pop_front() {
            // The response may release a read that sets a watch.
            host.slept_through = 0;
            host.shard.on_sequencer_message(message);
        }
        while let Some(committed) = self.published.get(host.applied) {
            let events = (host.slept_through > 0).then(|| host.shard.report().events);
            let is_last = self.published.get(host.applied + 1).is_none();
            host.shard.apply_in_sequence(committed, is_last);
            if events.is_some_and(|events| events != host.shard.report().events) {
                let zxid = committed.view().applied();
                violated(
                    "W8",
                    format_args!("shard {k} was not woken for the watch events of {zxid}"),
                );
            }
            host.slept_through = host.slept_through.saturating_sub(1);
            host.applied += 1;
            applied(committed.view());
        }
    }

    /// Whether shard `k` has pending input.
    pub(crate) fn has_pending(&self, k: usize) -> bool {
        let host = &self.shards[k];
        host.applied < self.published.len()
            || !host.responses.is_empty()
            || !host.orders.is_empty()
            || self.serves_readers(k)
    }

    /// Whether shard `k` waits for a background read, or has consumers to serve.
    fn serves_readers(&self, k: usize) -> bool {
        let host = &self.shards[k];
        host.has_reads() || (self.archive.is_some() && host.shard.has_more())
    }

    /// Runs one loop iteration of a shard. Returns true if that wakes the pipeline.
    pub(crate) fn shard_turn(
        &mut self,
        k: usize,
        now_ms: u64,
        applied: impl FnMut(&TreeView),
    ) -> bool {
        let queued = self.requests[k].len();
        self.hear(k, now_ms, applied);
        while let Some(order) = self.shards[k].orders.pop_front() {
            self.obey(k, order);
        }
        let host = &mut self.shards[k];
        host.handle_sockets();
        if let Some(read) = host.long_read.take() {
            host.shard.long_reply(read.answer());
        }
        if let Some((read, archive)) = host.archive_read.take().zip(self.archive.as_mut()) {
            host.shard
                .archive_reply(archive.read(&self.pipeline, HASH_SEED, read, now_ms));
        }
        if now_ms >= host.next_tick_ms {
            host.next_tick_ms = if self.sleeps {
                (now_ms + 1).next_multiple_of(TICK_MS)
            } else {
                now_ms + TICK_MS
            };
            host.tick();
            if let Some(archive) = &mut self.archive {
                archive.tick(now_ms);
            }
        }
        self.act(k);

        if self.sleeps {
            return self.requests[k].len() > queued || !self.notices.is_empty();
        }
        !self.requests[k].is_empty()
            || !self.notices.is_empty()
            || self.pipeline.next_shard_message().is_some()
            || self.serves_readers(k)
    }

    /// Asserts that shard `k`, which only its timer has woken, has not slept on work that it could
    /// have done (L11).
    ///
    /// It runs an iteration with the clock of the last one. Whatever that achieves needed no time to
    /// pass, so an event should have woken the shard. Returns true if it wakes the pipeline.
    pub(crate) fn check_sleep(&mut self, k: usize, applied: impl FnMut(&TreeView)) -> bool {
        // The allocator does not announce free memory, so those who wait for it poll.
        let may_wait_for_memory = self.pool.is_some();
        let host = &self.shards[k];
        let may_have_work = self.has_pending(k) || host.shard.is_stalled() || host.shard.has_more();
        // The pipeline's turn runs shard 0 without its tick.
        let is_tick_due = host.ran_ms >= host.next_tick_ms;
        if may_wait_for_memory || !may_have_work || is_tick_due {
            return false;
        }

        let queued = self.requests[k].len();
        let earlier = self.outs.len();
        let wakes_pipeline = self.shard_turn(k, self.shards[k].ran_ms, applied);
        let outs = &self.outs[earlier..];
        // The connection of a session that has ended elsewhere closes when the shard catches up.
        if outs
            .iter()
            .any(|out| matches!(out, ProcessEffect::Client { close: true, .. }))
        {
            return wakes_pipeline;
        }
        if self.requests[k].len() > queued {
            violated(
                "L11",
                format_args!("shard {k} waits for a timer to submit a request"),
            );
        }
        if !outs.is_empty() {
            violated(
                "L11",
                format_args!("shard {k} waits for a timer to send its output"),
            );
        }
        wakes_pipeline
    }

    fn obey(&mut self, k: usize, order: CoreControl) {
        let host = &mut self.shards[k];
        match order {
            CoreControl::Evict => {
                host.shard.evict();
                self.notices.push_back(ThreadNotice::Evicted);
            }
            CoreControl::Leave => {
                host.is_leaving = true;
                host.parting = true;
                host.shard.leave();
            }
            CoreControl::Swap(view) => {
                host.shard.replace_state(view);
                self.notices.push_back(ThreadNotice::Swapped);
            }
        }
    }

    /// Runs the second half of a loop iteration: submits requests and performs the actions.
    pub(super) fn act(&mut self, k: usize) {
        let host = &mut self.shards[k];
        host.submit(&mut self.requests[k]);
        host.shard.resume();
        host.submit(&mut self.requests[k]);
        while let Some(action) = self.shards[k].shard.next_action() {
            match action {
                ShardAction::Flush(conn) => self.flush(k, conn),
                ShardAction::Close(conn) => self.flush_and_close(k, conn),
                ShardAction::Pause(conn) => {
                    self.shards[k].paused.entry(conn).or_default();
                }
                ShardAction::Resume(conn) => self.shards[k].resume_socket(conn),
                ShardAction::WakeShard(other) => {
                    self.woken.insert(other.into());
                }
                ShardAction::FourLetter(..) | ShardAction::Kerberos(_) => {}
            }
            self.shards[k].submit(&mut self.requests[k]);
        }

        let host = &mut self.shards[k];
        host.long_read = host
            .long_read
            .take()
            .or_else(|| host.shard.next_long_read());
        host.archive_read = host.archive_read.or_else(|| host.shard.next_archive_read());
        if host.shard.conns().next().is_none() && std::mem::take(&mut host.parting) {
            self.notices.push_back(ThreadNotice::ShardDrained);
        }
        if host.shard.has_responses() {
            host.shard.end_iteration(host.ran_ms * 1000);
        }
        host.shard.check_accounts();
        host.check_pauses(k);
    }

    fn flush(&mut self, k: usize, conn: ConnId) {
        let host = &mut self.shards[k];
        // The shard asks again once that send has completed.
        if host.sends.contains_key(&conn) {
            return;
        }
        let bytes = host.shard.take_output(conn);
        if !self.sleeps {
            host.shard.sent(conn, bytes.clone());
        } else if bytes.is_empty() {
            return;
        } else {
            host.sends.insert(conn, bytes.clone());
        }
        self.outs.push(ProcessEffect::Client {
            shard: k,
            conn,
            bytes,
            close: false,
        });
    }

    fn flush_and_close(&mut self, k: usize, conn: ConnId) {
        let host = &mut self.shards[k];
        if host.shard.has_lost_lease(conn) {
            self.lease_closes.push((k, conn));
        }
        if let Some(buffer) = host.sends.remove(&conn) {
            host.shard.sent(conn, buffer);
        }
        let bytes = host.shard.take_last_output(conn);
        host.shard.sent(conn, bytes.clone());
        host.close(conn);
        self.outs.push(ProcessEffect::Client {
            shard: k,
            conn,
            bytes,
            close: true,
        });
    }
}
