//! Tracks which connection owns each global session, including the changes that are proposed but
//! not yet applied to the `TreeState`.

use falconer_tree::TreeView;
use falconer_tree::id_map::IdMap;
use falconer_wire::txn::Origin;
use falconer_wire::zxid::Zxid;
use std::cell::Cell;

/// A session that transaction `at` creates or moves to another connection.
pub(crate) struct PendingSessionOwner {
    pub at: Zxid,
    pub owner: Origin,
    /// The client of an upgraded local session knows the password before the local `TreeState` has
    /// the session.
    pub password: [u8; 16],
}

#[derive(Default)]
pub(crate) struct SessionOwners {
    /// The zxid at which each session is closed.
    closing: IdMap<i64, Zxid>,
    moved: IdMap<i64, PendingSessionOwner>,
    /// Caches the last lookup (session, applied zxid, owner), because a session's requests arrive
    /// in bursts.
    last: Cell<Option<((i64, Zxid), Origin)>>,
}

impl SessionOwners {
    #[inline]
    pub(crate) fn owner(&self, session: i64, state: &TreeView) -> Option<Origin> {
        if let Some(moved) = self.moved.get(&session) {
            return Some(moved.owner);
        }
        let key = (session, state.applied());
        let cached = self
            .last
            .get()
            .filter(|(last, _)| *last == key)
            .map(|(_, owner)| owner);
        cached.or_else(|| {
            state
                .session(session)
                .map(|s| s.owner)
                .inspect(|owner| self.last.set(Some((key, *owner))))
        })
    }

    pub(crate) fn password(&self, session: i64, state: &TreeView) -> Option<[u8; 16]> {
        self.moved
            .get(&session)
            .map(|moved| moved.password)
            .or_else(|| state.session(session).map(|s| s.password))
    }

    #[inline]
    pub(crate) fn is_closing(&self, session: i64) -> bool {
        self.closing.contains_key(&session)
    }

    pub(crate) fn on_moved(&mut self, session: i64, owner: PendingSessionOwner) {
        self.moved.insert(session, owner);
    }

    pub(crate) fn on_closed(&mut self, session: i64, at: Zxid) {
        let earlier = self.closing.insert(session, at);
        assert!(earlier.is_none(), "a session is closed once");
    }

    /// Forgets the changes that the `TreeState` has.
    #[inline]
    pub(crate) fn on_applied(&mut self, zxid: Zxid) {
        if !self.closing.is_empty() {
            self.closing.retain(|_, at| *at > zxid);
        }
        if !self.moved.is_empty() {
            self.moved.retain(|_, moved| moved.at > zxid);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.closing.clear();
        self.moved.clear();
    }
}
