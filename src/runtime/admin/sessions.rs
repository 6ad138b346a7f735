//! The console's session list: a server's busiest sessions and their ephemeral nodes. Each server reports only its own clients.

use super::{ConnectionStats, ServerStats, SessionStats};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Maximum number of sessions listed per server.
const SESSIONS_MAX: usize = 2000;
/// Maximum number of ephemeral paths listed per session.
const PATHS_MAX: usize = 20;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SessionList {
    /// Number of connected sessions, including those not listed.
    pub total: usize,
    /// Busiest first.
    pub sessions: Vec<ConnectedSession>,
}

/// A session and its connection.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ConnectedSession {
    pub id: String,
    /// Id of the server it is connected to; 0 for a standalone server.
    pub server: u16,
    pub address: String,
    pub connected_ms: i64,
    pub timeout_ms: u32,
    pub requests: u64,
    pub watches: u64,
    pub ephemerals: usize,
    /// The first few ephemeral paths.
    pub paths: Vec<String>,
    pub latency_ms_max: u64,
}

impl SessionList {
    /// Lists the sessions connected to this server.
    pub fn of(stats: &ServerStats) -> SessionList {
        let owned: BTreeMap<i64, &Vec<String>> = stats.lists.ephemerals.iter().map(|(id, paths)| (*id, paths)).collect();
        let mut connected: Vec<_> = stats.connections.iter().filter_map(|one| Some((one, one.session.as_ref()?))).collect();
        let total = connected.len();
        connected.sort_unstable_by_key(|(connection, _)| Reverse(connection.received));
        let sessions = connected.into_iter().take(SESSIONS_MAX).map(|(connection, session)| {
            let paths = owned.get(&session.id).map_or(&[][..], |paths| paths);
            ConnectedSession::of(stats, connection, session, paths)
        });
        SessionList { total, sessions: sessions.collect() }
    }

    /// Adds another server's sessions.
    pub fn merge(&mut self, other: SessionList) {
        self.total += other.total;
        self.sessions.extend(other.sessions);
        self.sessions.sort_by_key(|session| Reverse(session.requests));
    }
}

impl ConnectedSession {
    fn of(stats: &ServerStats, connection: &ConnectionStats, session: &SessionStats, paths: &[String]) -> ConnectedSession {
        ConnectedSession {
            id: format!("0x{:x}", session.id),
            server: stats.settings.server_id,
            address: connection.peer.to_string(),
            connected_ms: stats.now_ms - session.established_ms,
            timeout_ms: session.timeout_ms,
            requests: connection.received,
            watches: connection.watches,
            ephemerals: paths.len(),
            paths: paths[..paths.len().min(PATHS_MAX)].to_vec(),
            latency_ms_max: session.latency.max_ms,
        }
    }
}
