//! Compares the settings that clients can observe between the old ensemble's zoo.cfg and a new
//! server's configuration.

use super::old::{OldEnsemble, OldZooCfg, is_loopback};
use falconer_auth::digest::DigestAlgorithm;
use falconer_auth::tls::ClientAuth;
use falconer_config::{SETTINGS, Settings};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt::Display;

/// ZooKeeper's four-letter commands, except `srvr`, which is always allowed.
const COMMANDS: [&str; 17] = [
    "conf", "cons", "crst", "dirs", "dump", "envi", "gtmk", "hash", "isro", "mntr", "ruok", "srst",
    "stat", "stmk", "wchc", "wchp", "wchs",
];

/// What clients would notice after the switch. Each text names its remedy.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Findings {
    /// Changes that can break clients or expose data. They stop a switch unless the operator
    /// accepts them.
    pub warnings: Vec<String>,
    /// Changes that do not stop a switch.
    pub notes: Vec<String>,
}

impl Findings {
    /// Adds the findings of another server, without duplicates.
    pub(super) fn merge(&mut self, other: &Findings) {
        for (own, others) in [
            (&mut self.warnings, &other.warnings),
            (&mut self.notes, &other.notes),
        ] {
            let missing: Vec<String> = others
                .iter()
                .filter(|text| !own.contains(text))
                .cloned()
                .collect();
            own.extend(missing);
        }
    }
}

/// Tells the operator to change a setting, by its names in a zoo.cfg and in TOML.
pub(super) fn remedy(key: &str, value: impl Display) -> String {
    let toml = SETTINGS
        .iter()
        .find(|setting| setting.zoo == key)
        .map_or(String::new(), |setting| format!(" ({})", setting.key));
    format!("set {key}={value}{toml} on every new server")
}

/// Returns whether clients of a server with this configuration can have identities of the ACL
/// scheme.
pub(super) fn supports_scheme(config: &Settings, scheme: &str) -> bool {
    match scheme {
        "world" | "ip" | "super" => true,
        "digest" => config.digest_auth.enabled,
        "sasl" => config.sasl.has_users(),
        "x509" => config.client.takes_tls() && config.tls.clients != ClientAuth::None,
        _ => false,
    }
}

/// Lists the demands of the `new` configuration that a plaintext proxy to the old servers cannot
/// meet.
pub(super) fn unmet_by_proxy(old: &OldEnsemble, new: &Settings) -> Vec<String> {
    let old = &old.settings;
    let required = &new.auth.required;
    let enforced = old.required_schemes();
    let is_enforced = required.is_empty()
        || (!enforced.is_empty() && enforced.iter().all(|scheme| required.contains(scheme)));
    let demands = [
        (!new.client.plaintext, "they accept only TLS".into()),
        (
            !is_enforced,
            format!(
                "they require {} authentication and the old servers do not",
                required.join(" or ")
            ),
        ),
        (
            old.skips_acl() && !new.features.skip_acl,
            "they check ACLs and the old servers do not".into(),
        ),
        (
            old.has_digest_auth() && !new.digest_auth.enabled,
            "they reject digest authentication and the old servers do not".into(),
        ),
        (
            new.audit.enabled && !old.is_on("audit.enable"),
            "they keep an audit log and the old servers do not".into(),
        ),
        (
            !new.limits.rates.is_empty(),
            "they have rate limits, which the old servers cannot apply".into(),
        ),
    ];
    demands
        .into_iter()
        .filter_map(|(is_unmet, demand)| is_unmet.then_some(demand))
        .collect()
}

pub(super) fn compare(old: &OldEnsemble, new: &Settings) -> Findings {
    let mut comparison = Comparison {
        old: &old.settings,
        new,
        findings: Findings::default(),
    };
    comparison.features();
    comparison.limits(old.tick_ms);
    comparison.authentication();
    comparison.listeners(old);
    comparison.findings
}

struct Comparison<'c> {
    old: &'c OldZooCfg,
    new: &'c Settings,
    findings: Findings,
}

fn difference(key: &str, old: impl Display, new: impl Display, effect: &str) -> String {
    format!(
        "{key} is \"{old}\" on the old servers and \"{new}\" on the new ones, so {effect}: {}",
        remedy(key, &old)
    )
}

impl Comparison<'_> {
    fn warn_if(&mut self, applies: bool, warning: impl Into<String>) {
        self.findings
            .warnings
            .extend(applies.then(|| warning.into()));
    }

    /// Warns if the values differ.
    fn same<T: PartialEq + Display>(&mut self, key: &str, old: T, new: T, effect: &str) {
        self.warn_if(old != new, difference(key, old, new, effect));
    }

    /// Warns if a feature of the old servers is off on the new ones.
    fn kept(&mut self, key: &str, new: bool, effect: &str) {
        self.same(key, self.old.is_on(key) || new, new, effect);
    }

    /// Warns if a limit is lower on the new servers. 0 means no limit.
    fn not_lower(&mut self, key: &str, default: u64, new: u64, effect: &str) {
        let old = self.old.number_or(key, default);
        self.warn_if(
            new != 0 && (old == 0 || old > new),
            difference(key, old, new, effect),
        );
    }

    fn features(&mut self) {
        let old = self.old;
        let Settings {
            features,
            replication,
            container,
            ..
        } = self.new;
        let yes_or_no = |skips| if skips { "yes" } else { "no" };
        let effect = if features.skip_acl {
            "every client could read and change every node"
        } else {
            "requests would start to fail with NoAuth"
        };
        self.same(
            "skipACL",
            yes_or_no(old.skips_acl()),
            yes_or_no(features.skip_acl),
            effect,
        );
        self.kept(
            "extendedTypesEnabled",
            features.extended_types,
            "clients could not create TTL nodes",
        );
        self.kept(
            "reconfigEnabled",
            features.reconfig,
            "reconfig requests would fail",
        );
        self.kept(
            "readonlymode.enabled",
            replication.read_only_mode,
            "read-only clients would not be served without a quorum",
        );
        // The opposite difference matters only if the tree has a hard limit: see `scan`.
        self.kept(
            "enforceQuota",
            features.enforce_quota,
            "writes above a hard quota would be accepted",
        );
        self.warn_if(
            old.is_on("emulate353TTLNodes"),
            "the new servers do not support emulate353TTLNodes: recreate the TTL nodes without it",
        );
        self.warn_if(
            old.is_on("localSessionsEnabled"),
            "the old servers use local sessions, which would be lost in the switch: set \
             localSessionsEnabled=false on them and do a rolling restart",
        );
        if replication.local_sessions && !replication.upgrade_local_sessions {
            self.same(
                "localSessionsEnabled",
                false,
                true,
                "new sessions could not create ephemeral nodes",
            );
        }
        let reaping = [
            (
                "znode.container.checkIntervalMs",
                60_000,
                container.check_interval_ms,
            ),
            (
                "znode.container.maxPerMinute",
                10_000,
                container.deletions_per_minute_max.into(),
            ),
            (
                "znode.container.maxNeverUsedIntervalMs",
                0,
                container.never_used_ms,
            ),
        ];
        for (key, old, new) in
            reaping.map(|(key, default, new)| (key, old.number_or(key, default), new))
        {
            self.findings.notes.extend(
                (old != new).then(|| {
                    difference(key, old, new, "containers would be deleted at other times")
                }),
            );
        }
    }

    fn limits(&mut self, tick_ms: u64) {
        let Settings {
            client,
            session,
            limits,
            ..
        } = self.new;
        self.not_lower(
            "jute.maxbuffer",
            0xf_ffff,
            client.frame_bytes_max as u64,
            "larger requests would fail",
        );
        self.not_lower(
            "maxSessionTimeout",
            20 * tick_ms,
            session.timeout_ms_max.into(),
            "sessions would expire sooner",
        );
        self.not_lower(
            "maxClientCnxns",
            60,
            client.connections_per_address_max.into(),
            "connections could be refused",
        );
        self.not_lower(
            "maxCnxns",
            0,
            client.connections_max.into(),
            "connections could be refused",
        );
        let old = self.old.number_or("minSessionTimeout", 2 * tick_ms);
        let new = u64::from(session.timeout_ms_min);
        self.warn_if(
            new > old,
            difference(
                "minSessionTimeout",
                old,
                new,
                "the locks of a failed client would be released later",
            ),
        );
        self.findings.notes.extend(
            (!limits.rates.is_empty())
                .then(|| "the new servers have rate limits, which may delay clients".into()),
        );
    }

    fn authentication(&mut self) {
        let old = self.old;
        let Settings {
            auth,
            sasl,
            digest_auth,
            ..
        } = self.new;
        let sorted = |names: &[String]| {
            names
                .iter()
                .map(String::as_str)
                .collect::<BTreeSet<_>>()
                .into_iter()
                .collect::<Vec<_>>()
                .join(",")
        };
        let before = sorted(&old.required_schemes());
        let after = sorted(&auth.required);
        self.warn_if(
            before != after,
            format!(
                "the old servers require the authentication schemes \"{before}\" and the new ones \
                 \"{after}\", so different clients would be admitted: use the same enforce.auth.* \
                 and sessionRequireClientSASLAuth settings (auth.required) on both"
            ),
        );
        let effect = "clients would get different permissions";
        self.same(
            "DigestAuthenticationProvider.enabled",
            old.has_digest_auth(),
            digest_auth.enabled,
            effect,
        );
        let algorithm = old
            .text("DigestAuthenticationProvider.digestAlg")
            .unwrap_or("SHA1");
        let algorithm = DigestAlgorithm::named(algorithm).map_or(algorithm, |known| known.name);
        self.same(
            "DigestAuthenticationProvider.digestAlg",
            algorithm,
            digest_auth.algorithm.name,
            "no digest ACL entry would match",
        );
        let secrets = [
            (
                "DigestAuthenticationProvider.superDigest",
                digest_auth.super_digest.as_deref().unwrap_or_default(),
            ),
            (
                "SASLAuthenticationProvider.superPassword",
                sasl.super_password.0.as_str(),
            ),
        ];
        for (key, new) in secrets {
            let warning = format!(
                "{key} differs on the new servers, so the super user could not log in: {}",
                remedy(key, "THE_OLD_VALUE")
            );
            self.warn_if(old.text(key).is_some_and(|old| old != new), warning);
        }
        let names = [
            (
                "X509AuthenticationProvider.superUser",
                "",
                auth.super_certificate.as_deref().unwrap_or_default(),
            ),
            (
                "letAnySaslUserDoX",
                "",
                sasl.every_user.as_deref().unwrap_or_default(),
            ),
            (
                "security.auth_to_local",
                "DEFAULT",
                sasl.principal_rules.as_str(),
            ),
        ];
        for (key, default, new) in names {
            self.same(key, old.text(key).unwrap_or(default), new, effect)
        }
        let switches = [
            ("kerberos.removeHostFromPrincipal", sasl.remove_host),
            ("kerberos.removeRealmFromPrincipal", sasl.remove_realm),
            ("allowSaslFailedClients", sasl.keep_failed),
        ];
        for (key, new) in switches {
            self.same(key, old.is_on(key), new, effect);
        }
        for user in old
            .numbered("superUser")
            .filter(|user| !sasl.super_users.iter().any(|known| known == user))
        {
            self.warn_if(
                true,
                format!(
                    "{user} is a super user only on the old servers: add it to superUser.N \
                     (sasl.super_users) on every new server"
                ),
            );
        }
        self.same(
            "ensembleAuthName",
            sorted(&old.list("ensembleAuthName")),
            sorted(&auth.ensembles),
            "different clients would be admitted",
        );
        for class in old.numbered("authProvider") {
            let scheme = match class.rsplit('.').next() {
                Some("SASLAuthenticationProvider") => "sasl",
                Some("X509AuthenticationProvider") => "x509",
                Some(
                    "DigestAuthenticationProvider"
                    | "IPAuthenticationProvider"
                    | "EnsembleAuthenticationProvider",
                ) => continue,
                _ => "",
            };
            let remedy = match scheme {
                "sasl" => remedy("java.security.auth.login.config", "FILE"),
                "x509" => "configure TLS with client certificates on every new server".into(),
                _ => "move its clients to a built-in scheme".into(),
            };
            self.warn_if(
                !supports_scheme(self.new, scheme),
                format!("only the old servers authenticate clients with {class}: {remedy}"),
            );
        }
    }

    fn listeners(&mut self, ensemble: &OldEnsemble) {
        let old = self.old;
        let Settings {
            client, tls, admin, ..
        } = self.new;
        self.warn_if(
            !client.plaintext,
            "the old servers accept clients without TLS and the new ones do not: set clientPort \
             (client.plaintext) on every new server",
        );
        self.kept(
            "client.portUnification",
            client.tls_on_port,
            "TLS connections to the client port would fail",
        );
        if let Some(port) = old
            .text("secureClientPort")
            .filter(|_| client.tls_port == 0)
        {
            self.same(
                "secureClientPort",
                port,
                "",
                "clients could not connect with TLS",
            );
        }
        if client.takes_tls()
            && (old.text("secureClientPort").is_some() || old.is_on("client.portUnification"))
        {
            let old = old.text("ssl.clientAuth").unwrap_or("need").to_lowercase();
            let new = format!("{:?}", tls.clients).to_lowercase();
            self.same(
                "ssl.clientAuth",
                old,
                new,
                "different clients would be admitted",
            );
        }
        if client.address.is_loopback()
            && !ensemble
                .members
                .servers()
                .iter()
                .all(|server| is_loopback(&server.host))
        {
            self.warn_if(
                true,
                format!(
                    "a new server listens for clients only on {}: {}",
                    client.address,
                    remedy("clientPortAddress", "0.0.0.0")
                ),
            );
        }
        let allowed = old.list("4lw.commands.whitelist");
        let was_allowed = |word: &&str| allowed.iter().any(|entry| entry == "*" || entry == word);
        let is_allowed = |word: &str| {
            admin.four_letter_words.allows(
                word.as_bytes()
                    .try_into()
                    .expect("a command has four letters"),
            )
        };
        if COMMANDS
            .into_iter()
            .filter(was_allowed)
            .any(|word| !is_allowed(word))
        {
            let effect = "monitoring that uses four-letter commands would fail";
            self.findings.notes.push(difference(
                "4lw.commands.whitelist",
                allowed.join(","),
                admin.four_letter_words,
                effect,
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_config::ConfigSources;

    fn configs(old: &str, new: &str) -> (OldEnsemble, Settings) {
        let dir = tempfile::tempdir().unwrap();
        let [old_file, new_file] = ["old.cfg", "new.cfg"].map(|name| dir.path().join(name));
        std::fs::write(
            &old_file,
            format!("server.1=zk1:1:2\nserver.2=zk2:1:2\n{old}"),
        )
        .unwrap();
        std::fs::write(
            &new_file,
            format!("dataDir={}\nclientPort=2181\n{new}", dir.path().display()),
        )
        .unwrap();
        let new = falconer_config::load(&ConfigSources {
            file: Some(new_file),
            ..ConfigSources::default()
        })
        .unwrap()
        .config;
        (OldEnsemble::read(&old_file).unwrap(), new)
    }

    fn warnings(old: &str, new: &str) -> Vec<String> {
        let (old, new) = configs(old, new);
        compare(&old, &new).warnings
    }

    #[test]
    fn a_setting_of_the_old_servers_is_reported_until_it_is_copied() {
        let lines = "skipACL=yes extendedTypesEnabled=true reconfigEnabled=true \
                     readonlymode.enabled=true enforceQuota=true jute.maxbuffer=4194304 \
                     maxSessionTimeout=90000 minSessionTimeout=1000 maxClientCnxns=0 \
                     maxClientCnxns=61 DigestAuthenticationProvider.enabled=false \
                     DigestAuthenticationProvider.digestAlg=SHA-256 letAnySaslUserDoX=all \
                     X509AuthenticationProvider.superUser=CN=admin \
                     kerberos.removeHostFromPrincipal=true ensembleAuthName=shop \
                     allowSaslFailedClients=true";
        for line in lines.split_whitespace() {
            let found = warnings(line, "");
            assert!(
                found.len() == 1 && found[0].contains(&format!("set {line} (")),
                "{line}: {found:?}"
            );
            assert_eq!(warnings(line, line), [""; 0], "{line}");
        }
    }

    #[test]
    fn other_differences_are_reported() {
        let cases = [
            ("", "skipACL=yes", "set skipACL=no"),
            ("", "maxCnxns=100", "set maxCnxns=0"),
            (
                "",
                "clientPortAddress=127.0.0.1",
                "set clientPortAddress=0.0.0.0",
            ),
            (
                "",
                "enforce.auth.enabled=true\nenforce.auth.schemes=digest",
                "auth.required",
            ),
            ("sessionRequireClientSASLAuth=true", "", "auth.required"),
            (
                "localSessionsEnabled=true",
                "",
                "localSessionsEnabled=false",
            ),
            ("secureClientPort=2281", "", "set secureClientPort=2281"),
            ("zookeeper.superUser.1=root", "", "root is a super user"),
            (
                "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
                "",
                "java.security.auth.login.config",
            ),
            ("authProvider.1=com.example.Provider", "", "built-in scheme"),
            (
                "DigestAuthenticationProvider.superDigest=super:secret",
                "",
                "superDigest=THE_OLD_VALUE",
            ),
        ];
        for (old, new, remedy) in cases {
            let found = warnings(old, new);
            assert!(
                found.len() == 1 && found[0].contains(remedy) && !found[0].contains("secret"),
                "{old} {new}: {found:?}"
            );
        }
        assert_eq!(
            warnings(
                "skipACL=true\nmaxSessionTimeout=-1\n4lw.commands.whitelist=*",
                "maxClientCnxns=0"
            ),
            [""; 0]
        );
    }

    #[test]
    fn the_proxy_relies_only_on_what_the_old_servers_enforce() {
        let digest = "enforce.auth.enabled=true\nenforce.auth.schemes=digest";
        let unmet = |old: &str, new: &str| {
            let (old, new) = configs(old, new);
            unmet_by_proxy(&old, &new).len()
        };
        assert_eq!(
            [
                unmet("", ""),
                unmet(digest, digest),
                unmet(digest, ""),
                unmet("audit.enable=true", "audit.enable=true")
            ],
            [0; 4]
        );
        let ignored = "zookeeper.enforce.auth.enabled=true\nzookeeper.enforce.auth.schemes=digest";
        let weaker = format!("{digest},ip");
        assert_eq!(
            [
                unmet("", digest),
                unmet(ignored, digest),
                unmet(&weaker, digest),
                unmet("skipACL=yes", ""),
                unmet("", "audit.enable=true")
            ],
            [1; 5]
        );
    }
}
