//! Errors of command-line operations, with their messages and exit codes.

use crate::{ProtocolError, SessionError};
use falconer_wire::code::Code;
use falconer_wire::jute::Malformed;
use falconer_wire::limits::FRAME_BYTES_MAX;
use falconer_wire::request::opcode;
use std::io::ErrorKind;

/// Exit codes. Scripts and service managers rely on the numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Exit {
    /// The command succeeded, or the server stopped on request.
    Clean = 0,
    /// The operation failed, for example because a node does not exist or a port is in use.
    Failed = 1,
    /// The command line or the configuration is invalid. Retrying will not help.
    Usage = 2,
    /// Stored data is corrupt. An operator must intervene.
    Corrupt = 3,
    /// A disk read or write failed. The process stops immediately, without retrying.
    Disk = 4,
    /// No server responded, the session was lost, or a lock was not acquired in time. Retrying may
    /// help. A request in flight may or may not have been applied.
    Unavailable = 75,
}

impl From<Exit> for std::process::ExitCode {
    fn from(exit: Exit) -> std::process::ExitCode {
        std::process::ExitCode::from(exit as u8)
    }
}

#[derive(Debug, thiserror::Error)]
pub enum CliError {
    #[error("{0}")]
    Usage(String),
    /// The user declined a confirmation prompt.
    #[error("nothing was changed")]
    Declined,
    #[error("cannot connect to any server: {0}")]
    NoServer(String),
    #[error("the server closed the connection; a write in flight may or may not have been applied")]
    Closed,
    /// The connection closed while a request above the default size limit was in flight, which is
    /// how ZooKeeper rejects one.
    #[error(
        "{what}: the server closed the connection, probably because the data is too large: the \
         request has {bytes} bytes, and jute.maxbuffer is {FRAME_BYTES_MAX} by default; if the \
         server allows more, the write may or may not have been applied"
    )]
    ClosedOnLarge { what: String, bytes: usize },
    #[error(
        "{what}: the data is too large: the request has {bytes} bytes, more than the server's \
         jute.maxbuffer allows"
    )]
    TooLarge { what: String, bytes: usize },
    #[error("no response within {0} s; a write in flight may or may not be applied")]
    Timeout(u64),
    #[error("the session has expired")]
    Expired,
    #[error("the server is not ZooKeeper-compatible: {0}")]
    Protocol(#[from] ProtocolError),
    #[error("{}", server_error_text(*.code, .path))]
    Refused { code: Code, path: String },
    /// The parent of the node to create does not exist.
    #[error(
        "Node does not exist: {parent} (use --parents to create the missing parents of {path})"
    )]
    NoParent { parent: String, path: String },
    #[error(
        "cannot create {0}: TTL nodes are disabled on the server (enable them with \
         extendedTypesEnabled=true)"
    )]
    NoTtl(String),
    #[error("nodes that could not be read: {0}")]
    Unreadable(usize),
    /// The operation failed after it had processed some nodes.
    #[error("{why}; {nodes} nodes were {done}")]
    Partly {
        why: Box<CliError>,
        nodes: u64,
        done: &'static str,
    },
    /// The chroot in `--server` does not exist.
    #[error("the chroot in --server does not exist: {0}")]
    NoChroot(String),
    /// A child command was stopped because the session or its ephemeral node was lost.
    #[error("the session or its node was lost; the command was stopped")]
    Lost,
    #[error("timed out waiting for the lock {0}: another client holds it")]
    LockTimeout(String),
    /// The process received a termination signal.
    #[error("stopped by signal {0}")]
    Signal(i32),
    /// A search had no match. Reported only through the exit code.
    #[error("nothing found")]
    Nothing,
    /// The server no longer retains the requested part of its log.
    #[error("{0}")]
    Gone(String),
    /// Stored data is corrupt.
    #[error("{0}")]
    Damaged(String),
    #[error("{0}")]
    Failed(String),
    #[error("{0}")]
    Io(#[from] std::io::Error),
}

impl From<Malformed> for CliError {
    fn from(_: Malformed) -> CliError {
        CliError::Protocol(ProtocolError::Malformed)
    }
}

impl From<SessionError> for CliError {
    fn from(error: SessionError) -> CliError {
        match error {
            SessionError::Protocol(error) => CliError::Protocol(error),
            SessionError::Expired => CliError::Expired,
            SessionError::Refused
            | SessionError::ClosedByServer { .. }
            | SessionError::Silent(_) => CliError::Closed,
            SessionError::AuthRefused(code) => CliError::Refused {
                code,
                path: "--auth".into(),
            },
            SessionError::SaslRefused(code) => CliError::Refused {
                code,
                path: "--sasl".into(),
            },
            SessionError::SaslClosed => CliError::Refused {
                code: Code::AUTH_FAILED,
                path: "--sasl".into(),
            },
            error => CliError::Failed(error.to_string()),
        }
    }
}

impl CliError {
    /// Builds the error for a request that the server rejected with `code`.
    pub fn refused(opcode: i32, code: Code, path: &str) -> CliError {
        match (opcode, code) {
            (opcode::CREATE_TTL, Code::UNIMPLEMENTED) => CliError::NoTtl(path.into()),
            _ => CliError::Refused {
                code,
                path: path.into(),
            },
        }
    }

    /// Returns the exit code for this error.
    pub fn exit(&self) -> Exit {
        match self {
            CliError::Partly { why, .. } => why.exit(),
            CliError::Usage(_) => Exit::Usage,
            CliError::NoServer(_)
            | CliError::Closed
            | CliError::Timeout(_)
            | CliError::Expired
            | CliError::Lost => Exit::Unavailable,
            CliError::LockTimeout(_) | CliError::ClosedOnLarge { .. } => Exit::Unavailable,
            CliError::Damaged(_) => Exit::Corrupt,
            _ => Exit::Failed,
        }
    }

    /// Returns true if the reader of the output closed the pipe, as `head` does.
    pub fn is_closed_pipe(&self) -> bool {
        matches!(self, CliError::Io(error) if error.kind() == ErrorKind::BrokenPipe)
    }

    /// Returns true if further operations are pointless: the connection or the output failed, or
    /// the user interrupted.
    pub fn ends_everything(&self) -> bool {
        self.exit() == Exit::Unavailable
            || matches!(
                self,
                CliError::Io(_) | CliError::Protocol(_) | CliError::Signal(_)
            )
    }

    /// Returns true if the connection failed rather than the request. The session may still be
    /// resumed.
    pub fn is_interruption(&self) -> bool {
        matches!(
            self,
            CliError::Closed
                | CliError::ClosedOnLarge { .. }
                | CliError::Timeout(_)
                | CliError::NoServer(_)
        )
    }

    /// Returns true if the server rejected the request with this code.
    pub fn is(&self, wanted: Code) -> bool {
        match self {
            CliError::Refused { code, .. } => *code == wanted,
            CliError::NoParent { .. } => wanted == Code::NO_NODE,
            _ => false,
        }
    }
}

/// Formats a server error, using zkCli's message where it has one.
fn server_error_text(code: Code, path: &str) -> String {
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
