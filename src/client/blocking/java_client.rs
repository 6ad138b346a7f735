//! Reads the properties of ZooKeeper's Java client, and Kafka's names for them.
//!
//! A key that asks for a protection is honoured or refused. All others are ignored, because one
//! file or one `JVMFLAGS` often serves the server too.

use super::access::ClientSettings;
use crate::config::properties::java_properties;
use crate::config::{jaas, text_file};
use crate::{Password, SaslLogin, TlsSettings};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// ZooKeeper's keys, each with the name that it has in Kafka's `-zk-tls-config-file`.
const KAFKA_KEYS: [(&str, &str); 9] = [
    ("client.secure", "ssl.client.enable"),
    ("ssl.keyStore.location", "ssl.keystore.location"),
    ("ssl.keyStore.password", "ssl.keystore.password"),
    ("ssl.trustStore.location", "ssl.truststore.location"),
    ("ssl.trustStore.password", "ssl.truststore.password"),
    ("ssl.enabledProtocols", "ssl.enabled.protocols"),
    ("ssl.ciphersuites", "ssl.cipher.suites"),
    ("ssl.crl", "ssl.crl.enable"),
    ("ssl.ocsp", "ssl.ocsp.enable"),
];

/// Kafka's counterpart of `ssl.hostnameVerification`. Only `HTTPS` turns the verification on.
const KAFKA_HOST_CHECK: &str = "ssl.endpoint.identification.algorithm";

/// Returns the settings in `text`, or why they are unusable.
pub(super) fn read(text: &str) -> Result<ClientSettings, String> {
    let properties = ClientProperties::parse(text);
    let mut access = ClientSettings::default();
    if properties.is_on("client.secure")? {
        access.tls = properties.tls()?;
        access.verifies_host = properties.verifies_host();
    }
    access.sasl = properties.sasl()?;
    Ok(access)
}

struct ClientProperties(BTreeMap<String, String>);

impl ClientProperties {
    fn parse(text: &str) -> ClientProperties {
        // A no-break space beside a key must not turn TLS off.
        let trimmed = |(key, value): (String, String)| (key.trim().to_owned(), value);
        ClientProperties(java_properties(text).into_iter().map(trimmed).collect())
    }

    /// Returns the value of exactly this key, with or without the prefix `zookeeper.`.
    fn written(&self, key: &str) -> Option<&str> {
        self.prefixed(key).or(self.0.get(key).map(String::as_str))
    }

    /// Kafka's names need the prefix. Without it, they configure the connections to its brokers.
    fn prefixed(&self, key: &str) -> Option<&str> {
        self.0.get(&format!("zookeeper.{key}")).map(String::as_str)
    }

    /// Returns the values of one of ZooKeeper's keys. Kafka's comes first, as it wins in Kafka.
    fn values(&self, key: &str) -> impl Iterator<Item = &str> {
        let kafka = KAFKA_KEYS.iter().find(|(own, _)| *own == key);
        let kafka = kafka.and_then(|(_, name)| self.prefixed(name));
        let values = [kafka, self.written(key)].into_iter().flatten();
        values.filter(|value| !value.is_empty())
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.values(key).next()
    }

    fn path(&self, key: &str) -> Option<PathBuf> {
        self.get(key).map(PathBuf::from)
    }

    fn password(&self, key: &str) -> Password {
        Password(self.get(key).unwrap_or_default().into())
    }

    fn list(&self, key: &str) -> Option<Vec<String>> {
        let items = self.get(key)?.split(',');
        Some(items.map(|item| item.trim().to_owned()).collect())
    }

    /// Whether either name of a key turns a protection on. Java reads a value such as `yes` as
    /// false, which here is an error.
    fn is_on(&self, key: &str) -> Result<bool, String> {
        let mut is_on = false;
        for value in self.values(key) {
            let parsed = value.trim().to_ascii_lowercase().parse::<bool>();
            is_on |= parsed.map_err(|_| format!("{} must be true or false", both_names(key)))?;
        }
        Ok(is_on)
    }

    fn is_false(&self, key: &str) -> bool {
        self.get(key)
            .is_some_and(|value| value.eq_ignore_ascii_case("false"))
    }

    fn tls(&self) -> Result<TlsSettings, String> {
        let own = match self.get("ssl.client.keyStore.location") {
            Some(_) => "ssl.client.keyStore",
            None => "ssl.keyStore",
        };
        let mut tls = TlsSettings {
            trust: self.path("ssl.trustStore.location"),
            trust_password: self.password("ssl.trustStore.password"),
            trust_password_file: self.path("ssl.trustStore.passwordPath"),
            certificate: self.path(&format!("{own}.location")),
            password: self.password(&format!("{own}.password")),
            password_file: self.path(&format!("{own}.passwordPath")),
            ..TlsSettings::default()
        };
        if tls.trust.is_none() {
            let trust = both_names("ssl.trustStore.location");
            return Err(format!("TLS needs {trust} to verify the server"));
        }

        // As on the server, `ssl.protocol` selects one version unless it is the family's name.
        let only_version = self.list("ssl.protocol").filter(|names| *names != ["TLS"]);
        let versions = self.list("ssl.enabledProtocols").or(only_version);
        tls.policy.versions = versions.unwrap_or_default();
        tls.policy.ciphers = self.list("ssl.ciphersuites").unwrap_or_default();
        tls.revocations = self.revocations()?;

        if self.is_on("ssl.ocsp")? {
            return Err(unsupported("ssl.ocsp", "OCSP is not supported"));
        }
        if self.get("ssl.context.supplier.class").is_some() {
            let why = "Java classes cannot be loaded";
            return Err(unsupported("ssl.context.supplier.class", why));
        }
        Ok(tls)
    }

    /// Returns the file of revocation lists. Without `ssl.crl`, that key is meant for the server.
    fn revocations(&self) -> Result<Option<PathBuf>, String> {
        if !self.is_on("ssl.crl")? {
            return Ok(None);
        }
        let why = "revocation lists are not fetched; set ssl.crlFile to a file that contains them";
        let file = self.path("ssl.crlFile");
        file.map(Some).ok_or_else(|| unsupported("ssl.crl", why))
    }

    fn verifies_host(&self) -> bool {
        match self.prefixed(KAFKA_HOST_CHECK) {
            Some(algorithm) => algorithm.trim().eq_ignore_ascii_case("HTTPS"),
            None => !self.is_false("ssl.hostnameVerification"),
        }
    }

    fn sasl(&self) -> Result<Option<SaslLogin>, String> {
        let file = self.path("java.security.auth.login.config");
        let Some(file) = file.filter(|_| !self.is_false("sasl.client")) else {
            return Ok(None);
        };
        let logins = text_file::read(&file).map_err(|error| error.to_string())?;
        let section = self.get("sasl.clientconfig").unwrap_or("Client");
        let login = jaas::client_login(&logins, section);
        login
            .map(Some)
            .map_err(|why| format!("{} {why}", file.display()))
    }
}

/// Names a key for a message, with Kafka's name if it has another.
fn both_names(key: &str) -> String {
    match KAFKA_KEYS.iter().find(|(own, _)| *own == key) {
        Some((_, kafka)) => format!("{key} ({kafka} in Kafka)"),
        None => key.into(),
    }
}

fn unsupported(key: &str, why: &str) -> String {
    let key = both_names(key);
    format!("{key} requests a protection that Falconer cannot provide: {why}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kafkas_keys_for_its_brokers_do_not_apply() {
        let access = read(
            "zookeeper.ssl.client.enable=true\n\
             zookeeper.ssl.trustStore.location=zookeeper.jks\n\
             ssl.truststore.location=brokers.jks\n\
             ssl.endpoint.identification.algorithm=\n",
        )
        .unwrap();

        assert_eq!(access.tls.trust, Some("zookeeper.jks".into()));
        assert!(access.verifies_host);
    }
}
