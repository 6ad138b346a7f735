//! Keeps the leader from committing more than any member of the ensemble can hold in memory.
//!
//! Each server announces its limits on every link, and the leader enforces the lowest among the members. A member that is down must
//! apply the same writes later, so its last announcement stays in force. Release 0.1.0 announces nothing.

use super::*;
use crate::zab::ZabEffect;
use crate::zab::message::{EncodedPeerMessage, PeerDecodeError};
use falconer_wire::version;
use std::collections::BTreeSet;

/// A loaded tree takes at most about this many times the size of its snapshot.
const SNAPSHOT_EXPANSION: usize = 2;
/// Restarting to free the old tree is worthwhile if that takes at least this fraction of the memory.
const WORTH_FREEING_DIVISOR: usize = 8;

/// The memory that one server has for trees.
///
/// ```text
/// length u32 | kind u8 | tree_bytes u64 | peak_bytes u64
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryLimits {
    /// Size of the tree above which writes that could grow it are rejected.
    tree_bytes: usize,
    /// Limit on the old and the new tree together, while one replaces the other.
    peak_bytes: usize,
}

impl MemoryLimits {
    /// The message kind, which no `PeerMessage` uses.
    pub const KIND: u8 = 29;
    const UNLIMITED: MemoryLimits = MemoryLimits { tree_bytes: usize::MAX, peak_bytes: usize::MAX };

    fn encode(self) -> EncodedPeerMessage {
        let fields = [&[MemoryLimits::KIND][..], &(self.tree_bytes as u64).to_le_bytes(), &(self.peak_bytes as u64).to_le_bytes()].concat();
        EncodedPeerMessage { head: Arc::new([&(fields.len() as u32).to_le_bytes()[..], &fields].concat()), batch: None }
    }

    /// Decodes a frame without its length prefix.
    fn decode(fields: &[u8]) -> Result<MemoryLimits, PeerDecodeError> {
        let [MemoryLimits::KIND, numbers @ ..] = fields else { return Err(PeerDecodeError::Shape) };
        let ([tree, peak], []) = numbers.as_chunks::<8>() else { return Err(PeerDecodeError::Shape) };
        let bytes = |number: &[u8; 8]| usize::try_from(u64::from_le_bytes(*number)).unwrap_or(usize::MAX);
        Ok(MemoryLimits { tree_bytes: bytes(tree), peak_bytes: bytes(peak) })
    }
}

/// The memory limits of this server and its peers.
pub(super) struct EnsembleMemory {
    own: MemoryLimits,
    /// The configured limit of the tree, which `own` is below while the process is short of memory.
    configured_tree_bytes: usize,
    /// Peers whose latest link accepts announcements.
    listeners: BTreeSet<u16>,
    peers: BTreeMap<u16, MemoryLimits>,
    /// The memory of the tree as last reported, and whether it exceeds the limit of some member.
    used_bytes: usize,
    is_full: bool,
}

impl EnsembleMemory {
    pub fn new(tree_bytes: usize) -> EnsembleMemory {
        EnsembleMemory {
            own: MemoryLimits { tree_bytes, ..MemoryLimits::UNLIMITED },
            configured_tree_bytes: tree_bytes,
            listeners: BTreeSet::new(),
            peers: BTreeMap::new(),
            used_bytes: 0,
            is_full: false,
        }
    }

    fn announcement(&self, peer: u16) -> SequencerEffect {
        SequencerEffect::Replication(ZabEffect::Send { peer, message: self.own.encode() })
    }
}

impl Sequencer {
    /// Limits the memory of the old and the new tree together, while a restore or a peer's snapshot replaces the tree. Call before the
    /// first link comes up.
    pub fn set_peak_bytes_max(&mut self, bytes: usize) {
        self.memory.own.peak_bytes = bytes;
    }

    /// Returns false if the current tree must be freed before a snapshot of this size is loaded.
    pub(crate) fn can_load_beside(&self, tree_bytes: usize, snapshot_bytes: u64) -> bool {
        let (needed, max) = ((snapshot_bytes as usize).saturating_mul(SNAPSHOT_EXPANSION), self.memory.own.peak_bytes);
        tree_bytes.saturating_add(needed) <= max || tree_bytes < max / WORTH_FREEING_DIVISOR
    }

    /// Announces this server's limits on a new link, and forgets those of the peer's previous run.
    pub(super) fn announce_memory(&mut self, peer: u16, version: u16) {
        self.memory.peers.remove(&peer);
        self.memory.listeners.remove(&peer);
        if version >= version::LINK_EXTENSIONS && self.memory.own != MemoryLimits::UNLIMITED {
            self.memory.listeners.insert(peer);
            self.effects.push_back(self.memory.announcement(peer));
        }
    }

    /// Keeps the tree within `bytes` as well as its configured limit, and announces a change.
    pub(crate) fn cap_tree_bytes(&mut self, bytes: usize) {
        let memory = &mut self.memory;
        let (old, new) = (memory.own.tree_bytes, bytes.min(memory.configured_tree_bytes));
        if new == old {
            return;
        }
        if old == memory.configured_tree_bytes {
            tracing::warn!(tree_limit_mib = new >> 20, "the process is short of memory; lowering the limit of the tree");
        } else if new == memory.configured_tree_bytes {
            tracing::info!(tree_limit_mib = new >> 20, "the limit of the tree is back at its configured value");
        }
        memory.own.tree_bytes = new;
        self.effects.extend(memory.listeners.iter().map(|peer| memory.announcement(*peer)));
    }

    /// Whether writes that could grow the tree are rejected for lack of memory on some member.
    pub fn is_tree_full(&self) -> bool {
        self.memory.is_full
    }

    pub(super) fn on_memory_announcement(&mut self, peer: u16, fields: &[u8]) -> Result<(), PeerDecodeError> {
        self.memory.peers.insert(peer, MemoryLimits::decode(fields)?);
        Ok(())
    }

    /// Returns the lowest value of a limit among this server and the members, and the server that has it.
    fn lowest(&self, limit: fn(&MemoryLimits) -> usize) -> (usize, u16) {
        let is_member = |peer: u16| self.lists.membership().is_some_and(|members| members.get(peer).is_some());
        let peers = self.memory.peers.iter().filter(|(peer, _)| is_member(**peer));
        let own = (limit(&self.memory.own), self.server());
        peers.map(|(peer, limits)| (limit(limits), *peer)).fold(own, Ord::min)
    }

    pub(super) fn check_memory_limit(&mut self, bytes: usize) {
        self.memory.used_bytes = bytes;
        let (max, server) = self.lowest(|limits| limits.tree_bytes);
        match std::mem::replace(&mut self.memory.is_full, bytes > max) {
            false if bytes > max => {
                tracing::warn!(tree_mib = bytes >> 20, server, "tree memory exceeds limits.tree_bytes_max; only deletes are accepted");
            }
            true if bytes <= max => tracing::info!(tree_mib = bytes >> 20, "tree memory is below its limit; writes are accepted again"),
            _ => {}
        }
    }

    /// Returns whether every member can build the tree that `session` has staged, next to the current one.
    pub(super) fn can_afford_replacement(&self, state: &TreeView, session: i64) -> bool {
        // Proposals that are not applied yet may be further parts.
        let pending = self.proposals.unpublished_bytes();
        let needed = self.memory.used_bytes + pending + state.replacement_bytes(session) + SNAPSHOT_EXPANSION * pending;
        let (max, server) = self.lowest(|limits| limits.peak_bytes);
        if needed > max {
            tracing::warn!(
                server,
                needed_mib = needed >> 20,
                available_mib = max >> 20,
                "restore rejected: a server lacks the memory for it"
            );
        }
        needed <= max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_announcement_decodes() {
        let limits = MemoryLimits { tree_bytes: 3 << 20, peak_bytes: usize::MAX };
        let fields = &limits.encode().to_frame()[4..];
        assert_eq!(MemoryLimits::decode(fields), Ok(limits));
        assert!((0..fields.len()).all(|len| MemoryLimits::decode(&fields[..len]).is_err()));
        assert!(MemoryLimits::decode(&[fields, &[0]].concat()).is_err());
    }
}
