//! Translates a command of ZooKeeper's zkCli into the words of the shell's own command.
//!
//! The two look alike but differ: zkCli ignores surplus arguments, where `deleteall` here takes
//! each as a further path, and it rejects options such as `delete -r`. Scripts that were written
//! for zkCli must not do more here, so only zkCli's grammar gets through.

use super::error::ShellError;
use crate::error::CliError;
use crate::path;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_PAD_INDIFFERENT;
use clap::{Arg, ArgAction, ArgMatches};
use falconer_runtime::logging::stderr_line;
use std::ops::RangeInclusive;

/// The syntax of one command. Options are given by their letters.
struct Grammar {
    name: &'static str,
    switches: &'static str,
    /// Options that take a value.
    valued: &'static str,
    /// Those of the options that the shell's command lacks, and that change no node.
    dropped: &'static str,
    arguments: RangeInclusive<usize>,
    /// Whether further arguments are ignored, and no error.
    ignores_surplus: bool,
    /// Whether the first argument is the path of a node.
    takes_path: bool,
}

/// A command whose first argument is a path.
const fn on_node(
    name: &'static str,
    switches: &'static str,
    valued: &'static str,
    arguments: RangeInclusive<usize>,
) -> Grammar {
    Grammar {
        name,
        switches,
        valued,
        dropped: "",
        arguments,
        ignores_surplus: true,
        takes_path: true,
    }
}

/// Any other command.
const fn on_session(name: &'static str, arguments: RangeInclusive<usize>) -> Grammar {
    Grammar {
        takes_path: false,
        ..on_node(name, "", "", arguments)
    }
}

static COMMANDS: [Grammar; 28] = [
    Grammar {
        ignores_surplus: false,
        ..on_node("addWatch", "", "m", 1..=1)
    },
    on_session("addauth", 2..=2),
    on_session("close", 0..=0),
    Grammar {
        switches: "csw",
        dropped: "sw",
        ..on_session("config", 0..=0)
    },
    on_session("connect", 0..=1),
    on_node("create", "ces", "t", 1..=3),
    on_node("delete", "", "v", 1..=1),
    Grammar {
        dropped: "b",
        ..on_node("deleteall", "", "b", 1..=1)
    },
    on_node("delquota", "nbNB", "", 1..=1),
    on_session("exit", 0..=0),
    on_node("get", "bswx", "", 1..=1),
    on_node("getAcl", "s", "", 1..=1),
    on_node("getAllChildrenNumber", "", "", 1..=1),
    on_node("getEphemerals", "", "", 0..=1),
    on_session("history", 0..=0),
    on_node("listquota", "", "", 1..=1),
    on_node("ls", "swR", "", 1..=1),
    on_session("printwatches", 0..=1),
    on_session("quit", 0..=0),
    on_session("redo", 1..=1),
    Grammar {
        dropped: "acdlpr",
        ..on_node("removewatches", "acdlpr", "", 1..=1)
    },
    on_node("set", "bs", "v", 2..=2),
    on_node("setAcl", "sR", "v", 2..=2),
    on_node("setquota", "", "nbNB", 1..=1),
    on_node("stat", "w", "", 1..=1),
    on_node("sync", "", "", 1..=1),
    Grammar {
        ignores_surplus: false,
        ..on_session("version", 0..=0)
    },
    on_session("whoami", 0..=0),
];

/// The shell's command of this name reads zkCli's long options by itself.
const RECONFIG: &str = "reconfig";

/// The id of a command's arguments in its matches.
const ARGUMENTS: &str = "ARGUMENT";

/// Returns the names of zkCli's commands.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    COMMANDS
        .iter()
        .map(|command| command.name)
        .chain([RECONFIG])
}

/// Returns the shell's words for zkCli's `words`.
pub(super) fn translate(mut words: Vec<String>) -> Result<Vec<String>, ShellError> {
    let name = words.first().cloned().unwrap_or_default();
    if name == RECONFIG {
        // This only prints a Stat.
        words.retain(|word| word != "-s");
        return Ok(words);
    }
    let Some(grammar) = COMMANDS.iter().find(|command| command.name == name) else {
        return Err(ShellError::NotInZkCli(name));
    };
    let command = grammar.parse(&words)?;
    command.check_values()?;
    command.check_path()?;
    Ok(command.into_words())
}

impl Grammar {
    fn parse(&'static self, words: &[String]) -> Result<ZkCliCommand, CliError> {
        let matches = self.parser().try_get_matches_from(words).map_err(|error| {
            // The message of clap would quote the word, which may be a password.
            let problem = error.kind().as_str().unwrap_or("invalid arguments");
            self.usage_error(problem)
        })?;
        let given = matches.get_many::<String>(ARGUMENTS).unwrap_or_default();
        let mut arguments: Vec<String> = given.cloned().collect();
        if arguments.len() < *self.arguments.start() {
            return Err(self.usage_error("an argument is missing"));
        }

        let arguments_max = *self.arguments.end();
        if arguments.len() > arguments_max {
            if !self.ignores_surplus {
                return Err(self.usage_error("too many arguments"));
            }
            let name = self.name;
            stderr_line!("{name}: as in zkCli, only {arguments_max} of the arguments are used");
            arguments.truncate(arguments_max);
        }
        Ok(ZkCliCommand {
            grammar: self,
            options: self.options_in(&matches),
            arguments,
        })
    }

    fn parser(&self) -> clap::Command {
        let option = |(at, letter): (usize, char), letters: &'static str| {
            Arg::new(&letters[at..=at]).short(letter)
        };
        let switches = self.switches.char_indices();
        let switches = switches.map(|one| option(one, self.switches).action(ArgAction::Count));
        let valued = self.valued.char_indices();
        let valued = valued.map(|one| option(one, self.valued).allow_negative_numbers(true));
        clap::Command::new(self.name)
            .disable_help_flag(true)
            .args(switches)
            .args(valued)
            .arg(Arg::new(ARGUMENTS).action(ArgAction::Append))
    }

    fn options_in(&self, matches: &ArgMatches) -> Vec<(char, Option<String>)> {
        let switches = self
            .switches
            .chars()
            .filter(|letter| matches.get_count(&letter.to_string()) > 0)
            .map(|letter| (letter, None));
        let valued = self.valued.chars().filter_map(|letter| {
            let value = matches.get_one::<String>(&letter.to_string())?;
            Some((letter, Some(value.clone())))
        });
        switches.chain(valued).collect()
    }

    fn usage_error(&self, problem: &str) -> CliError {
        let usage = self.parser().render_usage();
        CliError::Usage(format!("{}: {problem}. {usage}", self.name))
    }
}

/// A command that has passed its grammar.
struct ZkCliCommand {
    grammar: &'static Grammar,
    options: Vec<(char, Option<String>)>,
    arguments: Vec<String>,
}

impl ZkCliCommand {
    fn has(&self, letter: char) -> bool {
        self.options.iter().any(|(given, _)| *given == letter)
    }

    /// Whether the option is present, with a value that is no 32-bit number.
    fn has_bad_number(&self, letter: char) -> bool {
        let is_bad = |value: &String| value.parse::<i32>().is_err();
        self.options
            .iter()
            .any(|(given, value)| *given == letter && value.as_ref().is_some_and(is_bad))
    }

    /// Rejects what zkCli rejects and the shell's command would not, or not by exiting.
    fn check_values(&self) -> Result<(), ShellError> {
        let name = self.grammar.name;
        let fatal = |problem: &str| Err(ShellError::EndsZkCli(format!("{name}: {problem}")));
        let usage = |problem: &str| Err(self.grammar.usage_error(problem).into());
        let is_base64 = |text: &str| STANDARD_PAD_INDIFFERENT.decode(text).is_ok();
        match name {
            _ if self.has_bad_number('v') => fatal("the version must be a number"),
            "redo" if self.arguments[0].parse::<i32>().is_err() => fatal("expected a number"),
            "set" if self.has('b') && !is_base64(&self.arguments[1]) => {
                fatal("the data is not valid base64")
            }
            "deleteall" if self.has_bad_number('b') => usage("the batch size must be a number"),
            "setquota" if self.options.len() != 1 => usage("give exactly one limit"),
            "delquota" if self.options.len() > 1 => usage("give at most one option"),
            _ => Ok(()),
        }
    }

    fn check_path(&self) -> Result<(), CliError> {
        let name = self.grammar.name;
        let Some(text) = self.arguments.first().filter(|_| self.grammar.takes_path) else {
            return Ok(());
        };
        // Unlike `falconer`, zkCli rejects a trailing slash in a read too. Scripts test with reads
        // whether a node exists.
        let checked = if name == "create" && self.has('s') {
            path::new_node(text)
        } else {
            path::node(text)
        };
        match checked {
            Err(why) => Err(CliError::Usage(format!("{name} {text:?}: {why}"))),
            // This is what `/$NAME` becomes, and a script is never asked for confirmation.
            Ok(path) if name == "deleteall" && path == path::ROOT => Err(CliError::Usage(
                "deleteall does not empty the root; for that, use `falconer delete -r /`".into(),
            )),
            Ok(_) => Ok(()),
        }
    }

    fn into_words(self) -> Vec<String> {
        let mut words = vec![self.grammar.name.to_owned()];
        for (letter, value) in self.options {
            match value {
                _ if self.grammar.dropped.contains(letter) => {}
                Some(value) => words.push(format!("-{letter}={value}")),
                None => words.push(format!("-{letter}")),
            }
        }
        // No argument may be taken for one of the shell's further options.
        words.push("--".into());
        words.extend(self.arguments);
        words
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translated(line: &str) -> Result<String, u8> {
        translate(line.split(' ').map(String::from).collect())
            .map(|words| words.join(" "))
            .map_err(|error| error.exit_code(true))
    }

    #[test]
    fn only_the_grammar_of_zkcli_gets_through() {
        for (line, expected) in [
            ("deleteall /a /b", Ok("deleteall -- /a")),
            ("deleteall /a -b 5", Ok("deleteall -- /a")),
            ("set /a -v -1 -- --stdin", Ok("set -v=-1 -- /a --stdin")),
            ("create -se /a/", Ok("create -e -s -- /a/")),
            ("create /a/", Err(1)),
            ("deleteall /a/", Err(1)),
            ("deleteall /", Err(1)),
            ("deleteall", Err(1)),
            ("delete -r /a", Err(1)),
            ("rmr /a", Err(127)),
        ] {
            assert_eq!(translated(line), expected.map(String::from), "{line}");
        }
    }
}
