//! Selects a server from which a continuous backup can continue: one that serves the backup's
//! ensemble and is not behind the backup.

use super::http_client::{AdminServer, HttpClient};
use crate::error::CliError;
use falconer_admin::status::ServerStatus;
use falconer_log::snapshot::stream;
use falconer_runtime::logging::stderr_line;
use falconer_wire::batch::LogPosition;
use std::io::{BufRead, BufReader};
use std::time::Duration;

/// Timeout of connecting and of status requests. A hung server delays the backup by this long.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// Bounds of the time that a download may stall. A server sends it from an idle-priority thread, so
/// the timeout doubles after each failure.
const STALL_TIMEOUT_MIN: Duration = Duration::from_secs(4);
const STALL_TIMEOUT_MAX: Duration = Duration::from_secs(64);
/// The backup stops after this many consecutive attempts that reached only servers with another
/// history.
const FOREIGN_ATTEMPTS_MAX: u32 = 3;

pub(super) struct BackupSource {
    /// Replaced when the TLS files change.
    pub http: HttpClient,
    cluster: u128,
    /// The server that responded last.
    url: Option<String>,
    stall_timeout: Duration,
    foreign_attempts: u32,
    has_met_ensemble: bool,
}

impl BackupSource {
    pub(super) fn new(http: HttpClient, cluster: u128) -> BackupSource {
        BackupSource {
            http,
            cluster,
            url: None,
            stall_timeout: STALL_TIMEOUT_MIN,
            foreign_attempts: 0,
            has_met_ensemble: false,
        }
    }

    /// Runs `download` on the first server that can continue a backup that ends at `end`. Fails
    /// with [`CliError::Gone`] if the servers have purged that position.
    pub(super) fn download<T>(
        &mut self,
        end: LogPosition,
        mut download: impl FnMut(&AdminServer<'_>, &ServerStatus) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let cluster = self.cluster;
        let mut foreign = None;
        let mut has_stalled = false;
        self.http.set_stall_timeout(self.stall_timeout);
        let result = self.http.on_any_server(|server| {
            let status = server.status()?;
            let mut reject = |why: String| {
                Err(CliError::NoServer(
                    foreign.insert(format!("{} {why}", server.url())).clone(),
                ))
            };
            if !status.serving {
                return Err(CliError::NoServer(format!(
                    "{} is not serving clients",
                    server.url()
                )));
            }
            if let Some(why) = other_ensemble(server, &status, cluster)? {
                return reject(why);
            }
            if status.zxid < end.zxid {
                return Err(CliError::NoServer(format!(
                    "{} is at zxid {}, behind the backup at {}",
                    server.url(),
                    status.zxid,
                    end.zxid
                )));
            }
            match download(server, &status) {
                Ok(value) => Ok((value, server.url().to_owned())),
                Err(CliError::Gone(_)) if log_reaches(server, end) => {
                    reject(format!("diverges from this backup at zxid {}", end.zxid))
                }
                Err(gone @ CliError::Gone(_)) => Err(gone),
                Err(error) => {
                    has_stalled = true;
                    Err(error)
                }
            }
        });
        let foreign = foreign.filter(|_| matches!(result, Err(CliError::NoServer(_))));
        self.foreign_attempts = if foreign.is_some() {
            self.foreign_attempts + 1
        } else {
            0
        };
        if let Some(why) = foreign.filter(|_| self.foreign_attempts == FOREIGN_ATTEMPTS_MAX) {
            let remedy = "correct the address, or use a new directory if the ensemble was rebuilt or restored";
            return Err(CliError::Usage(format!(
                "{why}. Nothing from it was saved; {remedy}"
            )));
        }
        if has_stalled && result.is_err() {
            self.stall_timeout = STALL_TIMEOUT_MAX.min(2 * self.stall_timeout);
        }
        let (value, url) = result?;
        if let Some(previous) = self
            .url
            .replace(url.clone())
            .filter(|previous| *previous != url)
        {
            stderr_line!("switched from {previous} to {url}");
        }
        Ok(value)
    }

    /// Returns true if a server has shown, now or earlier, that the backup is of its ensemble.
    pub(super) fn is_own_backup(&mut self) -> bool {
        let check = |server: &AdminServer<'_>| {
            let why = other_ensemble(server, &server.status()?, self.cluster)?;
            why.map_or(Ok(()), |why| Err(CliError::NoServer(why)))
        };
        self.has_met_ensemble = self.has_met_ensemble || self.http.on_any_server(check).is_ok();
        self.has_met_ensemble
    }

    pub(super) fn cluster(&self) -> u128 {
        self.cluster
    }

    /// Call when all downloads that were due have succeeded.
    pub(super) fn reset_timeout(&mut self) {
        self.stall_timeout = STALL_TIMEOUT_MIN;
    }
}

/// Describes the server's ensemble if it is not `cluster`.
fn other_ensemble(
    server: &AdminServer<'_>,
    status: &ServerStatus,
    cluster: u128,
) -> Result<Option<String>, CliError> {
    let theirs = status.cluster_id.as_deref().ok_or_else(|| {
        CliError::NoServer(format!("{} has not joined an ensemble", server.url()))
    })?;
    let ours = format!("{cluster:032x}");
    Ok((theirs != ours).then(|| {
        format!("belongs to ensemble {theirs:.8}, but this is a backup of ensemble {ours:.8}")
    }))
}

/// Returns true if the server's log is known to start at or before `position`. If it lacks that
/// position all the same, its history has diverged, as between two ensembles that were restored
/// from one backup.
fn log_reaches(server: &AdminServer<'_>, position: LogPosition) -> bool {
    let Ok(mut oldest) = server.get("/backup/past").map(BufReader::new) else {
        return false;
    };
    oldest.fill_buf().is_ok_and(<[u8]>::is_empty)
        || stream::describe(oldest).is_ok_and(|(_, start)| start.zxid <= position.zxid)
}

/// Waits until the server has every transaction that was committed before this call. A server that
/// is cut off cannot know that by itself, so it asks a quorum.
pub(super) fn confirm_current(server: &AdminServer<'_>) -> Result<(), CliError> {
    server.get("/backup/changes?sync=true").map(drop)
}
