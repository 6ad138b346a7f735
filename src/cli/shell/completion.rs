//! Tab completion for the shell: commands, options and node paths from the server.

use super::{ShellConnection, ShellLine, words, zkcli};
use crate::commands::names_with;
use crate::path;
use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use falconer_host::escape::needs_escape;
use rustyline::completion::Completer;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Helper};

/// Maximum number of names to offer.
const NAMES_MAX: usize = 200;

pub(super) struct ShellCompleter {
    open: ShellConnection,
    commands: clap::Command,
    is_zkcli: bool,
}

impl ShellCompleter {
    pub(super) fn new(open: ShellConnection, is_zkcli: bool) -> ShellCompleter {
        let mut commands = ShellLine::command();
        // Adds the generated `--help` option to every command.
        commands.build();
        ShellCompleter {
            open,
            commands,
            is_zkcli,
        }
    }

    fn commands(&self, start: &str) -> Vec<String> {
        let names: Vec<&str> = if self.is_zkcli {
            zkcli::names().collect()
        } else {
            let all = self.commands.get_subcommands();
            let shown = all.filter(|command| !command.is_hide_set());
            shown.map(|command| command.get_name()).collect()
        };
        names
            .into_iter()
            .filter(|name| name.starts_with(start))
            .map(|name| format!("{name} "))
            .collect()
    }

    fn options(&self, command: &str, start: &str) -> Vec<String> {
        let Some(command) = self.commands.find_subcommand(command) else {
            return Vec::new();
        };
        let long = command
            .get_arguments()
            .filter_map(|argument| argument.get_long())
            .map(|name| format!("--{name} "));
        let short = command
            .get_arguments()
            .filter_map(|argument| argument.get_short())
            .map(|letter| format!("-{letter} "));
        long.chain(short)
            .filter(|option| option.starts_with(start))
            .collect()
    }

    /// Completes the last path component. Ignores errors, which the command itself will report.
    /// `before` is the line up to the path.
    fn paths(&self, before: &str, start: &str) -> Vec<String> {
        let Some((parent, name)) = start.rsplit_once('/') else {
            return Vec::new();
        };
        let parent = if parent.is_empty() {
            path::ROOT
        } else {
            parent
        };
        let Ok(mut open) = self.open.try_borrow_mut() else {
            return Vec::new();
        };
        let Some(session) = open.as_mut() else {
            return Vec::new();
        };
        let names = names_with(session, parent, name, NAMES_MAX).unwrap_or_default();
        // The line editor prints candidates as they are.
        let mut paths: Vec<String> = names
            .iter()
            .filter(|name| !name.contains(needs_escape))
            .map(|name| path::child(parent, name))
            .collect();
        // A unique match ends the word, unless the node has children.
        if let [path] = paths.as_mut_slice()
            && !path.contains(' ')
        {
            let is_parent = names_with(session, path, "", 1).is_ok_and(|names| !names.is_empty());
            if !is_parent {
                path.push(' ');
            } else if !self.is_zkcli && accepts_trailing_slash(before) {
                path.push('/');
            }
            return paths;
        }
        paths.iter().filter_map(|path| words::quote(path)).collect()
    }
}

/// Whether the path that follows the words in `before` may end with a slash.
fn accepts_trailing_slash(before: &str) -> bool {
    let Some(words) = words::split(&format!("{before} /a/")) else {
        return false;
    };
    // `create` checks its path only when it runs.
    if words.first().is_some_and(|command| command == "create") {
        return false;
    }
    let is_rejected = |error: clap::Error| error.kind() == ErrorKind::ValueValidation;
    !ShellLine::try_parse_from(&words).is_err_and(is_rejected)
}

impl Completer for ShellCompleter {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        position: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let line = &line[..position];
        let start = line.rfind(char::is_whitespace).map_or(0, |at| at + 1);
        let word = &line[start..];
        let command = line.split_whitespace().next().unwrap_or_default();
        Ok((
            start,
            match word.chars().next() {
                _ if line[..start].trim().is_empty() => self.commands(word),
                Some('-') if !self.is_zkcli => self.options(command, word),
                Some('/') => self.paths(&line[..start], word),
                _ => Vec::new(),
            },
        ))
    }
}

impl Helper for ShellCompleter {}
impl Hinter for ShellCompleter {
    type Hint = String;
}
impl Highlighter for ShellCompleter {}
impl Validator for ShellCompleter {}

#[cfg(test)]
mod tests {
    use super::accepts_trailing_slash;

    #[test]
    fn only_a_path_to_read_gets_a_slash() {
        for before in ["ls ", "get -s ", "cp -r ", "dump "] {
            assert!(accepts_trailing_slash(before), "{before}");
        }
        for before in ["delete -r ", "set ", "setacl ", "create ", "cp -r /b "] {
            assert!(!accepts_trailing_slash(before), "{before}");
        }
    }
}
