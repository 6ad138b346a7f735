//! Replaces a file atomically and durably: a reader or a crash sees the old contents or the new.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use tempfile::{Builder, NamedTempFile};

/// The successor of a file, under a temporary name beside it. It is created with mode 0600, and
/// removed if it is dropped.
pub struct FileReplacement {
    successor: NamedTempFile,
    path: PathBuf,
}

impl FileReplacement {
    /// Uses a random temporary name, so several processes may replace `path` at once.
    pub fn new(path: &Path) -> io::Result<FileReplacement> {
        Ok(FileReplacement {
            successor: NamedTempFile::new_in(directory_of(path))?,
            path: path.into(),
        })
    }

    /// Uses the name `PATH.tmp`, so that killed processes leave at most one file behind. The caller
    /// must be the only writer of `path`.
    pub fn by_sole_writer(path: &Path) -> io::Result<FileReplacement> {
        let name = path.file_name().ok_or(io::ErrorKind::IsADirectory)?;
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true);
        options.mode(0o600).custom_flags(libc::O_NOFOLLOW);
        let successor = Builder::new()
            .prefix(name)
            .rand_bytes(0)
            .suffix(".tmp")
            .make_in(directory_of(path), |temporary| options.open(temporary))?;
        Ok(FileReplacement {
            successor,
            path: path.into(),
        })
    }

    /// Returns the successor, for setting its owner or mode.
    pub fn file(&self) -> &File {
        self.successor.as_file()
    }

    /// Writes `text` to the successor, and puts it in the place of the file.
    pub fn commit(self, text: &str) -> io::Result<()> {
        self.file().write_all(text.as_bytes())?;
        self.file().sync_all()?;
        self.successor.persist(&self.path)?;
        File::open(directory_of(&self.path))?.sync_all()
    }
}

fn directory_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn only_a_commit_changes_the_file_and_nothing_stays_behind() {
        for begin in [FileReplacement::new, FileReplacement::by_sole_writer] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("file");
            fs::write(&path, "old").unwrap();

            drop(begin(&path).unwrap());
            assert_eq!(fs::read_to_string(&path).unwrap(), "old");

            begin(&path).unwrap().commit("new").unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), "new");
            assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
        }
    }

    #[test]
    fn a_sole_writer_reuses_a_leftover_but_follows_no_link() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let leftover = dir.path().join("file.tmp");
        fs::write(&leftover, "a longer text").unwrap();
        let replacement = FileReplacement::by_sole_writer(&path).unwrap();
        replacement.commit("new").unwrap();
        assert!(!leftover.exists());

        std::os::unix::fs::symlink(&path, &leftover).unwrap();
        assert!(FileReplacement::by_sole_writer(&path).is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
    }
}
