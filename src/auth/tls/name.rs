//! Formats a certificate's subject exactly as Java's `X500Principal.getName()` does (RFC 2253).
//! ACLs store this text, so a single differing character locks a client out.
//!
//! Relative distinguished names appear in reverse order, separated by `,`; the attributes within
//! one are separated by `+`. Nine attribute types have a keyword. All others, including email
//! addresses, appear as their OID and the hexadecimal DER encoding of their value.

use super::der::{DerReader, tag};
use std::fmt::Write;

/// Attribute types that have a keyword, by encoded OID.
const KEYWORDS: &[(&[u8], &str)] = &[
    (&[0x55, 4, 3], "CN"),
    (&[0x55, 4, 6], "C"),
    (&[0x55, 4, 7], "L"),
    (&[0x55, 4, 8], "ST"),
    (&[0x55, 4, 9], "STREET"),
    (&[0x55, 4, 10], "O"),
    (&[0x55, 4, 11], "OU"),
    (
        &[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 1],
        "UID",
    ),
    (
        &[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25],
        "DC",
    ),
];

/// Formats a distinguished name, given its DER content without tag and length. Returns `None` if it
/// is malformed.
pub fn text(name: &[u8]) -> Option<String> {
    let mut parts = Vec::new();
    let mut rest = DerReader(name);
    while !rest.is_empty() {
        let mut values = rest.open(tag::SET)?;
        let mut part = String::new();
        while !values.is_empty() {
            let mut pair = values.open(tag::SEQUENCE)?;
            if !part.is_empty() {
                part.push('+');
            }
            write_attribute(&mut part, pair.take(tag::OID)?.content, pair.value()?)?;
        }
        parts.push(part);
    }
    parts.reverse();
    Some(parts.join(","))
}

fn write_attribute(out: &mut String, kind: &[u8], value: super::der::DerValue<'_>) -> Option<()> {
    let keyword = KEYWORDS
        .iter()
        .find(|(known, _)| *known == kind)
        .map(|(_, keyword)| *keyword);
    match (keyword, characters(value.tag, value.content)) {
        (Some(keyword), Some(text)) => {
            out.push_str(keyword);
            out.push('=');
            escape(out, &text);
        }
        (keyword, _) => {
            match keyword {
                Some(keyword) => out.push_str(keyword),
                None => write_oid(out, kind)?,
            }
            out.push_str("=#");
            for byte in value.whole {
                write!(out, "{byte:02x}").expect("writing to a String cannot fail")
            }
        }
    }
    Some(())
}

/// Decodes a string value as UTF-8, as Java does for every string type. Returns `None` for other
/// types.
fn characters(tag: u8, content: &[u8]) -> Option<String> {
    const STRINGS: [u8; 6] = [
        tag::UTF8_STRING,
        tag::PRINTABLE_STRING,
        tag::TELETEX_STRING,
        tag::IA5_STRING,
        tag::GENERAL_STRING,
        tag::BMP_STRING,
    ];
    STRINGS
        .contains(&tag)
        .then(|| String::from_utf8_lossy(content).into_owned())
}

fn escape(out: &mut String, text: &str) {
    let blank = [' ', '\r'];
    let first = text.len() - text.trim_start_matches(blank).len();
    let last = text.trim_end_matches(blank).len();
    for (at, c) in text.char_indices() {
        match c {
            '\0' => out.push_str("\\00"),
            ',' | '=' | '+' | '<' | '>' | '#' | ';' | '"' | '\\' => out.extend(['\\', c]),
            _ if at < first || at >= last => out.extend(['\\', c]),
            _ => out.push(c),
        }
    }
}

/// Writes an OID in dotted decimal.
fn write_oid(out: &mut String, kind: &[u8]) -> Option<()> {
    let mut arcs = Vec::new();
    let mut arc = 0u64;
    for byte in kind {
        arc = arc.checked_mul(128)? | u64::from(byte & 0x7f);
        if byte & 0x80 == 0 {
            arcs.push(std::mem::take(&mut arc));
        }
    }
    let first = arcs.first_mut()?;
    let root = (*first / 40).min(2);
    *first -= root * 40;
    write!(out, "{root}").ok()?;
    for arc in &arcs {
        write!(out, ".{arc}").expect("writing to a String cannot fail");
    }
    (kind.last()? & 0x80 == 0).then_some(())
}

// ---- validating names in ACLs

/// Attribute keywords that Java accepts when it parses a name.
const PARSED_KEYWORDS: [&str; 21] = [
    "CN",
    "C",
    "L",
    "S",
    "ST",
    "O",
    "OU",
    "T",
    "IP",
    "STREET",
    "DC",
    "DNQUALIFIER",
    "DNQ",
    "SURNAME",
    "GIVENNAME",
    "INITIALS",
    "GENERATION",
    "EMAIL",
    "EMAILADDRESS",
    "UID",
    "SERIALNUMBER",
];

/// Returns true if Java's `new X500Principal(text)` succeeds, which is ZooKeeper's check for an
/// `x509` ACL entry. Parsing is more lenient than formatting: `cn=a; o=b` is valid but matches no
/// certificate.
pub fn is_name(text: &str) -> bool {
    let mut rest = text;
    while let Some((keyword, value)) = rest.split_once('=') {
        let after = is_keyword(keyword.trim())
            .then(|| skip_value(value))
            .flatten();
        match after.map(|after| after.split_at_checked(1)) {
            None => return false,
            Some(None) => return true,
            // Another attribute must follow `,`, `;` or `+`.
            Some(Some((_, more))) => rest = more,
        }
    }
    text.is_empty()
}

fn is_keyword(word: &str) -> bool {
    let upper = word.to_ascii_uppercase();
    let digits = upper.strip_prefix("OID.").unwrap_or(&upper);
    let arcs: Option<Vec<u32>> = digits.split('.').map(|arc| arc.parse().ok()).collect();
    PARSED_KEYWORDS.contains(&&*upper)
        || matches!(arcs.as_deref(), Some([0 | 1, 0..40, ..] | [2, _, ..]))
}

/// Skips the value at the start of `text` and returns the rest, which is empty or starts with a
/// separator. `None` if it is malformed.
fn skip_value(text: &str) -> Option<&str> {
    let text = text.trim_start();
    if let Some(digits) = text.strip_prefix('#') {
        let (digits, rest) = digits.split_at(digits.find([',', ';', '+']).unwrap_or(digits.len()));
        let pair = |pair: &[u8]| {
            u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16)
                .ok()
                .filter(|_| pair.len() == 2)
        };
        let encoded: Vec<u8> = digits
            .trim_end()
            .as_bytes()
            .chunks(2)
            .map(pair)
            .collect::<Option<_>>()?;
        let mut reader = DerReader(&encoded);
        return (reader.value().is_some() && reader.is_empty()).then_some(rest);
    }
    let (text, is_quoted) = text
        .strip_prefix('"')
        .map_or((text, false), |quoted| (quoted, true));
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '\\' => {
                let (_, escaped) = chars.next()?;
                let is_pair = escaped.is_ascii_hexdigit()
                    && chars
                        .next()
                        .is_some_and(|(_, second)| second.is_ascii_hexdigit());
                if !is_pair && !",=\n+<>#;\\\" ".contains(escaped) {
                    return None;
                }
            }
            '"' if is_quoted => {
                let rest = text[at + 1..].trim_start();
                return (rest.is_empty() || rest.starts_with([',', ';', '+'])).then_some(rest);
            }
            ',' | ';' | '+' if !is_quoted => return Some(&text[at..]),
            '<' | '>' | '"' if !is_quoted => return None,
            _ => {}
        }
    }
    (!is_quoted).then_some("")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(tag: u8, content: &[u8]) -> Vec<u8> {
        let mut bytes = vec![tag, content.len() as u8];
        bytes.extend(content);
        bytes
    }

    fn keyword(name: &str) -> &'static [u8] {
        let others: [(&str, &[u8]); 3] = [
            ("email", &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 1]),
            ("serialNumber", &[0x55, 4, 5]),
            ("title", &[0x55, 4, 12]),
        ];
        let known = KEYWORDS
            .iter()
            .map(|&(number, word)| (word, number))
            .chain(others);
        known
            .into_iter()
            .find(|(word, _)| *word == name)
            .expect("a known attribute")
            .1
    }

    /// Encodes a name from its parts, each a list of (attribute, string tag, value).
    fn name(parts: &[&[(&str, u8, &str)]]) -> Vec<u8> {
        let pair = |&(kind, tag, value): &(&str, u8, &str)| {
            encoded(
                tag::SEQUENCE,
                &[
                    encoded(tag::OID, keyword(kind)),
                    encoded(tag, value.as_bytes()),
                ]
                .concat(),
            )
        };
        parts
            .iter()
            .flat_map(|part| encoded(tag::SET, &part.iter().flat_map(pair).collect::<Vec<u8>>()))
            .collect()
    }

    /// The expected strings come from `X500Principal.getName()` in Java 17.
    #[test]
    fn names_are_written_as_java_does() {
        const P: u8 = tag::PRINTABLE_STRING;
        const U: u8 = tag::UTF8_STRING;
        /// The parts of a name, each a list of (attribute, string tag, value).
        type Parts<'a> = &'a [&'a [(&'a str, u8, &'a str)]];
        let cases: &[(Parts<'_>, &str)] = &[
            (
                &[
                    &[("C", P, "DE")],
                    &[("ST", U, "Some, State")],
                    &[("O", U, "Falconer")],
                    &[("OU", U, "Ops")],
                    &[("CN", U, "alice")],
                ],
                "CN=alice,OU=Ops,O=Falconer,ST=Some\\, State,C=DE",
            ),
            (
                &[
                    &[("CN", U, "bob")],
                    &[("email", tag::IA5_STRING, "bob@example.org")],
                ],
                "1.2.840.113549.1.9.1=#160f626f62406578616d706c652e6f7267,CN=bob",
            ),
            (
                &[
                    &[("DC", tag::IA5_STRING, "com")],
                    &[("DC", tag::IA5_STRING, "example")],
                    &[("UID", U, "carol")],
                    &[("CN", U, "Carol")],
                ],
                "CN=Carol,UID=carol,DC=example,DC=com",
            ),
            (
                &[
                    &[("OU", U, "Dev"), ("O", U, "Acme")],
                    &[("CN", U, "dave"), ("UID", U, "d1")],
                ],
                "CN=dave+UID=d1,OU=Dev+O=Acme",
            ),
            (
                &[&[("O", U, " lead")], &[("CN", U, "trail ")]],
                "CN=trail\\ ,O=\\ lead",
            ),
            (
                &[&[("O", U, "#hash")], &[("CN", U, "a\"b<c>d;e\\f=g+h")]],
                "CN=a\\\"b\\<c\\>d\\;e\\\\f\\=g\\+h,O=\\#hash",
            ),
            (
                &[&[("O", U, "Überfirma")], &[("CN", U, "Zoë 東京")]],
                "CN=Zoë 東京,O=Überfirma",
            ),
            (
                &[
                    &[("serialNumber", P, "12345")],
                    &[("title", U, "Dr")],
                    &[("CN", U, "eve")],
                ],
                "CN=eve,2.5.4.12=#0c024472,2.5.4.5=#13053132333435",
            ),
            (
                &[
                    &[("CN", U, " \r x\r ")],
                    &[("CN", tag::INTEGER, "5")],
                    &[("CN", U, "  ")],
                ],
                "CN=\\ \\ ,CN=#020135,CN=\\ \\\r\\ x\\\r\\ ",
            ),
            (
                &[
                    &[("CN", tag::BMP_STRING, "\0A")],
                    &[("CN", U, "a\0b\n")],
                    &[("CN", U, "")],
                ],
                "CN=,CN=a\\00b\n,CN=\\00A",
            ),
        ];
        for (parts, expected) in cases {
            assert_eq!(text(&name(parts)).as_deref(), Some(*expected));
        }
    }

    #[test]
    fn malformed_names_are_rejected() {
        assert_eq!(text(&[]).as_deref(), Some(""));
        for bad in [
            &[0x31, 9][..],
            &[0x30, 0],
            &[0x31, 2, 0x30, 0],
            &[0x31, 6, 0x30, 4, 6, 1, 0x80, 5],
        ] {
            assert_eq!(text(bad), None, "{bad:x?}");
        }
    }

    /// The expected results come from `new X500Principal(text)` in Java 17.
    #[test]
    fn names_are_read_as_loosely_as_java_does() {
        let good = [
            "",
            "CN=alice",
            "cn=alice, o=X",
            "EMAILADDRESS=a@b",
            "CN=",
            "CN=a;O=b",
            "CN=a+O=b",
            "1.2.3=x",
            "oid.1.2.3=x",
            "CN=\"a,b\"",
            "CN=\"a\" ,O=x",
            "CN=a\\,b",
            "CN=a\\20b",
            " CN = a ",
            "CN=a=b",
            "CN=a#b",
            "1.2=x",
            "CN=a\\+b+O=c",
            "CN=東",
            "CN=#040141",
        ];
        let bad = [
            "alice",
            "E=a",
            "CN=a,",
            "CN=a,,O=b",
            ",CN=a",
            "CN=a+",
            "CN=#0401",
            "CN=#04",
            "CN=#zz",
            "CN=#",
            "CN=a\"b",
            "CN=\"a",
            "CN=\"a\"x",
            "CN=a\\",
            "CN=a\\zb",
            "CN=a<b",
            "SN=x",
            "=x",
            "CN",
            "1=x",
            "9.2.3=x",
            "1.2.x=y",
            "title=x",
            "CN=a;",
            "CN=a>b",
        ];
        for text in good {
            assert!(is_name(text), "{text}");
        }
        for text in bad {
            assert!(!is_name(text), "{text}");
        }
    }
}
