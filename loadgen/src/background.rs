//! A shell command, such as a backup, that runs in a loop while one side of a comparison is under
//! load.
//!
//! The command is terminated when the run ends. If it fails, so does the run.

use crate::secrets::shown_command;
use rustix::process::{Pid, Signal, kill_process_group};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

/// A parsed `NAME=COMMAND`: a side and its command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct BackgroundCommand {
    pub side: String,
    pub command: String,
}

/// A running command loop.
pub(crate) struct RunningCommand<'a> {
    during: &'a BackgroundCommand,
    child: Child,
}

impl BackgroundCommand {
    pub(crate) fn parse(text: &str) -> Result<BackgroundCommand, String> {
        let (side, command) = text.split_once('=').ok_or("expected NAME=COMMAND")?;
        Ok(BackgroundCommand {
            side: side.into(),
            command: command.into(),
        })
    }

    pub(crate) fn start(&self) -> Result<RunningCommand<'_>, String> {
        let again = format!("while {{ {}\n}}; do :; done; exit 1", self.command);
        let mut shell = Command::new("sh");
        // Use a separate process group, so that the shell's children are terminated with it.
        shell
            .args(["-c", &again])
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        let child = shell
            .spawn()
            .map_err(|error| format!("cannot start `{}`: {error}", shown_command(&self.command)))?;
        Ok(RunningCommand {
            during: self,
            child,
        })
    }
}

impl RunningCommand<'_> {
    /// Stops the loop. Returns an error if the command has failed.
    pub(crate) fn stop(mut self) -> Result<(), String> {
        match self.child.try_wait() {
            Ok(None) => Ok(()),
            _ => Err(format!(
                "--during {}: `{}` failed",
                self.during.side,
                shown_command(&self.during.command)
            )),
        }
    }
}

impl Drop for RunningCommand<'_> {
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            // The pid cannot be reused until the child has been waited for.
            let _ = kill_process_group(Pid::from_child(&self.child), Signal::TERM);
            let _ = self.child.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    #[test]
    fn the_command_restarts_until_stopped() {
        let file = std::env::temp_dir().join(format!("during-{}", std::process::id()));
        let during =
            BackgroundCommand::parse(&format!("a=echo x >>{}; sleep 0.01", file.display()))
                .unwrap();
        assert_eq!(during.side, "a");
        let running = during.start().unwrap();
        let lines = || {
            std::fs::read_to_string(&file)
                .unwrap_or_default()
                .lines()
                .count()
        };
        let begin = Instant::now();
        while lines() < 3 {
            assert!(begin.elapsed() < Duration::from_secs(20), "{}", lines());
            std::thread::sleep(Duration::from_millis(10));
        }
        assert_eq!(running.stop(), Ok(()));
        let count = lines();
        std::thread::sleep(Duration::from_millis(100));
        assert_eq!(lines(), count);
        std::fs::remove_file(&file).unwrap();
    }

    #[test]
    fn a_failing_command_fails_the_run() {
        let during = BackgroundCommand::parse("a=false").unwrap();
        let mut running = during.start().unwrap();
        running.child.wait().unwrap();
        assert!(running.stop().unwrap_err().contains("`false` failed"));
        assert!(BackgroundCommand::parse("ls").is_err());
    }
}
