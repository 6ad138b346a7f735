//! Runs the commands in a file or pipe. The exit code is 0 only if the whole script has run.

use super::error::ShellError;
use super::{SUCCESS, ShellFlow, ShellState, words};
use crate::error::CliError;
use crate::terminal::input::NODE_INPUT_BYTES_MAX;
use crate::terminal::interrupt;
use falconer_runtime::logging::stderr_line;
use std::io::{self, BufRead, Read};

impl ShellState {
    /// Stops at the first error. As zkCli, it continues instead, and returns the exit code of the
    /// last command before the end or `quit`.
    pub(super) fn run_script(&mut self) -> Result<u8, ShellError> {
        let mut script = Script {
            has_comments: !self.is_zkcli,
            line_number: 0,
        };
        let mut code = SUCCESS;
        loop {
            let line = script.next_command()?;
            // zkCli goes on, and each command fails until `connect`.
            if !self.is_zkcli {
                self.check_script_session()?;
            }
            let Some(line) = line else { break };
            match self.execute(&line) {
                Ok(ShellFlow::Quit) => break,
                Ok(ShellFlow::Continue) => code = SUCCESS,
                Err(error) if error.is_closed_pipe() => return Ok(script.end_after_closed_pipe()?),
                Err(error) => {
                    stderr_line!("line {}:", script.line_number);
                    if !self.is_zkcli || matches!(error, ShellError::EndsZkCli(_)) {
                        return Err(error);
                    }
                    stderr_line!("{error}");
                    code = error.exit_code(self.is_zkcli);
                }
            }
            // A signal that the command has deferred ends the script too.
            if let Some(signal) = interrupt::take_signal() {
                return Err(CliError::Signal(signal).into());
            }
        }
        Ok(code)
    }
}

/// The lines of standard input. A command may read from it too.
struct Script {
    /// To zkCli, `#` is an unknown command.
    has_comments: bool,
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
            let is_comment = self.has_comments && line.trim_ascii_start().starts_with('#');
            if !line.trim().is_empty() && !is_comment {
                return Ok(Some(line.into()));
            }
        }
    }

    /// A reader such as `head` may stop early, but that must not skip commands unnoticed.
    fn end_after_closed_pipe(&mut self) -> Result<u8, CliError> {
        let is_quit = |line: &String| {
            words::split(line).is_some_and(|words| words == ["quit"] || words == ["exit"])
        };
        match self.next_command()?.filter(|line| !is_quit(line)) {
            None => Ok(SUCCESS),
            Some(_) => Err(CliError::Failed(format!(
                "standard output was closed; the commands from line {} on were not run",
                self.line_number
            ))),
        }
    }
}
