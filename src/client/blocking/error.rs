//! Why a blocking client gets no session, and the messages for a server's error codes.

use crate::SessionError;
use falconer_wire::code::Code;

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The settings or the credentials are invalid.
    #[error("{0}")]
    Invalid(String),
    /// Holds the reason for each server.
    #[error("cannot connect to any server: {0}")]
    NoServer(String),
    /// A handshake failed, and would also fail on another server.
    #[error(transparent)]
    Session(#[from] SessionError),
}

/// Formats a server error, using zkCli's message where it has one.
pub fn server_error_text(code: Code, path: &str) -> String {
    match code {
        Code::NO_NODE => format!("Node does not exist: {path}"),
        Code::NODE_EXISTS => format!("Node already exists: {path}"),
        Code::NOT_EMPTY => format!("Node not empty: {path}"),
        Code::BAD_VERSION => format!("version No is not valid : {path}"),
        Code::NO_AUTH => format!("Insufficient permission : {path}"),
        Code::NO_CHILDREN_FOR_EPHEMERALS => format!("Ephemerals cannot have children: {path}"),
        Code::BAD_ARGUMENTS => format!("Not a valid path or argument: {path}"),
        Code::INVALID_ACL => format!("Acl is not valid : {path}"),
        Code::QUOTA_EXCEEDED => format!("Quota has exceeded : {path}"),
        Code::UNIMPLEMENTED => format!("Operation not supported by the server: {path}"),
        Code::AUTH_FAILED => "Authentication failed".into(),
        Code::SESSION_CLOSED_REQUIRE_AUTH => "the server requires authentication, and the \
            credentials are missing or invalid: see --sasl, --auth and --tls-cert"
            .into(),
        code => format!("{} ({code}): {path}", code.name()),
    }
}
