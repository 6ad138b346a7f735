//! ACLs in the text format of ZooKeeper's command line: comma-separated `scheme:id:permissions`
//! entries.

use crate::jute::{write_i32, write_string};
use crate::request::AclList;
use std::sync::Arc;

/// Permission letters and their bits, in ZooKeeper's order.
const PERMISSIONS: [(char, u32); 5] = [('c', 4), ('d', 8), ('r', 1), ('w', 2), ('a', 16)];

/// An ACL in wire format. Clones share their bytes. It is one word, because a command may hold one
/// for each of millions of nodes.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct EncodedAcl(Arc<Vec<u8>>);

impl EncodedAcl {
    pub fn of(list: &AclList<'_>) -> EncodedAcl {
        let entries: Vec<(u32, &str, &str)> = list
            .iter()
            .map(|entry| (entry.perms, entry.scheme, entry.id))
            .collect();
        EncodedAcl::write(&entries)
    }

    pub fn write(entries: &[(u32, &str, &str)]) -> EncodedAcl {
        let mut bytes = Vec::new();
        write_i32(&mut bytes, entries.len() as i32);
        for (permissions, scheme, id) in entries {
            write_i32(&mut bytes, *permissions as i32);
            write_string(&mut bytes, scheme);
            write_string(&mut bytes, id);
        }
        EncodedAcl(bytes.into())
    }

    pub fn list(&self) -> AclList<'_> {
        AclList::from_encoded(&self.0).expect("`write` produces a valid ACL")
    }
}

/// Parses an ACL that a user wants to store.
pub fn typed(text: &str) -> Result<EncodedAcl, String> {
    let acl = encoded(text)?;
    check_unmasked(&acl.list())?;
    Ok(acl)
}

/// Fails for a `digest` id whose hash the server has replaced with `x`, as it does for readers
/// without the admin permission. No password has that hash, so the entry locks its user out.
pub fn check_unmasked(acl: &AclList<'_>) -> Result<(), String> {
    let mut entries = acl.iter();
    match entries.find(|entry| entry.scheme == "digest" && entry.id.ends_with(":x")) {
        Some(masked) => Err(format!(
            "the id {} is masked and matches no password; `falconer digest` prints a user's id",
            masked.id
        )),
        None => Ok(()),
    }
}

/// Parses an ACL.
pub fn encoded(text: &str) -> Result<EncodedAcl, String> {
    let mut entries = Vec::new();
    let mut start = 0;
    for (comma, _) in text.match_indices(',') {
        let part = &text[start..comma];
        if is_in_certificate_name(part, &text[comma + 1..]) {
            continue;
        }
        entries.push(entry(part)?);
        start = comma + 1;
    }
    entries.push(entry(&text[start..])?);
    Ok(EncodedAcl::write(&entries))
}

/// Returns whether the comma between `before` and `after` belongs to a name such as
/// `CN=system:node:a,O=Example`: the entry has no permissions yet, or an attribute follows. No
/// scheme contains `=`.
fn is_in_certificate_name(before: &str, after: &str) -> bool {
    let is_attribute_next = after.matches([':', ',', '=']).next() == Some("=");
    before
        .strip_prefix("x509:")
        .is_some_and(|name| is_attribute_next || !name.contains(':'))
}

/// Parses one entry. The id may contain colons: the scheme ends at the first colon and the
/// permissions follow the last.
fn entry(text: &str) -> Result<(u32, &str, &str), String> {
    let parts = text.split_once(':').and_then(|(scheme, rest)| {
        rest.rsplit_once(':')
            .map(|(id, letters)| (scheme, id, letters))
    });
    let (scheme, id, letters) = parts
        .ok_or_else(|| format!("invalid ACL entry {text:?}: expected SCHEME:ID:PERMISSIONS"))?;
    let bit = |letter| {
        PERMISSIONS
            .iter()
            .find(|(known, _)| *known == letter)
            .map(|(_, bit)| *bit)
    };
    let permissions = letters
        .chars()
        .try_fold(0, |sum, letter| Some(sum | bit(letter)?));
    let permissions = permissions.ok_or_else(|| {
        format!(
            "invalid permissions {letters:?}: expected letters of cdrwa (create, delete, read, \
             write, admin)"
        )
    })?;
    Ok((permissions, scheme, id))
}

/// Formats each entry in the syntax that [`encoded`] parses.
pub fn text(list: &AclList<'_>) -> Vec<String> {
    list.iter()
        .map(|entry| entry_text(entry.perms, entry.scheme, entry.id))
        .collect()
}

pub fn entry_text(permissions: u32, scheme: &str, id: &str) -> String {
    let letters: String = PERMISSIONS
        .iter()
        .filter(|(_, bit)| permissions & bit != 0)
        .map(|(letter, _)| *letter)
        .collect();
    format!("{scheme}:{id}:{letters}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::OPEN_ACL;

    #[test]
    fn acls_round_trip_as_text() {
        assert!(encoded("world:anyone:cdrwa").unwrap().list().is_open());
        assert_eq!(text(&OPEN_ACL), ["world:anyone:cdrwa"]);
        let several = "digest:ann:aGFzaA==:rw,x509:CN=a,OU=b,O=c:r,auth::cdrwa,ip:::1:r";
        assert_eq!(text(&encoded(several).unwrap().list()).join(","), several);
        let kubelet = "x509:CN=system:node:a,O=system:nodes:cdrwa";
        assert_eq!(text(&encoded(kubelet).unwrap().list()), [kubelet]);
        assert!(typed(several).is_ok() && typed("world:anyone:r,digest:ann:x:r").is_err());
        for bad in ["", "world", "world:anyone", "world:anyone:x"] {
            assert!(encoded(bad).is_err(), "{bad:?}");
        }
    }
}
