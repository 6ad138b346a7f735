//! Reasons for rejecting a peer connection: a message with a remedy for the log, and a numeric code
//! for the peer. The code reveals nothing that the peer could not find out by itself.

use falconer_auth::tls::BadCertificate;

/// The reason why a handshake failed. In the messages, "it" is the peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HandshakeRefusal {
    #[error(
        "it does not speak the peer protocol; check that this is the peer port of a Falconer server"
    )]
    Stranger,
    #[error(
        "it runs release 0.5.0 or older, which cannot share an ensemble with this one; stop all \
         servers and upgrade them together, or upgrade them one at a time to 0.7.0 first"
    )]
    NoLeases,
    #[error(
        "its release is too old: it reads version {reads}, but this ensemble uses version {uses}; \
         install the same release as on the other servers"
    )]
    TooOld { reads: u16, uses: u16 },
    #[error(
        "this release is too old: it reads version {reads}, but the ensemble uses version {uses}; \
         install the same release as on the other servers"
    )]
    TooNew { uses: u16, reads: u16 },
    #[error(
        "server {0} is not in the membership; to admit it, add it to the server list and restart \
         or, with reconfigEnabled, run `falconer members add`"
    )]
    Unknown(u16),
    #[error("it claims this server's id {0}; give every server a unique id")]
    Mine(u16),
    #[error(
        "it expected server {0} at this address; check the address of server {0} in its \
         configuration"
    )]
    NotMe(u16),
    #[error(
        "found server {found} at the address of server {wanted}; check the address of server \
         {wanted}"
    )]
    NotDialled { wanted: u16, found: u16 },
    #[error("server {0} dialled, but only the server with the higher id may dial")]
    Direction(u16),
    #[error("it uses TLS, but this server has neither a peer secret nor a certificate")]
    Encrypted,
    #[error("{0}")]
    Certificate(BadCertificate),
    #[error(
        "it has no peer secret, but this server has one; give all servers the same peerSecretFile"
    )]
    SecretMissing,
    #[error(
        "it has a peer secret, but this server has none; give all servers the same peerSecretFile"
    )]
    SecretUnexpected,
    #[error("its peer secret differs from this server's; give all servers the same peerSecretFile")]
    SecretWrong,
    #[error(
        "it belongs to another cluster ({theirs:032x}, not {ours:032x}), and both have data; {}",
        super::lineage::explain(*ours, *theirs)
    )]
    Cluster { ours: u128, theirs: u128 },
    #[error("it rejected this server: {0}")]
    ByPeer(RemoteRefusal),
}

/// The reason that the peer gave for rejecting this server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RemoteRefusal {
    #[error(
        "the releases are incompatible, and its log says which is too old; install the same \
         release as on the other servers"
    )]
    Version,
    #[error(
        "this server is not in its membership; restart it with a server list that has this server \
         or, with reconfigEnabled, run `falconer members add`"
    )]
    Unknown,
    #[error("its id differs from the one that this server has for that address")]
    NotMe,
    #[error("it has the same id as this server")]
    Mine,
    #[error(
        "the peer secrets differ, or only one server has one; give all servers the same \
         peerSecretFile"
    )]
    Secret,
    #[error("it belongs to another cluster, and both have data")]
    Cluster,
    #[error("it does not accept this server's certificate; see its log")]
    Certificate,
    #[error("only the server with the higher id may dial")]
    Direction,
    #[error("unknown reason code {0}")]
    Other(u16),
}

impl HandshakeRefusal {
    /// Returns the code to send, or `None` if the other end is not the expected server or has
    /// already refused.
    pub(super) fn code(self) -> Option<u16> {
        Some(match self {
            HandshakeRefusal::Stranger
            | HandshakeRefusal::Encrypted
            | HandshakeRefusal::ByPeer(_)
            | HandshakeRefusal::NotDialled { .. } => return None,
            HandshakeRefusal::NoLeases
            | HandshakeRefusal::TooOld { .. }
            | HandshakeRefusal::TooNew { .. } => 1,
            HandshakeRefusal::Unknown(_) => 2,
            HandshakeRefusal::NotMe(_) => 3,
            HandshakeRefusal::Mine(_) => 4,
            HandshakeRefusal::SecretMissing
            | HandshakeRefusal::SecretUnexpected
            | HandshakeRefusal::SecretWrong => 5,
            HandshakeRefusal::Cluster { .. } => 6,
            HandshakeRefusal::Direction(_) => 7,
            HandshakeRefusal::Certificate(_) => 8,
        })
    }

    pub(super) fn from_code(code: u16) -> HandshakeRefusal {
        HandshakeRefusal::ByPeer(match code {
            1 => RemoteRefusal::Version,
            2 => RemoteRefusal::Unknown,
            3 => RemoteRefusal::NotMe,
            4 => RemoteRefusal::Mine,
            5 => RemoteRefusal::Secret,
            6 => RemoteRefusal::Cluster,
            7 => RemoteRefusal::Direction,
            8 => RemoteRefusal::Certificate,
            other => RemoteRefusal::Other(other),
        })
    }
}
