//! Keeps passwords out of reports and messages, which users publish.

use falconer_host::password_options::password_start;
use falconer_wire::shell;

const HIDDEN: &str = "***";

/// Returns a shell command as it may be shown. A password can take any form in an option, a
/// variable, a URL or a pipe, so a command with one of these is reduced to the name of its program.
pub(crate) fn shown_command(command: &str) -> String {
    let is_name = |word: &str| {
        let is_ordinary = |c: char| c.is_ascii_alphanumeric() || "_-./".contains(c);
        !word.starts_with('-') && word.chars().all(is_ordinary)
    };
    let words: Vec<&str> = command.split(' ').collect();
    let is_signal =
        |word: &str| words[0].ends_with("kill") && word.strip_prefix('-').is_some_and(is_name);
    if words.iter().all(|word| is_name(word) || is_signal(word)) {
        command.into()
    } else if is_name(words[0]) {
        format!("{} {HIDDEN}", words[0])
    } else {
        HIDDEN.into()
    }
}

/// What a word of the command line is, by the option before it.
#[derive(Clone, Copy)]
enum Word {
    Plain,
    Password,
    Command,
    /// The first value of `--at`.
    TimeOfCommand,
    /// `NAME=COMMAND`.
    NamedCommand,
}

impl Word {
    fn after_option(option: &str) -> Option<Word> {
        match option {
            "--at" => Some(Word::TimeOfCommand),
            "--during" => Some(Word::NamedCommand),
            "--restart" | "--launch" => Some(Word::Command),
            _ => password_start(option.as_bytes(), b"").map(|_| Word::Password),
        }
    }

    fn show(self, text: &str) -> String {
        match (self, text.split_once('=')) {
            (Word::Plain | Word::TimeOfCommand, _) => shell::quote(text),
            (Word::Password, _) => HIDDEN.into(),
            (Word::NamedCommand, Some((name, command))) => {
                shell::quote(format!("{name}={}", shown_command(command)))
            }
            (Word::Command | Word::NamedCommand, _) => shell::quote(shown_command(text)),
        }
    }
}

/// Returns the command line, quoted for a shell and without passwords.
pub(crate) fn shown_command_line(words: impl Iterator<Item = String>) -> String {
    let mut shown = Vec::new();
    let mut expected = None;
    for word in words {
        let attached = word
            .split_once('=')
            .and_then(|(option, value)| Some((option, Word::after_option(option)?, value)));
        let kind = match (expected.take(), attached) {
            (Some(kind), _) => {
                shown.push(Word::show(kind, &word));
                kind
            }
            (None, Some((option, kind, value))) => {
                shown.push(format!("{option}={}", kind.show(value)));
                kind
            }
            (None, None) => {
                shown.push(shell::quote(&word));
                expected = Word::after_option(&word);
                Word::Plain
            }
        };
        if matches!(kind, Word::TimeOfCommand) {
            expected = Some(Word::Command);
        }
    }
    shown.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_stay_out_of_the_command_line() {
        let line = "x|--sasl|bob:secret|--tls-password=secret|--at|1s|curl -u a:secret|--at|2s|kill -9 7|\
                    --during=b=A=secret x|--save|a b";
        assert_eq!(
            shown_command_line(line.split('|').map(Into::into)),
            "x --sasl *** --tls-password=*** --at 1s 'curl ***' --at 2s 'kill -9 7' \
             --during='b=***' --save 'a b'"
        );
    }
}
