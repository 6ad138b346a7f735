//! Rate limits the log messages about failed peer connections to one per source, kind and minute.
//! Values supplied by the remote end do not affect the kind. Incoming connections share a separate
//! limit, which bounds memory and keeps them from suppressing warnings about the peers that this
//! server dials.

use super::handshake::LinkFailure;
use falconer_auth::tls::BadCertificate;
use falconer_zab::peer::HandshakeRefusal;
use std::collections::HashMap;
use std::io::ErrorKind;
use std::mem::{Discriminant, discriminant};
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Minimum interval between two messages of the same source and kind.
const AGAIN: Duration = Duration::from_secs(60);
/// Maximum number of messages about incoming connections within [`AGAIN`].
const INCOMING_MAX: usize = 100;

/// The source of a failure.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum LinkFailureSource {
    /// A peer that this server dialled.
    Server(u16),
    /// An incoming connection from this address.
    Visitor(IpAddr),
    /// This server itself.
    Us,
}

/// The kind of a failure.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum LinkFailureKind {
    Refused(Discriminant<HandshakeRefusal>),
    Certificate(BadCertificate),
    Failed(Discriminant<LinkFailure>),
    Io(ErrorKind),
    /// A non-loopback address, with no credentials configured.
    Untrusted,
    /// Too many concurrent handshakes.
    Crowd,
}

impl From<&LinkFailure> for LinkFailureKind {
    fn from(failure: &LinkFailure) -> LinkFailureKind {
        match failure {
            LinkFailure::Refused(HandshakeRefusal::Certificate(bad)) => {
                LinkFailureKind::Certificate(*bad)
            }
            LinkFailure::Refused(refusal) => LinkFailureKind::Refused(discriminant(refusal)),
            LinkFailure::Io(error) => LinkFailureKind::Io(error.kind()),
            other => LinkFailureKind::Failed(discriminant(other)),
        }
    }
}

/// The time at which each source and kind was last logged.
#[derive(Default)]
pub(crate) struct LinkFailureThrottle(HashMap<(LinkFailureSource, LinkFailureKind), Instant>);

impl LinkFailureThrottle {
    /// Returns true if the failure should be logged, and records it.
    pub(crate) fn is_due(
        &mut self,
        about: LinkFailureSource,
        kind: LinkFailureKind,
        now: Instant,
    ) -> bool {
        self.0.retain(|_, logged| now < *logged + AGAIN);
        let is_incoming =
            |about: &LinkFailureSource| matches!(about, LinkFailureSource::Visitor(_));
        let is_full = is_incoming(&about)
            && self
                .0
                .keys()
                .filter(|(about, _)| is_incoming(about))
                .count()
                >= INCOMING_MAX;
        if is_full || self.0.contains_key(&(about, kind)) {
            return false;
        }
        self.0.insert((about, kind), now);
        true
    }

    /// Resets the limits of a source after a successful connection.
    pub(crate) fn forget(&mut self, about: LinkFailureSource) {
        self.0.retain(|(of, _), _| *of != about);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visitor(number: u32) -> LinkFailureSource {
        LinkFailureSource::Visitor(IpAddr::V4(number.into()))
    }

    #[test]
    fn a_failure_is_logged_once_a_minute_and_again_after_a_reset() {
        let mut complaints = LinkFailureThrottle::default();
        let now = Instant::now();
        let one = LinkFailureSource::Server(1);
        let two = LinkFailureSource::Server(2);
        let refused = LinkFailureKind::Io(ErrorKind::ConnectionRefused);
        let late = LinkFailureKind::Failed(discriminant(&LinkFailure::Late));
        assert!(complaints.is_due(one, refused, now));
        assert!(!complaints.is_due(one, refused, now + AGAIN / 2));
        assert!(complaints.is_due(one, late, now + AGAIN / 2));
        assert!(complaints.is_due(one, refused, now + AGAIN));
        assert!(complaints.is_due(two, refused, now + AGAIN));
        complaints.forget(one);
        assert!(complaints.is_due(one, refused, now + AGAIN));
        assert!(!complaints.is_due(two, refused, now + AGAIN));
    }

    #[test]
    fn incoming_failures_are_capped_and_do_not_suppress_other_sources() {
        let mut complaints = LinkFailureThrottle::default();
        let now = Instant::now();
        let unknown = |number| {
            LinkFailureKind::from(&LinkFailure::Refused(HandshakeRefusal::Unknown(number)))
        };
        let from_one = (0..10_000)
            .filter(|number| complaints.is_due(visitor(1), unknown(*number), now))
            .count();
        assert_eq!(from_one, 1);
        let from_many = (0..10_000)
            .filter(|number| complaints.is_due(visitor(*number), LinkFailureKind::Crowd, now))
            .count();
        assert_eq!(from_many, INCOMING_MAX - 1);
        let told =
            |code| LinkFailureKind::from(&LinkFailure::Refused(HandshakeRefusal::Unknown(code)));
        assert!(
            complaints.is_due(LinkFailureSource::Server(1), told(1), now),
            "incoming connections have a separate limit"
        );
        assert!(complaints.is_due(LinkFailureSource::Us, LinkFailureKind::Crowd, now));
        assert!(complaints.is_due(visitor(1), unknown(1), now + AGAIN));
    }
}
