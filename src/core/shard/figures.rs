//! Shard statistics and request sampling. Only the counts of outstanding requests, connections and buffered bytes affect behaviour.

use super::conn::{ClientConn, ConnStats};
use super::meter::{COUNTS, LatencyMeter};
use super::sampler::{RequestSample, SlowRequest, path_of, shortened};
use super::{Shard, split_header};
use crate::acl::identities::Identities;
use crate::cost::REQUEST;
use crate::handoff::committed::BatchTimes;
use crate::timing::{ResponseStats, SizeStats};
use falconer_wire::code::Code;
use falconer_wire::operation::Operation;

/// Statistics of one shard, for the admin interfaces.
#[derive(Clone, Copy, Default, Debug)]
pub struct ShardStats {
    pub connections: u64,
    pub received: u64,
    pub answers: ResponseStats,
    /// Watch events and responses to four-letter commands.
    pub sent_besides: u64,
    pub outstanding: u64,
    /// Bytes of all frames, including length prefixes.
    pub bytes_received: u64,
    pub connection_requests: u64,
    pub connections_rejected: u64,
    pub auth_failures: u64,
    pub ensemble_auth: EnsembleAuthCounts,
    /// Connections closed because TLS failed.
    pub handshakes_failed: u64,
    /// Connections closed by the handshake timeout.
    pub sessionless_expired: u64,
    pub watch_bytes: u64,
    /// Total bytes sent, and the last, minimum and maximum size of one send.
    pub response_bytes: u64,
    pub response_sizes: SizeStats,
    /// Sessions resumed from another connection.
    pub sessions_resumed: u64,
    /// Watch events by type: created, deleted, data changed, children changed.
    pub events: [u64; 4],
    /// Bytes over all connections of unparsed input, and of queued output and held requests.
    pub unparsed_bytes: u64,
    pub queued_bytes: u64,
    /// The part of `queued_bytes` that is held requests.
    pub held_bytes: u64,
    /// Number of times that a limit paused reading from a connection.
    pub receive_pauses: u64,
    /// Connections closed because a request exceeded the maximum frame size.
    pub large_requests_rejected: u64,
    /// Connections closed because partially received requests exceeded their total limit.
    pub partial_requests_closed: u64,
    /// Connections closed because unread responses exceeded a limit.
    pub readers_closed: u64,
    /// Connections closed because they did not read their watch events.
    pub watchers_closed: u64,
    /// Handshakes rejected by a session limit.
    pub sessions_refused: u64,
    /// Requests rejected by a watch limit.
    pub watches_refused: u64,
    pub writes_refused: RejectedWriteCounts,
    /// Connections closed because of an out-of-order response from the leader.
    pub answers_astray: u64,
}

/// Auth packets with the `ensemble` scheme, by outcome.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct EnsembleAuthCounts {
    /// The name matched.
    pub success: u64,
    /// The name did not match, and the connection was closed.
    pub fail: u64,
    /// The name was empty and was not checked.
    pub skip: u64,
}

/// Failed writes of this shard's clients, for the error codes that limits can cause.
#[derive(Clone, Copy, Default, Debug)]
pub struct RejectedWriteCounts {
    /// Includes writes rejected on a full disk, and sequential creates after the counter has run out.
    pub system_error: u64,
    /// Includes multis above the maximum transaction size.
    pub bad_arguments: u64,
    /// Includes ACLs above `acl_entries_max` or `acl_bytes_max`.
    pub invalid_acl: u64,
    pub quota_exceeded: u64,
}

impl ShardStats {
    /// Returns the number of frames and four-letter command responses sent.
    pub fn sent(&self) -> u64 {
        self.answers.count() + self.sent_besides
    }
}

impl RejectedWriteCounts {
    pub(super) fn count(&mut self, refused: Code) {
        match refused {
            Code::SYSTEM_ERROR => self.system_error += 1,
            Code::BAD_ARGUMENTS => self.bad_arguments += 1,
            Code::INVALID_ACL => self.invalid_acl += 1,
            Code::QUOTA_EXCEEDED => self.quota_exceeded += 1,
            _ => {}
        }
    }
}

impl Shard {
    pub fn figures(&self) -> ShardStats {
        self.stats
    }

    /// Resets latencies and counters (`srst`).
    pub fn reset_figures(&mut self) {
        let ShardStats { connections, outstanding, unparsed_bytes, queued_bytes, held_bytes, .. } = self.stats;
        self.stats = ShardStats { connections, outstanding, unparsed_bytes, queued_bytes, held_bytes, ..Default::default() };
    }

    /// Resets the statistics of every connection (`crst`).
    pub fn reset_conn_figures(&mut self) {
        self.conns.iter_mut().flatten().for_each(|conn| conn.figures = ConnStats::default());
    }

    /// Returns the response latencies since startup.
    pub fn meter(&self) -> &LatencyMeter {
        &self.meter
    }

    /// Takes the request samples, slowest writes and most expensive reads recorded since the last call.
    pub fn take_samples(&mut self) -> (Vec<RequestSample>, Vec<SlowRequest>) {
        self.sampler.drain()
    }

    /// Offers a completed read or submitted write to the sampler. `at_us`: its arrival time. `work`: its cost, excluding that of receiving
    /// it.
    #[inline]
    pub(super) fn sample(&mut self, conn: &ClientConn, ids: &Identities, frame: &[u8], reply_bytes: usize, work: u64, at_us: u64) {
        let work = REQUEST + frame.len() as u64 + work;
        if COUNTS && !self.sampler.passes(work) {
            self.record_sample(conn, ids, frame, reply_bytes, work, at_us);
        }
    }

    #[cold]
    fn record_sample(&mut self, conn: &ClientConn, ids: &Identities, frame: &[u8], reply_bytes: usize, work: u64, at_us: u64) {
        let Some((_, op, body)) = split_header(frame) else { unreachable!("header was already parsed") };
        let operation = Operation::of(op);
        if let Some(weight) = self.sampler.weigh(work) {
            self.sampler.take(RequestSample {
                weight,
                address: conn.peer.ip(),
                session: conn.session,
                identity: shortened(&ids.name()),
                operation,
                path: path_of(operation, body),
                bytes: 4 + frame.len() + reply_bytes,
                work,
            });
        }
        if !operation.is_write() && self.sampler.is_dear(work) {
            self.keep_slow(conn, operation, path_of(operation, body), at_us, work, None);
        }
    }

    /// Records a request completed in this loop iteration as one of the slowest.
    pub(super) fn keep_slow(
        &mut self,
        conn: &ClientConn,
        operation: Operation,
        path: String,
        at_us: u64,
        work: u64,
        batch: Option<BatchTimes>,
    ) {
        self.sampler.keep(SlowRequest {
            came_us: at_us,
            batch,
            turn_us: self.now_us,
            left_us: 0,
            work,
            address: conn.peer.ip(),
            session: conn.session,
            operation,
            path,
        });
    }

    /// Counts received requests and bytes.
    pub(super) fn received(&mut self, requests: u64, bytes: usize) {
        if COUNTS {
            self.stats.received += requests;
            self.stats.bytes_received += bytes as u64;
        }
    }

    /// Records the response to a request that arrived at `at_us`.
    #[inline(always)]
    pub(super) fn record_response(&mut self, conn: &mut ClientConn, xid: i32, op: i32, at_us: u64) {
        if !COUNTS {
            return;
        }
        let figures = &mut conn.figures;
        (figures.last_opcode, figures.last_xid, figures.last_zxid) = (op, xid, self.applied);
        (figures.last_response_us, figures.last_latency_ms) = (self.now_us, 0);
        // Nearly every read completes in the loop iteration in which it arrived.
        if at_us == self.now_us {
            figures.answers.prompt();
            self.stats.answers.prompt();
            self.meter.prompt(op);
        } else {
            self.record_late_response(figures, op, self.now_us.saturating_sub(at_us));
        }
    }

    #[inline(never)]
    fn record_late_response(&mut self, figures: &mut ConnStats, op: i32, latency_us: u64) {
        figures.last_latency_ms = latency_us / 1000;
        figures.answers.late(latency_us / 1000);
        self.stats.answers.late(latency_us / 1000);
        self.meter.late(op, latency_us);
    }
}
