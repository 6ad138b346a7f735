//! A client's identities, indexed for fast comparison with long ACLs, and a per-request cache of
//! ACL results. `auth` evaluates the ACLs.

use super::{AuthConfig, permits_parsed};
use falconer_auth::digest_user::shown_user;
use falconer_tree::networks::ParsedAcl;
use falconer_wire::jute::{self, JuteReader, Malformed};
use falconer_wire::record::{Acl, AuthId};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A test for equality rejects most identities by their length, so scanning this many is faster
/// than a search.
const SCANNED_IDENTITIES_MAX: usize = 4;

/// The scheme of another hash of a client's `digest` credentials (see `passwords`). It matches
/// `digest` entries, but is not listed among the identities, and is not valid in an ACL.
pub(super) const DIGEST_ALIAS: &str = "digest-alias";

/// All identities of one connection.
#[derive(Default, Debug)]
pub struct Identities {
    /// In the order in which they were added.
    list: Vec<AuthId>,
    /// Indexes into `list`, sorted by scheme and id.
    sorted: Vec<u32>,
    /// Those of the scheme [`DIGEST_ALIAS`], sorted by id.
    aliases: Vec<AuthId>,
    /// The [`id_bit`] of every identity and alias. It rules out most entries of an ACL.
    id_bits: u64,
    address: Option<IpAddr>,
    is_super: bool,
    encoded: Vec<u8>,
}

impl Identities {
    pub fn new(mut list: Vec<AuthId>) -> Identities {
        let mut encoded = Vec::new();
        jute::write_i32(&mut encoded, list.len() as i32);
        for id in &list {
            jute::write_string(&mut encoded, &id.scheme);
            jute::write_string(&mut encoded, &id.id);
        }
        let id_bits = list.iter().fold(0, |bits, own| bits | id_bit(&own.id));
        let mut aliases: Vec<AuthId> = list
            .extract_if(.., |id| id.scheme == DIGEST_ALIAS)
            .collect();
        aliases.sort_unstable_by(|one, other| one.id.cmp(&other.id));
        let mut sorted: Vec<u32> = (0..list.len() as u32).collect();
        sorted.sort_unstable_by_key(|at| key(&list[*at as usize]));
        let address = list
            .iter()
            .find(|id| id.scheme == "ip")
            .and_then(|id| id.id.parse().ok());
        let is_super = list.iter().any(|id| id.scheme == "super");
        Identities {
            list,
            sorted,
            aliases,
            id_bits,
            address,
            is_super,
            encoded,
        }
    }

    /// Estimates their memory. The text is stored twice.
    pub(crate) fn memory_bytes(&self) -> usize {
        2 * self.encoded.len()
            + size_of_val(&*self.list)
            + size_of_val(&*self.sorted)
            + size_of_val(&*self.aliases)
    }

    /// Decodes the output of [`Identities::encoded`].
    pub fn decode(encoded: &[u8]) -> Result<Identities, Malformed> {
        let mut reader = JuteReader::new(encoded);
        let count = reader.vector(8)?.unwrap_or(0);
        let id = |_| {
            Ok(AuthId {
                scheme: reader.utf8()?.into(),
                id: reader.utf8()?.into(),
            })
        };
        (0..count)
            .map(id)
            .collect::<Result<_, _>>()
            .map(Identities::new)
    }

    /// Returns these identities plus those in `added` that are new.
    pub fn with(&self, added: Vec<AuthId>) -> Identities {
        let mut list = [&self.list[..], &self.aliases].concat();
        for id in added {
            if !list.contains(&id) {
                list.push(id);
            }
        }
        Identities::new(list)
    }

    pub fn list(&self) -> &[AuthId] {
        &self.list
    }

    /// Returns the form sent to the leader: a jute vector of Id.
    pub fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    /// Returns the client's IP address.
    pub fn address(&self) -> Option<IpAddr> {
        self.address
    }

    /// Returns the first identity that is not an address, as `scheme:id` without secrets, or an
    /// empty string.
    pub fn name(&self) -> String {
        let Some(AuthId { scheme, id }) = self.list.iter().find(|id| id.scheme != "ip") else {
            return String::new();
        };
        let id = if scheme == "digest" {
            shown_user(id)
        } else {
            id
        };
        format!("{scheme}:{id}")
    }

    /// Returns whether the client bypasses all ACL checks.
    pub fn is_super(&self) -> bool {
        self.is_super
    }

    /// Returns whether any identity has this scheme.
    pub fn have(&self, scheme: &str) -> bool {
        let at = self
            .sorted
            .partition_point(|at| *self.list[*at as usize].scheme < *scheme);
        self.sorted
            .get(at)
            .is_some_and(|at| self.list[*at as usize].scheme == scheme)
    }

    /// Returns whether an ACL entry with this scheme and id names the client.
    #[inline]
    pub fn contain(&self, scheme: &str, id: &str) -> bool {
        self.id_bits & id_bit(id) != 0 && self.is_listed_or_alias(scheme, id)
    }

    fn is_listed_or_alias(&self, scheme: &str, id: &str) -> bool {
        let is_alias = || {
            self.aliases
                .binary_search_by_key(&id, |alias| &alias.id)
                .is_ok()
        };
        self.is_listed(scheme, id) || (scheme == "digest" && is_alias())
    }

    fn is_listed(&self, scheme: &str, id: &str) -> bool {
        if self.list.len() <= SCANNED_IDENTITIES_MAX {
            return self
                .list
                .iter()
                .any(|own| own.id == id && own.scheme == scheme);
        }
        self.sorted
            .binary_search_by_key(&(scheme, id), |at| key(&self.list[*at as usize]))
            .is_ok()
    }
}

/// Returns one of 64 bits. It depends on the byte before the last, because digests end with `=`.
#[inline]
fn id_bit(id: &str) -> u64 {
    let byte = id.as_bytes().last_chunk().map_or(0, |[byte, _]| *byte);
    1 << ((id.len() + usize::from(byte)) % 64)
}

fn key(id: &AuthId) -> (&str, &str) {
    (&id.scheme, &id.id)
}

/// ACL length up to which evaluating it again is cheaper than caching.
const UNCACHED_ACL_ENTRIES_MAX: usize = 8;

/// Caches the results for long ACLs during one request, so that a thousand operations on nodes with
/// the same ACL evaluate it once. ACLs are keyed by memory address: the `TreeState` frees
/// none during a request.
#[derive(Default)]
pub(crate) struct AclResultCache {
    /// Created on first use, because even an empty map takes time to drop.
    long: OnceCell<RefCell<BTreeMap<(usize, i32), bool>>>,
    compared: Cell<usize>,
}

impl AclResultCache {
    /// Like [`super::permits`], with caching.
    pub(crate) fn permits(
        &self,
        config: &AuthConfig,
        acl: &[Acl],
        need: i32,
        ids: &Identities,
    ) -> bool {
        self.permits_parsed(config, ParsedAcl::unparsed(acl), need, ids)
    }

    /// Like [`AclResultCache::permits`], without parsing `ip` entries again.
    pub(crate) fn permits_parsed(
        &self,
        config: &AuthConfig,
        acl: ParsedAcl<'_>,
        need: i32,
        ids: &Identities,
    ) -> bool {
        if acl.entries.len() <= UNCACHED_ACL_ENTRIES_MAX {
            return permits_parsed(config, acl, need, ids);
        }
        let compare = || {
            self.compared.set(self.compared.get() + acl.entries.len());
            permits_parsed(config, acl, need, ids)
        };
        *self
            .long
            .get_or_init(RefCell::default)
            .borrow_mut()
            .entry((acl.entries.as_ptr() as usize, need))
            .or_insert_with(compare)
    }

    /// Returns the number of entries of long ACLs that were evaluated.
    pub(crate) fn compared(&self) -> usize {
        self.compared.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(scheme: &str, id: &str) -> AuthId {
        AuthId {
            scheme: scheme.into(),
            id: id.into(),
        }
    }

    #[test]
    fn identities_round_trip_and_can_be_looked_up() {
        let ids = Identities::new(vec![id("ip", "10.0.0.7"), id("digest", "b:x")])
            .with(vec![id("digest", "a:y"), id("digest", "b:x")]);
        assert_eq!(
            (ids.list().len(), ids.address()),
            (3, Some("10.0.0.7".parse().unwrap()))
        );
        assert_eq!(
            (
                ids.name().as_str(),
                Identities::new(vec![id("ip", "::1")]).name().as_str()
            ),
            ("digest:b", "")
        );
        let again = Identities::decode(ids.encoded()).unwrap();
        assert_eq!(again.list(), ids.list());
        assert!(
            again.contain("digest", "a:y") && !again.contain("digest", "c:y") && !again.is_super()
        );
        assert!(
            again.have("digest") && again.have("ip") && !again.have("hi") && !again.have("sasl")
        );
        assert!(Identities::decode(&ids.encoded()[..20]).is_err());
    }

    #[test]
    fn a_long_acl_is_compared_once_per_request() {
        let entry = |n: usize| Acl {
            perms: 1,
            scheme: "digest".into(),
            id: format!("u{n}:x"),
        };
        let list: Vec<Acl> = (0..1000).map(entry).collect();
        let other: Vec<Acl> = (0..500).map(entry).collect();
        let ids = Identities::new(
            (990..3000)
                .map(|n| id("digest", &format!("u{n}:x")))
                .collect(),
        );
        let cache = AclResultCache::default();
        let config = AuthConfig::default();
        for _ in 0..100 {
            assert!(
                cache.permits(&config, &list, 1, &ids) && !cache.permits(&config, &other, 1, &ids)
            );
        }
        assert_eq!(cache.compared(), 1500);
    }
}
