//! Parses the certificate fields that the server uses directly. Verification is in `trust`.

use super::der::{DerReader, DerValue, tag};
use super::name;
use jiff::civil::{DateTime, datetime};
use std::net::{Ipv4Addr, Ipv6Addr};

/// Unverified fields of an X.509 certificate.
pub struct Certificate<'a> {
    /// DER-encoded distinguished names, including tag and length.
    pub issuer: &'a [u8],
    pub subject: &'a [u8],
    /// Validity period in Unix seconds, inclusive at both ends.
    pub valid: (i64, i64),
    /// DER-encoded `SubjectPublicKeyInfo`.
    pub key: &'a [u8],
    /// DER-encoded subject alternative names; `None` without the extension.
    pub alternative_names: Option<DerReader<'a>>,
    /// True if the extended key usage is absent or allows server authentication.
    pub(super) is_for_servers: bool,
}

/// Extended key usage (2.5.29.37), and its values anyExtendedKeyUsage (2.5.29.37.0) and serverAuth (1.3.6.1.5.5.7.3.1).
const PURPOSES: &[u8] = &[0x55, 0x1d, 37];
const FOR_SERVERS: [&[u8]; 2] = [&[0x55, 0x1d, 37, 0], &[0x2b, 6, 1, 5, 5, 7, 3, 1]];

/// 2.5.29.17
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 17];
/// `GeneralName` tags.
const DNS_NAME: u8 = 0x82;
const ADDRESS: u8 = 0x87;
/// 2.5.4.3
const COMMON_NAME: &[u8] = &[0x55, 4, 3];

impl<'a> Certificate<'a> {
    /// Parses a DER certificate.
    pub fn read(der: &'a [u8]) -> Option<Certificate<'a>> {
        let mut fields = DerReader(der).open(tag::SEQUENCE)?.open(tag::SEQUENCE)?;
        fields.take(tag::context(0));
        fields.take(tag::INTEGER)?;
        fields.take(tag::SEQUENCE)?;
        let issuer = fields.take(tag::SEQUENCE)?.whole;
        let mut valid = fields.open(tag::SEQUENCE)?;
        let valid = (seconds(valid.value()?)?, seconds(valid.value()?)?);
        let subject = fields.take(tag::SEQUENCE)?.whole;
        let key = fields.take(tag::SEQUENCE)?.whole;
        let (mut names, mut is_for_servers) = (None, true);
        let mut extensions = std::iter::from_fn(|| fields.value()).find(|field| field.tag == tag::context(3)).map(|field| field.inside());
        if let Some(mut extensions) = extensions.as_mut().and_then(|extensions| extensions.open(tag::SEQUENCE)) {
            while let Some(mut extension) = extensions.open(tag::SEQUENCE) {
                let kind = extension.take(tag::OID)?.content;
                extension.take(tag::BOOLEAN);
                let mut content = extension.open(tag::OCTET_STRING)?;
                match kind {
                    ALTERNATIVE_NAMES => names = content.open(tag::SEQUENCE),
                    PURPOSES => {
                        let mut purposes = content.open(tag::SEQUENCE)?;
                        is_for_servers = std::iter::from_fn(|| purposes.value()).any(|purpose| FOR_SERVERS.contains(&purpose.content));
                    }
                    _ => {}
                }
            }
        }
        Some(Certificate { issuer, subject, valid, key, alternative_names: names, is_for_servers })
    }

    /// Returns the subject's last common name, which is the most specific one.
    pub fn common_name(&self) -> Option<String> {
        let (mut parts, mut found) = (DerReader(self.subject).open(tag::SEQUENCE)?, None);
        while let Some(mut values) = parts.open(tag::SET) {
            while let Some(mut pair) = values.open(tag::SEQUENCE) {
                if pair.take(tag::OID)?.content == COMMON_NAME {
                    found = Some(String::from_utf8_lossy(pair.value()?.content).into_owned());
                }
            }
        }
        found
    }

    /// Returns the subject in the format of ZooKeeper's `x509` ACLs.
    pub fn subject_text(&self) -> Option<String> {
        name::text(DerReader(self.subject).value()?.content)
    }

    /// Returns the issuer, in the same format as the subject.
    pub fn issuer_text(&self) -> Option<String> {
        name::text(DerReader(self.issuer).value()?.content)
    }

    /// Returns the host names and IP addresses among the subject alternative names.
    pub fn names(&self) -> Vec<String> {
        let (mut names, mut found) = (self.alternative_names.unwrap_or(DerReader(&[])), Vec::new());
        while let Some(name) = names.value() {
            match (name.tag, name.content) {
                (DNS_NAME, host) => found.push(String::from_utf8_lossy(host).into_owned()),
                (ADDRESS, &[a, b, c, d]) => found.push(Ipv4Addr::new(a, b, c, d).to_string()),
                (ADDRESS, long) => found.extend(<[u8; 16]>::try_from(long).map(|bytes| Ipv6Addr::from(bytes).to_string())),
                _ => {}
            }
        }
        found
    }

    pub fn is_valid_at(&self, unix_s: i64) -> bool {
        (self.valid.0..=self.valid.1).contains(&unix_s)
    }

    /// Returns the reason, if any, why clients would reject this certificate from a server. Checks only validity period and usage.
    pub fn unfit_for_server(&self, unix_s: i64) -> Option<&'static str> {
        match () {
            () if unix_s < self.valid.0 => Some("is not valid yet"),
            () if unix_s > self.valid.1 => Some("has expired"),
            () if !self.is_for_servers => Some("is for clients only"),
            () => None,
        }
    }
}

/// Returns the `nextUpdate` of a DER revocation list in Unix seconds, if it has one.
pub fn next_list_due(der: &[u8]) -> Option<i64> {
    let mut fields = DerReader(der).open(tag::SEQUENCE)?.open(tag::SEQUENCE)?;
    fields.take(tag::INTEGER);
    fields.take(tag::SEQUENCE)?;
    fields.take(tag::SEQUENCE)?;
    fields.value()?;
    seconds(fields.value()?)
}

/// Converts `YYMMDDhhmmssZ` or `YYYYMMDDhhmmssZ` to Unix seconds.
fn seconds(time: DerValue<'_>) -> Option<i64> {
    let digits = time.content.strip_suffix(b"Z")?;
    let (year, rest) = match time.tag {
        tag::UTC_TIME if digits.len() == 12 => {
            let (year, rest) = digits.split_at(2);
            let year = number(year)?;
            (if year < 50 { 2000 + year } else { 1900 + year }, rest)
        }
        tag::GENERALIZED_TIME if digits.len() == 14 => (number(&digits[..4])?, &digits[4..]),
        _ => return None,
    };
    let mut pairs = rest.chunks_exact(2).map(number);
    let mut next = || i8::try_from(pairs.next()??).ok();
    let (month, day, hour, minute, second) = (next()?, next()?, next()?, next()?, next()?);
    // The seconds are added separately, because `DateTime` has no leap second.
    let time = DateTime::new(i16::try_from(year).ok()?, month, day, hour, minute, 0, 0).ok()?;
    (second <= 60).then(|| time.duration_since(datetime(1970, 1, 1, 0, 0, 0, 0)).as_secs() + i64::from(second))
}

fn number(digits: &[u8]) -> Option<i64> {
    digits.iter().try_fold(0, |number, digit| digit.is_ascii_digit().then(|| number * 10 + i64::from(digit - b'0')))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(tag: u8, text: &str) -> Option<i64> {
        seconds(DerValue { tag, content: text.as_bytes(), whole: &[] })
    }

    #[test]
    fn what_speaks_against_a_servers_certificate() {
        let made = |purposes: Vec<rcgen::ExtendedKeyUsagePurpose>| {
            let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
            (params.not_before, params.not_after) = (rcgen::date_time_ymd(2020, 1, 1), rcgen::date_time_ymd(2030, 1, 1));
            params.extended_key_usages = purposes;
            params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().der().to_vec()
        };
        use rcgen::ExtendedKeyUsagePurpose::{Any, ClientAuth, ServerAuth};
        let unfit = |purposes, unix_s| Certificate::read(&made(purposes)).unwrap().unfit_for_server(unix_s);
        const IN_2026: i64 = 1_790_000_000;
        for good in [vec![], vec![Any], vec![ClientAuth, ServerAuth]] {
            assert_eq!(unfit(good, IN_2026), None);
        }
        assert_eq!(unfit(vec![ClientAuth], IN_2026), Some("is for clients only"));
        assert_eq!((unfit(vec![], 0), unfit(vec![], 2_000_000_000)), (Some("is not valid yet"), Some("has expired")));
    }

    #[test]
    fn dates_of_both_kinds() {
        assert_eq!(at(tag::UTC_TIME, "700101000000Z"), Some(0));
        assert_eq!(at(tag::UTC_TIME, "491231235959Z"), Some(2_524_607_999));
        assert_eq!(at(tag::GENERALIZED_TIME, "20240229120001Z"), Some(1_709_208_001));
        assert_eq!(at(tag::GENERALIZED_TIME, "99991231235959Z"), Some(253_402_300_799));
        for bad in ["", "Z", "700101000000", "701301000000Z", "700230000000Z", "700101000061Z", "7001010000aaZ"] {
            assert_eq!(at(tag::UTC_TIME, bad), None, "{bad}");
        }
    }
}
