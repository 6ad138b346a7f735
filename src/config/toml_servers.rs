//! Reads and prints `[[ensemble.servers]]` tables, one per server. The `ensemble` section has no
//! other keys.

use crate::ensemble::ListedMember;
use crate::spelling::nearest;
use crate::syntax::REMOVE_QUOTES;
use falconer_client::config::error::{ConfigError, ConfigLocation};
use falconer_wire::members;
use falconer_wire::members::Member;
use std::ops::Range;
use toml::de::{DeTable, DeValue};

const KEYS: [&str; 10] = [
    "id",
    "host",
    "peer_port",
    "election_port",
    "others",
    "observer",
    "weight",
    "group",
    "client_address",
    "client_port",
];
/// ZooKeeper's customary quorum port.
const PEER_PORT: u16 = 2888;

/// Parses the `ensemble` section, which starts at `place`. `at` maps a byte offset to its location.
pub(crate) fn read(
    content: &DeValue<'_>,
    at: &dyn Fn(usize) -> ConfigLocation,
    place: ConfigLocation,
) -> Result<Vec<ListedMember>, ConfigError> {
    let wrong = |place, key: &str| {
        let what = format!("{key}: expected [[ensemble.servers]] tables, each with id and host");
        ConfigError::Refused { place, what }
    };
    let DeValue::Table(table) = content else {
        return Err(wrong(place, "ensemble"));
    };
    let mut listed = Vec::new();
    for (key, value) in table {
        let place = at(key.span().start);
        let name = format!("ensemble.{}", key.get_ref());
        let DeValue::Array(servers) = value.get_ref() else {
            return Err(wrong(place, &name));
        };
        if name != "ensemble.servers" {
            return Err(ConfigError::Unknown {
                place,
                key: name,
                nearest: Some("ensemble.servers"),
            });
        }
        for server in servers {
            let DeValue::Table(fields) = server.get_ref() else {
                return Err(wrong(place, &name));
            };
            listed.push(read_server(fields, at, at(server.span().start))?);
        }
    }
    Ok(listed)
}

fn read_server(
    fields: &DeTable<'_>,
    at: &dyn Fn(usize) -> ConfigLocation,
    place: ConfigLocation,
) -> Result<ListedMember, ConfigError> {
    let mut server = Member::new(0, String::new(), PEER_PORT);
    let mut id = None;
    let mut group = None;
    let mut election_port = None;
    for (key, value) in fields {
        let name = key.get_ref().as_ref();
        let place = at(key.span().start);
        let value = value.get_ref();
        let bad = |allowed: &str| ConfigError::BadValue {
            place: place.clone(),
            key: format!("ensemble.servers.{name}"),
            value: display_value(value),
            allowed: allowed.into(),
        };
        let number = |range: Range<u64>| {
            integer_in(value, &range).ok_or_else(|| {
                bad(&format!(
                    "{} to {}{}",
                    range.start,
                    range.end - 1,
                    quoting_hint(value)
                ))
            })
        };
        match name {
            "id" => id = Some(number(0..u64::from(members::NO_SERVER))? as u16),
            "host" => {
                server.host = host(value)
                    .ok_or_else(|| bad("a name or an address, without brackets and port"))?
            }
            "peer_port" => {
                let peer_port = number(1..65_536)? as u16;
                server = Member {
                    peer_port,
                    election_port: Member::new(0, String::new(), peer_port).election_port,
                    ..server
                };
            }
            "election_port" => election_port = Some(number(1..65_536)? as u16),
            "others" => {
                server.others = places(value).ok_or_else(|| bad("a list of \"HOST:PORT:PORT\""))?
            }
            "observer" => match value {
                DeValue::Boolean(observer) => server.observer = *observer,
                _ => return Err(bad(&format!("true or false{}", quoting_hint(value)))),
            },
            "weight" => server.weight = number(0..1 << 32)?,
            "group" => group = Some(number(0..1 << 32)?),
            "client_address" => {
                server.client_address =
                    Some(host(value).ok_or_else(|| bad("a name or an address, without brackets"))?)
            }
            "client_port" => server.client_port = Some(number(0..65_536)? as u16),
            _ => {
                return Err(ConfigError::Unknown {
                    place,
                    key: format!("ensemble.servers.{name}"),
                    nearest: nearest(name, KEYS.into_iter()),
                });
            }
        }
    }
    server.election_port = election_port.unwrap_or(server.election_port);
    server.id = id.ok_or_else(|| missing(&place, "ensemble.servers", "id"))?;
    if server.host.is_empty() {
        return Err(missing(&place, "ensemble.servers", "host"));
    }
    if server.client_address.is_some() && server.client_port.is_none() {
        return Err(missing(
            &place,
            "ensemble.servers",
            "client_port, which client_address requires,",
        ));
    }
    Ok(ListedMember {
        place,
        server,
        group,
        tls_listener: None,
    })
}

pub(crate) fn missing(place: &ConfigLocation, of: &str, key: &str) -> ConfigError {
    ConfigError::Refused {
        place: place.clone(),
        what: format!("{of}: {key} is missing"),
    }
}

pub(crate) fn integer_in(value: &DeValue<'_>, range: &Range<u64>) -> Option<u64> {
    let DeValue::Integer(digits) = value else {
        return None;
    };
    let number =
        (digits.radix() == 10).then(|| digits.as_str().replace('_', "").parse().ok())??;
    range.contains(&number).then_some(number)
}

/// Returns what to add to the allowed values of a field that takes no string.
pub(crate) fn quoting_hint(value: &DeValue<'_>) -> &'static str {
    match value {
        DeValue::String(text) if text.parse::<u64>().is_ok() || text.parse::<bool>().is_ok() => {
            REMOVE_QUOTES
        }
        _ => "",
    }
}

fn places(value: &DeValue<'_>) -> Option<Vec<members::MemberAddress>> {
    let DeValue::Array(places) = value else {
        return None;
    };
    let one = |value: &DeValue<'_>| {
        if let DeValue::String(text) = value {
            members::MemberAddress::parse(text)
        } else {
            None
        }
    };
    places.iter().map(|place| one(place.get_ref())).collect()
}

fn host(value: &DeValue<'_>) -> Option<String> {
    let DeValue::String(text) = value else {
        return None;
    };
    let sound = !text.is_empty()
        && !text.contains(|c: char| c.is_whitespace() || c.is_control() || "[]/;|".contains(c));
    sound.then(|| text.to_string())
}

pub(crate) fn display_value(value: &DeValue<'_>) -> String {
    match value {
        DeValue::String(text) => text.replace(char::is_control, " "),
        DeValue::Integer(digits) => digits.as_str().into(),
        DeValue::Float(digits) => digits.as_str().into(),
        DeValue::Boolean(on) => on.to_string(),
        DeValue::Datetime(_) | DeValue::Array(_) | DeValue::Table(_) => {
            "(not a plain value)".into()
        }
    }
}

/// Formats a server as TOML that [`read`] accepts.
pub(crate) fn show(server: &Member) -> String {
    let Member {
        id,
        host,
        peer_port,
        election_port,
        others,
        client_address,
        client_port,
        observer,
        weight,
        group,
    } = server;
    let text = |text: &str| toml::Value::String(text.into()).to_string();
    let mut shown = format!(
        "\n[[ensemble.servers]]\nid = {id}\nhost = {}\npeer_port = {peer_port}\nelection_port = {election_port}\n",
        text(host)
    );
    if !others.is_empty() {
        let others: Vec<String> = others
            .iter()
            .map(|place| text(&place.to_string()))
            .collect();
        shown += &format!("others = [{}]\n", others.join(", "));
    }
    shown += &format!("observer = {observer}\nweight = {weight}\ngroup = {group}\n");
    if let Some(address) = client_address {
        shown += &format!("client_address = {}\n", text(address));
    }
    if let Some(port) = client_port {
        shown += &format!("client_port = {port}\n");
    }
    shown
}
