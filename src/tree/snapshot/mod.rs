//! The snapshot format: a sequence of length-prefixed, little-endian records. It is independent of
//! the writer's memory layout, except for node slots, which only link children to parents.
//!
//! ```text
//! record   length u32 (of what follows)   tag u8   body
//! head     version u16   zxid u64
//! acl      number u32   count u32   count x (perms i32   scheme length u32   id length u32   scheme   id)
//! node     slot u32   parent u32   czxid mzxid pzxid u64   ctime mtime (ms) owner i64   version aversion i32
//!          creates u32   acl u32   data length u32 (u32::MAX: null)   name length u32   name   data
//! sets     count u32: follows a node whose cversion includes that many sets of its children's data (version 2 only)
//! session  id i64   timeout_ms i32   password 16   owner: conn u64   sequence boot u32   server shard u16
//! end      nodes u64   sessions u64   has digest u8   digest u128
//! ```
//! The head comes first and the end last. An ACL precedes the first node that refers to it. Nodes
//! come in any order, but load fastest if siblings are adjacent and sorted. The enclosing file
//! provides the checksums. [`SnapshotEncoder`] writes snapshots and [`SnapshotLoader`] reads them.
//!
//! Unlike ZooKeeper's, a snapshot is never fuzzy: it is the state at one zxid, whatever is applied
//! while it is written.

mod encoder;
mod link;
mod load;
mod siblings;

pub use encoder::SnapshotEncoder;
pub use load::{SnapshotLoadError, SnapshotLoader};
pub use siblings::JobRunner;
pub use siblings::LoadJob;
pub use siblings::run_in_order;

use super::session::SessionRecord;
use super::{AclId, NodeRef};
use falconer_wire::record::Acl;
use falconer_wire::txn::Origin;
use falconer_wire::zxid::Zxid;

/// The format version of a tree with ZooKeeper's `cversion`.
pub const VERSION: u16 = 1;
/// The format version of a tree with Keeper's (`tree::child_sets`).
const VERSION_WITH_SETS: u16 = 2;

const HEAD: u8 = 1;
const ACL: u8 = 2;
const NODE: u8 = 3;
const SESSION: u8 = 4;
const END: u8 = 5;
const SETS: u8 = 6;
/// Data length that encodes null data.
const NULL: u32 = u32::MAX;

/// Offset in a node's record, including its length prefix, at which the data length ends.
pub(super) const DATA_LENGTH_END: usize = 81;

/// Returns the data length of the record that starts with `head`, if that is a node with data.
pub(super) fn node_data_bytes(head: &[u8]) -> Option<usize> {
    let length = u32::from_le_bytes(*head.get(..DATA_LENGTH_END)?.last_chunk()?);
    (head[4] == NODE && length != NULL).then_some(length as usize)
}

/// Appends one record; `body` appends what follows the tag.
fn record(out: &mut Vec<u8>, tag: u8, body: impl FnOnce(&mut Vec<u8>)) {
    record_head(out, tag, 0, body);
}

/// Appends a record without its last `omitted_bytes`.
#[inline]
fn record_head(out: &mut Vec<u8>, tag: u8, omitted_bytes: usize, body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0, 0, 0, 0, tag]);
    body(out);
    let len = (out.len() - start - 4 + omitted_bytes) as u32;
    out[start..start + 4].copy_from_slice(&len.to_le_bytes());
}

fn put_u32(out: &mut Vec<u8>, value: u32) {
    out.extend_from_slice(&value.to_le_bytes());
}

fn put_u64(out: &mut Vec<u8>, value: u64) {
    out.extend_from_slice(&value.to_le_bytes());
}

/// Appends the first record, which says that the snapshot is the state at `zxid`.
pub fn encode_head(out: &mut Vec<u8>, zxid: Zxid) {
    encode_head_with(out, zxid, false);
}

pub fn encode_head_with(out: &mut Vec<u8>, zxid: Zxid, counts_child_sets: bool) {
    record(out, HEAD, |out| {
        out.extend_from_slice(
            &if counts_child_sets {
                VERSION_WITH_SETS
            } else {
                VERSION
            }
            .to_le_bytes(),
        );
        put_u64(out, zxid.0);
    });
}

/// Appends the count of the preceding node, unless it is 0.
#[inline]
pub fn encode_child_sets(out: &mut Vec<u8>, count: u32) {
    if count != 0 {
        record(out, SETS, |out| put_u32(out, count));
    }
}

/// Appends an ACL that nodes refer to by `id`. [`AclId::OPEN`] needs no record.
pub fn encode_acl(out: &mut Vec<u8>, id: AclId, list: &[Acl]) {
    record(out, ACL, |out| {
        put_u32(out, id.0);
        put_u32(out, list.len() as u32);
        for acl in list {
            put_u32(out, acl.perms as u32);
            put_u32(out, acl.scheme.len() as u32);
            put_u32(out, acl.id.len() as u32);
            out.extend_from_slice(acl.scheme.as_bytes());
            out.extend_from_slice(acl.id.as_bytes());
        }
    });
}

/// The snapshot record of a node.
pub struct NodeRecord<'a> {
    /// A number unique to this node. The root has slot 0.
    pub slot: u32,
    /// The parent's slot. The root is its own parent.
    pub parent: u32,
    pub czxid: Zxid,
    pub mzxid: Zxid,
    pub pzxid: Zxid,
    pub ctime_ms: i64,
    pub mtime_ms: i64,
    /// See [`super::owner`].
    pub owner: i64,
    pub version: i32,
    pub aversion: i32,
    pub creates: u32,
    pub acl: u32,
    /// The last component of its path.
    pub name: &'a str,
    pub data: Option<&'a [u8]>,
}

impl NodeRecord<'_> {
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.encode_head(out);
        out.extend_from_slice(self.data.unwrap_or_default());
    }

    /// Appends the record without the data that ends it.
    #[inline]
    fn encode_head(&self, out: &mut Vec<u8>) {
        let data_bytes = self.data.map_or(0, <[u8]>::len);
        record_head(out, NODE, data_bytes, |out| {
            put_u32(out, self.slot);
            put_u32(out, self.parent);
            for field in [
                self.czxid.0,
                self.mzxid.0,
                self.pzxid.0,
                self.ctime_ms as u64,
                self.mtime_ms as u64,
                self.owner as u64,
            ] {
                put_u64(out, field);
            }
            for field in [
                self.version as u32,
                self.aversion as u32,
                self.creates,
                self.acl,
            ] {
                put_u32(out, field);
            }
            put_u32(out, self.data.map_or(NULL, |d| d.len() as u32));
            put_u32(out, self.name.len() as u32);
            out.extend_from_slice(self.name.as_bytes());
        });
    }
}

#[inline]
fn node_record<'a>(slot: u32, node: &NodeRef<'a>) -> NodeRecord<'a> {
    let fields = node.node().fields();
    let children = node.child_stat();
    NodeRecord {
        slot,
        parent: fields.parent,
        czxid: fields.czxid,
        mzxid: fields.mzxid,
        pzxid: children.pzxid,
        ctime_ms: fields.ctime_ms,
        mtime_ms: fields.mtime_ms,
        owner: fields.owner,
        version: fields.version,
        aversion: fields.aversion,
        creates: children.creates,
        acl: fields.acl,
        name: node.name(),
        data: node.data(),
    }
}

pub fn encode_session(out: &mut Vec<u8>, id: i64, session: &SessionRecord) {
    let Origin {
        conn,
        sequence,
        boot,
        server,
        shard,
    } = session.owner;
    record(out, SESSION, |out| {
        put_u64(out, id as u64);
        put_u32(out, session.timeout_ms as u32);
        out.extend_from_slice(&session.password);
        put_u64(out, conn);
        put_u32(out, sequence);
        put_u32(out, boot);
        out.extend_from_slice(&server.to_le_bytes());
        out.extend_from_slice(&shard.to_le_bytes());
    });
}

/// Appends the last record: the node and session counts, and [`super::TreeView::digest`] if it is
/// known.
pub fn encode_end(out: &mut Vec<u8>, nodes: u64, sessions: u64, digest: Option<u128>) {
    record(out, END, |out| {
        put_u64(out, nodes);
        put_u64(out, sessions);
        out.push(u8::from(digest.is_some()));
        out.extend_from_slice(&digest.unwrap_or(0).to_le_bytes());
    });
}
