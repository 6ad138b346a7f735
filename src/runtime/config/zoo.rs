//! Reads a ZooKeeper zoo.cfg and the dynamic configuration file that it may name. Both are Java properties. Keys of the zoo.cfg may
//! have the prefix `zookeeper.`.

use super::accounts::ZooAuthKeys;
use super::demands::RequestedProtections;
use super::error::{ConfigError, ConfigLocation};
use super::known;
use super::load::{ConfigBuilder, nearest, read};
use super::membership::{MembershipLines, is_membership};
use super::setting::{RawSettingValue, Setting};
use super::settings::SETTINGS;
use super::tls::TlsSettings;
use super::zoo_values;
use std::collections::BTreeMap;
use std::path::Path;

/// Class name suffix and default port of ZooKeeper's Prometheus metrics provider.
const PROMETHEUS: &str = ".PrometheusMetricsProvider";
const PROMETHEUS_PORT: &str = "7000";

/// A key and its value, with the line on which they start.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Property {
    pub line: usize,
    pub key: String,
    pub value: String,
}

/// Applies every property of a zoo.cfg to the draft.
pub(super) fn apply(text: &str, file: &Path, draft: &mut ConfigBuilder) -> Result<(), ConfigError> {
    let mut members = MembershipLines::default();
    let (mut demands, mut accounts) = (RequestedProtections::default(), ZooAuthKeys::default());
    let (mut account_line, mut member_line) = (None, None);
    let mut dynamic_file = None;
    let mut protocol = None;
    let (mut prometheus, mut has_https_metrics) = (None, false);
    for property in properties(text) {
        let place = ConfigLocation::line(file, property.line);
        let key = property.key.strip_prefix("zookeeper.").unwrap_or(&property.key);
        let value = &*zoo_values::normalize(key, property.value.trim(), &property.key, &place, draft)?;
        demands.take(key, value, &property.key, &place)?;
        has_https_metrics |= key == "metricsProvider.httpsPort";
        if accounts.take(key, value, &place) {
            account_line.get_or_insert(place);
        } else if is_membership(key) {
            members.take(key, &property, &place)?;
            member_line.get_or_insert((place, property.key.clone()));
        } else if key == "dynamicConfigFile" {
            dynamic_file = Some(value.to_owned());
        } else if key == "peerType" {
            check_role(value, &place, &property.key, draft)?;
        } else if key == "ssl.protocol" {
            protocol = Some((value.to_owned(), place));
        } else if key == "metricsProvider.className" && value.ends_with(PROMETHEUS) {
            prometheus = Some(place);
        } else if let Some(setting) = SETTINGS.iter().find(|s| name_of(s) == key) {
            // `observerMasterPort` is a switch here: only the presence of a port matters.
            let value = match value.parse::<u16>() {
                Ok(0) if key == "observerMasterPort" => "false",
                Ok(_) if key == "observerMasterPort" => "true",
                _ => value,
            };
            // ZooKeeper treats clientPort=0 as unset.
            if !(key == "clientPort" && value == "0") {
                draft.set(setting, &RawSettingValue::Plain(value), &property.key, value, place)?;
            }
        } else if let Some(why) = known::without_effect(key) {
            if !why.is_empty() {
                draft.warn(format!("{place}: {}: no effect, {why}", property.key));
            }
        } else {
            let names = SETTINGS.iter().map(name_of).chain(known::names());
            return Err(ConfigError::Unknown { place, key: property.key.clone(), nearest: nearest(key, names) });
        }
    }
    if let Some(dynamic) = dynamic_file.filter(|path| !path.is_empty()) {
        if let Some((place, key)) = member_line {
            let what = format!("{key} must be in the dynamicConfigFile, {dynamic}");
            return Err(ConfigError::Refused { place, what });
        }
        read_dynamic(Path::new(&dynamic), &mut members)?;
        draft.membership_path = Some(super::MembershipPath::Dynamic(dynamic.into()));
    }
    // `ssl.protocol` selects a single version, unless `ssl.enabledProtocols` is set.
    if let Some((value, place)) = protocol.filter(|_| !draft.is_set("tls.versions")) {
        draft.set_key("tls.versions", &value, "ssl.protocol", place)?;
    }
    // Keep existing Prometheus scrape targets working, unless the file names another port.
    if let Some(place) = prometheus.filter(|_| !draft.is_set("metrics.port") && !has_https_metrics) {
        draft.set_key("metrics.port", PROMETHEUS_PORT, "metricsProvider.className", place)?;
    }
    if let Some(first) = account_line {
        accounts.finish(&first, draft)?;
    }
    let (listed, said) = members.finish()?;
    said.into_iter().for_each(|line| draft.warn(line));
    if draft.config().https().is_some() {
        draft.use_peer_certificate_for_https();
    }
    let links = &draft.config().links;
    if links.tls != TlsSettings::default() && !links.accept_uncertified && !demands.wants_encrypted_peers() {
        draft.warn("the ssl.quorum.* certificates have no effect without sslQuorum=true or portUnification=true".into());
        draft.without_link_certificates();
    }
    demands.check(listed.len(), draft)?;
    let has_port = draft.is_set("client.port") || listed.iter().any(|l| l.server.client_port.is_some());
    if draft.config().client.tls_port > 0 && !has_port {
        draft.without_plaintext();
    }
    draft.set_servers(listed);
    Ok(())
}

/// Returns a setting's key in a zoo.cfg. Falconer's own settings keep their TOML keys, which ZooKeeper ignores.
fn name_of(setting: &Setting) -> &'static str {
    if setting.zoo.is_empty() { setting.key } else { setting.zoo }
}

/// Reads the membership from a dynamic configuration file, which ZooKeeper writes when `reconfig` is enabled.
fn read_dynamic(file: &Path, members: &mut MembershipLines) -> Result<(), ConfigError> {
    for property in properties(&read(file)?) {
        let place = ConfigLocation::line(file, property.line);
        let key = property.key.as_str();
        if is_membership(key) {
            members.take(key, &property, &place)?;
        } else if key != "version" {
            let what = format!("{key:?} is not allowed in a dynamic configuration file: expected server.N, group.N or weight.N");
            return Err(ConfigError::Refused { place, what });
        }
    }
    Ok(())
}

/// Records `peerType`. If it contradicts the server's `server.N` line, that line takes precedence.
fn check_role(role: &str, place: &ConfigLocation, key: &str, draft: &mut ConfigBuilder) -> Result<(), ConfigError> {
    let observer = match role.to_ascii_lowercase().as_str() {
        "observer" => true,
        "participant" => false,
        _ => {
            let allowed = "participant or observer".into();
            return Err(ConfigError::BadValue { place: place.clone(), key: key.into(), value: role.into(), allowed });
        }
    };
    draft.expect_role(observer, place.clone());
    Ok(())
}

/// Parses Java properties into a map. The last value of a repeated key wins.
pub fn java_properties(text: &str) -> BTreeMap<String, String> {
    properties(text).into_iter().map(|property| (property.key, property.value.trim_end().to_owned())).collect()
}

/// Parses Java properties, with comments, all three separators, continuation lines and escapes. Every input is valid.
pub(super) fn properties(text: &str) -> Vec<Property> {
    logical_lines(text)
        .into_iter()
        .map(|(line, text)| {
            let (key, value) = split(&text);
            Property { line, key: unescape(key), value: unescape(value) }
        })
        .collect()
}

/// Returns the logical lines with their line numbers: continuations are joined, and comments and blank lines are dropped.
fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    let mut open: Option<(usize, String)> = None;
    for (index, raw) in text.lines().enumerate() {
        let line = raw.trim_start_matches([' ', '\t', '\x0c']);
        if open.is_none() && (line.is_empty() || line.starts_with(['#', '!'])) {
            continue;
        }
        let backslashes = line.bytes().rev().take_while(|&b| b == b'\\').count();
        let continued = backslashes % 2 == 1;
        let kept = &line[..line.len() - usize::from(continued)];
        let (_, joined) = open.get_or_insert_with(|| (index + 1, String::new()));
        joined.push_str(kept);
        if !continued {
            found.extend(open.take());
        }
    }
    found.extend(open);
    found
}

/// Splits a line into key and value at the first unescaped `=`, `:` or whitespace.
fn split(line: &str) -> (&str, &str) {
    let mut escaped = false;
    let end = line.find(|c: char| {
        let ends = !escaped && (c == '=' || c == ':' || blank(c));
        escaped = !escaped && c == '\\';
        ends
    });
    let Some(end) = end else { return (line, "") };
    let rest = line[end..].trim_start_matches(blank);
    let rest = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    (&line[..end], rest.trim_start_matches(blank))
}

fn blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\x0c')
}

/// Decodes `\t`, `\n`, `\r`, `\f` and `\uXXXX`. Any other escaped character stands for itself. An invalid `\u` is kept.
fn unescape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            out.push(c);
            continue;
        }
        match chars.next() {
            Some('t') => out.push('\t'),
            Some('n') => out.push('\n'),
            Some('r') => out.push('\r'),
            Some('f') => out.push('\x0c'),
            Some('u') => {
                let code = chars.as_str().get(..4).and_then(|hex| u32::from_str_radix(hex, 16).ok()).and_then(char::from_u32);
                match code {
                    Some(decoded) => {
                        out.push(decoded);
                        chars = chars.as_str()[4..].chars();
                    }
                    None => out.push_str("\\u"),
                }
            }
            Some(other) => out.push(other),
            None => {}
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Vec<(usize, String, String)> {
        properties(text).into_iter().map(|p| (p.line, p.key, p.value)).collect()
    }

    fn one(line: usize, key: &str, value: &str) -> (usize, String, String) {
        (line, key.into(), value.into())
    }

    #[test]
    fn separators_comments_and_blanks() {
        let text = "# a\n  ! b\n\na=1\n b : 2\nc 3\nd\te = f\n\tg\r\nh==:x \n";
        let want = [one(4, "a", "1"), one(5, "b", "2"), one(6, "c", "3"), one(7, "d", "e = f"), one(8, "g", ""), one(9, "h", "=:x ")];
        assert_eq!(read(text), want);
    }

    #[test]
    fn continued_lines_and_escapes() {
        let text = "a = b\\\n   c\\\n# d\nk\\ ey\\=x = C:\\\\dir\\u0041\\t\nend\\\\\nopen\\";
        let want = [one(1, "a", "bc# d"), one(4, "k ey=x", "C:\\dirA\t"), one(5, "end\\", ""), one(6, "open", "")];
        assert_eq!(read(text), want);
    }
}
