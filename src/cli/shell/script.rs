//! Runs the commands in a file or pipe. The exit code is 0 only if the whole script has run.

use super::{ShellFlow, ShellState, words};
use crate::Exit;
use crate::error::CliError;
use crate::terminal::input::NODE_INPUT_BYTES_MAX;
use crate::terminal::interrupt;
use falconer_runtime::logging::stderr_line;
use std::io::{self, BufRead, Read};

impl ShellState {
    /// Stops at the first error. As zkCli, it continues instead, and returns the exit code of the
    /// last command before the end or `quit`.
    pub(super) fn run_script(&mut self) -> Result<Exit, CliError> {
        let mut script = Script::default();
        let mut exit = Exit::Clean;
        while let Some(line) = script.next_command()? {
            match self.execute(&line) {
                Ok(ShellFlow::Quit) => break,
                Ok(ShellFlow::Continue) => exit = Exit::Clean,
                Err(error) if error.is_closed_pipe() => return script.end_after_closed_pipe(),
                Err(error) => {
                    stderr_line!("line {}:", script.line_number);
                    if !self.out.zkcli {
                        return Err(error);
                    }
                    stderr_line!("{error}");
                    exit = error.exit();
                }
            }
            // A signal that the command has deferred ends the script too.
            if let Some(signal) = interrupt::take_signal() {
                return Err(CliError::Signal(signal));
            }
        }
        Ok(exit)
    }
}

/// The lines of standard input. A command may read from it too.
#[derive(Default)]
struct Script {
    line_number: usize,
}

impl Script {
    /// Returns the next line that is neither blank nor a comment.
    fn next_command(&mut self) -> Result<Option<String>, CliError> {
        loop {
            let mut bytes = Vec::new();
            let mut stdin = io::stdin().lock().take(NODE_INPUT_BYTES_MAX + 1);
            if stdin.read_until(b'\n', &mut bytes)? == 0 {
                return Ok(None);
            }
            self.line_number += 1;
            let error = |what: &str| CliError::Failed(format!("line {}: {what}", self.line_number));
            if bytes.len() as u64 > NODE_INPUT_BYTES_MAX {
                let limit = NODE_INPUT_BYTES_MAX >> 20;
                return Err(error(&format!("longer than the limit of {limit} MiB")));
            }
            let text = String::from_utf8(bytes).map_err(|_| error("not UTF-8 text"))?;
            let line = text.trim_end_matches(['\n', '\r']);
            if !line.trim().is_empty() && !line.trim_ascii_start().starts_with('#') {
                return Ok(Some(line.into()));
            }
        }
    }

    /// A reader such as `head` may stop early, but that must not skip commands unnoticed.
    fn end_after_closed_pipe(&mut self) -> Result<Exit, CliError> {
        let is_quit = |line: &String| {
            words::split(line).is_some_and(|words| words == ["quit"] || words == ["exit"])
        };
        match self.next_command()?.filter(|line| !is_quit(line)) {
            None => Ok(Exit::Clean),
            Some(_) => Err(CliError::Failed(format!(
                "standard output was closed; the commands from line {} on were not run",
                self.line_number
            ))),
        }
    }
}
