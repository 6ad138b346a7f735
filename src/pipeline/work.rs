//! One currency for what clients cause, what a write costs in it, and the one rule by which everything that clients have in
//! common is shared: the time of their thread, the time of the pipeline, the memory for replies.
//!
//! Work is counted in nanoseconds of one core and memory in bytes; copying a byte takes about a nanosecond, so they are one
//! currency. Prices are what things take at most on an ordinary machine, rounded up: they decide who waits, never what is right.
//! Refuses to know connections and to measure time: equal requests have equal prices on every machine.

use super::auth;
use crate::limits::{GATHERED_BYTES_MAX, MULTI_READ_BYTES_MAX, PAGE_BYTES_MAX, REMOVE_NODES_MAX, SMALL_SHARE};
use crate::tree::{NodeRef, View, path};
use crate::wire::batch::Batch;
use crate::wire::extension::Extension;
use crate::wire::request::Request;
use crate::wire::txn::{ArchivedChange, ArchivedOp, ArchivedTxn};

/// Taking a request in, or answering a small one.
pub const REQUEST: u64 = 200;
/// Checking a write, putting it into the log and applying it.
pub const WRITE: u64 = 2000;
/// Each byte of a write: it is copied, summed, sent to other servers and written by a disk.
pub const BYTE_WRITTEN: u64 = 6;
/// Each byte of a write, for its shard: a multi is decoded to be checked, and again to be priced.
pub const BYTE_DECODED: u64 = 2;
/// One level of a path: comparing its name, counting below it, looking for its watches and quotas.
pub const LEVEL: u64 = 250;
/// Looking at one child of a node, or one node of a session, besides its name.
pub const CHILD: u64 = 300;
/// Writing the name of a child into a list.
pub const NAME: u64 = 100;
/// Setting or removing one watch, and hashing and keeping each byte of its path.
pub const WATCH: u64 = 500;
pub const WATCH_BYTE: u64 = 3;
/// Looking for recursive watches on one level.
pub const LOOKUP: u64 = 50;
/// Telling one watcher of a change.
pub const EVENT: u64 = 250;
/// Comparing one entry of an access control list.
pub const ACL_ENTRY: u64 = 150;
/// Setting a node's list, at least: writes before it may be making the node large.
const ACL_SET_MIN: u64 = 20_000;
/// Copying and sorting identities when there is one more, for each byte of them.
pub const IDENTITIES_BYTE: u64 = 8;
/// Removing one node of a subtree or of a session, for the leader and for every server.
pub const NODE: u64 = 1000;

/// Whether somebody who has `own` of something that all have in common may take `price` more. As long as all together have less
/// than `most`, everybody may; beyond it each has a small share, so that small requests always go on.
pub fn may_take(all: u64, most: u64, own: u64, price: u64) -> bool {
    all < most || own + price <= SMALL_SHARE
}

/// What a write of a session costs everybody, at most. `bytes`: the length of its record.
pub fn of_write(state: &View, session: i64, request: &Request<'_>, bytes: usize) -> u64 {
    let steps = match request {
        Request::Multi(ops) => ops.iter().map(|op| WRITE + step(state, session, &op)).sum(),
        other => step(state, session, other),
    };
    WRITE + bytes as u64 * BYTE_WRITTEN + steps
}

/// What one change costs besides.
fn step(state: &View, session: i64, request: &Request<'_>) -> u64 {
    let levels = request.path().map_or(0, path::levels) as u64;
    let nodes = match request {
        // Each may have a parent of its own, which changes, too.
        Request::CloseSession => 2 * weight_owned(state, session) * NODE,
        // The node is copied with its data.
        Request::SetAcl { path, .. } => state.find(path).map_or(0, |node| node.data_bytes() as u64).max(ACL_SET_MIN),
        other => weight_removed(state, other) * NODE,
    };
    levels * LEVEL + nodes
}

/// About how long the reply to a request would be, as things stand, headers included.
pub fn reply_bytes(state: &View, session: i64, request: &Request<'_>) -> usize {
    /// Headers, a Stat, a path.
    const SMALL: usize = 256;
    const NAME: usize = 40;
    const DATA: usize = 1024;
    let children = |path: &str, each: usize| state.find(path).map_or(0, |node| node.num_children() as usize * each);
    let record = match request {
        Request::GetData { path, .. } => state.find(path).map_or(0, |node| node.data_bytes()),
        Request::GetChildren { path, .. }
        | Request::GetChildren2 { path, .. }
        | Request::Extension(Extension::FilteredList { path, .. }) => children(path, NAME),
        Request::Extension(Extension::ListWithStatsAndData { path, data, .. }) => {
            children(path, NAME + SMALL + if *data { DATA } else { 0 })
        }
        Request::Extension(Extension::ChildrenPage(_)) => PAGE_BYTES_MAX,
        Request::GetAcl { path } => state.find(path).map_or(0, |node| auth::acl_bytes(state.acl(node.acl_id()))),
        Request::GetEphemerals { .. } => state.session(session).map_or(0, |s| s.ephemeral_count() * 2 * NAME),
        Request::SetWatches(set) | Request::SetWatches2(set) => set.len() * WATCH as usize,
        Request::MultiRead(ops) => ops.iter().map(|op| reply_bytes(state, session, &op)).sum::<usize>().min(MULTI_READ_BYTES_MAX),
        _ => 0,
    };
    SMALL + record.min(GATHERED_BYTES_MAX)
}

/// The same for a request frame behind writes of its own connection, whose longest record has `written_bytes`: what it reads may
/// be what these are about to make of it.
pub fn held_reply_bytes(state: &View, session: i64, frame: &[u8], written_bytes: usize) -> usize {
    let of = |request: &Request<'_>| match request {
        Request::Ping | Request::Exists { .. } => reply_bytes(state, session, request),
        _ => reply_bytes(state, session, request).max(written_bytes),
    };
    let Some((op, body)) = frame.get(4..).and_then(|rest| rest.split_first_chunk::<4>()) else { return 0 };
    match Request::decode_of_keeper(i32::from_be_bytes(*op), body) {
        Ok(Request::MultiRead(ops)) => ops.iter().map(|op| of(&op)).sum::<usize>().min(MULTI_READ_BYTES_MAX),
        Ok(request) => of(&request),
        Err(_) => REQUEST as usize,
    }
}

/// As [`nodes_of_steps`], for a request of this session.
pub fn nodes_asked(state: &View, session: i64, request: &Request<'_>) -> u64 {
    match request {
        Request::CloseSession => weight_owned(state, session),
        Request::Multi(ops) if ops.removes_subtree => ops.iter().map(|op| weight_removed(state, &op).max(1)).sum(),
        Request::Multi(ops) => ops.count as u64,
        other => weight_removed(state, other),
    }
}

fn weight_removed(state: &View, request: &Request<'_>) -> u64 {
    let Request::Extension(Extension::RemoveRecursive { path, nodes_max }) = request else { return 0 };
    // What is too large now may shrink before its turn.
    let weight = |node: NodeRef<'_>| if node.descendants() < *nodes_max { node.weight_below() } else { *nodes_max as usize };
    state.find(path).map_or(0, weight).min(REMOVE_NODES_MAX) as u64
}

/// About how many nodes a batch changes by multis, or removes with subtrees and sessions: the work that its count of transactions does not show.
pub fn nodes_of_steps(state: &View, batch: &Batch) -> u64 {
    let of_change = |change: &ArchivedChange<'_>| match change {
        ArchivedChange::DeleteTree { path, .. } => state.find(path).map_or(0, |node| 1 + node.weight_below() as u64),
        _ => 0,
    };
    let of_txn = |txn: &ArchivedTxn<'_>| match &txn.op {
        ArchivedOp::Change(change) => of_change(change),
        ArchivedOp::Multi(changes) => changes.iter().map(|change| of_change(change).max(1)).sum(),
        ArchivedOp::CloseSession => weight_owned(state, txn.session.to_native()),
        _ => 0,
    };
    batch.txns().map(of_txn).sum()
}

/// Of the session's ephemeral nodes, see [`path::weight`].
pub fn weight_owned(state: &View, session: i64) -> u64 {
    state.session(session).map_or(0, |session| session.ephemeral_weight() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beyond_the_common_share_everybody_has_a_small_one() {
        assert!(may_take(9, 10, 0, u64::MAX));
        assert!(may_take(10, 10, 0, SMALL_SHARE) && may_take(10, 10, SMALL_SHARE - 1, 1));
        assert!(!may_take(10, 10, 0, SMALL_SHARE + 1) && !may_take(10, 10, 1, SMALL_SHARE));
    }
}
