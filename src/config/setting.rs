//! One setting: its names, and how a value is read, checked, stored and shown.
//! Refuses to know where a value came from.

use super::{Config, Password};

/// One setting.
pub struct Setting {
    /// `section.key` in TOML.
    pub key: &'static str,
    /// The key in a zoo.cfg, which may also carry the prefix `zookeeper.`; empty where ZooKeeper has no such thing.
    pub zoo: &'static str,
    /// One sentence for the docs.
    pub about: &'static str,
    pub(super) access: Access,
}

/// How a value is read, checked and stored.
pub(super) enum Access {
    Number {
        min: u64,
        max: u64,
        set: fn(&mut Config, u64),
        get: fn(&Config) -> u64,
    },
    Switch {
        slot: fn(&mut Config) -> &mut bool,
        get: fn(&Config) -> bool,
    },
    /// `set` says whether the text is allowed.
    Text {
        allowed: &'static str,
        set: fn(&mut Config, &str) -> bool,
        get: fn(&Config) -> Option<String>,
    },
    /// Never shown. An empty text is allowed and means none.
    Secret {
        slot: fn(&mut Config) -> &mut Password,
        get: fn(&Config) -> &Password,
    },
}

/// A value as it stands in its source.
pub(super) enum Given<'a> {
    /// From a zoo.cfg or a flag: not typed.
    Plain(&'a str),
    /// From TOML: the type must fit.
    Integer(&'a str),
    Boolean(bool),
    String(&'a str),
    /// A TOML value of a type that no setting has.
    Other,
}

impl Setting {
    /// Stores the value if it is allowed, and says so.
    pub(super) fn set(&self, config: &mut Config, given: &Given<'_>) -> bool {
        match (&self.access, given) {
            (Access::Number { min, max, set, .. }, Given::Plain(text) | Given::Integer(text)) => match number(text) {
                // ZooKeeper's way to say "the default". Where 0 means that here, -1 means it too.
                Some(-1) if *min == 0 && matches!(given, Given::Plain(_)) => {
                    set(config, 0);
                    true
                }
                Some(n) if n >= i128::from(*min) && n <= i128::from(*max) => {
                    set(config, n as u64);
                    true
                }
                _ => false,
            },
            (Access::Switch { slot, .. }, Given::Boolean(on)) => {
                *slot(config) = *on;
                true
            }
            (Access::Switch { slot, .. }, Given::Plain(text)) => switch(text).is_some_and(|on| {
                *slot(config) = on;
                true
            }),
            (Access::Text { set, .. }, Given::Plain(text) | Given::String(text)) => set(config, text),
            (Access::Secret { slot, .. }, Given::Plain(text) | Given::String(text)) => {
                *slot(config) = Password(text.to_string());
                true
            }
            _ => false,
        }
    }

    /// What may stand there, in words.
    pub fn allowed(&self) -> String {
        match self.access {
            Access::Number { min, max, .. } => format!("{min} to {max}"),
            Access::Switch { .. } => "true or false".into(),
            Access::Text { allowed, .. } => allowed.into(),
            Access::Secret { .. } => "a password".into(),
        }
    }

    /// Whether there is a value where [`Setting::shown`] has none.
    pub(super) fn is_set(&self, config: &Config) -> bool {
        match self.access {
            Access::Secret { get, .. } => !get(config).0.is_empty(),
            _ if self.key == SUPER_DIGEST => config.digest_auth.super_digest.is_some(),
            _ => self.shown(config).is_some(),
        }
    }

    /// Whether a value must not even stand in an error.
    pub(super) fn is_secret(&self) -> bool {
        matches!(self.access, Access::Secret { .. }) || self.key == SUPER_DIGEST
    }

    /// The value as TOML; `None` for a secret, and for a path that was not given.
    pub(super) fn shown(&self, config: &Config) -> Option<String> {
        match self.access {
            Access::Number { get, .. } => Some(get(config).to_string()),
            Access::Switch { get, .. } => Some(get(config).to_string()),
            Access::Text { get, .. } => get(config).map(|text| toml::Value::String(text).to_string()),
            Access::Secret { .. } => None,
        }
    }
}

const SUPER_DIGEST: &str = "digest_auth.super_digest";

/// Decimal, or hexadecimal with 0x. `_` may group digits as in TOML.
fn number(text: &str) -> Option<i128> {
    let digits = text.replace('_', "");
    match digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X")) {
        Some(hex) if !hex.starts_with(['+', '-']) => i128::from_str_radix(hex, 16).ok(),
        Some(_) => None,
        None => digits.parse().ok(),
    }
}

fn switch(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" => Some(true),
        "false" | "no" => Some(false),
        _ => None,
    }
}

pub(super) const fn number_setting(
    key: &'static str,
    zoo: &'static str,
    about: &'static str,
    (min, max): (u64, u64),
    set: fn(&mut Config, u64),
    get: fn(&Config) -> u64,
) -> Setting {
    Setting { key, zoo, about, access: Access::Number { min, max, set, get } }
}

pub(super) const fn switch_setting(
    key: &'static str,
    zoo: &'static str,
    about: &'static str,
    slot: fn(&mut Config) -> &mut bool,
    get: fn(&Config) -> bool,
) -> Setting {
    Setting { key, zoo, about, access: Access::Switch { slot, get } }
}

pub(super) const fn text_setting(
    key: &'static str,
    zoo: &'static str,
    about: &'static str,
    allowed: &'static str,
    set: fn(&mut Config, &str) -> bool,
    get: fn(&Config) -> Option<String>,
) -> Setting {
    Setting { key, zoo, about, access: Access::Text { allowed, set, get } }
}
