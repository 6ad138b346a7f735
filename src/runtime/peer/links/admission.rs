//! Decides which servers may have a link with this one.
//!
//! A link carries all data and allows writes in any client's name, so only an operator may admit a
//! server. Handing it the peer secret is an admission. Issuing it a certificate is not, because a
//! CA also signs for clients and for other services. So where certificates are the only credential,
//! a peer must be in the roster, with a certificate for the address that the roster has for its id.
//!
//! There is one exception. A server with no data and no configured peer has nothing to check
//! against, and accepts any trusted server certificate. Once it has data it closes these links,
//! except for the one to its leader and those that its membership confirms.

use falconer_zab::peer::ReplicationView;

/// How far the admission of an open link is established.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LinkAdmission {
    /// Not yet checked against the roster of a server with data. The roster may have changed since
    /// the handshake.
    Provisional,
    /// The peer is in the roster, which may be stale.
    Listed,
    /// Final. A server that is removed from the membership later keeps its link, so that its
    /// clients can move at leisure.
    Confirmed,
}

impl LinkAdmission {
    /// Advances the state. Returns false if the link must be closed. `is_listed` checks the peer's
    /// id and certificate against the roster.
    pub(crate) fn review(
        &mut self,
        peer: u16,
        view: &ReplicationView<'_>,
        is_listed: impl FnOnce() -> bool,
    ) -> bool {
        let is_due = match self {
            LinkAdmission::Provisional => view.has_history || view.serving,
            LinkAdmission::Listed => view.serving,
            LinkAdmission::Confirmed => false,
        };
        if !is_due {
            return true;
        }
        if is_listed() {
            *self = if view.serving {
                LinkAdmission::Confirmed
            } else {
                LinkAdmission::Listed
            };
            return true;
        }
        // The record that adds the leader may still be ahead in the log that it is sending.
        view.leader == Some(peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EMPTY: ReplicationView<'static> = ReplicationView {
        membership: None,
        reported: None,
        requested: None,
        leader: None,
        has_history: false,
        serving: false,
    };

    #[test]
    fn an_unlisted_peer_loses_its_link_once_there_is_data() {
        let catching_up = ReplicationView {
            has_history: true,
            leader: Some(3),
            ..EMPTY
        };
        let serving = ReplicationView {
            serving: true,
            ..catching_up
        };
        assert!(LinkAdmission::Provisional.review(9, &EMPTY, || false));
        assert!(!LinkAdmission::Provisional.review(9, &catching_up, || false));
        assert!(
            LinkAdmission::Provisional.review(3, &catching_up, || false),
            "the leader"
        );
        assert!(LinkAdmission::Listed.review(9, &catching_up, || false));
        assert!(
            !LinkAdmission::Listed.review(9, &serving, || false),
            "listed by a stale source only"
        );
        let mut member = LinkAdmission::Provisional;
        assert!(member.review(2, &serving, || true));
        assert!(
            member.review(2, &serving, || false),
            "a removed member keeps its link"
        );
    }
}
