//! The definition of one setting: its names, and how its value is parsed, validated, stored and
//! printed.

use crate::{Config, ExtraConfig};

/// One entry of the settings table.
pub struct Setting {
    /// `section.key` in TOML.
    pub key: &'static str,
    /// The key in a zoo.cfg, where it may have the prefix `zookeeper.`. Empty if a zoo.cfg uses
    /// `key` instead.
    pub zoo: &'static str,
    /// Description for the settings reference.
    pub about: &'static str,
    pub(crate) field: SettingField,
}

/// The place where a setting is stored.
pub(crate) enum SettingField {
    Config(SettingAccessor<Config>),
    Extra(SettingAccessor<ExtraConfig>),
}

/// What may be shown of a setting's value.
#[derive(PartialEq)]
pub(crate) struct SettingState {
    pub is_set: bool,
    /// `None` for a secret or an unset value.
    pub toml: Option<String>,
}

/// The type of a setting, with its accessors.
pub(crate) enum SettingAccessor<T> {
    Number {
        min: u64,
        max: u64,
        set: fn(&mut T, u64),
        get: fn(&T) -> u64,
    },
    Switch {
        slot: fn(&mut T) -> &mut bool,
        get: fn(&T) -> bool,
    },
    /// `set` returns whether the text is valid.
    Text {
        allowed: &'static str,
        set: fn(&mut T, &str) -> bool,
        get: fn(&T) -> Option<String>,
    },
    /// Like `Text`, but without a way to read the value, so that no output can contain it.
    Secret {
        allowed: &'static str,
        set: fn(&mut T, &str) -> bool,
        is_set: fn(&T) -> bool,
    },
}

/// A value as it appears in its source.
pub(crate) enum RawSettingValue<'a> {
    /// Untyped text from a zoo.cfg or a flag.
    Plain(&'a str),
    /// This and the next two variants come from TOML and must match the setting's type.
    Integer(&'a str),
    Boolean(bool),
    String(&'a str),
    /// A TOML value of a type that no setting has.
    Other,
}

impl Setting {
    /// Returns the key in a zoo.cfg. Falconer's own settings keep their TOML keys, which ZooKeeper
    /// ignores.
    pub(crate) fn zoo_key(&self) -> &'static str {
        if self.zoo.is_empty() {
            self.key
        } else {
            self.zoo
        }
    }

    /// Stores the value if it is valid, and returns whether it is.
    pub(crate) fn set(
        &self,
        config: &mut Config,
        extra: &mut ExtraConfig,
        given: &RawSettingValue<'_>,
    ) -> bool {
        match &self.field {
            SettingField::Config(access) => access.set(config, given),
            SettingField::Extra(access) => access.set(extra, given),
        }
    }

    /// Describes the valid values.
    pub fn allowed(&self) -> String {
        match &self.field {
            SettingField::Config(access) => access.allowed(),
            SettingField::Extra(access) => access.allowed(),
        }
    }

    /// Whether the value must be kept out of error messages.
    pub(crate) fn is_secret(&self) -> bool {
        matches!(
            self.field,
            SettingField::Config(SettingAccessor::Secret { .. })
                | SettingField::Extra(SettingAccessor::Secret { .. })
        )
    }

    /// Returns `None` if the setting is stored in `extra` and that is absent.
    pub(crate) fn state(
        &self,
        config: &Config,
        extra: Option<&ExtraConfig>,
    ) -> Option<SettingState> {
        match &self.field {
            SettingField::Config(access) => Some(access.state(config)),
            SettingField::Extra(access) => Some(access.state(extra?)),
        }
    }

    /// Returns the value as TOML, or `None` for a secret or an unset value.
    pub(crate) fn to_toml_value(&self, config: &Config, extra: &ExtraConfig) -> Option<String> {
        self.state(config, Some(extra))?.toml
    }
}

impl<T> SettingAccessor<T> {
    fn set(&self, config: &mut T, given: &RawSettingValue<'_>) -> bool {
        match (self, given) {
            (
                SettingAccessor::Number { min, max, set, .. },
                RawSettingValue::Plain(text) | RawSettingValue::Integer(text),
            ) => {
                match number(text) {
                    // ZooKeeper uses -1 for the default. Accept it wherever 0 is valid.
                    Some(-1) if *min == 0 && matches!(given, RawSettingValue::Plain(_)) => {
                        set(config, 0);
                        true
                    }
                    Some(n) if n >= i128::from(*min) && n <= i128::from(*max) => {
                        set(config, n as u64);
                        true
                    }
                    _ => false,
                }
            }
            (SettingAccessor::Switch { slot, .. }, RawSettingValue::Boolean(on)) => {
                *slot(config) = *on;
                true
            }
            (SettingAccessor::Switch { slot, .. }, RawSettingValue::Plain(text)) => switch(text)
                .is_some_and(|on| {
                    *slot(config) = on;
                    true
                }),
            (
                SettingAccessor::Text { set, .. } | SettingAccessor::Secret { set, .. },
                RawSettingValue::Plain(text) | RawSettingValue::String(text),
            ) => set(config, text),
            _ => false,
        }
    }

    fn allowed(&self) -> String {
        match *self {
            SettingAccessor::Number { min, max, .. } => format!("{min} to {max}"),
            SettingAccessor::Switch { .. } => "true or false".into(),
            SettingAccessor::Text { allowed, .. } | SettingAccessor::Secret { allowed, .. } => {
                allowed.into()
            }
        }
    }

    fn state(&self, config: &T) -> SettingState {
        let toml = match self {
            SettingAccessor::Number { get, .. } => Some(get(config).to_string()),
            SettingAccessor::Switch { get, .. } => Some(get(config).to_string()),
            SettingAccessor::Text { get, .. } => {
                get(config).map(|text| toml::Value::String(text).to_string())
            }
            SettingAccessor::Secret { is_set, .. } => {
                return SettingState {
                    is_set: is_set(config),
                    toml: None,
                };
            }
        };
        SettingState {
            is_set: toml.is_some(),
            toml,
        }
    }
}

/// Parses a decimal or `0x` hexadecimal number. `_` may group digits, as in TOML.
pub(crate) fn number(text: &str) -> Option<i128> {
    let digits = text.replace('_', "");
    match digits
        .strip_prefix("0x")
        .or_else(|| digits.strip_prefix("0X"))
    {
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

pub(crate) const fn number_setting(
    key: &'static str,
    zoo: &'static str,
    about: &'static str,
    (min, max): (u64, u64),
    set: fn(&mut Config, u64),
    get: fn(&Config) -> u64,
) -> Setting {
    Setting {
        key,
        zoo,
        about,
        field: SettingField::Config(SettingAccessor::Number { min, max, set, get }),
    }
}

pub(crate) const fn switch_setting(
    key: &'static str,
    zoo: &'static str,
    about: &'static str,
    slot: fn(&mut Config) -> &mut bool,
    get: fn(&Config) -> bool,
) -> Setting {
    Setting {
        key,
        zoo,
        about,
        field: SettingField::Config(SettingAccessor::Switch { slot, get }),
    }
}

pub(crate) const fn extra_setting(
    key: &'static str,
    about: &'static str,
    access: SettingAccessor<ExtraConfig>,
) -> Setting {
    Setting {
        key,
        zoo: "",
        about,
        field: SettingField::Extra(access),
    }
}

pub(crate) const fn text_setting(
    key: &'static str,
    zoo: &'static str,
    about: &'static str,
    allowed: &'static str,
    set: fn(&mut Config, &str) -> bool,
    get: fn(&Config) -> Option<String>,
) -> Setting {
    Setting {
        key,
        zoo,
        about,
        field: SettingField::Config(SettingAccessor::Text { allowed, set, get }),
    }
}
