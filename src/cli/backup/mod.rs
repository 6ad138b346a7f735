//! Commands that take, verify, inspect and restore backups.
//!
//! ```text
//! admin port ──> backup ──> archive (file or directory) ──> verify, history, diff, restore
//!           └──> history and diff without --from: a temporary archive of the server's log
//! ```

mod admin_port;
mod archive;
mod base;
mod clock;
mod coverage;
mod destination;
mod discovery;
mod endpoint;
mod follow;
mod forks;
mod held_dir;
mod history;
mod http_client;
mod input;
mod inspect;
mod later_uploads;
mod metrics;
mod moment;
mod new_file;
mod period;
mod pipe;
mod printer;
mod replaced;
mod replay;
mod restore;
mod retention;
mod source;
mod steps;
mod subtree;
mod take;
mod target;
mod token;
mod verify;

pub(crate) use admin_port::{AdminPort, startup_progress};
pub(crate) use destination::write_request_bytes;
pub(crate) use history::{Diff, HistoryCommand};
pub(crate) use http_client::HttpClient;
pub(crate) use inspect::Inspect;
pub(crate) use new_file::NewBackupFile;
pub(crate) use restore::Restore;
pub(crate) use take::Backup;
pub(crate) use verify::Verify;

use crate::Exit;
use crate::error::CliError;
use crate::storage::file_error;
use clap::Subcommand;
use falconer_runtime::logging::stderr_line;
use std::path::Path;

/// In place of a file, this names standard input or output.
const STANDARD_STREAM: &str = "-";

/// The backup commands.
#[derive(Subcommand, Debug)]
pub enum BackupCommand {
    Backup(Backup),
    Verify(Verify),
    Restore(Restore),
    History(HistoryCommand),
    Diff(Diff),
    Inspect(Inspect),
}

/// Runs a backup command and returns its exit code.
pub(crate) fn run(command: &BackupCommand) -> Exit {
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
            stderr_line!("{error}");
            error.exit()
        }
    }
}

fn damaged(path: &Path, what: &dyn std::fmt::Display) -> CliError {
    CliError::Damaged(format!("{}: {what}", path.display()))
}
