//! The checkpoint file of `watch`, which records how far the feed has been processed.
//!
//! The file is replaced atomically and durably. A lock on `FILE.lock` keeps a second process from
//! handling the same changes.

use crate::error::CliError;
use crate::storage::private_files;
use falconer_client::parse_feed_start;
use falconer_runtime::os::FileReplacement;
use falconer_wire::feed::FeedStart;
use falconer_wire::zxid::Zxid;
use serde::{Deserialize, Serialize};
use std::fmt::Display;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Record {
    path: String,
    recursive: bool,
    /// A position or a zxid.
    after: String,
    #[serde(default)]
    done: usize,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    of: Option<Zxid>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    in_snapshot: bool,
}

/// Work at a checkpoint's position that has started but not finished.
#[derive(Clone, Copy)]
pub(super) enum Unfinished {
    /// The snapshot at the position.
    Snapshot,
    /// The transaction `of`, whose first `done` changes are finished.
    Transaction { of: Zxid, done: usize },
}

pub(super) struct Checkpoint {
    file: PathBuf,
    path: String,
    recursive: bool,
    _lock: File,
}

impl Checkpoint {
    /// Locks the checkpoint of the feed of `path`. The file need not exist.
    pub(super) fn lock(file: &Path, path: &str, recursive: bool) -> Result<Checkpoint, CliError> {
        let lock = private_files::options()
            .create(true)
            .custom_flags(libc::O_NOFOLLOW)
            .open(file.with_added_extension("lock"));
        let lock = lock.map_err(|error| failed(file, error))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => failed(file, "another process is using it"),
            TryLockError::Error(error) => failed(file, error),
        })?;
        Ok(Checkpoint {
            file: file.into(),
            path: path.into(),
            recursive,
            _lock: lock,
        })
    }

    /// Returns the start of the feed and the unfinished work, or `None` if the file does not exist.
    pub(super) fn load(&self) -> Result<Option<(FeedStart, Option<Unfinished>)>, CliError> {
        let text = match fs::read(&self.file) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            text => text.map_err(|error| failed(&self.file, error))?,
        };
        let invalid = |why: &dyn Display| {
            CliError::Usage(format!(
                "{} is not a checkpoint file: {why}",
                self.file.display()
            ))
        };
        let Record {
            path,
            recursive,
            after,
            done,
            of,
            in_snapshot,
        } = serde_json::from_slice(&text).map_err(|error| invalid(&error))?;
        if path != self.path || recursive != self.recursive {
            let file = self.file.display();
            let flag = if recursive { "-R " } else { "" };
            return Err(CliError::Usage(format!(
                "{file} is the checkpoint of `watch {flag}{path}`; use another file"
            )));
        }
        let unfinished = if in_snapshot {
            Some(Unfinished::Snapshot)
        } else {
            of.map(|of| Unfinished::Transaction { of, done })
        };
        Ok(Some((
            parse_feed_start(&after).map_err(|why| invalid(&why))?,
            unfinished,
        )))
    }

    pub(super) fn save(&self, after: &str, unfinished: Option<Unfinished>) -> Result<(), CliError> {
        let (of, done) = if let Some(Unfinished::Transaction { of, done }) = unfinished {
            (Some(of), done)
        } else {
            (None, 0)
        };
        let in_snapshot = matches!(unfinished, Some(Unfinished::Snapshot));
        let record = Record {
            path: self.path.clone(),
            recursive: self.recursive,
            after: after.into(),
            done,
            of,
            in_snapshot,
        };
        replace(&self.file, &record).map_err(|error| failed(&self.file, error))
    }
}

/// Replaces a private JSON file, atomically and durably.
pub(super) fn replace(path: &Path, record: &impl Serialize) -> io::Result<()> {
    let text = serde_json::to_string(record)? + "\n";
    FileReplacement::by_sole_writer(path)?.commit(&text)
}

pub(super) fn failed(file: &Path, why: impl Display) -> CliError {
    CliError::Failed(format!(
        "cannot use the checkpoint {}: {why}",
        file.display()
    ))
}
