//! TLS settings and the loading of their files, for the client port, peer links and the command
//! line. Errors never contain a password.

use super::password::Password;
use falconer_auth::tls::{
    self, ClientAuth, KeyStore, KeyStoreError, TlsAcceptor, TlsConfigError, TlsPolicy,
};
use rustls::ClientConfig;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A larger file must be a mistake: certificate bundles have a few hundred KiB, and revocation
/// lists a few MiB.
const FILE_BYTES_MAX: u64 = 64 << 20;
const READ_BY_ALL: u32 = 0o004;

/// The `tls` section, and the file settings of the `links` section.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsSettings {
    /// The server's certificate chain, and its key unless `key` is set.
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub password: Password,
    /// Takes precedence over `password`.
    pub password_file: Option<PathBuf>,
    /// The trust store.
    pub trust: Option<PathBuf>,
    pub trust_password: Password,
    pub trust_password_file: Option<PathBuf>,
    /// Certificate revocation lists.
    pub revocations: Option<PathBuf>,
    pub policy: TlsPolicy,
}

/// An unusable TLS file or setting. Displays as one line, without the location in the
/// configuration.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot read {}: {error}", file.display())]
    Unreadable { file: PathBuf, error: io::Error },
    #[error("{} {error}", file.display())]
    Store { file: PathBuf, error: KeyStoreError },
    #[error("{} {error}", file.display())]
    Content {
        file: PathBuf,
        error: TlsConfigError,
    },
    /// `tls.versions` or `tls.ciphers`.
    #[error("tls.{setting} {error}")]
    Setting {
        setting: &'static str,
        error: TlsConfigError,
    },
}

/// The contents of all TLS files, compared to detect changes.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsFiles {
    certificate: Vec<u8>,
    key: Vec<u8>,
    password: Password,
    trust: Vec<u8>,
    trust_password: Password,
    revocations: Vec<u8>,
}

impl Password {
    /// Returns the contents of `file` without a trailing newline, or this password if there is no
    /// file.
    pub fn or_in(&self, file: &Option<PathBuf>) -> Result<String, TlsError> {
        if file.is_none() {
            return Ok(self.0.clone());
        }
        let text = String::from_utf8_lossy(&read(file)?).into_owned();
        Ok(text
            .strip_suffix('\n')
            .map_or(&*text, |line| line.strip_suffix('\r').unwrap_or(line))
            .to_owned())
    }
}

impl Default for TlsSettings {
    /// ZooKeeper's defaults.
    fn default() -> TlsSettings {
        TlsSettings {
            certificate: None,
            key: None,
            password: Password::default(),
            password_file: None,
            trust: None,
            trust_password: Password::default(),
            trust_password_file: None,
            revocations: None,
            policy: TlsPolicy {
                clients: ClientAuth::Need,
                versions: Vec::new(),
                ciphers: Vec::new(),
            },
        }
    }
}

impl TlsSettings {
    /// Reads all configured files.
    pub fn read(&self) -> Result<TlsFiles, TlsError> {
        Ok(TlsFiles {
            certificate: read(&self.certificate)?,
            key: read(&self.key)?,
            password: Password(self.password.or_in(&self.password_file)?),
            trust: read(&self.trust)?,
            trust_password: Password(self.trust_password.or_in(&self.trust_password_file)?),
            revocations: read(&self.revocations)?,
        })
    }

    /// Builds the server-side configuration.
    pub fn acceptor(&self, files: &TlsFiles) -> Result<TlsAcceptor, TlsError> {
        let (own, trust) = self.stores(files)?;
        TlsAcceptor::new(&self.policy, &own, &trust).map_err(|error| self.attribute_error(error))
    }

    /// Builds a client-side configuration from the same files, for example to query other servers.
    pub fn client(&self, files: &TlsFiles) -> Result<Arc<ClientConfig>, TlsError> {
        let (own, trust) = self.stores(files)?;
        let own = self.certificate.as_ref().map(|_| &own);
        tls::client_config_within(&self.policy, &trust, own)
            .map_err(|error| self.attribute_error(error))
    }

    /// Parses the key store and the trust store. The trust store includes the revocation lists.
    pub fn stores(&self, files: &TlsFiles) -> Result<(KeyStore, KeyStore), TlsError> {
        let open = |file: &Option<PathBuf>, bytes: &[u8], password: &str| match file {
            Some(file) => tls::read_store(bytes, password).map_err(|error| TlsError::Store {
                file: file.clone(),
                error,
            }),
            None => Ok(KeyStore::default()),
        };
        let mut own = open(&self.certificate, &files.certificate, &files.password.0)?;
        own.keys
            .extend(open(&self.key, &files.key, &files.password.0)?.keys);
        let mut trust = open(&self.trust, &files.trust, &files.trust_password.0)?;
        if self.revocations.is_some() {
            trust.revocations = tls::read_revocations(&files.revocations, &trust, &own)
                .map_err(|error| self.attribute_error(error))?;
        }
        Ok((own, trust))
    }

    /// Attributes `error` to the file or setting that caused it.
    #[doc(hidden)]
    pub fn attribute_error(&self, error: TlsConfigError) -> TlsError {
        let named = |file: &Option<PathBuf>| file.clone().unwrap_or_default();
        match error {
            TlsConfigError::NoKey if self.key.is_some() => TlsError::Content {
                file: named(&self.key),
                error,
            },
            TlsConfigError::NoKey | TlsConfigError::NoCertificate => TlsError::Content {
                file: named(&self.certificate),
                error,
            },
            TlsConfigError::NoTrust => TlsError::Content {
                file: named(&self.trust),
                error,
            },
            TlsConfigError::Revocations(_) => TlsError::Content {
                file: named(&self.revocations),
                error,
            },
            TlsConfigError::Versions => TlsError::Setting {
                setting: "versions",
                error,
            },
            TlsConfigError::Ciphers => TlsError::Setting {
                setting: "ciphers",
                error,
            },
        }
    }

    /// Returns a world-readable file that contains an unencrypted private key, if there is one.
    #[doc(hidden)]
    pub fn world_readable_key(&self, files: &TlsFiles) -> Option<&Path> {
        let of = [
            (&self.certificate, &files.certificate),
            (&self.key, &files.key),
        ];
        of.into_iter().find_map(|(file, bytes)| {
            let file = file.as_deref()?;
            let plain = String::from_utf8_lossy(bytes)
                .lines()
                .any(|line| line.ends_with("PRIVATE KEY-----") && !line.contains("ENCRYPTED"));
            let mode = std::fs::metadata(file).ok()?.permissions().mode();
            (plain && mode & READ_BY_ALL != 0).then_some(file)
        })
    }
}

fn read(file: &Option<PathBuf>) -> Result<Vec<u8>, TlsError> {
    let Some(file) = file else {
        return Ok(Vec::new());
    };
    let unreadable = |error| TlsError::Unreadable {
        file: file.clone(),
        error,
    };
    let about = std::fs::metadata(file).map_err(unreadable)?;
    if !about.is_file() || about.len() > FILE_BYTES_MAX {
        return Err(unreadable(io::Error::other(
            "not a regular file of at most 64 MiB",
        )));
    }
    std::fs::read(file).map_err(unreadable)
}
