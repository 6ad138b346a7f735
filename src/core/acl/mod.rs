//! ACL evaluation and validation, and the authentication of auth packets. Implements ZooKeeper's
//! built-in schemes world, auth, digest, ip and super.

pub mod identities;
mod passwords;
pub(crate) mod root_acl;
pub mod schemes;
pub(crate) mod validated;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use falconer_auth::digest::same_secret;
use falconer_auth::digest::{self, DigestAlgorithm};
use falconer_auth::digest_user::shown_user;
use falconer_tree::networks::{Network, ParsedAcl};
use falconer_wire::limits::{ACL_BYTES_MAX, ACL_ENTRIES_MAX};
use falconer_wire::record::{Acl, AuthId};
use falconer_wire::txn::AclRef;
use identities::{DIGEST_ALIAS, Identities};
use passwords::decoded_spellings;
use schemes::AuthSchemes;
use smallvec::SmallVec;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

/// Permission bits, as on the wire.
pub mod perm {
    pub const READ: i32 = 1;
    pub(crate) const WRITE: i32 = 2;
    pub const CREATE: i32 = 4;
    pub const DELETE: i32 = 8;
    pub const ADMIN: i32 = 16;
    pub const ALL: i32 = 31;
}

/// The server's settings for access control.
#[derive(Clone)]
pub struct AuthConfig {
    /// Skip all ACL checks (`skipACL`).
    pub skip_acl: bool,
    /// `user:base64(hash)` of the super user, if there is one. Several are separated by commas.
    pub super_digest: Option<String>,
    /// Whether the digest scheme is enabled (`DigestAuthenticationProvider.enabled`).
    pub digest_enabled: bool,
    pub digest_algorithm: DigestAlgorithm,
    pub schemes: AuthSchemes,
    /// Maximum number of distinct entries in one ACL.
    pub acl_entries_max: usize,
    /// Maximum stored size of one ACL; never more than [`ACL_BYTES_MAX`].
    pub acl_bytes_max: usize,
}

impl AuthConfig {
    /// Returns each digest of `super_digest`. A user name may contain a comma, and a hash may not.
    fn super_digests(&self) -> impl Iterator<Item = &str> {
        let mut rest = self.super_digest.as_deref().unwrap_or_default();
        std::iter::from_fn(move || {
            let hash = rest.find(':')?;
            let end = rest[hash..].find(',').map_or(rest.len(), |at| hash + at);
            let digest = rest[..end].trim_end();
            rest = rest[end..].trim_start_matches([',', ' ']);
            Some(digest)
        })
    }

    /// Returns the identities that an `auth` entry expands to.
    fn users<'a>(&self, ids: &'a Identities) -> impl Iterator<Item = &'a AuthId> {
        ids.list().iter().filter(move |id| {
            (id.scheme == "digest" && self.digest_enabled) || self.schemes.authenticates(&id.scheme)
        })
    }
}

/// Omits the hash of the super user's password.
impl fmt::Debug for AuthConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("AuthConfig");
        let super_digest = self.super_digest.as_deref().map(redacted);
        fields
            .field("skip_acl", &self.skip_acl)
            .field("super_digest", &super_digest)
            .field("schemes", &self.schemes)
            .finish_non_exhaustive()
    }
}

impl Default for AuthConfig {
    fn default() -> AuthConfig {
        AuthConfig {
            skip_acl: false,
            super_digest: None,
            digest_enabled: false,
            digest_algorithm: digest::DEFAULT,
            schemes: AuthSchemes::NONE,
            acl_entries_max: ACL_ENTRIES_MAX,
            acl_bytes_max: ACL_BYTES_MAX,
        }
    }
}

/// Including duplicates, a requested ACL may have this multiple of `acl_entries_max` entries.
const DUPLICATE_FACTOR: usize = 10;

/// The reason an ACL is rejected. Clients see INVALIDACL for both.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AclError {
    Invalid,
    /// Exceeds the ACL size limits.
    TooLong,
}

/// Returns whether `acl` grants `ids` any of the permissions in `need`. An empty ACL allows
/// everything, as does an identity of the `super` scheme (ZooKeeperServer.checkACL). The time is
/// linear in the ACL's length and logarithmic in the number of identities.
pub fn permits(config: &AuthConfig, acl: &[Acl], need: i32, ids: &Identities) -> bool {
    config.skip_acl
        || acl.is_empty()
        || ids.is_super()
        || acl
            .iter()
            .any(|entry| entry.perms & need != 0 && matches(config, entry, ids))
}

/// Like [`permits`], for an ACL whose `ip` entries may have been parsed already.
fn permits_parsed(config: &AuthConfig, acl: ParsedAcl<'_>, need: i32, ids: &Identities) -> bool {
    let Some(networks) = acl.networks else {
        return permits(config, acl.entries, need, ids);
    };
    let has_address = |address| networks.permit(address, need);
    let has_identity = |entry: &Acl| {
        entry.scheme != "ip" && entry.perms & need != 0 && matches(config, entry, ids)
    };
    config.skip_acl
        || ids.is_super()
        || ids.address().is_some_and(has_address)
        || acl.entries.iter().any(has_identity)
}

/// Whether the client is an operator: the super user, or an identity that one entry of the stored
/// root ACL gives all permissions. Only an operator can add such an entry (`root_acl`).
pub fn is_owner(root: &[Acl], ids: &Identities) -> bool {
    ids.is_super()
        || root
            .iter()
            .any(|entry| root_acl::grants_all(entry.perms) && ids.contain(&entry.scheme, &entry.id))
}

#[inline(always)]
fn matches(config: &AuthConfig, entry: &Acl, ids: &Identities) -> bool {
    match entry.scheme.as_str() {
        "world" => entry.id == "anyone",
        "ip" => ids
            .address()
            .is_some_and(|address| ip_matches(address, &entry.id)),
        "sasl" => config.schemes.sasl_matches(ids, &entry.id),
        scheme => ids.contain(scheme, &entry.id),
    }
}

/// Returns whether an IPv4 or IPv6 address matches `addr` or `addr/bits`.
pub fn ip_matches(address: IpAddr, wanted: &str) -> bool {
    Network::parse(wanted).is_some_and(|network| network.contains(address))
}

/// Returns the id for `addauth digest`: the text before the first colon, a colon, and
/// base64(hash(credentials)).
pub fn digest_id(algorithm: DigestAlgorithm, credentials: &[u8]) -> String {
    let user = credentials.split(|&b| b == b':').next().unwrap_or(&[]);
    format!(
        "{}:{}",
        String::from_utf8_lossy(user),
        STANDARD.encode(algorithm.of(credentials))
    )
}

/// Returns whether `digest` credentials name the super user, regardless of whether the password is
/// correct.
pub fn claims_super(config: &AuthConfig, credentials: &[u8]) -> bool {
    let user = |text: &[u8]| text.split(|byte| *byte == b':').next().map(<[u8]>::to_vec);
    let names_super = |spelling: &[u8]| {
        config
            .super_digests()
            .any(|digest| user(digest.as_bytes()) == user(spelling))
    };
    names_super(credentials)
        || decoded_spellings(credentials)
            .iter()
            .any(|spelling| names_super(spelling.as_bytes()))
}

/// Returns the identities that an auth packet adds, or `None` if it fails (AUTHFAILED, and the
/// connection is closed).
pub fn authenticate(
    config: &AuthConfig,
    scheme: &str,
    credentials: &[u8],
    address: IpAddr,
) -> Option<Vec<AuthId>> {
    let id = |scheme: &str, id: String| AuthId {
        scheme: scheme.into(),
        id,
    };
    match scheme {
        "ip" => Some(vec![id("ip", address.to_string())]),
        "digest" if config.digest_enabled => {
            let digest_of = |spelling: &[u8]| digest_id(config.digest_algorithm, spelling);
            let mut ids = vec![id("digest", digest_of(credentials))];
            for spelling in decoded_spellings(credentials) {
                ids.push(id(DIGEST_ALIAS, digest_of(spelling.as_bytes())));
            }
            let is_super = |own: &AuthId| {
                config
                    .super_digests()
                    .any(|known| same_secret(known.as_bytes(), own.id.as_bytes()))
            };
            if ids.iter().any(is_super) {
                ids.insert(0, id("super", String::new()));
            }
            Some(ids)
        }
        _ => None,
    }
}

/// Validates a requested ACL and returns the one to store (PrepRequestProcessor.fixupACL).
/// Duplicates are removed, `auth` expands to one entry per authenticated identity, and every other
/// entry must be valid for its scheme.
///
/// Unlike in ZooKeeper, the size is limited, because the result must fit a transaction. The number
/// of duplicates is limited too, because detecting them takes time.
pub(crate) fn fix_acl<'a>(
    config: &AuthConfig,
    requested: impl Iterator<Item = AclRef<'a>>,
    ids: &'a Identities,
) -> Result<Vec<AclRef<'a>>, AclError> {
    let mut fixed: Vec<AclRef<'a>> = Vec::new();
    let mut bytes = 0;
    // Kept sorted.
    let mut seen = SmallVec::<AclRef<'a>, 4>::new();
    for (count, entry) in requested.enumerate() {
        if count >= config.acl_entries_max.saturating_mul(DUPLICATE_FACTOR) {
            return Err(AclError::TooLong);
        }
        let Err(at) = seen.binary_search_by_key(&by_content(&entry), by_content) else {
            continue;
        };
        if seen.len() == config.acl_entries_max {
            return Err(AclError::TooLong);
        }
        seen.insert(at, entry);
        let before = fixed.len();
        match entry.scheme {
            "auth" => {
                fixed.extend(config.users(ids).map(|id| AclRef {
                    perms: entry.perms,
                    scheme: &id.scheme,
                    id: &id.id,
                }));
                if fixed.len() == before {
                    return Err(AclError::Invalid);
                }
            }
            scheme if is_valid_entry(config, scheme, entry.id) => fixed.push(entry),
            _ => return Err(AclError::Invalid),
        }
        bytes += stored_bytes(fixed[before..].iter().copied());
        if bytes > config.acl_bytes_max {
            return Err(AclError::TooLong);
        }
    }
    if fixed.is_empty() {
        Err(AclError::Invalid)
    } else {
        Ok(fixed)
    }
}

/// Returns whether a new ACL may store this entry. An `auth` entry is expanded, and never stored.
pub fn is_valid_entry(config: &AuthConfig, scheme: &str, id: &str) -> bool {
    match scheme {
        "world" => id == "anyone",
        "ip" => Network::parse(id).is_some(),
        "digest" => config.digest_enabled && is_digest_id(id),
        _ => config.schemes.is_valid(scheme, id),
    }
}

fn by_content<'a>(entry: &AclRef<'a>) -> (u32, &'a str, &'a str) {
    (entry.perms, entry.scheme, entry.id)
}

/// A validated ACL. `None` is the open one.
pub(crate) type StoredAcl = Option<Arc<[Acl]>>;

pub(crate) fn to_owned(acl: &[AclRef<'_>]) -> Arc<[Acl]> {
    let owned = acl.iter().map(|entry| Acl {
        perms: entry.perms as i32,
        scheme: entry.scheme.into(),
        id: entry.id.into(),
    });
    owned.collect()
}

/// Returns the entries in the form of a transaction.
pub(crate) fn borrowed(acl: &[Acl]) -> impl Iterator<Item = AclRef<'_>> {
    acl.iter().map(|entry| AclRef {
        perms: entry.perms as u32,
        scheme: &entry.scheme,
        id: &entry.id,
    })
}

/// Returns the approximate size of an ACL in a transaction.
pub(crate) fn stored_bytes<'a>(acl: impl IntoIterator<Item = AclRef<'a>>) -> usize {
    const ENTRY: usize = 32;
    acl.into_iter()
        .map(|entry| ENTRY + entry.scheme.len() + entry.id.len())
        .sum()
}

/// Returns the approximate size of an ACL in a response.
pub fn acl_bytes(acl: &[Acl]) -> usize {
    const ENTRY: usize = 12;
    acl.iter()
        .map(|entry| ENTRY + entry.scheme.len() + entry.id.len())
        .sum()
}

/// Java's `id.split(":").length == 2`: trailing empty parts do not count.
fn is_digest_id(id: &str) -> bool {
    let trimmed = id.trim_end_matches(':');
    memchr::memchr_iter(b':', trimmed.as_bytes()).count() == 1
}

/// Hides the hash of a digest id as `user:x`, for clients without ADMIN permission on the node.
pub fn redacted(id: &str) -> String {
    format!("{}:x", shown_user(id))
}

/// Returns whether `acl` is the default open ACL.
pub fn is_open(acl: &[AclRef<'_>]) -> bool {
    matches!(
        acl,
        [AclRef {
            perms: 31,
            scheme: "world",
            id: "anyone"
        }]
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: AuthConfig = AuthConfig {
        skip_acl: false,
        super_digest: None,
        digest_enabled: true,
        digest_algorithm: digest::DEFAULT,
        schemes: AuthSchemes::NONE,
        acl_entries_max: ACL_ENTRIES_MAX,
        acl_bytes_max: ACL_BYTES_MAX,
    };

    fn acl(perms: i32, scheme: &str, id: &str) -> Acl {
        Acl {
            perms,
            scheme: scheme.into(),
            id: id.into(),
        }
    }

    fn ids<const N: usize>(ids: [(&str, &str); N]) -> Identities {
        Identities::new(
            ids.iter()
                .map(|(scheme, id)| AuthId {
                    scheme: (*scheme).into(),
                    id: (*id).into(),
                })
                .collect(),
        )
    }

    fn entry<'a>(scheme: &'a str, id: &'a str) -> AclRef<'a> {
        AclRef {
            perms: 31,
            scheme,
            id,
        }
    }

    #[test]
    fn addresses_match_by_prefix() {
        for (address, wanted, expected) in [
            ("10.1.2.3", "10.1.2.3", true),
            ("10.1.2.3", "10.1.0.0/16", true),
            ("10.2.2.3", "10.1.0.0/16", false),
            ("10.2.2.3", "0.0.0.0/0", true),
            ("10.2.2.3", "10.0.0.0/33", false),
            ("fe80::1", "fe80::/10", true),
            ("::1", "fe80::/10", false),
            ("::1", "127.0.0.1", false),
            ("127.0.0.10", "127.000.000.010", true),
            ("127.0.0.8", "127.000.000.010", false),
            ("127.0.0.1", "127.0.0.257", false),
            ("127.0.0.1", "127.0.0.1.", false),
        ] {
            assert_eq!(
                permits(&CONFIG, &[acl(1, "ip", wanted)], 1, &ids([("ip", address)])),
                expected,
                "{address} {wanted}"
            );
        }
    }

    #[test]
    fn parsed_networks_give_the_same_verdicts_as_their_text() {
        let entries = [
            acl(1, "ip", "10.1.0.0/16"),
            acl(2, "ip", "10.1.2.3"),
            acl(3, "ip", "fe80::/10"),
            acl(3, "ip", "invalid"),
            acl(2, "digest", "bob:h"),
            acl(4, "world", "anyone"),
        ];
        let clients = [
            ids([("ip", "10.1.2.3")]),
            ids([("ip", "10.1.9.9"), ("digest", "bob:h")]),
            ids([("ip", "fe80::1")]),
            ids([("ip", "10.2.0.1"), ("super", "")]),
            ids([("ip", "invalid")]),
        ];
        for subset in 0..1 << entries.len() {
            let chosen = (0..entries.len()).filter(|at| subset >> at & 1 == 1);
            let list: Vec<Acl> = chosen.map(|at| entries[at].clone()).collect();
            let networks = falconer_tree::networks::AclNetworks::of(&list);
            let parsed = ParsedAcl {
                entries: &list,
                networks: networks.as_ref(),
            };
            for (skip_acl, need) in (0..16).map(|bits| (bits >= 8, bits % 8)) {
                let config = AuthConfig { skip_acl, ..CONFIG };
                for client in &clients {
                    assert_eq!(
                        permits_parsed(&config, parsed, need, client),
                        permits(&config, &list, need, client),
                        "{list:?} {need} {client:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn digest_ids_match_zookeeper() {
        assert_eq!(
            digest_id(digest::DEFAULT, b"user:password"),
            "user:tpUq/4Pn5A64fVZyQ0gOJ8ZWqkY="
        );
        let longer = DigestAlgorithm::named("SHA-256").unwrap();
        assert_eq!(
            digest_id(longer, b"super:test"),
            "super:wjySwxg860UATFtciuZ1lpzrCHrPeov6SPu/ZD56uig="
        );
    }

    #[test]
    fn every_listed_digest_is_a_super_user() {
        let logins: [&[u8]; 3] = [b"doe,jo:old", b"super:new", b"root:x"];
        let [first, second, third] = logins.map(|login| digest_id(digest::DEFAULT, login));
        let config = AuthConfig {
            digest_enabled: true,
            super_digest: Some(format!("{first},{second}, {third}")),
            ..AuthConfig::default()
        };
        let is_super = |login| {
            let ids = authenticate(&config, "digest", login, [127, 0, 0, 1].into());
            Identities::new(ids.unwrap()).is_super()
        };
        assert!(logins.into_iter().all(is_super));
        assert!(!is_super(b"super:old") && !is_super(b"jo:old"));
        assert!(claims_super(&config, b"root:wrong") && !claims_super(&config, b"jo:old"));
    }

    #[test]
    fn a_decoded_password_is_matched_but_never_stored() {
        let [raw, decoded] = [&b"j\xf6:\xff"[..], "j\u{fffd}:\u{fffd}".as_bytes()];
        let added = authenticate(&CONFIG, "digest", raw, [127, 0, 0, 1].into());
        let local = Identities::default().with(added.unwrap()).with(Vec::new());
        let forwarded = Identities::decode(local.encoded()).unwrap();
        let [raw_id, decoded_id] = [raw, decoded].map(|login| digest_id(digest::DEFAULT, login));
        for ids in [local, forwarded] {
            for id in [&raw_id, &decoded_id] {
                assert!(permits(&CONFIG, &[acl(1, "digest", id)], 1, &ids), "{id}");
            }
            assert_eq!(
                fix_acl(&CONFIG, [entry("auth", "")].into_iter(), &ids),
                Ok(vec![entry("digest", &raw_id)])
            );
        }
        let config = AuthConfig {
            super_digest: Some(decoded_id),
            ..CONFIG
        };
        assert!(claims_super(&config, b"j\xf6:wrong"));
    }

    #[test]
    fn the_super_digest_is_not_printed() {
        let printed = format!(
            "{:?}",
            AuthConfig {
                super_digest: Some("root:c2VjcmV0".into()),
                ..CONFIG
            }
        );
        assert!(
            printed.contains("root:x") && !printed.contains("c2VjcmV0"),
            "{printed}"
        );
    }

    #[test]
    fn permissions_need_a_matching_entry() {
        let list = [
            acl(perm::READ, "world", "anyone"),
            acl(perm::ALL, "digest", "bob:h"),
        ];
        let anonymous = ids([("ip", "1.2.3.4")]);
        let bob = ids([("ip", "1.2.3.4"), ("digest", "bob:h")]);
        assert!(permits(&CONFIG, &list, perm::READ, &anonymous));
        assert!(!permits(&CONFIG, &list, perm::WRITE, &anonymous));
        assert!(permits(&CONFIG, &list, perm::WRITE, &bob));
        assert!(permits(&CONFIG, &[], perm::WRITE, &anonymous));
        assert!(permits(&CONFIG, &list, perm::ADMIN, &ids([("super", "")])));
    }

    #[test]
    fn acls_are_normalized_as_in_zookeeper() {
        let bob = ids([("ip", "1.2.3.4"), ("digest", "bob:h")]);
        let fix = |list: &[AclRef<'static>]| fix_acl(&CONFIG, list.iter().copied(), &bob);
        assert_eq!(fix(&[]), Err(AclError::Invalid));
        assert_eq!(
            fix(&[entry("world", "anyone"), entry("world", "anyone")])
                .unwrap()
                .len(),
            1
        );
        assert_eq!(fix(&[entry("world", "all")]), Err(AclError::Invalid));
        assert_eq!(
            fix(&[entry("auth", "ignored")]).unwrap(),
            [entry("digest", "bob:h")]
        );
        for (id, valid) in [
            ("u:h", true),
            ("u:", false),
            ("u:h:", true),
            ("a:b:c", false),
            ("", false),
            (":h", true),
        ] {
            assert_eq!(
                fix(&[AclRef {
                    perms: 1,
                    scheme: "digest",
                    id
                }])
                .is_ok(),
                valid,
                "{id}"
            );
        }
        assert_eq!(fix(&[entry("ip", "10.0.0.0/8")]).unwrap().len(), 1);
        assert_eq!(fix(&[entry("ip", "10.0.0.0/99")]), Err(AclError::Invalid));
        assert_eq!(fix(&[entry("sasl", "x")]), Err(AclError::Invalid));
        assert_eq!(
            fix_acl(
                &CONFIG,
                [entry("auth", "")].into_iter(),
                &ids([("ip", "1.2.3.4")])
            ),
            Err(AclError::Invalid)
        );
    }

    #[test]
    fn an_acl_never_outgrows_a_transaction() {
        let many = Identities::new(
            (0..30)
                .map(|n| AuthId {
                    scheme: "digest".into(),
                    id: format!("{n:02000}"),
                })
                .collect(),
        );
        let bob = ids([("digest", "b:h")]);
        let entries = |count: u32| {
            (0..count).map(|perms| AclRef {
                perms,
                scheme: "auth",
                id: "",
            })
        };
        assert_eq!(
            fix_acl(&CONFIG, entries(10), &many).map(|list| list.len()),
            Ok(300)
        );
        assert_eq!(
            fix_acl(&CONFIG, entries(100), &many),
            Err(AclError::TooLong)
        );
        assert!(fix_acl(&CONFIG, entries(ACL_ENTRIES_MAX as u32), &bob).is_ok());
        assert_eq!(
            fix_acl(&CONFIG, entries(ACL_ENTRIES_MAX as u32 + 1), &bob),
            Err(AclError::TooLong)
        );
        let narrow = AuthConfig {
            acl_entries_max: 2,
            ..CONFIG
        };
        assert_eq!(fix_acl(&narrow, entries(3), &bob), Err(AclError::TooLong));
        let repeated = |count| std::iter::repeat_n(entry("world", "anyone"), count);
        assert_eq!(
            fix_acl(&narrow, repeated(20), &bob).map(|list| list.len()),
            Ok(1)
        );
        assert_eq!(fix_acl(&narrow, repeated(21), &bob), Err(AclError::TooLong));
    }
}
