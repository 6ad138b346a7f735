//! Escapes text from clients and servers, so that it can neither control a terminal nor forge a
//! line of output.
//!
//! The escapes are JSON's (`\n`, `\u001b`), so escaping a line of JSON preserves its value.
//! Escaping twice changes nothing.

use std::fmt::{self, Display, Write};

/// Displays a value on one line, with control characters escaped.
pub struct Escaped<T>(pub T);

impl<T: Display> Display for Escaped<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(Escaper(f), "{}", self.0)
    }
}

/// Returns true for control characters other than tab, for line separators, and for characters that
/// reorder the text after them.
pub fn needs_escape(c: char) -> bool {
    (c.is_control() && c != '\t') || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Appends `text` to `out` as [`Escaped`] displays it.
pub fn push_escaped(out: &mut String, text: &str) {
    Escaper(out)
        .write_str(text)
        .expect("writing to a String cannot fail");
}

/// Returns whether `text` has only printable ASCII and tabs. Without an early exit, the loop
/// compiles to vector instructions.
fn is_plain(text: &str) -> bool {
    text.bytes().fold(true, |is_plain, byte| {
        is_plain & (matches!(byte, b' '..=b'~') | (byte == b'\t'))
    })
}

struct Escaper<W>(W);

impl<W: Write> Write for Escaper<W> {
    fn write_str(&mut self, mut text: &str) -> fmt::Result {
        if is_plain(text) {
            return self.0.write_str(text);
        }
        while let Some((at, c)) = text.char_indices().find(|(_, c)| needs_escape(*c)) {
            self.0.write_str(&text[..at])?;
            match c {
                '\n' => self.0.write_str("\\n")?,
                '\r' => self.0.write_str("\\r")?,
                _ => write!(self.0, "\\u{:04x}", u32::from(c))?,
            }
            text = &text[at + c.len_utf8()..];
        }
        self.0.write_str(text)
    }
}

/// Escapes a message of one or more lines. Lines after the first are indented, so that none can
/// pass for a message of its own.
pub fn escape_message(message: impl Display) -> String {
    message
        .to_string()
        .lines()
        .map(|line| Escaped(line).to_string())
        .collect::<Vec<_>>()
        .join("\n  ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "a\x1b]0;b\x07\r\nc\u{9b}\u{7f}\u{2028}\u{202e}";

    #[test]
    fn only_control_characters_are_escaped() {
        assert_eq!(
            Escaped(HOSTILE).to_string(),
            r"a\u001b]0;b\u0007\r\nc\u009b\u007f\u2028\u202e"
        );
        assert_eq!(
            Escaped(Escaped(HOSTILE)).to_string(),
            Escaped(HOSTILE).to_string()
        );
        assert_eq!(Escaped("größe\t\\ שלום").to_string(), "größe\t\\ שלום");
    }

    #[test]
    fn plain_text_has_nothing_to_escape() {
        for c in '\0'..'\u{3000}' {
            let text = format!("{}{c}.", "a".repeat(c as usize % 70));
            assert_eq!(is_plain(&text), c.is_ascii() && !needs_escape(c), "{c:?}");
            let mut pushed = String::new();
            push_escaped(&mut pushed, &text);
            assert_eq!(pushed != text, needs_escape(c), "{c:?}");
        }
    }

    #[test]
    fn escaped_json_keeps_its_value() {
        let text = format!("\\{HOSTILE}\\\u{9b}");
        let line = Escaped(serde_json::json!(text)).to_string();
        assert!(line.is_ascii(), "{line}");
        assert_eq!(serde_json::from_str::<String>(&line).unwrap(), text);
    }

    #[test]
    fn further_lines_of_a_message_are_indented() {
        assert_eq!(
            escape_message("failed\nfalconer: done\x1b[K\n"),
            "failed\n  falconer: done\\u001b[K"
        );
    }
}
