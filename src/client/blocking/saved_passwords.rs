//! The passwords of a client configuration file that names its servers. They belong to those
//! hosts: a `digest` password crosses the wire as it is, and any server can ask for it.

use crate::SaslLogin;
use crate::address::{host, split_chroot};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

/// The default has no passwords.
#[derive(Clone, Default)]
pub struct SavedPasswords {
    file: PathBuf,
    hosts: Vec<String>,
    pub(super) auth: Vec<String>,
    pub(super) sasl: Option<SaslLogin>,
}

/// Saved passwords were left out, because a host is not one of theirs.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "not sending the passwords in {}, because it does not name the host {host}; to authenticate \
     there, pass the credentials as options, or another file with --client-config",
    file.display()
)]
pub struct PasswordsWithheld {
    file: PathBuf,
    host: String,
}

impl SavedPasswords {
    /// Takes the passwords among the credentials of `file`, whose `server` is `servers`.
    pub(super) fn new(
        file: &Path,
        servers: &str,
        auth: &[String],
        sasl: Option<&SaslLogin>,
    ) -> SavedPasswords {
        // This scheme has no secret, and keeps a command out of the wrong ensemble.
        let passwords = auth.iter().filter(|auth| !auth.starts_with("ensemble:"));
        SavedPasswords {
            file: file.into(),
            hosts: hosts(servers).map(canonical).collect(),
            auth: passwords.cloned().collect(),
            sasl: sasl
                .filter(|login| matches!(login, SaslLogin::Password { .. }))
                .cloned(),
        }
    }

    /// Fails if there are passwords, and one of `servers` must not get them.
    pub(super) fn check(&self, servers: &str) -> Result<(), PasswordsWithheld> {
        if self.auth.is_empty() && self.sasl.is_none() {
            return Ok(());
        }
        match hosts(servers).find(|host| !self.hosts.contains(&canonical(host))) {
            Some(host) => Err(PasswordsWithheld {
                file: self.file.clone(),
                host: host.into(),
            }),
            None => Ok(()),
        }
    }
}

/// Returns the hosts of `HOST:PORT,...[/CHROOT]`.
fn hosts(servers: &str) -> impl Iterator<Item = &str> {
    let (list, _) = split_chroot(servers);
    list.split(',')
        .map(str::trim)
        .filter(|server| !server.is_empty())
        .map(host)
}

/// Returns one spelling of a host. No name is resolved, so a name server cannot add a host.
fn canonical(host: &str) -> String {
    match host.parse::<IpAddr>().map(|address| address.to_canonical()) {
        Ok(IpAddr::V4(Ipv4Addr::LOCALHOST) | IpAddr::V6(Ipv6Addr::LOCALHOST)) => "localhost".into(),
        Ok(address) => address.to_string(),
        Err(_) => host.to_ascii_lowercase(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_go_to_any_port_of_the_named_hosts() {
        let servers = "zk1:2181, [2001:db8::1]:2181,localhost/app";
        let auth = ["digest:a:b".to_owned()];
        let saved = SavedPasswords::new(Path::new("client.toml"), servers, &auth, None);
        for own in ["ZK1", "zk1:1/other", "[2001:db8:0::1]:2,zk1", "127.0.0.1:3"] {
            assert_eq!(saved.check(own), Ok(()), "{own}");
        }
        for other in ["zk2", "zk1,zk2", "zk1.example.com", "127.0.0.2", "zk2/zk1"] {
            assert!(saved.check(other).is_err(), "{other}");
        }
    }
}
