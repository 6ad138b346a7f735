//! The identities of clients whose requests this server orders or forwards.
//!
//! A connection sends its identities once, not with every request. The leader tracks all clients;
//! any other server tracks its own and sends their identities once to each leader. Identities
//! belong to the connection that owns the session and never apply to another connection of that
//! session. If they have been evicted, the request is not evaluated: the connection closes, and the
//! client's next connection sends them again.

use crate::acl::identities::Identities;
use falconer_tree::id_map::IdMap;
use falconer_wire::limits::IDENTITIES_ALL_BYTES_MAX;
use falconer_wire::txn::Origin;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Client identities by session, within a shared memory budget.
#[derive(Default)]
pub(crate) struct ClientIdentities {
    by_session: IdMap<i64, ClientIdentity>,
    /// The same sessions ordered by encoded size. When the budget is exceeded, the largest are
    /// evicted first.
    by_bytes: BTreeSet<(usize, i64)>,
    bytes: usize,
    /// Connections, by session, that are about to close because a request arrived after their
    /// identities were evicted. Their later requests must not be executed either.
    dropped: IdMap<i64, Origin>,
    /// Incremented whenever the leader is lost.
    leader_generation: u32,
}

struct ClientIdentity {
    /// The origin of any request of the owning connection.
    origin: Origin,
    ids: Arc<Identities>,
    /// The leader generation to which the identities were last sent.
    sent_to: Option<u32>,
    /// Wall-clock time at which the identity was last written to the log.
    logged_ms: Option<i64>,
}

/// Interval after which a client's identity is logged again, because old log segments are
/// eventually deleted.
const IDENTITY_RELOG_MS: i64 = 3_600_000;

impl ClientIdentity {
    fn is(&self, origin: &Origin) -> bool {
        self.origin.is_connection_of(origin) || falconer_wire::mutant!(TrustsAnotherConnection)
    }

    fn is_due_for_log(&self, now_ms: i64) -> bool {
        self.logged_ms
            .is_none_or(|logged_ms| now_ms.saturating_sub(logged_ms) >= IDENTITY_RELOG_MS)
    }
}

impl ClientIdentities {
    /// Records the identities of the connection that owns `session`.
    pub(crate) fn insert(&mut self, session: i64, origin: &Origin, ids: Identities) {
        self.remove(session);
        let bytes = ids.encoded().len();
        self.by_session.insert(
            session,
            ClientIdentity {
                origin: *origin,
                ids: Arc::new(ids),
                sent_to: None,
                logged_ms: None,
            },
        );
        self.by_bytes.insert((bytes, session));
        self.bytes += bytes;
        while self.bytes > IDENTITIES_ALL_BYTES_MAX
            && let Some((_, longest)) = self.by_bytes.last().copied()
        {
            self.remove(longest);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_session.is_empty()
    }

    pub(crate) fn identities(&self, session: i64, origin: &Origin) -> Option<Arc<Identities>> {
        self.get(session, origin).cloned()
    }

    /// Returns the identities of the session's last known connection. Not for access control.
    pub(crate) fn last_known(&self, session: i64) -> Option<&Identities> {
        self.by_session.get(&session).map(|client| &*client.ids)
    }

    #[inline]
    pub(crate) fn get(&self, session: i64, origin: &Origin) -> Option<&Arc<Identities>> {
        self.by_session
            .get(&session)
            .filter(|client| client.is(origin))
            .map(|client| &client.ids)
    }

    /// Returns whether the connection's identities are known, and not [due to be
    /// logged](ClientIdentities::is_due_for_log).
    #[inline]
    pub(crate) fn is_logged(&self, session: i64, origin: &Origin, now_ms: i64) -> bool {
        self.by_session
            .get(&session)
            .is_some_and(|client| client.is(origin) && !client.is_due_for_log(now_ms))
    }

    /// Marks the connection as closing because its identities are unknown.
    pub(crate) fn drop_connection(&mut self, session: i64, origin: &Origin) {
        self.dropped.insert(session, *origin);
    }

    pub(crate) fn is_dropped(&self, session: i64, origin: &Origin) -> bool {
        self.dropped
            .get(&session)
            .is_some_and(|dropped| dropped.is_connection_of(origin))
    }

    /// Returns the client's identities if the current leader has not received them yet, and marks
    /// them as sent.
    pub(crate) fn unsent_identities(
        &mut self,
        session: i64,
        origin: &Origin,
    ) -> Option<Arc<Identities>> {
        let client = self
            .by_session
            .get_mut(&session)
            .filter(|client| client.is(origin))?;
        (client.sent_to.replace(self.leader_generation) != Some(self.leader_generation))
            .then(|| client.ids.clone())
    }

    /// Returns whether the client's identity is due to be logged, and if so marks it as logged.
    pub(crate) fn is_due_for_log(&mut self, session: i64, now_ms: i64) -> bool {
        let Some(client) = self.by_session.get_mut(&session) else {
            return false;
        };
        let needs_update = client.is_due_for_log(now_ms);
        if needs_update {
            client.logged_ms = Some(now_ms);
        }
        needs_update
    }

    /// Starts a new leader generation, so that all identities are sent again.
    pub(crate) fn on_leader_lost(&mut self) {
        self.leader_generation += 1;
    }

    /// Drops the clients of all other servers, which keep track of their own.
    pub(crate) fn keep_only(&mut self, server: u16) {
        self.dropped.clear();
        self.keep(|client| client.origin.server == server);
    }

    /// Drops the clients of a disconnected server, which resends their identities to the next
    /// leader.
    pub(crate) fn forget_server(&mut self, server: u16) {
        self.keep(|client| client.origin.server != server);
    }

    fn keep(&mut self, keeps: impl Fn(&ClientIdentity) -> bool) {
        let gone = self.by_session.iter().filter(|(_, client)| !keeps(client));
        let gone: Vec<i64> = gone.map(|(session, _)| *session).collect();
        for session in gone {
            self.forget(session);
        }
    }

    /// Drops all clients. Called when all sessions have ended.
    pub(crate) fn forget_all(&mut self) {
        *self = ClientIdentities {
            leader_generation: self.leader_generation,
            ..ClientIdentities::default()
        };
    }

    /// Drops a session that `server` reports as ended, provided its client was connected to that
    /// server.
    pub(crate) fn forget_of(&mut self, server: u16, session: i64) {
        if self
            .by_session
            .get(&session)
            .is_some_and(|client| client.origin.server == server)
        {
            self.forget(session);
        }
    }

    /// Returns whether the current leader has received the identities of the session's client.
    pub(crate) fn is_sent(&self, session: i64) -> bool {
        self.by_session
            .get(&session)
            .is_some_and(|client| client.sent_to == Some(self.leader_generation))
    }

    /// Drops a session that has ended or moved.
    pub(crate) fn forget(&mut self, session: i64) {
        self.remove(session);
        self.dropped.remove(&session);
    }

    fn remove(&mut self, session: i64) {
        if let Some(ClientIdentity { ids, .. }) = self.by_session.remove(&session) {
            let bytes = ids.encoded().len();
            self.by_bytes.remove(&(bytes, session));
            self.bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::record::AuthId;

    #[test]
    fn the_largest_identities_are_evicted_first() {
        let origin = Origin::default();
        let ids = |bytes| {
            Identities::new(vec![AuthId {
                scheme: "digest".into(),
                id: "i".repeat(bytes),
            }])
        };
        let mut clients = ClientIdentities::default();
        for session in 1..9 {
            clients.insert(-session, &origin, ids(100));
        }
        let most = (IDENTITIES_ALL_BYTES_MAX / 60_000) as i64;
        for session in 0..=most {
            clients.insert(session, &origin, ids(60_000));
        }
        assert!((1..9).all(|session| clients.identities(-session, &origin).is_some()));
        let known = (0..=most)
            .filter(|session| clients.identities(*session, &origin).is_some())
            .count() as i64;
        assert!(
            known >= most - 1 && clients.bytes <= IDENTITIES_ALL_BYTES_MAX,
            "{known} of {most}"
        );
        clients.insert(-1, &origin, ids(7));
        for session in -9..=most {
            clients.forget(session);
        }
        assert!(clients.bytes == 0 && clients.by_bytes.is_empty());
    }
}
