//! The ACLs of new nodes, from `--acl` and from a workload's TOML. Enforcement is not verified: a
//! denied request counts as an error like any other.

use falconer_wire::acl_text;
use falconer_wire::jute::{write_i32, write_string};
use falconer_wire::request::{AclList, OPEN_ACL};
use serde::Deserialize;
use std::sync::OnceLock;

/// The value of `--acl`. A process runs one command, so all its workloads share it.
static DEFAULT: OnceLock<acl_text::EncodedAcl> = OnceLock::new();

pub(crate) fn set_default(acl: Option<&acl_text::EncodedAcl>) {
    if let Some(acl) = acl {
        DEFAULT.get_or_init(|| acl.clone());
    }
}

/// Returns the ACL of the nodes for which the workload sets none.
pub(crate) fn default_acl() -> AclList<'static> {
    DEFAULT.get().map_or(OPEN_ACL, acl_text::EncodedAcl::list)
}

/// Permission letters and their wire bits.
const PERMISSIONS: [(char, i32); 5] = [('r', 1), ('w', 2), ('c', 4), ('d', 8), ('a', 16)];

/// One ACL entry.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AclEntrySpec {
    /// Letters from `cdrwa`.
    pub perms: String,
    pub scheme: String,
    #[serde(default)]
    pub id: String,
}

/// An ACL in its wire encoding, which is empty for the default ACL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct EncodedAcl(Vec<u8>);

impl EncodedAcl {
    /// Encodes `entries`. An empty list gives the default ACL.
    pub(crate) fn new(entries: &[AclEntrySpec]) -> Result<EncodedAcl, String> {
        if entries.is_empty() {
            return Ok(EncodedAcl(Vec::new()));
        }
        let mut raw = Vec::new();
        write_i32(&mut raw, entries.len() as i32);
        for entry in entries {
            write_i32(&mut raw, bits(&entry.perms)?);
            write_string(&mut raw, &entry.scheme);
            write_string(&mut raw, &entry.id);
        }
        Ok(EncodedAcl(raw))
    }

    pub(crate) fn list(&self) -> AclList<'_> {
        if self.0.is_empty() {
            return default_acl();
        }
        AclList::from_encoded(&self.0).expect("encoded here")
    }
}

fn bits(perms: &str) -> Result<i32, String> {
    let bit = |letter: char| {
        PERMISSIONS
            .iter()
            .find(|(known, _)| *known == letter)
            .map(|(_, bit)| *bit)
    };
    let all = perms
        .chars()
        .map(bit)
        .try_fold(0, |sum, bit| Some(sum | bit?))
        .filter(|sum| *sum > 0);
    all.ok_or_else(|| format!("acl: invalid perms {perms:?}: expected letters from cdrwa"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_are_encoded_and_the_default_is_open() {
        let entry = |perms: &str| AclEntrySpec {
            perms: perms.into(),
            scheme: "auth".into(),
            id: String::new(),
        };
        let raw = EncodedAcl::new(&[entry("cdrwa"), entry("r")]).unwrap();
        assert_eq!(
            raw.0,
            b"\0\0\0\x02\0\0\0\x1f\0\0\0\x04auth\0\0\0\0\0\0\0\x01\0\0\0\x04auth\0\0\0\0"
        );
        assert!(EncodedAcl::new(&[]).unwrap().list().is_open());
        assert!(EncodedAcl::new(&[entry("x")]).is_err() && EncodedAcl::new(&[entry("")]).is_err());
    }
}
