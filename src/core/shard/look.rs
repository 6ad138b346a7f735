//! Inspection for operators, without a client connection: reads and watch listings.
//!
//! A read is served like that of a client with the same identities, but is not recorded. Writes and requests that set a watch are rejected.

use super::conn::ClientConn;
use super::reads::{self, ReadContext};
use super::sampler::shortened;
use super::{Shard, split_header};
use crate::acl::identities::{AclResultCache, Identities};
use crate::conn_id::ConnId;
use crate::handoff::message::goes_up;
use crate::watch::WatchTableCursor;
use falconer_wire::code::Code;
use falconer_wire::limits::PAGE_BYTES_MAX;
use falconer_wire::record::AuthId;
use falconer_wire::request::Request;
use falconer_wire::response;
use std::cell::Cell;
use std::net::IpAddr;

/// A client that watches a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeWatcher {
    pub session: i64,
    pub address: IpAddr,
    /// The client has a recursive watch on an ancestor.
    pub from_above: bool,
}

/// A sampled watch, which represents `stands_for` watches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WatchSample {
    pub stands_for: usize,
    pub address: IpAddr,
    pub session: i64,
    /// In the same form as in request samples.
    pub identity: String,
    pub path: String,
}

/// One page of data watches, as session and path, and the cursor of the next page.
pub struct WatchPage {
    pub watches: Vec<(i64, String)>,
    pub next: Option<WatchTableCursor>,
}

/// Maximum number of watches sampled per shard.
const WATCHES_MAX: usize = 2000;

impl Shard {
    /// Serves a request frame (without length prefix) as a client with identities `ids`. The response includes its length prefix.
    pub fn look(&mut self, frame: &[u8], ids: Vec<AuthId>) -> Vec<u8> {
        let mut out = Vec::new();
        let Some((xid, op, body)) = split_header(frame) else { return out };
        let wanted = Request::decode(op, body);
        if goes_up(op) || wanted.is_ok_and(|request| reads::registers(&request).0 > 0) {
            response::reply(&mut out, xid, self.state.applied(), Code::BAD_ARGUMENTS);
            return out;
        }
        let mut reads = ReadContext {
            state: &self.state,
            watches: &mut self.watches,
            listed: &mut self.children_cache,
            bounds: &self.config.bounds,
            auth: &self.config.auth,
            conn: ConnId(u64::MAX),
            session: 0,
            ids: &Identities::new(ids),
            verdicts: AclResultCache::default(),
            spent: Cell::new(0),
            work_max: u64::MAX,
            of_keeper: false,
            membership: &self.config.membership,
        };
        reads.answer(xid, op, body, &mut out);
        out
    }

    /// Returns a sample of this shard's watches.
    pub fn some_watches(&self) -> Vec<WatchSample> {
        let (stands_for, watches) = self.watches.sample(WATCHES_MAX);
        let known = watches.filter_map(|(id, path)| {
            let conn = self.conn(id)?;
            let (address, session) = (conn.peer.ip(), conn.session);
            Some(WatchSample { stands_for, address, session, identity: shortened(&conn.ids.name()), path: shortened(path) })
        });
        known.collect()
    }

    /// Returns the page of data watches that starts at `from`, sized to fit one loop iteration.
    pub fn data_watches(&self, from: WatchTableCursor) -> WatchPage {
        let mut watches = Vec::new();
        let list = |id, path: &str| watches.push((self.conn(id).map_or(0, |conn| conn.session), path.to_owned()));
        WatchPage { next: self.watches.for_each_data(from, PAGE_BYTES_MAX, list), watches }
    }

    pub(super) fn conn(&self, id: ConnId) -> Option<&ClientConn> {
        self.conns.get(id.slot())?.as_deref().filter(|conn| conn.id == id)
    }

    /// Returns up to `most` of the clients that watch `path`, and their total number on this shard.
    pub fn watchers(&self, path: &str, most: usize) -> (Vec<NodeWatcher>, usize) {
        let found = self.watches.watchers(path);
        let known = found.iter().filter_map(|(id, from_above)| {
            let conn = self.conn(*id)?;
            Some(NodeWatcher { session: conn.session, address: conn.peer.ip().to_canonical(), from_above: *from_above })
        });
        (known.take(most).collect(), found.len())
    }
}
