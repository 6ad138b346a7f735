//! Inspection for operators, without a client connection: statistics, reads and watch listings.
//!
//! A read is served like that of a client with the same identities, but is not recorded. Writes and
//! requests that set a watch are rejected.

use super::connection::conn::split_header;
use super::connection::connection_table::ConnectionUsage;
use super::monitoring::meter::LatencyMeter;
use super::monitoring::sampler::{RequestSample, SlowRequest, shortened};
use super::read::reads::{ReadContext, watches_requested};
use super::slow_clients::SlowClients;
use super::{Shard, ShardReport};
use crate::acl::identities::Identities;
use crate::handoff::message::is_sequenced;
use crate::watch::WatchTableCursor;
use falconer_wire::code::Code;
use falconer_wire::limits::PAGE_BYTES_MAX;
use falconer_wire::record::AuthId;
use falconer_wire::request::Request;
use falconer_wire::response;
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
    #[inline]
    pub fn report(&self) -> ShardReport {
        let ConnectionUsage {
            unparsed_bytes,
            queued_bytes,
            held_bytes,
            outstanding,
            ..
        } = *self.cx.conns.usage();
        ShardReport {
            connections: self.cx.conns.count() as u64,
            outstanding,
            unparsed_bytes,
            queued_bytes,
            held_bytes,
            future_zxid: self.cx.metrics.future_zxid(self.cx.now_ms),
            ..self.cx.metrics.stats
        }
    }

    /// Resets latencies and counters (`srst`).
    pub fn reset_stats(&mut self) {
        self.cx.metrics.stats = ShardReport::default();
    }

    /// Resets the statistics of every connection (`crst`).
    pub fn reset_conn_stats(&mut self) {
        self.cx.conns.reset_stats();
    }

    /// Returns the response latencies since startup.
    pub fn meter(&self) -> &LatencyMeter {
        &self.cx.metrics.meter
    }

    /// Takes the request samples, slowest writes and most expensive reads recorded since the last
    /// call.
    pub fn take_samples(&mut self) -> (Vec<RequestSample>, Vec<SlowRequest>) {
        self.cx.metrics.take_samples()
    }

    /// Takes the requests that have exceeded the threshold of the log since the last call.
    pub fn take_slow_clients(&mut self) -> SlowClients {
        self.cx.metrics.take_slow_clients()
    }

    /// Serves a request frame (without length prefix) as a client with identities `ids`. The
    /// response includes its length prefix.
    pub fn inspect(&mut self, frame: &[u8], ids: Vec<AuthId>) -> Vec<u8> {
        let mut out = Vec::new();
        let Some((xid, op, body)) = split_header(frame) else {
            return out;
        };
        if is_sequenced(op)
            || Request::decode(op, body).is_ok_and(|request| watches_requested(&request).0 > 0)
        {
            response::reply(&mut out, xid, self.cx.state.applied(), Code::BAD_ARGUMENTS);
            return out;
        }
        let ids = Identities::new(ids);
        ReadContext::new(
            &self.cx.config,
            &self.cx.state,
            self.delivery.watches_mut(),
            &mut self.cx.read_cache,
            &ids,
        )
        .serve(
            &self.cx.keeper,
            xid,
            op,
            body,
            &mut out,
            &mut Default::default(),
        );
        out
    }

    /// Returns the session and the identity of each authenticated client.
    pub fn identities(&self) -> Vec<(i64, String)> {
        self.conns()
            .map(|conn| (conn.session.id(), shortened(&conn.ids.name())))
            .filter(|(_, name)| !name.is_empty())
            .collect()
    }

    /// Returns a sample of this shard's watches.
    pub fn sample_watches(&self) -> Vec<WatchSample> {
        let (stands_for, watches) = self.watches().sample(WATCHES_MAX);
        let known = watches.filter_map(|(id, path)| {
            let conn = self.cx.conns.get(id)?;
            let address = conn.peer.ip();
            let session = conn.session.id();
            Some(WatchSample {
                stands_for,
                address,
                session,
                identity: shortened(&conn.ids.name()),
                path: shortened(path),
            })
        });
        known.collect()
    }

    /// Returns the page of data watches that starts at `from`, sized to fit one loop iteration.
    pub fn data_watches(&self, from: WatchTableCursor) -> WatchPage {
        let mut watches = Vec::new();
        let list = |id, path: &str| {
            watches.push((
                self.cx.conns.get(id).map_or(0, |conn| conn.session.id()),
                path.to_owned(),
            ))
        };
        WatchPage {
            next: self.watches().for_each_data(from, PAGE_BYTES_MAX, list),
            watches,
        }
    }

    /// Returns up to `limit` of the clients that watch `path`, and their total number on this
    /// shard.
    pub fn watchers(&self, path: &str, limit: usize) -> (Vec<NodeWatcher>, usize) {
        let found = self.watches().watchers(path);
        let known = found.iter().filter_map(|(id, from_above)| {
            let conn = self.cx.conns.get(*id)?;
            Some(NodeWatcher {
                session: conn.session.id(),
                address: conn.peer.ip().to_canonical(),
                from_above: *from_above,
            })
        });
        (known.take(limit).collect(), found.len())
    }
}
