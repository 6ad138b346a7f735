//! Remembers the ACLs that recent writes have requested. An application sends the same few with
//! every create, so each is validated and copied once.

use super::identities::Identities;
use super::{AclError, AuthConfig, StoredAcl, fix_acl, is_open, stored_bytes, to_owned};
use falconer_wire::record::AuthId;
use falconer_wire::request::AclList;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const SLOTS: usize = 128;
/// An ACL is not remembered if it, its request or the client's identities are larger. This keeps
/// all slots within a few MiB.
const BYTES_MAX: usize = 4 << 10;

/// The result of [`fix_acl`], with all of its arguments that vary.
struct ValidatedAcl {
    requested: Box<[u8]>,
    /// What an `auth` entry expands to, if there is one.
    users: Option<Vec<AuthId>>,
    stored: StoredAcl,
}

impl ValidatedAcl {
    #[inline]
    fn is_result_for(
        &self,
        config: &AuthConfig,
        requested: &AclList<'_>,
        ids: &Identities,
    ) -> bool {
        let has_users = |users: &Vec<AuthId>| config.users(ids).eq(users);
        *self.requested == *requested.encoded() && self.users.as_ref().is_none_or(has_users)
    }
}

/// A direct-mapped cache for one [`AuthConfig`]. A collision only repeats the validation.
#[derive(Default)]
pub(crate) struct ValidatedAcls {
    /// Empty until the first ACL is remembered.
    slots: Vec<Option<ValidatedAcl>>,
    /// The slot of the last hit. Comparing a request with it takes less time than hashing it.
    last: usize,
}

impl ValidatedAcls {
    /// Returns the ACL to store, or `None` unless [`ValidatedAcls::validate`] has accepted the same
    /// request recently.
    pub(crate) fn get(
        &mut self,
        config: &AuthConfig,
        requested: &AclList<'_>,
        ids: &Identities,
    ) -> Option<StoredAcl> {
        let stored_in = |slot: usize| {
            let known = self.slots.get(slot)?.as_ref()?;
            let is_result = known.is_result_for(config, requested, ids);
            is_result.then(|| known.stored.clone())
        };
        if let Some(stored) = stored_in(self.last) {
            return Some(stored);
        }
        let slot = slot(config, requested, ids)?;
        let stored = stored_in(slot)?;
        self.last = slot;
        Some(stored)
    }

    /// Like [`fix_acl`], and remembers a valid ACL.
    pub(crate) fn validate(
        &mut self,
        config: &AuthConfig,
        requested: &AclList<'_>,
        ids: &Identities,
    ) -> Result<StoredAcl, AclError> {
        let fixed = fix_acl(config, requested.iter(), ids)?;
        let stored = (!is_open(&fixed)).then(|| to_owned(&fixed));
        if stored_bytes(fixed) <= BYTES_MAX
            && let Some(slot) = slot(config, requested, ids)
        {
            let names_users = requested.iter().any(|entry| entry.scheme == "auth");
            self.slots.resize_with(SLOTS, || None);
            self.slots[slot] = Some(ValidatedAcl {
                requested: requested.encoded().into(),
                users: names_users.then(|| config.users(ids).cloned().collect()),
                stored: stored.clone(),
            });
        }
        Ok(stored)
    }
}

/// Returns `None` if the request is too large to be remembered.
fn slot(config: &AuthConfig, requested: &AclList<'_>, ids: &Identities) -> Option<usize> {
    if requested.encoded().len().max(ids.encoded().len()) > BYTES_MAX {
        return None;
    }
    let seed = config
        .users(ids)
        .fold(0, |seed, user| xxh3_64_with_seed(user.id.as_bytes(), seed));
    Some(xxh3_64_with_seed(requested.encoded(), seed) as usize % SLOTS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::jute;

    fn encoded(entries: &[(i32, &str, &str)]) -> Vec<u8> {
        let mut raw = Vec::new();
        jute::write_i32(&mut raw, entries.len() as i32);
        for (perms, scheme, id) in entries {
            jute::write_i32(&mut raw, *perms);
            jute::write_string(&mut raw, scheme);
            jute::write_string(&mut raw, id);
        }
        raw
    }

    /// There are more combinations than slots, so some of them collide.
    #[test]
    fn a_remembered_acl_equals_a_validated_one() {
        let config = AuthConfig {
            digest_enabled: true,
            ..AuthConfig::default()
        };
        let long = format!("{}:x", "u".repeat(BYTES_MAX));
        let entries = [
            (31, "world", "anyone"),
            (1, "world", "anyone"),
            (31, "auth", ""),
            (3, "digest", "ann:x"),
            (3, "digest", "invalid"),
            (3, "digest", long.as_str()),
            (1, "ip", "10.0.0.0/8"),
        ];
        let requests: Vec<Vec<u8>> = entries
            .iter()
            .flat_map(|one| entries.map(|other| encoded(&[*one, other])))
            .collect();
        let clients = (0..40).map(|number| {
            let id = |scheme: &str, id: String| AuthId {
                scheme: scheme.into(),
                id,
            };
            let mut ids = vec![id("ip", format!("10.0.0.{number}"))];
            ids.extend((0..number % 3).map(|n| id("digest", format!("user{}:x", number / 6 + n))));
            Identities::new(ids)
        });

        let mut cache = ValidatedAcls::default();
        for ids in clients {
            for raw in &requests {
                let requested = AclList::from_encoded(raw).unwrap();
                let expected = fix_acl(&config, requested.iter(), &ids)
                    .map(|fixed| (!is_open(&fixed)).then(|| to_owned(&fixed)));
                if let Some(known) = cache.get(&config, &requested, &ids) {
                    assert_eq!(Ok(known), expected);
                }
                assert_eq!(cache.validate(&config, &requested, &ids), expected);
                let kept = expected.ok().filter(|_| raw.len() <= BYTES_MAX);
                assert_eq!(cache.get(&config, &requested, &ids), kept);
            }
        }
    }
}
