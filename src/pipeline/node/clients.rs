//! Who the clients are whose requests are ordered, or forwarded: their identities, which a connection tells once and not with
//! every request. A leader knows them of all, another server of its own, and tells each leader once. They are those of the
//! connection that has the session: what another one of the same session has shown does not count for it.
//! Refuses to guess: a request of somebody whose identities were forgotten is not judged, the connection closes and the next one
//! tells them again.

use super::super::id_map::IdMap;
use super::super::identities::Identities;
use crate::limits::IDENTITIES_ALL_BYTES_MAX;
use crate::wire::txn::Origin;
use std::collections::BTreeSet;
use std::sync::Arc;

/// See the module heading.
#[derive(Default)]
pub(super) struct Clients {
    by_session: IdMap<i64, Client>,
    /// The same sessions by the length of what is known: all have a budget in common, and the longest go first.
    by_bytes: BTreeSet<(usize, i64)>,
    bytes: usize,
    /// By session, connections that are about to close: one of their requests was made by somebody who was forgotten. What they have asked
    /// for after it must not happen either.
    dropped: IdMap<i64, Origin>,
    /// Counts leaders that this server has followed.
    leader: u32,
}

struct Client {
    /// A request of its connection.
    asker: Origin,
    ids: Arc<Identities>,
    /// The last leader that has heard them.
    told: Option<u32>,
    /// When the history was told, by the wall clock.
    logged_ms: Option<i64>,
}

/// The history says again who a client is after so long, since its beginning is given up as time goes by.
const LOGGED_AGAIN_MS: i64 = 3_600_000;

impl Client {
    fn is(&self, asker: &Origin) -> bool {
        self.asker.is_connection_of(asker) || crate::mutant!(TrustsAnotherConnection)
    }
}

impl Clients {
    /// From now on the requests of this connection, which has the session, are made by somebody with these identities.
    pub fn tell(&mut self, session: i64, asker: &Origin, ids: Identities) {
        self.remove(session);
        let bytes = ids.encoded().len();
        self.by_session.insert(session, Client { asker: *asker, ids: Arc::new(ids), told: None, logged_ms: None });
        self.by_bytes.insert((bytes, session));
        self.bytes += bytes;
        while self.bytes > IDENTITIES_ALL_BYTES_MAX
            && let Some((_, longest)) = self.by_bytes.last().copied()
        {
            self.remove(longest);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.by_session.is_empty()
    }

    pub fn identities(&self, session: i64, asker: &Origin) -> Option<Arc<Identities>> {
        self.by_session.get(&session).filter(|client| client.is(asker)).map(|client| client.ids.clone())
    }

    /// Nobody knows who makes this request.
    pub fn drop_connection(&mut self, session: i64, asker: &Origin) {
        self.dropped.insert(session, *asker);
    }

    pub fn is_dropped(&self, session: i64, asker: &Origin) -> bool {
        self.dropped.get(&session).is_some_and(|dropped| dropped.is_connection_of(asker))
    }

    /// Who the session's client is, if the present leader was not told yet. It is from now on.
    pub fn news_for_leader(&mut self, session: i64, asker: &Origin) -> Option<Arc<Identities>> {
        let client = self.by_session.get_mut(&session).filter(|client| client.is(asker))?;
        (client.told.replace(self.leader) != Some(self.leader)).then(|| client.ids.clone())
    }

    /// Whether the history has yet to be told who makes this request. It is from now on.
    pub fn is_news_for_history(&mut self, session: i64, now_ms: i64) -> bool {
        let Some(client) = self.by_session.get_mut(&session) else { return false };
        let is_news = client.logged_ms.is_none_or(|logged_ms| now_ms.saturating_sub(logged_ms) >= LOGGED_AGAIN_MS);
        if is_news {
            client.logged_ms = Some(now_ms);
        }
        is_news
    }

    /// The next one knows nobody.
    pub fn meet_another_leader(&mut self) {
        self.leader += 1;
    }

    /// Only clients of this server are left: the others are known to those that they talk to.
    pub fn keep_only(&mut self, server: u16) {
        self.dropped.clear();
        self.keep(|client| client.asker.server == server);
    }

    /// The connection with that server is gone: it tells the next leader, whoever that is, of all its clients.
    pub fn forget_server(&mut self, server: u16) {
        self.keep(|client| client.asker.server != server);
    }

    fn keep(&mut self, keeps: impl Fn(&Client) -> bool) {
        let gone = self.by_session.iter().filter(|(_, client)| !keeps(client));
        let gone: Vec<i64> = gone.map(|(session, _)| *session).collect();
        gone.into_iter().for_each(|session| self.forget(session));
    }

    /// All sessions have ended.
    pub fn forget_all(&mut self) {
        *self = Clients { leader: self.leader, ..Clients::default() };
    }

    /// The session has ended, as the server says that its client was connected to.
    pub fn forget_of(&mut self, server: u16, session: i64) {
        if self.by_session.get(&session).is_some_and(|client| client.asker.server == server) {
            self.forget(session);
        }
    }

    /// Whether the present leader has heard of the session's client.
    pub fn is_told(&self, session: i64) -> bool {
        self.by_session.get(&session).is_some_and(|client| client.told == Some(self.leader))
    }

    /// The session has ended, or moved.
    pub fn forget(&mut self, session: i64) {
        self.remove(session);
        self.dropped.remove(&session);
    }

    fn remove(&mut self, session: i64) {
        if let Some(Client { ids, .. }) = self.by_session.remove(&session) {
            let bytes = ids.encoded().len();
            self.by_bytes.remove(&(bytes, session));
            self.bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::record::Id;

    #[test]
    fn the_longest_are_forgotten_first() {
        let (asker, ids) = (Origin::default(), |bytes| Identities::new(vec![Id { scheme: "digest".into(), id: "i".repeat(bytes) }]));
        let mut clients = Clients::default();
        (1..9).for_each(|session| clients.tell(-session, &asker, ids(100)));
        let most = (IDENTITIES_ALL_BYTES_MAX / 60_000) as i64;
        (0..=most).for_each(|session| clients.tell(session, &asker, ids(60_000)));
        assert!((1..9).all(|session| clients.identities(-session, &asker).is_some()));
        let known = (0..=most).filter(|session| clients.identities(*session, &asker).is_some()).count() as i64;
        assert!(known >= most - 1 && clients.bytes <= IDENTITIES_ALL_BYTES_MAX, "{known} of {most}");
        clients.tell(-1, &asker, ids(7));
        (-9..=most).for_each(|session| clients.forget(session));
        assert!(clients.bytes == 0 && clients.by_bytes.is_empty());
    }
}
