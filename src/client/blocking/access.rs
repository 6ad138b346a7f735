//! The client configuration file: server addresses, TLS files and credentials, as TOML or as
//! ZooKeeper client properties.
//!
//! Flags and environment variables override it. A TOML file is rejected if it has unknown keys, or
//! passwords that other users can read.

use super::error::ClientError;
use super::java_client;
use super::saved_passwords::{PasswordsWithheld, SavedPasswords};
use crate::config::password::is_open;
use crate::config::text_file;
use crate::{Password, SaslLogin, TlsError, TlsSettings};
use falconer_auth::tls::{KeyStore, skip_host_verification};
use falconer_wire::shell;
use rustls::ClientConfig;
use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Addresses and credentials for connecting to an ensemble.
#[derive(Clone)]
pub struct ClientSettings {
    /// `HOST:PORT,...`, optionally followed by a chroot.
    pub server: String,
    /// True if the file sets `server`.
    #[doc(hidden)]
    pub names_server: bool,
    /// Admin port URLs, separated by commas, if the file sets them.
    pub http: Option<String>,
    /// Credentials such as `digest:user:password`.
    pub auth: Vec<String>,
    pub sasl: Option<SaslLogin>,
    /// Those of `auth` and `sasl` that [`ClientSettings::for_servers`] restricts.
    pub saved: SavedPasswords,
    /// Trust store and client certificate. TLS is used only if there is a trust store.
    pub tls: TlsSettings,
    /// False if a trusted certificate need not name the server.
    #[doc(hidden)]
    pub verifies_host: bool,
}

impl fmt::Debug for ClientSettings {
    /// Omits `auth`, which contains passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ClientSettings {
            server,
            http,
            sasl,
            tls,
            ..
        } = self;
        f.debug_struct("ClientSettings")
            .field("server", server)
            .field("http", http)
            .field("sasl", sasl)
            .field("tls", tls)
            .finish_non_exhaustive()
    }
}

impl Default for ClientSettings {
    /// Connects to the local default port in plain text.
    fn default() -> ClientSettings {
        ClientSettings {
            server: "127.0.0.1:2181".into(),
            names_server: false,
            http: None,
            auth: Vec::new(),
            sasl: None,
            saved: SavedPasswords::default(),
            tls: TlsSettings::default(),
            verifies_host: true,
        }
    }
}

/// Schema of the TOML file. Paths are relative to the file's directory.
#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
struct ClientFile {
    server: Option<String>,
    http: Option<String>,
    #[serde(deserialize_with = "secrets")]
    auth: Vec<String>,
    tls: ClientFileTls,
    #[serde(deserialize_with = "sasl_section")]
    sasl: ClientFileSasl,
}

/// Uses the keys of the server's `tls` section.
#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
struct ClientFileTls {
    trust: Option<PathBuf>,
    #[serde(deserialize_with = "secret")]
    trust_password: Option<String>,
    trust_password_file: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    #[serde(deserialize_with = "secret")]
    password: Option<String>,
    password_file: Option<PathBuf>,
}

#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
struct ClientFileSasl {
    user: Option<String>,
    #[serde(deserialize_with = "secret")]
    password: Option<String>,
    password_file: Option<PathBuf>,
    kerberos: bool,
}

/// Replaces serde's error message, which quotes the value.
fn secret<'de, D: Deserializer<'de>>(value: D) -> Result<Option<String>, D::Error> {
    Deserialize::deserialize(value)
        .map_err(|_| serde::de::Error::custom("expected a string in quotes"))
}

/// Like [`secret`], for a list.
fn secrets<'de, D: Deserializer<'de>>(value: D) -> Result<Vec<String>, D::Error> {
    Deserialize::deserialize(value)
        .map_err(|_| serde::de::Error::custom("expected a list of strings"))
}

/// Like [`secret`], for `sasl = "USER:PASSWORD"`, which looks like the option `--sasl`.
fn sasl_section<'de, D: Deserializer<'de>>(value: D) -> Result<ClientFileSasl, D::Error> {
    struct Section;

    impl<'de> Visitor<'de> for Section {
        type Value = ClientFileSasl;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("the keys sasl.user and sasl.password")
        }

        fn visit_str<E: serde::de::Error>(self, _: &str) -> Result<ClientFileSasl, E> {
            Err(E::invalid_type(Unexpected::Other("string"), &self))
        }

        fn visit_map<A: MapAccess<'de>>(self, keys: A) -> Result<ClientFileSasl, A::Error> {
            ClientFileSasl::deserialize(MapAccessDeserializer::new(keys))
        }
    }

    value.deserialize_map(Section)
}

fn usage(error: impl fmt::Display) -> ClientError {
    ClientError::Invalid(error.to_string())
}

impl ClientSettings {
    /// Reads `file` in either format.
    pub fn read(file: &Path) -> Result<ClientSettings, ClientError> {
        let text = text_file::read(file).map_err(usage)?;
        if text_file::is_toml(file, &text) {
            ClientSettings::from_toml(&text, file)
        } else {
            java_client::read(&text).map_err(|why| usage(format!("{}: {why}", file.display())))
        }
    }

    /// Reads `falconer/client.toml` in the user's configuration directory, or returns the defaults
    /// if it does not exist.
    pub fn read_own() -> Result<ClientSettings, ClientError> {
        let folder = std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from);
        let folder = folder.or_else(|| std::env::home_dir().map(|home| home.join(".config")));
        match folder
            .map(|folder| folder.join("falconer/client.toml"))
            .filter(|file| file.exists())
        {
            Some(file) => ClientSettings::read(&file),
            None => Ok(ClientSettings::default()),
        }
    }

    fn from_toml(text: &str, file: &Path) -> Result<ClientSettings, ClientError> {
        let ClientFile {
            server,
            http,
            auth,
            tls,
            sasl,
        } = toml::from_str(text).map_err(|error| usage(text_file::mistake(text, file, &error)))?;
        let has_secrets = !auth.is_empty() || tls.password.is_some() || sasl.password.is_some();
        if has_secrets && is_open(file) {
            return Err(usage(format!(
                "{} contains passwords and is accessible to all users; run `chmod o= {}`",
                file.display(),
                shell::quote(file.display())
            )));
        }
        let here = |path: Option<PathBuf>| {
            path.map(|path| file.parent().unwrap_or(Path::new("")).join(path))
        };
        let mut access = ClientSettings {
            auth,
            sasl: sasl
                .login(here)
                .map_err(|why| usage(format!("{}: {why}", file.display())))?,
            ..ClientSettings::default()
        };
        if let Some(servers) = &server {
            access.saved = SavedPasswords::new(file, servers, &access.auth, access.sasl.as_ref());
        }
        access.names_server = server.is_some();
        access.server = server.unwrap_or(access.server);
        access.http = http;
        access.tls = TlsSettings {
            trust: here(tls.trust),
            trust_password: Password(tls.trust_password.unwrap_or_default()),
            trust_password_file: here(tls.trust_password_file),
            certificate: here(tls.certificate),
            key: here(tls.key),
            password: Password(tls.password.unwrap_or_default()),
            password_file: here(tls.password_file),
            ..access.tls
        };
        Ok(access)
    }

    /// Replaces the file's `auth` with credentials that the user has given for this command.
    pub fn set_auth(&mut self, auth: Vec<String>) {
        self.auth = auth;
        self.saved.auth.clear();
    }

    /// Like [`ClientSettings::set_auth`], for the SASL login.
    pub fn set_sasl(&mut self, login: SaslLogin) {
        self.sasl = Some(login);
        self.saved.sasl = None;
    }

    /// Adds credentials that the user has given for this command.
    pub fn add_auth(&mut self, auth: &str) {
        self.saved.auth.retain(|saved| saved != auth);
        if !self.auth.iter().any(|known| known == auth) {
            self.auth.push(auth.into());
        }
    }

    /// Returns the settings for connecting to `servers`. They lack the file's passwords unless the
    /// file names all of those hosts, so that a session has the same identities on each.
    pub fn for_servers(&self, servers: &str) -> (ClientSettings, Option<PasswordsWithheld>) {
        let mut access = self.clone();
        let Err(withheld) = self.saved.check(servers) else {
            return (access, None);
        };
        access.auth.retain(|auth| !self.saved.auth.contains(auth));
        access
            .sasl
            .take_if(|login| self.saved.sasl.as_ref() == Some(login));
        let has_changed = access.auth != self.auth || access.sasl != self.sasl;
        (access, has_changed.then_some(withheld))
    }

    /// Returns `None` if TLS is not configured.
    pub fn tls_config(&self) -> Result<Option<Arc<ClientConfig>>, ClientError> {
        match (&self.tls.trust, &self.tls.certificate) {
            (None, None) => Ok(None),
            (None, Some(_)) => Err(usage("--tls-cert needs --tls-ca to verify the server")),
            (Some(_), _) => {
                let files = self.tls.read().map_err(usage)?;
                let mut config = self.tls.client(&files).map_err(usage)?;
                if !self.verifies_host {
                    let (_, trusted) = self.tls.stores(&files).map_err(usage)?;
                    skip_host_verification(&mut config, &trusted).map_err(usage)?;
                }
                Ok(Some(config))
            }
        }
    }

    /// Returns the key store and the trust store, each if it is configured.
    pub fn stores(&self) -> Result<(Option<KeyStore>, Option<KeyStore>), ClientError> {
        let (own, trusted) = self
            .tls
            .read()
            .and_then(|files| self.tls.stores(&files))
            .map_err(usage)?;
        Ok((
            self.tls.certificate.as_ref().map(|_| own),
            self.tls.trust.as_ref().map(|_| trusted),
        ))
    }
}

impl ClientFileSasl {
    /// Validates the `sasl` section. `here` resolves a relative path.
    fn login(
        self,
        here: impl Fn(Option<PathBuf>) -> Option<PathBuf>,
    ) -> Result<Option<SaslLogin>, String> {
        let ClientFileSasl {
            user,
            password,
            password_file,
            kerberos,
        } = self;
        match (user, kerberos) {
            (Some(_), true) => Err("sasl.user and sasl.kerberos exclude each other".into()),
            (None, true) => Ok(Some(SaslLogin::Kerberos)),
            (None, false) if password.is_some() || password_file.is_some() => {
                Err("sasl.user is missing, but a password is set".into())
            }
            (None, false) => Ok(None),
            (Some(_), false) if password.is_none() && password_file.is_none() => {
                Err("sasl.password or sasl.password_file is missing".into())
            }
            (Some(user), false) => {
                let password = Password(password.unwrap_or_default())
                    .or_in(&here(password_file))
                    .map_err(|error: TlsError| error.to_string())?;
                Ok(Some(SaslLogin::Password { user, password }))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    /// Reads a file with this name and content.
    fn read(name: &str, text: &str) -> Result<ClientSettings, String> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(name);
        std::fs::write(&file, text).unwrap();
        std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).unwrap();
        std::fs::write(dir.path().join("secret"), "from a file\n").unwrap();
        let shown = format!("{}/", dir.path().display());
        ClientSettings::read(&file).map_err(|error| error.to_string().replace(&shown, ""))
    }

    #[test]
    fn toml_and_properties_are_equivalent() {
        let own = read(
            "client.toml",
            "server = 'zk1:2281/app'\nauth = ['digest:a:b']\n[tls]\ntrust = '/ca.p12'\n\
             trust_password = 'x'\ncertificate = '/me.pem'\n[sasl]\nuser = 'bob'\n\
             password_file = 'secret'\n",
        )
        .unwrap();
        assert_eq!(
            (&*own.server, own.http.as_deref(), &own.auth[..]),
            ("zk1:2281/app", None, &["digest:a:b".to_owned()][..])
        );
        assert_eq!(own.sasl, Some("bob:from a file".parse().unwrap()));
        let logins = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(
            &logins,
            "Client { a.DigestLoginModule required username=bob password=\"from a file\"; };",
        )
        .unwrap();
        let text = format!(
            "zookeeper.client.secure=true\nzookeeper.ssl.trustStore.location=/ca.p12\n\
             zookeeper.ssl.trustStore.password=x\nzookeeper.ssl.keyStore.location=/me.pem\n\
             java.security.auth.login.config={}\n",
            logins.path().display()
        );
        let theirs = read("client.properties", &text).unwrap();
        assert_eq!((theirs.tls, theirs.sasl), (own.tls, own.sasl));
        // As in Java, these two switches turn TLS and SASL off.
        let off = text.replace("secure=true", "secure=false") + "zookeeper.sasl.client=false\n";
        let nothing = read("client.properties", &off).unwrap();
        assert_eq!((nothing.tls, nothing.sasl), (TlsSettings::default(), None));
    }

    #[test]
    fn errors_name_their_line() {
        for (text, expected) in [
            (
                "server = 'a'\n[tls]\nca = 'x'\n",
                "client.toml:3: unknown field `ca`, expected one of `trust`",
            ),
            (
                "\nserver = 5\n",
                "client.toml:2: invalid type: integer `5`, expected a string",
            ),
            (
                "auth = 'digest:a:b'\n",
                "client.toml:1: expected a list of strings",
            ),
            (
                "[sasl]\npassword = 1234\n",
                "client.toml:2: expected a string in quotes",
            ),
            (
                "sasl = 'bob:secret'\n",
                "client.toml:1: invalid type: string, expected the keys sasl.user",
            ),
            ("[tls\n", "client.toml:1: "),
            (
                "[sasl]\nuser = 'bob'\n",
                "client.toml: sasl.password or sasl.password_file is missing",
            ),
            (
                "[sasl]\npassword = 'x'\n",
                "client.toml: sasl.user is missing",
            ),
            (
                "[sasl]\nuser = 'bob'\nkerberos = true\n",
                "client.toml: sasl.user and sasl.kerberos",
            ),
            (
                "[sasl]\nuser = 'bob'\npassword_file = 'none'\n",
                "client.toml: cannot read none",
            ),
        ] {
            let error = read("client.toml", text).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn a_file_with_passwords_must_be_private() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("client.toml");
        let read = |text: &str| {
            std::fs::write(&file, text).unwrap();
            std::fs::set_permissions(&file, PermissionsExt::from_mode(0o644)).unwrap();
            ClientSettings::read(&file)
        };
        assert!(read("server = 'a:1'").is_ok());
        assert!(
            read("auth = ['digest:a:b']")
                .unwrap_err()
                .to_string()
                .contains("chmod o=")
        );
    }
}
