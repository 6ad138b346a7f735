//! Applies the decisions of the `memory_pool` to one shard's connections.

use super::client_limit::ClientLimit;
use super::eviction::{EvictionRank, Ranking};
use super::memory_pool::{SESSION_BYTES, SOCKET_BYTES, ShardMemory};
use super::scheduler::WaitReason;
use crate::conn_id::ConnId;
use crate::shard::connection::conn::{ClientConn, ConnPhase, SPARE_BYTES_MAX};
use crate::shard::context::ShardContext;
use crate::shard::{ConnectionCounts, Shard, ShardAction};
use falconer_wire::limits::SMALL_SHARE;
use std::net::SocketAddr;

/// Connections or sessions that an address may have although memory is short.
const FEW_PER_ADDRESS: usize = 64;
/// A shard with less output than this serves one more response although memory is short. Otherwise
/// requests that fill the memory could never be executed.
const LITTLE_OUTPUT_BYTES: u64 = 1 << 20;

impl Shard {
    /// Reports to the pool if that is due, and closes the connections that it selects.
    #[inline]
    pub(crate) fn check_memory(&mut self) {
        let buffer_bytes = self.cx.conns.usage().buffer_bytes();
        let watch_bytes = self.watches().open_memory_bytes() as u64;
        let budgets = &self.cx.budgets;
        if budgets.has_grant_expired(buffer_bytes, watch_bytes, self.cx.now_ms) {
            self.renew_grant(buffer_bytes, watch_bytes);
        }
    }

    #[inline(never)]
    fn renew_grant(&mut self, buffer_bytes: u64, watch_bytes: u64) {
        let usage = self.cx.conns.usage();
        let own = ShardMemory {
            buffer_bytes,
            // The smallest write makes the sequencer copy a connection's identities.
            promised_bytes: usage.promised_bytes + usage.identity_bytes,
            watch_bytes,
            is_freeing_watches: self.watches().is_freeing(),
            connections: self.cx.conns.count() as u64,
            has_overdue_request: self.cx.budgets.waiters.has_overdue(self.cx.now_ms),
            oldest_frame_ms: self.cx.budgets.waiters.oldest_frame_ms(self.cx.now_ms),
        };
        if !self.cx.budgets.needs_grant(own) {
            return;
        }

        let cx = &mut self.cx;
        let pinned_bytes = cx.state.pinned_bytes() as u64;
        let could_receive_ahead = cx.budgets.grant().may_receive_ahead;
        cx.budgets
            .report(cx.config.shard, own, pinned_bytes, cx.now_ms);

        let grant = *cx.budgets.grant();
        if let Some(ranking) = grant.eviction {
            self.close_largest(ranking);
        }
        if grant.may_receive_ahead && !could_receive_ahead {
            self.retry_paused();
        }
    }

    /// Reports how many bytes clients have read of long sends that are still in flight.
    pub fn on_output_read(&mut self, bytes: u64) {
        if bytes > 0 {
            self.cx.budgets.pool().on_output_read(bytes);
        }
    }

    /// Restarts the deadlines of the requests that wait for memory while the kernel still has
    /// output for their clients. Call at every tick.
    pub fn check_unread_output(&mut self, mut has_unread_output: impl FnMut(ConnId) -> bool) {
        let cx = &mut self.cx;
        let waiting = cx.scheduler.waiting_conns();
        for id in waiting.chain(cx.long_reads.waiting_conns()) {
            // The client of a paused connection may be blocked in a write, and time out there.
            if let Some(conn) = cx.conns.get_mut(id)
                && conn.memory_wait.has_deadline()
                && !conn.paused
                && has_unread_output(id)
            {
                let overdue_ms = cx.now_ms + conn.memory_wait_ms_max();
                conn.memory_wait.postpone(overdue_ms);
            }
        }
    }

    /// No event would resume a client that reads nothing until it has written its request.
    #[cold]
    fn retry_paused(&mut self) {
        let paused = self
            .conns()
            .filter(|conn| conn.paused && !conn.schedule.is_waiting());
        for id in paused.map(|conn| conn.id).collect::<Vec<_>>() {
            self.with_conn(id, |shard, conn| {
                shard.cx.scheduler.wait(conn, WaitReason::Iteration)
            });
        }
    }

    #[cold]
    fn close_largest(&mut self, ranking: Ranking) {
        let size = |conn: &ClientConn| match ranking {
            Ranking::Buffers => conn.buffer_bytes(),
            Ranking::Watches => self.watches().memory_of(conn.id),
            Ranking::BuffersAndWatches => conn.buffer_bytes() + self.watches().memory_of(conn.id),
        };
        let rank = |conn: &ClientConn| {
            let bytes = size(conn) as u64;
            let transfer_ms = conn.transfer_ms(self.cx.now_us);
            (EvictionRank::new(bytes, transfer_ms), bytes, conn.id)
        };

        // A closing connection keeps its output until its client reads it, so it pays like any other.
        let mut ranked: Vec<_> = self
            .conns()
            .filter(|conn| !conn.output.is_aborted())
            .map(rank)
            .filter(|(_, bytes, _)| *bytes > 0)
            .collect();
        ranked.sort_unstable_by(|a, b| b.cmp(a));

        let conns = ranked.iter().map(|(rank, bytes, _)| (*rank, *bytes));
        let cx = &self.cx;
        let count = cx
            .budgets
            .pool()
            .select_victims(cx.config.shard, conns, cx.now_ms);
        for (.., id) in &ranked[..count] {
            falconer_wire::mark!("connection closed for lack of memory");
            if falconer_wire::mutant!(EvictionOnlyDropsWatches) {
                self.delivery.watches_mut().drop_conn(*id, usize::MAX);
                continue;
            }

            let watch_bytes = self.watches().memory_of(*id);
            self.with_conn(*id, |shard, conn| {
                shard.cx.close_for_memory(conn, watch_bytes)
            });
        }
    }

    /// Returns the memory and the address of the client that holds the most, once clients hold half
    /// of what they may. Takes time linear in the number of connections.
    pub fn largest_client(&self) -> Option<(u64, SocketAddr)> {
        if self.cx.budgets.pool().client_percent() < 50 {
            return None;
        }

        // Estimating each connection's part of shared paths would take too long.
        let conn = self
            .conns()
            .max_by_key(|conn| conn.buffer_bytes() + self.watches().bytes_of(conn.id))?;
        let bytes = conn.buffer_bytes() + self.watches().memory_of(conn.id);
        Some((bytes as u64, conn.peer))
    }

    /// Returns whether the host must close this closing connection at once, so that its send in
    /// flight frees its buffer.
    pub fn is_aborted(&self, id: ConnId) -> bool {
        self.cx
            .conns
            .get(id)
            .is_some_and(|conn| conn.output.is_aborted())
    }
}

impl ShardContext {
    /// Returns the shard's buffers, including those of `conn`, which is checked out.
    #[inline]
    fn buffer_bytes_with(&self, conn: &ClientConn) -> u64 {
        self.conns.usage().buffer_bytes() + conn.buffer_bytes() as u64
    }

    /// Returns whether the rest of a long frame may be received.
    pub(crate) fn has_memory_for_frame(&mut self, conn: &mut ClientConn) -> bool {
        let buffer_bytes = self.buffer_bytes_with(conn);
        let since_ms = conn.memory_wait.on_frame_asks(self.now_ms);

        let grant = self.budgets.grant();
        if buffer_bytes >= grant.pause_at_bytes {
            self.budgets.waiters.on_shortage(self.iteration);
            self.budgets.waiters.on_frame_waits(since_ms, self.now_ms);
        } else if since_ms <= grant.frame_cutoff_ms && !self.would_overtake(conn) {
            return true;
        }

        conn.wait_for_memory(self.now_ms)
            .is_some_and(|deadline_ms| self.admit_overdue(buffer_bytes, deadline_ms))
    }

    fn admit_overdue(&mut self, buffer_bytes: u64, client_deadline_ms: u64) -> bool {
        if falconer_wire::mutant!(OverdueRequestsKeepWaiting) {
            return false;
        }

        let grant = self.budgets.grant();
        // During an eviction, the request could make its own connection the largest.
        let has_memory = buffer_bytes < grant.overdue_pause_at_bytes && grant.eviction.is_none();
        self.budgets
            .waiters
            .admit_overdue(has_memory, client_deadline_ms, self.now_ms)
    }

    /// Returns whether a request is overdue, or others wait and this one has not queued behind them.
    /// A client that pipelines would otherwise take back whatever its previous request has freed.
    #[inline]
    pub(crate) fn would_overtake(&self, conn: &ClientConn) -> bool {
        let waiters = &self.budgets.waiters;
        let is_newcomer = waiters.is_contended(self.iteration) && !conn.memory_wait.has_deadline();
        is_newcomer || waiters.has_overdue(self.now_ms)
    }

    /// Returns whether a long response may be built. `own_bytes`: the present and expected output
    /// of the connection that is checked out.
    #[inline]
    pub(crate) fn has_memory_for_response(&self, own_bytes: usize) -> bool {
        let usage = self.conns.usage();
        let own_bytes = own_bytes as u64;
        let queued_bytes = usage.queued_bytes + own_bytes;
        queued_bytes < self.budgets.queued.available()
            && (queued_bytes + usage.promised_bytes < LITTLE_OUTPUT_BYTES
                || usage.buffer_bytes() + own_bytes < self.budgets.grant().pause_at_bytes)
    }

    /// Returns whether the response to an overdue request may be built. A limit that an operator
    /// has set still holds.
    #[cold]
    pub(crate) fn admit_overdue_response(&mut self, client_deadline_ms: u64) -> bool {
        let usage = self.conns.usage();
        usage.queued_bytes < self.budgets.queued.available()
            && self.admit_overdue(usage.buffer_bytes(), client_deadline_ms)
    }

    /// Returns whether the next long read may start.
    #[inline]
    pub(crate) fn has_memory_for_long_read(&mut self) -> bool {
        if self.has_memory_for_response(0) {
            return true;
        }

        let deadlines = self.long_reads.waiting_conns().filter_map(|id| {
            let conn = self
                .conns
                .get_mut(id)
                .filter(|conn| conn.output.in_flight() == 0)?;
            conn.wait_for_memory(self.now_ms)
        });
        deadlines
            .min()
            .is_some_and(|deadline_ms| self.admit_overdue_response(deadline_ms))
    }

    /// Returns the unread output at which the connection's requests wait.
    #[inline]
    pub(crate) fn output_bytes_max(&self, conn: &ClientConn) -> usize {
        let queued_bytes = self.conns.queued_bytes_with(conn) + self.budgets.queued.elsewhere;
        self.config.bounds.output_bytes(queued_bytes)
    }

    /// Closes a connection with much unread output if no memory is left. For output that cannot
    /// wait until the largest connection is found.
    #[inline]
    pub(crate) fn close_if_exhausted(&mut self, conn: &mut ClientConn) {
        if conn.output.unsent() as u64 > SMALL_SHARE
            && self.buffer_bytes_with(conn) > self.budgets.grant().exhausted_at_bytes
            && conn.phase == ConnPhase::Open
        {
            self.close_for_memory(conn, 0);
        }
    }

    /// Closes a connection with much waiting input if no memory is left. A pause stops only the next
    /// receive, and a burst on thousands of connections outruns the eviction.
    #[inline]
    pub(crate) fn close_sender_if_exhausted(&mut self, conn: &mut ClientConn) {
        if conn.unparsed() > SPARE_BYTES_MAX
            && self.buffer_bytes_with(conn) > self.budgets.grant().input_exhausted_at_bytes
            && conn.phase == ConnPhase::Open
        {
            falconer_wire::mark!("connection closed for lack of memory");
            self.close_for_memory(conn, 0);
        }
    }

    /// Every client library reports a disconnect and sets its watches again, whereas many ignore
    /// an error in a response. The session stays, so that the client can move to another server.
    #[cold]
    fn close_for_memory(&mut self, conn: &mut ClientConn, watch_bytes: usize) {
        if conn.phase == ConnPhase::Closing {
            conn.output.abort();
            return self.actions.push(ShardAction::Close(conn.id));
        }

        let requests = conn.unparsed().max(conn.memory_wait.admitted_bytes()) + conn.identity_bytes;
        let output = conn.queued() + conn.held_reply_bytes();
        let limit =
            if watch_bytes + conn.output.event_bytes() > (watch_bytes + requests + output) / 2 {
                ClientLimit::Events
            } else if requests > output {
                ClientLimit::Unparsed
            } else {
                ClientLimit::Queued
            };

        let [watches, requests, output] = [watch_bytes, requests, output].map(|bytes| bytes >> 10);
        let reason = format_args!(
            "memory is short, and it holds {watches} KiB of watches, {requests} KiB of requests \
             and identities, and {output} KiB of unread output"
        );
        self.close_at_limit(conn, limit, reason);
        conn.output.abort();
    }

    /// Delays an addauth that leads to large identities while memory is short and such identities
    /// fill the reserve. Closing its connection later would not be enough: the sequencer keeps a
    /// second copy until the session ends.
    pub(crate) fn check_memory_for_identities(
        &self,
        conn: &ClientConn,
        credential_bytes: usize,
    ) -> Result<(), WaitReason> {
        const RETRY_MS: u64 = 100;

        let is_large = conn.ids.encoded().len() + credential_bytes > SPARE_BYTES_MAX;
        if is_large
            && let Some(reserve_bytes) = self.budgets.grant().reserve_bytes
            && 2 * self.sessions.identity_bytes() >= reserve_bytes
        {
            return Err(WaitReason::Until(self.now_ms + RETRY_MS));
        }
        Ok(())
    }

    pub(crate) fn has_memory_for_connection(&self, counts: ConnectionCounts) -> bool {
        self.may_add(counts.total as u64 * SOCKET_BYTES, || counts.from_address)
    }

    pub(crate) fn has_memory_for_session(&self, conn: &ClientConn) -> bool {
        let all_bytes = self.state.session_count() as u64 * SESSION_BYTES;
        self.may_add(all_bytes, || self.sessions.count_of_address(conn))
    }

    /// Connections and sessions are all equally small, so the largest consumer is an address.
    fn may_add(&self, all_bytes: u64, of_address: impl FnOnce() -> usize) -> bool {
        let grant = self.budgets.grant();
        grant
            .reserve_bytes
            .is_none_or(|reserve| all_bytes < reserve)
            || (!grant.is_exhausted && of_address() < FEW_PER_ADDRESS)
    }
}
