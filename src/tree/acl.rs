//! Interned ACLs. Each distinct ACL is stored once and identified by a small id that is valid only
//! within its `TreeState`.
//!
//! An unreferenced ACL stays readable at least until the next transaction, because watch events for
//! a deleted node are filtered by its ACL. Permissions are checked where requests are prepared and
//! served, not here.

use super::index::SlotIndex;
use super::nodes::is_same;
use super::slab::Slab;
use crate::networks::AclNetworks;
use crate::networks::ParsedAcl;
use falconer_wire::record::Acl;
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3;

/// Identifies an interned ACL within one `TreeState`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct AclId(pub u32);

impl AclId {
    /// `world:anyone` with all permissions. Never freed.
    pub const OPEN: AclId = AclId(0);
}

/// The permissions of [`AclId::OPEN`]: READ 1, WRITE 2, CREATE 4, DELETE 8, ADMIN 16.
pub const PERMS_ALL: i32 = 31;

/// One borrowed entry: permissions, scheme, id.
pub(super) type AclEntryRef<'a> = (i32, &'a str, &'a str);

/// Number of ACLs per part of [`AclLists`]. A part is the unit of copy-on-write.
const ACLS_PER_PART: usize = 64;
type AclPart = [Option<InternedAcl>; ACLS_PER_PART];

/// An ACL from a snapshot keeps its id only below this bound, because the tables grow with the
/// highest id.
const KEPT_IDS_END: u32 = 1 << 24;

#[derive(Clone)]
struct InternedAcl {
    list: Arc<[Acl]>,
    networks: Option<AclNetworks>,
    /// Content hash for the digest. It is the same on every server, so clients can construct
    /// collisions.
    hash: u64,
    /// Secretly keyed content hash for the index.
    keyed_hash: u32,
}

/// ACLs by id. A clone is a cheap immutable snapshot: versions of the tree share unchanged parts.
#[derive(Clone, Default)]
pub(super) struct AclLists {
    /// `None` for a part without ACLs. Ids may be sparse.
    parts: Arc<Vec<Option<Arc<AclPart>>>>,
    /// Above every id that has been used.
    ids_end: u32,
    /// The content hash of the open ACL, which most writes need.
    open_hash: u64,
}

impl AclLists {
    fn find(&self, id: u32) -> Option<&InternedAcl> {
        self.parts.get(id as usize / ACLS_PER_PART)?.as_ref()?[id as usize % ACLS_PER_PART].as_ref()
    }

    fn listed(&self, id: u32) -> &InternedAcl {
        self.find(id).expect("a referenced ACL exists")
    }

    pub(super) fn contains(&self, id: AclId) -> bool {
        self.find(id.0).is_some()
    }

    /// Whether the ACL's entries still have the hash that they were stored with.
    pub(super) fn is_intact(&self, id: AclId) -> bool {
        content_hash(self.get(id).iter().map(entry), 0) == self.hash(id)
    }

    pub(super) fn get(&self, id: AclId) -> &[Acl] {
        &self.listed(id.0).list
    }

    pub(super) fn parsed(&self, id: AclId) -> ParsedAcl<'_> {
        let acl = self.listed(id.0);
        ParsedAcl {
            entries: &acl.list,
            networks: acl.networks.as_ref(),
        }
    }

    /// Returns every ACL but the open one, or `None` if there may be more than `most`.
    pub(super) fn closed(&self, most: u32) -> Option<impl Iterator<Item = &[Acl]>> {
        (self.ids_end <= 1 + most).then(|| {
            (1..self.ids_end)
                .filter_map(|id| self.find(id))
                .map(|acl| &*acl.list)
        })
    }

    pub(super) fn share(&self, id: AclId) -> Arc<[Acl]> {
        self.listed(id.0).list.clone()
    }

    /// Returns a hash of the ACL's content that is the same in every `TreeState`.
    #[inline]
    pub(super) fn hash(&self, id: AclId) -> u64 {
        if id == AclId::OPEN {
            return self.open_hash;
        }
        self.listed(id.0).hash
    }

    fn set(&mut self, id: u32, list: Option<InternedAcl>) {
        self.ids_end = self.ids_end.max(id.saturating_add(1));
        let parts = Arc::make_mut(&mut self.parts);
        let part = id as usize / ACLS_PER_PART;
        if parts.len() <= part {
            parts.resize(part + 1, None);
        }
        let part = parts[part].get_or_insert_with(|| Arc::new([const { None }; ACLS_PER_PART]));
        Arc::make_mut(part)[id as usize % ACLS_PER_PART] = list;
    }
}

/// A bit set of ACL ids.
#[derive(Default)]
pub(super) struct AclIdSet(Vec<u64>);

impl AclIdSet {
    /// Adds `id` and returns whether it was new.
    pub(super) fn insert(&mut self, id: AclId) -> bool {
        let word = id.0 as usize / 64;
        let bit = 1 << (id.0 % 64);
        if self.0.len() <= word {
            self.0.resize(word + 1, 0);
        }
        let is_new = self.0[word] & bit == 0;
        self.0[word] |= bit;
        is_new
    }
}

/// The writer's bookkeeping for the ACLs. Methods that change ACLs take the [`AclLists`] as an
/// argument.
pub(super) struct AclTable {
    /// Number of nodes that refer to each ACL.
    refs: Slab<u32>,
    /// ACL ids by keyed content hash.
    by_content: SlotIndex,
    key: u64,
    /// The id that was interned last, which is probably needed next. It may have been freed or
    /// reused.
    last: AclId,
    /// ACLs whose reference count reached zero. They may have been referenced again since.
    unused: Vec<u32>,
    /// Memory used by all ACLs, as estimated by [`InternedAcl::memory_bytes`].
    bytes: usize,
    /// Budget for freeing. Every allocation adds to it, so that freeing keeps pace.
    allowance_bytes: isize,
}

impl InternedAcl {
    /// Estimates the memory that the ACL uses.
    fn memory_bytes(&self) -> usize {
        const TABLES: usize = 64;
        let entry_bytes = |acl: &Acl| {
            size_of::<Acl>()
                + acl.scheme.len().next_multiple_of(8)
                + acl.id.len().next_multiple_of(8)
        };
        TABLES
            + self.list.iter().map(entry_bytes).sum::<usize>()
            + self.networks.as_ref().map_or(0, AclNetworks::memory_bytes)
    }
}

fn world(perms: i32) -> Acl {
    Acl {
        perms,
        scheme: "world".into(),
        id: "anyone".into(),
    }
}

pub(super) fn entry(acl: &Acl) -> AclEntryRef<'_> {
    (acl.perms, &acl.scheme, &acl.id)
}

/// Returns whether `list` has exactly these entries.
fn is_acl<'a>(list: &[Acl], entries: impl Iterator<Item = AclEntryRef<'a>>) -> bool {
    let mut rest = list.iter();
    for (perms, scheme, id) in entries {
        let Some(acl) = rest.next() else {
            return false;
        };
        if acl.perms != perms || !is_same_text(&acl.scheme, scheme) || !is_same_text(&acl.id, id) {
            return false;
        }
    }
    rest.next().is_none()
}

#[inline(always)]
fn is_same_text(one: &str, other: &str) -> bool {
    one.len() == other.len() && is_same(one.as_bytes(), other.as_bytes())
}

fn content_hash<'a>(entries: impl Iterator<Item = AclEntryRef<'a>>, key: u64) -> u64 {
    let mut hash = Xxh3::with_seed(key);
    for (perms, scheme, id) in entries {
        hash.update(&perms.to_le_bytes());
        for text in [scheme, id] {
            hash.update(&(text.len() as u64).to_le_bytes());
            hash.update(text.as_bytes());
        }
    }
    hash.digest()
}

impl AclTable {
    /// Creates a table that holds only the open ACL. `key` must be random and secret.
    pub(super) fn new(lists: &mut AclLists, key: u64) -> AclTable {
        let mut table = AclTable {
            refs: Slab::new(),
            by_content: SlotIndex::new(),
            key,
            last: AclId::OPEN,
            unused: Vec::new(),
            bytes: 0,
            allowance_bytes: 0,
        };
        let open = table.intern(lists, [(PERMS_ALL, "world", "anyone")].into_iter());
        assert_eq!(open, AclId::OPEN);
        lists.open_hash = lists.listed(open.0).hash;
        table
    }

    /// Returns the id of this ACL, interning it if necessary, and adds a reference.
    pub(super) fn intern<'a>(
        &mut self,
        lists: &mut AclLists,
        entries: impl Iterator<Item = AclEntryRef<'a>> + Clone,
    ) -> AclId {
        if lists
            .find(self.last.0)
            .is_some_and(|last| is_acl(&last.list, entries.clone()))
        {
            return self.add_ref(self.last);
        }
        let keyed_hash = content_hash(entries.clone(), self.key) as u32;
        let same = |id| {
            lists.listed(id).keyed_hash == keyed_hash
                && is_acl(lists.get(AclId(id)), entries.clone())
        };
        let id = match self.by_content.find(keyed_hash, same) {
            Some(id) => id,
            None => {
                let list = entries
                    .map(|(perms, scheme, id)| Acl {
                        perms,
                        scheme: scheme.into(),
                        id: id.into(),
                    })
                    .collect();
                let id = self.refs.insert(0);
                self.list(lists, id, list, keyed_hash);
                id
            }
        };
        self.last = AclId(id);
        self.add_ref(self.last)
    }

    fn list(&mut self, lists: &mut AclLists, id: u32, list: Arc<[Acl]>, keyed_hash: u32) {
        let acl = InternedAcl {
            networks: AclNetworks::of(&list),
            hash: content_hash(list.iter().map(entry), 0),
            list,
            keyed_hash,
        };
        let bytes = acl.memory_bytes();
        self.bytes += bytes;
        self.allowance_bytes += bytes as isize;
        lists.set(id, Some(acl));
        self.by_content
            .insert(keyed_hash, id, |id| lists.listed(id).keyed_hash);
    }

    /// Stores an ACL from a snapshot without references, under `wanted` if possible. Returns its
    /// id, or `None` if an equal ACL exists.
    pub(super) fn define(
        &mut self,
        lists: &mut AclLists,
        wanted: AclId,
        list: Vec<Acl>,
    ) -> Option<AclId> {
        let keyed_hash = content_hash(list.iter().map(entry), self.key) as u32;
        if self
            .by_content
            .find(keyed_hash, |id| *lists.get(AclId(id)) == *list)
            .is_some()
        {
            return None;
        }
        let id = if wanted.0 < KEPT_IDS_END && !self.contains(wanted) {
            self.refs.insert_at(wanted.0, 0);
            wanted.0
        } else {
            self.refs.insert(0)
        };
        self.list(lists, id, list.into(), keyed_hash);
        Some(AclId(id))
    }

    fn contains(&self, id: AclId) -> bool {
        self.refs.contains(id.0)
    }

    /// Returns whether every ACL is referenced.
    pub(super) fn all_used(&self) -> bool {
        self.by_content.slots().all(|id| *self.refs.get(id) > 0)
    }

    pub(super) fn add_ref(&mut self, id: AclId) -> AclId {
        *self.refs.get_mut(id.0) += 1;
        id
    }

    pub(super) fn drop_ref(&mut self, id: AclId) {
        let refs = self.refs.get_mut(id.0);
        assert!(*refs > 0, "ACL {} has no references", id.0);
        *refs -= 1;
        if *refs == 0 && id != AclId::OPEN {
            self.unused.push(id.0);
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Frees about `bytes` of unreferenced ACLs, or returns false if there are none. Called between
    /// transactions. The work is bounded because one transaction can leave gigabytes unreferenced.
    #[inline]
    pub(super) fn free_unused(&mut self, lists: &mut AclLists, bytes: usize) -> bool {
        if self.unused.is_empty() {
            self.allowance_bytes = 0;
            return false;
        }
        self.free_some(lists, bytes);
        true
    }

    #[cold]
    fn free_some(&mut self, lists: &mut AclLists, bytes: usize) {
        self.allowance_bytes += bytes as isize;
        while let Some(id) = self.unused.pop_if(|_| self.allowance_bytes > 0) {
            if !self.refs.contains(id) || *self.refs.get(id) > 0 {
                continue;
            }
            self.refs.remove(id);
            let acl = lists.listed(id);
            let freed = acl.memory_bytes();
            self.bytes -= freed;
            self.allowance_bytes -= freed as isize;
            self.by_content.remove(acl.keyed_hash, id);
            lists.set(id, None);
        }
    }

    /// Interns the read-only ACL of `/zookeeper/config`.
    pub(super) fn intern_read_only(&mut self, lists: &mut AclLists) -> AclId {
        let read = world(1);
        self.intern(lists, [entry(&read)].into_iter())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_lists_share_a_number_that_is_reused() {
        let mut lists = AclLists::default();
        let mut table = AclTable::new(&mut lists, 0);
        let bob = [(31, "digest", "bob:x")];
        let id = table.intern(&mut lists, bob.into_iter());
        assert_eq!(
            (id, table.intern(&mut lists, bob.into_iter())),
            (AclId(1), id)
        );
        assert_eq!(
            table.intern(&mut lists, [(31, "world", "anyone")].into_iter()),
            AclId::OPEN
        );
        assert_eq!(
            table.intern(
                &mut lists,
                [(31, "digest", "bo"), (1, "ip", "b:x")].into_iter()
            ),
            AclId(2)
        );
        table.drop_ref(id);
        table.free_unused(&mut lists, 1000);
        assert_eq!(lists.get(id)[0].id, "bob:x");
        table.drop_ref(id);
        assert_eq!(lists.get(id)[0].id, "bob:x");
        table.free_unused(&mut lists, 1000);
        assert!(!table.contains(id));
        assert_eq!(
            table.intern(&mut lists, [(1, "ip", "10.0.0.1")].into_iter()),
            id
        );
    }

    #[test]
    fn a_list_used_again_in_the_same_transaction_stays() {
        let mut lists = AclLists::default();
        let mut table = AclTable::new(&mut lists, 0);
        let id = table.intern(&mut lists, [(31, "digest", "bob:x")].into_iter());
        table.drop_ref(id);
        assert_eq!(
            table.intern(&mut lists, [(31, "digest", "bob:x")].into_iter()),
            id
        );
        table.free_unused(&mut lists, 1000);
        assert!(table.contains(id));
    }

    #[test]
    fn memory_is_counted_and_goes_a_little_at_a_time() {
        let mut lists = AclLists::default();
        let mut table = AclTable::new(&mut lists, 0);
        let empty = table.bytes();
        let long = "x".repeat(10_000);
        let ids: Vec<AclId> = (0..100)
            .map(|perms| table.intern(&mut lists, [(perms, "digest", &*long)].into_iter()))
            .collect();
        assert!(!table.free_unused(&mut lists, 0) && table.bytes() > 1_000_000);
        for id in ids {
            table.drop_ref(id);
        }
        let steps = (0..)
            .take_while(|_| table.free_unused(&mut lists, 105_000))
            .count();
        assert_eq!((steps, table.bytes()), (10, empty));
    }

    #[test]
    fn a_snapshot_may_leave_gaps_between_numbers() {
        let mut lists = AclLists::default();
        let mut table = AclTable::new(&mut lists, 0);
        let list = vec![Acl {
            perms: 1,
            scheme: "ip".into(),
            id: "10.0.0.1".into(),
        }];
        assert_eq!(
            table.define(&mut lists, AclId(3), list.clone()),
            Some(AclId(3))
        );
        assert_eq!(table.define(&mut lists, AclId(4), list), None);
        assert_eq!(
            table.intern(&mut lists, [(2, "ip", "10.0.0.1")].into_iter()),
            AclId(1)
        );
        assert_eq!(table.refs.count(), 3);
    }
}
