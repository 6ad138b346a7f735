//! Finds out where a single backup goes: to a file, which is replaced atomically, or to a stream.

use super::held_dir::leads_to;
use super::{STANDARD_STREAM, file_error};
use crate::error::CliError;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The kernel's limit for one path.
const LINKS_MAX: usize = 40;

pub(super) enum BackupTarget {
    /// A regular file or a free name, and never a symbolic link.
    File(PathBuf),
    StandardOutput,
    /// A named pipe or a character device.
    Stream,
}

impl BackupTarget {
    pub(super) fn of(path: &Path) -> Result<BackupTarget, CliError> {
        // Under a name such as /dev/stdout, too, the summary must not end up in the backup.
        if path == STANDARD_STREAM || leads_to(path, &standard_output()?) {
            return Ok(BackupTarget::StandardOutput);
        }
        // This also fails for a loop of links, and for a link that the kernel forbids us to follow.
        match fs::metadata(path).map(|found| found.file_type()) {
            Ok(kind) if kind.is_fifo() || kind.is_char_device() => {
                follow_links(path, true).map(|_| BackupTarget::Stream)
            }
            Ok(kind) if kind.is_block_device() || kind.is_socket() => Err(CliError::Failed(
                format!("{} is neither a file nor a pipe", path.display()),
            )),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(file_error(path)(error)),
            _ => follow_links(path, false).map(BackupTarget::File),
        }
    }
}

/// Returns standard output without a buffer.
pub(super) fn standard_output() -> io::Result<File> {
    Ok(io::stdout().as_fd().try_clone_to_owned()?.into())
}

/// Returns whether standard error ends up in `stream`, as after `2>&1` or under `nohup`.
pub(super) fn receives_messages(stream: &File) -> bool {
    let (Ok(stream), Ok(errors)) = (stream.metadata(), rustix::fs::fstat(io::stderr())) else {
        return false;
    };
    // A job that only tests the backup may send both to /dev/null.
    let is_kept = !stream.file_type().is_char_device();
    is_kept && (stream.dev(), stream.ino()) == (errors.st_dev, errors.st_ino)
}

/// Unlike `canonicalize`, accepts a link to a file that does not exist yet.
fn follow_links(path: &Path, is_stream: bool) -> Result<PathBuf, CliError> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let target = fs::read_link(&path).ok();
        if (is_stream || target.is_some()) && may_be_planted(&path) {
            return Err(CliError::Failed(format!(
                "{} belongs to another user, who could read the backup through it; name another file",
                path.display()
            )));
        }
        let Some(target) = target else {
            return Ok(path);
        };
        path.pop();
        path.push(target);
    }
    Err(CliError::Failed(format!(
        "{}: too many symbolic links",
        path.display()
    )))
}

/// Applies the kernel's rule for links and pipes in a directory such as /tmp, which not every host
/// enables: they must belong to this user or to the directory's owner.
fn may_be_planted(path: &Path) -> bool {
    let Ok(dir) = fs::metadata(path.with_file_name(".")) else {
        return false;
    };
    let trusted = [dir.uid(), rustix::process::geteuid().as_raw()];
    let is_trusted = fs::symlink_metadata(path).is_ok_and(|entry| trusted.contains(&entry.uid()));
    dir.mode() & libc::S_IWOTH != 0 && !is_trusted
}
