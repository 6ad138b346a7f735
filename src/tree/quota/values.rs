//! The text of limits and stats nodes.

use std::fmt::{self, Write};

/// Maximum length of a limits or stats text, which is parsed on every counted write. ZooKeeper's
/// tools write at most half as much.
const TEXT_BYTES_MAX: usize = 256;
/// Length of the longest text that the server writes to a stats node.
const USAGE_BYTES_MAX: usize = 53;
/// A number with this many digits cannot overflow.
const SAFE_DIGITS_MAX: usize = 18;

/// The contents of a limits or stats node: node count and data bytes. An absent value is -1.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QuotaValues {
    pub count: i64,
    pub bytes: i64,
    pub count_hard: i64,
    pub bytes_hard: i64,
}

impl QuotaValues {
    pub(super) const NONE: QuotaValues = QuotaValues {
        count: -1,
        bytes: -1,
        count_hard: -1,
        bytes_hard: -1,
    };

    /// Parses `count=1,bytes=2`, optionally followed by ZooKeeper's
    /// `=;byteHardLimit=3;countHardLimit=4`. Unknown names are ignored. Returns `None` if a number
    /// is invalid or the text is too long.
    pub fn parse(text: &[u8]) -> Option<QuotaValues> {
        QuotaValues::parse_usual(text).or_else(|| QuotaValues::parse_any(text))
    }

    /// Returns the text of a stats node with this usage.
    pub(super) fn usage_text(&self) -> String {
        let mut text = String::with_capacity(USAGE_BYTES_MAX);
        write!(text, "{self}").expect("writing to a String cannot fail");
        text
    }

    /// Returns true only if [`QuotaValues::usage_text`] would reproduce `text`.
    pub(super) fn is_usage_text(mut text: &[u8]) -> bool {
        QuotaValues::take_usage(&mut text).is_some() && text.is_empty()
    }

    #[inline]
    fn take_usage(rest: &mut &[u8]) -> Option<QuotaValues> {
        Some(QuotaValues {
            count: take_field(rest, b"count=")?,
            bytes: take_field(rest, b",bytes=")?,
            ..QuotaValues::NONE
        })
    }

    /// Parses in one pass what the server and ZooKeeper's tools write.
    fn parse_usual(mut rest: &[u8]) -> Option<QuotaValues> {
        let mut values = QuotaValues::take_usage(&mut rest)?;
        rest = rest.strip_prefix(b"=").unwrap_or(rest);
        values.bytes_hard = take_field(&mut rest, b";byteHardLimit=").unwrap_or(-1);
        values.count_hard = take_field(&mut rest, b";countHardLimit=").unwrap_or(-1);
        rest.is_empty().then_some(values)
    }

    fn parse_any(text: &[u8]) -> Option<QuotaValues> {
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }
        let mut track = QuotaValues::NONE;
        for pair in std::str::from_utf8(text)
            .ok()?
            .split([',', ';'])
            .filter(|pair| !pair.is_empty())
        {
            let mut parts = pair.split('=');
            let name = parts.next()?;
            let value = parts.next().unwrap_or("");
            let value = if value.is_empty() {
                -1
            } else {
                value.trim().parse().ok()?
            };
            match name.trim() {
                "count" => track.count = value,
                "bytes" => track.bytes = value,
                "countHardLimit" => track.count_hard = value,
                "byteHardLimit" => track.bytes_hard = value,
                _ => {}
            }
        }
        Some(track)
    }
}

/// Formats the usage as it is stored in a stats node.
impl fmt::Display for QuotaValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "count={},bytes={}", self.count, self.bytes)
    }
}

/// Takes `name` and a number from the start of `rest`, if the number is written as `Display` would
/// write it. Otherwise leaves `rest` as it is.
#[inline]
fn take_field<const N: usize>(rest: &mut &[u8], name: &[u8; N]) -> Option<i64> {
    let number = rest.strip_prefix(name)?;
    let (sign, digits) = match number {
        [b'-', digits @ ..] => (-1, digits),
        digits => (1, digits),
    };
    let (count, value) = digits
        .iter()
        .take(SAFE_DIGITS_MAX)
        .take_while(|byte| byte.is_ascii_digit())
        .fold((0, 0), |(count, value), digit| {
            (count + 1, value * 10 + i64::from(digit - b'0'))
        });
    let has_needless_zero = *digits.first()? == b'0' && (count > 1 || sign < 0);
    if count == 0 || has_needless_zero {
        return None;
    }
    *rest = &digits[count..];
    Some(sign * value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_forms_are_read_like_any_other() {
        let (max, min) = (i64::MAX.to_string(), i64::MIN.to_string());
        let numbers = [
            "0",
            "7",
            "-1",
            "120",
            "007",
            "-0",
            "+7",
            " 7",
            "7 ",
            "",
            "-",
            "x",
            "7=8",
            &max,
            &min,
            &max[1..],
            "99999999999999999999",
        ];
        let (mut usual, mut stored) = (0, 0);
        for (a, b) in numbers.iter().flat_map(|a| numbers.map(|b| (a, b))) {
            for text in [
                format!("count={a},bytes={b}"),
                format!("count={a},bytes={b}="),
                format!("count={a},bytes={b},count=3"),
                format!("count=1,bytes={a}=;byteHardLimit={b}"),
                format!("count=1,bytes={a};countHardLimit={b}"),
                format!("count=1,bytes=2=;byteHardLimit={a};countHardLimit={b}"),
                format!("count=1,bytes=2=;countHardLimit={a};byteHardLimit={b}"),
            ] {
                let bytes = text.as_bytes();
                let values = QuotaValues::parse_any(bytes);
                assert_eq!(QuotaValues::parse(bytes), values, "{text}");
                usual += usize::from(QuotaValues::parse_usual(bytes).is_some());
                if QuotaValues::is_usage_text(bytes) {
                    assert_eq!(values.unwrap().usage_text(), text);
                    stored += 1;
                }
            }
        }
        assert_eq!((usual, stored), (125, 25));
    }
}
