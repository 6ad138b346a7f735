//! Reads a shell script, such as `java.env`, that consists of plain assignments.
//!
//! It knows `export`, quotes, comments, `$NAME`, `${NAME}` and `${NAME:-DEFAULT}`, and gives them
//! the meaning that they have in bash. Every other line is reported and has no effect: only a shell
//! can tell what it does, and it may turn on a protection.

use falconer_client::config::error::ConfigLocation;
use falconer_client::config::text_file::invisible_character_hint;
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

/// Limit on all the values that expansions produce. A short script can double one in each line.
const EXPANDED_BYTES_MAX: usize = 4 << 20;

/// Variables that bash sets or obeys by itself, besides those that start with `BASH`.
const SHELL_VARIABLES: [&str; 21] = [
    "_",
    "EPOCHREALTIME",
    "EPOCHSECONDS",
    "EUID",
    "GROUPS",
    "HOSTNAME",
    "HOSTTYPE",
    "IFS",
    "LINENO",
    "MACHTYPE",
    "OLDPWD",
    "OPTIND",
    "OSTYPE",
    "PPID",
    "PWD",
    "RANDOM",
    "SECONDS",
    "SHELLOPTS",
    "SHLVL",
    "SRANDOM",
    "UID",
];

/// Why a line cannot be read. No text of the line is kept, because it may hold a password.
#[derive(Clone, Copy)]
enum LineError {
    NotPlain,
    Unterminated,
    ShellVariable,
    TooLarge,
}

impl fmt::Display for LineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LineError::NotPlain => write!(f, "not a plain assignment"),
            LineError::Unterminated => write!(f, "unterminated quote"),
            LineError::ShellVariable => {
                write!(
                    f,
                    "uses a variable of the shell itself, such as HOSTNAME or PWD"
                )
            }
            LineError::TooLarge => {
                write!(
                    f,
                    "the expanded variables exceed {} MiB",
                    EXPANDED_BYTES_MAX >> 20
                )
            }
        }
    }
}

/// A line that had no effect.
pub(crate) struct UnreadLine {
    pub place: ConfigLocation,
    pub why: String,
}

/// Shell variables, as scripts change them.
pub(crate) struct ShellVariables {
    values: BTreeMap<String, String>,
    /// The assignment in which each word of a value first appeared.
    origins: BTreeMap<String, ConfigLocation>,
    expanded_bytes: usize,
}

impl ShellVariables {
    pub(crate) fn new(values: BTreeMap<String, String>) -> ShellVariables {
        ShellVariables {
            values,
            origins: BTreeMap::new(),
            expanded_bytes: 0,
        }
    }

    /// Returns the value of a variable, which is empty if the variable is not set.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.values.get(name).map_or("", String::as_str)
    }

    pub(crate) fn set(&mut self, name: &str, value: String) {
        self.values.insert(name.into(), value);
    }

    /// Returns the assignment that introduced a word of a value, or `None` if no script did.
    pub(crate) fn origin(&self, word: &str) -> Option<ConfigLocation> {
        self.origins.get(word).cloned()
    }

    /// Applies the assignments of a script. Returns the first line that is something else.
    pub(crate) fn apply(&mut self, text: &str, file: &Path) -> Option<UnreadLine> {
        let text = text.replace("\r\n", "\n");
        let mut first_unread = None;
        let mut rest = text.as_str();
        let mut line = 1;
        while !rest.is_empty() {
            let place = ConfigLocation::line(file, line);
            let mut parser = CommandParser {
                rest,
                variables: self,
                assigned: BTreeMap::new(),
            };
            let parsed = parser.command();
            let CommandParser {
                rest: mut after,
                assigned,
                ..
            } = parser;
            match parsed {
                Ok(()) => self.assign(assigned, &place),
                Err(error) => {
                    after = after.split_once('\n').map_or("", |(_, next)| next);
                    let hint = invisible_character_hint(&rest[..rest.len() - after.len()]);
                    let why = format!("{error}{hint}");
                    first_unread.get_or_insert(UnreadLine { place, why });
                }
            }
            line += rest[..rest.len() - after.len()].matches('\n').count();
            rest = after;
        }
        first_unread
    }

    fn assign(&mut self, assigned: BTreeMap<&str, String>, place: &ConfigLocation) {
        for (name, value) in assigned {
            for word in value.split_whitespace() {
                self.origins
                    .entry(word.into())
                    .or_insert_with(|| place.clone());
            }
            self.set(name, value);
        }
    }
}

/// Parses one command. It changes no variable, so that a command counts wholly or not at all.
struct CommandParser<'t, 'v> {
    rest: &'t str,
    variables: &'v mut ShellVariables,
    assigned: BTreeMap<&'t str, String>,
}

impl<'t> CommandParser<'t, '_> {
    /// Consumes a command and the newline or semicolon that ends it.
    fn command(&mut self) -> Result<(), LineError> {
        self.skip_blanks();
        // Bash takes a semicolon without a command for a syntax error, and stops there.
        if self.rest.starts_with(';') {
            return Err(LineError::NotPlain);
        }
        let is_export = self.eat("export ") || self.eat("export\t");
        // `export` is a command, whose arguments are all expanded before any is assigned.
        let mut exported = Vec::new();
        loop {
            self.skip_blanks();
            if self.rest.starts_with('#') {
                self.take_while(|c| c != '\n');
            }
            if self.rest.is_empty() || self.eat("\n") || self.eat(";") {
                break;
            }

            let name = self.name()?;
            let appends = self.eat("+=");
            if appends || self.eat("=") {
                let value = self.word()?;
                if is_export {
                    exported.push((name, appends, value));
                } else {
                    self.record(name, appends, value)?;
                }
            } else if !is_export || !self.is_at_end_of_word() {
                return Err(LineError::NotPlain);
            }
        }
        exported
            .into_iter()
            .try_for_each(|(name, appends, value)| self.record(name, appends, value))
    }

    fn record(&mut self, name: &'t str, appends: bool, value: String) -> Result<(), LineError> {
        let value = if appends {
            self.value_of(name)? + &value
        } else {
            value
        };
        self.assigned.insert(name, value);
        Ok(())
    }

    /// Consumes a value up to the next blank outside quotes.
    fn word(&mut self) -> Result<String, LineError> {
        let mut value = String::new();
        while !self.is_at_end_of_word() {
            match self.next()? {
                '\'' => {
                    value += self.take_while(|c| c != '\'');
                    self.next()?;
                }
                '"' => value += &self.double_quoted()?,
                '$' => value += &self.expansion()?,
                '\\' => value.extend(Some(self.next()?).filter(|&c| c != '\n')),
                '`' | '&' | '|' | '<' | '>' | '(' | ')' | '{' | '~' => {
                    return Err(LineError::NotPlain);
                }
                c => value.push(c),
            }
        }
        Ok(value)
    }

    /// Consumes the text after an opening double quote, and the closing one.
    fn double_quoted(&mut self) -> Result<String, LineError> {
        let mut value = String::new();
        loop {
            match self.next()? {
                '"' => return Ok(value),
                '$' => value += &self.expansion()?,
                '`' => return Err(LineError::NotPlain),
                '\\' => match self.next()? {
                    '\n' => {}
                    escaped @ ('$' | '`' | '"' | '\\') => value.push(escaped),
                    other => value.extend(['\\', other]),
                },
                c => value.push(c),
            }
        }
    }

    /// Consumes the text after a `$`, and returns its value.
    fn expansion(&mut self) -> Result<String, LineError> {
        let has_braces = self.eat("{");
        let name = self.name()?;
        let mut value = self.value_of(name)?;
        if !has_braces {
            return Ok(value);
        }
        if self.eat(":-") {
            let default = self.take_while(|c| !"}{$`'\"\\~<>\n".contains(c));
            if value.is_empty() {
                value = default.into();
            }
        }
        self.eat("}").then_some(value).ok_or(LineError::NotPlain)
    }

    fn value_of(&mut self, name: &str) -> Result<String, LineError> {
        let value = match self.assigned.get(name) {
            Some(value) => value,
            None => self.variables.get(name),
        };
        let expanded_bytes = self.variables.expanded_bytes + value.len();
        if expanded_bytes > EXPANDED_BYTES_MAX {
            return Err(LineError::TooLarge);
        }
        let value = value.to_owned();
        self.variables.expanded_bytes = expanded_bytes;
        Ok(value)
    }

    fn name(&mut self) -> Result<&'t str, LineError> {
        let name = self.take_while(|c| c.is_ascii_alphanumeric() || c == '_');
        if name.is_empty() || name.starts_with(|c: char| c.is_ascii_digit()) {
            return Err(LineError::NotPlain);
        }
        // Bash would join the name with the next line.
        if self.rest.starts_with("\\\n") {
            return Err(LineError::NotPlain);
        }
        if SHELL_VARIABLES.contains(&name) || name.starts_with("BASH") {
            return Err(LineError::ShellVariable);
        }
        Ok(name)
    }

    fn is_at_end_of_word(&self) -> bool {
        self.rest.is_empty() || self.rest.starts_with([' ', '\t', '\n', ';'])
    }

    fn skip_blanks(&mut self) {
        while self.eat(" ") || self.eat("\t") || self.eat("\\\n") {}
    }

    /// Consumes `text` if it comes next.
    fn eat(&mut self, text: &str) -> bool {
        let after = self.rest.strip_prefix(text);
        self.rest = after.unwrap_or(self.rest);
        after.is_some()
    }

    fn next(&mut self) -> Result<char, LineError> {
        let c = self.rest.chars().next().ok_or(LineError::Unterminated)?;
        self.rest = &self.rest[c.len_utf8()..];
        Ok(c)
    }

    fn take_while(&mut self, is_wanted: impl Fn(char) -> bool) -> &'t str {
        let end = self.rest.find(|c| !is_wanted(c));
        let (taken, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }
}
