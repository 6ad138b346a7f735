//! Enforces the limits on the total memory of connections, which all shards share (`budgets`), by closing the largest connections.

use super::Shard;
use super::client_limit::ClientLimit;
use super::conn::ClientConn;
use super::context::ShardContext;
use falconer_wire::limits::SMALL_SHARE;
use std::sync::Arc;

/// How long queued bytes may stay over their limit before the largest connections are closed.
const MEMORY_GRACE_MS: u64 = 1000;

impl Shard {
    /// Publishes this shard's use of the server-wide budgets, and lowers its limits to what the other shards leave.
    pub(super) fn exchange_usage(&mut self) {
        let usage = self.ctx.conns.usage();
        if self.ctx.budgets.exchange(usage.unparsed_bytes, usage.queued_bytes, self.watches().bytes() as u64) {
            self.ctx.apply_budgets();
        }
    }

    /// Enforces the shared limit on partially received requests by closing the connection with the largest.
    pub(super) fn enforce_unparsed_limit(&mut self, conn: &mut ClientConn) {
        let total = self.ctx.conns.usage().unparsed_bytes + conn.unparsed() as u64;
        if total <= self.ctx.config.bounds.unparsed_bytes_max as u64 || conn.unparsed() as u64 <= SMALL_SHARE {
            return;
        }
        match self.ctx.conns.largest(ClientConn::unparsed).filter(|(bytes, _)| *bytes > conn.unparsed()) {
            Some((_, id)) => self.with_conn(id, |shard, conn| shard.ctx.close_at_unparsed_limit(conn)),
            None => self.ctx.close_at_unparsed_limit(conn),
        }
    }

    /// Enforces that limit for connections that have stopped sending, because it falls when another shard needs memory.
    pub(super) fn shed_unparsed(&mut self) {
        let mut total = self.ctx.conns.usage().unparsed_bytes;
        let partial_bytes = |conn: &ClientConn| if conn.paused { 0 } else { conn.unparsed() };
        while self.ctx.budgets.unparsed.available() < self.ctx.budgets.unparsed.total
            && total > self.ctx.config.bounds.unparsed_bytes_max as u64
            && let Some((own, id)) = self.ctx.conns.largest(partial_bytes).filter(|(own, _)| *own as u64 > SMALL_SHARE)
        {
            total -= own as u64;
            self.with_conn(id, |shard, conn| shard.ctx.close_at_unparsed_limit(conn));
        }
    }

    /// Enforces the shared limit on unread responses. If it stays exceeded for `MEMORY_GRACE_MS`, closes the largest connections.
    pub(super) fn enforce_queued_limit(&mut self) {
        let (mut total, limit) = (self.ctx.conns.usage().queued_bytes, self.ctx.budgets.queued.total);
        let since_ms = self.queued_limit_reached_ms.take().unwrap_or(self.ctx.now_ms);
        if total < self.ctx.budgets.queued.available() {
            return;
        }
        if self.ctx.now_ms - since_ms < MEMORY_GRACE_MS {
            self.queued_limit_reached_ms = Some(since_ms);
            return;
        }
        while total > self.ctx.budgets.queued.retained(limit / 8 * 7)
            && let Some((own, id)) = self.ctx.conns.largest(ClientConn::queued).filter(|(own, _)| *own as u64 > SMALL_SHARE)
        {
            total -= own as u64;
            let reason = format_args!("{own} bytes unread; the total exceeds queued_bytes_max ({limit})");
            self.with_conn(id, |shard, conn| shard.ctx.close_at_limit(conn, ClientLimit::Queued, reason));
        }
    }
}

impl ShardContext {
    pub(super) fn apply_budgets(&mut self) {
        let bounds = &mut Arc::make_mut(&mut self.config).bounds;
        bounds.unparsed_bytes_max = self.budgets.unparsed.retained(self.budgets.unparsed.total) as usize;
        bounds.queued_bytes_max = self.budgets.queued.available() as usize;
        bounds.watch_bytes_max = self.budgets.watches.available() as usize;
    }

    fn close_at_unparsed_limit(&mut self, conn: &mut ClientConn) {
        let (own, limit) = (conn.unparsed(), self.budgets.unparsed.total);
        let reason = format_args!("partial request of {own} bytes; the total exceeds unparsed_bytes_max ({limit})");
        self.close_at_limit(conn, ClientLimit::Unparsed, reason);
    }
}
