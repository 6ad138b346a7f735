//! Quotes users' text in the commands that messages suggest for pasting into a shell.

use std::fmt::Display;

/// Returns `text` as one word of a POSIX shell. An ordinary path stays as it is.
pub fn quote(text: impl Display) -> String {
    // No argument can contain a NUL byte.
    let text = text.to_string().replace('\0', "\u{fffd}");
    shlex::try_quote(&text)
        .expect("the text has no NUL byte")
        .into_owned()
}
