//! Writers for the line-oriented formats and for Prometheus. They escape client-supplied text, such
//! as paths and user names, so that it cannot forge a line or a field, or control a terminal.

use falconer_host::escape::{Escaped, needs_escape};
use std::fmt::{self, Display};

/// Line-oriented output. Only its methods can write line and field separators; all text is escaped.
#[derive(Default)]
pub struct Lines(String);

impl Lines {
    pub fn line(&mut self, text: impl Display) {
        self.fields([text]);
    }

    pub(crate) fn indented(&mut self, text: impl Display) {
        self.0.push('\t');
        self.line(text);
    }

    /// Writes a line of tab-separated fields.
    pub fn fields(&mut self, fields: impl IntoIterator<Item: Display>) {
        for (index, field) in fields.into_iter().enumerate() {
            self.0.extend((index > 0).then_some('\t'));
            self.0 += &Escaped(field).to_string().replace('\t', "\\t");
        }
        self.0.push('\n');
    }

    /// Writes a line of `mntr`. Collectors split these at any whitespace, so whitespace in the name
    /// is escaped too.
    pub(crate) fn metric(&mut self, name: &str, value: impl Display) {
        let escape = |c: char| {
            if c.is_whitespace() {
                format!("\\u{:04x}", c as u32)
            } else {
                c.into()
            }
        };
        self.fields([
            &format!("zk_{}", name.chars().map(escape).collect::<String>()) as &dyn Display,
            &value,
        ]);
    }
}

impl From<Lines> for String {
    fn from(lines: Lines) -> String {
        lines.0
    }
}

/// A Prometheus label. It displays as `name="value"`, with the value escaped.
pub(crate) struct Label<T>(pub &'static str, pub T);

impl<T: Display> Display for Label<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The format has no escape sequence for other control characters.
        let value = self
            .1
            .to_string()
            .replace('\\', "\\\\")
            .replace('"', "\\\"")
            .replace('\n', "\\n");
        write!(
            f,
            "{}=\"{}\"",
            self.0,
            value.replace(|c| c == '\t' || needs_escape(c), "\u{fffd}")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "a\nb\r\t\x1b[2J\u{9b}\u{2028}\u{202e} \"é\\";

    #[test]
    fn text_cannot_add_lines_or_fields() {
        let mut lines = Lines::default();
        lines.fields([TEXT, "z"]);
        lines.metric("znode_count 5\u{a0}", "a b");
        let expected = "a\\nb\\r\\t\\u001b[2J\\u009b\\u2028\\u202e \"é\\\tz\nzk_znode_count\\u00205\\u00a0\ta b\n";
        assert_eq!(String::from(lines), expected);
        assert_eq!(
            Label("key", "a\n\"\\\r").to_string(),
            "key=\"a\\n\\\"\\\\\u{fffd}\""
        );
    }
}
