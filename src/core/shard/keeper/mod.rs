//! Connections of ClickHouse Keeper's clients. One that asks for Keeper's framing is translated at
//! its edges, so that the rest of the shard sees only ZooKeeper's frames.
//!
//! Input is decoded only when the connection can execute a request and has no complete one.
//! Compressed input therefore meets the same backpressure, memory limit and time budget as any
//! other.

mod reads;

use super::connection::conn::{ClientConn, ConnPhase, InputFrame};
use super::connection::input::InputBuffer;
use super::context::ShardContext;
use super::limits::client_limit::ClientLimit;
use super::limits::scheduler::WaitReason;
use crate::cost;
use falconer_wire::keeper_framing::{Framing, SIGNATURE_BYTES};

/// The framing of one connection, and the received bytes that it has not decoded.
pub(crate) struct KeeperStream {
    pub framing: Framing,
    pub undecoded: InputBuffer,
}

/// Switches a connection to Keeper's framing if its first bytes ask for it. `received` follows the
/// buffered input.
#[cold]
pub(super) fn detect_framing(conn: &mut ClientConn, received: &[u8]) {
    if conn.keeper.is_none() {
        let first: Vec<u8> = conn
            .input
            .waiting()
            .iter()
            .chain(received)
            .take(SIGNATURE_BYTES)
            .copied()
            .collect();
        conn.keeper = Framing::detect(&first).map(|framing| {
            Box::new(KeeperStream {
                framing,
                undecoded: std::mem::take(&mut conn.input),
            })
        });
    }
}

impl ShardContext {
    /// Decodes the next part of the connection's input, if it needs more. Returns whether it did.
    pub(super) fn decode_input(&mut self, conn: &mut ClientConn) -> bool {
        let Some(bytes) = conn
            .keeper
            .as_ref()
            .and_then(|stream| stream.framing.next_step_bytes(stream.undecoded.waiting()))
        else {
            return false;
        };
        let next_frame = conn.frame(
            conn.input.waiting(),
            &self.config.bounds,
            self.config.word_argument,
        );
        if next_frame != InputFrame::Partial || !self.may_execute(conn) {
            return false;
        }
        let work = cost::REQUEST + bytes as u64 * cost::BYTE_DECODED;
        if !self.scheduler.has_time(conn, work) {
            self.scheduler.wait(conn, WaitReason::Iteration);
            return false;
        }
        self.scheduler.charge(conn, work);
        let KeeperStream { framing, undecoded } =
            conn.keeper.as_deref_mut().expect("checked above");
        let mut frames = Vec::with_capacity(bytes);
        match framing.decode(undecoded.waiting(), &mut frames) {
            Ok(used) => {
                undecoded.advance(used);
                self.buffer_input(conn, &frames);
            }
            Err(error) => self.close_at_limit(conn, ClientLimit::Framing, error),
        }
        conn.phase != ConnPhase::Closing
    }
}

#[cfg(test)]
mod tests {
    use crate::conn_id::ConnId;
    use crate::shard::limits::bounds::ShardLimits;
    use crate::shard::{ConnectionCounts, Shard, ShardConfig};
    use falconer_tree::TreeState;
    use falconer_wire::keeper_framing::compress;
    use falconer_wire::record::ConnectRequest;

    /// Sends `plain` compressed on a read-only session, which needs no sequencer. The client never
    /// reads.
    fn flood(bounds: ShardLimits, plain: &[u8]) -> (Shard, ConnId) {
        let config = ShardConfig {
            bounds,
            is_standalone: false,
            read_only_mode: true,
            ..ShardConfig::default()
        };
        let mut shard = Shard::new(config, TreeState::new(false).publish(), Default::default());
        let mut bytes = Vec::new();
        let id = shard
            .accept(
                "127.0.0.1:9".parse().unwrap(),
                ConnectionCounts::default(),
                [1; 16],
            )
            .unwrap();
        ConnectRequest {
            protocol_version: 10,
            last_zxid_seen: 0,
            timeout_ms: 0,
            session: 0,
            password: &[0; 16],
            read_only: Some(true),
        }
        .encode(&mut bytes);
        for byte in bytes.drain(..) {
            shard.receive(id, &[byte]);
        }
        for part in plain.chunks(1 << 20) {
            compress(part, &mut bytes);
        }
        shard.receive(id, &bytes);
        assert!(
            shard.cx.conns.get(id).unwrap().unparsed() < 2 << 20,
            "one loop iteration opens one large block"
        );
        for now_us in 0..100 {
            shard.begin_iteration(now_us);
            shard.resume();
        }
        shard.check_accounts();
        (shard, id)
    }

    #[test]
    fn compressed_requests_stay_compressed_under_backpressure() {
        let (shard, id) = flood(
            ShardLimits {
                output_bytes_max: 1000,
                ..ShardLimits::default()
            },
            &[0, 0, 0, 8, 0, 0, 0, 1, 0, 0, 0, 11].repeat(700_000),
        );
        let conn = shard.cx.conns.get(id).unwrap();
        assert!(conn.paused && conn.output.unsent() >= 1000 && conn.unparsed() < 2 << 20);
    }

    #[test]
    fn a_partial_request_counts_with_its_plain_size() {
        let mut multi = vec![0, 0xf0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 14];
        multi.resize(5 << 20, 0);
        let (shard, _) = flood(
            ShardLimits {
                unparsed_bytes_max: 3 << 20,
                ..ShardLimits::default()
            },
            &multi,
        );
        assert_eq!(
            (
                shard.report().counters.partial_requests_closed,
                shard.report().unparsed_bytes
            ),
            (1, 0)
        );
    }
}
