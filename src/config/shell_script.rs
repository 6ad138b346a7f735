//! Works out the variables that a shell script such as `java.env` sets, without running it.
//!
//! Assignments, quoting, variable expansion, `eval`, sourced files and simple tests are evaluated.
//! A value that depends on anything else, such as a command's output or exit status, contains
//! [`UNKNOWN`] in each affected word.

use crate::shell_flow::{ControlFlow, Separator, Truth, UNKNOWN};
use falconer_client::config::error::{ConfigError, ConfigLocation};
use falconer_client::config::text_file::read;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::iter::Peekable;
use std::path::Path;
use std::str::Chars;

/// Sourced files and `eval` commands beyond this number are ignored, which ends any recursion.
const NESTED_SCRIPTS_MAX: usize = 64;
/// Limit on `${...}` inside each other, and on open blocks such as `if`.
const DEPTH_MAX: usize = 64;
/// Limit on the scripts and on all variable values that they read. A short script can double a
/// value in each line.
const EVALUATED_BYTES_MAX: usize = 4 << 20;

/// Commands whose arguments are assignments.
const DECLARATIONS: [&str; 4] = ["export", "declare", "typeset", "readonly"];

/// Shell variables, as scripts change them.
pub(crate) struct ShellVariables {
    values: BTreeMap<String, String>,
    /// The assignment in which each word of a value first appeared.
    origins: BTreeMap<String, ConfigLocation>,
    /// Ignored commands that may be meant to set JVM options.
    skipped: Vec<ConfigLocation>,
    nested_scripts: usize,
    evaluated_bytes: Cell<usize>,
}

/// Why a script cannot be evaluated.
#[derive(Clone, Copy)]
enum ScriptError {
    Unterminated,
    TooDeep,
    TooLarge,
}

impl ScriptError {
    fn at(self, place: &ConfigLocation) -> ConfigError {
        let place = place.clone();
        match self {
            ScriptError::Unterminated => ConfigError::Syntax {
                place,
                what: "unterminated quote or substitution".into(),
            },
            ScriptError::TooDeep => ConfigError::Refused {
                place,
                what: format!("nested more than {DEPTH_MAX} levels deep"),
            },
            ScriptError::TooLarge => ConfigError::Refused {
                place,
                what: format!(
                    "the scripts and their expanded variables exceed {} MiB",
                    EVALUATED_BYTES_MAX >> 20
                ),
            },
        }
    }
}

impl ShellVariables {
    pub(crate) fn new(values: BTreeMap<String, String>) -> ShellVariables {
        ShellVariables {
            values,
            origins: BTreeMap::new(),
            skipped: Vec::new(),
            nested_scripts: 0,
            evaluated_bytes: Cell::new(0),
        }
    }

    /// Returns the value of a variable, which is empty if the variable is not set.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.values.get(name).map_or("", String::as_str)
    }

    /// Like [`ShellVariables::get`], for a script.
    fn read(&self, name: &str) -> Result<&str, ScriptError> {
        self.count(self.get(name))
    }

    /// Counts `text` against [`EVALUATED_BYTES_MAX`].
    fn count<'t>(&self, text: &'t str) -> Result<&'t str, ScriptError> {
        self.evaluated_bytes.update(|bytes| bytes + text.len());
        if self.evaluated_bytes.get() > EVALUATED_BYTES_MAX {
            return Err(ScriptError::TooLarge);
        }
        Ok(text)
    }

    /// Returns the assignment that introduced a word of a value, or `None` if no script did.
    pub(crate) fn origin(&self, word: &str) -> Option<ConfigLocation> {
        self.origins.get(word).cloned()
    }

    /// Applies the assignments of a script. Returns the locations of other commands that may be
    /// meant to set JVM options.
    pub(crate) fn evaluate(
        &mut self,
        text: &str,
        file: &Path,
    ) -> Result<Vec<ConfigLocation>, ConfigError> {
        self.run_script(text, file, 1, Truth::Yes)?;
        Ok(std::mem::take(&mut self.skipped))
    }

    /// Evaluates `text`, which starts at `line` of `file`. `runs`: whether the shell reaches it.
    fn run_script(
        &mut self,
        text: &str,
        file: &Path,
        line: usize,
        runs: Truth,
    ) -> Result<(), ConfigError> {
        self.count(text)
            .map_err(|error| error.at(&ConfigLocation::line(file, line)))?;
        let text = text.replace("\r\n", "\n");
        let mut lexer = ShellLexer {
            chars: text.chars().peekable(),
            line,
            depth: 0,
            defaults: Vec::new(),
        };
        let mut flow = ControlFlow::new(runs);
        while lexer.chars.peek().is_some() {
            let line = lexer.line;
            let place = ConfigLocation::line(file, lexer.line);
            let (words, separator) = lexer.command(self).map_err(|error| error.at(&place))?;
            let words = flow.enter(&words);
            if flow.depth() > DEPTH_MAX {
                return Err(ScriptError::TooDeep.at(&place));
            }
            let runs = flow.runs();
            let defaults = std::mem::take(&mut lexer.defaults);
            if runs != Truth::No {
                for (name, value) in defaults {
                    self.assign(&name, value, runs == Truth::Maybe, &place)?;
                }
                self.run(words, runs, file, line)?;
            }
            flow.leave(words, separator);
        }
        Ok(())
    }

    /// Applies one simple command.
    fn run(
        &mut self,
        words: &[String],
        runs: Truth,
        file: &Path,
        line: usize,
    ) -> Result<(), ConfigError> {
        let Some((command, arguments)) = words.split_first() else {
            return Ok(());
        };
        let place = ConfigLocation::line(file, line);
        let is_conditional = runs == Truth::Maybe;
        let assignments = if DECLARATIONS.contains(&command.as_str()) {
            arguments
        } else if words.iter().all(|word| assignment(word).is_some()) {
            words
        } else {
            &[]
        };
        for (name, value, appends) in assignments.iter().filter_map(|word| assignment(word)) {
            let value = if appends {
                let old = self.read(name).map_err(|error| error.at(&place))?;
                format!("{old}{value}")
            } else {
                value.to_owned()
            };
            self.assign(name, value, is_conditional, &place)?;
        }
        let nested = match (command.as_str(), arguments) {
            ("unset", names) => {
                for name in names.iter() {
                    self.assign(name, String::new(), is_conditional, &place)?;
                }
                return Ok(());
            }
            ("eval", _) => Some((arguments.join(" "), file, line)),
            ("." | "source", _) if self.nested_scripts >= NESTED_SCRIPTS_MAX => None,
            ("." | "source", [script, ..]) => {
                read_included(Path::new(script))?.map(|text| (text, Path::new(script), 1))
            }
            _ if command == ":" || !arguments.iter().any(|word| word.starts_with("-D")) => {
                return Ok(());
            }
            _ => None,
        };
        self.nested_scripts += 1;
        let nested = nested.filter(|_| self.nested_scripts <= NESTED_SCRIPTS_MAX);
        match nested.map(|(text, file, line)| self.run_script(&text, file, line, runs)) {
            // A system's scripts may use syntax that the lexer does not know, which must not stop
            // the server.
            None | Some(Err(ConfigError::Syntax { .. })) => self.skipped.push(place),
            Some(result) => result?,
        }
        Ok(())
    }

    fn assign(
        &mut self,
        name: &str,
        mut value: String,
        is_conditional: bool,
        place: &ConfigLocation,
    ) -> Result<(), ConfigError> {
        if is_conditional {
            let old = self.read(name).map_err(|error| error.at(place))?;
            value = either(old, &value);
        }
        for word in value.split_whitespace() {
            self.origins
                .entry(word.into())
                .or_insert_with(|| place.clone());
        }
        self.values.insert(name.into(), value);
        Ok(())
    }
}

/// Returns `None` for a script that cannot be read, which a shell skips too.
fn read_included(script: &Path) -> Result<Option<String>, ConfigError> {
    match read(script) {
        Err(ConfigError::Unreadable { file, error }) if error.kind() == ErrorKind::FileTooLarge => {
            Err(ConfigError::Unreadable { file, error })
        }
        text => Ok(text.ok()),
    }
}

/// Returns the words of a value that is either `old` or `new`. A word that only one of them has is
/// unknown.
fn either(old: &str, new: &str) -> String {
    let old_words: BTreeSet<&str> = old.split_whitespace().collect();
    let new_words: BTreeSet<&str> = new.split_whitespace().collect();
    let words = old
        .split_whitespace()
        .filter(|word| !new_words.contains(word))
        .chain(new.split_whitespace());
    let words = words.map(|word| {
        if old_words.contains(word) && new_words.contains(word) {
            word.to_owned()
        } else {
            format!("{word}{UNKNOWN}")
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Splits `NAME=VALUE` or `NAME+=VALUE` into the name, the value and whether it appends.
fn assignment(word: &str) -> Option<(&str, &str, bool)> {
    let (target, value) = word.split_once('=')?;
    let name = target.strip_suffix('+').unwrap_or(target);
    (!name.is_empty() && name.chars().all(is_name_char)).then_some((name, value, name != target))
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Splits a script into commands and words.
struct ShellLexer<'a> {
    chars: Peekable<Chars<'a>>,
    line: usize,
    /// The number of open `${`.
    depth: usize,
    /// The variables that `${NAME:=VALUE}` has assigned.
    defaults: Vec<(String, String)>,
}

impl ShellLexer<'_> {
    fn next(&mut self) -> Option<char> {
        self.chars
            .next()
            .inspect(|&c| self.line += usize::from(c == '\n'))
    }

    /// Like [`ShellLexer::next`], inside a quote or a substitution.
    fn next_inside(&mut self) -> Result<char, ScriptError> {
        self.next().ok_or(ScriptError::Unterminated)
    }

    /// Returns the expanded words of the next simple command, and the separator that ends it.
    fn command(
        &mut self,
        variables: &ShellVariables,
    ) -> Result<(Vec<String>, Separator), ScriptError> {
        let mut words = Vec::new();
        let mut word: Option<String> = None;
        loop {
            match self.next().unwrap_or('\n') {
                separator @ ('\n' | ';' | '&' | '|' | '(' | ')') => {
                    words.extend(word);
                    let separator = match separator {
                        '&' if self.chars.next_if_eq(&'&').is_some() => Separator::And,
                        '|' if self.chars.next_if_eq(&'|').is_some() => Separator::Or,
                        '&' | '|' | '(' => Separator::Subshell,
                        _ => Separator::Sequence,
                    };
                    return Ok((words, separator));
                }
                ' ' | '\t' => words.extend(word.take()),
                '#' if word.is_none() => while self.chars.next_if(|&c| c != '\n').is_some() {},
                '\\' => {
                    if let Some(escaped) = self.next().filter(|&c| c != '\n') {
                        word.get_or_insert_default().push(escaped);
                    }
                }
                '\'' => *word.get_or_insert_default() += &self.until('\'')?,
                '"' => *word.get_or_insert_default() += &self.expand_until('"', variables)?,
                // The quote follows. Its escape sequences are left as they are.
                '$' if self.chars.peek() == Some(&'\'') => {}
                c => {
                    let mut text = String::new();
                    self.expand(c, variables, &mut text)?;
                    // An empty expansion without quotes is no word.
                    if !text.is_empty() {
                        *word.get_or_insert_default() += &text;
                    }
                }
            }
        }
    }

    /// Consumes `end` and returns the text before it.
    fn until(&mut self, end: char) -> Result<String, ScriptError> {
        let mut text = String::new();
        loop {
            match self.next_inside()? {
                c if c == end => return Ok(text),
                c => text.push(c),
            }
        }
    }

    /// Like [`ShellLexer::until`], with the expansions that apply between double quotes.
    fn expand_until(
        &mut self,
        end: char,
        variables: &ShellVariables,
    ) -> Result<String, ScriptError> {
        let mut text = String::new();
        loop {
            match self.next_inside()? {
                c if c == end => return Ok(text),
                '"' => {}
                '\\' => match self.next_inside()? {
                    '\n' => {}
                    escaped @ ('$' | '`' | '"' | '\\') => text.push(escaped),
                    other => text.extend(['\\', other]),
                },
                c => self.expand(c, variables, &mut text)?,
            }
        }
    }

    /// Appends `c` to `out`, or the result of the expansion that `c` starts.
    fn expand(
        &mut self,
        c: char,
        variables: &ShellVariables,
        out: &mut String,
    ) -> Result<(), ScriptError> {
        match (c, self.chars.peek().copied()) {
            ('`', _) => {
                self.until('`')?;
                out.push(UNKNOWN);
            }
            ('$', Some('(')) => {
                self.skip_parentheses()?;
                out.push(UNKNOWN);
            }
            ('$', Some('{')) => {
                self.next();
                let name = self.name();
                let value = variables.read(&name)?;
                if self.depth == DEPTH_MAX {
                    return Err(ScriptError::TooDeep);
                }
                self.depth += 1;
                let operation = self.expand_until('}', variables)?;
                self.depth -= 1;
                match operation
                    .strip_prefix(':')
                    .unwrap_or(&operation)
                    .split_at_checked(1)
                {
                    _ if operation.is_empty() => *out += value,
                    Some(("-", default)) if value.is_empty() => *out += default,
                    Some(("=", default)) if value.is_empty() => {
                        *out += default;
                        self.defaults.push((name, default.into()));
                    }
                    Some(("-" | "=" | "?", _)) => *out += value,
                    Some(("+", alternative)) => {
                        *out += if value.is_empty() { "" } else { alternative }
                    }
                    // Removing or replacing a part of an empty value leaves it empty.
                    Some(("#" | "%" | "/", _)) if value.is_empty() && !name.is_empty() => {}
                    _ => *out += &format!("{}{UNKNOWN}", either("", value)),
                }
            }
            ('$', Some(next)) if is_name_char(next) => *out += variables.read(&self.name())?,
            _ => out.push(c),
        }
        Ok(())
    }

    fn name(&mut self) -> String {
        std::iter::from_fn(|| self.chars.next_if(|&c| is_name_char(c))).collect()
    }

    /// Skips from an opening parenthesis to the matching closing one.
    fn skip_parentheses(&mut self) -> Result<(), ScriptError> {
        let mut depth = 0;
        loop {
            match self.next_inside()? {
                '(' => depth += 1,
                ')' if depth == 1 => return Ok(()),
                ')' => depth -= 1,
                quote @ ('\'' | '"') => drop(self.until(quote)?),
                _ => {}
            }
        }
    }
}
