//! Updates of the structures that unrelated nodes share: sessions, ACLs, subtree totals and the writer's indexes.
//!
//! A [fork](super::fork) does not have these structures. It logs its updates, and the trunk performs them after the merge.

use super::nodes::{NodeExtra, NodeLocation};
use super::reap::ReapKey;
use super::session::OwnedEphemeral;
use super::totals::SubtreeTotals;
use super::{AclId, TreeState};
use falconer_wire::txn::ArchivedAclRef;
use falconer_wire::zxid::Zxid;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::sync::Arc;

pub(super) enum SharedUpdate {
    Totals { number: u32, change: SubtreeTotals, path_bytes: usize },
    Own(OwnedEphemeral),
    Disown(SmallVec<[OwnedEphemeral; 1]>),
    Reapable(u32, ReapKey),
    NotReapable(u32, ReapKey),
    AddLongData((u64, u64), [u8; 16]),
    RemoveLongData((u64, u64)),
    ReleaseAcl(AclId),
    FreeNumber(u32),
}

/// What a fork has instead of the shared structures.
#[derive(Default)]
pub(super) struct ForkLog {
    updates: Vec<SharedUpdate>,
    /// The ACLs of the fork's creates in order, which the trunk has interned.
    acls: VecDeque<(Zxid, AclId)>,
    /// The ACLs of skipped transactions.
    unused_acls: Vec<AclId>,
}

impl ForkLog {
    pub(super) fn supply_acl(&mut self, zxid: Zxid, acl: AclId) {
        self.acls.push_back((zxid, acl));
    }

    fn take_acl(&mut self, zxid: Zxid) -> AclId {
        while let Some((_, acl)) = self.acls.pop_front_if(|(of, _)| *of < zxid) {
            self.unused_acls.push(acl);
        }
        self.acls.pop_front().expect("the trunk has supplied the ACL").1
    }

    pub(super) fn replay(&mut self, trunk: &mut TreeState) {
        self.updates.drain(..).for_each(|update| trunk.update(update));
        self.acls.drain(..).map(|(_, acl)| acl).chain(self.unused_acls.drain(..)).for_each(|acl| trunk.release_acl(acl));
    }
}

impl TreeState {
    #[inline(always)]
    pub(super) fn update(&mut self, update: SharedUpdate) {
        if let Some(log) = &mut self.fork_log {
            return log.updates.push(update);
        }
        match update {
            SharedUpdate::Totals { number, change, path_bytes } => self.defer_totals(number, change, path_bytes),
            SharedUpdate::Own(node) => self.view.root.sessions.own(&mut self.heap, node),
            SharedUpdate::Disown(mut nodes) => self.view.root.sessions.disown(&mut self.heap, &mut nodes),
            SharedUpdate::Reapable(number, due) => self.reap.insert(number, due),
            SharedUpdate::NotReapable(number, due) => self.reap.remove(number, due),
            SharedUpdate::AddLongData(key, item) => _ = Arc::make_mut(&mut self.long_data).insert(key, u128::from_ne_bytes(item)),
            SharedUpdate::RemoveLongData(key) => _ = Arc::make_mut(&mut self.long_data).remove(&key),
            SharedUpdate::ReleaseAcl(acl) => self.acls.drop_ref(acl),
            SharedUpdate::FreeNumber(number) => {
                self.release_totals_of(number);
                self.view.root.nodes.free_number(&mut self.heap, number);
            }
        }
    }

    /// Returns the id of an ACL that transaction `zxid` stores, and adds a reference.
    pub(super) fn intern_acl(&mut self, list: &[ArchivedAclRef<'_>], zxid: Zxid) -> AclId {
        match &mut self.fork_log {
            Some(log) => log.take_acl(zxid),
            None => self.acls.intern(&mut self.view.acls, list.iter().map(|a| (a.perms.to_native() as i32, &*a.scheme, &*a.id))),
        }
    }

    #[inline]
    pub(super) fn release_acl(&mut self, acl: AclId) {
        if acl != AclId::OPEN {
            self.update(SharedUpdate::ReleaseAcl(acl));
        }
    }

    /// Frees the number of a deleted node that may have had children.
    pub(super) fn release_number(&mut self, number: u32) {
        if self.fork_log.is_some() {
            // Deferred totals still need the parent. To lookups, the record must already appear free.
            let (heap, root) = self.parts();
            root.nodes.change_extra(heap, number, |record| *record = NodeExtra { parent: record.parent, ..NodeExtra::default() });
        }
        self.update(SharedUpdate::FreeNumber(number));
    }

    /// Removes the cached digest item of a node's long data, and returns it if it is current.
    #[cold]
    pub(super) fn take_long_data(&mut self, location: NodeLocation, path_hash: u64) -> Option<u128> {
        let (key, is_stale) = ((location.key, path_hash), self.fork_log.is_some() && self.heap.is_new(location.handle));
        let item = self.long_data.get(&key).copied().filter(|_| !is_stale);
        self.update(SharedUpdate::RemoveLongData(key));
        item
    }
}
