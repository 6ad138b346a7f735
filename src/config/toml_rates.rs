//! Reads and prints `[[limits.rates]]` tables. Each table selects clients or a path in exactly one
//! way and sets at least one rate.

use crate::spelling::nearest;
use crate::toml_servers::{display_value, integer_in, missing, quoting_hint};
use falconer_client::config::error::{ConfigError, ConfigLocation};
use falconer_core::shard::rates::{RateLimit, RateScope};
use std::net::IpAddr;
use toml::de::{DeTable, DeValue};

const KEYS: [&str; 6] = [
    "address",
    "identity",
    "path",
    "requests_per_s",
    "writes_per_s",
    "bytes_per_s",
];
const PER_S_MAX: u64 = 1 << 40;

/// Parses the value of `limits.rates`, which starts at `place`. `at` maps a byte offset to its
/// location.
pub(crate) fn read(
    content: &DeValue<'_>,
    at: &dyn Fn(usize) -> ConfigLocation,
    place: &ConfigLocation,
) -> Result<Vec<RateLimit>, ConfigError> {
    let wrong = || ConfigError::Refused {
        place: place.clone(),
        what: "limits.rates: expected [[limits.rates]] tables".into(),
    };
    let DeValue::Array(rates) = content else {
        return Err(wrong());
    };
    let one = |rate: &toml::Spanned<DeValue<'_>>| match rate.get_ref() {
        DeValue::Table(fields) => read_rate(fields, at, &at(rate.span().start)),
        _ => Err(wrong()),
    };
    rates.iter().map(one).collect()
}

fn read_rate(
    fields: &DeTable<'_>,
    at: &dyn Fn(usize) -> ConfigLocation,
    place: &ConfigLocation,
) -> Result<RateLimit, ConfigError> {
    let mut whose = Vec::new();
    let mut per_s = [0; 3];
    for (key, value) in fields {
        let name = key.get_ref().as_ref();
        let place = at(key.span().start);
        let value = value.get_ref();
        let key = format!("limits.rates.{name}");
        let bad = |allowed: &str| ConfigError::BadValue {
            place: place.clone(),
            key: key.clone(),
            value: display_value(value),
            allowed: allowed.into(),
        };
        let text = if let DeValue::String(text) = value {
            text.as_ref()
        } else {
            ""
        };
        match name {
            "address" => whose.push(
                network(text).ok_or_else(|| bad("an IP address, or a network like 10.0.0.0/8"))?,
            ),
            "identity" => {
                let (scheme, id) = text
                    .split_once(':')
                    .filter(|parts| !parts.0.is_empty())
                    .ok_or_else(|| bad("scheme:id"))?;
                whose.push(RateScope::Identity(scheme.into(), id.into()));
            }
            "path" if text.starts_with('/') && (text == "/" || !text.ends_with('/')) => {
                whose.push(RateScope::Path(text.into()))
            }
            "path" => return Err(bad("the path of a node")),
            _ => {
                let Some(rate) = KEYS[3..].iter().position(|known| *known == name) else {
                    return Err(ConfigError::Unknown {
                        place,
                        key,
                        nearest: nearest(name, KEYS.into_iter()),
                    });
                };
                per_s[rate] = integer_in(value, &(1..PER_S_MAX + 1))
                    .ok_or_else(|| bad(&format!("1 to {PER_S_MAX}{}", quoting_hint(value))))?;
            }
        }
    }
    if whose.len() != 1 {
        return Err(ConfigError::Refused {
            place: place.clone(),
            what: "limits.rates: exactly one of address, identity and path is required".into(),
        });
    }
    if per_s == [0; 3] {
        return Err(missing(
            place,
            "limits.rates",
            "requests_per_s, writes_per_s or bytes_per_s",
        ));
    }
    let [requests_per_s, writes_per_s, bytes_per_s] = per_s;
    Ok(RateLimit {
        whose: whose.remove(0),
        requests_per_s,
        writes_per_s,
        bytes_per_s,
    })
}

fn network(text: &str) -> Option<RateScope> {
    let (address, bits) = text
        .split_once('/')
        .map_or((text, None), |(address, bits)| (address, Some(bits)));
    let address: IpAddr = address.parse().ok()?;
    let bits_max = if address.is_ipv4() { 32 } else { 128 };
    bits.is_none_or(|bits| bits.parse::<u32>().is_ok_and(|bits| bits <= bits_max))
        .then(|| RateScope::Address(text.into()))
}

/// Formats a rate as TOML that [`read`] accepts.
pub(crate) fn show(rate: &RateLimit) -> String {
    let text = |text: &str| toml::Value::String(text.into()).to_string();
    let mut shown = match &rate.whose {
        RateScope::Address(network) => format!("\n[[limits.rates]]\naddress = {}\n", text(network)),
        RateScope::Identity(scheme, id) => format!(
            "\n[[limits.rates]]\nidentity = {}\n",
            text(&format!("{scheme}:{id}"))
        ),
        RateScope::Path(path) => format!("\n[[limits.rates]]\npath = {}\n", text(path)),
    };
    for (key, per_s) in
        KEYS[3..]
            .iter()
            .zip([rate.requests_per_s, rate.writes_per_s, rate.bytes_per_s])
    {
        if per_s > 0 {
            shown += &format!("{key} = {per_s}\n");
        }
    }
    shown
}
