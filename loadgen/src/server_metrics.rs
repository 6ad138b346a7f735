//! Collects a server's own metrics from `mntr` and `/metrics`. Names and values are reported
//! unchanged.

use crate::security::Security;
use crate::server::Server;
use falconer_client::blocking::four_letters;
use falconer_client::blocking::http::HttpTarget;
use rustls::ClientConfig;
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Metric values by name.
pub(crate) type ServerMetrics = BTreeMap<String, f64>;

/// Sends a four-letter command. Returns `None` if the server does not respond or the command is not
/// whitelisted.
pub(crate) fn four_letters(server: &Server, security: &Security, word: &str) -> Option<String> {
    let socket = TcpStream::connect_timeout(&server.address, RESPONSE_TIMEOUT).ok()?;
    let tls = security.tls.as_ref();
    four_letters::query(socket, tls, &server.host, word.as_bytes(), RESPONSE_TIMEOUT)
        .ok()
        .filter(|response| !response.contains("not in the whitelist") && !response.is_empty())
}

/// Returns the metrics of `mntr`; empty if they are unavailable.
pub(crate) fn from_mntr(server: &Server, security: &Security) -> ServerMetrics {
    parse(&four_letters(server, security, "mntr").unwrap_or_default())
}

/// An HTTP server that has `/metrics`.
pub(crate) struct MetricsPage {
    pub server: Server,
    /// The settings for HTTPS, and the name that the certificate must have.
    tls: Option<(Arc<ClientConfig>, String)>,
}

impl MetricsPage {
    pub(crate) fn plain(server: &Server) -> MetricsPage {
        let server = server.clone();
        MetricsPage { server, tls: None }
    }

    /// Returns the metrics, with labels as part of the names; empty if they are unavailable.
    pub(crate) fn read(&self) -> ServerMetrics {
        parse(&http_get(self, "/metrics").unwrap_or_default())
    }
}

fn http_get(page: &MetricsPage, path: &str) -> Option<String> {
    let target = HttpTarget {
        socket: page.server.address,
        host: &page.server.name(),
        tls: page.tls.as_ref(),
        connect_timeout: RESPONSE_TIMEOUT,
        response_timeout: RESPONSE_TIMEOUT,
        stall_timeout: RESPONSE_TIMEOUT,
    };
    let response = target.get(path).ok()?;
    if response.status() != 200 {
        return None;
    }
    response.into_body().into_text().ok()
}

/// Returns the admin port of a Falconer server that does not allow `mntr`. It is on the same host,
/// and must prove to be the same process.
pub(crate) fn find_metrics_page(server: &Server, security: &Security) -> Option<MetricsPage> {
    // ZooKeeper logs an error for a command that it does not know.
    if !from_mntr(server, security).is_empty()
        || !four_letters(server, security, "srvr")?.contains("falconer")
    {
        return None;
    }
    let status: Value = serde_json::from_str(&four_letters(server, security, "stts")?).ok()?;
    let bound: SocketAddr = status["admin"]["address"].as_str()?.parse().ok()?;
    if !bound.ip().is_unspecified() && bound.ip() != server.address.ip() {
        return None;
    }
    let has_https = status["admin"]["https"] == true;
    let tls = security.tls.clone().filter(|_| has_https);
    let page = MetricsPage {
        server: Server {
            address: SocketAddr::new(server.address.ip(), bound.port()),
            ..server.clone()
        },
        tls: tls.map(|config| (config, server.host.clone())),
    };
    let theirs: Value = serde_json::from_str(&http_get(&page, "/statusz")?).ok()?;
    (theirs["instance_id"].as_str()? == status["instance_id"]).then_some(page)
}

/// Returns "io_uring" or "epoll", if the server tells.
pub(crate) fn io_backend(server: &Server, security: &Security) -> Option<String> {
    let status: Value = serde_json::from_str(&four_letters(server, security, "stts")?).ok()?;
    status["io_backend"].as_str().map(String::from)
}

/// Parses one name and value per line, separated by spaces or a tab. Skips values that are not
/// finite numbers.
fn parse(text: &str) -> ServerMetrics {
    let line = |line: &str| {
        let (name, value) = line.trim().rsplit_once([' ', '\t'])?;
        let value: f64 = value.parse().ok()?;
        (!name.starts_with('#') && value.is_finite()).then(|| (name.trim().to_string(), value))
    };
    text.lines().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numeric_values_are_parsed() {
        let text = "zk_version\t3.9.3-c2\nzk_znode_count\t5\nzk_avg_latency\t0.25\n# HELP x y\n\
                    x{quantile=\"0.5\",} NaN\ny{a=\"b c\"} 7\n";
        let names: Vec<_> = parse(text).into_iter().collect();
        assert_eq!(
            names,
            [
                ("y{a=\"b c\"}".to_string(), 7.0),
                ("zk_avg_latency".to_string(), 0.25),
                ("zk_znode_count".to_string(), 5.0)
            ]
        );
    }
}
