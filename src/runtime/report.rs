//! Builds one core's stats report: its counters, plus the lists that a command asks for. `questions` aggregates the reports.

use crate::admin::fourletter::{SESSIONS, TOP};
use crate::admin::{ConnectionStats, Lists, SessionStats};
use crate::control::CoreReport;
use crate::shields::Shields;
use falconer_core::pipeline::Now;
use falconer_core::shard::Replica;
use falconer_core::shard::conn::{Conn, Phase};
use falconer_wire::request::opcode;

/// Builds the report of `core` for the command `word`.
pub fn of(core: usize, replica: &Replica, shields: &Shields, word: [u8; 4], now: Now) -> CoreReport {
    let (state, watches) = (replica.state(), replica.watches());
    let data = watches.data_watches();
    let lists_connections = matches!(&word, b"stat" | b"cons" | b"dump") || word == SESSIONS;
    let mut lists = Lists { digest: state.digest(), ..Lists::default() };
    if word == *b"dump" {
        lists.sessionless = sessionless(replica, now);
    }
    CoreReport {
        core,
        figures: replica.figures(),
        zxid: state.applied(),
        nodes: state.node_count() as u64,
        ephemerals: state.ephemeral_count() as u64,
        skipped_changes: state.skipped_changes(),
        data_bytes: state.data_bytes(),
        sessions: state.session_count() as u64,
        watches: watches.watch_count() as u64,
        watch_bytes: watches.bytes() as u64,
        data_watches: data.watches as u64,
        watched_paths: data.paths as u64,
        watching_connections: data.conns as u64,
        connections: if lists_connections {
            replica.conns().map(|conn| particulars(replica, shields, conn, now)).collect()
        } else {
            Vec::new()
        },
        lists,
        view: (word == *b"dump" || word == SESSIONS).then(|| state.clone()),
        members: state.members().map(str::to_owned),
        times: replica.meter().times().to_vec(),
        stages: replica.meter().stages().to_vec(),
        some_watches: if word == TOP { replica.some_watches() } else { Vec::new() },
        ..CoreReport::default()
    }
}

fn sessionless(replica: &Replica, now: Now) -> Vec<(std::net::SocketAddr, i64)> {
    let ends = |conn: &Conn| now.wall_ms + (conn.established_ms + replica.handshake_timeout_ms()) as i64 - now.ms as i64;
    replica.conns().filter(|conn| conn.phase != Phase::Open).map(|conn| (conn.peer, ends(conn))).collect()
}

/// Returns a connection's stats, as shown by `cons`.
fn particulars(replica: &Replica, shields: &Shields, conn: &Conn, now: Now) -> ConnectionStats {
    let figures = &conn.figures;
    let answered = figures.answers.count() > 0;
    let session = (conn.phase == Phase::Open).then(|| SessionStats {
        id: conn.session,
        last_op: if answered { opcode::short_name(figures.last_opcode) } else { "NA" },
        established_ms: now.wall_ms - (now.ms - conn.established_ms) as i64,
        timeout_ms: conn.timeout_ms as u32,
        last_cxid: if answered { i64::from(figures.last_xid) } else { -1 },
        last_zxid: if answered { figures.last_zxid.into() } else { -1 },
        last_response_ms: figures.last_response_us / 1000,
        last_latency_ms: figures.last_latency_ms,
        latency: figures.answers.latency(),
    });
    ConnectionStats {
        peer: conn.peer,
        is_secure: shields.is_tls(conn.id),
        // A connection is not read after it has sent a four-letter command.
        reading: !conn.paused && conn.phase != Phase::FourLetter,
        queued: conn.pending.len() as u64,
        received: figures.received,
        sent: figures.answers.count(),
        watches: replica.watches().watched_by(conn.id) as u64,
        session,
    }
}
