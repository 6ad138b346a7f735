//! Serves a subtree in pages that all come from one version of the tree.
//!
//! A connection holds that version between its requests. It loses the version if it reads too
//! slowly, or if old versions take too much memory.

use super::extension_reads::typed_stat;
use super::reads::{ReadCache, ReadContext};
use crate::acl::identities::Identities;
use crate::conn_id::ConnId;
use crate::cost;
use crate::feed::SubtreeWalk;
use crate::shard::context::ShardContext;
use crate::shard::monitoring::audit::DeniedReads;
use crate::watch::Watches;
use falconer_tree::{NodeRef, path};
use falconer_wire::code::Code;
use falconer_wire::extension::{ExtensionRequest, opcode};
use falconer_wire::jute;
use falconer_wire::request::Request;
use falconer_wire::subtree_page::tag;
use std::collections::BTreeMap;
use std::iter::once;

/// A page takes no further node once it has this cost, which includes its bytes.
const PAGE_WORK_MAX: u64 = 256 << 10;
/// A page of `/` omits the server's own nodes.
const SYSTEM: &str = "/zookeeper";

struct SubtreeRead {
    top: String,
    walk: SubtreeWalk,
}

/// The unfinished reads of one shard. A connection has at most one.
#[derive(Default)]
pub(crate) struct SubtreeReads(BTreeMap<ConnId, SubtreeRead>);

/// One request for a page.
pub(super) struct PageCall<'a> {
    pub conn: ConnId,
    pub ids: &'a Identities,
    pub body: &'a [u8],
    pub denied: &'a mut DeniedReads,
}

impl SubtreeReads {
    /// Appends the response record, and returns its cost.
    pub(super) fn encode_page(
        &mut self,
        cx: &ShardContext,
        watches: &mut Watches,
        call: PageCall<'_>,
        out: &mut Vec<u8>,
    ) -> Result<u64, Code> {
        let Ok(Request::Extension(ExtensionRequest::SubtreePage { path, is_first })) =
            Request::decode(opcode::SUBTREE_PAGE, call.body)
        else {
            return Err(Code::MARSHALLING_ERROR);
        };
        let unfinished = self.0.remove(&call.conn).filter(|read| read.top == path);
        let mut read = match unfinished {
            _ if is_first => SubtreeRead::start(cx, &path)?,
            Some(read) => read,
            None => return Err(Code::BAD_ARGUMENTS),
        };

        let view = read.walk.view().clone();
        let mut cache = ReadCache::default();
        let reads = ReadContext::new(&cx.config, &view, watches, &mut cache, call.ids);
        if is_first {
            reads
                .readable(&path)
                .inspect_err(|_| call.denied.push(opcode::SUBTREE_PAGE, &path))?;
        }

        let start = out.len();
        jute::write_i64(out, view.applied().into());
        let mut has_more = true;
        while has_more && reads.work(out.len() - start) < PAGE_WORK_MAX {
            has_more = read.encode_next(&reads, out, call.denied);
        }
        out.push(if has_more { tag::MORE } else { tag::END });

        if has_more {
            read.walk.on_sent(out.len() - start, cx.now_ms);
            self.0.insert(call.conn, read);
        }
        Ok(reads.work(out.len() - start))
    }

    /// Releases the versions that may not be held any longer.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        self.0.retain(|_, read| !read.walk.must_end(now_ms));
    }

    pub(crate) fn on_conn_closed(&mut self, conn: ConnId) {
        self.0.remove(&conn);
    }
}

impl SubtreeRead {
    fn start(cx: &ShardContext, top: &str) -> Result<SubtreeRead, Code> {
        cx.state.find(top).ok_or(Code::NO_NODE)?;
        Ok(SubtreeRead {
            top: top.into(),
            walk: SubtreeWalk::new(cx.state.clone(), once(top), true, cx.now_ms),
        })
    }

    /// Appends the next node, if it is shown at all. Returns false after the last one.
    fn encode_next(
        &mut self,
        reads: &ReadContext<'_>,
        out: &mut Vec<u8>,
        denied: &mut DeniedReads,
    ) -> bool {
        let is_whole_tree = self.top == path::ROOT;
        let visit = |path: &str, node: NodeRef<'_>| {
            reads.add_work(cost::NODE + path::levels(path) as u64 * cost::LOOKUP);
            if is_whole_tree && path == SYSTEM {
                return false;
            }
            let is_readable = reads.may_read(node);
            if is_readable {
                encode_node(reads, path, node, out);
            } else {
                out.push(tag::UNREADABLE);
                jute::write_string(out, path);
                denied.push(opcode::SUBTREE_PAGE, path);
            }
            is_readable
        };
        self.walk.step(visit).is_some()
    }
}

fn encode_node(reads: &ReadContext<'_>, path: &str, node: NodeRef<'_>, out: &mut Vec<u8>) {
    out.push(tag::NODE);
    jute::write_string(out, path);
    jute::write_buffer(out, reads.visible_data(path, node).0);
    reads.encode_acl(path, node, out);
    typed_stat(node).encode(out);
}
