//! Backups: taken from a running ensemble, kept up to date, verified, looked into and restored.
//!
//! ```text
//! http: a server's HTTP port ──> take: a file, or a directory that is followed ──> archive ──┬── verify
//!                       └── history, without a backup: what the server's own log holds ────────> ├── history, diff
//!                                                                                                └── restore: a data directory, or
//!                                                                                                    subtree: a running ensemble
//! ```

mod admin_port;
mod archive;
mod discovery;
mod endpoint;
mod history;
mod http_client;
mod inspect;
mod moment;
mod printer;
mod restore;
mod steps;
mod subtree;
mod take;
mod token;
mod verify;

pub use archive::read_batch;
pub use history::{Diff, History};
pub use inspect::Inspect;
pub use restore::Restore;
pub use take::Backup;
pub use verify::Verify;

use super::Exit;
use super::error::CliError;
use crate::logging::tell_line;
use clap::Subcommand;

/// What can be done with backups.
#[derive(Subcommand, Debug)]
pub enum BackupCommand {
    Backup(Backup),
    Verify(Verify),
    Restore(Restore),
    History(History),
    Diff(Diff),
    Inspect(Inspect),
}

/// Does it, start to end.
pub fn run(command: &BackupCommand) -> Exit {
    let done = match command {
        BackupCommand::Backup(backup) => backup.run(),
        BackupCommand::Verify(verify) => verify.run(),
        BackupCommand::Restore(restore) => restore.run(),
        BackupCommand::History(history) => history.run(),
        BackupCommand::Diff(diff) => diff.run(),
        BackupCommand::Inspect(inspect) => inspect.run(),
    };
    match done {
        Ok(()) => Exit::Clean,
        Err(error) if error.is_closed_pipe() => Exit::Clean,
        Err(CliError::Nothing) => Exit::Failed,
        Err(error) => {
            tell_line!("{error}");
            error.exit()
        }
    }
}
