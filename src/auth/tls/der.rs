//! A cursor over DER values that keeps their exact encoding, which Java's format of distinguished
//! names needs. asn1-rs does the parsing.

use der::{Encode, Length};
use x509_parser::asn1_rs::{FromBer, Header};

/// The ASN.1 tags that certificates and key stores use.
pub mod tag {
    pub(crate) const INTEGER: u8 = 0x02;
    pub(crate) const OCTET_STRING: u8 = 0x04;
    pub(crate) const OID: u8 = 0x06;
    pub(crate) const UTF8_STRING: u8 = 0x0c;
    pub(crate) const PRINTABLE_STRING: u8 = 0x13;
    pub(crate) const TELETEX_STRING: u8 = 0x14;
    pub(crate) const IA5_STRING: u8 = 0x16;
    pub(crate) const GENERAL_STRING: u8 = 0x1b;
    pub(crate) const BMP_STRING: u8 = 0x1e;
    pub(crate) const SEQUENCE: u8 = 0x30;
    pub(crate) const SET: u8 = 0x31;
    /// Returns the constructed context-specific tag `[number]`.
    pub(crate) const fn context(number: u8) -> u8 {
        0xa0 | number
    }
}

/// Encodes one value.
pub(super) fn encode(tag: u8, content: &[u8]) -> Option<Vec<u8>> {
    Some(
        [
            &[tag],
            &Length::try_from(content.len()).ok()?.to_der().ok()?[..],
            content,
        ]
        .concat(),
    )
}

/// A DER value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct DerValue<'a> {
    pub tag: u8,
    pub content: &'a [u8],
    /// The full encoding, including tag and length.
    pub whole: &'a [u8],
}

impl<'a> DerValue<'a> {
    /// Returns a reader over the nested values.
    pub(crate) fn inside(&self) -> DerReader<'a> {
        DerReader(self.content)
    }
}

/// A cursor over consecutive DER values.
#[derive(Clone, Copy, Debug)]
pub struct DerReader<'a>(pub &'a [u8]);

impl<'a> DerReader<'a> {
    /// Reads the next value. Returns `None` at the end or if the encoding is malformed.
    pub(crate) fn value(&mut self) -> Option<DerValue<'a>> {
        let (after, header) = Header::from_ber(self.0).ok()?;
        // Tag numbers of 31 and above do not fit in one byte, and certificates do not use them.
        let &[tag] = header.raw_tag()? else {
            return None;
        };
        let (content, rest) = after.split_at_checked(header.length().definite().ok()?)?;
        let whole = &self.0[..self.0.len() - rest.len()];
        self.0 = rest;
        Some(DerValue {
            tag,
            content,
            whole,
        })
    }

    /// Reads the next value if it has this tag.
    pub(crate) fn take(&mut self, tag: u8) -> Option<DerValue<'a>> {
        let mut ahead = *self;
        let value = ahead.value().filter(|value| value.tag == tag)?;
        *self = ahead;
        Some(value)
    }

    /// Reads the next value if it has this tag, and returns a reader over its content.
    pub(crate) fn open(&mut self, tag: u8) -> Option<DerReader<'a>> {
        self.take(tag).map(|value| value.inside())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_delimited_by_their_lengths() {
        let mut reader = DerReader(&[0x30, 3, 2, 1, 5, 4, 0x81, 1, 9]);
        let mut inside = reader.open(tag::SEQUENCE).unwrap();
        assert_eq!(inside.take(tag::INTEGER).unwrap().content, [5]);
        assert!(inside.is_empty());
        assert_eq!(reader.take(tag::OID), None);
        assert_eq!(reader.take(tag::OCTET_STRING).unwrap().content, [9]);
        assert_eq!(reader.value(), None);
    }

    #[test]
    fn malformed_values_are_rejected() {
        for bytes in [
            &[0x30][..],
            &[0x30, 2, 1],
            &[0x30, 0x80, 0, 0],
            &[0x30, 0x84, 255, 255, 255, 255],
            &[0x3f, 1, 0],
            &[0x30, 0x82, 1],
        ] {
            assert_eq!(DerReader(bytes).value(), None, "{bytes:x?}");
        }
    }
}
