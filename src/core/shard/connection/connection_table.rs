//! The connections of one shard, and the totals of what they hold.
//!
//! The shard checks a connection out of the table to work on it. [`ConnectionUsage`] is always the
//! sum over the connections that are checked in, so the code that changes a connection never
//! adjusts a total.

use super::conn::{ClientConn, ConnPhase, ConnStats};
use crate::conn_id::ConnId;
use falconer_wire::prefetch;
use std::net::SocketAddr;

/// Resources that connections hold. The first four fields are those of the same names in `ShardReport`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct ConnectionUsage {
    pub unparsed_bytes: u64,
    pub queued_bytes: u64,
    pub held_bytes: u64,
    pub outstanding: u64,
    pub promised_bytes: u64,
    pub identity_bytes: u64,
    /// Long frames that have been given memory and are not yet executed.
    pub admitted_frames: u64,
}

impl ConnectionUsage {
    fn update(&mut self, conn: &ClientConn, change: impl Fn(u64, u64) -> u64) {
        self.unparsed_bytes = change(self.unparsed_bytes, conn.unparsed() as u64);
        self.queued_bytes = change(self.queued_bytes, conn.queued() as u64);
        self.held_bytes = change(self.held_bytes, conn.held() as u64);
        self.outstanding = change(self.outstanding, conn.pending.len() as u64);
        self.identity_bytes = change(self.identity_bytes, conn.identity_bytes as u64);
        let has_frame = conn.memory_wait.admitted_bytes() > 0;
        if has_frame || conn.held_reply_bytes() > 0 {
            self.promised_bytes = change(self.promised_bytes, conn.promised_bytes() as u64);
            self.admitted_frames = change(self.admitted_frames, has_frame.into());
        }
    }

    pub(crate) fn buffer_bytes(&self) -> u64 {
        self.unparsed_bytes + self.queued_bytes + self.promised_bytes + self.identity_bytes
    }
}

#[derive(Default)]
pub(crate) struct ConnectionTable {
    /// `None` if the slot is free or its connection is checked out.
    slots: Vec<Option<Box<ClientConn>>>,
    /// The ids of the next connections: a free slot with its next generation.
    free: Vec<ConnId>,
    usage: ConnectionUsage,
}

impl ConnectionTable {
    pub(crate) fn insert(&mut self, peer: SocketAddr, entropy: [u8; 16], now_ms: u64) -> ConnId {
        let id = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            ConnId::new(self.slots.len() as u32 - 1, 0)
        });
        self.check_in(Box::new(ClientConn::new(id, peer, entropy, now_ms)));
        id
    }

    /// Frees the slot of a connection that is checked out.
    pub(crate) fn release(&mut self, id: ConnId) {
        assert!(
            self.slots[id.slot()].is_none(),
            "{id:?} is still in the table"
        );
        self.free.push(id.successor());
    }

    #[inline]
    pub(crate) fn check_out(&mut self, id: ConnId) -> Option<Box<ClientConn>> {
        let conn = self
            .slots
            .get_mut(id.slot())?
            .take_if(|conn| conn.id == id)?;
        self.usage.update(&conn, |total, own| total - own);
        Some(conn)
    }

    #[inline]
    pub(crate) fn check_in(&mut self, conn: Box<ClientConn>) {
        self.usage.update(&conn, |total, own| total + own);
        let slot = &mut self.slots[conn.id.slot()];
        debug_assert!(slot.is_none());
        *slot = Some(conn);
    }

    pub(crate) fn get(&self, id: ConnId) -> Option<&ClientConn> {
        self.slots
            .get(id.slot())?
            .as_deref()
            .filter(|conn| conn.id == id)
    }

    /// Starts loading a connection that is about to be used into the CPU cache.
    #[inline]
    pub(crate) fn prefetch(&self, id: ConnId) {
        for conn in self.slots.get(id.slot()).into_iter().flatten() {
            prefetch::value::<ClientConn>(conn);
        }
    }

    /// Borrows a connection in place, for changes that do not affect its usage.
    pub(crate) fn get_mut(&mut self, id: ConnId) -> Option<&mut ClientConn> {
        self.slots
            .get_mut(id.slot())?
            .as_deref_mut()
            .filter(|conn| conn.id == id)
    }

    /// Takes a connection's next bytes to send.
    #[inline]
    pub(crate) fn take_output(&mut self, id: ConnId) -> Vec<u8> {
        let Some(conn) = self.get_mut(id) else {
            return Vec::new();
        };
        let before = conn.output.unsent();
        let output = conn.take_output();
        let after = conn.output.unsent();
        self.usage.queued_bytes = self.usage.queued_bytes + after as u64 - before as u64;
        output
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &ClientConn> {
        self.slots.iter().flatten().map(|conn| &**conn)
    }

    pub(crate) fn id_in_slot(&self, slot: usize) -> Option<ConnId> {
        self.slots[slot].as_ref().map(|conn| conn.id)
    }

    pub(crate) fn slot_count(&self) -> usize {
        self.slots.len()
    }

    /// Returns the number of connections, including those checked out.
    pub(crate) fn count(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub(crate) fn usage(&self) -> &ConnectionUsage {
        &self.usage
    }

    /// Returns the total queued bytes, including those of `conn`, which is checked out.
    pub(crate) fn queued_bytes_with(&self, conn: &ClientConn) -> u64 {
        self.usage.queued_bytes + conn.queued() as u64
    }

    /// Returns `bytes` for each connection that is not closing.
    pub(crate) fn sizes(
        &self,
        bytes: fn(&ClientConn) -> usize,
    ) -> impl Iterator<Item = (usize, ConnId)> {
        self.iter()
            .filter(|conn| conn.phase != ConnPhase::Closing)
            .map(move |conn| (bytes(conn), conn.id))
    }

    pub(crate) fn reset_stats(&mut self) {
        for conn in self.slots.iter_mut().flatten() {
            conn.stats = ConnStats::default();
        }
    }

    pub(crate) fn assert_invariants(&self) {
        assert_eq!(
            self.iter().count(),
            self.count(),
            "a connection is still checked out"
        );
        let mut sum = ConnectionUsage::default();
        for conn in self.iter() {
            sum.update(conn, |total, own| total + own);
            assert!(
                conn.phase != ConnPhase::Closing || conn.memory_wait.admitted_bytes() == 0,
                "memory is promised to a closed connection"
            );
        }
        assert_eq!(self.usage, sum);
    }
}
