//! The directory of `ensemble --temporary`, which is deleted however the command ends.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// Waits for the end of its input, and deletes the directory that is its argument.
const JANITOR_SCRIPT: &str = r#"read -r _; exec rm -rf -- "$1""#;

/// Deletes the directory when dropped.
pub(super) struct TemporaryDirectory {
    directory: TempDir,
    /// Deletes the directory if this process is killed, which closes the janitor's input. `None` on
    /// a system without a shell.
    janitor: Option<Child>,
}

impl TemporaryDirectory {
    pub(super) fn create() -> io::Result<TemporaryDirectory> {
        let directory = TempDir::with_prefix("falconer-")?;
        let janitor = Command::new("/bin/sh")
            .args(["-c", JANITOR_SCRIPT, "sh"])
            .arg(directory.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // A signal to this command's process group must not reach it.
            .process_group(0)
            .spawn()
            .ok();
        Ok(TemporaryDirectory { directory, janitor })
    }

    pub(super) fn path(&self) -> &Path {
        self.directory.path()
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        if let Some(janitor) = &mut self.janitor {
            // `wait` closes its input first. If it has failed, `TempDir` deletes the directory.
            let _ = janitor.wait();
        }
    }
}
