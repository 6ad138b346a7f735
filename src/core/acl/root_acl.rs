//! Keeps unprivileged clients from granting operator rights through the ACL of `/`.
//!
//! An identity is an operator if a single entry of the stored root ACL gives it all permissions
//! ([`super::is_owner`]). The default root ACL lets every client call `setAcl /`, so the leader
//! stores such an entry from a non-operator as two: one without `ADMIN`, and one with `ADMIN` and a
//! marker bit. The pair grants the same permissions on the node, and `getAcl` joins it again.
//!
//! The distinction is ordinary ACL data. It therefore survives snapshots, backups and exports, and
//! stored data holds these pairs, so their form must not change.

use super::perm;
use falconer_wire::record::Acl;
use falconer_wire::txn::AclRef;
use std::collections::BTreeSet;

/// Permissions of the second entry of a split pair. ZooKeeper defines only the five lowest bits and
/// ignores the marker.
const SPLIT_ADMIN: i32 = perm::ADMIN | 1 << 30;

/// Whether an entry with these permissions makes its identity an operator.
pub(crate) fn grants_all(perms: i32) -> bool {
    perms & perm::ALL == perm::ALL
}

/// Splits each entry of `requested` that would create a new operator, and returns whether there was
/// one. Operators that `current` names keep their rights as long as they stay in the ACL.
pub(crate) fn withhold_operator_rights(requested: &mut Vec<AclRef<'_>>, current: &[Acl]) -> bool {
    let operators: BTreeSet<(&str, &str)> = current
        .iter()
        .filter(|entry| grants_all(entry.perms))
        .map(|entry| (entry.scheme.as_str(), entry.id.as_str()))
        .collect();
    let count = requested.len();
    for entry in std::mem::take(requested) {
        // No connection has the identity `world:anyone`, so that entry names no operator.
        if grants_all(entry.perms as i32)
            && entry.scheme != "world"
            && !operators.contains(&(entry.scheme, entry.id))
        {
            requested.push(AclRef {
                perms: entry.perms & !(perm::ADMIN as u32),
                ..entry
            });
            requested.push(AclRef {
                perms: SPLIT_ADMIN as u32,
                ..entry
            });
        } else {
            requested.push(entry);
        }
    }
    requested.len() > count
}

/// Returns the stored root ACL as the client set it.
pub(crate) fn as_requested(stored: &[Acl]) -> Vec<Acl> {
    let mut joined: Vec<Acl> = Vec::with_capacity(stored.len());
    for entry in stored {
        match joined.last_mut() {
            Some(first) if is_split_pair(first, entry) => first.perms |= perm::ADMIN,
            _ => joined.push(entry.clone()),
        }
    }
    joined
}

fn is_split_pair(first: &Acl, second: &Acl) -> bool {
    second.perms == SPLIT_ADMIN
        && first.perms & perm::ALL == perm::ALL & !perm::ADMIN
        && (&first.scheme, &first.id) == (&second.scheme, &second.id)
}

#[cfg(test)]
mod tests {
    use super::super::identities::Identities;
    use super::*;
    use crate::acl::{AuthConfig, is_owner, permits};
    use falconer_wire::record::AuthId;

    fn acl(entries: &[(i32, &str, &str)]) -> Vec<Acl> {
        entries
            .iter()
            .map(|&(perms, scheme, id)| Acl {
                perms,
                scheme: scheme.into(),
                id: id.into(),
            })
            .collect()
    }

    fn stored(requested: &[Acl], current: &[Acl]) -> Vec<Acl> {
        let mut list = requested
            .iter()
            .map(|entry| AclRef {
                perms: entry.perms as u32,
                scheme: &entry.scheme,
                id: &entry.id,
            })
            .collect();
        withhold_operator_rights(&mut list, current);
        list.iter()
            .map(|entry| Acl {
                perms: entry.perms as i32,
                scheme: entry.scheme.into(),
                id: entry.id.into(),
            })
            .collect()
    }

    fn client(scheme: &str, id: &str) -> Identities {
        Identities::new(vec![AuthId {
            scheme: scheme.into(),
            id: id.into(),
        }])
    }

    #[test]
    fn a_split_entry_grants_every_permission_but_no_operator_rights() {
        for (scheme, id) in [
            ("digest", "eve:h"),
            ("ip", "10.0.0.1"),
            ("sasl", "eve"),
            ("x509", "CN=eve"),
        ] {
            for perms in [perm::ALL, 63, -1, perm::ALL | SPLIT_ADMIN] {
                let requested = acl(&[(perms, scheme, id)]);
                let eve = client(scheme, id);
                let root = stored(&requested, &[]);
                assert!(
                    is_owner(&requested, &eve) && !is_owner(&root, &eve),
                    "{scheme} {perms}"
                );
                assert!((0..5).all(|bit| permits(&AuthConfig::default(), &root, 1 << bit, &eve)));
                assert_eq!(as_requested(&root), requested);
                assert_eq!(
                    stored(&requested, &root),
                    root,
                    "a second setAcl gains nothing"
                );
            }
        }
    }

    #[test]
    fn other_entries_are_stored_and_returned_unchanged() {
        let current = acl(&[(31, "digest", "ann:h")]);
        let requested = acl(&[
            (31, "world", "anyone"),
            (31, "digest", "ann:h"),
            (15, "digest", "bob:h"),
            (16, "digest", "bob:h"),
        ]);
        assert_eq!(stored(&requested, &current), requested);
        assert_eq!(as_requested(&requested), requested);
    }
}
