//! Why a line of the shell failed, and the exit code that follows from it.

use crate::Exit;
use crate::error::CliError;

/// zkCli's exit code for an unknown command.
const COMMAND_NOT_FOUND: u8 = 127;

#[derive(Debug, thiserror::Error)]
pub(super) enum ShellError {
    #[error(transparent)]
    Command(#[from] CliError),
    #[error("Command not found: {0}. `falconer shell` has commands beyond those of zkCli")]
    NotInZkCli(String),
    /// A mistake on which zkCli exits, without running the rest of its script.
    #[error("{0}")]
    EndsZkCli(String),
}

impl From<std::io::Error> for ShellError {
    fn from(error: std::io::Error) -> ShellError {
        ShellError::Command(error.into())
    }
}

impl ShellError {
    pub(super) fn is_closed_pipe(&self) -> bool {
        matches!(self, ShellError::Command(error) if error.is_closed_pipe())
    }

    /// zkCli has one code for all failures of a command that it knows.
    pub(super) fn exit_code(&self, is_zkcli: bool) -> u8 {
        match self {
            ShellError::NotInZkCli(_) => COMMAND_NOT_FOUND,
            ShellError::Command(error) if !is_zkcli => error.exit() as u8,
            ShellError::Command(_) | ShellError::EndsZkCli(_) => Exit::Failed as u8,
        }
    }
}
