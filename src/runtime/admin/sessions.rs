//! Who is connected to a server, for the console: the busiest of its sessions, with the nodes that go with them.
//! Refuses to know the clients of other servers: each tells of its own.

use super::{ConnectionStats, ServerStats, SessionStats};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Sessions told of one server.
const SESSIONS_MAX: usize = 2000;
/// Ephemeral nodes told of one session.
const PATHS_MAX: usize = 20;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Sessions {
    /// How many there are, whether they are told or not.
    pub total: usize,
    /// The busiest first.
    pub sessions: Vec<Connected>,
}

/// A session and its connection.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Connected {
    pub id: String,
    /// To which server; 0 if it is alone.
    pub server: u16,
    pub address: String,
    pub connected_ms: i64,
    pub timeout_ms: u32,
    pub requests: u64,
    pub watches: u64,
    pub ephemerals: usize,
    /// Some of the ephemeral nodes.
    pub paths: Vec<String>,
    pub latency_ms_max: u64,
}

impl Sessions {
    /// Of a server's own clients; ephemeral nodes are told of those alone.
    pub fn of(stats: &ServerStats) -> Sessions {
        let owned: BTreeMap<i64, &Vec<String>> = stats.lists.ephemerals.iter().map(|(id, paths)| (*id, paths)).collect();
        let mut connected: Vec<_> = stats.connections.iter().filter_map(|one| Some((one, one.session.as_ref()?))).collect();
        let total = connected.len();
        connected.sort_unstable_by_key(|(connection, _)| Reverse(connection.received));
        let sessions = connected.into_iter().take(SESSIONS_MAX).map(|(connection, session)| {
            let paths = owned.get(&session.id).map_or(&[][..], |paths| paths);
            Connected::of(stats, connection, session, paths)
        });
        Sessions { total, sessions: sessions.collect() }
    }

    /// Adds those of another server.
    pub fn merge(&mut self, other: Sessions) {
        self.total += other.total;
        self.sessions.extend(other.sessions);
        self.sessions.sort_by_key(|session| Reverse(session.requests));
    }
}

impl Connected {
    fn of(stats: &ServerStats, connection: &ConnectionStats, session: &SessionStats, paths: &[String]) -> Connected {
        Connected {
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
