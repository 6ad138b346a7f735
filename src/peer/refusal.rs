//! Why a connection between servers does not come about: for the log, with what to do, and as a number for the other side.
//! The other side is told what it could find out anyway, never a detail of ours. Refuses to carry secrets.

use crate::tls::BadCertificate;

/// See the module heading. "It" is the other side.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    #[error("what answers there does not speak this protocol; is it the peer port of a server?")]
    Stranger,
    #[error(
        "its release is too old: it reads version {reads}, and this ensemble has gone over to {uses}; install the release that the other servers have"
    )]
    TooOld { reads: u16, uses: u16 },
    #[error(
        "this release is too old: it reads version {reads}, and the ensemble has gone over to {uses}; install the release that the other servers have"
    )]
    TooNew { uses: u16, reads: u16 },
    #[error(
        "server {0} is not in the membership; to admit it, set reconfigEnabled on all servers and run `falconer members add` or reconfig"
    )]
    Unknown(u16),
    #[error("it says that it is server {0}, which is this one; two servers must not have the same id")]
    Mine(u16),
    #[error("it wants to talk to server {0}, which this one is not; check the address of server {0} in its configuration")]
    NotMe(u16),
    #[error("server {found} answers where server {wanted} should be; check the address of server {wanted}")]
    NotDialled { wanted: u16, found: u16 },
    #[error("server {0} has dialled, but of two servers the one with the higher id does")]
    Direction(u16),
    #[error("it wants to speak TLS: it has a secret or certificates, and this server has neither")]
    Encrypted,
    #[error("{0}")]
    Certificate(BadCertificate),
    #[error("it has no secret, this server has one; give all servers the same peerSecretFile")]
    SecretMissing,
    #[error("it has a secret, this server has none; give all servers the same peerSecretFile")]
    SecretUnexpected,
    #[error("it does not know the secret of this server; give all servers the same peerSecretFile")]
    SecretWrong,
    #[error(
        "it belongs to cluster {theirs:032x}, this server to {ours:032x}, and both have data; one of them has the data directory of another ensemble"
    )]
    Cluster { ours: u128, theirs: u128 },
    #[error("it refuses this server: {0}")]
    ByPeer(Told),
}

/// What the other side says about its refusal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Told {
    #[error("one of the two releases is too old for the other, and its log says which; install the release that the other servers have")]
    Version,
    #[error("this server is not in its membership; set reconfigEnabled on all servers and run `falconer members add` or reconfig")]
    Unknown,
    #[error("it is another server than this one's configuration says at that address")]
    NotMe,
    #[error("it has this server's id itself")]
    Mine,
    #[error("its secret is another one, or only one of both has one; give all servers the same peerSecretFile")]
    Secret,
    #[error("it belongs to another cluster, and both have data")]
    Cluster,
    #[error("it does not take this server's certificate, and its log says why")]
    Certificate,
    #[error("of two servers the one with the higher id dials")]
    Direction,
    #[error("reason {0}, which this release does not know")]
    Other(u16),
}

impl Refusal {
    /// What the other side is told; None: nothing, it may be anybody or has refused first.
    pub(super) fn code(self) -> Option<u16> {
        Some(match self {
            Refusal::Stranger | Refusal::Encrypted | Refusal::ByPeer(_) | Refusal::NotDialled { .. } => return None,
            Refusal::TooOld { .. } | Refusal::TooNew { .. } => 1,
            Refusal::Unknown(_) => 2,
            Refusal::NotMe(_) => 3,
            Refusal::Mine(_) => 4,
            Refusal::SecretMissing | Refusal::SecretUnexpected | Refusal::SecretWrong => 5,
            Refusal::Cluster { .. } => 6,
            Refusal::Direction(_) => 7,
            Refusal::Certificate(_) => 8,
        })
    }

    pub(super) fn told(code: u16) -> Refusal {
        Refusal::ByPeer(match code {
            1 => Told::Version,
            2 => Told::Unknown,
            3 => Told::NotMe,
            4 => Told::Mine,
            5 => Told::Secret,
            6 => Told::Cluster,
            7 => Told::Direction,
            8 => Told::Certificate,
            other => Told::Other(other),
        })
    }
}
