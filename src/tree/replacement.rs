//! Replaces the whole tree in one transaction.
//!
//! The new tree is a snapshot ([`super::snapshot`]) split at arbitrary offsets. The requesting
//! session stages the parts as ephemeral children of [`PARTS`], which are concatenated in name
//! order. They replicate like any other data and disappear with the session if the replacement is
//! never requested.
//!
//! The membership is kept. All sessions are closed, both the current ones and those in the
//! snapshot. Zxids above the current one, which come from another ensemble, are clamped to it. An
//! invalid snapshot changes nothing on any server.

use super::snapshot::{DATA_LENGTH_END, SnapshotLoadError, SnapshotLoader, node_data_bytes};
use super::{OpResult, TreeState, TreeView, path};
use falconer_wire::code::Code;
use falconer_wire::zxid::Zxid;

/// Parent of the staged snapshot parts.
pub const PARTS: &str = "/zookeeper/restore";

/// The heap's size classes add at most this fraction to a node's data.
const DATA_PADDING_DIVISOR: usize = 16;
/// Names, stats and ACLs take at most this many times their encoded size, with the indexes that
/// refer to them.
const METADATA_EXPANSION: usize = 3;

impl TreeView {
    /// Builds the state after transaction `zxid`, in which `session` requested the replacement.
    /// Takes as long as loading a snapshot.
    pub fn replacement(
        &self,
        session: i64,
        zxid: Zxid,
        time_ms: i64,
    ) -> Result<TreeState, SnapshotLoadError> {
        let mut loader =
            SnapshotLoader::with_seed(self.digest().is_some(), self.root.nodes.seed()).until(zxid);
        let mut records = Vec::new();
        for part in self.staged_parts(session) {
            records.extend_from_slice(part);
            let whole = whole_records(&records);
            loader.push(&records[..whole]);
            records.drain(..whole);
        }
        // Any remaining bytes are a truncated record, which the loader reports.
        loader.push(&records);
        let mut state = loader.finish()?;
        state.adopt_after(self, zxid, time_ms);
        Ok(state)
    }

    /// Estimates the memory of the tree that `session` has staged, erring on the high side. Reads
    /// only the start of each record.
    pub fn replacement_bytes(&self, session: i64) -> usize {
        let mut head = Vec::with_capacity(DATA_LENGTH_END);
        let mut skipped = 0;
        let mut total = 0;
        let mut data = 0;
        for mut part in self.staged_parts(session) {
            total += part.len();
            while !part.is_empty() {
                let wanted = if skipped > 0 {
                    skipped
                } else {
                    record_bytes(&head).min(DATA_LENGTH_END) - head.len()
                };
                let (piece, rest) = part.split_at(wanted.min(part.len()));
                part = rest;
                if skipped > 0 {
                    skipped -= piece.len();
                    continue;
                }
                head.extend_from_slice(piece);
                if head.len() == record_bytes(&head).min(DATA_LENGTH_END) {
                    skipped = record_bytes(&head) - head.len();
                    data += node_data_bytes(&head)
                        .filter(|bytes| *bytes <= skipped)
                        .unwrap_or(0);
                    head.clear();
                }
            }
        }
        // A truncated record claims more data than follows.
        let data = data.min(total);
        data + data / DATA_PADDING_DIVISOR + (total - data) * METADATA_EXPANSION
    }

    fn staged_parts(&self, session: i64) -> impl Iterator<Item = &[u8]> {
        let parts = self
            .ephemerals(session)
            .into_iter()
            .filter(|part| path::parent(part) == Some(PARTS));
        parts.map(|part| {
            self.find(&part)
                .and_then(|node| node.data())
                .unwrap_or_default()
        })
    }
}

/// Returns the size of the record that starts with `head`, or of its length prefix if that is
/// incomplete.
fn record_bytes(head: &[u8]) -> usize {
    4 + head
        .first_chunk()
        .map_or(0, |len| u32::from_le_bytes(*len) as usize)
}

impl TreeState {
    /// Installs the replacement built for transaction `zxid`. If the snapshot was invalid, only the
    /// applied zxid advances.
    pub fn take_on(&mut self, made: Result<TreeState, SnapshotLoadError>, zxid: Zxid) -> OpResult {
        match made {
            Ok(state) => {
                let admissions = self.view.admissions.clone();
                *self = state;
                self.view.admissions = admissions;
                OpResult::Checked
            }
            Err(_) => {
                self.view.root.applied = zxid;
                OpResult::Error(Code::BAD_ARGUMENTS)
            }
        }
    }
}

/// Returns the length of the complete records at the start of `bytes`.
fn whole_records(bytes: &[u8]) -> usize {
    let mut end = 0;
    while let Some((len, rest)) = bytes[end..].split_first_chunk::<4>()
        && u32::from_le_bytes(*len) as usize <= rest.len()
    {
        end += 4 + u32::from_le_bytes(*len) as usize;
    }
    end
}
