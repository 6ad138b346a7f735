//! Encodes a published view as a snapshot, in chunks. It can run on any thread while later transactions are applied.

use super::{encode_acl, encode_end, encode_head, encode_node, encode_session};
use crate::tree::{AclId, TreeDamage, TreeScrub, TreeView};
use std::sync::Arc;

/// A bit set of ids.
#[derive(Default)]
pub(in crate::tree) struct IdSet(Vec<u64>);

impl IdSet {
    /// Adds `at` and returns whether it was new.
    pub(in crate::tree) fn insert(&mut self, at: u32) -> bool {
        let (word, bit) = (at as usize / 64, 1 << (at % 64));
        if self.0.len() <= word {
            self.0.resize(word + 1, 0);
        }
        let new = self.0[word] & bit == 0;
        self.0[word] |= bit;
        new
    }
}

/// The next records to write.
#[derive(Clone, Copy)]
enum EncoderPosition {
    Head,
    /// The part of the tree that starts at `at`, without its first `done` nodes.
    Nodes {
        at: u64,
        done: usize,
    },
    /// The sessions after this id.
    Sessions(Option<i64>),
    Done,
}

/// A snapshot encoder. It holds its view until it is dropped.
pub struct SnapshotEncoder {
    view: Arc<TreeView>,
    next: EncoderPosition,
    /// Slot for the next node without a number. Numbered nodes use their number, so these slots start above all numbers.
    next_slot: u32,
    acls: IdSet,
}

impl SnapshotEncoder {
    pub fn new(view: Arc<TreeView>) -> SnapshotEncoder {
        let next_slot = view.root.nodes.numbers();
        SnapshotEncoder { view, next: EncoderPosition::Head, next_slot, acls: IdSet::default() }
    }

    /// Appends whole records until `out` holds at least `bytes`. Returns false once the snapshot is complete.
    pub fn write(&mut self, bytes: usize, out: &mut Vec<u8>) -> bool {
        while out.len() < bytes && self.step(bytes, out) {}
        !matches!(self.next, EncoderPosition::Done)
    }

    /// Like [`SnapshotEncoder::write`], but verifies each part of the tree just before encoding it, and the digest at the end. Pass the
    /// same `scrub` to every call. After an error, the records written so far must be discarded.
    pub(crate) fn write_verified(&mut self, bytes: usize, out: &mut Vec<u8>, scrub: &mut TreeScrub) -> Result<bool, TreeDamage> {
        while out.len() < bytes {
            if let EncoderPosition::Nodes { at, done: 0 } = self.next {
                scrub.part(&self.view, at)?;
            }
            if !self.step(bytes, out) {
                return scrub.finish(&self.view).map(|()| false);
            }
        }
        Ok(true)
    }

    /// Appends the next few records. Returns false once the snapshot is complete.
    fn step(&mut self, bytes: usize, out: &mut Vec<u8>) -> bool {
        self.next = match self.next {
            EncoderPosition::Head => {
                encode_head(out, self.view.applied());
                EncoderPosition::Nodes { at: 0, done: 0 }
            }
            EncoderPosition::Nodes { at, done } => self.part(at, done, bytes, out),
            EncoderPosition::Sessions(after) => self.session(after, out),
            EncoderPosition::Done => EncoderPosition::Done,
        };
        !matches!(self.next, EncoderPosition::Done)
    }

    /// Stops early once `out` holds `bytes`, because a part can consist of dozens of large nodes.
    fn part(&mut self, at: u64, done: usize, bytes: usize, out: &mut Vec<u8>) -> EncoderPosition {
        let SnapshotEncoder { view, next_slot, acls, .. } = self;
        let (nodes, next) = view.part(at);
        for (done, node) in nodes.enumerate().skip(done) {
            if out.len() >= bytes {
                return EncoderPosition::Nodes { at, done };
            }
            let (acl, slot) = (node.acl_id(), node.number().unwrap_or(*next_slot));
            if acl != AclId::OPEN && acls.insert(acl.0) {
                encode_acl(out, acl, view.acl(acl));
            }
            *next_slot += u32::from(slot == *next_slot);
            encode_node(out, slot, &node);
        }
        next.map_or(EncoderPosition::Sessions(None), |at| EncoderPosition::Nodes { at, done: 0 })
    }

    fn session(&self, after: Option<i64>, out: &mut Vec<u8>) -> EncoderPosition {
        match self.view.sessions_after(after).next() {
            Some((id, session)) => {
                encode_session(out, id, &session);
                EncoderPosition::Sessions(Some(id))
            }
            None => {
                encode_end(out, self.view.node_count() as u64, self.view.session_count() as u64, self.view.digest());
                EncoderPosition::Done
            }
        }
    }
}
