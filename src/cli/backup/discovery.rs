//! Finds a server's admin port through its client port, and decides whether two ports belong to one
//! ensemble.
//!
//! Both rest on the status that a server reports to the four-letter command `stts`, which needs no
//! whitelist entry. A reported address is only a hint: behind port forwarding it can lead to
//! another server, so the caller compares the status of both ports.

use super::endpoint::AdminEndpoint;
use crate::error::CliError;
use crate::tls_options::host;
use falconer_admin::status::{AdminListener, ServerStatus};
use falconer_runtime::survey::{self, SurveyOptions};
use rustls::ClientConfig;
use std::net::{IpAddr, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

/// The value of `--server`.
pub(super) struct ClientPorts {
    addresses: Vec<String>,
    /// Empty, or a path without a trailing slash.
    chroot: String,
    tls: Option<Arc<ClientConfig>>,
    timeout: Duration,
}

/// A Falconer server as seen on its client port.
pub(super) struct ClientPortStatus {
    pub address: String,
    pub status: ServerStatus,
    over_tls: bool,
}

impl ClientPorts {
    pub(super) fn new(
        server: &str,
        tls: Option<Arc<ClientConfig>>,
        timeout: Duration,
    ) -> Result<ClientPorts, CliError> {
        let (list, chroot) = server.split_at(server.find('/').unwrap_or(server.len()));
        let addresses: Vec<String> = list
            .split(',')
            .map(str::trim)
            .filter(|address| !address.is_empty())
            .map(Into::into)
            .collect();
        if addresses.is_empty() {
            return Err(CliError::Usage("--server: HOST:PORT is missing".into()));
        }
        Ok(ClientPorts {
            addresses,
            chroot: chroot.trim_end_matches('/').into(),
            tls,
            timeout,
        })
    }

    pub(super) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    pub(super) fn chroot(&self) -> &str {
        &self.chroot
    }

    pub(super) fn reaches_falconer(&self) -> bool {
        self.addresses
            .iter()
            .any(|address| self.status(address).is_ok())
    }

    pub(super) fn status(&self, address: &str) -> Result<ClientPortStatus, CliError> {
        let request = |tls| {
            survey::status(
                address,
                &SurveyOptions {
                    patience: self.timeout,
                    tls,
                },
            )
        };
        let (status, over_tls) = match request(self.tls.clone()) {
            Ok(status) => Ok((status, self.tls.is_some())),
            // TLS may be meant for the admin port alone. `stts` carries no secret, and
            // `admin_port` then insists on HTTPS.
            Err(error) if self.tls.is_some() => request(None)
                .map(|status| (status, false))
                .map_err(|_| error),
            Err(error) => Err(error),
        }
        .map_err(|error| {
            CliError::NoServer(format!("{address}: {}", survey::describe_error(&error)))
        })?;
        if !status.version.contains("falconer") {
            return Err(CliError::Failed(format!(
                "{address} is an Apache ZooKeeper server; this command needs Falconer's admin port"
            )));
        }
        Ok(ClientPortStatus {
            address: address.into(),
            status,
            over_tls,
        })
    }

    /// Returns the endpoint of the admin port that `server` reports.
    pub(super) fn admin_port(&self, server: &ClientPortStatus) -> Result<AdminEndpoint, CliError> {
        let address = &server.address;
        let name = host(&server.address);
        let is_local = is_local(name);
        let on_same_host = |port: u16| {
            if name.contains(':') {
                format!("[{name}]:{port}")
            } else {
                format!("{name}:{port}")
            }
        };
        // With TLS configured, credentials never cross the network in plain text.
        let allows_plain = self.tls.is_none() || (is_local && server.over_tls);
        let Some(AdminListener {
            enabled,
            address: bound,
            https,
            https_only,
        }) = server.status.admin
        else {
            return Err(CliError::Failed(format!(
                "{address} does not report its admin port; name it with --http"
            )));
        };
        if !enabled {
            return Err(CliError::Failed(format!(
                "{address}: the admin port is disabled; set admin.enableServer=true (admin.enabled)"
            )));
        }
        let Some(bound) = bound else {
            let remedy = "if another process occupies it, change admin.serverPort (admin.port) \
                          and restart the server";
            return Err(CliError::NoServer(format!(
                "{address}: the admin port is not open; {remedy}"
            )));
        };
        if bound.ip().is_loopback() && !is_local {
            let remedy = "run this command there, change admin.serverAddress (admin.address), or \
                          name a tunnel with --http";
            return Err(CliError::Failed(format!(
                "{address}: the admin port listens only on {bound} of that host; {remedy}"
            )));
        }
        if https_only && self.tls.is_none() {
            return Err(CliError::Usage(format!(
                "{address}: the admin port requires HTTPS; add --tls-ca"
            )));
        }
        if !https && !allows_plain {
            let remedy = format!(
                "enable HTTPS on it, or accept plain text with --http http://{}",
                on_same_host(bound.port())
            );
            return Err(CliError::Failed(format!(
                "{address}: TLS was requested, but the admin port has none; {remedy}"
            )));
        }
        let target = if bound.ip().is_unspecified() {
            on_same_host(bound.port())
        } else {
            bound.to_string()
        };
        let tls = self.tls.as_ref().filter(|_| https);
        Ok(AdminEndpoint::new(target, tls, name))
    }
}

/// Returns true if `name` resolves only to addresses of this host.
fn is_local(name: &str) -> bool {
    let is_ours = |ip: IpAddr| ip.is_loopback() || UdpSocket::bind((ip, 0)).is_ok();
    (name, 0)
        .to_socket_addrs()
        .is_ok_and(|mut addresses| addresses.all(|address| is_ours(address.ip())))
}

impl ClientPortStatus {
    /// Returns true if `admin` is the status of this very process, or of one of its peers.
    pub(super) fn is_same_ensemble(&self, admin: &ServerStatus) -> bool {
        is_same_process(&self.status, admin) || are_peers(&self.status, admin)
    }
}

pub(super) fn is_same_process(one: &ServerStatus, other: &ServerStatus) -> bool {
    one.instance_id.is_some() && one.instance_id == other.instance_id
}

/// Returns true for two different members of one ensemble. The cluster id alone is not enough: all
/// ensembles that were restored from one backup share it.
pub(super) fn are_peers(one: &ServerStatus, other: &ServerStatus) -> bool {
    let same_cluster = match (&one.cluster_id, &other.cluster_id) {
        (Some(one), Some(other)) => one == other,
        // A member that has just started empty has no cluster id yet.
        _ => one.leader == other.leader,
    };
    same_cluster
        && one.id != other.id
        && !one.membership.is_empty()
        && (&one.membership, one.epoch) == (&other.membership, other.epoch)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(server: &str, bound: &str) -> Result<String, String> {
        let admin = AdminListener {
            enabled: true,
            address: Some(bound.parse().unwrap()),
            ..AdminListener::default()
        };
        let status = ServerStatus {
            admin: Some(admin),
            ..ServerStatus::default()
        };
        let ports = ClientPorts::new(server, None, Duration::from_secs(1)).unwrap();
        let found = ports.admin_port(&ClientPortStatus {
            address: server.into(),
            status,
            over_tls: false,
        });
        found
            .map(|endpoint| endpoint.url)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn wildcard_and_loopback_addresses_are_relative_to_the_server() {
        assert_eq!(
            url("192.0.2.7:2181", "0.0.0.0:9000").unwrap(),
            "http://192.0.2.7:9000"
        );
        assert_eq!(
            url("[2001:db8::7]:2181", "[::]:9000").unwrap(),
            "http://[2001:db8::7]:9000"
        );
        assert_eq!(
            url("127.0.0.2:2181", "127.0.0.1:9000").unwrap(),
            "http://127.0.0.1:9000"
        );
        assert!(
            url("192.0.2.7:2181", "127.0.0.1:9000")
                .unwrap_err()
                .contains("listens only on 127.0.0.1:9000 of that host")
        );
    }

    #[test]
    fn ensembles_restored_from_one_backup_are_not_peers() {
        let member = |id, membership: &str| ServerStatus {
            id,
            cluster_id: Some("c".into()),
            membership: membership.into(),
            ..ServerStatus::default()
        };
        assert!(are_peers(
            &member(1, "production"),
            &member(2, "production")
        ));
        assert!(!are_peers(&member(1, "production"), &member(2, "staging")));
        assert!(!are_peers(&member(1, ""), &member(2, "")));
        assert!(!are_peers(
            &member(1, "same"),
            &ServerStatus {
                cluster_id: Some("d".into()),
                ..member(2, "same")
            }
        ));
    }
}
