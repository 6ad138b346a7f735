//! The counters, latencies and request samples of one shard. They never affect behaviour.

use super::counters::ShardCounters;
use super::meter::{COUNTS, LatencyMeter};
use super::sampler::{RequestSample, RequestSampler, SlowRequest, path_of, shortened};
use super::slow_clients::{SlowClient, SlowClientTable, SlowClients};
use crate::acl::identities::Identities;
use crate::cost::REQUEST;
use crate::handoff::committed::BatchTimes;
use crate::shard::connection::conn::{ClientConn, ConnStats, SubmittedRequest, split_header};
use crate::shard::limits::client_limit::{ClientLimit, LimitLogThrottle};
use crate::timing::{ResponseStats, SizeStats};
use crate::watch::PendingWatchEvent;

use falconer_wire::operation::Operation;
use falconer_wire::zxid::Zxid;
use std::net::SocketAddr;

const FUTURE_ZXID_KEPT_MS: u64 = 60_000;

/// Statistics of one shard or the sum of several, for the admin interfaces.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ShardReport {
    pub counters: ShardCounters,
    /// Open client connections, including one that has sent a four-letter command.
    pub connections: u64,
    pub received: u64,
    pub responses: ResponseStats,
    /// Watch events and responses to four-letter commands.
    pub sent_besides: u64,
    /// Requests received but not yet answered.
    pub outstanding: u64,
    /// The last, minimum and maximum size of one send.
    pub response_sizes: SizeStats,
    /// Watch events by type: created, deleted, data changed, children changed.
    pub events: [u64; 4],
    /// Bytes over all connections of unparsed input, and of queued output and held requests.
    pub unparsed_bytes: u64,
    pub queued_bytes: u64,
    /// The part of `queued_bytes` that is held requests.
    pub held_bytes: u64,
    /// Connections closed because of an out-of-order response from the leader.
    pub answers_astray: u64,
    /// The zxid of the last client that was rejected for being ahead of this server, for a minute.
    pub future_zxid: Option<Zxid>,
}

impl ShardReport {
    /// Adds the statistics of another shard.
    pub fn merge(&mut self, other: &ShardReport) {
        let ShardReport {
            counters,
            connections,
            received,
            responses,
            sent_besides,
            outstanding,
            response_sizes,
            events,
            unparsed_bytes,
            queued_bytes,
            held_bytes,
            answers_astray,
            future_zxid,
        } = *other;
        self.counters.merge(&counters);
        self.connections += connections;
        self.received += received;
        self.responses.merge(responses);
        self.sent_besides += sent_besides;
        self.outstanding += outstanding;
        self.response_sizes.merge(response_sizes);
        for (sum, count) in self.events.iter_mut().zip(events) {
            *sum += count;
        }
        self.unparsed_bytes += unparsed_bytes;
        self.queued_bytes += queued_bytes;
        self.held_bytes += held_bytes;
        self.answers_astray += answers_astray;
        self.future_zxid = self.future_zxid.max(future_zxid);
    }

    /// Returns the number of frames and four-letter command responses sent.
    pub fn sent(&self) -> u64 {
        self.responses.count() + self.sent_besides
    }
}

/// A read that has been served, or another request that the shard has executed.
pub(crate) struct ServedRequest<'a> {
    pub ids: &'a Identities,
    pub frame: &'a [u8],
    pub reply_bytes: usize,
    /// Its cost, excluding that of receiving it.
    pub work: u64,
    /// When it arrived, and when the shard began to serve it.
    pub at_us: u64,
    pub begun_us: u64,
}

#[derive(Default)]
pub(crate) struct ShardMetrics {
    /// The counters. The gauges come from the connection table and stay 0 here.
    pub stats: ShardReport,
    pub meter: LatencyMeter,
    sampler: RequestSampler,
    slow_request_us: u64,
    slow_clients: SlowClientTable,
    limit_log: LimitLogThrottle,
    /// The zxid of the last client that was ahead of this server, and when it was rejected.
    future_client: Option<(Zxid, u64)>,
    /// Start of the current loop iteration.
    now_us: u64,
}

impl ShardMetrics {
    pub(crate) fn new(slow_request_us: u64) -> ShardMetrics {
        ShardMetrics {
            slow_request_us,
            ..ShardMetrics::default()
        }
    }

    pub(crate) fn begin_iteration(&mut self, now_us: u64) {
        self.now_us = now_us;
    }

    pub(crate) fn has_unsent_responses(&self) -> bool {
        self.meter.has_unsent() || self.sampler.is_open() || self.slow_clients.has_unsent()
    }

    pub(crate) fn end_iteration(&mut self, now_us: u64) {
        self.meter.sent(now_us.saturating_sub(self.now_us));
        self.sampler.sent(now_us);
        self.slow_clients.on_sent(now_us);
    }

    pub(crate) fn take_samples(&mut self) -> (Vec<RequestSample>, Vec<SlowRequest>) {
        self.sampler.drain()
    }

    pub(crate) fn take_slow_clients(&mut self) -> SlowClients {
        self.slow_clients.take(self.now_us)
    }

    pub(crate) fn on_future_client(&mut self, zxid: Zxid, now_ms: u64) {
        self.future_client = Some((zxid, now_ms));
    }

    pub(crate) fn future_zxid(&self, now_ms: u64) -> Option<Zxid> {
        let (zxid, at_ms) = self.future_client?;
        (now_ms < at_ms + FUTURE_ZXID_KEPT_MS).then_some(zxid)
    }

    pub(crate) fn on_refused_for_memory(&mut self) {
        self.stats.counters.requests_refused_memory += 1;
    }

    /// Counts that the client at `peer` hit a limit, and logs it unless that limit was logged
    /// within the last second.
    pub(crate) fn on_limit(
        &mut self,
        limit: ClientLimit,
        peer: SocketAddr,
        message: impl FnOnce() -> String,
    ) {
        let counters = &mut self.stats.counters;
        match limit {
            ClientLimit::Connections => counters.connections_rejected += 1,
            ClientLimit::Handshake => counters.sessionless_expired += 1,
            ClientLimit::Frame => counters.large_requests_rejected += 1,
            ClientLimit::Unparsed => counters.partial_requests_closed += 1,
            ClientLimit::Queued => counters.readers_closed += 1,
            ClientLimit::Events => counters.watchers_closed += 1,
            ClientLimit::Pause => counters.receive_pauses += 1,
            ClientLimit::Sessions => counters.sessions_refused += 1,
            ClientLimit::Watches => counters.watches_refused += 1,
            ClientLimit::LoginFailures | ClientLimit::Authentication => counters.auth_failures += 1,
            ClientLimit::Tls => counters.handshakes_failed += 1,
            ClientLimit::Rate | ClientLimit::AuthPacket | ClientLimit::Framing => {}
        }
        self.limit_log.log(limit, peer, self.now_us / 1000, message);
    }

    /// Offers a submitted write or a login to the sampler. `work`: its cost, excluding that of
    /// receiving it.
    #[inline]
    pub(crate) fn sample(&mut self, conn: &ClientConn, frame: &[u8], work: u64) {
        let request = ServedRequest {
            ids: &conn.ids,
            frame,
            reply_bytes: 0,
            work,
            at_us: self.now_us,
            begun_us: self.now_us,
        };
        self.sample_read(conn, request);
    }

    /// Offers a read to the sampler, and reports it if it was slow.
    #[inline(always)]
    pub(crate) fn sample_read(&mut self, conn: &ClientConn, read: ServedRequest<'_>) {
        let work = REQUEST + read.frame.len() as u64 + read.work;
        if COUNTS && !self.sampler.skips(work) {
            self.record_sample(conn, &read, work);
        }
        if self.now_us.saturating_sub(read.at_us) >= self.slow_request_us {
            self.report_slow_read(conn, &read, work);
        }
    }

    #[cold]
    fn record_sample(&mut self, conn: &ClientConn, read: &ServedRequest<'_>, work: u64) {
        let (operation, body) = read.operation_and_body();
        if let Some(weight) = self.sampler.weigh(work) {
            self.sampler.take(RequestSample {
                weight,
                address: conn.peer.ip(),
                session: conn.session.id(),
                identity: shortened(&read.ids.name()),
                operation,
                path: path_of(operation, body),
                bytes: read.bytes(),
                work,
            });
        }
        if !operation.is_write() && self.sampler.is_expensive(work) {
            self.sampler.keep(read.described(conn, work));
        }
    }

    #[cold]
    fn report_slow_read(&mut self, conn: &ClientConn, read: &ServedRequest<'_>, work: u64) {
        // A ping waits only behind a request that is reported itself.
        if read.operation_and_body().0 == Operation::Ping {
            return;
        }
        let client = (conn.session.id(), conn.peer.ip());
        self.slow_clients
            .add(client, self.now_us - read.at_us, || SlowClient {
                slowest: read.described(conn, work),
                identity: shortened(&read.ids.name()),
                bytes: read.bytes(),
                count: 1,
            });
    }

    /// Keeps a completed write if it is among the slowest. `path` is only called then.
    #[inline]
    pub(crate) fn sample_write<'a>(
        &mut self,
        conn: &ClientConn,
        write: &SubmittedRequest,
        batch: Option<&BatchTimes>,
        path: impl Fn() -> &'a str,
    ) {
        if self
            .sampler
            .is_slow(self.now_us.saturating_sub(write.at_us))
        {
            self.sampler
                .keep(describe_write(conn, write, batch, path(), self.now_us));
        }
        self.report_if_slow(conn, write, batch, path);
    }

    #[inline]
    pub(crate) fn report_if_slow<'a>(
        &mut self,
        conn: &ClientConn,
        write: &SubmittedRequest,
        batch: Option<&BatchTimes>,
        path: impl Fn() -> &'a str,
    ) {
        let now_us = self.now_us;
        let latency_us = now_us.saturating_sub(write.at_us);
        if latency_us < self.slow_request_us {
            return;
        }
        let client = (conn.session.id(), conn.peer.ip());
        self.slow_clients.add(client, latency_us, || SlowClient {
            slowest: describe_write(conn, write, batch, path(), now_us),
            identity: shortened(&conn.ids.name()),
            bytes: write.bytes as usize,
            count: 1,
        });
    }

    pub(crate) fn on_received(&mut self, requests: u64, bytes: usize) {
        if COUNTS {
            self.stats.received += requests;
            self.stats.counters.bytes_received += bytes as u64;
        }
    }

    pub(crate) fn on_output(&mut self, bytes: usize) {
        if COUNTS && bytes > 0 {
            self.stats.counters.response_bytes += bytes as u64;
            self.stats.response_sizes.record(bytes as u64);
        }
    }

    pub(crate) fn on_watch_event(&mut self, event: PendingWatchEvent<'_>) {
        self.stats.counters.watch_bytes += event.frame.len() as u64;
        // Event types are numbered from 1.
        self.stats.events[(event.kind - 1) as usize % 4] += 1;
        self.stats.sent_besides += 1;
    }

    /// Records the response to a request that arrived at `at_us`.
    #[inline]
    pub(crate) fn on_response(
        &mut self,
        conn: &mut ClientConn,
        xid: i32,
        op: i32,
        zxid: Zxid,
        at_us: u64,
    ) {
        if !COUNTS {
            return;
        }
        let conn_stats = &mut conn.stats;
        conn_stats.last_opcode = op;
        conn_stats.last_xid = xid;
        conn_stats.last_zxid = zxid;
        conn_stats.last_response_us = self.now_us;
        conn_stats.last_latency_ms = 0;
        // Nearly every read completes in the loop iteration in which it arrived.
        if at_us == self.now_us {
            conn_stats.responses.prompt();
            self.stats.responses.prompt();
            self.meter.prompt(op);
        } else {
            self.record_late_response(conn_stats, op, self.now_us.saturating_sub(at_us));
        }
    }

    #[inline(never)]
    fn record_late_response(&mut self, conn_stats: &mut ConnStats, op: i32, latency_us: u64) {
        conn_stats.last_latency_ms = latency_us / 1000;
        conn_stats.responses.late(latency_us / 1000);
        self.stats.responses.late(latency_us / 1000);
        self.meter.count_late(op, latency_us);
    }
}

impl ServedRequest<'_> {
    fn operation_and_body(&self) -> (Operation, &[u8]) {
        let Some((_, op, body)) = split_header(self.frame) else {
            unreachable!("header was already parsed")
        };
        (Operation::of(op), body)
    }

    fn bytes(&self) -> usize {
        4 + self.frame.len() + self.reply_bytes
    }

    fn described(&self, conn: &ClientConn, work: u64) -> SlowRequest {
        let (operation, body) = self.operation_and_body();
        SlowRequest {
            came_us: self.at_us,
            admission_us: 0,
            batch: None,
            turn_us: self.begun_us,
            left_us: 0,
            work,
            address: conn.peer.ip(),
            session: conn.session.id(),
            operation,
            path: path_of(operation, body),
        }
    }
}

#[cold]
fn describe_write(
    conn: &ClientConn,
    write: &SubmittedRequest,
    batch: Option<&BatchTimes>,
    path: &str,
    turn_us: u64,
) -> SlowRequest {
    SlowRequest {
        came_us: write.at_us,
        admission_us: write.admission_us.into(),
        batch: batch.copied(),
        turn_us,
        left_us: 0,
        work: write.cost,
        address: conn.peer.ip(),
        session: conn.session.id(),
        operation: Operation::of(write.opcode),
        path: shortened(path),
    }
}
