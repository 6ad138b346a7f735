//! Replaces the whole tree in one transaction.
//!
//! The new tree is a snapshot ([`super::snapshot`]) split at arbitrary offsets. The requesting session stages the parts as ephemeral
//! children of [`PARTS`], which are concatenated in name order. They replicate like any other data and disappear with the session if the
//! replacement is never requested.
//!
//! The membership is kept. All sessions are closed, both the current ones and those in the snapshot. Zxids above the current one, which
//! come from another ensemble, are clamped to it. An invalid snapshot changes nothing on any server.

use super::snapshot::{SnapshotLoadError, SnapshotLoader};
use super::{OpResult, TreeState, TreeView, path};
use falconer_wire::code::Code;
use falconer_wire::zxid::Zxid;

/// Parent of the staged snapshot parts.
pub const PARTS: &str = "/zookeeper/restore";

impl TreeView {
    /// Builds the state after transaction `zxid`, in which `session` requested the replacement. Takes as long as loading a snapshot.
    pub fn replacement(&self, session: i64, zxid: Zxid, time_ms: i64) -> Result<TreeState, SnapshotLoadError> {
        let mut loader = SnapshotLoader::with_seed(self.digest().is_some(), self.root.nodes.seed()).until(zxid);
        let mut records = Vec::new();
        for part in self.ephemerals(session).iter().filter(|part| path::parent(part) == Some(PARTS)) {
            records.extend_from_slice(self.find(part).and_then(|node| node.data()).unwrap_or_default());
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
}

impl TreeState {
    /// Installs the replacement built for transaction `zxid`. If the snapshot was invalid, only the applied zxid advances.
    pub fn take_on(&mut self, made: Result<TreeState, SnapshotLoadError>, zxid: Zxid) -> OpResult {
        match made {
            Ok(state) => {
                *self = TreeState { admissions: std::mem::take(&mut self.admissions), ..state };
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
