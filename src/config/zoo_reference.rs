//! Writes the tables of docs/reference/zoo-cfg.md, from the tables that `zoo` applies. A test
//! compares each row with what loading a zoo.cfg does.

use crate::builder::Protection;
use crate::known::{self, NoEffect};
use crate::settings::SETTINGS;

/// Returns a Markdown table of what the server does with `keys`, or the first key that it does not
/// know. Keys with the same treatment share a row. A key that is another name for a setting has no
/// row, because the table of settings lists it. Without rows, the result is empty.
pub fn zoo_key_table<'a>(keys: impl IntoIterator<Item = &'a str>) -> Result<String, &'a str> {
    let mut rows: Vec<(Vec<&str>, (&str, String))> = Vec::new();
    for key in keys.into_iter().filter(|key| !names_a_setting(key)) {
        let description = describe(key).ok_or(key)?;
        match rows.iter_mut().find(|(_, shared)| *shared == description) {
            Some((sharing, _)) => sharing.push(key),
            None => rows.push((vec![key], description)),
        }
    }
    if rows.is_empty() {
        return Ok(String::new());
    }

    let mut text = String::from("| Key | Treatment | Details |\n|---|---|---|\n");
    for (keys, (treatment, details)) in rows {
        text += &format!("| {} | {treatment} | {details} |\n", quoted(keys));
    }
    Ok(text)
}

/// Returns a Markdown list of those `keys` that have an effect, but not as a system property with
/// the prefix `zookeeper.`.
pub fn property_exceptions(keys: &[&str]) -> String {
    let effective = || keys.iter().copied().filter(|key| known::has_effect(key));
    let unprefixed = quoted(effective().filter(|key| known::is_unprefixed(key)));
    let file_only = quoted(effective().filter(|key| known::is_file_only(key)));
    format!(
        "* These properties have no prefix: {unprefixed}.\n\
         * These keys have no effect in the environment or in `java.env`: {file_only}.\n"
    )
}

fn names_a_setting(key: &str) -> bool {
    SETTINGS.iter().any(|setting| setting.zoo == key)
}

fn quoted<'a>(keys: impl IntoIterator<Item = &'a str>) -> String {
    let keys: Vec<String> = keys.into_iter().map(|key| format!("`{key}`")).collect();
    keys.join(", ")
}

/// Returns the treatment of a key, and its details.
fn describe(key: &str) -> Option<(&'static str, String)> {
    if let Some(details) = effect(key) {
        return Some(("Honoured", details));
    }
    if let Some(details) = refusal(key) {
        return Some(("Refused", details));
    }
    let NoEffect { reason, warns } = known::without_effect(key)?;
    let treatment = if warns { "Ignored" } else { "Ignored silently" };
    Some((treatment, sentence(reason)))
}

fn effect(key: &str) -> Option<String> {
    if known::is_membership(key) && known::has_effect(key) {
        return Some("Sets `ensemble.servers`.".into());
    }
    known::indirect_effect(key).map(String::from)
}

fn refusal(key: &str) -> Option<String> {
    if let Some((harmless, why)) = known::refusal(key) {
        let allowed = match harmless {
            "" => "empty".into(),
            value => format!("`{value}`"),
        };
        return Some(format!("Unless it is {allowed}. {}", sentence(why)));
    }
    let condition = match known::requested_protection(key)? {
        Protection::ClientRevocation => "`ssl.crlFile` names a file of revocation lists",
        Protection::PeerRevocation => "`ssl.quorum.crlFile` names a file of revocation lists",
        Protection::PeerAuthentication => {
            "peers have a `peerSecretFile` or certificates, which replace SASL"
        }
        _ => return None,
    };
    Some(format!("Unless it is `false`, or {condition}."))
}

/// Turns the end of a warning into a sentence. One that starts with a key keeps its case.
fn sentence(clause: &str) -> String {
    let first_word = clause.split(' ').next().unwrap_or_default();
    let mut text = format!("{clause}.");
    if !first_word.contains('.') {
        text[..1].make_ascii_uppercase();
    }
    text
}
