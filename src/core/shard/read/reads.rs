//! Builds the responses that a shard produces itself: reads from its view, watch registrations, and
//! errors that depend only on the request (malformed, unknown opcode). Follows ZooKeeper's
//! FinalRequestProcessor, with one function per opcode.

use super::extension_reads::result_type_in_multi_read;
use crate::acl::identities::{AclResultCache, Identities};
use crate::acl::root_acl;
use crate::acl::{self, AuthConfig, perm};
use crate::conn_id::ConnId;
use crate::cost;
use crate::keeper::{KeeperProfile, VirtualNode};
use crate::shard::ShardConfig;
use crate::shard::connection::conn::SPARE_BYTES_MAX;
use crate::shard::connection::output::burst_bytes;
use crate::shard::limits::bounds::ShardLimits;
use crate::shard::monitoring::audit::DeniedReads;
use crate::watch::{WatchKind, WatcherType, Watches, watch_bytes};
use falconer_tree::{AclId, NodeHints, NodeRef, TreeView, path};
use falconer_wire::code::Code;
use falconer_wire::jute;
use falconer_wire::limits::SMALL_SHARE;
use falconer_wire::record::{Stat, event, xid as xids};
use falconer_wire::request::{Request, RequestDecodeError, WatchList, opcode};
use falconer_wire::response;
use falconer_wire::zxid::Zxid;
use std::cell::Cell;

/// A reconnecting client may restore its watches up to this multiple of the limits, because they
/// were granted before. A server at its limits can thus take over all clients of another.
const RESTORED_WATCHES_FACTOR: usize = 2;

/// The context for serving a read.
pub(crate) struct ReadContext<'a> {
    pub state: &'a TreeView,
    pub watches: &'a mut Watches,
    pub listed: &'a mut ReadCache,
    pub auth: &'a AuthConfig,
    /// A request that would exceed these watch limits is rejected with SYSTEMERROR.
    pub bounds: &'a ShardLimits,
    pub conn: ConnId,
    pub session: i64,
    pub ids: &'a Identities,
    pub verdicts: AclResultCache,
    /// Work done, excluding the response bytes and long ACLs: see `cost`.
    pub spent: Cell<u64>,
    /// Lists and multiReads that cost more are abandoned: see [`AfterRead::TooLong`].
    pub work_max: u64,
    /// The client has read Keeper's feature nodes, which marks it as a ClickHouse Keeper client.
    pub of_keeper: bool,
    /// The content of `/zookeeper/config` until the ensemble has a logged membership. If empty, the
    /// tree's content is used.
    pub membership: &'a str,
}

/// What a shard keeps from one read for the next ones.
#[derive(Default)]
pub(crate) struct ReadCache {
    children: LastChildList,
    pub(crate) hints: NodeHints,
    /// An estimate of the requests in the input that is being executed; 0 if there is only one.
    pub(crate) burst_requests: usize,
}

impl ReadCache {
    /// Makes room for a long record and for what follows it. Otherwise its Stat or the next
    /// response would enlarge the buffer, which copies the record again.
    #[inline]
    fn reserve_for_record(&self, out: &mut Vec<u8>, record_bytes: usize) {
        /// Covers the header and the Stat of a response.
        const FRAMING_BYTES: usize = 128;

        if record_bytes <= SPARE_BYTES_MAX {
            return;
        }
        let mut bytes = record_bytes + (record_bytes / 8).min(SMALL_SHARE as usize);
        if self.burst_requests > 0 && out.len() <= SPARE_BYTES_MAX {
            let response_bytes = record_bytes + FRAMING_BYTES;
            bytes = bytes.max(burst_bytes(self.burst_requests, response_bytes));
        }
        out.reserve(bytes);
    }
}

/// Caches the last long child list, because all watchers of a changed node request the same list.
#[derive(Default)]
struct LastChildList {
    path: String,
    /// The zxid of the last change to the children, which identifies the list.
    pzxid: i64,
    names: Vec<u8>,
}

impl LastChildList {
    fn matches(&self, path: &str, pzxid: i64) -> bool {
        !self.names.is_empty() && self.pzxid == pzxid && self.path == path
    }

    /// Most lists are requested once, so only the second request in a row copies one.
    fn replace(&mut self, path: &str, pzxid: i64, names: &[u8]) {
        self.names.clear();
        if std::mem::replace(&mut self.pzxid, pzxid) == pzxid {
            path.clone_into(&mut self.path);
            self.names.extend_from_slice(names);
        }
    }
}

/// Sizes worth caching. A shorter list is as fast to encode as to look up; a longer one would hold
/// too much memory.
const CACHED_LIST_BYTES: std::ops::Range<usize> = 1 << 10..1 << 20;

/// The state of the connection after a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AfterRead {
    Open,
    Close,
    /// Still open. The request was rejected by a watch limit.
    TooManyWatches(WatchLimit),
    /// Still open, with no response yet, because the read costs more than `work_max`. The requested
    /// watch is set.
    TooLong,
    /// The results of a multiRead exceed their limit. The caller closes the connection without a
    /// response, so that the client sends the reads singly.
    TooLarge,
}

/// An exceeded watch limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct WatchLimit {
    pub most: usize,
    pub what: &'static str,
}

pub(crate) type ReadResult = Result<(), Code>;

/// Internal code that propagates [`AfterRead::TooLong`] up the call stack. It is never sent to a
/// client.
pub(crate) const TOO_LONG: Code = Code::RUNTIME_INCONSISTENCY;
/// The same for [`AfterRead::TooLarge`]. Clients use it for a lost connection.
const TOO_LARGE: Code = Code(-4);

impl<'a> ReadContext<'a> {
    /// Creates a context without a connection, a session or a work limit.
    #[inline]
    pub(crate) fn new(
        config: &'a ShardConfig,
        state: &'a TreeView,
        watches: &'a mut Watches,
        listed: &'a mut ReadCache,
        ids: &'a Identities,
    ) -> Self {
        let ShardConfig {
            auth,
            bounds,
            membership,
            ..
        } = config;
        let conn = ConnId(u64::MAX);
        let session = 0;
        let work_max = u64::MAX;
        let of_keeper = false;
        ReadContext {
            state,
            watches,
            listed,
            auth,
            bounds,
            conn,
            session,
            ids,
            verdicts: Default::default(),
            spent: Default::default(),
            work_max,
            of_keeper,
            membership,
        }
    }

    /// Serves a request and appends its response to `out`, after any watch events that must precede
    /// it. Adds the reads that an ACL denies to `denied`.
    pub(crate) fn serve(
        &mut self,
        keeper: &KeeperProfile,
        xid: i32,
        op: i32,
        body: &[u8],
        out: &mut Vec<u8>,
        denied: &mut DeniedReads,
    ) -> AfterRead {
        let zxid = self.state.applied();
        if self.of_keeper && op == opcode::MULTI_READ {
            return self.serve_keeper_multi_read(keeper, xid, body, out, denied);
        }
        let request = match Request::decode_within(op, body, keeper.rules.multi_ops_max) {
            Ok(request) => request,
            Err(RequestDecodeError::Unimplemented) => {
                // As in ZooKeeper, the response carries the placeholder for "no zxid".
                response::reply(out, xid, Zxid::MAX, Code::UNIMPLEMENTED);
                return AfterRead::Close;
            }
            Err(RequestDecodeError::Malformed) => {
                let mark = response::begin_reply(out, xid, zxid, Code::MARSHALLING_ERROR);
                // ZooKeeper detects writes inside a multiRead only after it has begun the response.
                if op == opcode::MULTI_READ && Request::decode(opcode::MULTI, body).is_ok() {
                    response::multi_end(out);
                }
                response::end_frame(out, mark);
                return AfterRead::Open;
            }
        };
        let xid = if op == opcode::PING { xids::PING } else { xid };
        if let Some(limit) = self.too_many_watches(&request) {
            response::reply(out, xid, zxid, Code::SYSTEM_ERROR);
            return AfterRead::TooManyWatches(limit);
        }
        if let Request::SetWatches(set) | Request::SetWatches2(set) = &request {
            for (list, path) in self.state.prefetching(set.iter(), |(_, path)| path) {
                self.restore_watch(list, &path, set.relative_zxid, out, denied);
            }
        }
        let mark = response::begin_reply(out, xid, zxid, Code::OK);
        match self.body(keeper, &request, out, denied) {
            Ok(()) => response::end_frame(out, mark),
            Err(TOO_LONG) => {
                out.truncate(mark);
                if let (Some(path), (1, _)) = (request.path(), watches_requested(&request)) {
                    self.watches.add(path, self.conn, WatchKind::Child);
                }
                return AfterRead::TooLong;
            }
            Err(TOO_LARGE) => {
                out.truncate(mark);
                return AfterRead::TooLarge;
            }
            Err(code) => {
                if code == Code::NO_AUTH {
                    denied.push(op, request.path().unwrap_or_default());
                }
                out.truncate(mark);
                response::reply(out, xid, zxid, code);
            }
        }
        AfterRead::Open
    }

    /// Returns the cost of the read, given the size of its response.
    pub(crate) fn work(&self, reply_bytes: usize) -> u64 {
        reply_bytes as u64 + self.verdicts.compared() as u64 * cost::ACL_ENTRY + self.spent.get()
    }

    pub(crate) fn add_work(&self, work: u64) {
        self.spent.set(self.spent.get() + work);
    }

    /// Checks whether a read that has accumulated `bytes` may continue.
    pub(crate) fn check_size(&self, bytes: usize) -> ReadResult {
        match self.work(bytes) > self.work_max {
            true => Err(TOO_LONG),
            false if bytes > self.bounds.list_bytes_max() => Err(Code::BAD_ARGUMENTS),
            false => Ok(()),
        }
    }

    /// Returns the limit that the request's watches could exceed; watches that already exist are
    /// counted again. When the total is exceeded, a connection may still have a few.
    pub(crate) fn too_many_watches(&self, request: &Request<'_>) -> Option<WatchLimit> {
        let (count, bytes) = watches_requested(request);
        let is_restoring = matches!(request, Request::SetWatches(_) | Request::SetWatches2(_));
        let factor = if is_restoring {
            RESTORED_WATCHES_FACTOR
        } else {
            1
        };
        self.exceeded_watch_limit(count, bytes, factor)
    }

    /// Returns the limit that `count` more watches of `bytes` would exceed, with all limits
    /// multiplied by `factor`.
    #[inline]
    pub(crate) fn exceeded_watch_limit(
        &self,
        count: usize,
        bytes: usize,
        factor: usize,
    ) -> Option<WatchLimit> {
        if count == 0 {
            return None;
        }
        let check = |wanted: usize, limit: usize, what| {
            let most = limit.saturating_mul(factor);
            (wanted > most).then_some(WatchLimit { most, what })
        };
        let bounds = self.bounds;
        let own_count = self.watches.watched_by(self.conn) + count;
        let own_bytes = self.watches.bytes_of(self.conn) + bytes;
        let own_limit = check(
            own_count,
            bounds.watches_per_connection_max,
            "watches per connection",
        )
        .or(check(
            own_bytes,
            bounds.watch_bytes_per_connection_max,
            "bytes of watches per connection",
        ));
        if own_limit.is_some() || own_bytes as u64 <= SMALL_SHARE {
            return own_limit;
        }
        let all_count = self.watches.watch_count() + count;
        let all_bytes = self.watches.bytes() + self.watches.bytes_elsewhere + bytes;
        check(all_count, bounds.watches_max, "watches").or(check(
            all_bytes,
            bounds.watch_bytes_max,
            "bytes of watches",
        ))
    }

    fn body(
        &mut self,
        keeper: &KeeperProfile,
        request: &Request<'_>,
        out: &mut Vec<u8>,
        denied: &mut DeniedReads,
    ) -> ReadResult {
        match request {
            Request::Ping | Request::SetWatches(_) | Request::SetWatches2(_) => Ok(()),
            Request::Exists { path, watch } => self.exists(keeper, path, *watch, out),
            Request::GetData { path, watch } => self.get_data(keeper, path, *watch, out),
            Request::GetChildren { path, watch } => self.get_children(path, *watch, false, out),
            Request::GetChildren2 { path, watch } => self.get_children(path, *watch, true, out),
            Request::GetAcl { path } => self.get_acl(path, out),
            Request::MultiRead(ops) => self.multi_read(keeper, ops.iter(), out, denied),
            Request::GetEphemerals { prefix } => self.get_ephemerals(prefix, out),
            Request::GetAllChildrenNumber { path } => self.get_all_children_number(path, out),
            Request::WhoAmI => self.who_am_i(out),
            Request::AddWatch { path, mode } => self.add_watch(path, *mode, out),
            Request::CheckWatches { path, kind } => self.check_watches(path, *kind),
            Request::RemoveWatches { path, kind } => self.remove_watches(path, *kind),
            Request::ListRecursive(list) => self.list_recursive(list, out),
            Request::Extension(extension) => self.extension(extension, true, out),
            other => unreachable!("{other:?} is not served by a shard"),
        }
    }

    /// Not inlined, so that reads of nodes with the open ACL stay short.
    #[inline(never)]
    fn permits(&self, acl: AclId, need: i32) -> bool {
        let acl = self.state.parsed_acl(acl);
        self.verdicts.permits_parsed(self.auth, acl, need, self.ids)
    }

    /// Looks up the node that a read names. As in ZooKeeper, the empty path also means the root.
    fn find(&self, path: &str) -> Option<NodeRef<'_>> {
        let path = if path.is_empty() { path::ROOT } else { path };
        self.listed.hints.find(self.state, path)
    }

    pub(crate) fn may_read(&self, node: NodeRef<'_>) -> bool {
        node.acl_id() == AclId::OPEN || self.permits(node.acl_id(), perm::READ)
    }

    #[inline]
    pub(crate) fn readable(&self, path: &str) -> Result<NodeRef<'_>, Code> {
        let node = self.find(path).ok_or(Code::NO_NODE)?;
        if self.may_read(node) {
            Ok(node)
        } else {
            Err(Code::NO_AUTH)
        }
    }

    fn exists(
        &mut self,
        keeper: &KeeperProfile,
        path: &str,
        watch: bool,
        out: &mut Vec<u8>,
    ) -> ReadResult {
        if memchr::memchr(0, path.as_bytes()).is_some() {
            return Err(Code::BAD_ARGUMENTS);
        }
        let found = match self.readable(path) {
            Err(Code::NO_NODE) => self.virtual_node(keeper, path).map(|(_, stat)| stat),
            found => found.map(|node| self.visible_data(path, node).1),
        };
        if watch && found != Err(Code::NO_AUTH) {
            self.watches.add(path, self.conn, WatchKind::Data);
        }
        found?.encode(out);
        Ok(())
    }

    fn get_data(
        &mut self,
        keeper: &KeeperProfile,
        path: &str,
        watch: bool,
        out: &mut Vec<u8>,
    ) -> ReadResult {
        self.of_keeper |= VirtualNode::identifies_client(path);
        let virtual_node;
        let (data, stat) = match self.readable(path) {
            Err(Code::NO_NODE) => {
                virtual_node = self.virtual_node(keeper, path)?;
                (Some(&virtual_node.0[..]), virtual_node.1)
            }
            found => found.map(|node| self.visible_data(path, node))?,
        };
        self.listed
            .reserve_for_record(out, data.map_or(0, <[u8]>::len));
        jute::write_buffer(out, data);
        stat.encode(out);
        if watch {
            self.watches.add(path, self.conn, WatchKind::Data);
        }
        Ok(())
    }

    pub(crate) fn virtual_node(
        &self,
        keeper: &KeeperProfile,
        path: &str,
    ) -> Result<(Vec<u8>, Stat), Code> {
        keeper
            .read(path, self.bounds.frame_bytes_max, self.state)
            .ok_or(Code::NO_NODE)
    }

    /// Returns a node's data and Stat as clients see them. Until the ensemble has a logged
    /// membership, each server reports its configured one.
    pub(super) fn visible_data<'n>(
        &'n self,
        path: &str,
        node: NodeRef<'n>,
    ) -> (Option<&'n [u8]>, Stat) {
        if path != path::CONFIG || self.membership.is_empty() || self.state.members().is_some() {
            return (node.data(), node.stat());
        }
        let stat = Stat {
            version: -1,
            data_length: self.membership.len() as i32,
            ..node.stat()
        };
        (Some(self.membership.as_bytes()), stat)
    }

    pub(crate) fn get_children(
        &mut self,
        path: &str,
        watch: bool,
        with_stat: bool,
        out: &mut Vec<u8>,
    ) -> ReadResult {
        let node = self.readable(path)?;
        let mark = out.len();
        let stat = node.stat();
        if self.listed.children.matches(path, stat.pzxid) {
            self.listed
                .reserve_for_record(out, self.listed.children.names.len());
            out.extend_from_slice(&self.listed.children.names);
        } else {
            self.add_work(stat.num_children as u64 * cost::NAME);
            if self.work_max == u64::MAX {
                self.check_names_size(node)?;
            }
            jute::write_i32(out, stat.num_children);
            let bytes_max = self
                .work_max
                .saturating_sub(self.work(0))
                .min(self.bounds.list_bytes_max() as u64) as usize;
            node.encode_children(out, mark + bytes_max);
            self.check_size(out.len() - mark)?;
            if CACHED_LIST_BYTES.contains(&(out.len() - mark)) {
                self.listed.children.replace(path, stat.pzxid, &out[mark..]);
            }
        }
        if with_stat {
            stat.encode(out);
        }
        if watch {
            self.watches.add(path, self.conn, WatchKind::Child);
        }
        Ok(())
    }

    /// Rejects a list of long names that exceeds the limit, before it is built.
    #[cold]
    fn check_names_size(&self, node: NodeRef<'_>) -> ReadResult {
        let may_exceed = node.weight_below() > node.descendants() as usize
            && cost::path_bytes_below(node) > self.bounds.list_bytes_max();
        if may_exceed {
            self.check_size(node.children().map(|name| 4 + name.len()).sum())
        } else {
            Ok(())
        }
    }

    fn get_acl(&self, path: &str, out: &mut Vec<u8>) -> ReadResult {
        let node = self.find(path).ok_or(Code::NO_NODE)?;
        if !self.permits(node.acl_id(), perm::READ | perm::ADMIN) {
            return Err(Code::NO_AUTH);
        }
        self.encode_acl(path, node, out);
        node.stat().encode(out);
        Ok(())
    }

    /// Appends a node's ACL as this client may see it.
    pub(super) fn encode_acl(&self, path: &str, node: NodeRef<'_>, out: &mut Vec<u8>) {
        let acl = self.state.acl(node.acl_id());
        let is_admin = self.permits(node.acl_id(), perm::ADMIN);
        let joined = matches!(path, "" | path::ROOT).then(|| root_acl::as_requested(acl));
        let acl = joined.as_deref().unwrap_or(acl);
        jute::write_i32(out, acl.len() as i32);
        for entry in acl {
            jute::write_i32(out, entry.perms);
            jute::write_string(out, &entry.scheme);
            if entry.scheme == "digest" && !is_admin {
                jute::write_string(out, &acl::redacted(&entry.id))
            } else {
                jute::write_string(out, &entry.id)
            }
        }
    }

    /// Serves a multiRead. Every operation gets its own result, and watch flags are ignored as in
    /// ZooKeeper. If the response would be too long, only a Keeper client gets the excess as errors. Work
    /// that is discarded or not visible in the response has the same limit.
    pub(crate) fn multi_read<'r>(
        &mut self,
        keeper: &KeeperProfile,
        ops: impl Iterator<Item = Request<'r>>,
        out: &mut Vec<u8>,
        denied: &mut DeniedReads,
    ) -> ReadResult {
        let mark = out.len();
        let mut dropped_bytes = 0;
        let mut data_bytes = 0;
        let bytes_max = self.bounds.multi_read_bytes_max();
        for (done, op) in (0..).zip(
            self.state
                .prefetching(ops, |op| op.path().unwrap_or_default()),
        ) {
            let start = out.len();
            let kept = start - mark;
            let wasted = self.work(dropped_bytes) - done * cost::REQUEST;
            // Results are sized in advance only once the response is large, which ordinary requests
            // never reach.
            let fits = wasted <= bytes_max as u64
                && (kept <= SMALL_SHARE as usize
                    || kept + cost::reply_bytes(self.state, self.session, &op) <= bytes_max);
            let kind = match &op {
                Request::Extension(one) => result_type_in_multi_read(one),
                _ => op.opcode(),
            };
            response::multi_header(out, kind, false, Code::OK.0);
            let record_start = out.len();
            let result = match &op {
                _ if !fits && !self.of_keeper => return Err(TOO_LARGE),
                _ if !fits => Err(Code::BAD_ARGUMENTS),
                Request::GetData { path, .. } => self.get_data(keeper, path, false, out),
                Request::GetChildren { path, .. } => self.get_children(path, false, false, out),
                Request::GetChildren2 { path, .. } => self.get_children(path, false, true, out),
                Request::Exists { path, .. } => self.exists(keeper, path, false, out),
                Request::Extension(one) => self.extension(one, false, out),
                Request::ListRecursive(list) => self.list_recursive(list, out),
                other => {
                    unreachable!("the decoder allows only reads in a multiRead, found {other:?}")
                }
            };
            self.add_work(cost::REQUEST);
            if result == Err(TOO_LONG) || self.work(out.len() - mark) > self.work_max {
                return Err(TOO_LONG);
            }
            data_bytes += data_bytes_in(&op, out.len() - record_start);
            if self
                .bounds
                .rejects_multi_read(done as usize + 1, data_bytes)
            {
                return Err(Code::BAD_ARGUMENTS);
            }
            if result == Err(Code::NO_AUTH) {
                denied.push(op.opcode(), op.path().unwrap_or_default());
            }
            let fits = out.len() - mark <= bytes_max;
            if !fits && !self.of_keeper {
                return Err(TOO_LARGE);
            }
            if let Err(code) = result.and(if fits {
                Ok(())
            } else {
                Err(Code::BAD_ARGUMENTS)
            }) {
                dropped_bytes += out.len() - start;
                out.truncate(start);
                if self.of_keeper {
                    // Keeper clients expect the requested type and no record.
                    response::multi_header(out, kind, false, code.0);
                } else {
                    response::multi_error(out, code);
                }
            }
        }
        response::multi_end(out);
        Ok(())
    }

    fn get_ephemerals(&self, prefix: &str, out: &mut Vec<u8>) -> ReadResult {
        let mark = out.len();
        jute::write_i32(out, 0);
        let mut count = 0i32;
        // Java's trim removes only ASCII control characters and spaces.
        let all = matches!(prefix.trim_matches(|c| c <= ' '), "" | "/");
        let prefix = if all { "" } else { prefix };
        self.add_work(cost::weight_owned(self.state, self.session) * cost::CHILD);
        self.check_size(0)?;
        for path in self.state.ephemerals_with_prefix(self.session, prefix) {
            jute::write_string(out, &path);
            count += 1;
        }
        out[mark..mark + 4].copy_from_slice(&count.to_be_bytes());
        Ok(())
    }

    fn get_all_children_number(&self, path: &str, out: &mut Vec<u8>) -> ReadResult {
        let node = self.readable(path)?;
        // ZooKeeper's table holds the root as "" and as "/". It counts neither for "/" (T47), and
        // "/" for "".
        let number = match path {
            "/" => self.state.node_count() as i32 - 1,
            "" => self.state.node_count() as i32,
            _ => node.descendants() as i32,
        };
        jute::write_i32(out, number);
        Ok(())
    }

    fn who_am_i(&self, out: &mut Vec<u8>) -> ReadResult {
        self.add_work(self.ids.list().len() as u64 * cost::NAME);
        jute::write_i32(out, self.ids.list().len() as i32);
        for id in self.ids.list() {
            jute::write_string(out, &id.scheme);
            let user = if id.scheme == "digest" {
                id.id.split(':').next().unwrap_or("")
            } else {
                &id.id
            };
            jute::write_string(out, user);
        }
        Ok(())
    }

    fn add_watch(&mut self, path: &str, mode: i32, out: &mut Vec<u8>) -> ReadResult {
        let kind = match mode {
            0 => WatchKind::Persistent,
            1 => WatchKind::PersistentRecursive,
            _ => return Err(Code::MARSHALLING_ERROR),
        };
        self.add_work(cost::WATCH);
        self.watches.add(path, self.conn, kind);
        jute::write_i32(out, Code::OK.0);
        Ok(())
    }

    fn check_watches(&self, path: &str, kind: i32) -> ReadResult {
        let kind = WatcherType::from_wire(kind).ok_or(Code::MARSHALLING_ERROR)?;
        if self.watches.check(path, self.conn, kind) {
            Ok(())
        } else {
            Err(Code::NO_WATCHER)
        }
    }

    fn remove_watches(&mut self, path: &str, kind: i32) -> ReadResult {
        let kind = WatcherType::from_wire(kind).ok_or(Code::MARSHALLING_ERROR)?;
        self.add_work(cost::WATCH);
        if self.watches.remove(path, self.conn, kind) {
            Ok(())
        } else {
            Err(Code::NO_WATCHER)
        }
    }

    /// Like [`ReadContext::set_watch`], and adds the path to `denied` if an ACL withholds its
    /// event.
    pub(crate) fn restore_watch(
        &mut self,
        list: WatchList,
        path: &str,
        seen: i64,
        out: &mut Vec<u8>,
        denied: &mut DeniedReads,
    ) {
        self.add_work(cost::WATCH + path.len() as u64 * cost::WATCH_BYTE);
        let (kind, changed) = match list {
            WatchList::Data => (WatchKind::Data, event::NODE_DATA_CHANGED),
            WatchList::Exist => (WatchKind::Data, event::NODE_CREATED),
            WatchList::Child => (WatchKind::Child, event::NODE_CHILDREN_CHANGED),
            WatchList::Persistent => {
                return self.watches.add(path, self.conn, WatchKind::Persistent);
            }
            WatchList::PersistentRecursive => {
                return self
                    .watches
                    .add(path, self.conn, WatchKind::PersistentRecursive);
            }
        };
        let Some(node) = self.find(path) else {
            let is_watched = list == WatchList::Exist
                || (list == WatchList::Data && VirtualNode::at(path).is_some());
            return if is_watched {
                self.watches.add(path, self.conn, kind)
            } else {
                response::watch_event(out, Zxid::MAX, event::NODE_DELETED, path)
            };
        };
        let has_changed = match list {
            WatchList::Data => node.stat().mzxid > seen,
            WatchList::Child => node.stat().pzxid > seen,
            _ => true,
        };
        if !has_changed {
            self.watches.add(path, self.conn, kind);
        } else if self.may_read(node) {
            response::watch_event(out, Zxid::MAX, changed, path);
        } else {
            denied.push(opcode::SET_WATCHES, path);
        }
    }
}

/// Returns the number of watches that a request may set, and their size in bytes.
pub(crate) fn watches_requested(request: &Request<'_>) -> (usize, usize) {
    match request {
        Request::Exists { path, watch: true }
        | Request::GetData { path, watch: true }
        | Request::GetChildren { path, watch: true }
        | Request::GetChildren2 { path, watch: true }
        | Request::AddWatch { path, .. } => (1, watch_bytes(path.len())),
        Request::SetWatches(set) | Request::SetWatches2(set) => {
            (set.len(), set.len() * watch_bytes(0) + set.path_bytes())
        }
        Request::Extension(extension) if extension.watches() => {
            (1, watch_bytes(extension.path().len()))
        }
        _ => (0, 0),
    }
}

/// Returns the part of a result that ZooKeeper counts against `multiRead.maxResponseBytes`: the
/// record without its leading length and its Stat.
fn data_bytes_in(op: &Request<'_>, record_bytes: usize) -> usize {
    const LENGTH_BYTES: usize = 4;
    const STAT_BYTES: usize = 68;
    let framing_bytes = match op {
        Request::GetData { .. } | Request::GetChildren2 { .. } => LENGTH_BYTES + STAT_BYTES,
        Request::Exists { .. } => STAT_BYTES,
        _ => LENGTH_BYTES,
    };
    record_bytes.saturating_sub(framing_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_tree::TreeState;
    use falconer_wire::jute::JuteReader;
    use falconer_wire::response::ReplyHeader;

    #[test]
    fn watches_above_the_limit_are_rejected() {
        let state = TreeState::new(false);
        let mut watches = Watches::new([0; 16]);
        let ids = Identities::default();
        let config = ShardConfig {
            bounds: ShardLimits {
                watches_per_connection_max: 0,
                ..ShardLimits::default()
            },
            ..Default::default()
        };
        let mut cache = ReadCache::default();
        let mut reads = ReadContext::new(&config, &state, &mut watches, &mut cache, &ids);
        let mut err = |request: Request<'_>| {
            let mut body = Vec::new();
            let mut out = Vec::new();
            request.encode(&mut body);
            let after = reads.serve(
                &KeeperProfile::default(),
                1,
                request.opcode(),
                &body,
                &mut out,
                &mut DeniedReads::default(),
            );
            assert_ne!(after, AfterRead::Close);
            (
                ReplyHeader::decode(&mut JuteReader::new(&out[4..]))
                    .unwrap()
                    .err,
                matches!(after, AfterRead::TooManyWatches(_)),
            )
        };
        assert_eq!(
            err(Request::GetData {
                path: "/".into(),
                watch: true
            }),
            (Code::SYSTEM_ERROR, true)
        );
        assert_eq!(
            err(Request::AddWatch {
                path: "/".into(),
                mode: 0
            }),
            (Code::SYSTEM_ERROR, true)
        );
        assert_eq!(
            err(Request::GetData {
                path: "/".into(),
                watch: false
            }),
            (Code::OK, false)
        );
        assert!(reads.watches.is_empty());
    }
}
