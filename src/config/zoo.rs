//! Applies ZooKeeper's configuration keys: the lines of a zoo.cfg and of the dynamic configuration
//! file that it may name, and Java system properties. Keys may have the prefix `zookeeper.`.

use crate::accounts::ZooAuthKeys;
use crate::builder::{ConfigBuilder, Protection};
use crate::known::NoEffect;
use crate::membership::MembershipLines;
use crate::settings::SETTINGS;
use crate::trust_store::TrustStoreFile;
use crate::zoo_property::{Precedence, Property, PropertySource};
use crate::{MembershipPath, known, spelling, zoo_values};
use falconer_client::TlsSettings;
use falconer_client::config::error::{ConfigError, ConfigLocation};
use falconer_client::config::properties;
use falconer_client::config::text_file::read;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;

/// Class name suffix and default port of ZooKeeper's Prometheus metrics provider.
const PROMETHEUS: &str = ".PrometheusMetricsProvider";
const PROMETHEUS_PORT: &str = "7000";

/// The trust store that ZooKeeper 3.10 prefers for verifying clients, and the setting of each key.
const SERVER_TRUST_KEYS: [(&str, &str); 3] = [
    (SERVER_TRUST_LOCATION, "tls.trust"),
    ("ssl.server.trustStore.password", "tls.trust_password"),
    (
        "ssl.server.trustStore.passwordPath",
        "tls.trust_password_file",
    ),
];
const SERVER_TRUST_LOCATION: &str = "ssl.server.trustStore.location";

/// Returns the properties of a file in order.
pub(crate) fn file_properties(text: &str, file: &Path) -> Vec<Property> {
    let property = |(line, key, value): (usize, String, String)| Property {
        place: ConfigLocation::line(file, line),
        source: PropertySource::File,
        key: key.trim().into(),
        value,
    };
    properties::parse(text).into_iter().map(property).collect()
}

/// Returns the one property that counts for each key: the last of those with the highest
/// precedence.
fn effective<'p>(properties: &'p [Property], builder: &mut ConfigBuilder) -> Vec<&'p Property> {
    let ranked = || {
        properties
            .iter()
            .filter(|property| property.precedence().is_some())
    };
    let mut winners: BTreeMap<&str, &Property> = BTreeMap::new();
    for property in ranked() {
        let winner = winners.entry(property.name()).or_insert(property);
        if property.precedence() >= winner.precedence() {
            *winner = property;
        }
    }
    for property in properties {
        let Property {
            place, key, value, ..
        } = property;
        match winners
            .get(property.name())
            .filter(|_| property.precedence().is_some())
        {
            Some(winner)
                if winner.value.trim() != value.trim() && known::has_effect(property.name()) =>
            {
                builder.warn(format!(
                    "{place}: {key}: no effect, overridden by {}",
                    winner.place
                ));
            }
            Some(_) => {}
            None => {
                if let Some(why) = known::ignored_jvm_option(property.name()) {
                    builder.warn(format!("{place}: {key}: no effect, {why}"));
                }
            }
        }
    }
    ranked()
        .filter(|property| std::ptr::eq(winners[property.name()], *property))
        .collect()
}

/// Keys that can be interpreted only together with others.
#[derive(Default)]
struct DeferredKeys<'p> {
    members: MembershipLines,
    first_member: Option<&'p Property>,
    auth: ZooAuthKeys,
    dynamic_file: Option<&'p str>,
    protocol: Option<&'p Property>,
    prometheus: Option<&'p Property>,
    /// The keys of [`SERVER_TRUST_KEYS`] that are present.
    server_trust: BTreeMap<&'p str, &'p Property>,
}

/// Applies `properties` to the configuration.
pub(crate) fn apply(
    properties: &[Property],
    builder: &mut ConfigBuilder,
) -> Result<(), ConfigError> {
    let properties = effective(properties, builder);
    let is_present = |name: &str| properties.iter().any(|property| property.name() == name);
    let mut deferred = DeferredKeys::default();
    for property in &properties {
        spelling::check_security_key(property.name(), &property.key, &property.place, is_present)?;
        apply_one(property, &mut deferred, builder)?;
    }
    let DeferredKeys {
        mut members,
        first_member,
        auth,
        dynamic_file,
        protocol,
        prometheus,
        server_trust,
    } = deferred;
    apply_server_trust(&server_trust, builder)?;
    if let Some(dynamic) = dynamic_file.filter(|path| !path.is_empty()) {
        if let Some(Property { place, key, .. }) = first_member {
            let what = format!("{key} must be in the dynamicConfigFile, {dynamic}");
            return Err(ConfigError::Refused {
                place: place.clone(),
                what,
            });
        }
        read_dynamic(Path::new(dynamic), &mut members, builder)?;
        builder.membership_path = Some(MembershipPath::Dynamic(dynamic.into()));
    }
    // `ssl.protocol` selects a single version, unless it is the family name or
    // `ssl.enabledProtocols` is set.
    if let Some(Property {
        place, key, value, ..
    }) = protocol.filter(|p| p.value.trim() != "TLS" && !is_present("ssl.enabledProtocols"))
    {
        builder.set_key("tls.versions", value.trim(), key, place.clone())?;
    }
    // Keep existing Prometheus scrape targets working, unless the file names another port.
    if let Some(provider) = prometheus
        .filter(|_| !builder.is_set("metrics.port") && !is_present("metricsProvider.httpsPort"))
    {
        builder.set_key(
            "metrics.port",
            PROMETHEUS_PORT,
            &provider.key,
            provider.place.clone(),
        )?;
    }
    auth.finish(builder)?;
    let listed = members.finish()?;
    if !listed.is_empty() {
        builder.set_servers(listed);
    }
    Ok(())
}

fn apply_one<'p>(
    property: &'p Property,
    deferred: &mut DeferredKeys<'p>,
    builder: &mut ConfigBuilder,
) -> Result<(), ConfigError> {
    let key = property.name();
    let place = &property.place;
    let Some(value) =
        zoo_values::normalize(key, property.value.trim(), &property.key, place, builder)?
    else {
        return Ok(());
    };
    if key == "skipACL" && value == "true" && property.precedence() == Some(Precedence::IgnoredLine)
    {
        builder.warn(format!(
            "{place}: {}: no effect, as in ZooKeeper; remove the prefix to turn ACLs off",
            property.key
        ));
        return Ok(());
    }
    if let Some(why) = known::unsupported_protection(key, &value) {
        let what = format!(
            "{} requests a protection that Falconer cannot provide: {why}",
            property.key
        );
        return Err(ConfigError::Refused {
            place: place.clone(),
            what,
        });
    }
    if let Some(protection) = known::requested_protection(key).filter(|_| value == "true") {
        builder.request(protection, format!("{place}: {}", property.key));
    }
    if deferred.auth.take(key, &value, place) {
        return Ok(());
    }
    match key {
        "dynamicConfigFile" => deferred.dynamic_file = Some(property.value.trim()),
        "peerType" => builder.expect_role(is_observer(property)?, place.clone()),
        _ if SERVER_TRUST_KEYS.iter().any(|(name, _)| *name == key) => {
            deferred.server_trust.insert(key, property);
        }
        "ssl.protocol" => deferred.protocol = Some(property),
        "metricsProvider.className" if value.ends_with(PROMETHEUS) => {
            deferred.prometheus = Some(property)
        }
        _ if known::is_membership(key) && known::without_effect(key).is_none() => {
            deferred.members.take(key, property, place)?;
            deferred.first_member.get_or_insert(property);
        }
        _ => match (
            SETTINGS.iter().find(|setting| setting.zoo_key() == key),
            known::without_effect(key),
        ) {
            (Some(setting), _) => {
                zoo_values::store(setting, &value, &property.key, place, builder)?
            }
            (None, Some(NoEffect { warns: false, .. })) => {}
            (None, Some(NoEffect { reason, .. })) => {
                builder.warn(format!("{place}: {}: no effect, {reason}", property.key))
            }
            (None, None) => report_unknown(property, builder)?,
        },
    }
    Ok(())
}

/// Replaces `ssl.trustStore.*` as a whole, because the two stores need not share a password. As in
/// ZooKeeper, the replaced store still verifies servers.
fn apply_server_trust(
    given: &BTreeMap<&str, &Property>,
    builder: &mut ConfigBuilder,
) -> Result<(), ConfigError> {
    let get = |key: &str| {
        given
            .get(key)
            .filter(|found| !found.value.trim().is_empty())
    };
    if get(SERVER_TRUST_LOCATION).is_none() {
        return Ok(());
    }
    let tls = &mut builder.config_mut().tls;
    let password = std::mem::take(&mut tls.trust_password);
    let password_file = tls.trust_password_file.take();
    tls.trust_for_servers = tls.trust.take().map(|path| TrustStoreFile {
        path,
        password,
        password_file,
    });
    for (key, setting) in SERVER_TRUST_KEYS {
        if let Some(found) = get(key) {
            builder.set_key(setting, found.value.trim(), &found.key, found.place.clone())?;
        }
    }
    Ok(())
}

/// In ZooKeeper 3.10, a property of the JVM is the default of `ssl.crl` and `ssl.quorum.crl`.
pub(crate) fn apply_revocation_default(
    system_properties: &BTreeMap<String, String>,
    builder: &mut ConfigBuilder,
) {
    const KEY: &str = "com.sun.net.ssl.checkRevocation";
    let value = system_properties.get(KEY);
    if !value.is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        return;
    }
    let verifies_clients = builder.config().tls.trust.is_some();
    let verifies_peers = builder.config().links.trust.is_some();
    for (own_key, applies, protection) in [
        (
            "zookeeper.ssl.crl",
            verifies_clients,
            Protection::ClientRevocation,
        ),
        (
            "zookeeper.ssl.quorum.crl",
            verifies_peers,
            Protection::PeerRevocation,
        ),
    ] {
        if applies && !system_properties.contains_key(own_key) {
            builder.request(protection, KEY.into());
        }
    }
}

/// Reports an unknown key. A `-D` flag may also define a value for a JAAS file, so it is reported
/// only if it resembles a known key.
fn report_unknown(property: &Property, builder: &mut ConfigBuilder) -> Result<(), ConfigError> {
    let names = || {
        SETTINGS
            .iter()
            .map(|setting| setting.zoo_key())
            .chain(known::names())
    };
    let renamed = SETTINGS
        .iter()
        .find(|setting| setting.key == property.name())
        .map(|setting| setting.zoo_key());
    let resembles_key =
        renamed.is_some() || names().any(|name| spelling::is_similar(property.name(), name));
    if property.precedence() == Some(Precedence::Flag) && !resembles_key {
        return Ok(());
    }
    let nearest = renamed.or_else(|| spelling::nearest(property.name(), names()));
    builder.tolerate(
        ConfigError::Unknown {
            place: property.place.clone(),
            key: property.key.clone(),
            nearest,
        },
        "ignoring it",
    )
}

/// Applies ZooKeeper's rules for the `ssl.quorum.*` certificates: they also serve HTTPS, and peers
/// use them only with `sslQuorum` or `portUnification`.
pub(crate) fn resolve_quorum_certificates(builder: &mut ConfigBuilder) {
    let encrypts_peers = builder
        .requests()
        .any(|(protection, _)| protection == Protection::PeerEncryption);
    let config = builder.config_mut();
    if config.https().is_some() && config.tls.certificate.is_none() && !config.client.takes_tls() {
        let own = config.tls.tls();
        let quorum = config.links.tls();
        config.tls = TlsSettings {
            policy: own.policy,
            revocations: quorum.revocations.or(own.revocations),
            ..quorum
        }
        .into();
    }
    if config.links.tls() != TlsSettings::default()
        && !config.links.accept_uncertified
        && !encrypts_peers
    {
        config.links.set_tls(TlsSettings::default());
        builder.warn(
            "the ssl.quorum.* certificates have no effect without sslQuorum=true or \
             portUnification=true"
                .into(),
        );
    }
}

/// Applies ZooKeeper's defaults for `secureClientPort`: it listens on all addresses, and without a
/// `clientPort` it is the only port.
pub(crate) fn apply_tls_port_defaults(builder: &mut ConfigBuilder) {
    let has_port = builder.is_set("client.port") || builder.lists_client_port();
    let client = &mut builder.config_mut().client;
    if client.tls_port > 0 {
        client
            .tls_address
            .get_or_insert(Ipv4Addr::UNSPECIFIED.into());
        client.plaintext &= has_port;
    }
}

/// Reads the membership from a dynamic configuration file, which ZooKeeper writes when `reconfig`
/// is enabled.
fn read_dynamic(
    file: &Path,
    members: &mut MembershipLines,
    builder: &mut ConfigBuilder,
) -> Result<(), ConfigError> {
    for property in effective(&file_properties(&read(file)?, file), builder) {
        let key = property.key.as_str();
        let place = &property.place;
        if known::is_membership(key) {
            members.take(key, property, place)?;
        } else if key != "version" {
            let what = format!(
                "{key:?} is not allowed in a dynamic configuration file: expected server.N, \
                 group.N or weight.N"
            );
            return Err(ConfigError::Refused {
                place: place.clone(),
                what,
            });
        }
    }
    Ok(())
}

/// Parses `peerType`.
fn is_observer(property: &Property) -> Result<bool, ConfigError> {
    let Property {
        place, key, value, ..
    } = property;
    match value.trim().to_ascii_lowercase().as_str() {
        "observer" => Ok(true),
        "participant" => Ok(false),
        _ => {
            let allowed = "participant or observer".into();
            Err(ConfigError::BadValue {
                place: place.clone(),
                key: key.clone(),
                value: value.trim().into(),
                allowed,
            })
        }
    }
}
