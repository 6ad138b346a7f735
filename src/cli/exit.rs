//! The exit codes of all commands.

/// Scripts and service managers rely on the numbers. Code 4, a failed disk, is missing here because
/// the runtime ends the process itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum Exit {
    /// The command succeeded, or the server stopped on request.
    Clean = 0,
    /// The operation failed, for example because a node does not exist or a port is in use.
    Failed = 1,
    /// The command line or the configuration is invalid. Retrying will not help.
    Usage = 2,
    /// Stored data is corrupt. An operator must intervene.
    Corrupt = 3,
    /// No server responded, the session was lost, or a lock was not acquired in time. Retrying may
    /// help. A request in flight may or may not have been applied.
    Unavailable = 75,
}

impl From<Exit> for std::process::ExitCode {
    fn from(exit: Exit) -> std::process::ExitCode {
        std::process::ExitCode::from(exit as u8)
    }
}
