//! The present by the clock of an ensemble. Transactions carry their leader's time, so a duration
//! such as `--at 15m` must count back from there, and not from this machine's time.

use super::archive::BackupArchive;
use super::coverage::Coverage;
use super::held_dir::is_locked;
use super::moment::{Moment, PointInTime, now_ms};
use crate::access::ClientSettings;
use falconer_admin::status::ServerStatus;
use falconer_client::address::split_chroot;
use falconer_runtime::logging::stderr_line;
use falconer_runtime::survey::{self, SurveyOptions};
use std::time::Duration;

const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);
/// A smaller correction is not reported, since the measurement may be off by that much.
const REPORTED_OFFSET_MS_MIN: u64 = 1000;

/// How far an ensemble's clock is ahead of this machine's.
#[derive(Clone, Copy)]
pub(super) struct ClockOffset {
    ms: i64,
}

impl ClockOffset {
    /// `status` must have arrived just now.
    pub(super) fn of_status(status: &ServerStatus) -> Option<ClockOffset> {
        (status.now_ms > 0).then(|| ClockOffset {
            ms: status.now_ms - now_ms(),
        })
    }

    /// Returns the ensemble's time in milliseconds since 1970.
    pub(super) fn now_ms(self) -> i64 {
        now_ms() + self.ms
    }

    /// Like [`Self::of_status`], if the server belongs to the ensemble of `archive`. The clock of any
    /// other says nothing about the times in the backup.
    pub(super) fn of_member(status: &ServerStatus, archive: &BackupArchive) -> Option<ClockOffset> {
        ClockOffset::of_status(status).filter(|_| is_member(status, archive))
    }

    /// Asks the leader, or else another member, if `access` leads to the ensemble of `archive`.
    pub(super) fn of_ensemble(
        access: &ClientSettings,
        archive: &BackupArchive,
    ) -> Option<ClockOffset> {
        let options = SurveyOptions {
            patience: SURVEY_TIMEOUT,
            tls: access.tls_config().ok()?,
        };
        let named = split_chroot(&access.server).0.split(',');
        let named: Vec<String> = named.map(|address| address.trim().into()).collect();

        let mut members = survey::survey(&named, &options).servers;
        members.retain(|server| {
            server
                .status
                .as_ref()
                .is_some_and(|status| is_member(status, archive))
        });
        members.sort_by_key(|server| {
            server
                .status
                .as_ref()
                .is_none_or(|status| status.mode != "leader")
        });
        // The statuses of the survey have aged while it waited for the slowest server.
        members.iter().find_map(|server| {
            ClockOffset::of_member(&survey::status(&server.address, &options).ok()?, archive)
        })
    }

    /// Compares the server's time in the coverage file with the modification time of that file.
    /// Only a running backup shows that: the files of any other may be copies.
    pub(super) fn of_running_backup(archive: &BackupArchive) -> Option<ClockOffset> {
        if !is_locked(&archive.path) {
            return None;
        }
        let ms = Coverage::clock_offset_ms(&archive.path)?;
        Some(ClockOffset { ms })
    }
}

fn is_member(status: &ServerStatus, archive: &BackupArchive) -> bool {
    status.cluster_id == Some(format!("{:032x}", archive.newest().cluster))
}

/// Turns moments into points in time.
pub(super) struct EnsembleClock {
    now_ms: i64,
}

impl EnsembleClock {
    /// Calls `measure` only if one of `moments` is a duration, and then reports a correction, or
    /// that none is possible. `started_ms` is this machine's time at the start of the command.
    pub(super) fn for_moments(
        moments: &[Option<Moment>],
        started_ms: i64,
        measure: impl FnOnce() -> Option<ClockOffset>,
    ) -> EnsembleClock {
        if !moments.iter().flatten().any(|moment| moment.is_relative()) {
            return EnsembleClock { now_ms: started_ms };
        }
        let Some(ClockOffset { ms }) = measure() else {
            stderr_line!(
                "note: counting back from this machine's clock, because no server or running \
                 backup shows the ensemble's"
            );
            return EnsembleClock { now_ms: started_ms };
        };
        if ms.unsigned_abs() >= REPORTED_OFFSET_MS_MIN {
            let seconds = ms.unsigned_abs() as f64 / 1000.0;
            let relation = if ms > 0 { "ahead of" } else { "behind" };
            stderr_line!(
                "note: counting back from the ensemble's clock, which is {seconds:.1} s {relation} \
                 this machine's"
            );
        }
        EnsembleClock {
            now_ms: started_ms + ms,
        }
    }

    pub(super) fn resolve(&self, moment: Moment) -> PointInTime {
        match moment {
            Moment::Fixed(point) => point,
            Moment::Ago(ago) => {
                let ago_ms = i64::try_from(ago.as_millis()).unwrap_or(i64::MAX);
                PointInTime::Time(self.now_ms.saturating_sub(ago_ms).max(0))
            }
        }
    }
}
