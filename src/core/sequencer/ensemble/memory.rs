//! Keeps the leader from committing more than any member of the ensemble can hold in memory.
//!
//! Each server announces its limits on every link, and the leader enforces the lowest among the
//! members. A member that is down must apply the same writes later, so its last announcement stays
//! in force.

use super::message::SequencerMessage;
use falconer_tree::TreeView;
use falconer_wire::members::Members;
use falconer_wire::mutant;
use falconer_zab::message::EncodedPeerMessage;
use std::collections::{BTreeMap, BTreeSet};

/// A loaded tree takes at most about this many times the size of its snapshot.
const SNAPSHOT_EXPANSION: usize = 2;
/// Restarting to free the old tree is worthwhile if that takes at least this fraction of the
/// memory.
const WORTH_FREEING_DIVISOR: usize = 8;

/// The memory that one server has for trees.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryLimits {
    /// Size of the tree above which writes that could grow it are rejected.
    pub(crate) tree_bytes: usize,
    /// Limit on the old and the new tree together, while one replaces the other.
    pub(crate) peak_bytes: usize,
}

impl MemoryLimits {
    const UNLIMITED: MemoryLimits = MemoryLimits {
        tree_bytes: usize::MAX,
        peak_bytes: usize::MAX,
    };

    fn encode(self) -> EncodedPeerMessage {
        EncodedPeerMessage::new(&SequencerMessage::MemoryLimits(self))
    }
}

/// The memory limits of this server and its peers.
pub(crate) struct EnsembleMemory {
    server: u16,
    own: MemoryLimits,
    /// The configured limit of the tree, which `own` is below while the process is short of memory.
    configured_tree_bytes: usize,
    /// What the rest of the process leaves for the tree and its old versions, as the host last
    /// measured it.
    available_bytes: usize,
    /// Peers whose latest link accepts announcements.
    listeners: BTreeSet<u16>,
    peers: BTreeMap<u16, MemoryLimits>,
    /// At most the lowest limit of the tree in `peers`.
    peer_tree_bytes_min: usize,
    /// The memory of the tree as last reported: of its current version, and of older ones.
    live_bytes: usize,
    pinned_bytes: usize,
    is_full: bool,
}

impl EnsembleMemory {
    pub(crate) fn new(server: u16, tree_bytes: usize, peak_bytes: usize) -> EnsembleMemory {
        EnsembleMemory {
            server,
            own: MemoryLimits {
                tree_bytes,
                peak_bytes,
            },
            configured_tree_bytes: tree_bytes,
            available_bytes: usize::MAX,
            listeners: BTreeSet::new(),
            peers: BTreeMap::new(),
            peer_tree_bytes_min: usize::MAX,
            live_bytes: 0,
            pinned_bytes: 0,
            is_full: false,
        }
    }

    pub(crate) fn set_peak_bytes_max(&mut self, bytes: usize) {
        self.own.peak_bytes = bytes;
    }

    /// Whether the current version of the tree exceeds the limit of some member.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Returns the memory that is left for old versions: the unused part of the tree's limit, and a
    /// third of that limit from the clients' share.
    pub(crate) fn spare_bytes(&self) -> usize {
        let with_clients = self
            .configured_tree_bytes
            .saturating_add(self.configured_tree_bytes / 3);
        with_clients
            .min(self.own.peak_bytes)
            .min(self.available_bytes)
            .saturating_sub(self.live_bytes)
    }

    pub(crate) fn can_load_beside(&self, tree_bytes: usize, snapshot_bytes: u64) -> bool {
        let needed = (snapshot_bytes as usize).saturating_mul(SNAPSHOT_EXPANSION);
        let max = self.own.peak_bytes;
        tree_bytes.saturating_add(needed) <= max || tree_bytes < max / WORTH_FREEING_DIVISOR
    }

    /// Forgets the limits of the peer's previous run, and returns the announcement to send on the
    /// new link.
    pub(crate) fn on_peer_up(&mut self, peer: u16) -> Option<EncodedPeerMessage> {
        self.peers.remove(&peer);
        self.listeners.remove(&peer);
        (self.own != MemoryLimits::UNLIMITED).then(|| {
            self.listeners.insert(peer);
            self.own.encode()
        })
    }

    pub(crate) fn on_announcement(&mut self, peer: u16, limits: MemoryLimits) {
        self.peers.insert(peer, limits);
        let tree_limits = self.peers.values().map(|limits| limits.tree_bytes);
        self.peer_tree_bytes_min = tree_limits.fold(usize::MAX, Ord::min);
    }

    /// Keeps the tree within `bytes` as well as its configured limit. Its current version may also
    /// take the `client_bytes` that closing connections would free. Returns the announcements to
    /// send.
    pub(crate) fn set_available_bytes(
        &mut self,
        bytes: usize,
        client_bytes: usize,
    ) -> Vec<(u16, EncodedPeerMessage)> {
        self.available_bytes = bytes;
        let old = self.own.tree_bytes;
        let new = bytes
            .saturating_add(client_bytes)
            .min(self.configured_tree_bytes);
        if new == old {
            return Vec::new();
        }
        if old == self.configured_tree_bytes {
            tracing::warn!(
                tree_limit_mib = new >> 20,
                "the process is short of memory; lowering the limit of the tree"
            );
        } else if new == self.configured_tree_bytes {
            tracing::info!(
                tree_limit_mib = new >> 20,
                "the limit of the tree is back at its configured value"
            );
        }
        self.own.tree_bytes = new;
        self.listeners
            .iter()
            .map(|peer| (*peer, self.own.encode()))
            .collect()
    }

    /// Returns the lowest value of a limit among this server and the members, and the server that
    /// has it.
    fn lowest(&self, members: Option<&Members>, limit: fn(&MemoryLimits) -> usize) -> (usize, u16) {
        let is_member = |peer: u16| {
            members.is_some_and(|members| members.get(peer).is_some())
                || mutant!(RemovedServerLimitsTree)
        };
        let peers = self.peers.iter().filter(|(peer, _)| is_member(**peer));
        peers
            .map(|(peer, limits)| (limit(limits), *peer))
            .fold((limit(&self.own), self.server), Ord::min)
    }

    pub(crate) fn on_applied(
        &mut self,
        live_bytes: usize,
        pinned_bytes: usize,
        members: Option<&Members>,
    ) {
        self.live_bytes = live_bytes;
        self.pinned_bytes = pinned_bytes;
        let is_below_every_limit =
            live_bytes + pinned_bytes <= self.own.tree_bytes.min(self.peer_tree_bytes_min);
        if is_below_every_limit && !self.is_full {
            return;
        }

        let (max, server) = self.lowest(members, |limits| limits.tree_bytes);
        let tree_mib = live_bytes >> 20;
        let is_full = live_bytes
            + if mutant!(PinnedVersionsFillTree) {
                pinned_bytes
            } else {
                0
            }
            > max;
        match (std::mem::replace(&mut self.is_full, is_full), is_full) {
            (false, true) => tracing::warn!(
                tree_mib,
                server,
                "tree memory exceeds limits.tree_bytes_max; rejecting writes that grow it"
            ),
            (true, false) => tracing::info!(
                tree_mib,
                "tree memory is below its limit; writes are accepted again"
            ),
            _ => {}
        }
    }

    /// Returns whether every member can build the tree that `session` has staged, next to the
    /// current one. `pending`: the size of the proposals that are not applied yet, which may be
    /// further parts.
    pub(crate) fn can_afford_replacement(
        &self,
        state: &TreeView,
        session: i64,
        pending: usize,
        members: Option<&Members>,
    ) -> bool {
        let needed = self.live_bytes
            + self.pinned_bytes
            + pending
            + state.replacement_bytes(session)
            + SNAPSHOT_EXPANSION * pending;
        let (max, server) = self.lowest(members, |limits| limits.peak_bytes);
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
