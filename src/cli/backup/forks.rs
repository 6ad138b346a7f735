//! Tells apart two histories with the same cluster id.
//!
//! An import, or a restore on every server, derives the id from the data, so repeating it repeats
//! the id. The evidence is a leap in the epoch, or a node that no sequence of writes explains.

use super::base::BaseSnapshot;
use crate::error::CliError;
use crate::subtree::continuity::NodeStamp;
use crate::subtree::walk::SYSTEM;
use falconer_core::pipeline::new_data_dir::EPOCH_JUMP;
use falconer_tree::path::ROOT;
use std::collections::{BTreeMap, HashMap};
use xxhash_rust::xxh3::xxh3_64;

/// Bounds the memory of a comparison. Two histories differ in their latest writes, so the nodes
/// with the highest zxids are compared.
const COMPARED_MAX: usize = 100_000;

/// The traces that writes leave in a node.
#[derive(Clone, Copy)]
struct NodeWrites {
    stamp: NodeStamp,
    czxid: i64,
    mzxid: i64,
    pzxid: i64,
    mtime_ms: i64,
    version: i32,
    /// A hash of the children's names.
    child_names: u64,
    /// The number of children that were created up to the older backup, or more.
    earlier_creates: u32,
}

impl NodeWrites {
    /// Whether writes after `zxid` can turn this node into `later`. The counters may wrap.
    fn can_become(self, later: NodeWrites, zxid: i64) -> bool {
        let is_created_again = later.czxid > zxid;
        if is_created_again {
            return true;
        }
        let explains_data = if later.mzxid > zxid {
            later.version.wrapping_sub(self.version) > 0
        } else {
            (later.mzxid, later.mtime_ms) == (self.mzxid, self.mtime_ms)
        };
        let explains_children = if later.pzxid > zxid {
            later.earlier_creates.wrapping_sub(self.earlier_creates) as i32 >= 0
        } else {
            (later.pzxid, later.child_names) == (self.pzxid, self.child_names)
        };
        self.stamp.can_become(later.stamp, zxid) && explains_data && explains_children
    }
}

/// Returns evidence that `new` does not continue `old`, whose zxid must not be higher.
pub(super) fn find(old: &BaseSnapshot, new: &BaseSnapshot) -> Result<Option<String>, CliError> {
    let zxid = old.position.zxid;
    // A lower epoch shows a bootstrap, which draws a random id.
    if zxid.epoch() < EPOCH_JUMP || old.position == new.position {
        return Ok(None);
    }
    if new.position.zxid == zxid {
        return Ok(Some(format!("it has another state at zxid {zxid}")));
    }
    if new.position.zxid.epoch() - zxid.epoch() >= EPOCH_JUMP {
        return Ok(Some(format!(
            "its zxids leap from {zxid} to {}",
            new.position.zxid
        )));
    }

    // Only one tree is in memory at a time.
    let zxid = i64::from(zxid);
    let mut latest = BTreeMap::new();
    visit_nodes(old, zxid, |path, node| {
        latest.insert((node.mzxid.max(node.pzxid), xxh3_64(path.as_bytes())), node);
        if latest.len() > COMPARED_MAX {
            latest.pop_first();
        }
    })?;
    let by_path: HashMap<u64, NodeWrites> = latest
        .into_iter()
        .map(|((_, path_hash), node)| (path_hash, node))
        .collect();

    let mut evidence = None;
    visit_nodes(new, zxid, |path, node| {
        let before = by_path.get(&xxh3_64(path.as_bytes()));
        if before.is_some_and(|before| !before.can_become(node, zxid)) {
            evidence.get_or_insert_with(|| format!("{path} has another history"));
        }
    })?;
    Ok(evidence)
}

/// Skips the system nodes, which also change without a client's write.
fn visit_nodes(
    base: &BaseSnapshot,
    zxid: i64,
    mut visit: impl FnMut(&str, NodeWrites),
) -> Result<(), CliError> {
    let state = base.load(|_| ())?;
    let mut waiting = Vec::from_iter(state.find(ROOT));
    while let Some(node) = waiting.pop() {
        let path = node.path();
        if path == SYSTEM {
            continue;
        }
        waiting.extend(node.child_nodes());

        let stat = node.stat();
        let later_children = node.child_nodes().filter(|child| child.stat().czxid > zxid);
        let writes = NodeWrites {
            stamp: NodeStamp::of(&stat),
            czxid: stat.czxid,
            mzxid: stat.mzxid,
            pzxid: stat.pzxid,
            mtime_ms: stat.mtime,
            version: stat.version,
            child_names: node
                .child_nodes()
                .fold(0, |hash, child| hash ^ xxh3_64(child.name().as_ref())),
            earlier_creates: node.creates().wrapping_sub(later_children.count() as u32),
        };
        visit(&path, writes);
    }
    Ok(())
}
