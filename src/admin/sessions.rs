//! The console's session list: each server reports its busiest connected sessions. The tree adds
//! the sessions that have no connection but still own ephemeral nodes.

use super::api::{MergedResponse, UnresponsiveServer};
use super::stats::{ConnectionStats, ServerStats, SessionStats};
use crate::session_scope::SessionScope;
use falconer_tree::TreeView;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of ephemeral paths listed per session.
const PATHS_MAX: usize = 20;

#[derive(Default, Serialize, Deserialize)]
struct SessionList {
    /// Number of connected sessions, including those not listed.
    total: usize,
    /// Busiest first.
    sessions: Vec<ConnectedSession>,
}

/// A session and its connection.
#[derive(Default, Serialize, Deserialize)]
struct ConnectedSession {
    id: String,
    /// Id of the server it is connected to; 0 for a standalone server.
    server: u16,
    address: String,
    connected_ms: i64,
    timeout_ms: u32,
    requests: u64,
    watches: u64,
    ephemerals: usize,
    /// The first few ephemeral paths.
    paths: Vec<String>,
    latency_ms_max: u64,
    /// `None` for a session of the admin port.
    tls: Option<bool>,
    identity: Option<String>,
}

impl SessionList {
    fn connected(stats: &ServerStats) -> SessionList {
        let owned: BTreeMap<i64, &Vec<String>> = stats
            .lists
            .ephemerals
            .iter()
            .map(|(id, paths)| (*id, paths))
            .collect();
        let mut connected: Vec<_> = stats
            .connections
            .iter()
            .filter_map(|one| Some((one, one.session.as_ref()?)))
            .collect();
        let total = connected.len();
        connected.sort_unstable_by_key(|(connection, _)| Reverse(connection.received));
        let sessions = connected
            .into_iter()
            .take(stats.session_scope.sessions_max())
            .map(|(connection, session)| {
                let paths = owned.get(&session.id).map_or(&[][..], |paths| paths);
                ConnectedSession::of(stats, connection, session, paths)
            });
        SessionList {
            total,
            sessions: sessions.collect(),
        }
    }

    fn merge(&mut self, other: SessionList) {
        self.total += other.total;
        self.sessions.extend(other.sessions);
        self.sessions
            .sort_by_key(|session| Reverse(session.requests));
    }
}

impl ConnectedSession {
    fn of(
        stats: &ServerStats,
        connection: &ConnectionStats,
        session: &SessionStats,
        paths: &[String],
    ) -> ConnectedSession {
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
            tls: (!stats.lists.internal_sessions.contains(&session.id))
                .then_some(connection.is_secure),
            identity: stats.lists.identities.get(&session.id).cloned(),
        }
    }
}

/// A member's response to `wses`.
#[derive(Default, Serialize, Deserialize)]
pub struct MemberSessions {
    #[serde(flatten)]
    list: SessionList,
    /// Connected sessions that own ephemeral nodes but do not fit in `list`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    unlisted_owners: Vec<String>,
}

impl MemberSessions {
    pub fn of(stats: &ServerStats) -> MemberSessions {
        let list = SessionList::connected(stats);
        let connected: BTreeSet<i64> = stats
            .connections
            .iter()
            .filter_map(|connection| Some(connection.session.as_ref()?.id))
            .collect();
        let listed: BTreeSet<&String> = list.sessions.iter().map(|session| &session.id).collect();
        let owners = stats
            .lists
            .ephemerals
            .iter()
            .filter(|(id, _)| connected.contains(id))
            .map(|(id, _)| format!("0x{id:x}"));
        MemberSessions {
            unlisted_owners: owners.filter(|id| !listed.contains(id)).collect(),
            list,
        }
    }

    pub fn merge(&mut self, other: MemberSessions) {
        self.list.merge(other.list);
        self.unlisted_owners.extend(other.unlisted_owners);
    }
}

/// The response of `/api/sessions`.
#[derive(Serialize)]
pub struct EnsembleSessions {
    #[serde(flatten)]
    connected: SessionList,
    /// `None` while this server does not know the current tree.
    disconnected_total: Option<usize>,
    disconnected: Vec<DisconnectedSession>,
    silent: Vec<UnresponsiveServer>,
}

/// A session that owns ephemeral nodes, and that no member reports as connected.
#[derive(Serialize)]
struct DisconnectedSession {
    id: String,
    /// The server that it was last connected to.
    server: u16,
    timeout_ms: i32,
    ephemerals: usize,
    paths: Vec<String>,
    /// `disconnected`, or `unknown` if it may be connected to a server that has not reported its
    /// sessions.
    state: &'static str,
}

impl EnsembleSessions {
    /// `views` are the tree before and after the members were queried: a session that began or
    /// ended in between is not disconnected. `has_learners` is true if ZooKeeper servers may hold
    /// connections too.
    pub fn of(
        members: MergedResponse<MemberSessions>,
        views: Option<(&TreeView, &TreeView)>,
        has_learners: bool,
        scope: SessionScope,
    ) -> EnsembleSessions {
        let MemberSessions {
            list,
            unlisted_owners,
        } = members.answer;
        let silent = members.silent;
        let Some((before, after)) = views else {
            return EnsembleSessions {
                connected: list,
                disconnected_total: None,
                disconnected: Vec::new(),
                silent,
            };
        };
        let connected: BTreeSet<&String> = list
            .sessions
            .iter()
            .map(|session| &session.id)
            .chain(&unlisted_owners)
            .collect();
        let owners = after
            .sessions()
            .filter(|(id, session)| session.ephemeral_count() > 0 && before.session(*id).is_some());
        let owners: Vec<_> = owners
            .filter(|(id, _)| !connected.contains(&format!("0x{id:x}")))
            .collect();
        let listed = owners.iter().take(scope.sessions_max());
        let disconnected = listed.map(|(id, session)| {
            let server = session.owner.server;
            let is_unknown = has_learners || silent.iter().any(|member| member.server == server);
            DisconnectedSession {
                id: format!("0x{id:x}"),
                server,
                timeout_ms: session.timeout_ms,
                ephemerals: session.ephemeral_count(),
                paths: after.ephemerals(*id).into_iter().take(PATHS_MAX).collect(),
                state: if is_unknown {
                    "unknown"
                } else {
                    "disconnected"
                },
            }
        });
        EnsembleSessions {
            disconnected_total: Some(owners.len()),
            disconnected: disconnected.collect(),
            connected: list,
            silent,
        }
    }

    /// Lists the visible ephemeral nodes whose path contains `text` first, ignoring case. A filter
    /// then finds a session by any of its nodes, although only a few are listed.
    pub fn list_matching_paths(
        &mut self,
        view: &TreeView,
        text: &str,
        is_visible: impl Fn(&str) -> bool,
    ) {
        let text = text.to_lowercase();
        let connected = self
            .connected
            .sessions
            .iter_mut()
            .map(|session| (&session.id, session.ephemerals, &mut session.paths));
        let disconnected = self
            .disconnected
            .iter_mut()
            .map(|session| (&session.id, session.ephemerals, &mut session.paths));

        for (id, count, paths) in connected.chain(disconnected) {
            let id = u64::from_str_radix(id.trim_start_matches("0x"), 16);
            let Some(id) = id.ok().filter(|_| count > paths.len()) else {
                continue;
            };
            let mut matching = view.ephemerals(id as i64);
            matching.retain(|path| path.to_lowercase().contains(&text) && is_visible(path));
            matching.truncate(PATHS_MAX);
            paths.retain(|path| !matching.contains(path));
            paths.splice(..0, matching);
            paths.truncate(PATHS_MAX);
        }
    }

    pub fn paths_mut(&mut self) -> impl Iterator<Item = &mut String> {
        let connected = self
            .connected
            .sessions
            .iter_mut()
            .flat_map(|session| &mut session.paths);
        connected.chain(
            self.disconnected
                .iter_mut()
                .flat_map(|session| &mut session.paths),
        )
    }
}
