//! Collects the status of all servers of an ensemble. Any one server supplies the membership, and
//! the status of the peers that it is connected to. For Apache ZooKeeper, the status is limited to
//! what `srvr` reports.

use crate::peer::queries::{PEER_STATUS_WAIT, PeerResponse};
use falconer_admin::findings::{SurveyError, SurveyedServer};
use falconer_admin::membership::{self, ListedServer};
use falconer_admin::report::EnsembleReport;
use falconer_admin::status::ServerStatus;
use falconer_auth::tls::meaning;
use falconer_client::blocking::four_letters::query;
use falconer_config::fourletter::PEER_STATUS;
use rustls::ClientConfig;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

pub const CLIENT_PORT: u16 = 2181;
/// The record type and major version with which a TLS server rejects plain text.
const TLS_ALERT: &str = "\x15\x03";
/// Round trips after connecting: a TLS handshake, the command, and the server's own query to its
/// peers.
const ROUND_TRIPS: u32 = 4;

/// The timeout for a server that may be busy. Its admin thread has a low priority.
pub const BUSY_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the other members wait to be queried while a named server does not respond.
const STRAGGLER_WAIT: Duration = Duration::from_millis(100);
/// The time that a query gets even if earlier ones have used up the timeout.
const LATE_QUERY_TIMEOUT: Duration = Duration::from_millis(450);
/// How often a query is repeated because a load balancer has passed it to another server.
const REPEATS_MAX: usize = 16;
/// The connections that one query may open, and the longest wait before the next: see [`hedged`].
const ATTEMPTS_MAX: u32 = 3;
const HEDGE_DELAY_MAX: Duration = Duration::from_secs(1);

/// Connection options for a survey.
#[derive(Clone)]
pub struct SurveyOptions {
    /// Timeout for each server.
    pub patience: Duration,
    /// `None` is plain text.
    pub tls: Option<Arc<ClientConfig>>,
}

impl SurveyOptions {
    /// Returns the options for a later step of a survey, so that the timeouts do not add up.
    fn remaining_since(&self, start: Instant) -> SurveyOptions {
        let left = self.patience.saturating_sub(start.elapsed());
        SurveyOptions {
            patience: left.max(LATE_QUERY_TIMEOUT).min(self.patience),
            tls: self.tls.clone(),
        }
    }
}

pub(crate) type PeerStatuses = BTreeMap<u16, PeerResponse<ServerStatus>>;

/// Queries the servers at `addresses`, and then the other members that they report.
pub fn survey(addresses: &[String], options: &SurveyOptions) -> EnsembleReport {
    let start = Instant::now();
    thread::scope(|scope| {
        let (sender, arrivals) = mpsc::channel();
        for (index, address) in addresses.iter().enumerate() {
            let sender = sender.clone();
            scope.spawn(move || _ = sender.send((index, ask_named(address, options))));
        }
        drop(sender);

        // The members are queried while a frozen server runs into its timeout. If it does respond,
        // the report is made again.
        let mut responses = BTreeMap::new();
        let mut report = EnsembleReport::default();
        for first in &arrivals {
            let soon = std::iter::from_fn(|| arrivals.recv_timeout(STRAGGLER_WAIT).ok());
            let arrived: Vec<_> = std::iter::once(first).chain(soon).collect();
            let has_news = arrived.iter().any(|(_, seen)| seen.status.is_some());
            responses.extend(arrived);
            if has_news || report.listed.is_empty() {
                let known = responses.values().cloned().collect();
                report = complete(known, &options.remaining_since(start));
                report.span_ms = start.elapsed().as_millis() as u64;
            }
        }
        report
    })
}

/// Like [`survey`], but gives a server that may only be busy a second chance of [`BUSY_TIMEOUT`].
pub fn survey_patiently(addresses: &[String], options: &SurveyOptions) -> EnsembleReport {
    let first = survey(addresses, options);
    let busy = maybe_busy(&first);
    if busy.is_empty() {
        return first;
    }

    let options = &SurveyOptions {
        patience: BUSY_TIMEOUT,
        tls: options.tls.clone(),
    };
    let start = Instant::now();
    let (mut second, at_client_ports) = thread::scope(|scope| {
        let direct =
            scope.spawn(|| in_parallel(busy, |seen| ask(seen.id, seen.address.clone(), options)));
        (
            survey(addresses, options),
            direct.join().expect("status requests do not panic"),
        )
    });

    for direct in at_client_ports
        .into_iter()
        .filter(|seen| seen.status.is_some())
    {
        let is_same = |seen: &&mut SurveyedServer| seen.id == direct.id && has_timed_out(seen);
        if let Some(seen) = second.servers.iter_mut().find(is_same) {
            second.silent_on_link.push(direct.id);
            *seen = direct;
        }
    }
    second.span_ms = start.elapsed().as_millis() as u64;
    second
}

/// Returns the servers that have timed out, except those to which the others have lost their links.
pub fn maybe_busy(report: &EnsembleReport) -> Vec<&SurveyedServer> {
    let statuses = || {
        report
            .servers
            .iter()
            .filter_map(|seen| seen.status.as_ref())
    };
    let link_lists = || statuses().filter_map(|status| status.links.as_ref());
    let is_lost =
        |id| link_lists().next().is_some() && link_lists().all(|links| !links.contains(&id));
    let servers = report.servers.iter();
    servers
        .filter(|seen| has_timed_out(seen) && !is_lost(seen.id))
        .collect()
}

fn has_timed_out(seen: &SurveyedServer) -> bool {
    seen.error == Some(SurveyError::TimedOut)
}

/// Queries the members that are missing from `servers`.
pub fn complete(servers: Vec<SurveyedServer>, options: &SurveyOptions) -> EnsembleReport {
    complete_with(servers, options, |reporter| ask_peers(reporter, options))
}

/// The reporter waits only [`PEER_STATUS_WAIT`] for its peers, so a longer timeout repeats the query.
///
/// A slow peer is not queried at its client port. There, a server that has just been partitioned
/// from the others would still look healthy.
fn ask_peers(reporter: &SurveyedServer, options: &SurveyOptions) -> Option<PeerStatuses> {
    let deadline = Instant::now() + options.patience;
    let ask_once = || -> Option<PeerStatuses> {
        let address = reporter.address.clone();
        let own_options = options.clone();
        let query = move || four_letters(&address, &PEER_STATUS, deadline, &own_options);
        let response = hedged(options.patience, query).ok()?;
        serde_json::from_str(&response).ok()
    };
    let mut peers = ask_once();

    // Behind a load balancer, another server may have responded, which does not list itself.
    let links = reporter
        .status
        .iter()
        .flat_map(|status| status.links.iter().flatten());
    for _ in 0..REPEATS_MAX {
        let is_known = |id| peers.as_ref().is_some_and(|peers| peers.contains_key(id));
        if links.clone().all(is_known) {
            break;
        }
        if let Some(more) = ask_once() {
            peers.get_or_insert_default().extend(more);
        }
    }

    let mut peers = peers?;
    while peers.values().any(PeerResponse::has_timed_out)
        && Instant::now() + PEER_STATUS_WAIT < deadline
        && let Some(repeated) = ask_once()
    {
        peers.retain(|_, response| !response.has_timed_out());
        for (id, response) in repeated {
            peers.entry(id).or_insert(response);
        }
    }
    Some(peers)
}

/// Adds the members that are missing from `responses`. `ask_peers` returns the status of the peers
/// that one of them is connected to, or `None` if that server cannot tell. The remaining members
/// are queried at their client ports.
pub(crate) fn complete_with(
    mut responses: Vec<SurveyedServer>,
    survey_options: &SurveyOptions,
    ask_peers: impl FnOnce(&SurveyedServer) -> Option<PeerStatuses>,
) -> EnsembleReport {
    let start = Instant::now();
    let servers = || responses.iter();
    let members = servers()
        .filter_map(|seen| Some((seen, seen.status.as_ref()?)))
        .filter(|(_, status)| !status.membership.is_empty());
    let Some((reporter, status)) = members.min_by_key(|(_, status)| !status.serving) else {
        return EnsembleReport {
            servers: responses,
            ..EnsembleReport::default()
        };
    };
    let listed = membership::servers(&status.membership);
    let port = port_of(&reporter.address);
    let via = reporter.id;
    // A server that has reported its id is not queried again, even if it was reached at another
    // address.
    let missing: Vec<&ListedServer> = listed
        .iter()
        .filter(|server| servers().all(|seen| seen.id != server.id || seen.status.is_none()))
        .collect();
    let peers = if missing.is_empty() {
        None
    } else {
        ask_peers(reporter)
    };
    let reporter_address = listed
        .iter()
        .find(|server| server.id == via)
        .map(|server| client_address(server, port));
    let survey_one = |server: &ListedServer| {
        let id = server.id;
        let address = client_address(server, port);
        // `None` if the reporter cannot tell, and `Some(None)` if it has no link to the server.
        // A linked server is missing from `peers` if a load balancer passed the query to it.
        let is_linked = status.links.iter().flatten().any(|link| *link == id);
        let over_link = peers
            .as_ref()
            .map(|peers| peers.get(&id).cloned())
            .filter(|response| response.is_some() || !is_linked);
        let error = match over_link {
            Some(Some(PeerResponse::Value(status))) => {
                let address = client_address(
                    server,
                    status
                        .client_port
                        .filter(|_| survey_options.tls.is_none())
                        .unwrap_or(port),
                );
                return SurveyedServer {
                    id,
                    address,
                    status: Some(status),
                    error: None,
                };
            }
            Some(Some(response)) if response.has_timed_out() => SurveyError::TimedOut,
            Some(Some(PeerResponse::Failed(error))) => SurveyError::Other(error),
            _ => match (
                ask(id, address.clone(), &survey_options.remaining_since(start)),
                server.client_address.is_some(),
            ) {
                (seen, _) if seen.id == id && seen.status.is_some() => return seen,
                (
                    SurveyedServer {
                        error: Some(error), ..
                    },
                    is_listed,
                ) if over_link == Some(None) || (over_link.is_none() && is_listed) => error,
                _ if over_link == Some(None) => {
                    SurveyError::Other(format!("not connected to server {via}"))
                }
                _ => SurveyError::Unknown(
                    "status unknown: its client address is not listed or not reachable".into(),
                ),
            },
        };
        // The guessed client address may be that of another server on the same host.
        let is_taken =
            server.client_address.is_none() && Some(&address) == reporter_address.as_ref();
        let address = if is_taken {
            server.peer_address.clone()
        } else {
            address
        };
        SurveyedServer {
            id,
            address,
            status: None,
            error: Some(error),
        }
    };
    let others = in_parallel(missing, survey_one);
    // A member that did not respond at the given address is in `others`.
    responses.retain(|seen| seen.status.is_some());
    responses.extend(others);
    responses.sort_by_key(|seen| seen.id);
    responses.dedup_by_key(|seen| seen.id);
    EnsembleReport {
        servers: responses,
        listed,
        ..EnsembleReport::default()
    }
}

/// Calls `request` for each item on a thread of its own.
pub(crate) fn in_parallel<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    request: impl Fn(I) -> T + Sync,
) -> Vec<T> {
    thread::scope(|scope| {
        let threads: Vec<_> = items
            .into_iter()
            .map(|item| scope.spawn(|| request(item)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("status requests do not panic"))
            .collect()
    })
}

/// Returns the client address of member `id`. `port` is assumed if the member lists none.
pub(crate) fn listed_address(membership: &str, id: u16, port: u16) -> Option<String> {
    membership::servers(membership)
        .iter()
        .find(|server| server.id == id)
        .map(|server| client_address(server, port))
}

/// Returns a member's client address. A missing or wildcard host is taken from the peer address,
/// and a missing port from `port`.
fn client_address(server: &ListedServer, port: u16) -> String {
    let host = server
        .peer_address
        .rsplit_once(':')
        .map_or("", |(host, _)| host);
    match server
        .client_address
        .as_deref()
        .and_then(|address| address.rsplit_once(':'))
    {
        Some(("0.0.0.0" | "[::]" | "", port)) => format!("{host}:{port}"),
        Some((own, port)) => format!("{own}:{port}"),
        None => format!("{host}:{port}"),
    }
}

pub fn port_of(address: &str) -> u16 {
    address
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse().ok())
        .unwrap_or(CLIENT_PORT)
}

/// Runs `query`, and runs it again beside the first while that is slow, because a load balancer may
/// have passed the connection to a dead server. Returns the first success, or the first attempt's
/// error. `query` must end by itself.
fn hedged<T: Send + 'static>(
    timeout: Duration,
    query: impl FnOnce() -> io::Result<T> + Clone + Send + 'static,
) -> io::Result<T> {
    let delay = (timeout / (ATTEMPTS_MAX + 1)).min(HEDGE_DELAY_MAX);
    let (sender, results) = mpsc::channel();
    for attempt in 0..ATTEMPTS_MAX {
        let sender = sender.clone();
        let query = query.clone();
        thread::spawn(move || {
            let result = query();
            // A later attempt has less time, and may exceed a connection limit.
            if result.is_ok() || attempt == 0 {
                _ = sender.send(result);
            }
        });
        if let Ok(result) = results.recv_timeout(delay) {
            return result;
        }
    }

    drop(sender);
    results.recv().expect("the first attempt sends its result")
}

/// Queries an address that the user has named, which may be that of a load balancer.
fn ask_named(address: &str, options: &SurveyOptions) -> SurveyedServer {
    let deadline = Instant::now() + options.patience;
    let own_address = address.to_owned();
    let own_options = options.clone();
    let query = move || status_by(&own_address, deadline, &own_options);
    surveyed(0, address.into(), hedged(options.patience, query))
}

fn ask(id: u16, address: String, survey_options: &SurveyOptions) -> SurveyedServer {
    let response = status(&address, survey_options);
    surveyed(id, address, response)
}

fn surveyed(id: u16, address: String, response: io::Result<ServerStatus>) -> SurveyedServer {
    match response {
        Ok(status) => SurveyedServer {
            id: status.id,
            address,
            status: Some(status),
            error: None,
        },
        Err(error) => SurveyedServer {
            id,
            address,
            status: None,
            error: Some(classify(&error)),
        },
    }
}

pub fn describe_error(error: &io::Error) -> String {
    classify(error).to_string()
}

fn classify(error: &io::Error) -> SurveyError {
    let inner = error.get_ref();
    if let Some(known) = inner.and_then(|inner| inner.downcast_ref::<SurveyError>()) {
        return known.clone();
    }
    if let Some(tls) = inner.and_then(|inner| inner.downcast_ref()) {
        return SurveyError::Tls(meaning(tls));
    }
    match error.kind() {
        ErrorKind::ConnectionRefused => SurveyError::Refused,
        ErrorKind::TimedOut | ErrorKind::WouldBlock => SurveyError::TimedOut,
        ErrorKind::BrokenPipe | ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof => {
            SurveyError::Closed
        }
        _ => SurveyError::Other(error.to_string()),
    }
}

pub fn status(address: &str, survey_options: &SurveyOptions) -> io::Result<ServerStatus> {
    let deadline = Instant::now() + survey_options.patience;
    status_by(address, deadline, survey_options)
}

fn status_by(
    address: &str,
    deadline: Instant,
    survey_options: &SurveyOptions,
) -> io::Result<ServerStatus> {
    for _ in 0..REPEATS_MAX {
        let own = four_letters(address, b"stts", deadline, survey_options)?;
        if let Ok(status) = serde_json::from_str(&own) {
            return Ok(status);
        }

        let theirs = four_letters(address, b"srvr", deadline, survey_options)?;
        let Some(first_line) = theirs.lines().next() else {
            break;
        };
        // Every Falconer knows `stts`, so a limit or a load balancer closed the first connection.
        // The few fields of `srvr` would make any ensemble look healthy.
        let was_closed = own.is_empty() && first_line.contains("-falconer-");
        if !was_closed {
            return ServerStatus::of_srvr(&theirs).ok_or_else(|| io::Error::other(first_line));
        }
    }
    Err(io::Error::other(SurveyError::Closed))
}

/// Sends a four-letter command with its argument. The response is empty if the server does not know
/// the command.
pub fn four_letters(
    address: &str,
    question: &[u8],
    deadline: Instant,
    survey_options: &SurveyOptions,
) -> io::Result<String> {
    let left = || {
        Some(deadline.saturating_duration_since(Instant::now()))
            .filter(|left| !left.is_zero())
            .ok_or(ErrorKind::TimedOut)
    };
    let has_port = address
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let full = if has_port {
        address.to_owned()
    } else {
        format!("{address}:{CLIENT_PORT}")
    };
    let started = Instant::now();
    let stream = connect(&full, left()?)?;
    // Connecting takes one round trip, so a distant server gets that much longer for each of the
    // others.
    let timeout = left().unwrap_or_default() + ROUND_TRIPS * started.elapsed();
    let host = full
        .rsplit_once(':')
        .map_or(&*full, |(host, _)| host)
        .trim_matches(['[', ']']);
    match query(stream, survey_options.tls.as_ref(), host, question, timeout)? {
        response if response.starts_with(TLS_ALERT) => Err(io::Error::other(SurveyError::Tls(
            "this port requires TLS: pass --tls-ca".into(),
        ))),
        response => Ok(response),
    }
}

/// Connects to the first address of `HOST:PORT` that accepts, within `timeout` for all of them.
pub fn connect(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    let sockets: Vec<_> = address.to_socket_addrs()?.collect();
    let mut failure = io::Error::new(ErrorKind::NotFound, "the name has no address");
    for socket in &sockets {
        match TcpStream::connect_timeout(socket, timeout / sockets.len() as u32) {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_addresses_are_derived_from_the_membership() {
        let text = "server.1=zk1:2888:3888:participant;0.0.0.0:2191\n\
                    server.2=zk2:2888:3888:participant;10.0.0.2:2192\nserver.3=[::1]:1:2:observer";
        let found: Vec<String> = membership::servers(text)
            .iter()
            .map(|server| client_address(server, 2199))
            .collect();
        assert_eq!(found, ["zk1:2191", "10.0.0.2:2192", "[::1]:2199"]);
        assert_eq!(
            (
                listed_address(text, 1, 2199).as_deref(),
                listed_address(text, 4, 2199)
            ),
            (Some("zk1:2191"), None)
        );
    }

    #[test]
    fn an_unreachable_server_reports_connection_refused() {
        let found = survey(
            &["127.0.0.1:1".into()],
            &SurveyOptions {
                patience: Duration::from_secs(5),
                tls: None,
            },
        );
        assert_eq!(
            (found.servers.len(), found.servers[0].error.clone()),
            (1, Some(SurveyError::Refused))
        );
    }
}
