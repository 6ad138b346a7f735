//! The file `CHECKPOINT.identities`, which records who has read a feed up to its checkpoint.
//!
//! A feed omits the changes that its consumer may not read. With fewer identities than before, the
//! checkpoint would pass those changes for good.

use super::checkpoint::{failed, replace};
use crate::access::ClientSettings;
use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::storage::new_data_dir::random;
use falconer_auth::digest::DigestAlgorithm;
use falconer_host::escape::Escaped;
use falconer_wire::request::Request;
use falconer_wire::response::Response;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

/// Bytes of a password's salted hash that are kept. They tell two passwords apart, and are too few
/// to confirm a guess.
const CHECK_BYTES: usize = 2;

#[derive(Serialize, Deserialize)]
struct IdentityRecord {
    salt: String,
    /// `digest:USER:CHECK`, or `SCHEME:NAME`.
    identities: BTreeSet<String>,
}

/// Fails if a resumed consumer lacks a recorded identity. Otherwise records the present ones.
pub(super) fn check_and_record(
    checkpoint: &Path,
    access: &ClientSettings,
    timeout_s: u32,
    is_resuming: bool,
) -> Result<(), CliError> {
    let file = checkpoint.with_added_extension("identities");
    let earlier = if is_resuming { read(&file)? } else { None };
    let salt = match &earlier {
        Some(earlier) => earlier.salt.clone(),
        None => format!("{:032x}", random().map_err(|error| failed(&file, error))?),
    };
    let mut identities = verified_identities(access, timeout_s)?;
    let passwords = access
        .auth
        .iter()
        .filter_map(|auth| auth.strip_prefix("digest:"));
    identities.extend(passwords.map(|credentials| digest_identity(credentials, &salt)));

    if let Some(earlier) = earlier
        && let Some(missing) = earlier.identities.difference(&identities).next()
    {
        return Err(lacks(missing, &file));
    }
    replace(&file, &IdentityRecord { salt, identities }).map_err(|error| failed(&file, error))
}

fn read(file: &Path) -> Result<Option<IdentityRecord>, CliError> {
    match std::fs::read(file) {
        Ok(text) => serde_json::from_slice(&text).map_err(|error| failed(file, error)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed(file, error)),
    }
}

/// Returns the identities that the server has verified, which a new password or certificate keeps.
fn verified_identities(
    access: &ClientSettings,
    timeout_s: u32,
) -> Result<BTreeSet<String>, CliError> {
    let mut connection = ClientConnection::open(access, timeout_s)?;
    let reply = connection.call(&Request::WhoAmI, "whoami");
    connection.close();
    let reply = reply?;
    let Response::Identities(identities) = reply.response()? else {
        unreachable!("the reply to whoAmI")
    };
    let verified = identities
        .iter()
        .filter(|(scheme, _)| matches!(&**scheme, "sasl" | "x509"));
    Ok(verified
        .map(|(scheme, name)| format!("{scheme}:{name}"))
        .collect())
}

fn digest_identity(credentials: &str, salt: &str) -> String {
    // Credentials without a colon are all password.
    let user = credentials.split_once(':').map_or("", |(user, _)| user);
    let sha256 = DigestAlgorithm::named("SHA-256").expect("a known algorithm");
    let hash = sha256.of(format!("{salt}{credentials}").as_bytes());
    let check: [u8; CHECK_BYTES] = *hash.first_chunk().expect("a hash is longer");
    format!("digest:{user}:{:04x}", u16::from_be_bytes(check))
}

fn lacks(identity: &str, file: &Path) -> CliError {
    let what = match identity
        .strip_prefix("digest:")
        .and_then(|id| id.rsplit_once(':'))
    {
        Some((user, _)) => format!("the earlier password of digest:{}", Escaped(user)),
        None => format!("the identity {}", Escaped(identity)),
    };
    CliError::Usage(format!(
        "cannot resume without {what}: changes that only it may read would be skipped. To accept \
         that, delete {}",
        file.display()
    ))
}
