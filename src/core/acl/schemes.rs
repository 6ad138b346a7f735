//! The configurable authentication schemes: `x509`, the name in a client certificate, and `sasl`, a
//! user authenticated by SASL. Also defines which schemes a client must authenticate with before it
//! is served.

use super::identities::Identities;
use falconer_auth::principals;
use falconer_auth::sasl::{self, SaslUsers};
use falconer_auth::tls::name;
use falconer_wire::record::AuthId;

/// The scheme of an operator who has been granted full access on the admin port. It is not valid in
/// ACLs, and clients cannot obtain it themselves.
pub const OPERATOR: &str = "operator";

/// Settings of the schemes. By default both are disabled and no authentication is required.
#[derive(Clone, Default, Debug)]
pub struct AuthSchemes {
    pub x509: bool,
    /// The certificate name that bypasses all ACL checks.
    pub super_certificate: Option<String>,
    pub sasl: bool,
    /// Users of DIGEST-MD5. The mechanism is disabled if there are none.
    pub users: SaslUsers,
    /// Whether the GSSAPI mechanism is enabled.
    pub kerberos: bool,
    /// The SASL identities that bypass all ACL checks.
    pub super_sasl: Vec<String>,
    /// An ACL entry with this SASL name matches every SASL user.
    pub every_sasl: Option<String>,
    /// A client that fails SASL continues without an identity, unless SASL is required.
    pub keep_failed: bool,
    /// A request needs an identity of one of these schemes. If empty, none is required.
    pub required: Vec<String>,
    /// The names of this ensemble. If empty, the `ensemble` scheme accepts every name.
    pub ensembles: Vec<String>,
}

/// The SASL user that matches every `sasl` ACL entry.
const SASL_SUPER: &str = "super";

impl AuthSchemes {
    pub(crate) const NONE: AuthSchemes = AuthSchemes {
        x509: false,
        super_certificate: None,
        sasl: false,
        users: SaslUsers(Vec::new()),
        kerberos: false,
        super_sasl: Vec::new(),
        every_sasl: None,
        keep_failed: false,
        required: Vec::new(),
        ensembles: Vec::new(),
    };

    /// Returns the identities for a client certificate with this name.
    pub fn of_certificate(&self, name: String) -> Vec<AuthId> {
        let is_super = self.super_certificate.as_ref() == Some(&name);
        let more = is_super.then(|| AuthId {
            scheme: "super".into(),
            id: name.clone(),
        });
        [AuthId {
            scheme: "x509".into(),
            id: name,
        }]
        .into_iter()
        .chain(more)
        .collect()
    }

    /// Returns the identities for a client authenticated by SASL as `user`.
    pub(crate) fn of_sasl(&self, user: String) -> Vec<AuthId> {
        let is_super = self.super_sasl.contains(&user);
        let more = is_super.then(|| AuthId {
            scheme: "super".into(),
            id: String::new(),
        });
        [AuthId {
            scheme: "sasl".into(),
            id: user,
        }]
        .into_iter()
        .chain(more)
        .collect()
    }

    /// Returns whether an `auth` ACL entry expands to identities of this scheme. `digest` is
    /// handled by the caller.
    pub(crate) fn authenticates(&self, scheme: &str) -> bool {
        matches!(scheme, "x509" if self.x509) || matches!(scheme, "sasl" if self.sasl)
    }

    /// Returns whether an entry is valid in a new ACL.
    pub(crate) fn is_valid(&self, scheme: &str, id: &str) -> bool {
        match scheme {
            "x509" => self.x509 && name::is_name(id),
            "sasl" => self.sasl && principals::is_id(id),
            _ => false,
        }
    }

    /// Returns whether the ACL entry `sasl:wanted` matches these identities.
    pub(crate) fn sasl_matches(&self, ids: &Identities, wanted: &str) -> bool {
        let means_every = self.every_sasl.as_deref() == Some(wanted);
        ids.contain("sasl", wanted)
            || ids.contain("sasl", SASL_SUPER)
            || (means_every && ids.have("sasl"))
    }

    /// Returns whether `name` identifies this ensemble. An empty name matches any ensemble.
    pub(crate) fn is_ensemble(&self, name: &[u8]) -> bool {
        name.is_empty() || self.ensembles.iter().any(|own| own.as_bytes() == name)
    }

    /// Returns whether these identities satisfy the required authentication.
    pub(crate) fn satisfies_required(&self, ids: &Identities) -> bool {
        self.required.is_empty()
            || self.required.iter().any(|scheme| ids.have(scheme))
            || ids.have(OPERATOR)
    }

    /// Returns whether a SASL response names a super user, regardless of whether its password is
    /// correct.
    pub(crate) fn claims_super(&self, response: &[u8]) -> bool {
        sasl::user_of(response)
            .is_some_and(|user| user == SASL_SUPER || self.super_sasl.contains(&user))
    }

    /// Returns whether SASL is among the required schemes.
    pub(crate) fn requires_sasl(&self) -> bool {
        self.required.iter().any(|scheme| scheme == "sasl")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schemes() -> AuthSchemes {
        AuthSchemes {
            x509: true,
            super_certificate: Some("CN=root".into()),
            sasl: true,
            super_sasl: vec!["ann".into()],
            required: vec!["sasl".into(), "x509".into()],
            ..AuthSchemes::NONE
        }
    }

    fn names(ids: &[AuthId]) -> Vec<String> {
        ids.iter()
            .map(|id| format!("{}:{}", id.scheme, id.id))
            .collect()
    }

    #[test]
    fn super_users_of_each_scheme() {
        let schemes = schemes();
        assert_eq!(names(&schemes.of_certificate("CN=a".into())), ["x509:CN=a"]);
        assert_eq!(
            names(&schemes.of_certificate("CN=root".into())),
            ["x509:CN=root", "super:CN=root"]
        );
        assert_eq!(names(&schemes.of_sasl("bob".into())), ["sasl:bob"]);
        assert_eq!(
            names(&schemes.of_sasl("ann".into())),
            ["sasl:ann", "super:"]
        );
    }

    #[test]
    fn an_acl_entry_can_match_every_sasl_user() {
        let open = AuthSchemes {
            every_sasl: Some("all".into()),
            ..schemes()
        };
        let closed = schemes();
        let [bob, alice] = [
            closed.of_sasl("bob".into()),
            closed.of_certificate("CN=alice".into()),
        ]
        .map(Identities::new);
        assert!(
            open.sasl_matches(&bob, "all")
                && !open.sasl_matches(&bob, "ann")
                && !open.sasl_matches(&alice, "all")
        );
        assert!(!closed.sasl_matches(&bob, "all") && closed.sasl_matches(&bob, "bob"));
    }

    #[test]
    fn acl_entries_are_validated_as_in_zookeeper() {
        let cases = [
            ("x509", "cn=a, o=b", true),
            ("x509", "a", false),
            ("sasl", "bob", true),
            ("sasl", "a/h@R", true),
            ("sasl", "a/h/i@R", false),
            ("sasl", "a@R@S", false),
            ("digest", "a:b", false),
        ];
        for (scheme, id, valid) in cases {
            assert_eq!(schemes().is_valid(scheme, id), valid, "{scheme}:{id}");
            assert!(!AuthSchemes::NONE.is_valid(scheme, id));
        }
    }

    #[test]
    fn one_of_the_required_schemes_is_enough() {
        let schemes = schemes();
        let ip = Identities::new(vec![AuthId {
            scheme: "ip".into(),
            id: "::1".into(),
        }]);
        assert!(!schemes.satisfies_required(&ip) && AuthSchemes::NONE.satisfies_required(&ip));
        assert!(schemes.satisfies_required(&ip.with(schemes.of_sasl("bob".into()))));
    }
}
