//! The ACLs that writes over HTTP store: parsed from the request, or copied from the parent.

use falconer_core::acl::{AuthConfig, digest_id, perm, redacted};
use falconer_wire::acl_text::{self, EncodedAcl};
use falconer_wire::record::Acl;

/// An entry in the JSON form that reads return, which may also have a password.
#[derive(serde::Deserialize)]
struct JsonEntry {
    perms: u32,
    scheme: String,
    id: String,
    /// If present, `id` is only the user name.
    password: Option<String>,
}

impl JsonEntry {
    /// Returns the id to store. Only the server knows the hash algorithm of the ensemble.
    fn stored_id(&self, auth: &AuthConfig) -> Result<String, String> {
        let Some(password) = &self.password else {
            return Ok(self.id.clone());
        };
        if self.scheme != "digest" || self.id.contains(':') {
            return Err(
                "An entry with a password needs the scheme digest, and a user name without a \
                 colon as its id."
                    .into(),
            );
        }
        let credentials = format!("{}:{password}", self.id);
        Ok(digest_id(auth.digest_algorithm, credentials.as_bytes()))
    }
}

/// Parses an ACL in text form or in JSON form.
pub(super) fn parse(text: &str, auth: &AuthConfig) -> Result<EncodedAcl, String> {
    let acl = if text.starts_with('[') {
        parse_json(text, auth)?
    } else {
        acl_text::encoded(text)?
    };
    // No password has this hash, so the entry would lock its user out.
    let masked = acl
        .list()
        .iter()
        .find(|entry| entry.scheme == "digest" && entry.id == redacted(entry.id));
    if let Some(entry) = masked {
        return Err(format!(
            "The id {} is masked, and matches no user. Give the user's password or its hash.",
            entry.id
        ));
    }
    Ok(acl)
}

fn parse_json(text: &str, auth: &AuthConfig) -> Result<EncodedAcl, String> {
    let entries: Vec<JsonEntry> =
        serde_json::from_str(text).map_err(|error| format!("invalid ACL: {error}"))?;
    let ids = entries
        .iter()
        .map(|entry| entry.stored_id(auth))
        .collect::<Result<Vec<_>, _>>()?;
    let entries: Vec<_> = entries
        .iter()
        .zip(&ids)
        .map(|(entry, id)| (entry.perms, &*entry.scheme, &**id))
        .collect();
    Ok(EncodedAcl::write(&entries))
}

/// Copies a stored ACL, without the marker bit that entries of the root's ACL may have.
pub(super) fn copy(stored: &[Acl]) -> EncodedAcl {
    let entries: Vec<_> = stored
        .iter()
        .map(|entry| ((entry.perms & perm::ALL) as u32, &*entry.scheme, &*entry.id))
        .collect();
    EncodedAcl::write(&entries)
}

/// Formats an ACL for the server log, without the hashes of passwords.
pub(super) fn for_log(acl: &EncodedAcl) -> String {
    let entries: Vec<String> = acl
        .list()
        .iter()
        .map(|entry| match entry.scheme {
            "digest" => acl_text::entry_text(entry.perms, entry.scheme, &redacted(entry.id)),
            scheme => acl_text::entry_text(entry.perms, scheme, entry.id),
        })
        .collect();
    entries.join(",")
}
