//! Builds one core's stats report: its counters, plus the lists that a command asks for.
//! The admin thread aggregates the reports.

use crate::control::{CoreReport, TAKE};
use crate::tls_layer::TlsLayer;
use falconer_admin::fourletter::{SESSIONS, TOP};
use falconer_admin::history::LatencyTotals;
use falconer_admin::{ConnectionStats, SessionStats, TreeStats, WatchStats};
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
    let view = shard.state();
    let mut report = CoreReport {
        core,
        shard: shard.report(),
        watches: WatchStats::of(shard.watches()),
        tree: TreeStats::of(view),
        latencies: LatencyTotals::of_shard(shard.meter()),
        members: view.members().map(str::to_owned),
        ..CoreReport::default()
    };
    report.lists.digest = view.digest();

    if matches!(word, TAKE | STATUS) {
        report.largest_client = shard.largest_client();
    }
    if matches!(&word, b"dump" | &TAKE) {
        report.lists.sessionless = sessionless(shard, now);
    }
    if matches!(&word, b"stat" | b"cons" | b"dump" | &SESSIONS) {
        let stats = |conn| connection_stats(shard, tls, conn, now);
        report.connections = shard.conns().map(stats).collect();
    }
    if matches!(&word, b"dump" | &SESSIONS) {
        report.view = Some(view.clone());
    }
    if word == SESSIONS {
        let internal = shard.conns().filter(|conn| tls.is_internal(conn.id));
        report.lists.internal_sessions = internal.map(|conn| conn.session.id()).collect();
        report.lists.identities = shard.identities().into_iter().collect();
    }
    if word == TOP {
        report.some_watches = shard.sample_watches();
    }
    report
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
    let has_responded = stats.responses.count() > 0;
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
        latency: stats.responses.latency(),
    });
    ConnectionStats {
        peer: conn.peer,
        is_secure: tls.is_tls(conn.id),
        // A connection is not read after it has sent a four-letter command.
        reading: !conn.paused && conn.phase != ConnPhase::FourLetter,
        queued: conn.pending.len() as u64,
        received: stats.received,
        sent: stats.responses.count(),
        watches: shard.watches().watched_by(conn.id) as u64,
        session,
    }
}
