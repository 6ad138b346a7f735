//! How a server starts, stops and fails: startup errors, the events that the main thread waits for, and fatal exits.

use crate::certificates::CertificatesError;
use crate::kerberos::KerberosError;
use crate::links::PeerConnectorError;
use crate::logging;
use crate::membership_file::MembershipFileError;
use crate::os::files::FilesError;
use crate::os::listener::ListenError;
use crate::probe::ProbeError;
use falconer_core::log::recovery::RecoveryError;
use falconer_core::pipeline::LoadError;
use falconer_wire::limits::SHARDS_MAX;
use std::fmt::Display;
use std::io;

/// Exit code after a disk failure. Service managers rely on it.
pub const EXIT_DISK_FAILED: i32 = 4;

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
    #[error("{directory} belongs to server {found}, but this is server {id}: each server needs its own data directory")]
    OtherServer { directory: String, found: u64, id: u16 },
    #[error(
        "{directory} belongs to an ensemble, but the configuration is that of a standalone server. List the servers in the configuration \
         ({members}). If they are gone for good, run `falconer recover --data-dir {directory} --from-this-server NEW_DIR`"
    )]
    NotStandalone { directory: String, members: String },
    #[error("{0}")]
    MembershipFile(#[from] MembershipFileError),
    #[error("{directory} contains ZooKeeper data, which must be imported first")]
    ZooKeeper { directory: String },
    #[error("{0}")]
    Recovery(#[from] RecoveryError),
    #[error("{0}")]
    Snapshot(LoadError),
    #[error("cannot run {0} shards: the maximum is {SHARDS_MAX}")]
    Shards(usize),
    #[error("cannot open the audit log {file}: {error}")]
    Audit { file: String, error: io::Error },
    #[error("cannot start a thread: {0}")]
    Thread(String),
    #[error("cannot allocate a system resource: {0}")]
    System(#[from] io::Error),
}

impl StartError {
    /// Returns the process exit code: 3 for corrupt data, 4 for a disk failure, otherwise 1.
    pub fn exit_code(&self) -> u8 {
        match self {
            StartError::Recovery(RecoveryError::Io { .. }) => EXIT_DISK_FAILED as u8,
            StartError::Files(FilesError::Io { error, .. }) if error.raw_os_error() == Some(libc::EIO) => EXIT_DISK_FAILED as u8,
            StartError::Recovery(RecoveryError::Corrupt(_) | RecoveryError::Superblock { .. } | RecoveryError::Snapshot { .. }) => 3,
            StartError::Snapshot(_) => 3,
            _ => 1,
        }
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
pub enum LifecycleEvent {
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

/// Aborts the process if the thread panics, even in builds that unwind.
pub struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            std::process::abort();
        }
    }
}

/// Exits after a disk failure. Nothing more is sent to clients or peers, since it could depend on data that is not durable.
pub fn die(failure: &dyn Display) -> ! {
    logging::say_why(format_args!("{failure}. Exiting; no acknowledged write is lost if the disk retains the data it has synced"));
    std::process::exit(EXIT_DISK_FAILED)
}
