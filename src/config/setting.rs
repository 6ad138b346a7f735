//! One entry of the settings table, and the macro that turns the declarations in `settings` into
//! the table, the [`Settings`] type and its defaults.

use crate::Settings;
use crate::syntax::{RawSettingValue, SettingKind, SettingState, Syntax};
use std::panic::RefUnwindSafe;

/// One entry of the settings table.
pub struct Setting {
    /// `section.key` in TOML.
    pub key: &'static str,
    /// The key in a zoo.cfg, where it may have the prefix `zookeeper.`. Empty if a zoo.cfg uses
    /// `key` instead.
    pub zoo: &'static str,
    /// Description for the settings reference.
    pub about: &'static str,
    pub(crate) field: &'static dyn AnyField,
}

/// The field of [`Settings`] that stores a setting, with the syntax of its values.
pub(crate) struct Field<T> {
    pub syntax: Syntax<T>,
    pub get: fn(&Settings) -> &T,
    pub get_mut: fn(&mut Settings) -> &mut T,
}

/// A [`Field`] of any type.
pub(crate) trait AnyField: Sync + RefUnwindSafe {
    fn kind(&self) -> SettingKind;
    /// Stores the value if it is valid, and returns whether it is.
    fn set(&self, settings: &mut Settings, given: &RawSettingValue<'_>) -> bool;
    fn state(&self, settings: &Settings) -> SettingState;
}

impl<T> AnyField for Field<T> {
    fn kind(&self) -> SettingKind {
        self.syntax.kind()
    }

    fn set(&self, settings: &mut Settings, given: &RawSettingValue<'_>) -> bool {
        let Some(value) = self.syntax.parse(given) else {
            return false;
        };
        *(self.get_mut)(settings) = value;
        true
    }

    fn state(&self, settings: &Settings) -> SettingState {
        self.syntax.state((self.get)(settings))
    }
}

impl Setting {
    /// Whether the value is documented as a list, which TOML may also give as an array.
    pub(crate) fn is_list(&self) -> bool {
        self.allowed().contains("comma-separated")
    }

    /// Returns the key in a zoo.cfg. Falconer's own settings keep their TOML keys, which ZooKeeper
    /// ignores.
    pub(crate) fn zoo_key(&self) -> &'static str {
        if self.zoo.is_empty() {
            self.key
        } else {
            self.zoo
        }
    }

    /// Describes the valid values.
    pub(crate) fn allowed(&self) -> String {
        match self.field.kind() {
            SettingKind::Number { min, max } => format!("{min} to {max}"),
            SettingKind::Switch => "true or false".into(),
            SettingKind::Text { allowed } | SettingKind::Secret { allowed } => allowed.into(),
        }
    }

    /// Whether the value must be kept out of error messages.
    pub(crate) fn is_secret(&self) -> bool {
        matches!(self.field.kind(), SettingKind::Secret { .. })
    }

    /// Returns the value as TOML, or `None` for a secret or an unset value.
    pub(crate) fn to_toml_value(&self, settings: &Settings) -> Option<String> {
        self.field.state(settings).toml
    }
}

/// Defines `Settings`, a struct for each of its sections, and the table `SETTINGS`.
///
/// ```text
/// /// What the section is for.
/// section: SectionType {
///     /// The description in the settings reference.
///     #[zoo = "keyInZooCfg"]
///     key: Type = default, syntax;
/// } derived {
///     /// A field without a key, which loading fills in.
///     field: Type = default;
/// }
/// ```
///
/// `#[zoo]` and the `derived` block are optional. `syntax` is a [`Syntax`] of `Type`.
macro_rules! declare_settings {
    ($(
        $(#[doc = $purpose:literal])+
        $section:ident: $section_type:ident {$(
            $(#[doc = $about:literal])+
            $(#[zoo = $zoo:literal])?
            $key:ident: $kind:ty = $default:expr, $syntax:expr;
        )*} $(derived {$(
            $(#[doc = $derived_about:literal])+
            $derived:ident: $derived_kind:ty = $derived_default:expr;
        )*})?
    )*) => {
        /// A server's configuration. Each field is a TOML section, whose fields are its keys.
        #[derive(Clone, PartialEq, Eq)]
        pub struct Settings {
            $(pub $section: $section_type,)*
            /// The ensemble that this server belongs to. `None` for a standalone server.
            pub ensemble: Option<EnsembleConfig>,
        }

        impl Settings {
            /// Returns the declared defaults. Until loading finishes, a `session.timeout_ms_*` of 0
            /// and an empty `data.log_dir` mean that the value is derived from other settings.
            pub(crate) fn falconer() -> Settings {
                Settings { $($section: $section_type::default(),)* ensemble: None }
            }
        }

        $(
            $(#[doc = $purpose])+
            #[derive(Clone, PartialEq, Eq)]
            pub struct $section_type {
                $($(#[doc = $about])+ pub $key: $kind,)*
                $($($(#[doc = $derived_about])+ pub $derived: $derived_kind,)*)?
            }

            impl Default for $section_type {
                fn default() -> $section_type {
                    $section_type { $($key: $default,)* $($($derived: $derived_default,)*)? }
                }
            }
        )*

        /// All settings, by section.
        pub static SETTINGS: &[Setting] = &[$($(
            Setting {
                key: concat!(stringify!($section), ".", stringify!($key)),
                zoo: concat!($($zoo)?),
                about: concat!($($about),+).trim_ascii_start(),
                field: &Field::<$kind> {
                    syntax: $syntax,
                    get: |settings| &settings.$section.$key,
                    get_mut: |settings| &mut settings.$section.$key,
                },
            },
        )*)*];
    };
}

pub(crate) use declare_settings;
