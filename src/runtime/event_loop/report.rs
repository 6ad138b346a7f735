//! Builds one core's stats report: its counters, plus the lists that a command asks for.
//! `admin_thread` aggregates the reports.

use crate::control::{CoreReport, TAKE};
use crate::tls_layer::TlsLayer;
use falconer_admin::fourletter::{SESSIONS, TOP};
use falconer_admin::{ConnectionStats, SessionStats, StatsListings};
use falconer_config::fourletter::STATUS;
use falconer_core::pipeline::ClockReading;
use falconer_core::shard::Shard;
use falconer_core::shard::conn::{ClientConn, ConnPhase};
use falconer_wire::request::opcode;

/// Builds the report of `core` for the command `word`.
pub(super) fn of(
    core: usize,
    shard: &Shard,
    tls: &TlsLayer,
    word: [u8; 4],
    now: ClockReading,
) -> CoreReport {
    let state = shard.state();
    let watches = shard.watches();
    let data = watches.data_watches();
    let lists_connections = matches!(&word, b"stat" | b"cons" | b"dump") || word == SESSIONS;
    let mut lists = StatsListings {
        digest: state.digest(),
        ..StatsListings::default()
    };
    if word == *b"dump" || word == TAKE {
        lists.sessionless = sessionless(shard, now);
    }
    CoreReport {
        core,
        stats: shard.report(),
        zxid: state.applied(),
        nodes: state.node_count() as u64,
        ephemerals: state.ephemeral_count() as u64,
        skipped_changes: state.skipped_changes(),
        data_bytes: state.data_bytes(),
        sessions: state.session_count() as u64,
        watches: watches.watch_count() as u64,
        watch_bytes: watches.memory_bytes() as u64,
        largest_client: if word == TAKE || word == STATUS {
            shard.largest_client()
        } else {
            None
        },
        pinned_bytes: state.pinned_bytes() as u64,
        data_watches: data.watches as u64,
        watched_paths: data.paths as u64,
        watching_connections: data.conns as u64,
        connections: if lists_connections {
            shard
                .conns()
                .map(|conn| connection_stats(shard, tls, conn, now))
                .collect()
        } else {
            Vec::new()
        },
        identities: if word == SESSIONS {
            shard.identities()
        } else {
            Vec::new()
        },
        internal_sessions: if word == SESSIONS {
            let internal = shard.conns().filter(|conn| tls.is_internal(conn.id));
            internal.map(|conn| conn.session.id()).collect()
        } else {
            Vec::new()
        },
        lists,
        view: (word == *b"dump" || word == SESSIONS).then(|| state.clone()),
        members: state.members().map(str::to_owned),
        times: shard.meter().times().to_vec(),
        stages: shard.meter().stages().to_vec(),
        queue_parts: shard.meter().queue_parts().to_vec(),
        some_watches: if word == TOP {
            shard.sample_watches()
        } else {
            Vec::new()
        },
        ..CoreReport::default()
    }
}

fn sessionless(shard: &Shard, now: ClockReading) -> Vec<(std::net::SocketAddr, i64)> {
    let expires_ms = |conn: &ClientConn| {
        now.wall_ms + (conn.established_ms + shard.handshake_timeout_ms()) as i64 - now.ms as i64
    };
    shard
        .conns()
        .filter(|conn| conn.phase != ConnPhase::Open)
        .map(|conn| (conn.peer, expires_ms(conn)))
        .collect()
}

/// Returns a connection's stats, as shown by `cons`.
fn connection_stats(
    shard: &Shard,
    tls: &TlsLayer,
    conn: &ClientConn,
    now: ClockReading,
) -> ConnectionStats {
    let stats = &conn.stats;
    let has_responded = stats.answers.count() > 0;
    let session = (conn.phase == ConnPhase::Open).then(|| SessionStats {
        id: conn.session.id(),
        last_op: if has_responded {
            opcode::short_name(stats.last_opcode)
        } else {
            "NA"
        },
        established_ms: now.wall_ms - (now.ms - conn.established_ms) as i64,
        timeout_ms: conn.session.timeout_ms() as u32,
        last_cxid: if has_responded {
            i64::from(stats.last_xid)
        } else {
            -1
        },
        last_zxid: if has_responded {
            stats.last_zxid.into()
        } else {
            -1
        },
        last_response_ms: stats.last_response_us / 1000,
        last_latency_ms: stats.last_latency_ms,
        latency: stats.answers.latency(),
    });
    ConnectionStats {
        peer: conn.peer,
        is_secure: tls.is_tls(conn.id),
        // A connection is not read after it has sent a four-letter command.
        reading: !conn.paused && conn.phase != ConnPhase::FourLetter,
        queued: conn.pending.len() as u64,
        received: stats.received,
        sent: stats.answers.count(),
        watches: shard.watches().watched_by(conn.id) as u64,
        session,
    }
}
