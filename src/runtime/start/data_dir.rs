//! Carries out the [`Verdict`] on the data and log directories of a starting server: uses them,
//! formats them, quarantines them or refuses to start.
//!
//! Files are quarantined only if peers can supply the data again. Existing files are otherwise not
//! modified until [`begin_run`], which follows all checks.

use super::random;
use crate::data_dir::FileDisk;
use crate::fence;
use crate::lifecycle::{self, EXIT_CORRUPT, StartError};
use crate::logging;
use crate::preload::LoaderFeed;
use falconer_config::{DataSection, Settings};
use falconer_log::recovery::{self, FormatOptions, RecoveredLog, RecoveryError};
use falconer_log::superblock::Superblock;
use falconer_log::verdict::{Evidence, Flaw, Peers, Verdict};
use falconer_log::{is_data_file, repair};
use falconer_wire::limits::SEGMENT_BYTES;
use falconer_zookeeper as zookeeper;
use falconer_zookeeper::ZkDataFiles;
use std::path::PathBuf;

/// Recovers the data directory, or formats a new one. For `settled`, see [`recovery::open_as`].
pub(super) fn recover(
    disk: &FileDisk,
    config: &Settings,
    is_new: bool,
    settled: impl FnOnce() -> Option<LoaderFeed>,
) -> Result<RecoveredLog, StartError> {
    lifecycle::pause_after_repeated_restarts();
    // Recovery reports why a superblock is unreadable.
    let superblock = Superblock::read(disk)
        .ok()
        .flatten()
        .map(|(superblock, _)| superblock);
    if disk.is_quarantine_pending() {
        check_no_standalone_quarantine(disk, config)?;
        let path = disk.quarantine()?;
        fence::lift(disk);
        tracing::warn!(
            path = %path.display(),
            "quarantined the data files as requested; fetching the data from the other servers"
        );
        return format(disk, config, false);
    }
    fence::check(disk, superblock.map(|superblock| superblock.cluster));
    let is_new = is_new || disk.has_initialize_file();

    let peers = peers_of(config, superblock.as_ref());
    let mut inspected = recovery::sync_and_inspect_beside(disk, settled);
    if peers != Peers::None {
        inspected = repair::accept_repairable(disk, inspected);
    }
    let records = disk.acknowledged_records();
    let mut verdict = Evidence::gather(disk, inspected.as_ref(), records, peers).verdict();

    // With a wrong id a server finds no leader, so the operator can still correct it.
    let id_check = check_server_id(config, superblock.as_ref());
    if verdict == Verdict::Use && id_check.is_err() && inspected.as_ref().is_ok_and(is_pristine) {
        verdict = Verdict::Discard;
    }

    // A package starts its server once, without the id that the operator gives it later.
    if verdict != Verdict::Discard {
        id_check?;
    }
    check_other_data(disk, config, &inspected)?;

    let found = match verdict {
        Verdict::Use | Verdict::Repair => inspected?,
        Verdict::Format => {
            tracing::info!(path = %disk.dirs().0.display(), "initializing a new data directory");
            return format(disk, config, is_new);
        }
        Verdict::FormatAfterLoss(flaw) => {
            tracing::error!(
                error = %disk.describe_flaw(&flaw),
                "starting empty; fetching the data from the other servers"
            );
            return format_after_loss(disk, config);
        }
        Verdict::Discard => {
            tracing::info!(
                path = %disk.dirs().0.display(),
                "no client has written to this data directory, so it counts as empty"
            );
            recovery::unformat(disk).map_err(|errno| RecoveryError::Io {
                path: disk.dirs().0.display().to_string(),
                offset: 0,
                errno,
            })?;
            let was_new = superblock.is_some_and(|old| old.bootstraps && !old.member);
            let mut fresh = format(disk, config, is_new || was_new)?;
            // Clients have seen the zxids of the discarded epochs, and accept no lower ones.
            fresh.superblock.promised_epoch = superblock.map_or(0, |old| old.promised_epoch);
            return Ok(fresh);
        }
        Verdict::Quarantine(flaw) => {
            let damage = inspected.err().and_then(|error| error.damage());
            let cause = damage.unwrap_or_else(|| disk.describe_flaw(&flaw));
            return quarantine(disk, config, &cause);
        }
        Verdict::Refuse(flaw) => return Err(refuse(disk, config, flaw, inspected)),
    };

    if found.has_stale_superblock() {
        tracing::warn!(
            "{}: the data directory is an old copy; recovering the newer writes from the log",
            disk.describe_flaw(&Flaw::StaleSuperblock)
        );
    }
    if is_new && found.corrupt_range.is_none() && !found.is_empty() {
        tracing::warn!("ignoring bootstrap request: data directory is not empty");
    }
    let mut recovered = found.next_run(is_new);
    // A server without peers has promised nothing to others, so it only must not use an epoch
    // twice.
    recovered.superblock.promised_epoch = recovered
        .superblock
        .promised_epoch
        .max(recovered.tail.zxid.epoch());
    Ok(recovered)
}

/// Returns whether a server has created the directory empty, and has had neither a leader nor a write
/// since.
fn is_pristine(found: &RecoveredLog) -> bool {
    let superblock = &found.superblock;
    // A restore, import, takeover or rebuild sets the log floor, and so does joining an ensemble.
    let is_as_formatted = found.is_empty() && superblock.log_floor == 0 && !superblock.after_damage;
    // The promises of a disk count only once it is a member.
    is_as_formatted && !superblock.member && !superblock.has_seen_peers()
}

fn peers_of(config: &Settings, superblock: Option<&Superblock>) -> Peers {
    let Some(ensemble) = &config.ensemble else {
        return Peers::None;
    };
    let mut others = ensemble
        .servers
        .iter()
        .filter(|peer| peer.id != config.server.id);
    if others.any(|peer| !peer.observer) {
        Peers::Listed
    } else if superblock.is_some_and(Superblock::has_seen_peers) {
        Peers::Seen
    } else {
        Peers::None
    }
}

/// Fails if ZooKeeper's files, or quarantined ones, hold data that this server would start without.
fn check_other_data(
    disk: &FileDisk,
    config: &Settings,
    inspected: &Result<RecoveredLog, RecoveryError>,
) -> Result<(), StartError> {
    match inspected {
        Ok(found) => {
            if found.is_empty() && found.superblock.after_damage {
                check_no_standalone_quarantine(disk, config)?;
            }
            check_zookeeper_is_older(&config.data, found)
        }
        Err(RecoveryError::Unformatted { directory }) => {
            if zookeeper_files(&config.data).next().is_some() {
                let directory = directory.clone();
                return Err(StartError::ZooKeeper { directory });
            }
            check_no_standalone_quarantine(disk, config)
        }
        Err(_) => Ok(()),
    }
}

/// Returns the error for files that no peer can replace, or ends the process with it.
fn refuse(
    disk: &FileDisk,
    config: &Settings,
    flaw: Flaw,
    inspected: Result<RecoveredLog, RecoveryError>,
) -> StartError {
    let remedy = match (&flaw, inspected) {
        (Flaw::Unreadable, Err(error)) => {
            explain_foreign_log(disk, &error);
            if let Some(record) = disk.acknowledged_records().into_iter().next() {
                tracing::error!("{}", disk.describe_flaw(&Flaw::Recorded(record)));
            }
            return error.into();
        }
        (Flaw::StaleLog(acknowledged), Ok(found)) => {
            return StartError::StaleLog {
                directory: config.data.dir.display().to_string(),
                log_dir: config.data.log_dir.display().to_string(),
                last: found.tail.zxid,
                acknowledged: *acknowledged,
            };
        }
        (Flaw::Recorded(record), _) => format!(
            "Start the server on those files. To start without the writes, delete {}",
            record.file.display()
        ),
        _ => "Move the files back with `mv -n`, which keeps the newer ones, and start the server there".into(),
    };
    logging::announce_fatal(format_args!(
        "{}. Nothing was changed. {remedy}. See docs/operating/recover-from-disaster.md#moved-directories",
        disk.describe_flaw(&flaw)
    ));
    std::process::exit(EXIT_CORRUPT.into())
}

/// Makes the first writes of this run, and reports the faults that recovery found.
pub(super) fn begin_run(disk: &FileDisk, recovered: &RecoveredLog) -> Result<(), StartError> {
    recovered.begin_run(disk)?;
    if recovered.corrupt_range.is_none() {
        disk.remove_acknowledged_records();
    }
    disk.watch_for_deletions(recovered)?;
    disk.forget_new()?;
    if let Some(corrupt_range) = &recovered.corrupt_range {
        tracing::error!(
            error = %corrupt_range,
            "log is corrupt; requesting a repair from the other servers"
        );
    }
    if let Some((file, offset)) = &recovered.cut {
        tracing::info!(
            path = %file,
            offset,
            "truncated a torn write at the end of the log; it held no acknowledged write"
        );
    }
    if let Some((file, bad)) = &recovered.fell_back {
        tracing::warn!(
            path = %file,
            error = %bad,
            "cannot use snapshot; recovering from an older snapshot and the log"
        );
    }
    Ok(())
}

/// Names the ways in which a log comes to belong to another superblock.
fn explain_foreign_log(disk: &FileDisk, error: &RecoveryError) {
    if !matches!(error, RecoveryError::Foreign { .. }) {
        return;
    }

    // A server that has started without its log volume has quarantined the superblock. Once the
    // volume is back, the log belongs to that one and not to the current one.
    if let Some(path) = disk.first_quarantine() {
        tracing::error!(
            path = %path.display(),
            "the log may belong to these quarantined files; if no quorum has its data, see \
             docs/operating/recover-from-disaster.md#rebuild-from-quarantined-files"
        );
    } else {
        tracing::error!(
            "if this volume was mounted under a running server, `falconer recover` can salvage it; \
             see docs/operating/recover-from-disaster.md#moved-directories"
        );
    }
}

fn quarantine(disk: &FileDisk, config: &Settings, cause: &str) -> Result<RecoveredLog, StartError> {
    let path = disk.quarantine()?;
    tracing::error!(
        error = %cause,
        path = %path.display(),
        "quarantined corrupt data files; fetching the data from the other servers"
    );
    format(disk, config, false)
}

fn format(disk: &FileDisk, config: &Settings, is_new: bool) -> Result<RecoveredLog, StartError> {
    if disk.has_quarantine() {
        format_after_loss(disk, config)
    } else {
        format_as(disk, config, false, is_new)
    }
}

/// Formats the directory of a server that has had data, and must not found an empty ensemble.
fn format_after_loss(disk: &FileDisk, config: &Settings) -> Result<RecoveredLog, StartError> {
    format_as(disk, config, true, false)
}

fn format_as(
    disk: &FileDisk,
    config: &Settings,
    after_damage: bool,
    bootstraps: bool,
) -> Result<RecoveredLog, StartError> {
    let format = FormatOptions {
        cluster: random()?,
        server: u64::from(config.server.id),
        disk_id: random()?,
        segment_bytes: SEGMENT_BYTES as u64,
        // In an ensemble a new directory does not vote yet: an earlier disk with this server id may
        // have made promises.
        member: config.ensemble.is_none(),
        after_damage,
        bootstraps,
    };
    recovery::format(disk, &format)?;
    Ok(recovery::sync_and_inspect(disk, || None)?.next_run(false))
}

fn check_server_id(config: &Settings, superblock: Option<&Superblock>) -> Result<(), StartError> {
    let id = config.server.id;
    match superblock.and_then(Superblock::bound_id) {
        Some(found) if config.ensemble.is_some() && found != u64::from(id) => {
            Err(StartError::OtherServer {
                directory: config.data.dir.display().to_string(),
                found,
                id,
            })
        }
        _ => Ok(()),
    }
}

/// Fails if a standalone server would start empty because of a quarantine. It has no peer to fetch
/// the data from.
fn check_no_standalone_quarantine(disk: &FileDisk, config: &Settings) -> Result<(), StartError> {
    match disk.quarantine_dir().filter(|_| config.ensemble.is_none()) {
        Some(path) => Err(StartError::Quarantined {
            path: path.display().to_string(),
        }),
        None => Ok(()),
    }
}

/// Fails if ZooKeeper has continued this history after a rollback. The files that an import leaves
/// behind are from an earlier epoch.
fn check_zookeeper_is_older(data: &DataSection, found: &RecoveredLog) -> Result<(), StartError> {
    let mut logs = zookeeper_files(data).flat_map(|(dir, files)| {
        files
            .logs
            .into_iter()
            .map(move |log| (dir.join(log.name), log.first))
    });
    match logs.find(|(_, first)| {
        !found.is_empty()
            && *first > found.tail.zxid
            && first.epoch() >= found.superblock.promised_epoch
    }) {
        Some((path, _)) => Err(StartError::ZooKeeperIsNewer {
            path: path.display().to_string(),
        }),
        None => Ok(()),
    }
}

/// Returns each directory that holds ZooKeeper's data files, with those files. Starting empty next
/// to them would look like total data loss.
fn zookeeper_files(data: &DataSection) -> impl Iterator<Item = (PathBuf, ZkDataFiles)> {
    let list = |dir: PathBuf| {
        let names = std::fs::read_dir(&dir)
            .ok()?
            .flatten()
            .filter_map(|entry| entry.file_name().into_string().ok());
        let files = ZkDataFiles::among(names.filter(|name| !is_data_file(name)));
        // Elsewhere, a name such as log.1 proves nothing by itself.
        let is_zookeeper = !files.snapshots.is_empty()
            || (!files.is_empty() && dir.ends_with(zookeeper::VERSION_DIR));
        is_zookeeper.then_some((dir, files))
    };
    // The configuration may name ZooKeeper's inner directory by mistake.
    [&data.dir, &data.log_dir]
        .into_iter()
        .flat_map(|dir| [dir.join(zookeeper::VERSION_DIR), dir.clone()])
        .filter_map(list)
}
