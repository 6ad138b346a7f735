//! Converts a ZooKeeper tree into the records of a Falconer snapshot.
//!
//! Equal states produce identical bytes whichever files they came from, so servers that import
//! independently agree. The old ensemble's membership is dropped, and so are ephemeral nodes whose
//! session does not exist.

use super::tree::{ZkAclId, ZkNode, ZkTree};
use falconer_core::zk_password::password;
use falconer_tree::owner::NodeOwner;
use falconer_tree::snapshot::{
    NodeRecord, encode_acl, encode_child_sets, encode_end, encode_head_with, encode_session,
};
use falconer_tree::{self as tree, SessionRecord, path};
use falconer_wire::txn::Origin;
use falconer_wire::zxid::Zxid;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasherDefault, DefaultHasher};

/// Approximate size of each chunk of records.
const CHUNK_BYTES: usize = 1 << 20;
/// The membership node. Its data is cleared, so that the importing server shows its own membership.
const CONFIG: &str = "/zookeeper/config";

/// Summary of a tree's contents, for reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TreeSummary {
    pub nodes: usize,
    pub data_bytes: usize,
    pub ephemerals: usize,
    pub containers: usize,
    pub ttls: usize,
    pub sessions: usize,
    /// Number of sessions whose password ZooKeeper would not accept.
    pub strangers: usize,
}

/// The snapshot of `tree` at `zxid`.
pub struct ZkTreeRecords<'t> {
    pub tree: &'t ZkTree,
    pub zxid: Zxid,
}

impl ZkTreeRecords<'_> {
    /// Passes all records to `take` in chunks and returns a summary. Stops at the first error.
    pub fn write<E>(&self, take: impl FnMut(&[u8]) -> Result<(), E>) -> Result<TreeSummary, E> {
        self.write_with(&BTreeMap::new(), take)
    }

    /// Like [`ZkTreeRecords::write`]. `child_sets` has, by path, what Keeper's `cversion` adds to
    /// the one that follows from a node's counter.
    pub fn write_with<E>(
        &self,
        child_sets: &BTreeMap<Box<str>, u32>,
        mut take: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<TreeSummary, E> {
        let mut out = Vec::new();
        let mut contents = TreeSummary::default();
        let mut slots: HashMap<&str, u32, BuildHasherDefault<DefaultHasher>> = HashMap::default();
        let mut acls = BTreeMap::from([(ZkAclId::OPEN, 0)]);
        encode_head_with(&mut out, self.zxid, !child_sets.is_empty());
        let is_orphan = |node: &ZkNode| matches!(NodeOwner::of(node.stat.owner), NodeOwner::Session(id) if !self.tree.has_session(id));
        for ((path, node), slot) in self
            .tree
            .nodes()
            .filter(|(_, node)| !is_orphan(node))
            .zip(0..)
        {
            let next = acls.len() as u32;
            let acl = *acls.entry(node.acl).or_insert_with(|| {
                encode_acl(&mut out, tree::AclId(next), self.tree.acl(node.acl));
                next
            });
            let parent = path::parent(path).map_or(slot, |parent| slots[parent]);
            slots.insert(path, slot);
            record(path, node, slot, parent, acl).encode(&mut out);
            encode_child_sets(&mut out, child_sets.get(path).copied().unwrap_or(0));
            contents.count(
                node.stat.owner,
                node.data.as_ref().map_or(0, |data| data.len()),
            );
            if out.len() >= CHUNK_BYTES {
                take(&out)?;
                out.clear();
            }
        }
        for (id, timeout_ms) in self.tree.sessions() {
            encode_session(
                &mut out,
                id,
                &SessionRecord::new(timeout_ms, password(id), Origin::default()),
            );
        }
        contents.sessions = self.tree.sessions().len();
        encode_end(
            &mut out,
            contents.nodes as u64,
            contents.sessions as u64,
            None,
        );
        take(&out)?;
        Ok(contents)
    }
}

impl TreeSummary {
    pub(super) fn count(&mut self, owner: i64, data_bytes: usize) {
        self.nodes += 1;
        self.data_bytes += data_bytes;
        match NodeOwner::of(owner) {
            NodeOwner::None => {}
            NodeOwner::Session(_) => self.ephemerals += 1,
            NodeOwner::Container => self.containers += 1,
            NodeOwner::Ttl(_) => self.ttls += 1,
        }
    }
}

fn record<'n>(path: &'n str, node: &'n ZkNode, slot: u32, parent: u32, acl: u32) -> NodeRecord<'n> {
    let stat = &node.stat;
    let record = NodeRecord {
        slot,
        parent,
        czxid: stat.czxid,
        mzxid: stat.mzxid,
        pzxid: stat.pzxid,
        ctime_ms: stat.ctime_ms,
        mtime_ms: stat.mtime_ms,
        owner: stat.owner,
        version: stat.version,
        aversion: stat.aversion,
        creates: stat.creates as u32,
        acl,
        name: path::name(path),
        data: node.data.as_deref(),
    };
    if path == CONFIG {
        NodeRecord {
            mzxid: Zxid::ZERO,
            mtime_ms: 0,
            version: 0,
            data: Some(b""),
            ..record
        }
    } else {
        record
    }
}
