//! Rate limits the log messages about failed peer connections to one per source, kind and minute. Values supplied by the remote end do
//! not affect the kind. Incoming connections share a separate limit, which bounds memory and keeps them from suppressing warnings about
//! the peers that this server dials.

use super::shake::Failure;
use falconer_auth::tls::BadCertificate;
use falconer_core::peer::Refusal;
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
pub enum About {
    /// A peer that this server dialled.
    Server(u16),
    /// An incoming connection from this address.
    Visitor(IpAddr),
    /// This server itself.
    Us,
}

/// The kind of a failure.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Kind {
    Refused(Discriminant<Refusal>),
    Certificate(BadCertificate),
    Failed(Discriminant<Failure>),
    Io(ErrorKind),
    /// A non-loopback address, with no credentials configured.
    Untrusted,
    /// Too many concurrent handshakes.
    Crowd,
}

impl From<&Failure> for Kind {
    fn from(failure: &Failure) -> Kind {
        match failure {
            Failure::Refused(Refusal::Certificate(bad)) => Kind::Certificate(*bad),
            Failure::Refused(refusal) => Kind::Refused(discriminant(refusal)),
            Failure::Io(error) => Kind::Io(error.kind()),
            other => Kind::Failed(discriminant(other)),
        }
    }
}

/// The time at which each source and kind was last logged.
#[derive(Default)]
pub struct Complaints(HashMap<(About, Kind), Instant>);

impl Complaints {
    /// Returns true if the failure should be logged, and records it.
    pub fn is_due(&mut self, about: About, kind: Kind, now: Instant) -> bool {
        self.0.retain(|_, said| now < *said + AGAIN);
        let is_incoming = |about: &About| matches!(about, About::Visitor(_));
        let crowded = is_incoming(&about) && self.0.keys().filter(|(about, _)| is_incoming(about)).count() >= INCOMING_MAX;
        if crowded || self.0.contains_key(&(about, kind)) {
            return false;
        }
        self.0.insert((about, kind), now);
        true
    }

    /// Resets the limits of a source after a successful connection.
    pub fn forget(&mut self, about: About) {
        self.0.retain(|(of, _), _| *of != about);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visitor(number: u32) -> About {
        About::Visitor(IpAddr::V4(number.into()))
    }

    #[test]
    fn a_reason_is_given_once_a_minute_and_again_after_good_news() {
        let (mut complaints, now) = (Complaints::default(), Instant::now());
        let (one, two) = (About::Server(1), About::Server(2));
        let (refused, late) = (Kind::Io(ErrorKind::ConnectionRefused), Kind::Failed(discriminant(&Failure::Late)));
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
    fn invented_reasons_are_cut_off_and_keep_no_other_quiet() {
        let (mut complaints, now) = (Complaints::default(), Instant::now());
        let unknown = |number| Kind::from(&Failure::Refused(Refusal::Unknown(number)));
        let from_one = (0..10_000).filter(|number| complaints.is_due(visitor(1), unknown(*number), now)).count();
        assert_eq!(from_one, 1);
        let from_many = (0..10_000).filter(|number| complaints.is_due(visitor(*number), Kind::Crowd, now)).count();
        assert_eq!(from_many, INCOMING_MAX - 1);
        let told = |code| Kind::from(&Failure::Refused(Refusal::Unknown(code)));
        assert!(complaints.is_due(About::Server(1), told(1), now), "incoming connections have a separate limit");
        assert!(complaints.is_due(About::Us, Kind::Crowd, now));
        assert!(complaints.is_due(visitor(1), unknown(1), now + AGAIN));
    }
}
