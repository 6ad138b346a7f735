//! Exports a `TreeView` as a ZooKeeper snapshot, for a file or for sending to a follower.
//! `snapshot` documents the format.
//!
//! Every ZooKeeper since 3.4 can load the result, and it is never fuzzy. The tree digest is
//! omitted, because servers without digests could not read it and the others compute their own.

use super::records::TreeSummary;
use super::{FILE_VERSION, snapshot};
use falconer_core::zk_password::password;
use falconer_tree::owner::NodeOwner;
use falconer_tree::{AclId, NodeRef, TreeView, path};
use falconer_wire::jute;
use falconer_wire::zxid::Zxid;
use simd_adler32::Adler32;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io::{Result, Write};

/// Buffered bytes above which the output is flushed.
const CHUNK_BYTES: usize = 256 << 10;

/// Returns the file name of the snapshot at `zxid`.
pub fn snapshot_name(zxid: Zxid) -> String {
    format!("snapshot.{zxid:x}")
}

/// What a tree needs beyond ZooKeeper's default settings.
#[derive(Default)]
pub struct ZkRequirements {
    /// The path of a TTL node, if there is any. They need `extendedTypesEnabled`.
    pub ttl_node: Option<String>,
    /// The node with the most path and data. `jute.maxbuffer` must cover it.
    pub largest_node: String,
    pub largest_bytes: usize,
}

impl ZkRequirements {
    pub fn of(view: &TreeView) -> ZkRequirements {
        let mut found = ZkRequirements::default();
        let Ok(()) = walk::<Infallible>(view, |path, node| {
            if matches!(NodeOwner::of(node.owner()), NodeOwner::Ttl(_)) {
                found.ttl_node.get_or_insert_with(|| path.into());
            }
            let bytes = path.len() + node.data_bytes();
            if bytes > found.largest_bytes {
                found.largest_node = path.into();
                found.largest_bytes = bytes;
            }
            Ok(())
        });
        found
    }
}

/// What to write as the data of `/zookeeper/config`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Membership {
    Kept,
    Cleared,
}

struct ChecksummedWriter<W> {
    into: W,
    sum: Adler32,
    pending: Vec<u8>,
}

impl<W: Write> ChecksummedWriter<W> {
    fn flush(&mut self) -> Result<()> {
        self.sum.write(&self.pending);
        self.into.write_all(&self.pending)?;
        self.pending.clear();
        Ok(())
    }
}

/// Writes a snapshot file and returns a summary of its contents.
///
/// The membership is cleared. Without `reconfigEnabled`, a ZooKeeper leader publishes the one in
/// its snapshot, and Curator would follow it to the stopped Falconer servers.
pub fn write_snapshot(view: &TreeView, into: impl Write) -> Result<TreeSummary> {
    let mut file = ChecksummedWriter {
        into,
        sum: Adler32::new(),
        pending: Vec::new(),
    };
    file.pending.extend(snapshot::MAGIC.to_be_bytes());
    jute::write_i32(&mut file.pending, FILE_VERSION);
    jute::write_i64(&mut file.pending, -1);
    let contents = write_contents(view, Membership::Cleared, &mut file)?;
    let seal = i64::from(file.sum.finish());
    jute::write_i64(&mut file.pending, seal);
    jute::write_string(&mut file.pending, path::ROOT);
    file.flush()?;
    Ok(contents)
}

/// Writes the tree as a leader streams it, the format that [`super::read_streamed`] reads.
pub fn write_streamed(view: &TreeView, into: impl Write) -> Result<()> {
    let mut stream = ChecksummedWriter {
        into,
        sum: Adler32::new(),
        pending: Vec::new(),
    };
    write_contents(view, Membership::Kept, &mut stream)?;
    jute::write_string(&mut stream.pending, snapshot::STREAM_END);
    stream.flush()
}

/// Writes the sessions, ACLs and nodes: everything between the header and the checksum.
fn write_contents(
    view: &TreeView,
    membership: Membership,
    file: &mut ChecksummedWriter<impl Write>,
) -> Result<TreeSummary> {
    let mut contents = TreeSummary::default();
    let out = &mut file.pending;
    jute::write_i32(out, view.session_count() as i32);
    for (id, session) in view.sessions() {
        jute::write_i64(out, id);
        jute::write_i32(out, session.timeout_ms);
        contents.sessions += 1;
        contents.strangers += usize::from(session.password != password(id));
    }
    write_acls(view, out);
    walk(view, |path, node| {
        let data = if path == path::CONFIG && membership == Membership::Cleared {
            Some(&[][..])
        } else {
            node.data()
        };
        write_node(path, &node, data, &mut file.pending);
        contents.count(node.owner(), data.map_or(0, <[u8]>::len));
        if file.pending.len() > CHUNK_BYTES {
            file.flush()
        } else {
            Ok(())
        }
    })?;
    jute::write_string(&mut file.pending, path::ROOT);
    file.flush()?;
    Ok(contents)
}

/// Visits every node, parents before their children.
fn walk<E>(
    view: &TreeView,
    mut visit: impl FnMut(&str, NodeRef<'_>) -> std::result::Result<(), E>,
) -> std::result::Result<(), E> {
    let mut waiting: Vec<(String, NodeRef<'_>)> = view
        .find(path::ROOT)
        .into_iter()
        .map(|root| (String::new(), root))
        .collect();
    while let Some((path, node)) = waiting.pop() {
        visit(&path, node)?;
        waiting.extend(
            node.child_nodes()
                .map(|child| (format!("{path}/{}", child.name()), child)),
        );
    }
    Ok(())
}

fn acl_number(id: AclId) -> i64 {
    if id == AclId::OPEN {
        -1
    } else {
        i64::from(id.0)
    }
}

fn write_acls(view: &TreeView, out: &mut Vec<u8>) {
    let mut ids = BTreeSet::new();
    let Ok(()) = walk::<Infallible>(view, |_, node| {
        ids.insert(node.acl_id());
        Ok(())
    });
    ids.remove(&AclId::OPEN);
    jute::write_i32(out, ids.len() as i32);
    for id in ids {
        let list = view.acl(id);
        jute::write_i64(out, acl_number(id));
        jute::write_i32(out, list.len() as i32);
        for acl in list {
            jute::write_i32(out, acl.perms);
            jute::write_string(out, &acl.scheme);
            jute::write_string(out, &acl.id);
        }
    }
}

fn write_node(path: &str, node: &NodeRef<'_>, data: Option<&[u8]>, out: &mut Vec<u8>) {
    let stat = node.stat();
    jute::write_string(out, path);
    jute::write_buffer(out, data);
    jute::write_i64(out, acl_number(node.acl_id()));
    for field in [stat.czxid, stat.mzxid, stat.ctime, stat.mtime] {
        jute::write_i64(out, field);
    }
    for field in [stat.version, node.creates() as i32, stat.aversion] {
        jute::write_i32(out, field);
    }
    jute::write_i64(out, node.owner());
    jute::write_i64(out, stat.pzxid);
}
