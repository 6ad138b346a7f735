//! Encodes a published view as a snapshot, in chunks. It can run on any thread while later
//! transactions are applied.

use super::{
    encode_acl, encode_child_sets, encode_end, encode_head_with, encode_session, node_record,
};
use crate::acl::AclIdSet;
use crate::walk::TreeWalk;
use crate::{AclId, TreeDamage, TreeScrub, TreeView};
use std::ops::ControlFlow;
use std::sync::Arc;

/// More data than this is worth looking up again to avoid a copy.
const COPIED_BYTES_MAX: usize = 2 << 20;

/// The data of a large node, which a chunk omits at `offset`.
struct OmittedData {
    path: String,
    offset: usize,
}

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
    omits_large_data: bool,
    omitted: Option<OmittedData>,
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
            omits_large_data: false,
            omitted: None,
        }
    }

    /// Creates an encoder that does not copy the data of large nodes. Each chunk must be passed
    /// through [`SnapshotEncoder::parts`].
    pub fn without_copies(view: Arc<TreeView>) -> SnapshotEncoder {
        SnapshotEncoder {
            omits_large_data: true,
            ..SnapshotEncoder::new(view)
        }
    }

    /// Returns the contents of the chunk that was written last, including any data that it omits.
    pub fn parts<'a>(&'a self, chunk: &'a [u8]) -> [&'a [u8]; 3] {
        let Some(OmittedData { path, offset }) = &self.omitted else {
            return [chunk, &[], &[]];
        };
        let node = self.view.find(path).expect("the walk has found the node");
        let (before, after) = chunk.split_at(*offset);
        [before, node.data().unwrap_or_default(), after]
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
    pub fn write_verified(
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
        self.omitted = None;
        while out.len() < bytes && self.omitted.is_none() {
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
            omits_large_data,
            omitted,
            ..
        } = self;
        let step = walk.run(view, |path, node| {
            if let Some(scrub) = &mut scrub {
                scrub.node(view, path, node)?;
            }
            let acl = node.acl_id();
            let slot = node.number().unwrap_or(*next_slot);
            if acl != AclId::OPEN && acls.insert(acl) {
                encode_acl(out, acl, view.acl(acl));
            }
            *next_slot += u32::from(slot == *next_slot);
            let record = node_record(slot, &node);
            if *omits_large_data && node.data_bytes() > COPIED_BYTES_MAX {
                record.encode_head(out);
                *omitted = Some(OmittedData {
                    path: path.to_owned(),
                    offset: out.len(),
                });
            } else {
                record.encode(out);
            }
            if !falconer_wire::mutant!(SnapshotDropsChildSets) {
                encode_child_sets(out, node.child_sets());
            }
            Ok(if out.len() < bytes && omitted.is_none() {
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
