//! Read-only access to one ZooKeeper server's data directory, for `import`. Lists its files, finds
//! its last zxid and detects a process that still has them open.

use falconer_runtime::logging::stderr_line;
use falconer_wire::zxid::Zxid;
use falconer_zookeeper as zookeeper;
use falconer_zookeeper::{ImportWarning, VERSION_DIR, ZkDataFiles, ZkHistory, ZkLoadError};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Interval between progress messages.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);

/// One server's files.
pub(crate) struct ImportSource {
    /// The directory as given on the command line.
    pub name: String,
    files: ZkDataFiles,
    paths: BTreeMap<String, PathBuf>,
    data_dir: PathBuf,
    /// From `myid`.
    server_id: Option<u16>,
    /// From `currentEpoch`, which a standalone server does not have.
    current_epoch: Option<u32>,
    last: Zxid,
}

impl ImportSource {
    /// Opens `DATADIR` or `DATADIR,LOGDIR` and finds the last zxid.
    pub(crate) fn open(name: &str) -> Result<ImportSource, String> {
        let data_dir = Path::new(name.split_once(',').map_or(name, |(data, _)| data));
        let server_id = fs::read_to_string(data_dir.join("myid")).ok();
        let mut source = ImportSource {
            name: name.into(),
            files: ZkDataFiles::default(),
            paths: BTreeMap::new(),
            data_dir: data_dir.canonicalize().unwrap_or_else(|_| data_dir.into()),
            server_id: server_id.and_then(|text| text.trim().parse().ok()),
            current_epoch: None,
            last: Zxid::ZERO,
        };
        for dir in name.split(',').map(Path::new) {
            source
                .add(dir)
                .map_err(|error| format!("{}: {error}", dir.display()))?;
        }
        source.files = ZkDataFiles::among(source.paths.keys().cloned());
        if source.files.is_empty() {
            return Err(format!(
                "{name}: no ZooKeeper snapshots or transaction logs found"
            ));
        }
        source.last = zookeeper::last_zxid(&source.files, &mut |file| source.read(file, false))
            .map_err(|failure| source.explain(&failure))?;
        Ok(source)
    }

    fn add(&mut self, dir: &Path) -> io::Result<()> {
        let inner = dir.join(VERSION_DIR);
        let dir = if inner.is_dir() {
            inner
        } else {
            dir.to_path_buf()
        };
        for entry in fs::read_dir(&dir)? {
            let entry = entry?;
            if let Ok(name) = entry.file_name().into_string() {
                self.paths.insert(name, entry.path());
            }
        }
        if let Ok(text) = fs::read_to_string(dir.join("currentEpoch")) {
            let epoch = text
                .trim()
                .parse()
                .map_err(|_| io::Error::other("currentEpoch does not contain a number"))?;
            self.current_epoch = Some(epoch);
        }
        Ok(())
    }

    /// Returns the key that leader election compares. Among a majority, the highest-ranked server
    /// has every acknowledged write.
    pub(crate) fn rank(&self) -> (u32, Zxid) {
        (self.epoch(), self.last)
    }

    pub(super) fn epoch(&self) -> u32 {
        self.current_epoch.unwrap_or(0).max(self.last.epoch())
    }

    /// Returns whether the server has been a member of an ensemble.
    pub(super) fn is_of_ensemble(&self) -> bool {
        self.current_epoch.is_some()
    }

    pub(super) fn server_id(&self) -> Option<u16> {
        self.server_id
    }

    pub(super) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    pub(super) fn has_logs(&self) -> bool {
        !self.files.logs.is_empty()
    }

    /// Names the usual reason why there is no transaction log.
    pub(super) fn missing_log_advice(&self) -> String {
        format!(
            "{} contains no transaction log. If ZooKeeper has a dataLogDir, pass --from {},LOGDIR",
            self.name,
            falconer_wire::shell::quote(self.data_dir.display())
        )
    }

    /// Loads the server's state, with any warnings about it.
    pub(crate) fn load(&self) -> Result<ZkHistory, String> {
        let mut history = zookeeper::load(&self.files, &mut |file| self.read(file, true))
            .map_err(|failure| self.explain(&failure))?;
        history.doubts.extend(self.find_open_process());
        Ok(history)
    }

    fn read(&self, file: &str, show: bool) -> io::Result<Box<dyn Read>> {
        let file = File::open(&self.paths[file])?;
        let total = file.metadata()?.len();
        let shown = show.then(Instant::now);
        Ok(Box::new(ProgressReader {
            file,
            name: self.name.clone(),
            total,
            done: 0,
            shown,
        }))
    }

    fn explain(&self, failure: &ZkLoadError) -> String {
        let hint = "; if this server is part of an ensemble, import from the other servers";
        format!("{}: {failure}{hint}", self.name)
    }

    /// Looks for a process that has one of the files open. Finds only processes that the current
    /// user may inspect.
    fn find_open_process(&self) -> Option<ImportWarning> {
        let paths: Vec<PathBuf> = self
            .paths
            .values()
            .filter_map(|path| path.canonicalize().ok())
            .collect();
        let processes = fs::read_dir("/proc").ok()?.flatten();
        let pids = processes
            .filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok())
            .filter(|pid| *pid != std::process::id());
        pids.into_iter().find_map(|pid| {
            let open = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
            let file = open
                .filter_map(|link| fs::read_link(link.path()).ok())
                .find(|path| paths.contains(path))?;
            Some(ImportWarning::Running {
                file: file.display().to_string(),
                pid,
            })
        })
    }
}

/// A file reader that reports its progress.
struct ProgressReader {
    file: File,
    name: String,
    total: u64,
    done: u64,
    /// Time of the last report; `None` disables reporting.
    shown: Option<Instant>,
}

impl Read for ProgressReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read(into)?;
        self.done += len as u64;
        if let Some(shown) = self.shown.filter(|shown| shown.elapsed() > PROGRESS_EVERY) {
            stderr_line!(
                "reading {}: {} of {} MB",
                self.name,
                self.done >> 20,
                self.total >> 20
            );
            self.shown = Some(shown + shown.elapsed());
        }
        Ok(len)
    }
}
