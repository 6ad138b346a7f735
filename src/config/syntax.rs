//! The kinds of value that a setting can have: how each is parsed, checked and printed.

use crate::fourletter::Whitelist;
use crate::values::{
    parse_list, parse_number, parse_path, parse_pinning, parse_switch, resolve, show_pinning,
};
use crate::{IoRuntime, LogFormat, Pinning, PipelinePlacement};
use falconer_auth::digest::DigestAlgorithm;
use falconer_auth::tls::ClientAuth;
use falconer_auth::tls::name::is_name;
use falconer_client::Password;
use falconer_client::config::jaas::strip_file_scheme;
use std::net::IpAddr;
use std::path::PathBuf;

/// How a value of type `T` is written. `parse` returns `None` for invalid text.
pub(crate) enum Syntax<T> {
    Number {
        min: u64,
        max: u64,
        from: fn(u64) -> T,
        /// Returns `None` for an unset value.
        to: fn(&T) -> Option<u64>,
    },
    Switch {
        from: fn(bool) -> T,
        to: fn(&T) -> bool,
    },
    /// `show` returns `None` for an unset value.
    Text {
        allowed: &'static str,
        parse: fn(&str) -> Option<T>,
        show: fn(&T) -> Option<String>,
    },
    /// Like `Text`, but without a way to read the value, so that no output can contain it.
    Secret {
        allowed: &'static str,
        parse: fn(&str) -> Option<T>,
        is_set: fn(&T) -> bool,
    },
}

/// A [`Syntax`] without the type of its values.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum SettingKind {
    Number { min: u64, max: u64 },
    Switch,
    Text { allowed: &'static str },
    Secret { allowed: &'static str },
}

/// Follows the allowed values if TOML has a string in the place of a number or a boolean.
pub(crate) const REMOVE_QUOTES: &str = "; remove the quotes";

impl SettingKind {
    /// Returns what to add to the allowed values if `given` has the wrong TOML type.
    pub(crate) fn quoting_hint(self, given: &RawSettingValue<'_>) -> &'static str {
        use RawSettingValue::{Boolean, Integer, String};
        match (self, given) {
            (Self::Number { .. }, String(text)) if parse_number(text).is_some() => REMOVE_QUOTES,
            (Self::Switch, String("true" | "false")) => REMOVE_QUOTES,
            (Self::Text { .. } | Self::Secret { .. }, Integer(_) | Boolean(_)) => ", in quotes",
            _ => "",
        }
    }
}

/// What may be shown of a setting's value.
#[derive(PartialEq)]
pub(crate) struct SettingState {
    pub is_set: bool,
    /// `None` for a secret or an unset value.
    pub toml: Option<String>,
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

impl<T> Syntax<T> {
    pub(crate) fn kind(&self) -> SettingKind {
        match *self {
            Syntax::Number { min, max, .. } => SettingKind::Number { min, max },
            Syntax::Switch { .. } => SettingKind::Switch,
            Syntax::Text { allowed, .. } => SettingKind::Text { allowed },
            Syntax::Secret { allowed, .. } => SettingKind::Secret { allowed },
        }
    }

    /// Returns `None` if the value is invalid.
    pub(crate) fn parse(&self, given: &RawSettingValue<'_>) -> Option<T> {
        use RawSettingValue::{Boolean, Integer, Plain, String};
        match (self, given) {
            (Syntax::Number { min, max, from, .. }, Plain(text) | Integer(text)) => {
                let number = match (parse_number(text)?, given) {
                    // ZooKeeper uses -1 for the default. Accept it wherever 0 is valid.
                    (-1, Plain(_)) => 0,
                    (number, _) => u64::try_from(number).ok()?,
                };
                (*min..=*max).contains(&number).then(|| from(number))
            }
            (Syntax::Switch { from, .. }, Boolean(on)) => Some(from(*on)),
            (Syntax::Switch { from, .. }, Plain(text)) => parse_switch(text).map(from),
            (
                Syntax::Text { parse, .. } | Syntax::Secret { parse, .. },
                Plain(text) | String(text),
            ) => parse(text),
            _ => None,
        }
    }

    pub(crate) fn state(&self, value: &T) -> SettingState {
        let toml = match self {
            Syntax::Number { to, .. } => to(value).map(|number| number.to_string()),
            Syntax::Switch { to, .. } => Some(to(value).to_string()),
            Syntax::Text { show, .. } => {
                show(value).map(|text| toml::Value::String(text).to_string())
            }
            Syntax::Secret { is_set, .. } => {
                return SettingState {
                    is_set: is_set(value),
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

/// An integer from `min` to `max`, which must fit into `T`.
pub(crate) const fn number<T: Copy + TryFrom<u64> + TryInto<u64>>(min: u64, max: u64) -> Syntax<T> {
    assert!(max <= u64::MAX >> (64 - 8 * size_of::<T>()));
    Syntax::Number {
        min,
        max,
        from: |number| T::try_from(number).ok().expect("the range fits the type"),
        to: |&value| Some(value.try_into().ok().expect("the type is unsigned")),
    }
}

/// An integer up to `max`, without a default.
pub(crate) const fn optional_number(max: u64) -> Syntax<Option<u64>> {
    Syntax::Number {
        min: 0,
        max,
        from: Some,
        to: |&value| value,
    }
}

/// An integer up to `max`, where 0 leaves the choice to the server.
pub(crate) const fn number_or_auto(max: u64) -> Syntax<Option<usize>> {
    Syntax::Number {
        min: 0,
        max,
        from: |number| (number > 0).then_some(number as usize),
        to: |value| Some(value.unwrap_or(0) as u64),
    }
}

/// The length of an accept queue, where 0 means Java's default.
pub(crate) const BACKLOG: Syntax<u32> = Syntax::Number {
    min: 0,
    max: 65535,
    from: |number| if number == 0 { 50 } else { number as u32 },
    to: |&value| Some(value.into()),
};

pub(crate) const SWITCH: Syntax<bool> = Syntax::Switch {
    from: |on| on,
    to: |&on| on,
};

pub(crate) const PASSWORD: Syntax<Password> = Syntax::Secret {
    allowed: "a password",
    parse: |text| Some(Password(text.into())),
    is_set: |password| !password.0.is_empty(),
};

pub(crate) const DIGEST: Syntax<Option<String>> = Syntax::Secret {
    allowed: "user:base64(hash(user:password))",
    parse: |text| {
        let (user, digest) = text.split_once(':')?;
        let is_complete = !user.is_empty() && !digest.is_empty();
        is_complete.then(|| Some(text.into()))
    },
    is_set: Option::is_some,
};

const AN_ADDRESS: &str = "an IP address or a resolvable host name";

pub(crate) const ADDRESS: Syntax<IpAddr> = Syntax::Text {
    allowed: AN_ADDRESS,
    parse: resolve,
    show,
};

pub(crate) const OPTIONAL_ADDRESS: Syntax<Option<IpAddr>> = Syntax::Text {
    allowed: AN_ADDRESS,
    parse: |text| resolve(text).map(Some),
    show: |address| show(address.as_ref()?),
};

pub(crate) const ADDRESSES: Syntax<Vec<IpAddr>> = Syntax::Text {
    allowed: "comma-separated IP addresses",
    parse: |text| {
        parse_list(text)
            .iter()
            .map(|address| address.parse().ok())
            .collect()
    },
    show: |addresses| show_list(addresses),
};

pub(crate) const PATH: Syntax<PathBuf> = Syntax::Text {
    allowed: "a path",
    parse: parse_path,
    show: |path| show(&path.display()),
};

/// A path, which the empty text unsets.
pub(crate) const OPTIONAL_PATH: Syntax<Option<PathBuf>> = Syntax::Text {
    allowed: "a path",
    parse: |text| {
        if text.is_empty() {
            return Some(None);
        }
        parse_path(text).map(Some)
    },
    show: show_path,
};

/// A path that cannot be unset.
pub(crate) const NONEMPTY_PATH: Syntax<Option<PathBuf>> = Syntax::Text {
    allowed: "a path",
    parse: |text| parse_path(text).map(Some),
    show: show_path,
};

pub(crate) const JAAS_PATH: Syntax<Option<PathBuf>> = Syntax::Text {
    allowed: "a path",
    parse: |text| {
        if text.is_empty() {
            return Some(None);
        }
        // In Java, a leading `=` makes this the only JAAS file.
        let location = text.strip_prefix('=').unwrap_or(text);
        parse_path(strip_file_scheme(location)).map(Some)
    },
    show: show_path,
};

/// Comma-separated words.
pub(crate) const fn list(allowed: &'static str) -> Syntax<Vec<String>> {
    Syntax::Text {
        allowed,
        parse: |text| Some(parse_list(text)),
        show: |words| show_list(words),
    }
}

/// Any text. The empty text unsets it.
pub(crate) const fn optional_name(allowed: &'static str) -> Syntax<Option<String>> {
    Syntax::Text {
        allowed,
        parse: |text| Some(nonempty(text)),
        show: Option::clone,
    }
}

pub(crate) const NAME: Syntax<String> = Syntax::Text {
    allowed: "a name",
    parse: nonempty,
    show,
};

/// Like [`optional_name`], but printed as the empty text when it is unset.
pub(crate) const fn name_or_empty(allowed: &'static str) -> Syntax<Option<String>> {
    Syntax::Text {
        allowed,
        parse: |text| Some(nonempty(text)),
        show: |name| Some(name.clone().unwrap_or_default()),
    }
}

/// The subject of a certificate.
pub(crate) const SUBJECT: Syntax<Option<String>> = Syntax::Text {
    allowed: "a name like CN=admin,O=Example",
    parse: |text| is_name(text).then(|| nonempty(text)),
    show: Option::clone,
};

pub(crate) const REQUIRED_SCHEMES: Syntax<Vec<String>> = Syntax::Text {
    allowed: "\"digest\", \"sasl\", \"x509\", or several, comma-separated",
    parse: |text| list_of(&["digest", "sasl", "x509"], text),
    show: |schemes| show_list(schemes),
};

pub(crate) const ACL_SCHEMES: Syntax<Vec<String>> = Syntax::Text {
    allowed: "\"sasl\", \"x509\", or both, comma-separated",
    parse: |text| list_of(&["sasl", "x509"], text),
    show: |schemes| show_list(schemes),
};

pub(crate) const NODE_PATHS: Syntax<Vec<String>> = Syntax::Text {
    allowed: "comma-separated paths of nodes other than / and /other",
    parse: |text| {
        // The metrics use the name `other` for all remaining paths.
        let is_node = |path: &String| {
            !["/", "/other"].contains(&&**path) && falconer_wire::path::validate(path)
        };
        Some(parse_list(text)).filter(|paths| paths.iter().all(is_node))
    },
    show: |paths| show_list(paths),
};

pub(crate) const PRINCIPAL_RULES: Syntax<String> = Syntax::Text {
    allowed: "DEFAULT, or `RULE:[PARTS:FORMAT](REGEX)s/FROM/TO/g`, or several",
    parse: |text| (!text.trim().is_empty()).then(|| text.into()),
    show,
};

pub(crate) const DIGEST_ALGORITHM: Syntax<DigestAlgorithm> = Syntax::Text {
    allowed: "\"SHA1\", \"SHA-256\", \"SHA3-256\", another SHA-2 or SHA-3 algorithm, or \"MD5\"",
    parse: DigestAlgorithm::named,
    show: |algorithm| show(&algorithm.name),
};

pub(crate) const COMMANDS: Syntax<Whitelist> = Syntax::Text {
    allowed: "\"*\", or comma-separated commands from apiv, conf, cons, crst, dirs, dump, envi, \
              ftfl, gtmk, hash, isro, lgif, mntr, rqld, ruok, srst, srvr, stat, stmk, wchc, wchp, \
              wchs, whis, wnod, wses, wtop, ydld",
    parse: Whitelist::parse,
    show,
};

pub(crate) const COMMAND_PATH: Syntax<String> = Syntax::Text {
    allowed: "a URL path like /commands",
    parse: |text| {
        let is_valid = text.starts_with('/')
            && !text.ends_with('/')
            && text.bytes().all(|byte| byte.is_ascii_graphic());
        is_valid.then(|| text.into())
    },
    show,
};

pub(crate) const URL_PATH: Syntax<String> = Syntax::Text {
    allowed: "a URL path of letters, digits and `/_.-`",
    parse: |text| {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "/_.-".contains(c);
        let is_valid = text.starts_with('/') && text.chars().all(is_plain);
        is_valid.then(|| text.into())
    },
    show,
};

pub(crate) const LOG_LEVEL: Syntax<String> = Syntax::Text {
    allowed: "off, error, warn, info, debug or trace",
    parse: |text| {
        let level = text.to_ascii_lowercase();
        let levels = ["off", "error", "warn", "info", "debug", "trace"];
        levels.contains(&level.as_str()).then_some(level)
    },
    show,
};

pub(crate) const PINNING: Syntax<Pinning> = Syntax::Text {
    allowed: "\"auto\", \"none\", or cores like \"0,2,4-7\"",
    parse: parse_pinning,
    show: |pinning| Some(show_pinning(pinning)),
};

const PLACEMENT_NAMES: [(&str, PipelinePlacement); 3] = [
    ("auto", PipelinePlacement::Auto),
    ("shared", PipelinePlacement::Shared),
    ("dedicated", PipelinePlacement::Dedicated),
];

pub(crate) const PLACEMENT: Syntax<PipelinePlacement> = Syntax::Text {
    allowed: "\"auto\", \"shared\" or \"dedicated\"",
    parse: |text| value_named(&PLACEMENT_NAMES, text),
    show: |value| name_of(&PLACEMENT_NAMES, value),
};

const RUNTIME_NAMES: [(&str, IoRuntime); 3] = [
    ("auto", IoRuntime::Auto),
    ("uring", IoRuntime::Uring),
    ("epoll", IoRuntime::Epoll),
];

pub(crate) const RUNTIME: Syntax<IoRuntime> = Syntax::Text {
    allowed: "\"auto\", \"uring\" or \"epoll\"",
    parse: |text| value_named(&RUNTIME_NAMES, text),
    show: |value| name_of(&RUNTIME_NAMES, value),
};

const CLIENT_AUTH_NAMES: [(&str, ClientAuth); 3] = [
    ("need", ClientAuth::Need),
    ("want", ClientAuth::Want),
    ("none", ClientAuth::None),
];

pub(crate) const CLIENT_AUTH: Syntax<ClientAuth> = Syntax::Text {
    allowed: "\"need\", \"want\" or \"none\"",
    parse: |text| value_named(&CLIENT_AUTH_NAMES, &text.to_ascii_lowercase()),
    show: |value| name_of(&CLIENT_AUTH_NAMES, value),
};

const LOG_FORMAT_NAMES: [(&str, LogFormat); 2] =
    [("text", LogFormat::Text), ("json", LogFormat::Json)];

pub(crate) const LOG_FORMAT: Syntax<LogFormat> = Syntax::Text {
    allowed: "\"text\" or \"json\"",
    parse: |text| value_named(&LOG_FORMAT_NAMES, text),
    show: |value| name_of(&LOG_FORMAT_NAMES, value),
};

fn value_named<T: Copy>(names: &[(&str, T)], text: &str) -> Option<T> {
    let (_, value) = names.iter().find(|(name, _)| *name == text)?;
    Some(*value)
}

fn name_of<T: PartialEq>(names: &[(&str, T)], value: &T) -> Option<String> {
    let (name, _) = names.iter().find(|(_, named)| named == value)?;
    show(name)
}

/// Parses a list whose words must all be `known`.
fn list_of(known: &[&str], text: &str) -> Option<Vec<String>> {
    let words = parse_list(text);
    let are_known = words.iter().all(|word| known.contains(&word.as_str()));
    are_known.then_some(words)
}

fn nonempty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.into())
}

fn show<T: ToString>(value: &T) -> Option<String> {
    Some(value.to_string())
}

fn show_path(path: &Option<PathBuf>) -> Option<String> {
    show(&path.as_ref()?.display())
}

fn show_list<T: ToString>(items: &[T]) -> Option<String> {
    let items: Vec<String> = items.iter().map(T::to_string).collect();
    Some(items.join(","))
}
