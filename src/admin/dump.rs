//! Output of the four-letter commands that list individual sessions and watches: `dump`, `wchc` and
//! `wchp`.

use super::date::date;
use super::escape::Lines;
use super::stats::ServerStats;
use std::collections::{BTreeMap, BTreeSet};

/// Lists watched paths, grouped by session.
pub(super) fn watches_by_session(watches: &[(i64, String)]) -> Lines {
    groups(
        watches
            .iter()
            .map(|(session, path)| (format!("0x{session:x}"), path.clone())),
    )
}

/// Lists watching sessions, grouped by path.
pub(super) fn watches_by_path(watches: &[(i64, String)]) -> Lines {
    groups(
        watches
            .iter()
            .map(|(session, path)| (path.clone(), format!("0x{session:x}"))),
    )
}

fn groups(pairs: impl Iterator<Item = (String, String)>) -> Lines {
    let mut sets: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (name, member) in pairs {
        sets.entry(name).or_default().insert(member);
    }
    let mut out = Lines::default();
    for (name, members) in sets {
        out.line(name);
        for member in &members {
            out.indented(member);
        }
    }
    out.line("");
    out
}

/// Lists sessions and connections by expiry time, and each session's ephemeral nodes.
pub(super) fn sessions(stats: &ServerStats) -> Lines {
    let lists = &stats.lists;
    let mut out = Lines::default();
    out.line("SessionTracker dump:");
    let sessions = lists
        .session_expiries
        .iter()
        .map(|(id, at_ms)| (*at_ms, format!("0x{id:x}")));
    expiries(&mut out, "Session", sessions, lists.expiry_step_ms);
    out.line("ephemeral nodes dump:");
    out.line(format_args!(
        "Sessions with Ephemerals ({}):",
        lists.ephemerals.len()
    ));
    for (id, paths) in &lists.ephemerals {
        out.line(format_args!("0x{id:x}:"));
        for path in paths {
            out.indented(path);
        }
    }
    out.line("Connections dump:");
    let text = |peer: &std::net::SocketAddr, session: i64| {
        format!(
            "ip: /{}:{} sessionId: 0x{session:x}",
            java_address(peer.ip()),
            peer.port()
        )
    };
    let expiry: BTreeMap<i64, i64> = lists.session_expiries.iter().copied().collect();
    let with_session = stats.connections.iter().filter_map(|connection| {
        let session = connection.session.as_ref()?;
        // Only the leader knows when a global session expires.
        let at_ms = expiry.get(&session.id).copied().unwrap_or_else(|| {
            let responded_ms =
                stats.now_ms - stats.uptime_ms as i64 + session.last_response_ms as i64;
            responded_ms.max(session.established_ms) + i64::from(session.timeout_ms)
        });
        Some((at_ms, text(&connection.peer, session.id)))
    });
    let without = lists
        .sessionless
        .iter()
        .map(|(peer, at_ms)| (*at_ms, text(peer, 0)));
    expiries(
        &mut out,
        "Connections",
        with_session.chain(without),
        lists.expiry_step_ms,
    );
    out
}

/// Lists entries grouped into expiry buckets of `step_ms`.
fn expiries(out: &mut Lines, what: &str, ends: impl Iterator<Item = (i64, String)>, step_ms: i64) {
    let mut sets = BTreeMap::<i64, Vec<String>>::new();
    let mut all = 0;
    let step_ms = step_ms.max(1);
    for (at_ms, name) in ends {
        sets.entry((at_ms.div_euclid(step_ms) + 1) * step_ms)
            .or_default()
            .push(name);
        all += 1;
    }
    out.line(format_args!("{what} Sets ({})/({all}):", sets.len()));
    for (at_ms, mut names) in sets {
        names.sort_unstable();
        out.line(format_args!("{} expire at {}:", names.len(), date(at_ms)));
        for name in &names {
            out.indented(name);
        }
    }
}

/// Formats an address as Java does: IPv6 uncompressed, and IPv4-mapped addresses as IPv4.
pub(super) fn java_address(address: std::net::IpAddr) -> String {
    match address.to_canonical() {
        std::net::IpAddr::V4(v4) => v4.to_string(),
        std::net::IpAddr::V6(v6) => format!(
            "[{}]",
            v6.segments().map(|part| format!("{part:x}")).join(":")
        ),
    }
}
