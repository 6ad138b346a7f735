//! The findings about one server: its disk, limits and certificate.

use super::list::FindingList;
use super::slowness::SNAPSHOT_ADVICE;
use super::surveyed::SurveyError;
use crate::certificate::DAY_S;
use crate::obstacles::startup_progress;
use crate::refusals::{Refusals, WINDOW_S};
use crate::severity::Severity;
use crate::stats::{DiskUsage, NO_LEASE, ServerMode};
use crate::status::ServerStatus;
use crate::windows::MINUTE_MS;
use crate::write_path::SYNC_SLOW_US;

/// Free disk space that triggers a warning, and free space at which the log may soon be unable to
/// grow. See [`is_below`].
const DISK_LOW: (u64, u64) = (10, 20 << 30);
const DISK_OUT: (u64, u64) = (3, 2 << 30);
/// A slow disk has recovered once its log writes have been fast for this long.
const RECOVERED_MS_MIN: u64 = 6000;
const FILES_LOW_PERCENT: u64 = 90;

/// A log write or an event loop that takes this long has stalled. An idle loop runs at every tick of
/// the admin thread.
const STALL_MS: u64 = 5000;

pub(super) fn is_stalled(status: &ServerStatus) -> bool {
    status
        .symptoms
        .log_wait_ms
        .max(status.symptoms.loop_wait_ms)
        >= STALL_MS
}

/// Ignores idle and recently started servers: with few samples, a single slow fsync determines the
/// p99.
pub(super) fn has_slow_disk(status: &ServerStatus) -> bool {
    status.recent.sync_p99_us > SYNC_SLOW_US
        && status.recent.writes_per_s >= 1.0
        && status.uptime_ms >= MINUTE_MS
}

impl FindingList {
    fn slow_disk(&mut self, name: &str, status: &ServerStatus) {
        let ms = status.recent.sync_p99_us / 1000;
        let write_path = &status.symptoms.write_path;
        let mut what = if write_path.recovered_for_ms >= RECOVERED_MS_MIN {
            format!(
                "The disk of {name} has recovered, after a p99 fsync latency of {ms} ms in the last minute."
            )
        } else {
            format!("The disk of {name} is slow: p99 fsync latency is {ms} ms.")
        };
        let advice = if write_path.was_beside_snapshot {
            what += " A snapshot was being written meanwhile.";
            SNAPSHOT_ADVICE
        } else {
            "Every write waits for fsync. Measure the disk with `falconer doctor`, and put the log on \
             a dedicated device."
        };
        self.add(Severity::Warning, what, advice);
    }

    /// Reports a server that did not respond. `alone` is true if it is the only known server.
    /// `consequence` is a sentence on what its absence means for the ensemble.
    pub(super) fn unresponsive(
        &mut self,
        name: &str,
        error: Option<&SurveyError>,
        alone: bool,
        consequence: Option<String>,
    ) {
        let severity = if alone {
            Severity::Broken
        } else {
            Severity::Warning
        };
        let rest = consequence.map_or(String::new(), |sentence| format!(" {sentence}"));

        let why = error.map_or("no response", SurveyError::as_str);
        match error {
            Some(SurveyError::Loading(_)) => self.add(
                severity,
                format!("{name} is loading its data."),
                format!(
                    "Progress: {}. It will serve clients when loading completes.",
                    startup_progress(why).unwrap_or(why)
                ),
            ),
            Some(SurveyError::Closed) => self.add(
                severity,
                format!("{name} accepts connections, but closes them without a response."),
                "It has probably reached a connection limit, such as maxClientCnxns for this \
                 host; its log names the limit. Ask from another host, or find the client that \
                 leaks connections with `ss -tnp`. A load balancer without a live server behaves \
                 in the same way.",
            ),
            Some(SurveyError::Tls(_)) => self.add(
                severity,
                format!("{name} is running, but cannot be queried: {why}."),
                "Check --tls-ca and --tls-cert; `falconer tls check HOST:PORT` finds the cause.",
            ),
            Some(SurveyError::TimedOut) => self.add(
                severity,
                format!("{name} is not responding: {why}."),
                format!("Check whether it is frozen, overloaded or cut off.{rest}"),
            ),
            _ => self.add(
                severity,
                format!("{name} is not responding: {why}."),
                format!("Start it, or check its log for the cause.{rest}"),
            ),
        }
    }

    pub(super) fn server(&mut self, name: &str, status: &ServerStatus) {
        if let Some((what, advice)) = status
            .data_loss
            .as_ref()
            .map(|loss| loss.split_once(". ").unwrap_or((loss, "")))
        {
            self.add(
                Severity::Broken,
                format!("{name} reports {what}."),
                format!("{advice}."),
            );
        } else if let Some(percent) = status.loaded_percent {
            let progress = status
                .obstacles
                .startup
                .as_ref()
                .map_or(String::new(), |progress| format!("Progress: {progress}. "));
            let advice = format!("{progress}It will serve clients when loading completes.");
            self.add(
                Severity::Warning,
                format!("{name} is loading its data ({percent}%)."),
                advice,
            );
        } else if status.symptoms.lacks_lease {
            self.add(
                Severity::Warning,
                format!("{name} is not serving clients: {NO_LEASE}."),
                "Check its peer links for saturation or packet loss, and the load of its machine. \
                 It continues by itself.",
            );
        } else if !status.serving || status.mode == ServerMode::ReadOnly.name() {
            let state = if status.state.is_empty() {
                "starting"
            } else {
                &status.state
            };
            let what = if status.serving {
                format!("{name} is serving only read-only clients.")
            } else {
                format!("{name} is not serving clients: {state}.")
            };
            let advice = match &*status.obstacle {
                "" => "If this persists, check its log for unreachable peers.".into(),
                obstacle => format!("Reason: {obstacle}."),
            };
            self.add(Severity::Warning, what, advice);
        }
        for (severity, what, advice) in status.integrity.problems(name, status.now_ms) {
            self.add(severity, what, advice);
        }
        if status.is_tree_full && (status.leads() || status.mode == ServerMode::Standalone.name()) {
            let advice = format!(
                "Delete nodes or add memory. The log of {name} names the server whose limit is reached."
            );
            self.add(
                Severity::Broken,
                "The tree has reached its memory limit: writes that grow it are rejected."
                    .to_owned(),
                advice,
            );
        }
        if status.is_disk_full {
            self.add(
                Severity::Broken,
                format!("The disk of {name} is full."),
                "Free up disk space, inodes or quota. Until then, writes that need space are rejected.",
            );
        } else if let Some(disk) = nearly_full_disk(status) {
            self.low_disk(name, disk);
        }
        self.displaced_paths(name, status);
        self.deleted_files(name, status);
        self.refusals(name, status.symptoms.recent_refusals);
        if is_stalled(status) {
            self.stall(name, status);
        } else if has_slow_disk(status) {
            self.slow_disk(name, status);
        }
        self.certificate(name, status);
        self.memory(name, status);
        if percent_of(status.open_files, status.open_files_max) >= FILES_LOW_PERCENT {
            let what = format!(
                "{name} has {} of {} files open: new connections will soon fail.",
                status.open_files, status.open_files_max
            );
            self.add(
                Severity::Warning,
                what,
                "Raise the limit (`ulimit -n`, LimitNOFILE), or find the clients that leak \
                 connections.",
            );
        }
    }

    fn displaced_paths(&mut self, name: &str, status: &ServerStatus) {
        for setting in &status.symptoms.displaced_paths {
            self.add(
                Severity::Warning,
                format!(
                    "The path in {setting} of {name} no longer leads to the directory in use, so \
                     a restart would not find its data."
                ),
                "Undo the move, mount or link; the server's log says where the directory is. See \
                 docs/operating/recover-from-disaster.md#moved-directories.",
            );
        }
    }

    fn deleted_files(&mut self, name: &str, status: &ServerStatus) {
        if !status.symptoms.missing_files.is_empty() {
            self.add(
                Severity::Warning,
                format!(
                    "{name} lacks data files: {}.",
                    status.symptoms.missing_files.join(", ")
                ),
                "Keep it running: it replaces them from memory, a snapshot only after a further \
                 write. Stop the job that deletes or moves files in its directories.",
            );
        }
        if !status.symptoms.replaced_files.is_empty() {
            self.add(
                Severity::Warning,
                format!(
                    "Another program has deleted or moved data files of {name}, which has \
                     replaced them: {}.",
                    status.symptoms.replaced_files.join(", ")
                ),
                "Stop any clean-up job; Falconer removes its own old files. Moved files are \
                 outdated, so do not start the server on them. See \
                 docs/operating/recover-from-disaster.md#deleted-files.",
            );
        }
    }

    fn stall(&mut self, name: &str, status: &ServerStatus) {
        // The other voters of an ensemble may still commit writes.
        let severity = if status.membership.is_empty() {
            Severity::Broken
        } else {
            Severity::Warning
        };
        let what = if status.symptoms.log_wait_ms >= STALL_MS {
            let seconds = status.symptoms.log_wait_ms / 1000;
            format!("The disk of {name} has stalled: a log write has waited for {seconds} s.")
        } else {
            let seconds = status.symptoms.loop_wait_ms / 1000;
            format!("A thread of {name} has stalled for {seconds} s.")
        };
        self.add(
            severity,
            what,
            "Check `dmesg`, the volume and the machine's load. The server continues by itself.",
        );
    }

    fn refusals(&mut self, name: &str, refusals: Refusals) {
        let kinds = [
            ("rejecting connections", refusals.connections),
            ("rejecting sessions", refusals.sessions),
            ("rejecting watches", refusals.watches),
            ("rejecting requests for lack of memory", refusals.requests),
            ("closing connections to free memory", refusals.evictions),
        ];
        for (action, count) in kinds.into_iter().filter(|(_, count)| *count > 0) {
            self.add(
                Severity::Warning,
                format!("{name} is {action}: {count} in the last {WINDOW_S} s."),
                "Its log names the limit and the client. Stop that client, raise the limit or \
                 add memory: see docs/reference/limits.md.",
            );
        }
    }

    fn certificate(&mut self, name: &str, status: &ServerStatus) {
        if status
            .certificate
            .is_some_and(|certificate| certificate.is_stale)
        {
            let advice = "It is still using the previous certificate. Check its log for the cause.";
            self.add(
                Severity::Warning,
                format!("{name} cannot load its new certificate."),
                advice,
            );
        }

        let urgent = status
            .certificate_life()
            .and_then(|life| Some((life, life.urgency()?)));
        let Some((life, severity)) = urgent else {
            return;
        };
        let what = match life.left_s {
            0..DAY_S if status.symptoms.certificate_life.is_none() => {
                format!("The certificate of {name} has expired or expires within a day.")
            }
            0 => format!("The certificate of {name} has expired."),
            _ => format!("The certificate of {name} expires in {}.", life.time_left()),
        };
        self.add(
            severity,
            what,
            "Renew it, or the issuer in its chain that expires first. The server reloads the \
             files without a restart.",
        );
    }

    fn low_disk(&mut self, name: &str, disk: &DiskUsage) {
        let percent = disk.free_percent();
        let severity = if is_below(disk, DISK_OUT) {
            Severity::Broken
        } else {
            Severity::Warning
        };
        let what = format!(
            "The disk of {name} is nearly full: {} MiB free ({percent}%).",
            disk.free_bytes >> 20
        );
        self.add(
            severity,
            what,
            "Free up disk space. Once the disk is full, writes that need space are rejected.",
        );
    }
}

pub(super) fn nearly_full_disk(status: &ServerStatus) -> Option<&DiskUsage> {
    let low = status.disks.iter().filter(|disk| is_below(disk, DISK_LOW));
    low.min_by_key(|disk| (!is_below(disk, DISK_OUT), disk.free_percent()))
}

/// A small share of a large volume is still plenty, if it also has room for the server's files to
/// double.
fn is_below(disk: &DiskUsage, (percent, bytes): (u64, u64)) -> bool {
    disk.total_bytes > 0
        && disk.free_percent() < percent
        && disk.free_bytes < bytes.max(disk.used_bytes)
}

/// Returns `part` as a percentage of `whole`, or 0 if `whole` is 0.
fn percent_of(part: u64, whole: u64) -> u64 {
    (part as u128 * 100).checked_div(whole as u128).unwrap_or(0) as u64
}
