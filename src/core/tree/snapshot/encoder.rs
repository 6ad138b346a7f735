//! Encodes a published view as a snapshot, in chunks. It can run on any thread while later
//! transactions are applied.

use super::{
    encode_acl, encode_child_sets, encode_end, encode_head_with, encode_node, encode_session,
};
use crate::tree::acl::AclIdSet;
use crate::tree::walk::TreeWalk;
use crate::tree::{AclId, TreeDamage, TreeScrub, TreeView};
use std::ops::ControlFlow;
use std::sync::Arc;

/// The next records to write.
#[derive(Clone, Copy)]
enum EncoderPosition {
    Head,
    Nodes,
    /// The sessions after this id.
    Sessions(Option<i64>),
    Done,
}

/// A snapshot encoder. It holds its view until it is dropped.
pub struct SnapshotEncoder {
    view: Arc<TreeView>,
    next: EncoderPosition,
    walk: TreeWalk,
    /// Slot for the next node without a number. Numbered nodes use their number, so these slots
    /// start above all numbers.
    next_slot: u32,
    acls: AclIdSet,
}

impl SnapshotEncoder {
    pub fn new(view: Arc<TreeView>) -> SnapshotEncoder {
        let next_slot = view.root.nodes.numbers();
        SnapshotEncoder {
            view,
            next: EncoderPosition::Head,
            walk: TreeWalk::default(),
            next_slot,
            acls: AclIdSet::default(),
        }
    }

    /// Appends whole records until `out` holds at least `bytes`. Returns false once the snapshot is
    /// complete.
    pub fn write(&mut self, bytes: usize, out: &mut Vec<u8>) -> bool {
        while self.write_with(bytes, out, None).is_err() {
            // The snapshot of a corrupt tree lacks nodes, and every reader rejects it for its
            // counts.
            self.next = EncoderPosition::Sessions(None);
        }
        !self.is_done()
    }

    /// Like [`SnapshotEncoder::write`], but scrubs each node just before encoding it. Pass the same
    /// `scrub` to every call. After an error, the records written so far must be discarded.
    pub(crate) fn write_verified(
        &mut self,
        bytes: usize,
        out: &mut Vec<u8>,
        scrub: &mut TreeScrub,
    ) -> Result<bool, TreeDamage> {
        self.write_with(bytes, out, Some(scrub))?;
        if self.is_done() {
            scrub.finish(&self.view).map(|()| false)
        } else {
            Ok(true)
        }
    }

    fn is_done(&self) -> bool {
        matches!(self.next, EncoderPosition::Done)
    }

    fn write_with(
        &mut self,
        bytes: usize,
        out: &mut Vec<u8>,
        mut scrub: Option<&mut TreeScrub>,
    ) -> Result<(), TreeDamage> {
        while out.len() < bytes {
            self.next = match self.next {
                EncoderPosition::Head => {
                    encode_head_with(out, self.view.applied(), self.view.counts_child_sets());
                    EncoderPosition::Nodes
                }
                EncoderPosition::Nodes => self.nodes(bytes, out, scrub.as_deref_mut())?,
                EncoderPosition::Sessions(after) => self.session(after, out),
                EncoderPosition::Done => break,
            };
        }
        Ok(())
    }

    fn nodes(
        &mut self,
        bytes: usize,
        out: &mut Vec<u8>,
        mut scrub: Option<&mut TreeScrub>,
    ) -> Result<EncoderPosition, TreeDamage> {
        let SnapshotEncoder {
            view,
            walk,
            next_slot,
            acls,
            ..
        } = self;
        let step = walk.run(view, |path, node| {
            if let Some(scrub) = &mut scrub {
                scrub.node(view, path, node)?;
            }
            let (acl, slot) = (node.acl_id(), node.number().unwrap_or(*next_slot));
            if acl != AclId::OPEN && acls.insert(acl) {
                encode_acl(out, acl, view.acl(acl));
            }
            *next_slot += u32::from(slot == *next_slot);
            encode_node(out, slot, &node);
            encode_child_sets(out, node.child_sets());
            Ok(if out.len() < bytes {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            })
        })?;
        Ok(if step.is_break() {
            EncoderPosition::Nodes
        } else {
            EncoderPosition::Sessions(None)
        })
    }

    fn session(&self, after: Option<i64>, out: &mut Vec<u8>) -> EncoderPosition {
        match self.view.sessions_after(after).next() {
            Some((id, session)) => {
                encode_session(out, id, &session);
                EncoderPosition::Sessions(Some(id))
            }
            None => {
                encode_end(
                    out,
                    self.view.node_count() as u64,
                    self.view.session_count() as u64,
                    self.view.digest(),
                );
                EncoderPosition::Done
            }
        }
    }
}
