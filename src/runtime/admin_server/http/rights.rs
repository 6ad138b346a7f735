//! Authenticates operators on the admin port. Operator rights bypass the ACLs below `/`, because
//! backups contain every node.
//!
//! An operator is the super user, a digest user whom the stored root ACL gives all permissions in
//! one entry, or a holder of the token in the data directory, who can read all data anyway. Only an
//! operator can add such an ACL entry (`pipeline::root_acl`), and `world:anyone` never counts.
//! After a failed login, further logins from the same address wait one second.

use crate::core_config::auth_config;
use crate::data_dir::Directory;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use falconer_admin::web::TOKEN_FILE;
use falconer_auth::digest::same_secret;
use falconer_config::Settings;
use falconer_core::acl::identities::Identities;
use falconer_core::acl::schemes::OPERATOR;
use falconer_core::acl::{AuthConfig, authenticate, claims_super, is_owner};
use falconer_core::shard::login_throttle::LoginThrottle;
use falconer_wire::record::{Acl, AuthId};
use rustix::fs::OFlags;
use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Verifies operator credentials and throttles failed logins.
pub(super) struct OperatorAuth {
    auth: AuthConfig,
    /// Set once the token file is written.
    token: OnceLock<AdminToken>,
    throttle: Mutex<LoginThrottle>,
    start: Instant,
}

/// User name in the audit log for requests that present the token.
const TOKEN_USER: &str = "token";

/// The content of the token file. It implements neither `Debug` nor `Display`, so it cannot be
/// logged.
struct AdminToken(String);

impl OperatorAuth {
    pub(super) fn new(config: &Settings) -> OperatorAuth {
        OperatorAuth::of(auth_config(config), None)
    }

    /// Writes a new token to the data directory, and accepts it from now on.
    pub(super) fn issue_token(&self, data_dir: &Directory) {
        let path = data_dir.path().join(TOKEN_FILE);
        match write_token(data_dir) {
            Ok(token) => drop(self.token.set(token)),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot write admin token; token login is disabled")
            }
        }
    }

    fn of(auth: AuthConfig, token: Option<AdminToken>) -> OperatorAuth {
        OperatorAuth {
            auth,
            token: token.map_or_else(OnceLock::new, OnceLock::from),
            throttle: Mutex::default(),
            start: Instant::now(),
        }
    }

    pub(super) fn auth(&self) -> &AuthConfig {
        &self.auth
    }

    /// Verifies the value of an `Authorization` header, and returns the operator's identities.
    /// `root` is the stored ACL of `/`.
    pub(super) async fn log_in(
        &self,
        header: &str,
        address: IpAddr,
        root: &[Acl],
    ) -> Option<Vec<AuthId>> {
        while let Some(wait) = self.must_wait(address) {
            sleep(wait).await;
        }
        let ids = self.verify(header, address, root);
        if ids.is_none() {
            tracing::warn!(%address, "admin login failed");
            let mut throttle = self.throttle();
            let now_ms = self.now_ms();
            throttle.tidy(now_ms);
            throttle.wrong(address, now_ms);
        }
        ids
    }

    /// Returns whether an `Authorization` header has the user name of an operator, regardless of
    /// whether the password is correct.
    pub(super) fn names_operator(&self, header: &str, root: &[Acl]) -> bool {
        let Some(credentials) = digest_credentials(header) else {
            return false;
        };
        let user = credentials.split(|byte| *byte == b':').next();
        let namesakes = root
            .iter()
            .filter(|entry| entry.id.split(':').next().map(str::as_bytes) == user)
            .map(|entry| id("digest", &entry.id));
        claims_super(&self.auth, &credentials)
            || is_owner(root, &Identities::new(namesakes.collect()))
    }

    /// Returns how long `address` must still wait after its last failed login.
    fn must_wait(&self, address: IpAddr) -> Option<Duration> {
        let now_ms = self.now_ms();
        let until_ms = self.throttle().wait_until_ms(address, now_ms)?;
        Some(Duration::from_millis(until_ms - now_ms))
    }

    fn throttle(&self) -> std::sync::MutexGuard<'_, LoginThrottle> {
        self.throttle.lock().expect("the lock is not poisoned")
    }

    fn now_ms(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }

    fn verify(&self, header: &str, address: IpAddr, root: &[Acl]) -> Option<Vec<AuthId>> {
        let (scheme, value) = header.trim().split_once(' ')?;
        let is_token =
            |token: &AdminToken| same_secret(token.0.as_bytes(), value.trim().as_bytes());
        if scheme.eq_ignore_ascii_case("bearer") && self.token.get().is_some_and(is_token) {
            return Some(vec![id("super", TOKEN_USER), id(OPERATOR, "")]);
        }
        let credentials = digest_credentials(header)?;
        let ids = authenticate(&self.auth, "digest", &credentials, address)?;
        is_owner(root, &Identities::new(ids.clone()))
            .then(|| [ids, vec![id(OPERATOR, "")]].concat())
    }
}

/// Returns the `USER:PASSWORD` of a digest user from the value of an `Authorization` header.
pub(super) fn digest_credentials(header: &str) -> Option<Vec<u8>> {
    let (scheme, value) = header.trim().split_once(' ')?;
    match scheme.to_ascii_lowercase().as_str() {
        "basic" => BASE64_STANDARD.decode(value.trim()).ok(),
        // The format of ZooKeeper's AdminServer.
        "digest" => Some(value.trim().into()),
        _ => None,
    }
}

fn id(scheme: &str, id: &str) -> AuthId {
    AuthId {
        scheme: scheme.into(),
        id: id.into(),
    }
}

fn write_token(dir: &Directory) -> io::Result<AdminToken> {
    let mut bytes = [0u8; 32];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    let token = bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
        text
    });
    let mut file = dir.replace_file(TOKEN_FILE, OFlags::empty())?;
    file.write_all(token.as_bytes())?;
    Ok(AdminToken(token))
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_auth::digest::DEFAULT;
    use falconer_core::acl::digest_id;

    fn entry(perms: i32, scheme: &str, id: String) -> Acl {
        Acl {
            perms,
            scheme: scheme.into(),
            id,
        }
    }

    #[test]
    fn only_the_token_the_super_user_and_users_with_all_root_permissions_log_in() {
        let dir = tempfile::tempdir().unwrap();
        let held = Directory::open(dir.path()).unwrap();
        let token = write_token(&held).unwrap().0;
        let again = write_token(&held).unwrap().0;
        assert!(
            token.len() == 64 && token != again,
            "each start generates a new token"
        );
        let auth = AuthConfig {
            digest_enabled: true,
            super_digest: Some(digest_id(DEFAULT, b"super:s")),
            ..AuthConfig::default()
        };
        let rights = OperatorAuth::of(auth, Some(AdminToken(again.clone())));
        let root = [
            entry(31, "world", "anyone".into()),
            entry(31, "digest", digest_id(DEFAULT, b"ann:a")),
            entry(15, "digest", digest_id(DEFAULT, b"bob:b")),
        ];
        let check = |header: &str| {
            let ids = rights.verify(header, [127, 0, 0, 1].into(), &root)?;
            Some(
                ids.iter()
                    .map(|id| format!("{} ", id.scheme))
                    .collect::<String>(),
            )
        };
        for good in ["digest ann:a", "Digest ann:a", "Basic YW5uOmE="] {
            assert_eq!(check(good), Some("digest operator ".into()), "{good}");
        }
        assert_eq!(
            check("digest super:s"),
            Some("super digest operator ".into())
        );
        assert_eq!(
            check(&format!("Bearer {again}")),
            Some("super operator ".into())
        );
        for (header, is_operator) in [
            ("digest super:wrong", true),
            ("digest ann:wrong", true),
            ("digest bob:b", false),
            ("digest anyone:x", false),
        ] {
            assert_eq!(
                rights.names_operator(header, &root),
                is_operator,
                "{header}"
            );
        }
        for bad in [
            "digest ann:b",
            "digest bob:b",
            "digest eve:e",
            "Basic YW5uOmI=",
            "Basic ?",
            &format!("Bearer {token}"),
            "Bearer",
            "x y",
        ] {
            assert_eq!(check(bad), None, "{bad}");
        }
    }
}
