//! Reads configuration files in the encodings that editors write, and tells TOML from Java
//! properties.

use super::error::{ConfigError, ConfigLocation};
use super::properties::java_properties;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// Size limit of a configuration file, which ends an endless input such as `/dev/zero`.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The error for text in another encoding, such as Latin-1.
pub const NOT_UTF8: &str = "not UTF-8 text; save the file as UTF-8";
/// The error for text with a NUL, which UTF-16 has in every ASCII character.
pub const UNMARKED_UTF16: &str =
    "contains a NUL, as UTF-16 without a byte order mark does; save the file as UTF-8";

/// Reads a text file: UTF-8, or the encoding of its byte order mark.
///
/// Except in TOML, a comment may be in any encoding. Invalid bytes therefore become U+FFFD, and the
/// parser rejects each value that [`is_garbled`].
pub fn read(path: &Path) -> Result<String, ConfigError> {
    let bytes = read_bytes(path).map_err(|error| ConfigError::Unreadable {
        file: path.to_owned(),
        error,
    })?;
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(&bytes);
    let error_at = |at: usize, what: &str| ConfigError::Syntax {
        place: ConfigLocation::line(path, line_of(&text, at)),
        what: what.into(),
    };
    if let Some(at) = text.find('\0') {
        return Err(error_at(at, UNMARKED_UTF16));
    }
    if let Some(at) = text.find(char::REPLACEMENT_CHARACTER)
        && has_errors
        && is_toml(path, &text)
    {
        return Err(error_at(at, NOT_UTF8));
    }
    Ok(text.into_owned())
}

fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let what = format!("it exceeds the limit of {} MiB", FILE_BYTES_MAX >> 20);
        return Err(io::Error::new(ErrorKind::FileTooLarge, what));
    }
    Ok(bytes)
}

/// Whether a value had bytes that [`read`] could not decode.
pub fn is_garbled(value: &str) -> bool {
    value.contains(char::REPLACEMENT_CHARACTER)
}

/// Whether the file is TOML rather than Java properties: its name ends in `.toml`, or it has a
/// `[section]` and no `dataDir`.
pub fn is_toml(path: &Path, text: &str) -> bool {
    let has_section = text.lines().any(|line| line.trim_start().starts_with('['));
    path.extension()
        .is_some_and(|e| e.eq_ignore_ascii_case("toml"))
        || (has_section && !java_properties(text).contains_key("dataDir"))
}

/// Converts a TOML parse error into a one-line error with its location.
pub fn mistake(text: &str, file: &Path, error: &toml::de::Error) -> ConfigError {
    let line = line_of(text, error.span().map_or(0, |span| span.start));
    let hint = invisible_character_hint(text.lines().nth(line - 1).unwrap_or_default());
    ConfigError::Syntax {
        place: ConfigLocation::line(file, line),
        what: error.message().replace('\n', ", ") + &hint,
    }
}

/// Returns the end of a message about `line`, if it has a character that an editor shows as a space
/// or not at all. Text that was copied from a web page often does.
pub fn invisible_character_hint(line: &str) -> String {
    let name = |c: char| match c {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => Some("a no-break space"),
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => {
            Some("an invisible character")
        }
        _ if c.is_whitespace() && !c.is_ascii() => Some("an unusual space"),
        _ => None,
    };
    let found = line.chars().find_map(|c| Some((name(c)?, u32::from(c))));
    found.map_or_else(String::new, |(name, code)| {
        format!("; the line contains {name} (U+{code:04X}), so type it again")
    })
}

/// Returns the 1-based number of the line that contains byte offset `at`.
pub fn line_of(text: &str, at: usize) -> usize {
    1 + text.as_bytes()[..at.min(text.len())]
        .iter()
        .filter(|&&b| b == b'\n')
        .count()
}
