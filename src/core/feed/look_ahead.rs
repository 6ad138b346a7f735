//! The protected deletions that one reader has found for itself, because the shared index
//! (`deleted`) has dropped them.
//!
//! Before such a reader receives a change, it reads the history up to the shard's last batch. It
//! keeps only the deletions within its own paths whose last ACL denies it, so other clients'
//! deletions cost it time but no memory, and never end it.

use super::batch::{ChangeBatch, ChangeId};
use super::{FeedHub, ReadCheck};
use crate::cost;
use falconer_wire::zxid::Zxid;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Memory for one entry.
const ENTRY_BYTES: usize = 80;

type PathHash = [u8; 16];

/// A collision would withhold a change, so clients must not be able to make one.
fn hash_of(path: &str) -> PathHash {
    *blake3::hash(path.as_bytes())
        .as_bytes()
        .first_chunk()
        .expect("a hash has 32 bytes")
}

/// What decides which changes a reader may see.
#[derive(Clone, Copy)]
pub(crate) struct ReaderScope<'a> {
    /// Whether a node is within the reader's paths.
    pub follows: &'a dyn Fn(&str) -> bool,
    pub permits: ReadCheck<'a>,
}

pub(crate) struct LookAhead {
    hub: Arc<FeedHub>,
    /// Every batch from the reader's position up to this zxid has been examined.
    pub(super) until: Zxid,
    /// The end of the current pass. It is beyond what the reader needs, so that further drops do
    /// not keep the reader from advancing.
    pub(super) target: Zxid,
    /// The czxid of each node that was deleted with an ACL that denies the reader.
    denied: BTreeMap<(PathHash, ChangeId), Zxid>,
}

impl LookAhead {
    pub(super) fn new(hub: Arc<FeedHub>, after: Zxid) -> LookAhead {
        LookAhead {
            hub,
            until: after,
            target: after,
            denied: BTreeMap::new(),
        }
    }

    /// Examines the next batch and returns the work done, or `None` if the reader has used up its
    /// share of the memory.
    pub(super) fn add(&mut self, batch: &ChangeBatch, scope: ReaderScope<'_>) -> Option<u64> {
        let mut work = 0;
        for &(number, czxid) in &batch.protected {
            let change = &batch.changes[number as usize];
            let path = batch.path(change);
            work += cost::LOOKUP + path.len() as u64;
            if (scope.follows)(path)
                && batch
                    .acl(change.acl)
                    .is_some_and(|acl| !(scope.permits)(acl))
            {
                self.hub
                    .reserve_look_ahead(self.bytes(), ENTRY_BYTES)
                    .then_some(())?;
                assert!(
                    self.denied
                        .insert((hash_of(path), change.id()), czxid)
                        .is_none(),
                    "a batch is examined once"
                );
                work += cost::WATCH;
            }
        }
        self.until = batch.end.zxid;
        Some(work)
    }

    fn bytes(&self) -> usize {
        self.denied.len() * ENTRY_BYTES
    }

    pub(super) fn is_empty(&self) -> bool {
        self.denied.is_empty()
    }

    /// Returns whether the node that had `path` at the change `at` was deleted with an ACL that
    /// denies the reader.
    pub(super) fn denies(&self, path: &str, at: ChangeId) -> bool {
        let hash = hash_of(path);
        self.denied
            .range((hash, at)..)
            .next()
            .is_some_and(|((found, _), czxid)| *found == hash && *czxid <= at.zxid)
    }
}

impl Drop for LookAhead {
    fn drop(&mut self) {
        self.hub.release_look_ahead(self.bytes());
    }
}
