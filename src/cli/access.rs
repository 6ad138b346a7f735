//! What a user's own file says of servers, so that it need not be typed: where they are, whom to trust, as whom to come. It is TOML, or a
//! file of ZooKeeper's clients (Java properties), and either comes to an [`Access`]. Options and the environment win over it.
//! Refuses keys that it does not know, and a file with passwords that others can read.

use super::error::CliError;
use crate::config::{self, Login, Password, TlsError, jaas};
use crate::tls::Store;
use rustls::ClientConfig;
use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// How servers are reached.
#[derive(Clone, Debug)]
pub struct Access {
    /// `HOST:PORT,...`, with or without a root at the end.
    pub server: String,
    /// True if the file sets `server`.
    pub(crate) names_server: bool,
    /// Admin port URLs, separated by commas, if the file sets them.
    pub http: Option<String>,
    /// Each like `digest:user:password`.
    pub auth: Vec<String>,
    pub sasl: Option<Login>,
    /// Whom to trust, and what to show. Without the first there is no TLS.
    pub tls: config::Tls,
}

impl Default for Access {
    /// To a server on this machine, in plain text.
    fn default() -> Access {
        Access {
            server: "127.0.0.1:2181".into(),
            names_server: false,
            http: None,
            auth: Vec::new(),
            sasl: None,
            tls: config::Tls::default(),
        }
    }
}

/// The file as TOML. Paths in it begin where the file is.
#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
struct Written {
    server: Option<String>,
    http: Option<String>,
    auth: Vec<String>,
    tls: WrittenTls,
    sasl: WrittenSasl,
}

/// The same keys as in the section `tls` of a server.
#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
struct WrittenTls {
    trust: Option<PathBuf>,
    trust_password: Option<String>,
    trust_password_file: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    password: Option<String>,
    password_file: Option<PathBuf>,
}

#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
struct WrittenSasl {
    user: Option<String>,
    password: Option<String>,
    password_file: Option<PathBuf>,
    kerberos: bool,
}

fn usage(error: impl std::fmt::Display) -> CliError {
    CliError::Usage(error.to_string())
}

impl Access {
    /// As `file` says.
    pub fn read(file: &Path) -> Result<Access, CliError> {
        let text = config::read(file).map_err(usage)?;
        if config::is_toml(file, &text) { Access::of_toml(&text, file) } else { Access::of_zookeeper(&text, file) }
    }

    /// As the user's own file says, if there is one.
    pub fn read_own() -> Result<Access, CliError> {
        let folder = std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from);
        let folder = folder.or_else(|| std::env::home_dir().map(|home| home.join(".config")));
        match folder.map(|folder| folder.join("falconer/client.toml")).filter(|file| file.exists()) {
            Some(file) => Access::read(&file),
            None => Ok(Access::default()),
        }
    }

    fn of_toml(text: &str, file: &Path) -> Result<Access, CliError> {
        let Written { server, http, auth, tls, sasl } = toml::from_str(text).map_err(|error| usage(config::mistake(text, file, &error)))?;
        let has_secrets = !auth.is_empty() || tls.password.is_some() || sasl.password.is_some();
        if has_secrets && config::is_open(file) {
            let shown = file.display();
            return Err(usage(format!("{shown} has passwords, and everybody can read or change it: `chmod o= {shown}`")));
        }
        let here = |path: Option<PathBuf>| path.map(|path| file.parent().unwrap_or(Path::new("")).join(path));
        let mut access =
            Access { auth, sasl: sasl.login(here).map_err(|why| usage(format!("{}: {why}", file.display())))?, ..Access::default() };
        access.names_server = server.is_some();
        access.server = server.unwrap_or(access.server);
        access.http = http;
        access.tls = config::Tls {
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

    /// Java's clients have these keys in a file or on the JVM's command line, with `zookeeper.` before them or without.
    fn of_zookeeper(text: &str, file: &Path) -> Result<Access, CliError> {
        let all = config::java_properties(text);
        let get = |key: &str| all.get(&format!("zookeeper.{key}")).or(all.get(key)).filter(|value| !value.is_empty()).cloned();
        let says = |key: &str, what: &str| get(key).is_some_and(|value| value.eq_ignore_ascii_case(what));
        let path = |key: &str| get(key).map(PathBuf::from);
        let mut access = Access::default();
        if says("client.secure", "true") {
            access.tls = config::Tls {
                trust: path("ssl.trustStore.location"),
                trust_password: Password(get("ssl.trustStore.password").unwrap_or_default()),
                trust_password_file: path("ssl.trustStore.passwordPath"),
                certificate: path("ssl.keyStore.location"),
                password: Password(get("ssl.keyStore.password").unwrap_or_default()),
                password_file: path("ssl.keyStore.passwordPath"),
                ..access.tls
            };
            if access.tls.trust.is_none() {
                return Err(usage(format!("{}: client.secure needs ssl.trustStore.location: whom to trust", file.display())));
            }
        }
        if let Some(logins) = path("java.security.auth.login.config").filter(|_| !says("sasl.client", "false")) {
            let section = get("sasl.clientconfig").unwrap_or_else(|| "Client".into());
            let login = jaas::client_login(&config::read(&logins).map_err(usage)?, &section);
            access.sasl = Some(login.map_err(|why| usage(format!("{} {why}", logins.display())))?);
        }
        Ok(access)
    }

    /// `None`: no TLS.
    pub fn tls_config(&self) -> Result<Option<Arc<ClientConfig>>, CliError> {
        match (&self.tls.trust, &self.tls.certificate) {
            (None, None) => Ok(None),
            (None, Some(_)) => Err(usage("--tls-cert is of no use without --tls-ca: whom to trust")),
            (Some(_), _) => self.tls.read().and_then(|files| self.tls.client(&files)).map(Some).map_err(usage),
        }
    }

    /// What to show and whom to trust, each if it was said.
    pub fn stores(&self) -> Result<(Option<Store>, Option<Store>), CliError> {
        let (own, trusted) = self.tls.read().and_then(|files| self.tls.stores(&files)).map_err(usage)?;
        Ok((self.tls.certificate.as_ref().map(|_| own), self.tls.trust.as_ref().map(|_| trusted)))
    }
}

impl WrittenSasl {
    /// Err: what is wrong with the section.
    fn login(self, here: impl Fn(Option<PathBuf>) -> Option<PathBuf>) -> Result<Option<Login>, String> {
        let WrittenSasl { user, password, password_file, kerberos } = self;
        match (user, kerberos) {
            (Some(_), true) => Err("sasl.user and sasl.kerberos: only one of the two".into()),
            (None, true) => Ok(Some(Login::Kerberos)),
            (None, false) if password.is_some() || password_file.is_some() => Err("sasl.user is missing: whose password is it?".into()),
            (None, false) => Ok(None),
            (Some(_), false) if password.is_none() && password_file.is_none() => {
                Err("sasl.password or sasl.password_file is missing".into())
            }
            (Some(user), false) => {
                let password =
                    Password(password.unwrap_or_default()).or_in(&here(password_file)).map_err(|error: TlsError| error.to_string())?;
                Ok(Some(Login::Password { user, password }))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    /// What becomes of a file with this text.
    fn read(name: &str, text: &str) -> Result<Access, String> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(name);
        std::fs::write(&file, text).unwrap();
        std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).unwrap();
        std::fs::write(dir.path().join("secret"), "from a file\n").unwrap();
        let shown = format!("{}/", dir.path().display());
        Access::read(&file).map_err(|error| error.to_string().replace(&shown, ""))
    }

    #[test]
    fn both_kinds_of_files_say_the_same() {
        let own = read(
            "client.toml",
            "server = 'zk1:2281/app'\nauth = ['digest:a:b']\n[tls]\ntrust = '/ca.p12'\ntrust_password = 'x'\ncertificate = '/me.pem'\n\
             [sasl]\nuser = 'bob'\npassword_file = 'secret'\n",
        )
        .unwrap();
        assert_eq!((&*own.server, own.http.as_deref(), &own.auth[..]), ("zk1:2281/app", None, &["digest:a:b".to_owned()][..]));
        assert_eq!(own.sasl, Some("bob:from a file".parse().unwrap()));
        let logins = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&logins, "Client { a.DigestLoginModule required username=bob password=\"from a file\"; };").unwrap();
        let text = format!(
            "zookeeper.client.secure=true\nzookeeper.ssl.trustStore.location=/ca.p12\nzookeeper.ssl.trustStore.password=x\n\
             zookeeper.ssl.keyStore.location=/me.pem\njava.security.auth.login.config={}\n",
            logins.path().display()
        );
        let theirs = read("client.properties", &text).unwrap();
        assert_eq!((theirs.tls, theirs.sasl), (own.tls, own.sasl));
        // As Java has it: without this there is neither.
        let off = text.replace("secure=true", "secure=false") + "zookeeper.sasl.client=false\n";
        let nothing = read("client.properties", &off).unwrap();
        assert_eq!((nothing.tls, nothing.sasl), (config::Tls::default(), None));
    }

    #[test]
    fn mistakes_are_told_with_their_line() {
        for (text, said) in [
            ("server = 'a'\n[tls]\nca = 'x'\n", "client.toml:3: unknown field `ca`, expected one of `trust`"),
            ("\nserver = 5\n", "client.toml:2: invalid type: integer `5`, expected a string"),
            ("[tls\n", "client.toml:1: "),
            ("[sasl]\nuser = 'bob'\n", "client.toml: sasl.password or sasl.password_file is missing"),
            ("[sasl]\npassword = 'x'\n", "client.toml: sasl.user is missing"),
            ("[sasl]\nuser = 'bob'\nkerberos = true\n", "client.toml: sasl.user and sasl.kerberos"),
            ("[sasl]\nuser = 'bob'\npassword_file = 'none'\n", "client.toml: none: cannot be read"),
        ] {
            let error = read("client.toml", text).unwrap_err();
            assert!(error.starts_with(said), "{error}");
        }
    }

    #[test]
    fn passwords_are_for_their_owner_alone() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("client.toml");
        let read = |text: &str| {
            std::fs::write(&file, text).unwrap();
            std::fs::set_permissions(&file, PermissionsExt::from_mode(0o644)).unwrap();
            Access::read(&file)
        };
        assert!(read("server = 'a:1'").is_ok());
        assert!(read("auth = ['digest:a:b']").unwrap_err().to_string().contains("chmod o="));
    }
}
