//! `falconer backup --follow`: keeps a directory of snapshots and transactions up to date. See
//! `archive` for its layout.

use super::archive::{BackupArchive, base_name, changes_name};
use super::coverage::{Coverage, CoveredRange, Observation};
use super::file_error;
use super::held_dir::{HeldDirectory, is_locked, leads_to};
use super::http_client::{AdminServer, HttpClient};
use super::metrics::BackupMetrics;
use super::moment::now_ms;
use super::replay::ChangesFile;
use super::retention::Retention;
use super::source::{BackupSource, confirm_current};
use super::take::{UNFINISHED, download, publish, sync_parent};
use crate::error::CliError;
use crate::output::CommandOutput;
use crate::storage::batch_reader::read_batch;
use crate::storage::private_files;
use clap::Args;
use falconer_admin::status::ServerStatus;
use falconer_runtime::logging::stderr_line;
use falconer_wire::batch::LogPosition;
use falconer_wire::zxid::Zxid;
use serde_json::json;
use std::fs::{self, File};
use std::io::{BufReader, Write};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Interval between requests for new transactions.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(50);
const FAILURE_REPORT_INTERVAL: Duration = Duration::from_secs(60);
const GROWING_AGE_MAX: Duration = Duration::from_secs(5);
const BUFFER_BYTES: usize = 1 << 20;

/// Options that apply only with `--follow`.
#[derive(Args, Debug)]
pub(super) struct FollowOptions {
    /// With --follow: how far back a restore must be able to go. The directory remembers it.
    /// Default for a new directory: 7d.
    #[arg(
        long,
        value_name = "TIME",
        value_parser = humantime::parse_duration,
        conflicts_with = "file"
    )]
    keep: Option<Duration>,
    /// With --follow: interval between full snapshots. A restore replays the transactions since the
    /// last one.
    #[arg(
        long,
        value_name = "TIME",
        default_value = "1d",
        value_parser = humantime::parse_duration,
        conflicts_with = "file"
    )]
    every: Duration,
    /// With --follow: serve the backup's lag to Prometheus at /metrics on this address.
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "file")]
    metrics_address: Option<String>,
}

/// Runs the backup until a signal arrives. `reopen` returns a new client if the TLS files have
/// changed.
pub(super) fn run(
    dir: &Path,
    http: HttpClient,
    reopen: impl FnMut() -> Option<Result<HttpClient, CliError>>,
    options: &FollowOptions,
    out: CommandOutput,
) -> Result<(), CliError> {
    let stop = private_files::stop_flag()?;
    let dir = Rc::new(HeldDirectory::lock(dir)?);
    let mut backup = ContinuousBackup::start(dir.clone(), http, options, out)
        .map_err(|error| dir.reword_error(error))?;
    drop(dir);
    backup
        .follow(&stop, reopen, options)
        .map_err(|error| backup.dir.reword_error(error))
}

/// Repeats the report of a lasting failure only now and then.
#[derive(Default)]
struct Outage {
    reported: Option<Instant>,
}

impl Outage {
    fn report(&mut self, message: std::fmt::Arguments<'_>) {
        if self
            .reported
            .is_none_or(|at| at.elapsed() >= FAILURE_REPORT_INTERVAL)
        {
            self.reported = Some(Instant::now());
            stderr_line!("{message}");
        }
    }

    /// Returns true if a failure had been reported.
    fn end(&mut self) -> bool {
        self.reported.take().is_some()
    }
}

/// Returns whether a running backup has recently extended `dir`.
pub(super) fn is_growing(dir: &Path) -> bool {
    // The coverage is not written during a long download.
    let is_active = |file: fs::DirEntry| {
        let age = file
            .metadata()
            .and_then(|file| file.modified())
            .map(|time| time.elapsed().unwrap_or_default());
        age.is_ok_and(|age| age < GROWING_AGE_MAX)
            || file
                .path()
                .extension()
                .is_some_and(|extension| extension == UNFINISHED)
    };
    is_locked(dir) && fs::read_dir(dir).is_ok_and(|files| files.flatten().any(is_active))
}

/// Deletes the downloads of killed processes. Returns true if the directory holds a snapshot.
fn clean_up(dir: &Path) -> Result<bool, CliError> {
    let mut has_base = false;
    for entry in fs::read_dir(dir).map_err(file_error(dir))? {
        let path = entry?.path();
        match path.extension().and_then(|extension| extension.to_str()) {
            Some(UNFINISHED) => fs::remove_file(&path).map_err(file_error(&path))?,
            Some("base") => has_base = true,
            _ => {}
        }
    }
    Ok(has_base)
}

struct ContinuousBackup {
    dir: Rc<HeldDirectory>,
    source: BackupSource,
    changes: ChangesWriter,
    coverage: Coverage,
    retention: Retention,
    metrics: Arc<BackupMetrics>,
    out: CommandOutput,
    /// Lasts while the operator's path does not lead to `dir`.
    displacement: Outage,
    /// When a snapshot last failed to reach the directory that the path leads to instead.
    failed_move: Option<Instant>,
}

impl ContinuousBackup {
    fn start(
        dir: Rc<HeldDirectory>,
        http: HttpClient,
        options: &FollowOptions,
        mut out: CommandOutput,
    ) -> Result<ContinuousBackup, CliError> {
        let mut coverage = Coverage::read(dir.path());
        let metrics = BackupMetrics::new(
            coverage
                .latest()
                .map_or_else(now_ms, |latest| latest.time_ms),
        );
        options
            .metrics_address
            .iter()
            .try_for_each(|address| metrics.clone().serve(address))?;
        if !clean_up(dir.path())? {
            let (_, range) = http.on_any_server(|server| {
                save_base(&dir, server, &server.status()?, None, &mut out)
            })?;
            coverage = Coverage::default();
            coverage.start_range(range);
        }
        let archive = BackupArchive::open(dir.path())?;
        let mut source = BackupSource::new(http, archive.newest().cluster);

        // Comes before any write, because the disk may be full. The backup of another ensemble may be
        // all that is left of it.
        let mut retention = Retention::open(&archive, options.keep);
        if source.is_own_backup() {
            retention.apply(&dir, &mut coverage, &mut out)?;
        }
        let changes = ChangesWriter::resume(&dir, &BackupArchive::open(dir.path())?)?;
        let shown = dir.named().display();
        let zxid = changes.end.zxid;
        out.result(
            &json!({ "directory": shown.to_string(), "followed_from_zxid": zxid.to_string() }),
            format_args!(
                "{shown}: following from zxid {zxid}; stop with Ctrl-C, the next start resumes"
            ),
        )?;
        Ok(ContinuousBackup {
            dir,
            source,
            changes,
            coverage,
            retention,
            metrics,
            out,
            displacement: Outage::default(),
            failed_move: None,
        })
    }

    fn follow(
        &mut self,
        stop: &AtomicBool,
        mut reopen: impl FnMut() -> Option<Result<HttpClient, CliError>>,
        options: &FollowOptions,
    ) -> Result<(), CliError> {
        let mut outage = Outage::default();
        while !stop.load(Ordering::Relaxed) {
            match reopen() {
                None => {}
                Some(Ok(http)) => {
                    self.source.http = http;
                    stderr_line!("reloaded the TLS files");
                }
                Some(Err(error)) => stderr_line!(
                    "cannot use the changed TLS files; keeping the previous ones: {error}"
                ),
            }
            match self.step(options) {
                Ok(()) if outage.end() => stderr_line!(
                    "reconnected; the backup is complete up to zxid {}",
                    self.changes.end.zxid
                ),
                Ok(()) => {}
                Err(CliError::NoServer(why)) => outage.report(format_args!(
                    "no server can continue the backup: {}; retrying",
                    self.dir.reword(&why)
                )),
                Err(error) => return Err(error),
            }
            let until = Instant::now() + POLL_INTERVAL;
            while !stop.load(Ordering::Relaxed) && Instant::now() < until {
                thread::sleep(STOP_CHECK_INTERVAL);
            }
        }
        // Saves the transactions up to the signal, if a server responds in time.
        match self.poll() {
            Err(CliError::NoServer(why) | CliError::Gone(why)) => {
                stderr_line!(
                    "stopping at zxid {}, which may not be the latest: {}",
                    self.changes.end.zxid,
                    self.dir.reword(&why)
                );
                Ok(())
            }
            done => done,
        }
    }

    /// Moves on to the directory that the operator's path leads to, if that has changed. While that
    /// is impossible, the backup continues where it is, and its lag grows.
    fn follow_path(&mut self) {
        if self.dir.is_displaced()
            && let Err(error) = self.start_anew()
        {
            self.displacement.report(format_args!(
                "{} no longer leads to the directory of this backup, and gets no new one: {error}. \
                 The backup continues where it began, and counts as lagging; undo the move, mount \
                 or link, or restart the backup",
                self.dir.named().display()
            ));
            return;
        }
        self.displacement.end();
    }

    fn start_anew(&mut self) -> Result<(), CliError> {
        // A volume that is too small would otherwise cost the servers one snapshot after another.
        if self
            .failed_move
            .is_some_and(|at| at.elapsed() < FAILURE_REPORT_INTERVAL)
        {
            return Err(CliError::Failed("the last attempt has failed".into()));
        }
        let dir = self.dir.lock_successor()?;
        // The old directory ends with every transaction up to the change.
        if let Err(unreachable @ CliError::NoServer(_)) = self.poll() {
            return Err(unreachable);
        }
        let cluster = Some(self.source.cluster());
        let (changes, range) = self
            .source
            .download(self.changes.end, |server, status| {
                save_base(&dir, server, status, cluster, &mut self.out)
            })
            .and_then(|(start, range)| Ok((ChangesWriter::create(dir.path(), start)?, range)))
            .map_err(|error| dir.reword_error(error))
            .inspect_err(|_| self.failed_move = Some(Instant::now()))?;
        stderr_line!(
            "{} no longer leads to the directory of this backup, so a new backup has started there \
             at zxid {}; earlier states remain in the old directory",
            dir.named().display(),
            changes.end.zxid
        );
        self.dir = Rc::new(dir);
        self.changes = changes;
        self.coverage = Coverage::default();
        self.coverage.start_range(range);
        self.retention = self.retention.for_successor();
        Ok(())
    }

    fn step(&mut self, options: &FollowOptions) -> Result<(), CliError> {
        self.follow_path();
        if self.source.is_own_backup() {
            self.retention
                .apply(&self.dir, &mut self.coverage, &mut self.out)?;
        }

        // Batches that are appended to a moved or deleted file would be missing from the backup.
        if !leads_to(&self.changes.path, &self.changes.file) {
            stderr_line!(
                "{} was moved, deleted or replaced; downloading its transactions again",
                self.dir.shown(&self.changes.path).display()
            );
            self.changes =
                ChangesWriter::resume(&self.dir, &BackupArchive::open(self.dir.path())?)?;
        }

        match self.poll() {
            Err(CliError::Gone(_)) => self.continue_after_gap()?,
            done => done?,
        }
        if BackupArchive::open(self.dir.path())?.newest().age() >= options.every {
            self.save_base()?;
            // The batches up to the new snapshot go to the old file, so that there is no gap.
            match self.poll() {
                Err(CliError::Gone(_)) => self.continue_after_gap()?,
                done => done.and_then(|()| {
                    ChangesWriter::create(self.dir.path(), self.changes.end)
                        .map(|next| self.changes = next)
                })?,
            }
        }
        self.source.reset_timeout();
        Ok(())
    }

    /// Saves the new batches, and records that the backup is complete.
    fn poll(&mut self) -> Result<(), CliError> {
        let (local_ms, time_ms) = self.source.download(self.changes.end, |server, status| {
            let local_ms = now_ms();
            let confirmed = confirm_current(server).and_then(|()| server.status());
            // A server without a quorum still has committed batches to offer.
            self.changes.append_from(server)?;
            check_holds(server, self.changes.end.zxid, confirmed?.zxid)?;
            Ok((local_ms, status.now_ms))
        })?;
        self.coverage.extend_to(Observation {
            zxid: self.changes.end.zxid,
            time_ms,
        });
        self.coverage.write(self.dir.path(), local_ms)?;
        // A restore reads the operator's path, so only a backup that is found there counts.
        if !self.dir.is_displaced() {
            self.metrics.set_complete(local_ms);
        }
        Ok(())
    }

    fn continue_after_gap(&mut self) -> Result<(), CliError> {
        let local_ms = now_ms();
        let (position, range) = self.save_base()?;
        stderr_line!(
            "the servers have purged their log after zxid {}: continuing from a new snapshot at \
             zxid {}; points in the gap cannot be restored",
            self.changes.end.zxid,
            position.zxid
        );
        self.metrics.count_gap();
        self.coverage.start_range(range);
        self.changes = ChangesWriter::create(self.dir.path(), position)?;
        self.coverage.write(self.dir.path(), local_ms)
    }

    fn save_base(&mut self) -> Result<(LogPosition, CoveredRange), CliError> {
        let cluster = Some(self.source.cluster());
        self.source.download(self.changes.end, |server, status| {
            save_base(&self.dir, server, status, cluster, &mut self.out)
        })
    }
}

/// A time is covered only once the backup holds what the server had applied when a quorum confirmed
/// it. A response that ends regularly is no proof of that.
fn check_holds(server: &AdminServer<'_>, saved: Zxid, confirmed: Zxid) -> Result<(), CliError> {
    if saved >= confirmed {
        return Ok(());
    }
    Err(CliError::NoServer(format!(
        "{} is at zxid {confirmed}, but has sent its log only up to {saved}",
        server.url()
    )))
}

/// Saves a snapshot, provided that it belongs to `cluster`.
fn save_base(
    dir: &HeldDirectory,
    server: &AdminServer<'_>,
    status: &ServerStatus,
    cluster: Option<u128>,
    out: &mut CommandOutput,
) -> Result<(LogPosition, CoveredRange), CliError> {
    confirm_current(server)?;
    let (file, base, verified) = download(server.get("/backup")?, &dir.path().join("new"), false)?;
    if cluster.is_some_and(|cluster| cluster != base.cluster) {
        return Err(CliError::NoServer(format!(
            "{} sent a snapshot of another ensemble",
            server.url()
        )));
    }
    let path = dir.path().join(base_name(verified.zxid));
    let after_ms = server.status()?.now_ms;
    publish(file, &path, true)?;

    let path = dir.shown(&path);
    out.result(
        &verified.record(&path),
        format_args!(
            "{}: {} nodes as of zxid {}",
            path.display(),
            verified.nodes,
            verified.zxid
        ),
    )?;
    // The server took the snapshot at an unknown time in between. It has every earlier write, and
    // no later one.
    let before = Observation {
        zxid: verified.zxid,
        time_ms: status.now_ms,
    };
    let after = Observation {
        time_ms: after_ms,
        ..before
    };
    Ok((
        base.position,
        CoveredRange {
            first: after,
            last: before,
        },
    ))
}

/// The `.changes` file that batches are appended to.
struct ChangesWriter {
    file: File,
    path: PathBuf,
    /// Position of the last saved batch.
    end: LogPosition,
}

impl ChangesWriter {
    fn create(dir: &Path, start: LogPosition) -> Result<ChangesWriter, CliError> {
        ChangesWriter::open(dir.join(changes_name(start.zxid)), start)
    }

    fn open(path: PathBuf, end: LogPosition) -> Result<ChangesWriter, CliError> {
        let file = private_files::options()
            .append(true)
            .create(true)
            .open(&path)
            .map_err(file_error(&path))?;
        sync_parent(&path)?;
        Ok(ChangesWriter { file, path, end })
    }

    /// Continues after the last valid batch, even if a snapshot is newer: the servers may still
    /// have the batches in between.
    fn resume(dir: &HeldDirectory, archive: &BackupArchive) -> Result<ChangesWriter, CliError> {
        if let Some((_, path)) = archive.changes.last()
            && let Some(end) = truncate_partial_write(dir, path)?
        {
            return ChangesWriter::open(path.clone(), end);
        }
        let last_start = archive.changes.last().map(|(start, _)| *start);
        let base = archive
            .bases
            .iter()
            .rfind(|base| Some(base.position.zxid) <= last_start)
            .unwrap_or(archive.newest());
        let mut batches = archive.after(base);
        while batches.next()?.is_some() {}
        ChangesWriter::create(&archive.path, batches.at())
    }

    /// Downloads the new batches and fsyncs them.
    fn append_from(&mut self, server: &AdminServer<'_>) -> Result<(), CliError> {
        let start = self.end;
        let url = server.url();
        let download = server.get(&format!(
            "/backup/changes?after={:x}-{:x}",
            start.zxid, start.chain
        ))?;
        let mut source = BufReader::with_capacity(BUFFER_BYTES, download);
        let done = loop {
            match read_batch(&mut source) {
                Ok(Some(batch)) if batch.header().prev_chain != self.end.chain => {
                    break Err(CliError::Failed(format!(
                        "the history of {url} diverges after zxid {}; this backup ends there",
                        self.end.zxid
                    )));
                }
                Ok(Some(batch)) => {
                    self.file
                        .write_all(batch.bytes())
                        .map_err(file_error(&self.path))?;
                    self.end = batch.position();
                }
                Ok(None) => break Ok(()),
                Err(error) => break Err(CliError::NoServer(format!("{url}: {error}"))),
            }
        };
        if self.end != start {
            self.file.sync_data().map_err(file_error(&self.path))?;
        }
        done
    }
}

/// Truncates the file after its last valid batch, and returns the position of that batch. The rest
/// is downloaded again.
fn truncate_partial_write(
    dir: &HeldDirectory,
    path: &Path,
) -> Result<Option<LogPosition>, CliError> {
    let mut file = ChangesFile::open(path)?;
    let mut end = None;
    loop {
        match file.next() {
            Ok(Some(batch)) => end = Some(batch.position()),
            Ok(None) => break,
            Err(CliError::Damaged(why)) => {
                stderr_line!("{}; downloading the rest again", dir.reword(&why));
                break;
            }
            Err(error) => return Err(error),
        }
    }
    let whole = private_files::options()
        .open(path)
        .map_err(file_error(path))?;
    whole
        .set_len(file.offset)
        .and_then(|()| whole.sync_all())
        .map_err(file_error(path))?;
    Ok(end)
}
