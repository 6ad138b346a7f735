//! Explains a rejected path or ACL: which part is wrong, and which rule it breaks. The client
//! protocol has only an error code for each.

use falconer_core::acl::{AuthConfig, is_valid_entry, redacted};
use falconer_tree::path::validate;
use falconer_wire::acl_text::EncodedAcl;

/// Explains why `path` is invalid.
pub(super) fn path(path: &str) -> String {
    let is_forbidden = |character: &char| *character != '/' && !validate(&format!("/a{character}"));
    let rule = match path.chars().find(is_forbidden) {
        Some(character) => format!(
            "It contains U+{:04X}. A name cannot contain control characters, private-use \
             characters, or those from U+FFF0 on, such as emoji.",
            u32::from(character)
        ),
        None => "A name cannot be empty, \".\" or \"..\".".into(),
    };
    format!("{path} is not a valid path. {rule}")
}

/// Explains why `acl` is invalid, given that it is.
pub(super) fn acl(acl: &EncodedAcl, auth: &AuthConfig) -> String {
    let list = acl.list();
    // Whether an `auth` entry is valid depends on the caller.
    let invalid = list
        .iter()
        .enumerate()
        .find(|(_, entry)| entry.scheme != "auth" && !is_valid_entry(auth, entry.scheme, entry.id));
    if let Some((index, entry)) = invalid {
        // A malformed digest id may contain a password.
        let id = match entry.scheme {
            "digest" => redacted(entry.id),
            _ => entry.id.into(),
        };
        let rule = rule_of(entry.scheme, auth);
        return format!(
            "ACL entry {} ({}:{id}) is invalid: {rule}.",
            index + 1,
            entry.scheme
        );
    }

    let limits = format!(
        "An ACL must have 1 to {} entries, and at most {} bytes.",
        auth.acl_entries_max, auth.acl_bytes_max
    );
    match list.iter().position(|entry| entry.scheme == "auth") {
        Some(index) => format!(
            "ACL entry {} (auth) stands for the caller, who must have signed in with a password \
             and not with the token. {limits}",
            index + 1
        ),
        None => limits,
    }
}

fn rule_of(scheme: &str, auth: &AuthConfig) -> &'static str {
    match scheme {
        "world" => "the only id of this scheme is anyone",
        "ip" => "the id must be an IP address, or a network such as 10.0.0.0/8",
        "digest" if auth.digest_enabled => "the id must have the form USER:HASH",
        "x509" if auth.schemes.x509 => "the id must be a distinguished name, such as CN=alice",
        "sasl" if auth.schemes.sasl => {
            "the id must have the form NAME, NAME@REALM or NAME/HOST@REALM"
        }
        "digest" | "x509" | "sasl" => "this scheme is not enabled on the server",
        _ => "the schemes are world, auth, digest, ip, x509 and sasl",
    }
}
