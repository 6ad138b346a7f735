//! Interprets the values of a zoo.cfg as ZooKeeper 3.9 does. ZooKeeper has no single syntax: each
//! key is parsed where it is used.
//!
//! A value that does not mean what it appears to mean produces a warning. There are two deliberate
//! differences, both on the safe side: [`BooleanSyntax::Protective`] and
//! [`BooleanSyntax::UnlessFalse`].

use crate::builder::ConfigBuilder;
use crate::fourletter::Whitelist;
use crate::known;
use crate::setting::Setting;
use crate::syntax::{RawSettingValue, SettingKind};
use crate::values::parse_number;
use falconer_client::config::error::{ConfigError, ConfigLocation};

/// How a boolean key is parsed.
#[derive(Clone, Copy)]
enum BooleanSyntax {
    /// `QuorumPeerConfig.parseBoolean`: `true` or `false` in any case. Other values are errors.
    Strict,
    /// `Boolean.parseBoolean` and `Boolean.getBoolean`: `true` in any case. Other values mean
    /// false.
    Lenient,
    /// Lenient in ZooKeeper, where a typo disables the protection. Here only `false`, `no` and the
    /// empty value do; others are errors.
    Protective,
    /// `String.equals`: exactly this word. Other values mean false.
    Only(&'static str),
    /// Every value but exactly `false` means true in ZooKeeper. Here `no` and `FALSE` also mean
    /// false, with a warning: a value that keeps a port closed in release 0.1.0 must not open it.
    UnlessFalse,
}

/// The syntax of a boolean key of ZooKeeper's that has an effect here.
fn boolean_syntax(key: &str) -> Option<BooleanSyntax> {
    Some(match key {
        "localSessionsEnabled"
        | "localSessionsUpgradingEnabled"
        | "portUnification"
        | "quorum.auth.enableSasl"
        | "quorum.auth.learnerRequireSasl"
        | "quorum.auth.serverRequireSasl"
        | "quorumListenOnAllIPs"
        | "reconfigEnabled"
        | "sslQuorum"
        | "standaloneEnabled" => BooleanSyntax::Strict,
        // Host name verification is on by default, so an empty value must not pass either.
        "ssl.quorum.hostnameVerification" => BooleanSyntax::Strict,
        "DigestAuthenticationProvider.enabled"
        | "admin.portUnification"
        | "admin.restore.enabled"
        | "admin.snapshot.enabled"
        | "allowSaslFailedClients"
        | "client.portUnification"
        | "datadir.autocreate"
        | "enforceQuota"
        | "extendedTypesEnabled"
        | "readonlymode.enabled" => BooleanSyntax::Lenient,
        "admin.forceHttps"
        | "admin.needClientAuth"
        | "audit.enable"
        | "enforce.auth.enabled"
        | "sessionRequireClientSASLAuth"
        | "ssl.clientHostnameVerification"
        | "ssl.crl"
        | "ssl.hostnameVerification"
        | "ssl.ocsp"
        | "ssl.quorum.clientHostnameVerification"
        | "ssl.quorum.crl"
        | "ssl.quorum.ocsp" => BooleanSyntax::Protective,
        "kerberos.removeHostFromPrincipal" | "kerberos.removeRealmFromPrincipal" => {
            BooleanSyntax::Only("true")
        }
        "skipACL" => BooleanSyntax::Only("yes"),
        "admin.enableServer" => BooleanSyntax::UnlessFalse,
        _ => return None,
    })
}

/// Keys that ZooKeeper reads with `Integer.getInteger` or `Long.getLong`, for which a leading zero
/// means octal and a value that is not a number means the default.
const INTEGER_PROPERTIES: [&str; 13] = [
    "admin.idleTimeout",
    "admin.serverPort",
    "globalOutstandingLimit",
    "jute.maxbuffer",
    "maxCnxns",
    "multiRead.maxOps",
    "multiRead.maxResponseBytes",
    "nio.sessionlessCnxnTimeout",
    "snapCount",
    "snapSizeLimitInKb",
    "znode.container.checkIntervalMs",
    "znode.container.maxNeverUsedIntervalMs",
    "znode.container.maxPerMinute",
];

/// Keys for which ZooKeeper accepts numbers outside the setting's range, and the nearest valid
/// number has the same purpose.
const CLAMPED_KEYS: [&str; 14] = [
    "admin.idleTimeout",
    "autopurge.snapRetainCount",
    "clientPortListenBacklog",
    "globalOutstandingLimit",
    "initLimit",
    "jute.maxbuffer",
    "maxClientCnxns",
    "maxCnxns",
    "multiRead.maxOps",
    "multiRead.maxResponseBytes",
    "nio.sessionlessCnxnTimeout",
    "snapCount",
    "snapSizeLimitInKb",
    "syncLimit",
];

impl BooleanSyntax {
    /// Returns the meaning of `value` and a warning if that is surprising, or `None` for an invalid
    /// value.
    fn parse(self, value: &str) -> Option<(bool, Option<String>)> {
        let is = |word: &str| value.eq_ignore_ascii_case(word);
        let looks_off = is("false") || is("no");
        let off = |word: &str| {
            (
                false,
                (!looks_off).then(|| {
                    format!("leaves the setting off: as in ZooKeeper, only {word:?} turns it on")
                }),
            )
        };
        Some(match self {
            BooleanSyntax::Strict | BooleanSyntax::Lenient | BooleanSyntax::Protective
                if is("true") =>
            {
                (true, None)
            }
            BooleanSyntax::Strict | BooleanSyntax::Protective if is("false") => (false, None),
            BooleanSyntax::Protective if value.is_empty() || looks_off => (false, None),
            BooleanSyntax::Strict | BooleanSyntax::Protective => return None,
            BooleanSyntax::Lenient => off("true"),
            BooleanSyntax::Only(word) if value == word => (true, None),
            BooleanSyntax::Only(word) => off(word),
            BooleanSyntax::UnlessFalse if value == "false" => (false, None),
            BooleanSyntax::UnlessFalse if looks_off => (
                false,
                Some(
                    "turns the setting off, but ZooKeeper would leave it on: write \"false\""
                        .into(),
                ),
            ),
            BooleanSyntax::UnlessFalse if is("true") || is("yes") => (true, None),
            BooleanSyntax::UnlessFalse => (
                true,
                Some("leaves the setting on: as in ZooKeeper, \"false\" turns it off".into()),
            ),
        })
    }
}

/// Returns `value` in the form that the settings table reads, or `None` if it leaves the key unset.
/// `key` has no `zookeeper.` prefix; `written` is the key as it appears at `place`.
pub(crate) fn normalize(
    key: &str,
    value: &str,
    written: &str,
    place: &ConfigLocation,
    builder: &mut ConfigBuilder,
) -> Result<Option<String>, ConfigError> {
    let invalid = |value: &str, allowed: &str| ConfigError::BadValue {
        place: place.clone(),
        key: written.into(),
        value: value.into(),
        allowed: allowed.into(),
    };
    let (normalized, warning) = match (key, boolean_syntax(key)) {
        (_, Some(syntax)) => {
            let (on, warning) = syntax
                .parse(value)
                .ok_or_else(|| invalid(value, "true or false"))?;
            (on.to_string(), warning)
        }
        ("clientPort", _) if value == "0" => return Ok(None),
        ("dataLogDir", _) if value.is_empty() => return Ok(None),
        ("clientPortAddress", _) if value.is_empty() => (
            "127.0.0.1".into(),
            Some("means 127.0.0.1, as in ZooKeeper".into()),
        ),
        // Only the presence of this port matters.
        ("observerMasterPort", _) => (
            value
                .parse::<u16>()
                .map_or(value.into(), |port| (port > 0).to_string()),
            None,
        ),
        ("4lw.commands.whitelist", _) => {
            let (commands, unknown): (Vec<&str>, Vec<&str>) = value
                .split(',')
                .partition(|word| Whitelist::parse(word).is_some());
            for word in unknown {
                builder.tolerate(
                    invalid(
                        word.trim(),
                        "four-letter commands or \"*\", comma-separated",
                    ),
                    "ignoring it",
                )?;
            }
            (commands.join(","), None)
        }
        _ if !INTEGER_PROPERTIES.contains(&key) => (value.into(), None),
        _ => match (octal(value), parse_number(value)) {
            (Some(n), _) => (
                n.to_string(),
                Some(format!(
                    "means {n}: as in ZooKeeper, a leading zero makes this number octal"
                )),
            ),
            (None, Some(_)) => (value.into(), None),
            (None, None) => {
                return builder
                    .tolerate(invalid(value, "a number"), "using the default")
                    .map(|()| None);
            }
        },
    };
    if let Some(warning) = warning {
        builder.warn(format!("{place}: {written}: {value:?} {warning}"));
    }
    Ok(Some(normalized))
}

/// Stores a normalized value. An invalid value is an error, unless ZooKeeper would start with it.
pub(crate) fn store(
    setting: &'static Setting,
    value: &str,
    written: &str,
    place: &ConfigLocation,
    builder: &mut ConfigBuilder,
) -> Result<(), ConfigError> {
    let Err(error) = builder.set(
        setting,
        &RawSettingValue::Plain(value),
        written,
        value,
        place.clone(),
    ) else {
        return Ok(());
    };
    match (setting.field.kind(), parse_number(value)) {
        (SettingKind::Number { min, max }, Some(n)) if CLAMPED_KEYS.contains(&setting.zoo) => {
            let nearest = n.clamp(min.into(), max.into()).to_string();
            builder.tolerate(error, &format!("using {nearest}"))?;
            builder.set_key(setting.key, &nearest, written, place.clone())
        }
        // Templates write an empty value for a variable that is not set.
        _ if value.is_empty() && !setting.zoo.is_empty() && !known::is_file_only(setting.zoo) => {
            builder.tolerate(error, "using the default")
        }
        _ => Err(error),
    }
}

fn octal(value: &str) -> Option<u64> {
    u64::from_str_radix(value.strip_prefix('0')?, 8).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::SETTINGS;

    #[test]
    fn every_boolean_setting_of_zookeeper_has_a_syntax() {
        let switches = SETTINGS.iter().filter(|setting| {
            setting.field.kind() == SettingKind::Switch && !setting.zoo.is_empty()
        });
        let without: Vec<&str> = switches
            .map(|setting| setting.zoo)
            .filter(|key| boolean_syntax(key).is_none())
            .collect();
        assert_eq!(
            without,
            ["zookeeperPasswords", "observerMasterPort"],
            "the first is Falconer's own key, the second is a port"
        );
    }
}
