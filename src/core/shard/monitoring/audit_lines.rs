//! Audit log lines on their way from a shard to the thread that writes them.
//!
//! The end of a session logs the full path of each of its ephemeral nodes. The paths are sorted and
//! mostly share a parent, so each line stores only what differs from the line before it.

/// A sequence of lines, without their line feeds.
#[derive(Default)]
pub struct AuditLines {
    /// For each line: the length of the prefix that it shares with the previous line, and the end
    /// of its suffix in `suffixes`.
    lines: Vec<(usize, usize)>,
    suffixes: String,
    last: String,
    /// The buffer of the line before the last, in which the next one is built.
    spare: String,
    text_bytes: usize,
}

impl AuditLines {
    /// Adds the line that consists of `parts`.
    pub fn push(&mut self, parts: &[&str]) {
        let line = &mut self.spare;
        line.clear();
        line.reserve(parts.iter().map(|part| part.len()).sum());
        for part in parts {
            line.push_str(part);
        }
        let shared = line.floor_char_boundary(equal_bytes(self.last.as_bytes(), line.as_bytes()));
        self.suffixes.push_str(&line[shared..]);
        self.lines.push((shared, self.suffixes.len()));
        self.text_bytes += line.len() + 1;
        std::mem::swap(&mut self.last, line);
    }

    pub fn count(&self) -> usize {
        self.lines.len()
    }

    /// Returns the size of the lines in full, with line feeds.
    pub fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    pub fn for_each(&self, mut visit: impl FnMut(&str)) {
        let mut line = String::new();
        let mut start = 0;
        for &(shared, end) in &self.lines {
            line.truncate(shared);
            line.push_str(&self.suffixes[start..end]);
            visit(&line);
            start = end;
        }
    }

    /// Returns the lines in full, each with a line feed.
    pub(crate) fn to_text(&self) -> String {
        let mut text = String::with_capacity(self.text_bytes);
        self.for_each(|line| text.extend([line, "\n"]));
        text
    }
}

/// Returns the length of the common prefix. Compares sixteen bytes at a time while it can.
fn equal_bytes(one: &[u8], other: &[u8]) -> usize {
    let chunks = one
        .as_chunks::<16>()
        .0
        .iter()
        .zip(other.as_chunks::<16>().0);
    let start = 16 * chunks.take_while(|(one, other)| one == other).count();
    let bytes = one[start..].iter().zip(&other[start..]);
    start + bytes.take_while(|(one, other)| one == other).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_come_back_unchanged() {
        // The first two differ within a character.
        let written = ["/a/é", "/a/è", "/a/è", "/a", "", "/b/c"];
        let mut lines = AuditLines::default();
        for line in written {
            lines.push(&[line]);
        }
        let text = written.join("\n") + "\n";
        assert_eq!(lines.to_text(), text);
        assert_eq!(lines.text_bytes(), text.len());
    }

    #[test]
    fn the_common_prefix_ends_at_the_first_difference_or_with_the_shorter_line() {
        let line = [b'a'; 50];
        for at in 0..line.len() {
            let mut other = line;
            other[at] = b'b';
            assert_eq!(equal_bytes(&line, &other), at);
            assert_eq!(equal_bytes(&line, &other[..at]), at);
            assert_eq!(equal_bytes(&other[..at], &line), at);
        }
    }

    #[test]
    fn a_shared_parent_is_stored_once() {
        let parent = "n".repeat(10_000);
        let mut lines = AuditLines::default();
        for number in 0..100 {
            lines.push(&["/", &parent, "/", &number.to_string()]);
        }
        assert!(lines.suffixes.len() < parent.len() + 1000);
    }
}
