//! The reads that only Keeper has: the recursive list, and multiReads that set watches.

use crate::cost;
use crate::keeper::KeeperProfile;
use crate::shard::monitoring::audit::DeniedReads;
use crate::shard::read::reads::{
    AfterRead, ReadContext, ReadResult, TOO_LONG, WatchLimit, watches_requested,
};
use crate::watch::WatchKind;
use falconer_tree::NodeRef;
use falconer_wire::code::Code;
use falconer_wire::jute;
use falconer_wire::limits::MULTI_READ_WATCHES_MAX;
use falconer_wire::request::keeper::{ListRecursive, decode_reads};
use falconer_wire::request::{Request, opcode};
use falconer_wire::response;

impl ReadContext<'_> {
    /// Sets the watches first, because the results may be left to another thread.
    pub(in crate::shard) fn serve_keeper_multi_read(
        &mut self,
        keeper: &KeeperProfile,
        xid: i32,
        body: &[u8],
        out: &mut Vec<u8>,
        denied: &mut DeniedReads,
    ) -> AfterRead {
        let mut count = 0;
        let mut bytes = 0;
        for (index, op) in decode_reads(body).enumerate() {
            let Some(op) = op.ok().filter(|_| index < keeper.rules.multi_ops_max) else {
                return self.respond(xid, out, |_, _| Err(Code::MARSHALLING_ERROR));
            };
            let (more, more_bytes) = watches_requested(&op);
            count += more;
            bytes += more_bytes;
        }
        let per_request = WatchLimit {
            most: MULTI_READ_WATCHES_MAX,
            what: "watches per multiRead",
        };
        if let Some(limit) = self
            .exceeded_watch_limit(count, bytes, 1)
            .or((count > per_request.most).then_some(per_request))
        {
            self.respond(xid, out, |_, _| Err(Code::SYSTEM_ERROR));
            return AfterRead::TooManyWatches(limit);
        }
        let ops = || decode_reads(body).flatten();
        for op in ops().filter(|op| watches_requested(op).0 > 0).take(count) {
            self.set_watch_of(keeper, &op);
        }
        let after = self.respond(xid, out, |reads, out| {
            reads.multi_read(keeper, ops(), out, denied)
        });
        self.add_work(count as u64 * cost::WATCH);
        after
    }

    /// Sets the watch that the operation would set on its own.
    fn set_watch_of(&mut self, keeper: &KeeperProfile, op: &Request<'_>) {
        let path = op.path().unwrap_or_default();
        let kind = match (op.opcode(), self.readable(path)) {
            (opcode::EXISTS | opcode::GET_DATA, Ok(_)) | (opcode::EXISTS, Err(Code::NO_NODE)) => {
                WatchKind::Data
            }
            (opcode::GET_DATA, Err(Code::NO_NODE)) if self.virtual_node(keeper, path).is_ok() => {
                WatchKind::Data
            }
            (_, Ok(_)) => WatchKind::Child,
            (_, Err(_)) => return,
        };
        self.watches.add(path, self.conn, kind);
    }

    fn respond(
        &mut self,
        xid: i32,
        out: &mut Vec<u8>,
        record: impl FnOnce(&mut Self, &mut Vec<u8>) -> ReadResult,
    ) -> AfterRead {
        let mark = response::begin_reply(out, xid, self.state.applied(), Code::OK);
        match record(self, out).inspect_err(|_| out.truncate(mark)) {
            Ok(()) => response::end_frame(out, mark),
            Err(TOO_LONG) => return AfterRead::TooLong,
            Err(code) => response::reply(out, xid, self.state.applied(), code),
        }
        AfterRead::Open
    }

    /// Appends the paths below a node. A descendant that the client may not read is left out with
    /// its subtree.
    pub(in crate::shard) fn list_recursive(
        &self,
        list: &ListRecursive<'_>,
        out: &mut Vec<u8>,
    ) -> ReadResult {
        let top = self.readable(&list.path)?;
        // Every path repeats its ancestors' names, so a small tree can make a list that is too
        // large to build.
        let mut listed = Vec::new();
        let mut bytes = 4;
        let mut next = 0;
        let mut parent = Some((top, list.path.trim_end_matches('/').len()));
        while let Some((node, path_bytes)) =
            parent.filter(|_| listed.len() < list.paths_max as usize)
        {
            for child in node.child_nodes() {
                let path_bytes = path_bytes + 1 + child.name().len();
                self.visit_children(1 + path_bytes as u64 / 1024)?;
                if self.may_read(child) {
                    bytes += 4 + path_bytes;
                    listed.push(ListedNode {
                        node: child,
                        parent: next,
                        path_bytes,
                    });
                }
                self.check_size(bytes)?;
                if listed.len() == list.paths_max as usize {
                    break;
                }
            }
            parent = listed
                .get(next)
                .map(|listed| (listed.node, listed.path_bytes));
            next += 1;
        }
        out.reserve(bytes);
        jute::write_i32(out, listed.len() as i32);
        let mut starts = Vec::with_capacity(listed.len());
        for ListedNode {
            node,
            parent,
            path_bytes,
        } in listed
        {
            jute::write_i32(out, path_bytes as i32);
            starts.push(out.len());
            match parent.checked_sub(1) {
                Some(parent) => out.extend_from_within(
                    starts[parent]..starts[parent] + path_bytes - 1 - node.name().len(),
                ),
                None => out.extend_from_slice(list.path.trim_end_matches('/').as_bytes()),
            }
            out.push(b'/');
            out.extend_from_slice(node.name().as_bytes());
        }
        Ok(())
    }
}

/// A node in a recursive list.
struct ListedNode<'a> {
    node: NodeRef<'a>,
    /// The parent's place in the list, counting from 1. The node that the request names is 0.
    parent: usize,
    path_bytes: usize,
}
