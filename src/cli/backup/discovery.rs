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
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

/// Tried for release 0.1.0, which does not report its admin port.
const DEFAULT_ADMIN_PORT: u16 = 8080;
/// A start time is the difference of two clocks that are both rounded to milliseconds.
const START_TOLERANCE_MS: u64 = 2;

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

/// A server as seen on its admin port.
pub(super) struct AdminPortStatus {
    pub status: ServerStatus,
    /// Known only for release 0.1.0, where it helps to identify the process.
    pub client_port: Option<u16>,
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
            // `admin_ports` then insists on HTTPS.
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

    /// Returns the endpoints at which the admin port of `server` may be, most likely first.
    pub(super) fn admin_ports(
        &self,
        server: &ClientPortStatus,
    ) -> Result<Vec<AdminEndpoint>, CliError> {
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
            let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, DEFAULT_ADMIN_PORT)).to_string();
            let mut addresses: Vec<String> = is_local
                .then_some(loopback)
                .into_iter()
                .chain([on_same_host(DEFAULT_ADMIN_PORT)])
                .collect();
            addresses.dedup();
            let schemes = self
                .tls
                .iter()
                .map(Some)
                .chain(allows_plain.then_some(None));
            return Ok(schemes
                .flat_map(|tls| {
                    addresses
                        .iter()
                        .map(move |address| AdminEndpoint::new(address.clone(), tls, name))
                })
                .collect());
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
        Ok(vec![AdminEndpoint::new(
            target,
            self.tls.as_ref().filter(|_| https),
            name,
        )])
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
    /// Returns true if `admin` is this very process. Release 0.1.0 has no instance id and is
    /// recognised by start time and client port.
    pub(super) fn is_same_process(&self, admin: &AdminPortStatus) -> bool {
        let ours = &self.status;
        let theirs = &admin.status;
        if ours.instance_id.is_some() || theirs.instance_id.is_some() {
            return ours.instance_id == theirs.instance_id;
        }
        let started_ms =
            |status: &ServerStatus| status.now_ms.saturating_sub_unsigned(status.uptime_ms);
        // The admin port does not report the TLS port.
        let same_port = self.over_tls || admin.client_port == Some(survey::port_of(&self.address));
        same_port
            && (ours.id, &ours.membership) == (theirs.id, &theirs.membership)
            && started_ms(ours).abs_diff(started_ms(theirs)) <= START_TOLERANCE_MS
    }

    pub(super) fn is_same_ensemble(&self, admin: &AdminPortStatus) -> bool {
        self.is_same_process(admin) || are_peers(&self.status, &admin.status)
    }
}

/// Returns true for two different members of one ensemble. The cluster id alone is not enough: all
/// ensembles that were restored from one backup share it.
pub(super) fn are_peers(one: &ServerStatus, other: &ServerStatus) -> bool {
    let same_cluster = match (&one.cluster_id, &other.cluster_id) {
        (Some(one), Some(other)) => one == other,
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

    fn urls(server: &str, bound: &str) -> Result<Vec<String>, String> {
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
        let found = ports.admin_ports(&ClientPortStatus {
            address: server.into(),
            status,
            over_tls: false,
        });
        found
            .map(|found| found.into_iter().map(|endpoint| endpoint.url).collect())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn wildcard_and_loopback_addresses_are_relative_to_the_server() {
        assert_eq!(
            urls("192.0.2.7:2181", "0.0.0.0:9000").unwrap(),
            ["http://192.0.2.7:9000"]
        );
        assert_eq!(
            urls("[2001:db8::7]:2181", "[::]:9000").unwrap(),
            ["http://[2001:db8::7]:9000"]
        );
        assert_eq!(
            urls("127.0.0.2:2181", "127.0.0.1:9000").unwrap(),
            ["http://127.0.0.1:9000"]
        );
        assert!(
            urls("192.0.2.7:2181", "127.0.0.1:9000")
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
