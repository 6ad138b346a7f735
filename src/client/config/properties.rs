//! The syntax of `java.util.Properties`, in which a zoo.cfg and its dynamic configuration file are
//! written.

use std::collections::BTreeMap;

/// Parses Java properties into a map. The last value of a repeated key wins.
pub fn java_properties(text: &str) -> BTreeMap<String, String> {
    parse(text)
        .into_iter()
        .map(|(_, key, value)| (key, value.trim_end().to_owned()))
        .collect()
}

/// Returns the line number, key and value of each property, in order. Every input is valid.
#[doc(hidden)]
pub fn parse(text: &str) -> Vec<(usize, String, String)> {
    let property = |(line, text): (usize, String)| {
        let (key, value) = split(&text);
        (line, unescape(key), unescape(value))
    };
    logical_lines(text).into_iter().map(property).collect()
}

/// Returns the logical lines with their line numbers: continuations are joined, and comments and
/// blank lines are dropped.
fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    let mut open: Option<(usize, String)> = None;
    for (index, raw) in text.replace("\r\n", "\n").split(['\n', '\r']).enumerate() {
        let line = raw.trim_start_matches(is_blank);
        // A line that holds only a backslash starts no property.
        open.take_if(|(_, joined)| joined.is_empty());
        if open.is_none() && (line.is_empty() || line.starts_with(['#', '!'])) {
            continue;
        }
        let backslashes = line.bytes().rev().take_while(|&b| b == b'\\').count();
        let continued = backslashes % 2 == 1;
        let kept = &line[..line.len() - usize::from(continued)];
        let (_, joined) = open.get_or_insert_with(|| (index + 1, String::new()));
        joined.push_str(kept);
        if !continued {
            found.extend(open.take());
        }
    }
    found.extend(open.filter(|(_, joined)| !joined.is_empty()));
    found
}

/// Splits a line into key and value at the first unescaped `=`, `:` or whitespace.
fn split(line: &str) -> (&str, &str) {
    let mut escaped = false;
    let end = line.find(|c: char| {
        let ends = !escaped && (c == '=' || c == ':' || is_blank(c));
        escaped = !escaped && c == '\\';
        ends
    });
    let Some(end) = end else { return (line, "") };
    let rest = line[end..].trim_start_matches(is_blank);
    let rest = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    (&line[..end], rest.trim_start_matches(is_blank))
}

fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\x0c')
}

/// Decodes `\t`, `\n`, `\r`, `\f` and `\uXXXX`. Any other escaped character stands for itself. An
/// invalid `\u` is kept.
fn unescape(text: &str) -> String {
    // UTF-16, because two `\u` escapes can form one character.
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((plain, escape)) = rest.split_once('\\') {
        out.extend(plain.encode_utf16());
        let unit = escape
            .strip_prefix('u')
            .and_then(|hex| u16::from_str_radix(hex.get(..4)?, 16).ok());
        let (decoded, len) = match escape.chars().next() {
            Some('u') if unit.is_some() => (unit, 5),
            Some('u') => (Some(b'\\'.into()), 0),
            Some('t') => (Some(b'\t'.into()), 1),
            Some('n') => (Some(b'\n'.into()), 1),
            Some('r') => (Some(b'\r'.into()), 1),
            Some('f') => (Some(0x0c), 1),
            Some('\\') => (Some(b'\\'.into()), 1),
            _ => (None, 0),
        };
        out.extend(decoded);
        rest = &escape[len..];
    }
    out.extend(rest.encode_utf16());
    String::from_utf16_lossy(&out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(line: usize, key: &str, value: &str) -> (usize, String, String) {
        (line, key.into(), value.into())
    }

    #[test]
    fn separators_comments_and_blanks() {
        let text = "# a\n  ! b\n\na=1\n b : 2\nc 3\nd\te = f\n\tg\r\nh==:x \n";
        let want = [
            one(4, "a", "1"),
            one(5, "b", "2"),
            one(6, "c", "3"),
            one(7, "d", "e = f"),
            one(8, "g", ""),
            one(9, "h", "=:x "),
        ];
        assert_eq!(parse(text), want);
    }

    #[test]
    fn continued_lines_and_escapes() {
        let text = "a = b\\\n   c\\\n# d\nk\\ ey\\=x = C:\\\\dir\\u0041\\t\nend\\\\\nopen\\";
        let want = [
            one(1, "a", "bc# d"),
            one(4, "k ey=x", "C:\\dirA\t"),
            one(5, "end\\", ""),
            one(6, "open", ""),
        ];
        assert_eq!(parse(text), want);
    }
}
