//! Tab completion for the shell: commands, options and node paths from the server.

use super::words;
use super::{ShellConnection, ShellLine};
use crate::commands::names_with;
use crate::path;
use clap::CommandFactory;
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
}

impl ShellCompleter {
    pub(super) fn new(open: ShellConnection) -> ShellCompleter {
        let mut commands = ShellLine::command();
        // Adds the generated `--help` option to every command.
        commands.build();
        ShellCompleter { open, commands }
    }

    fn commands(&self, start: &str) -> Vec<String> {
        let shown = self
            .commands
            .get_subcommands()
            .filter(|command| !command.is_hide_set());
        shown
            .map(|command| command.get_name())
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
    fn paths(&self, start: &str) -> Vec<String> {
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
        // For a unique match, append a slash if the node has children, otherwise a space.
        if let [path] = paths.as_mut_slice()
            && !path.contains(' ')
        {
            let more = names_with(session, path, "", 1).is_ok_and(|names| !names.is_empty());
            path.push(if more { '/' } else { ' ' });
            return paths;
        }
        paths.iter().filter_map(|path| words::quote(path)).collect()
    }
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
                Some('-') => self.options(command, word),
                Some('/') => self.paths(word),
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
