//! The shared secret that authenticates the servers of an ensemble. It does not print, and a short
//! or world-readable one is rejected.
//!
//! While a file with the same name plus `.old` exists, its secret is accepted from peers too. This
//! allows a rolling rotation.

use falconer_client::config::error::{ConfigError, ConfigLocation};
use falconer_wire::shell;
use std::fmt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Minimum length that makes the secret infeasible to guess.
const BYTES_MIN: usize = 32;
/// A longer file is assumed to be the wrong one.
const BYTES_MAX: usize = 4096;
/// File mode bits for users other than the owner and the group.
const OTHERS: u32 = 0o007;

/// A shared secret, without the file's trailing line endings.
#[derive(Clone, PartialEq, Eq)]
pub struct PeerSecretConfig {
    bytes: Vec<u8>,
    old: Option<Vec<u8>>,
}

impl PeerSecretConfig {
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the previous secret, if the `.old` file exists.
    pub fn old_bytes(&self) -> Option<&[u8]> {
        self.old.as_deref()
    }

    /// Reads `file`. `named_at` is the location of the setting, for error messages.
    pub(crate) fn read(
        file: &Path,
        named_at: &ConfigLocation,
    ) -> Result<PeerSecretConfig, ConfigError> {
        let mut old = file.as_os_str().to_owned();
        old.push(".old");
        let old = Some(PathBuf::from(old)).filter(|file| file.exists());
        Ok(PeerSecretConfig {
            bytes: read(file, named_at)?,
            old: old.map(|file| read(&file, named_at)).transpose()?,
        })
    }
}

fn read(file: &Path, named_at: &ConfigLocation) -> Result<Vec<u8>, ConfigError> {
    let unreadable = |error| ConfigError::Unreadable {
        file: file.to_owned(),
        error,
    };
    let refuse = |what: String| {
        Err(ConfigError::Refused {
            place: named_at.clone(),
            what: format!("the peer secret {} {what}", file.display()),
        })
    };
    let about = std::fs::metadata(file).map_err(unreadable)?;
    if !about.is_file() {
        return refuse("is not a file".into());
    }
    if about.permissions().mode() & OTHERS != 0 {
        return refuse(format!(
            "is accessible to all users; run `chmod o= {}`",
            shell::quote(file.display())
        ));
    }
    if about.len() > BYTES_MAX as u64 {
        return refuse(format!("is longer than {BYTES_MAX} bytes"));
    }
    let mut bytes = std::fs::read(file).map_err(unreadable)?;
    while bytes.last().is_some_and(|b| matches!(b, b'\n' | b'\r')) {
        bytes.pop();
    }
    if bytes.len() < BYTES_MIN {
        let remedy = format!(
            "run `(umask 077; head -c 32 /dev/urandom | base64 > {})` and copy the file to every server",
            shell::quote(file.display())
        );
        return refuse(format!(
            "has {} bytes but needs at least {BYTES_MIN}; {remedy}",
            bytes.len()
        ));
    }
    Ok(bytes)
}

impl fmt::Debug for PeerSecretConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(not shown)")
    }
}
