//! Enforces an operator's limits on the total of partial requests and of unread responses, by
//! closing the largest connections.

use super::client_limit::ClientLimit;
use crate::conn_id::ConnId;
use crate::shard::Shard;
use crate::shard::connection::conn::ClientConn;
use crate::shard::context::ShardContext;
use crate::watch::Watches;
use falconer_wire::limits::SMALL_SHARE;
use std::collections::BinaryHeap;

/// How long queued bytes may stay over their limit before the largest connections are closed.
const MEMORY_GRACE_MS: u64 = 1000;

impl Shard {
    /// Enforces the shared limit on partially received requests by closing the connection with the
    /// largest.
    #[inline]
    pub(crate) fn enforce_unparsed_limit(&mut self, conn: &mut ClientConn) {
        let total = self.cx.conns.usage().unparsed_bytes + conn.unparsed() as u64;
        if conn.unparsed() as u64 > SMALL_SHARE && total > self.cx.unparsed_bytes_max() {
            self.close_largest_unparsed(conn);
        }
    }

    #[cold]
    fn close_largest_unparsed(&mut self, conn: &mut ClientConn) {
        match self
            .cx
            .conns
            .sizes(ClientConn::unparsed)
            .max()
            .filter(|(bytes, _)| *bytes > conn.unparsed())
        {
            Some((_, id)) => {
                self.with_conn(id, |shard, conn| shard.cx.close_at_unparsed_limit(conn))
            }
            None => self.cx.close_at_unparsed_limit(conn),
        }
    }
}

/// The shared limit on unread responses.
#[derive(Default)]
pub(crate) struct QueuedLimit {
    reached_ms: Option<u64>,
}

impl QueuedLimit {
    /// Returns the connections to close once the limit has been exceeded for `MEMORY_GRACE_MS`.
    pub(crate) fn exceeded_by(&mut self, cx: &ShardContext) -> Vec<ConnId> {
        let total = cx.conns.usage().queued_bytes;
        let budget = &cx.budgets.queued;
        let since_ms = self.reached_ms.take().unwrap_or(cx.now_ms);
        if total < budget.available() {
            return Vec::new();
        }
        if cx.now_ms - since_ms < MEMORY_GRACE_MS {
            self.reached_ms = Some(since_ms);
            return Vec::new();
        }
        cx.largest_holders(
            total.saturating_sub(budget.retained(budget.total / 8 * 7)),
            ClientConn::queued,
        )
    }
}

impl ShardContext {
    /// Publishes this shard's use of the server-wide budgets, and reads that of the others.
    pub(crate) fn exchange_usage(&mut self, watches: &mut Watches) {
        let usage = self.conns.usage();
        if self.budgets.exchange(
            usage.unparsed_bytes,
            usage.queued_bytes,
            watches.bytes() as u64,
        ) {
            watches.bytes_elsewhere = self.budgets.watches.elsewhere as usize;
        }
    }

    /// Returns this shard's part of the limit on partial requests.
    pub(crate) fn unparsed_bytes_max(&self) -> u64 {
        self.budgets.unparsed.retained(self.budgets.unparsed.total)
    }

    /// Returns the connections to close after the limit on partial requests has fallen because
    /// another shard needs memory. They may have stopped sending.
    pub(crate) fn over_unparsed_limit(&self) -> Vec<ConnId> {
        if self.budgets.unparsed.available() >= self.budgets.unparsed.total {
            return Vec::new();
        }
        let excess = self
            .conns
            .usage()
            .unparsed_bytes
            .saturating_sub(self.unparsed_bytes_max());
        self.largest_holders(excess, |conn| if conn.paused { 0 } else { conn.unparsed() })
    }

    /// Returns the fewest connections that together hold `excess` bytes, largest first. Never
    /// selects one with at most `SMALL_SHARE`.
    fn largest_holders(&self, mut excess: u64, bytes: fn(&ClientConn) -> usize) -> Vec<ConnId> {
        if excess == 0 {
            return Vec::new();
        }
        let mut holders: BinaryHeap<_> = self
            .conns
            .sizes(bytes)
            .filter(|(own, _)| *own as u64 > SMALL_SHARE)
            .collect();
        let mut selected = Vec::new();
        while excess > 0
            && let Some((own, id)) = holders.pop()
        {
            excess = excess.saturating_sub(own as u64);
            selected.push(id);
        }
        selected
    }

    pub(crate) fn close_at_queued_limit(&mut self, conn: &mut ClientConn) {
        let own = conn.queued();
        let limit = self.budgets.queued.total;
        self.close_at_limit(
            conn,
            ClientLimit::Queued,
            format_args!("{own} bytes unread; the total exceeds queued_bytes_max ({limit})"),
        );
    }

    pub(crate) fn close_at_unparsed_limit(&mut self, conn: &mut ClientConn) {
        let own = conn.unparsed();
        let limit = self.budgets.unparsed.total;
        let reason = format_args!(
            "partial request of {own} bytes; the total exceeds unparsed_bytes_max ({limit})"
        );
        self.close_at_limit(conn, ClientLimit::Unparsed, reason);
    }
}
