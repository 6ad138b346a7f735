//! Checks the final configuration, whatever its sources: every open listener must provide every
//! requested protection, or the server does not start. [`coverage`] decides each pair, and does not
//! compile until a new listener or protection is decided too.

use crate::Settings;
use crate::builder::{ConfigBuilder, Protection};
use falconer_auth::tls::ClientAuth;
use falconer_client::config::error::ConfigError;

#[derive(Clone, Copy)]
enum Listener {
    /// `client.port`, which accepts plain text, TLS or both.
    Client,
    /// `client.tls_port`.
    TlsClient,
    Admin,
    Metrics,
    Peer,
    /// The ports on which ZooKeeper servers follow this one.
    Learner,
}

/// How well a listener provides a protection. Each text states the gap and its remedy.
enum Coverage {
    /// The listener provides the protection, or carries nothing that the protection concerns.
    Full,
    /// The configuration itself makes an exception, or the gap is confined to this machine. The
    /// server starts with a warning.
    Partial(&'static str),
    Missing(&'static str),
}

impl Listener {
    /// Returns the listeners that `config` opens.
    fn open(config: &Settings) -> impl Iterator<Item = Listener> {
        let all = [
            (Listener::Client, config.client.uses_port()),
            (Listener::TlsClient, config.client.tls_port > 0),
            (Listener::Admin, config.admin.enabled),
            (Listener::Metrics, config.metrics.port > 0),
            (Listener::Peer, config.ensemble.is_some()),
            (Listener::Learner, config.learners.are_expected()),
        ];
        all.into_iter()
            .filter_map(|(listener, is_open)| is_open.then_some(listener))
    }
}

/// Returns the requested protections, each with the key that requests it.
fn requested(builder: &ConfigBuilder) -> Vec<(Protection, String)> {
    let Settings {
        auth,
        client,
        tls,
        links,
        admin,
        audit,
        ..
    } = builder.config();
    let needs_certificates = tls.clients == ClientAuth::Need;
    // The output of `--check` lists every default. Such a file has `clients = "need"`, but also
    // says that it means plain text.
    let declines_tls = !client.takes_tls()
        && ["client.plaintext", "client.tls_on_port", "client.tls_port"]
            .iter()
            .all(|k| builder.is_set(k));
    let by_setting = [
        (
            Protection::ClientAuthentication,
            "auth.required",
            !auth.required.is_empty(),
        ),
        (
            Protection::ClientCertificates,
            "tls.clients",
            needs_certificates
                && (!client.plaintext || (builder.has_source("tls.clients") && !declines_tls)),
        ),
        (
            Protection::ClientEncryption,
            "client.plaintext",
            !client.plaintext,
        ),
        (
            Protection::PeerEncryption,
            "links.certificate",
            links.certificate.is_some() && !links.accept_uncertified,
        ),
        (
            Protection::PeerRevocation,
            "links.revocations",
            links.revocations.is_some(),
        ),
        (
            Protection::AdminCertificates,
            "admin.need_certificate",
            admin.need_certificate,
        ),
        (Protection::Audit, "audit.enabled", audit.enabled),
    ];
    let by_setting = by_setting
        .into_iter()
        .filter(|(.., is_on)| *is_on)
        .map(|(protection, key, _)| (protection, builder.describe_key(key)));
    builder.requests().chain(by_setting).collect()
}

fn coverage(listener: Listener, protection: Protection, builder: &ConfigBuilder) -> Coverage {
    let config = builder.config();
    match listener {
        Listener::Client | Listener::TlsClient => client_coverage(listener, protection, builder),
        Listener::Admin => admin_coverage(protection, config),
        // It serves counters and probes, and no path, session or node.
        Listener::Metrics => Coverage::Full,
        Listener::Peer => peer_coverage(protection, config),
        Listener::Learner => learner_coverage(protection, config),
    }
}

fn client_coverage(
    listener: Listener,
    protection: Protection,
    builder: &ConfigBuilder,
) -> Coverage {
    use Protection::*;
    let Settings {
        client, tls, auth, ..
    } = builder.config();
    let admits_anyone =
        matches!(listener, Listener::Client) && client.plaintext && auth.required.is_empty();
    let is_default_port = !builder.has_source("client.plaintext")
        && !builder.has_source("client.port")
        && !builder.lists_client_port();
    match protection {
        ClientCertificates if !client.takes_tls() => Coverage::Missing(
            "client certificates need a TLS port; set secureClientPort (client.tls_port)",
        ),
        ClientCertificates if admits_anyone && is_default_port => Coverage::Missing(
            "the default client port would admit clients without TLS; set client.plaintext to \
             false, or to true to allow them",
        ),
        ClientCertificates if admits_anyone => Coverage::Partial(
            "clients without TLS need no certificate; to refuse them, remove clientPort or set \
             client.plaintext to false",
        ),
        ClientRevocation if tls.revocations.is_none() => Coverage::Missing(
            "revocation lists are not fetched during handshakes; set ssl.crlFile to a file that \
             contains them",
        ),
        ClientAuthentication | ClientEncryption | ClientCertificates | ClientRevocation | Audit => {
            Coverage::Full
        }
        PeerEncryption | PeerAuthentication | PeerRevocation | AdminCertificates => Coverage::Full,
    }
}

fn admin_coverage(protection: Protection, config: &Settings) -> Coverage {
    use Protection::*;
    let admin = &config.admin;
    match protection {
        AdminCertificates if !admin.https_only => {
            Coverage::Missing("plain HTTP would bypass it; set admin.https_only (admin.forceHttps)")
        }
        // The route guard keeps nodes, paths and logins off plain HTTP from other hosts.
        ClientEncryption => Coverage::Full,
        // Where clients must authenticate, the admin server shows nodes only to operators.
        ClientAuthentication | ClientCertificates => Coverage::Full,
        ClientRevocation | AdminCertificates | Audit => Coverage::Full,
        PeerEncryption | PeerAuthentication | PeerRevocation => Coverage::Full,
    }
}

fn peer_coverage(protection: Protection, config: &Settings) -> Coverage {
    use Protection::*;
    let links = &config.links;
    let has_secret = config.replication.peer_secret_file.is_some();
    let has_certificate = links.certificate.is_some();
    // `ensemble::validate` confines peers that do not authenticate to loopback.
    let authenticates = has_secret || (has_certificate && !links.accept_uncertified);
    match protection {
        PeerEncryption if !has_secret && !has_certificate => Coverage::Missing(
            "encryption needs certificates (ssl.quorum.keyStore.location, \
             ssl.quorum.trustStore.location) or a peerSecretFile",
        ),
        PeerAuthentication if !authenticates => Coverage::Missing(
            "peers do not use SASL; authenticate them with a shared secret (peerSecretFile) or \
             with certificates (sslQuorum)",
        ),
        PeerRevocation if has_certificate && links.revocations.is_none() => Coverage::Missing(
            "revocation lists are not fetched during handshakes; set ssl.quorum.crlFile to a file \
             that contains them",
        ),
        PeerRevocation if !has_certificate && links.revocations.is_some() => Coverage::Missing(
            "peers present no certificates; set links.certificate (ssl.quorum.keyStore.location)",
        ),
        PeerRevocation if links.accept_uncertified => Coverage::Missing(
            "a revoked peer could still connect; turn links.accept_uncertified (portUnification) \
             off first",
        ),
        ClientAuthentication | ClientCertificates
            if !authenticates && config.requires_authentication() =>
        {
            Coverage::Partial(
                "any process on this machine can read the data through the peer port; set \
                 replication.peer_secret_file (peerSecretFile)",
            )
        }
        ClientAuthentication | ClientEncryption | ClientCertificates | ClientRevocation
        | AdminCertificates | Audit => Coverage::Full,
        PeerEncryption | PeerAuthentication | PeerRevocation => Coverage::Full,
    }
}

/// A learner is neither authenticated nor encrypted, and serves its own clients by its own rules.
fn learner_coverage(protection: Protection, config: &Settings) -> Coverage {
    use Protection::*;
    match protection {
        ClientAuthentication | ClientCertificates if config.requires_authentication() => {
            Coverage::Missing(
                "clients of ZooKeeper learners would not have to authenticate; remove \
                 learners.quorum_port (learnerQuorumPort)",
            )
        }
        ClientEncryption | PeerEncryption | PeerAuthentication
            if !config.learners.address.is_loopback() =>
        {
            Coverage::Missing(
                "the learner port (learnerQuorumPort) has no encryption or authentication; set \
                 learnerAddress to loopback and use a tunnel",
            )
        }
        Audit => Coverage::Partial(
            "requests of the clients of ZooKeeper learners are not recorded; enable the learners' \
             own audit logs",
        ),
        ClientAuthentication | ClientEncryption | ClientCertificates | ClientRevocation
        | AdminCertificates => Coverage::Full,
        PeerEncryption | PeerAuthentication | PeerRevocation => Coverage::Full,
    }
}

/// Checks every open listener against every requested protection.
pub(crate) fn check(builder: &mut ConfigBuilder) -> Result<(), ConfigError> {
    let mut warnings = Vec::new();
    for (protection, key) in requested(builder) {
        for listener in Listener::open(builder.config()) {
            match coverage(listener, protection, builder) {
                Coverage::Full => {}
                Coverage::Partial(gap) => warnings.push(format!("{key}: {gap}")),
                Coverage::Missing(gap) => {
                    return Err(ConfigError::Relation(format!("{key}: {gap}")));
                }
            }
        }
    }
    for text in warnings {
        builder.warn(text);
    }
    Ok(())
}
