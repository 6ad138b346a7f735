//! The certificate fields that the server uses directly, parsed by x509-parser. Chain verification
//! is in `trust`.

use super::crypto::PROVIDER;
use super::der::{DerReader, tag};
use super::name;
use std::net::IpAddr;
use x509_parser::oid_registry::OID_X509_EXT_SUBJECT_ALT_NAME;
use x509_parser::prelude::{
    FromDer, GeneralName, KeyUsage, ParsedExtension, X509Certificate, X509Version,
};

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
    /// True if the extended key usage is absent or allows this role.
    pub(super) is_for_servers: bool,
    pub(super) is_for_clients: bool,
    pub(super) parsed: X509Certificate<'a>,
}

impl<'a> Certificate<'a> {
    /// Parses a DER certificate.
    pub fn read(der: &'a [u8]) -> Option<Certificate<'a>> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let names = parsed
            .get_extension_unique(&OID_X509_EXT_SUBJECT_ALT_NAME)
            .ok()?;
        let usage = parsed
            .extended_key_usage()
            .ok()?
            .map(|usage| usage.value)
            .filter(|usage| !usage.any);
        Some(Certificate {
            issuer: parsed.tbs_certificate.issuer.as_raw(),
            subject: parsed.tbs_certificate.subject.as_raw(),
            valid: (
                parsed.validity.not_before.timestamp(),
                parsed.validity.not_after.timestamp(),
            ),
            key: parsed.subject_pki.raw,
            alternative_names: names.and_then(|names| DerReader(names.value).open(tag::SEQUENCE)),
            is_for_servers: usage.is_none_or(|usage| usage.server_auth),
            is_for_clients: usage.is_none_or(|usage| usage.client_auth),
            parsed,
        })
    }

    /// Returns the subject's last common name, which is the most specific one.
    pub(crate) fn common_name(&self) -> Option<String> {
        self.parsed
            .subject
            .iter_common_name()
            .last()
            .map(|name| String::from_utf8_lossy(name.as_slice()).into_owned())
    }

    /// Returns the subject in the format of ZooKeeper's `x509` ACLs.
    pub fn subject_text(&self) -> Option<String> {
        name::text(DerReader(self.subject).value()?.content)
    }

    /// Returns the issuer, in the same format as the subject.
    pub(crate) fn issuer_text(&self) -> Option<String> {
        name::text(DerReader(self.issuer).value()?.content)
    }

    /// Returns the host names and IP addresses among the subject alternative names.
    pub fn names(&self) -> Vec<String> {
        let text = |name: &GeneralName<'_>| match *name {
            GeneralName::DNSName(host) => Some(host.to_owned()),
            GeneralName::IPAddress(bytes) => {
                let address = <[u8; 4]>::try_from(bytes)
                    .map(IpAddr::from)
                    .or(<[u8; 16]>::try_from(bytes).map(IpAddr::from));
                address.ok().map(|address| address.to_string())
            }
            _ => None,
        };
        self.parsed
            .subject_alternative_name()
            .iter()
            .flatten()
            .flat_map(|names| &names.value.general_names)
            .filter_map(text)
            .collect()
    }

    pub(crate) fn is_valid_at(&self, unix_s: i64) -> bool {
        (self.valid.0..=self.valid.1).contains(&unix_s)
    }

    /// Returns the reason, if any, why clients would reject this certificate from a server. Checks
    /// only validity period and usage.
    pub(crate) fn server_use_problem(&self, unix_s: i64) -> Option<&'static str> {
        if unix_s < self.valid.0 {
            Some("is not valid yet")
        } else if unix_s > self.valid.1 {
            Some("has expired")
        } else if !self.is_for_servers {
            Some("is for clients only")
        } else {
            None
        }
    }

    pub(super) fn der(&self) -> &'a [u8] {
        self.parsed.as_raw()
    }

    /// Returns true if the key may sign certificates. Versions 1 and 2 have no extensions, and
    /// count if self-issued.
    pub(super) fn is_ca(&self) -> bool {
        match self.parsed.version {
            X509Version::V3 => {
                self.parsed.is_ca() && self.key_usage_allows(KeyUsage::key_cert_sign)
            }
            _ => self.subject == self.issuer,
        }
    }

    pub(super) fn may_sign_handshakes(&self) -> bool {
        self.key_usage_allows(KeyUsage::digital_signature)
    }

    pub(super) fn netscape_type_allows_clients(&self) -> bool {
        let mut extensions = self
            .parsed
            .extensions()
            .iter()
            .map(|extension| extension.parsed_extension());
        !extensions.any(|extension| matches!(extension, ParsedExtension::NSCertType(uses) if !uses.ssl_client()))
    }

    fn key_usage_allows(&self, purpose: fn(&KeyUsage) -> bool) -> bool {
        self.parsed
            .key_usage()
            .is_ok_and(|usage| usage.is_none_or(|usage| purpose(usage.value)))
    }

    pub(super) fn has_issued(&self, other: &Certificate<'_>) -> bool {
        self.subject == other.issuer
            && self.has_signed(
                other.parsed.tbs_certificate.as_ref(),
                &other.parsed.signature_value.data,
            )
    }

    /// Returns true if this certificate's key made `signature`, with any supported algorithm.
    pub(super) fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        let key = &self.parsed.subject_pki.subject_public_key.data;
        PROVIDER
            .signature_verification_algorithms
            .all
            .iter()
            .any(|algorithm| algorithm.verify_signature(key, message, signature).is_ok())
    }
}
