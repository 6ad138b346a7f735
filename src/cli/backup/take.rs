//! `falconer backup`: saves the tree of a running server to a file, or continuously to a directory.
//!
//! A snapshot gets its final name only after it has been fsynced and verified.

use super::admin_port::HttpArguments;
use super::archive::{BackupArchive, ChangesFile, base_name, changes_name, check_base};
use super::http_client::HttpClient;
use crate::batch_reader::read_batch;
use crate::client::OutputFormat;
use crate::error::CliError;
use crate::output::CommandOutput;
use crate::progress::ByteProgress;
use clap::Args;
use falconer_runtime::logging::tell_line;
use falconer_wire::batch::LogPosition;
use serde_json::json;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

/// Interval between requests for new transactions.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);
/// Interval between attempts while no server responds.
const RETRY_EVERY: Duration = Duration::from_secs(5);
const CHUNK_BYTES: usize = 1 << 20;
const LOCK: &str = "lock";

/// Back up all data of a running ensemble.
#[derive(Args, Debug)]
pub struct Backup {
    /// File to write.
    #[arg(value_name = "FILE", required_unless_present = "follow")]
    file: Option<PathBuf>,
    /// Replace an existing file. It is kept until the new backup is complete.
    #[arg(long, conflicts_with = "follow")]
    overwrite: bool,
    /// Back up continuously into this directory until stopped, for point-in-time restore.
    #[arg(long, value_name = "DIR", conflicts_with = "file")]
    follow: Option<PathBuf>,
    /// With --follow: how far back a restore must be able to go.
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = humantime::parse_duration)]
    keep: Duration,
    /// With --follow: interval between full snapshots. A restore replays the transactions since the last one.
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = humantime::parse_duration)]
    every: Duration,
    #[command(flatten)]
    format: OutputFormat,
    #[command(flatten)]
    server: HttpArguments,
}

impl Backup {
    pub fn run(&self) -> Result<(), CliError> {
        let (http, mut out) = (self.server.open()?, CommandOutput::new(self.format.json, false));
        if !http.chroot().is_empty() {
            tell_line!("a backup contains the whole tree, not only the chroot {}", http.chroot());
        }
        let Some(dir) = &self.follow else {
            let file = self.file.as_ref().expect("clap requires FILE or --follow");
            return take(&http, file, self.overwrite, &mut out);
        };
        ContinuousBackup::open(dir, &http, out)?.run(self.keep, self.every)
    }
}

fn take(http: &HttpClient, file: &Path, overwrite: bool, out: &mut CommandOutput) -> Result<(), CliError> {
    if !overwrite && file.exists() {
        return Err(CliError::Failed(format!("{} already exists; --overwrite replaces it", file.display())));
    }
    let start = Instant::now();
    let checked = save(http, file, true)?;
    let (mib, seconds) = (checked.bytes as f64 / f64::from(1 << 20), start.elapsed().as_secs_f64());
    let (nodes, sessions, zxid) = (checked.nodes, checked.sessions, checked.zxid);
    out.result(
        &checked.record(file),
        format_args!(
            "{}: {nodes} nodes and {sessions} sessions as of zxid {zxid}, {mib:.1} MiB in {seconds:.1} s, verified",
            file.display()
        ),
    )
}

fn at(path: &Path) -> impl Fn(std::io::Error) -> CliError {
    move |error| CliError::Failed(format!("{}: {error}", path.display()))
}

fn sync_parent(path: &Path) -> Result<(), CliError> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(at(dir))
}

/// Downloads and verifies a snapshot, then renames it to `file`.
fn save(http: &HttpClient, file: &Path, show: bool) -> Result<super::archive::VerifiedBase, CliError> {
    let unfinished = PathBuf::from(format!("{}.unfinished", file.display()));
    let saved = fetch(http, &unfinished, show).and_then(|()| {
        let mut progress = ByteProgress::new("checked", show);
        check_base(&unfinished, |bytes| progress.add(bytes))
    });
    let saved = match saved {
        Ok(checked) => fs::rename(&unfinished, file).map_err(at(file)).map(|()| checked),
        Err(error) => Err(error),
    };
    if saved.is_err() {
        // The file may not have been created.
        let _ = fs::remove_file(&unfinished);
    }
    sync_parent(file)?;
    saved
}

fn fetch(http: &HttpClient, path: &Path, show: bool) -> Result<(), CliError> {
    let mut download = http.get("/backup")?;
    let mut file = private().truncate(true).open(path).map_err(at(path))?;
    let (mut progress, mut chunk) = (ByteProgress::new("saved", show), vec![0; CHUNK_BYTES]);
    loop {
        let len = download.read(&mut chunk).map_err(|error| CliError::NoServer(error.to_string()))?;
        if len == 0 {
            return file.sync_all().map_err(at(path));
        }
        file.write_all(&chunk[..len]).map_err(at(path))?;
        progress.add(len as u64);
    }
}

/// Options for a file that only its owner can read: a backup holds all client secrets.
fn private() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).create(true).mode(0o600);
    options
}

/// State of `backup --follow`.
struct ContinuousBackup<'o> {
    dir: PathBuf,
    http: &'o HttpClient,
    /// Position of the last saved batch.
    at: LogPosition,
    /// The file that batches are appended to.
    changes: File,
    changes_path: PathBuf,
    stop: Arc<AtomicBool>,
    out: CommandOutput,
    _lock: File,
}

impl<'o> ContinuousBackup<'o> {
    fn open(dir: &Path, http: &'o HttpClient, mut out: CommandOutput) -> Result<ContinuousBackup<'o>, CliError> {
        use std::os::unix::fs::DirBuilderExt;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(at(dir))?;
        let lock = private().open(dir.join(LOCK)).map_err(at(dir))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(CliError::Failed(format!("{}: another process is writing to this backup", dir.display())));
            }
            Err(TryLockError::Error(error)) => return Err(at(dir)(error)),
        }
        let stop = Arc::new(AtomicBool::new(false));
        [SIGINT, SIGTERM].into_iter().try_for_each(|signal| flag::register(signal, stop.clone()).map(drop))?;
        let (at, changes_path) = match resume_point(dir)? {
            Some(found) => found,
            None => save_base(dir, http, &mut out)?,
        };
        let changes = append_to(&changes_path)?;
        Ok(ContinuousBackup { dir: dir.into(), http, at, changes, changes_path, stop, out, _lock: lock })
    }

    fn run(mut self, keep: Duration, every: Duration) -> Result<(), CliError> {
        let (dir, zxid) = (self.dir.display(), self.at.zxid);
        self.out.result(
            &json!({ "directory": dir.to_string(), "followed_from_zxid": zxid.to_string() }),
            format_args!("{dir}: following from zxid {zxid}; stop with Ctrl-C, the next start resumes"),
        )?;
        let mut silent = false;
        while !self.stop.load(Ordering::Relaxed) {
            let pause = match self.step(keep, every) {
                Ok(()) => {
                    if std::mem::take(&mut silent) {
                        tell_line!("reconnected; the backup is complete up to zxid {}", self.at.zxid);
                    }
                    FOLLOW_EVERY
                }
                Err(CliError::NoServer(why)) => {
                    if !std::mem::replace(&mut silent, true) {
                        tell_line!("no server answers: {why}; retrying every {} s", RETRY_EVERY.as_secs());
                    }
                    RETRY_EVERY
                }
                Err(error) => return Err(error),
            };
            let until = Instant::now() + pause;
            while !self.stop.load(Ordering::Relaxed) && Instant::now() < until {
                thread::sleep(Duration::from_millis(50));
            }
        }
        Ok(())
    }

    fn step(&mut self, keep: Duration, every: Duration) -> Result<(), CliError> {
        match self.catch_up() {
            Err(CliError::Gone(_)) => {
                tell_line!(
                    "the server has purged its log after zxid {}: taking a new snapshot; points in the gap cannot be restored",
                    self.at.zxid
                );
                self.renew()?;
            }
            done => done?,
        }
        let archive = BackupArchive::open(&self.dir)?;
        if age(archive.bases.last().and_then(|base| base.path.as_deref())) >= every {
            self.renew()?;
            prune(&BackupArchive::open(&self.dir)?, keep, &mut self.out)?;
        }
        Ok(())
    }

    /// Downloads the new batches and fsyncs them.
    fn catch_up(&mut self) -> Result<(), CliError> {
        let download = self.http.get(&format!("/backup/changes?after={:x}-{:x}", self.at.zxid, self.at.chain))?;
        let (mut source, mut written) = (BufReader::with_capacity(CHUNK_BYTES, download), false);
        let broken = loop {
            match read_batch(&mut source) {
                Ok(Some(batch)) => {
                    if batch.header().prev_chain != self.at.chain {
                        return Err(CliError::Failed(format!(
                            "the server's history diverges after zxid {}; this backup ends there",
                            self.at.zxid
                        )));
                    }
                    self.changes.write_all(batch.bytes()).map_err(at(&self.changes_path))?;
                    self.at = batch.position();
                    written = true;
                }
                Ok(None) => break None,
                Err(error) => break Some(error),
            }
        };
        if written {
            self.changes.sync_data().map_err(at(&self.changes_path))?;
        }
        broken.map_or(Ok(()), |error| Err(CliError::NoServer(error.to_string())))
    }

    /// Saves a new base and starts a new changes file. Batches up to the base still go to the old file, so that there is no gap.
    fn renew(&mut self) -> Result<(), CliError> {
        let (position, _) = save_base(&self.dir, self.http, &mut self.out)?;
        match self.catch_up() {
            Err(CliError::Gone(_)) => self.at = position,
            done => done?,
        }
        self.changes_path = self.dir.join(changes_name(self.at.zxid));
        self.changes = append_to(&self.changes_path)?;
        Ok(())
    }
}

fn append_to(path: &Path) -> Result<File, CliError> {
    let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path).map_err(at(path))?;
    sync_parent(path)?;
    Ok(file)
}

fn age(path: Option<&Path>) -> Duration {
    let written = path.and_then(|path| fs::metadata(path).ok()?.modified().ok());
    written.map_or(Duration::MAX, |written| SystemTime::now().duration_since(written).unwrap_or_default())
}

/// Saves a base. Returns its position and the path for the changes that follow it.
fn save_base(dir: &Path, http: &HttpClient, out: &mut CommandOutput) -> Result<(LogPosition, PathBuf), CliError> {
    let path = dir.join("new");
    let checked = save(http, &path, false)?;
    let base = dir.join(base_name(checked.zxid));
    fs::rename(&path, &base).map_err(at(&base))?;
    sync_parent(&base)?;
    let archive = BackupArchive::open(&base)?;
    let position = archive.bases[0].position;
    out.result(&checked.record(&base), format_args!("{}: {} nodes as of zxid {}", base.display(), checked.nodes, checked.zxid))?;
    Ok((position, dir.join(changes_name(position.zxid))))
}

/// Returns the position and the changes file at which to resume, after truncating a partial write. `None` if there is no backup yet.
fn resume_point(dir: &Path) -> Result<Option<(LogPosition, PathBuf)>, CliError> {
    let is_base = |entry: fs::DirEntry| entry.file_name().to_string_lossy().ends_with(".base");
    if !fs::read_dir(dir).map_err(at(dir))?.flatten().any(is_base) {
        return Ok(None);
    }
    let archive = BackupArchive::open(dir)?;
    if let Some((_, path)) = archive.changes.last() {
        truncate_partial_write(path)?;
    }
    let mut changes = archive.after(archive.bases.last().expect("an archive has a base"));
    while changes.next()?.is_some() {}
    let position = changes.at();
    let last = archive.changes.last().filter(|(begins, _)| *begins <= position.zxid && *begins >= archive.bases[0].position.zxid);
    Ok(Some((position, last.map_or_else(|| dir.join(changes_name(position.zxid)), |(_, path)| path.clone()))))
}

/// Truncates the file after its last valid batch; the rest is downloaded again.
fn truncate_partial_write(path: &Path) -> Result<(), CliError> {
    let mut file = ChangesFile::open(path)?;
    loop {
        match file.next() {
            Ok(Some(_)) => {}
            Ok(None) => break,
            Err(CliError::Damaged(why)) => {
                tell_line!("{why}; downloading the rest again");
                break;
            }
            Err(error) => return Err(error),
        }
    }
    let whole = OpenOptions::new().write(true).open(path).map_err(at(path))?;
    whole.set_len(file.offset).and_then(|()| whole.sync_all()).map_err(at(path))
}

/// Deletes the files that no restore within `keep` needs.
fn prune(archive: &BackupArchive, keep: Duration, out: &mut CommandOutput) -> Result<(), CliError> {
    let is_old = |base: &&super::archive::BaseSnapshot| age(base.path.as_deref()) >= keep;
    let Some(needed) = archive.bases.iter().rev().find(is_old) else { return Ok(()) };
    let old_bases = archive.bases.iter().filter(|base| base.position.zxid < needed.position.zxid).filter_map(|base| base.path.clone());
    let first = archive.changes.iter().rposition(|(begins, _)| *begins <= needed.position.zxid).unwrap_or(0);
    let old_changes = archive.changes[..first].iter().map(|(_, path)| path.clone());
    for path in old_bases.chain(old_changes) {
        fs::remove_file(&path).map_err(at(&path))?;
        let file = path.display();
        out.result(&json!({ "deleted": file.to_string() }), format_args!("{file}: deleted, older than --keep"))?;
    }
    Ok(())
}
