//! The errors that end a connection.

use falconer_wire::code::Code;
use falconer_wire::jute::Malformed;

/// A protocol violation by the server. The connection must be closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProtocolError {
    #[error("invalid frame length {0}")]
    Length(i32),
    #[error("malformed reply")]
    Malformed,
    #[error(
        "got a reply with xid {got}, expected {}: a reply was lost, duplicated or reordered",
        wanted.map_or("none".into(), |xid| xid.to_string())
    )]
    Order { got: i32, wanted: Option<i32> },
}

/// The reason why a session cannot continue on its connection.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SessionError {
    #[error("protocol violation: {0}")]
    Protocol(#[from] ProtocolError),
    #[error("zxid decreased from {before:#x} to {after:#x}")]
    ZxidDecreased { before: i64, after: i64 },
    #[error("the server refused the session")]
    Refused,
    #[error("the session expired")]
    Expired,
    #[error("the server closed the connection with {unanswered} requests unanswered")]
    ClosedByServer { unanswered: usize },
    #[error("no reply to request {xid} after {waited_ms} ms")]
    LostReply { xid: i32, waited_ms: u64 },
    #[error("handshake timed out after {waited_ms} ms")]
    NoHandshake { waited_ms: u64 },
    #[error("no reply to {0} pings")]
    Silent(usize),
    #[error("authentication failed with error {0}")]
    AuthRefused(Code),
    #[error("--sasl: Authentication failed with error {0}")]
    SaslRefused(Code),
    #[error("--sasl: the server closed the connection; authentication probably failed")]
    SaslClosed,
    /// The exchange failed on the client's side.
    #[error("{0}")]
    Sasl(String),
}

impl SessionError {
    /// Returns whether the connection has ended or gone silent, and the session may live on.
    pub fn is_lost_connection(&self) -> bool {
        matches!(
            self,
            SessionError::Refused | SessionError::ClosedByServer { .. } | SessionError::Silent(_)
        )
    }

    /// Returns the server's code and the option that gave the credentials, if they were rejected.
    pub fn rejected_login(&self) -> Option<(Code, &'static str)> {
        match *self {
            SessionError::AuthRefused(code) => Some((code, "--auth")),
            SessionError::SaslRefused(code) => Some((code, "--sasl")),
            SessionError::SaslClosed => Some((Code::AUTH_FAILED, "--sasl")),
            _ => None,
        }
    }
}

impl From<Malformed> for ProtocolError {
    fn from(_: Malformed) -> ProtocolError {
        ProtocolError::Malformed
    }
}

impl From<Malformed> for SessionError {
    fn from(_: Malformed) -> SessionError {
        ProtocolError::Malformed.into()
    }
}
