//! Compares and combines ACLs.
//!
//! Two entries name the same clients only if their ids are equal, or one is `world:anyone`. That
//! misses overlapping address ranges, so an intersection may be narrower than necessary, but never
//! wider.

use falconer_core::acl::perm;
use falconer_wire::acl_text::EncodedAcl;
use falconer_wire::request::AclList;
use std::collections::{BTreeMap, HashSet};

/// Permissions, scheme and id.
pub(super) type AclEntry<'a> = (u32, &'a str, &'a str);
type Grantee<'a> = (&'a str, &'a str);

const EVERYONE: Grantee<'static> = ("world", "anyone");

pub(super) const fn for_everyone(permissions: i32) -> AclEntry<'static> {
    (permissions as u32, EVERYONE.0, EVERYONE.1)
}

/// The server replaces this entry with one for each identity of the session that writes it.
pub(super) const fn for_caller(permissions: i32) -> AclEntry<'static> {
    (permissions as u32, "auth", "")
}

fn entries<'a>(acl: &AclList<'a>) -> impl Iterator<Item = AclEntry<'a>> {
    acl.iter()
        .map(|entry| (entry.perms, entry.scheme, entry.id))
}

/// Returns `acl` followed by `more`, without repeated entries.
pub(super) fn extended(acl: &AclList<'_>, more: &[AclEntry<'_>]) -> EncodedAcl {
    let mut seen = HashSet::new();
    let all = entries(acl).chain(more.iter().copied());
    EncodedAcl::write(&all.filter(|entry| seen.insert(*entry)).collect::<Vec<_>>())
}

/// Returns whether `acl` has the entries of `start`, and then at least one more.
pub(super) fn continues(acl: &AclList<'_>, start: &AclList<'_>) -> bool {
    let mut rest = entries(acl);
    entries(start).all(|entry| rest.next() == Some(entry)) && rest.next().is_some()
}

pub(crate) fn names_caller(acl: &AclList<'_>) -> bool {
    acl.iter().any(|entry| entry.scheme == "auth")
}

pub(super) fn grants_anyone(acl: &AclList<'_>, permission: i32) -> bool {
    acl.iter().any(|entry| entry.perms & permission as u32 != 0)
}

pub(super) fn grants_everyone(acl: &AclList<'_>, permissions: i32) -> bool {
    Grants::of(acl).to(EVERYONE) & permissions as u32 == permissions as u32
}

/// Returns whether `wide` grants everything that `narrow` grants.
pub(super) fn includes(wide: &AclList<'_>, narrow: &AclList<'_>) -> bool {
    let wide = Grants::of(wide);
    let narrow = Grants::of(narrow);
    narrow
        .0
        .iter()
        .all(|(grantee, permissions)| permissions & !wide.to(*grantee) == 0)
}

/// Returns what both ACLs grant. The result may be empty, which no server accepts as it is.
pub(super) fn intersection(one: &AclList<'_>, other: &AclList<'_>) -> EncodedAcl {
    let one = Grants::of(one);
    let other = Grants::of(other);
    let mut common = BTreeMap::new();
    for &grantee in one.0.keys().chain(other.0.keys()) {
        common.insert(grantee, one.to(grantee) & other.to(grantee));
    }
    let entries: Vec<AclEntry<'_>> = common
        .into_iter()
        .filter(|(_, permissions)| *permissions != 0)
        .map(|((scheme, id), permissions)| (permissions, scheme, id))
        .collect();
    EncodedAcl::write(&entries)
}

/// Keeps one copy of each ACL, because a large tree has few distinct ones.
#[derive(Default)]
pub(crate) struct AclPool(HashSet<EncodedAcl>);

impl AclPool {
    /// Replaces `acl` with the pool's copy. Returns false if the pool had none yet.
    pub(crate) fn share(&mut self, acl: &mut Option<EncodedAcl>) -> bool {
        let Some(acl) = acl else {
            return true;
        };
        if let Some(shared) = self.0.get(acl) {
            *acl = shared.clone();
            return true;
        }
        self.0.insert(acl.clone());
        false
    }
}

/// The permissions of each id in an ACL.
struct Grants<'a>(BTreeMap<Grantee<'a>, u32>);

impl<'a> Grants<'a> {
    fn of(acl: &AclList<'a>) -> Grants<'a> {
        let mut grants = BTreeMap::new();
        for (permissions, scheme, id) in entries(acl) {
            *grants.entry((scheme, id)).or_default() |= permissions & perm::ALL as u32;
        }
        Grants(grants)
    }

    /// Includes the permissions that everyone has.
    fn to(&self, grantee: Grantee<'_>) -> u32 {
        let listed = |grantee| self.0.get(&grantee).copied().unwrap_or(0);
        listed(grantee) | listed(EVERYONE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::acl_text::{encoded, text};

    #[test]
    fn an_intersection_keeps_what_each_client_has_in_both() {
        for (one, other, common) in [
            ("world:anyone:cdrwa", "sasl:ann:rw", "sasl:ann:rw"),
            ("sasl:ann:r,sasl:ann:w", "sasl:ann:wa", "sasl:ann:w"),
            ("world:anyone:r,sasl:ann:w", "sasl:ann:rw", "sasl:ann:rw"),
            ("sasl:ann:r", "sasl:bob:r", ""),
        ] {
            let [one, other] = [one, other].map(|acl| encoded(acl).unwrap());
            let result = intersection(&one.list(), &other.list());
            assert_eq!(text(&result.list()).join(","), common);
            assert!(includes(&one.list(), &result.list()));
            assert!(includes(&other.list(), &result.list()));
            assert!(!includes(&other.list(), &one.list()));
        }
    }
}
