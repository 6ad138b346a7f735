//! How a server starts, stops and fails: startup errors, the events that the main thread waits for,
//! and fatal exits.

use crate::certificates::CertificatesError;
use crate::data_dir::{FilesError, io_remedy, setup_remedy};
use crate::kerberos::KerberosError;
use crate::logging;
use crate::membership_file::MembershipFileError;
use crate::os::listener::ListenError;
use crate::os::sys;
use crate::peer::links::PeerConnectorError;
use crate::probe::ProbeError;
use crate::resources::ResourceError;
use falconer_core::pipeline::LoadError;
use falconer_log::recovery::RecoveryError;
use falconer_wire::limits::SHARDS_MAX;
use falconer_wire::shell::quote;
use falconer_wire::zxid::Zxid;
use std::ffi::OsString;
use std::fmt::Display;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

/// Exit code for corrupt data.
pub(crate) const EXIT_CORRUPT: u8 = 3;
/// Exit code after a disk failure. Service managers rely on it.
pub(crate) const EXIT_DISK_FAILED: i32 = 4;

/// Reason why the server did not start. Displays as one line with a remedy.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("{0}")]
    Probe(#[from] ProbeError),
    #[error("{0}")]
    Files(#[from] FilesError),
    #[error("{0}")]
    Listen(#[from] ListenError),
    #[error("{0}")]
    Certificates(#[from] CertificatesError),
    #[error("{0}")]
    Kerberos(#[from] KerberosError),
    #[error("{0}")]
    Links(#[from] PeerConnectorError),
    #[error("cannot resolve {host}, this server's address in the membership: {error}")]
    Resolve { host: String, error: io::Error },
    #[error(
        "{directory} belongs to server {found}, but this is server {id}. Nothing was changed. \
         Correct the id or dataDir, or start with empty directories to fetch the data from the \
         other servers"
    )]
    OtherServer {
        directory: String,
        found: u64,
        id: u16,
    },
    #[error(
        "{directory} belongs to an ensemble, but the configuration is that of a standalone server. \
         List the servers in the configuration ({members}). If they are gone for good, run \
         `falconer recover --data-dir {} --from-this-server NEW_DIR`",
        quote(.directory)
    )]
    NotStandalone { directory: String, members: String },
    #[error("{0}")]
    MembershipFile(#[from] MembershipFileError),
    #[error("{directory} contains ZooKeeper data, which must be imported first")]
    ZooKeeper { directory: String },
    #[error(
        "ZooKeeper has logged writes in {path} that are newer than this server's data. Nothing \
         was changed. Move Falconer's files away and run `falconer import` again, or move \
         ZooKeeper's files away to discard those writes"
    )]
    ZooKeeperIsNewer { path: String },
    #[error("{0}{remedy}", remedy = recovery_remedy(.0))]
    Recovery(#[from] RecoveryError),
    #[error(
        "the log in {log_dir} ends at zxid {last}, but this server has acknowledged writes up to \
         {acknowledged}: the log is an old or incomplete copy. Nothing was changed. Put the \
         current log back, or accept the loss with `falconer recover --data-dir {} \
         --log-dir {} --from-this-server NEW_DIR`",
        quote(.directory),
        quote(.log_dir)
    )]
    StaleLog {
        directory: String,
        log_dir: String,
        last: Zxid,
        acknowledged: Zxid,
    },
    #[error(
        "{path} shows that this directory belongs to an ensemble member that has quarantined its \
         data, but the configuration is that of a standalone server. Nothing was changed. List \
         the servers in the configuration, or move {path} away"
    )]
    Quarantined { path: String },
    #[error("{0}. {RESTORE}")]
    Snapshot(LoadError),
    #[error("cannot run {0} shards: the maximum is {SHARDS_MAX}")]
    Shards(usize),
    #[error("cannot open the audit log {file}: {error}")]
    Audit { file: String, error: io::Error },
    #[error(
        "io_uring is out of locked memory, which all processes of a user share: raise the limit \
         with `ulimit -l` or LimitMEMLOCK=, or start with `--runtime epoll`"
    )]
    LockedMemory,
    #[error("cannot start a thread: {0}")]
    Thread(String),
    #[error("cannot allocate a system resource: {0}")]
    System(#[from] io::Error),
}

const RESTORE: &str = "If the data is lost, start with empty directories in an ensemble, or else \
    restore a backup with `falconer restore`";
const CHECK_DIRECTORIES: &str = "Check that dataDir and dataLogDir are mounted, complete, and \
    from the same server and point in time";

/// Returns the text to append to a recovery error: the operator's next step.
fn recovery_remedy(error: &RecoveryError) -> String {
    match error {
        RecoveryError::Corrupt(_) => format!(". {CHECK_DIRECTORIES}. {RESTORE}"),
        RecoveryError::Superblock { .. }
        | RecoveryError::Snapshot { .. }
        | RecoveryError::Foreign { .. } => {
            format!(". Nothing was changed. {CHECK_DIRECTORIES}. {RESTORE}")
        }
        RecoveryError::Version { .. } | RecoveryError::Newer { .. } => {
            ". Start the release that wrote the file, or a later one".into()
        }
        RecoveryError::Io { errno, .. } => format!(". {}", io_remedy(*errno)),
        RecoveryError::Unformatted { .. }
        | RecoveryError::Unfinished { .. }
        | RecoveryError::Formatted { .. } => String::new(),
    }
}

impl StartError {
    /// Returns the process exit code: 3 for corrupt data, 4 for a disk failure, otherwise 1.
    pub fn exit_code(&self) -> u8 {
        match self {
            StartError::Recovery(RecoveryError::Io { errno, .. })
                if errno.is_failure() && setup_remedy(*errno).is_none() =>
            {
                EXIT_DISK_FAILED as u8
            }
            StartError::Files(FilesError::Io { error, .. })
                if error.raw_os_error() == Some(libc::EIO) =>
            {
                EXIT_DISK_FAILED as u8
            }
            StartError::Recovery(
                RecoveryError::Corrupt(_)
                | RecoveryError::Superblock { .. }
                | RecoveryError::Snapshot { .. },
            ) => EXIT_CORRUPT,
            StartError::Snapshot(_) | StartError::StaleLog { .. } => EXIT_CORRUPT,
            _ => 1,
        }
    }
}

impl From<ResourceError> for StartError {
    fn from(error: ResourceError) -> StartError {
        StartError::System(io::Error::other(error))
    }
}

impl From<LoadError> for StartError {
    fn from(error: LoadError) -> StartError {
        match error {
            LoadError::Recovery(error) => error.into(),
            error => StartError::Snapshot(error),
        }
    }
}

/// Lifecycle event that the main thread waits for.
pub(crate) enum LifecycleEvent {
    /// One more core has its view of the tree.
    Loaded,
    Failed(StartError),
    /// This run's epoch is committed, and this server's vote counts.
    Serving,
    /// SIGTERM or SIGINT was received.
    Stopping,
    /// SIGHUP was received: reload the configuration.
    Reload,
    /// Nothing is left to write.
    Settled,
}

/// Exits after a disk failure. Nothing more is sent to clients or peers, since it could depend on
/// data that is not durable.
pub(crate) fn die(failure: &dyn Display) -> ! {
    logging::announce_fatal(format_args!(
        "{failure}. Exiting; no acknowledged write is lost if the disk retains the data it has \
         synced"
    ));
    std::process::exit(EXIT_DISK_FAILED)
}

/// Exits because a step that only a restart can repeat has run out of a resource. Service managers
/// restart the server.
pub(crate) fn give_up(shortage: &dyn Display) -> ! {
    logging::announce_fatal(format_args!(
        "{shortage}. Exiting; the disk has not failed, so the server can be started again"
    ));
    std::process::exit(1)
}

static RESTART_ARGUMENTS: OnceLock<Vec<OsString>> = OnceLock::new();

/// Replaces the arguments with which the server restarts itself, for a process that a command other
/// than `serve` has turned into a server.
pub fn restart_with(arguments: Vec<OsString>) {
    RESTART_ARGUMENTS.get_or_init(|| arguments);
}

/// The variable in which a process that restarts itself passes on how often in a row it has done
/// so, and when, in Unix seconds.
const RESTARTS_VARIABLE: &str = "_FALCONER_RESTARTS";
/// Restarts less than this far apart are in a row.
const RESTARTS_IN_A_ROW_S: u64 = 600;
const RESTART_PAUSE_MAX_S: u64 = 64;

fn unix_s() -> u64 {
    SystemTime::UNIX_EPOCH
        .elapsed()
        .map_or(0, |elapsed| elapsed.as_secs())
}

pub(crate) fn restarts_in_a_row() -> u32 {
    let recent = |text: String| {
        let (count, at_s) = text.split_once(' ')?;
        count.parse().ok().filter(|_| {
            at_s.parse()
                .is_ok_and(|at_s| unix_s().abs_diff(at_s) < RESTARTS_IN_A_ROW_S)
        })
    };
    std::env::var(RESTARTS_VARIABLE)
        .ok()
        .and_then(recent)
        .unwrap_or(0)
}

/// Returns the pause after a restart: none for the first two in a row, and then one that doubles.
fn restart_pause(in_a_row: u32) -> Duration {
    Duration::from_secs(in_a_row.checked_sub(3).map_or(0, |doublings| {
        2u64.saturating_pow(doublings).min(RESTART_PAUSE_MAX_S)
    }))
}

/// Limits the rate of automatic repairs, all of which restart the server. Call before the data is
/// opened.
pub(crate) fn pause_after_repeated_restarts() {
    let in_a_row = restarts_in_a_row();
    let pause = restart_pause(in_a_row);
    if !pause.is_zero() {
        tracing::warn!(
            in_a_row,
            pause_s = pause.as_secs(),
            "this server keeps restarting to repair itself; pausing first"
        );
        std::thread::sleep(pause);
    }
}

/// Re-executes this program in the same process.
pub(crate) fn restart(why: &str) -> ! {
    logging::announce(format_args!("restarting: {why}"));
    logging::flush();
    let arguments = RESTART_ARGUMENTS.get_or_init(|| std::env::args_os().skip(1).collect());
    let restarts = format!("{} {}", restarts_in_a_row().saturating_add(1), unix_s());
    // The kernel keeps huge pages disabled across exec, and the new program would take that for the
    // operator's choice.
    sys::allow_huge_pages();
    // The new program inherits this thread's affinity, and would otherwise run on one CPU.
    let error = sys::stay_on(&sys::allowed_cpus())
        .and_then(|()| std::env::current_exe())
        // An upgrade may have replaced the file. The link still leads to the running version.
        .map(|program| {
            if program.exists() {
                program
            } else {
                "/proc/self/exe".into()
            }
        })
        .map(|program| {
            Command::new(program)
                .args(arguments)
                .env(RESTARTS_VARIABLE, restarts)
                .exec()
        });
    give_up(&error.unwrap_or_else(|error| error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_restarts_back_off() {
        assert_eq!(
            [0, 2, 3, 4, 9, u32::MAX].map(|in_a_row| restart_pause(in_a_row).as_secs()),
            [0, 0, 1, 2, 64, 64]
        );
    }
}
