//! Recognizes misspelt keys. An unknown ZooKeeper key is only a warning, unless ignoring it would
//! leave a protection off.

use crate::known;
use crate::settings::SETTINGS;
use falconer_client::config::error::{ConfigError, ConfigLocation};

/// Keys of a zoo.cfg without which the server is more exposed. Keys such as `skipACL` and
/// `ssl.keyStore.location` are not listed, because the server stays closed or does not start
/// without them.
const SECURITY_KEYS: &[&str] = &[
    "DigestAuthenticationProvider.enabled",
    "admin.enableServer",
    "admin.forceHttps",
    "admin.needClientAuth",
    "admin.restore.enabled",
    "admin.snapshot.enabled",
    "audit.enable",
    "auth.required",
    "client.plaintext",
    "clientPortAddress",
    "enforce.auth.enabled",
    "enforce.auth.schemes",
    "java.security.auth.login.config",
    "peerSecretFile",
    "quorum.auth.enableSasl",
    "quorum.auth.learnerRequireSasl",
    "quorum.auth.serverRequireSasl",
    "secureClientPort",
    "secureClientPortAddress",
    "sessionRequireClientSASLAuth",
    "ssl.ciphersuites",
    "ssl.clientAuth",
    "ssl.clientHostnameVerification",
    "ssl.crl",
    "ssl.crlFile",
    "ssl.enabledProtocols",
    "ssl.ocsp",
    "ssl.quorum.crl",
    "ssl.quorum.crlFile",
    "ssl.quorum.ocsp",
    "ssl.server.trustStore.location",
    "sslQuorum",
];

/// Rejects an unknown `key` that resembles a security key or its TOML name, unless the correct key
/// is present too. `written` is the key as it appears at `place`.
pub(crate) fn check_security_key(
    key: &str,
    written: &str,
    place: &ConfigLocation,
    is_present: impl Fn(&str) -> bool,
) -> Result<(), ConfigError> {
    if SECURITY_KEYS.contains(&key)
        || SETTINGS.iter().any(|setting| setting.zoo_key() == key)
        || known::names().any(|name| name == key)
    {
        return Ok(());
    }
    let is_toml_name_of = |name: &str| {
        SETTINGS
            .iter()
            .any(|setting| setting.zoo == name && setting.key == key)
    };
    let candidates = SECURITY_KEYS
        .iter()
        .filter(|name| is_similar(key, name) || is_toml_name_of(name));
    match candidates
        .min_by_key(|name| strsim::levenshtein(key, name))
        .filter(|name| !is_present(name))
    {
        Some(name) => Err(ConfigError::Unknown {
            place: place.clone(),
            key: written.into(),
            nearest: Some(name),
        }),
        None => Ok(()),
    }
}

/// Whether `key` is `name` with a typo: apart from case and separators, it is one edit away, or two
/// for a long name.
pub(crate) fn is_similar(key: &str, name: &str) -> bool {
    const LONG_NAME_CHARS: usize = 10;
    let letters = |text: &str, max| {
        text.chars()
            .filter(char::is_ascii_alphanumeric)
            .take(max)
            .collect::<String>()
            .to_ascii_lowercase()
    };
    let name = letters(name, usize::MAX);
    let key = letters(key, name.len() + 3);
    let edits_max = if name.len() < LONG_NAME_CHARS { 1 } else { 2 };
    key.len().abs_diff(name.len()) <= edits_max && strsim::osa_distance(&key, &name) <= edits_max
}

/// Suggests the name that was probably meant: one that is at most two edits away, ignoring case, or
/// has the same last component.
pub(crate) fn nearest(
    key: &str,
    names: impl Iterator<Item = &'static str>,
) -> Option<&'static str> {
    let wanted = key.to_ascii_lowercase();
    let wanted_chars = wanted.chars().count();
    let wanted_last = wanted.rsplit('.').next().unwrap_or_default();
    names
        .filter(|name| !name.ends_with('*'))
        .map(|name| {
            // The time for an edit distance grows with the product of the lengths.
            let is_near = name.len().abs_diff(wanted_chars) <= 2;
            let distance = if is_near {
                strsim::levenshtein(&wanted, &name.to_ascii_lowercase())
            } else {
                usize::MAX
            };
            (
                if name
                    .rsplit('.')
                    .next()
                    .is_some_and(|last| last.eq_ignore_ascii_case(wanted_last))
                {
                    distance.min(2)
                } else {
                    distance
                },
                name,
            )
        })
        .min_by_key(|(distance, _)| *distance)
        .filter(|(distance, _)| *distance <= 2)
        .map(|(_, name)| name)
}
