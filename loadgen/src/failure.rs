//! Worker failures, and whether they count as server faults. Failing to establish a session is an error, not a server fault.

use crate::session::Broken;
use crate::tally::Miss;
use std::io;

/// The reason a connection ended.
#[derive(Debug, thiserror::Error)]
pub enum Cause {
    #[error("{0}{hint}", hint = hint(.0))]
    Socket(#[from] io::Error),
    #[error(transparent)]
    Session(#[from] Broken),
}

/// The reason a worker stopped.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    #[error("connection {number}: {cause}")]
    Connection {
        number: u32,
        /// True if its session had been established.
        open: bool,
        cause: Cause,
    },
    #[error("cannot poll sockets: {0}")]
    Poll(#[from] io::Error),
}

fn hint(error: &io::Error) -> &'static str {
    const EMFILE: i32 = 24;
    match error.raw_os_error() {
        Some(EMFILE) => " (raise `ulimit -n`)",
        _ => "",
    }
}

impl Cause {
    /// Returns true if the session can continue on a new connection. A protocol violation ends the run instead.
    pub fn is_lost_connection(&self) -> bool {
        match self {
            Cause::Socket(error) => error.raw_os_error() != Some(24),
            Cause::Session(broken) => matches!(
                broken,
                Broken::ClosedByServer { .. } | Broken::Silent(_) | Broken::NoHandshake { .. } | Broken::Refused | Broken::Expired
            ),
        }
    }
}

impl WorkerError {
    /// Returns the server's violation, or `None` if the run could not be performed.
    pub fn miss(&self) -> Option<Miss> {
        let WorkerError::Connection { open, cause, .. } = self else { return None };
        match cause {
            Cause::Session(Broken::WrongXid { .. } | Broken::UnexpectedPing) => Some(Miss::ReplyOrder),
            Cause::Session(Broken::ZxidWentBack { .. }) => Some(Miss::ZxidWentBack),
            Cause::Session(Broken::LostReply { .. }) => Some(Miss::LostReply),
            Cause::Session(Broken::Length(_) | Broken::Record(_)) => Some(Miss::Malformed),
            Cause::Session(Broken::ClosedByServer { .. } | Broken::Silent(_) | Broken::Expired) => Some(Miss::Connection),
            Cause::Session(Broken::Refused | Broken::NoHandshake { .. } | Broken::AuthRefused(_) | Broken::NotLoggedIn(_)) => None,
            Cause::Socket(_) => open.then_some(Miss::Connection),
        }
    }
}
