//! The errors of commands, with their messages and exit codes.

use crate::exit::Exit;
use falconer_client::blocking::error::{ClientError, server_error_text};
use falconer_client::{ProtocolError, SessionError};
use falconer_runtime::logging::stderr_line;
use falconer_wire::code::Code;
use falconer_wire::jute::Malformed;
use falconer_wire::limits::FRAME_BYTES_MAX;
use falconer_wire::request::opcode;
use std::io::ErrorKind;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CliError {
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
        if let Some((code, option)) = error.rejected_login() {
            let path = option.into();
            return CliError::Refused { code, path };
        }
        match error {
            SessionError::Protocol(error) => CliError::Protocol(error),
            SessionError::Expired => CliError::Expired,
            error if error.is_lost_connection() => CliError::Closed,
            error => CliError::Failed(error.to_string()),
        }
    }
}

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> CliError {
        match error {
            ClientError::Invalid(why) => CliError::Usage(why),
            ClientError::NoServer(reasons) => CliError::NoServer(reasons),
            ClientError::Session(error) => error.into(),
        }
    }
}

impl CliError {
    /// Builds the error for a request that the server rejected with `code`.
    pub(crate) fn refused(opcode: i32, code: Code, path: &str) -> CliError {
        match (opcode, code) {
            (opcode::CREATE_TTL, Code::UNIMPLEMENTED) => CliError::NoTtl(path.into()),
            _ => CliError::Refused {
                code,
                path: path.into(),
            },
        }
    }

    /// Returns the exit code for this error.
    pub(crate) fn exit(&self) -> Exit {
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
    pub(crate) fn is_closed_pipe(&self) -> bool {
        matches!(self, CliError::Io(error) if error.kind() == ErrorKind::BrokenPipe)
    }

    /// Returns true if further operations are pointless: the connection or the output failed, or
    /// the user interrupted.
    pub(crate) fn ends_everything(&self) -> bool {
        self.exit() == Exit::Unavailable
            || matches!(
                self,
                CliError::Io(_) | CliError::Protocol(_) | CliError::Signal(_)
            )
    }

    /// Returns true if the connection failed rather than the request. The session may still be
    /// resumed.
    pub(crate) fn is_interruption(&self) -> bool {
        matches!(
            self,
            CliError::Closed
                | CliError::ClosedOnLarge { .. }
                | CliError::Timeout(_)
                | CliError::NoServer(_)
        )
    }

    /// Returns true if the server rejected the request with this code.
    pub(crate) fn is(&self, wanted: Code) -> bool {
        match self {
            CliError::Refused { code, .. } => *code == wanted,
            CliError::NoParent { .. } => wanted == Code::NO_NODE,
            _ => false,
        }
    }
}

/// Calls `act` for each item, continuing after errors that affect only that item. Returns the last
/// error and prints the earlier ones.
pub(crate) fn each<T>(
    items: &[T],
    mut act: impl FnMut(&T) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut failed = None;
    for item in items {
        match act(item) {
            Err(error) if !error.ends_everything() => {
                if let Some(before) = failed.replace(error) {
                    stderr_line!("{before}");
                }
            }
            done => done?,
        }
    }
    failed.map_or(Ok(()), Err)
}
