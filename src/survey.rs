//! Asks all servers of an ensemble at once how they are, over the ports that clients use: any one of them says who the others
//! are. Works against a plain ZooKeeper as far as `srvr` goes.
//! Refuses to wait for anybody longer than told, and to judge (`admin::findings` does).

use crate::admin::api::Told;
use crate::admin::findings::Seen;
use crate::admin::membership::{self, ListedServer};
use crate::admin::status::ServerStatus;
use crate::tls::meaning;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use serde::de::DeserializeOwned;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

const CLIENT_PORT: u16 = 2181;
/// An answer is a page; what is longer comes from something else.
const ANSWER_BYTES_MAX: u64 = 16 << 20;

/// How servers are asked.
#[derive(Clone)]
pub struct Manner {
    /// For each of them.
    pub patience: Duration,
    /// None: in plain text.
    pub tls: Option<Arc<ClientConfig>>,
}

/// What was found.
pub struct Survey {
    pub servers: Vec<Seen>,
    /// As the servers have it; empty for a server alone, and for a plain ZooKeeper.
    pub listed: Vec<ListedServer>,
}

/// Asks the servers at these addresses, and then those that they name.
pub fn survey(addresses: &[String], manner: &Manner) -> Survey {
    complete(ask_all(addresses.iter().map(|address| (0, address.clone())).collect(), manner), manner)
}

/// Asks all others that the servers found so far name.
pub fn complete(mut servers: Vec<Seen>, manner: &Manner) -> Survey {
    let told = servers.iter().find_map(|seen| Some((seen, seen.status.as_ref()?)).filter(|(_, status)| !status.membership.is_empty()));
    let Some((teller, status)) = told else { return Survey { servers, listed: Vec::new() } };
    let listed = membership::servers(&status.membership);
    let port = port_of(&teller.address);
    // One that says who it is needs not be asked again, whatever address it was found at.
    let is_known = |server: &ListedServer| servers.iter().any(|seen| seen.id == server.id);
    let others: Vec<_> = listed.iter().filter(|server| !is_known(server)).map(|server| (server.id, client_address(server, port))).collect();
    // Those that were asked and did not answer are among the others, if they are listed.
    servers.retain(|seen| seen.status.is_some());
    servers.extend(ask_all(others, manner));
    servers.sort_by_key(|seen| seen.id);
    servers.dedup_by_key(|seen| seen.id);
    Survey { servers, listed }
}

/// What the other servers of an ensemble say to a word of ours that is answered in JSON, each with its number. `question`: the word and
/// what follows it; `port` is where our own clients connect.
pub fn ask_others<T: DeserializeOwned + Send>(membership: &str, own: u16, port: u16, question: &[u8], manner: &Manner) -> Told<T> {
    let others = membership::servers(membership).into_iter().filter(|server| server.id != own);
    let ask = |address: String| {
        let answer = four_letters(&address, question, Instant::now() + manner.patience, manner).map_err(|error| describe_error(&error))?;
        serde_json::from_str(&answer).map_err(|_| answer.lines().next().unwrap_or("it does not know this question").to_owned())
    };
    thread::scope(|scope| {
        let asked: Vec<_> = others.map(|server| (server.id, scope.spawn(move || ask(client_address(&server, port))))).collect();
        asked.into_iter().map(|(id, thread)| (id, thread.join().expect("asking does not panic"))).collect()
    })
}

/// Where clients find the server with this number, if it is listed; `port` as above.
pub fn listed_address(membership: &str, id: u16, port: u16) -> Option<String> {
    membership::servers(membership).iter().find(|server| server.id == id).map(|server| client_address(server, port))
}

/// Where clients find a listed server: the list may leave out the address, and the port if it is the same everywhere.
fn client_address(server: &ListedServer, port: u16) -> String {
    let host = server.peer_address.rsplit_once(':').map_or("", |(host, _)| host);
    match server.client_address.as_deref().and_then(|address| address.rsplit_once(':')) {
        Some(("0.0.0.0" | "[::]" | "", port)) => format!("{host}:{port}"),
        Some((own, port)) => format!("{own}:{port}"),
        None => format!("{host}:{port}"),
    }
}

pub(crate) fn port_of(address: &str) -> u16 {
    address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(CLIENT_PORT)
}

fn ask_all(servers: Vec<(u16, String)>, manner: &Manner) -> Vec<Seen> {
    thread::scope(|scope| {
        let asked: Vec<_> = servers.into_iter().map(|(id, address)| scope.spawn(move || ask(id, address, manner))).collect();
        asked.into_iter().map(|thread| thread.join().expect("asking does not panic")).collect()
    })
}

fn ask(id: u16, address: String, manner: &Manner) -> Seen {
    let answer = status(&address, manner);
    let (status, error) = match answer {
        Ok(status) => (Some(status), None),
        Err(error) => (None, Some(describe_error(&error))),
    };
    let id = status.as_ref().map_or(id, |status| status.id);
    Seen { id, address, status, error }
}

pub(crate) fn describe_error(error: &io::Error) -> String {
    if let Some(error) = error.get_ref().and_then(|inner| inner.downcast_ref()) {
        return meaning(error);
    }
    match error.kind() {
        ErrorKind::ConnectionRefused => "nothing listens there".into(),
        ErrorKind::TimedOut | ErrorKind::WouldBlock => "no answer in time".into(),
        _ => error.to_string(),
    }
}

pub(crate) fn status(address: &str, manner: &Manner) -> io::Result<ServerStatus> {
    let deadline = Instant::now() + manner.patience;
    let own = four_letters(address, b"stts", deadline, manner)?;
    if let Ok(status) = serde_json::from_str(&own) {
        return Ok(status);
    }
    let theirs = four_letters(address, b"srvr", deadline, manner)?;
    ServerStatus::of_srvr(&theirs).ok_or_else(|| io::Error::other(theirs.lines().next().unwrap_or("it closes the connection").to_owned()))
}

/// What a server answers to a four-letter word and what follows it; empty if it does not know it.
pub fn four_letters(address: &str, question: &[u8], deadline: Instant, manner: &Manner) -> io::Result<String> {
    let left = || Some(deadline.saturating_duration_since(Instant::now())).filter(|left| !left.is_zero()).ok_or(ErrorKind::TimedOut);
    let has_port = address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let full = if has_port { address.to_owned() } else { format!("{address}:{CLIENT_PORT}") };
    let mut stream = connect(&full, left()?)?;
    stream.set_write_timeout(Some(left()?))?;
    stream.set_read_timeout(Some(left()?))?;
    let Some(config) = &manner.tls else { return talk(&mut stream, question) };
    let host = full.rsplit_once(':').map_or(&*full, |(host, _)| host).trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    talk(&mut StreamOwned::new(ClientConnection::new(config.clone(), name).map_err(io::Error::other)?, stream), question)
}

/// Connects to the first address of `HOST:PORT` that accepts, within `timeout` for all of them.
pub(crate) fn connect(address: &str, timeout: Duration) -> io::Result<TcpStream> {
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

fn talk(stream: &mut (impl Read + Write), question: &[u8]) -> io::Result<String> {
    stream.write_all(question)?;
    let mut answer = Vec::new();
    match stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer) {
        Err(error) if !matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof) => Err(error),
        _ => Ok(String::from_utf8_lossy(&answer).into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_clients_find_a_server() {
        let text = "server.1=zk1:2888:3888:participant;0.0.0.0:2191\nserver.2=zk2:2888:3888:participant;10.0.0.2:2192\nserver.3=[::1]:1:2:observer";
        let found: Vec<String> = membership::servers(text).iter().map(|server| client_address(server, 2199)).collect();
        assert_eq!(found, ["zk1:2191", "10.0.0.2:2192", "[::1]:2199"]);
        assert_eq!((listed_address(text, 1, 2199).as_deref(), listed_address(text, 4, 2199)), (Some("zk1:2191"), None));
    }

    #[test]
    fn nobody_there_is_said_in_words() {
        let found = survey(&["127.0.0.1:1".into()], &Manner { patience: Duration::from_secs(5), tls: None });
        assert_eq!((found.servers.len(), found.servers[0].error.as_deref()), (1, Some("nothing listens there")));
    }
}
