//! Control client for the new servers, as listed in one server's configuration. Queries their status, sends them the steps of a switch, and
//! ends attempts.
//!
//! An attempt is reported as aborted only if no new server can ever start serving because of it.

use super::channel::{Channel, Key, Side};
use super::standing::{Found, Standing};
use super::{Failed, PATIENCE, Question, load};
use crate::Exit;
use clap::Args;
use falconer_core::zookeeper::{Right, Vow};
use falconer_runtime::admin::status::ServerStatus;
use falconer_runtime::config::{Config, EnsembleConfig};
use falconer_runtime::survey::{Manner, survey};
use falconer_wire::members::{Member, Members};
use serde::de::DeserializeOwned;
use std::io::{self, ErrorKind};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

/// Timeout for a release request, which may have to wait for a server to make its commitment durable.
const RELEASE_PATIENCE: Duration = Duration::from_secs(10);

/// Arguments that identify the new servers.
#[derive(Args, Debug)]
pub struct New {
    /// Configuration file of any new server; it must list all of them.
    config: PathBuf,
}

impl New {
    pub fn load(&self) -> Result<Servers, Failed> {
        let (config, ensemble) = load(&self.config)?;
        Servers::of(&config, &ensemble)
    }
}

/// Membership and control key of the new ensemble.
pub struct Servers {
    pub members: Members,
    pub key: Key,
}

impl Servers {
    pub fn of(config: &Config, ensemble: &EnsembleConfig) -> Result<Servers, Failed> {
        let key = Key::of(config).map_err(|text| (Exit::Usage, text))?;
        let (own, port) = (ensemble.own().id, config.client.port);
        Ok(Servers { members: ensemble.members().with_client_port(own, port), key })
    }

    // ---- Control requests

    fn ask<T: DeserializeOwned>(&self, member: &Member, question: &Question, patience: Duration) -> io::Result<T> {
        let address = (member.host.as_str(), member.peer_port).to_socket_addrs()?.next().ok_or(ErrorKind::NotFound)?;
        let stream = TcpStream::connect_timeout(&address, PATIENCE)?;
        stream.set_read_timeout(Some(patience))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        let mut channel = Channel::open(stream, &self.key, Side::Asking)?;
        channel.send(question)?;
        channel.receive()
    }

    /// Sends the request to all servers in parallel.
    fn ask_all<T: DeserializeOwned + Send>(&self, question: &Question, patience: Duration) -> Vec<(&Member, Result<T, String>)> {
        thread::scope(|scope| {
            let ask = |member| scope.spawn(move || (member, self.ask(member, question, patience).map_err(in_words)));
            let asked: Vec<_> = self.members.servers().iter().map(ask).collect();
            asked.into_iter().map(|thread| thread.join().expect("the request thread does not panic")).collect()
        })
    }

    pub fn survey(&self) -> Vec<Found<'_>> {
        let asked = self.ask_all::<Standing>(&Question::Standing, PATIENCE);
        asked.into_iter().map(|(member, standing)| Found { member, standing }).collect()
    }

    /// Sends a request whose response is success or an error message.
    pub fn tell(&self, member: &Member, question: &Question) -> Result<(), String> {
        self.ask::<Result<(), String>>(member, question, PATIENCE).map_err(in_words)?
    }

    pub fn tell_all(&self, question: &Question, patience: Duration) -> Vec<(&Member, Result<(), String>)> {
        let told = self.ask_all::<Result<(), String>>(question, patience);
        told.into_iter().map(|(member, answer)| (member, answer.and_then(|done| done))).collect()
    }

    /// Returns true if `holds` is true for a majority of the voters.
    pub fn is_most(&self, holds: impl Fn(&Member) -> bool) -> bool {
        let voters = || self.members.servers().iter().filter(|server| !server.observer);
        voters().filter(|server| holds(server)).count() > voters().count() / 2
    }

    // ---- Outcome of a switch

    /// Returns the known client addresses of the new servers.
    pub fn client_addresses(&self, found: &[Found<'_>]) -> Vec<String> {
        let port = |found: &Found<'_>| found.standing.as_ref().map_or(found.member.client_port, |standing| Some(standing.client_port));
        found.iter().filter_map(|found| Some(format!("{}:{}", found.member.host, port(found)?))).collect()
    }

    /// Returns a message for the user if the switch has already completed.
    pub fn done(&self, found: &[Found<'_>]) -> Option<String> {
        let addresses = self.client_addresses(found);
        // Any role counts, since the new servers may be electing a leader.
        let is_done = found.iter().any(|found| found.standing.is_err()) && any_server(&addresses, |_| true);
        is_done.then(|| {
            format!("the switch is complete and the new servers are serving clients. Check them with {}", status_command(&addresses))
        })
    }

    /// Determines from the voters' cutover states which ensemble may serve.
    pub fn right<'m>(&self, vows: impl IntoIterator<Item = (&'m Member, Option<Vow>)>) -> Right {
        let voters = self.members.servers().iter().filter(|server| !server.observer).count();
        let vows: Vec<Vow> = vows.into_iter().filter(|(server, _)| !server.observer).filter_map(|(_, vow)| vow).collect();
        Right::of(voters, &vows)
    }

    /// Aborts an attempt, or completes it if a majority has already committed.
    pub fn end(&self, attempt: i64) -> Right {
        let right = self.release(attempt, false);
        match right {
            // A minority may have committed before the others were released.
            Right::Old => drop(self.release(attempt, true)),
            // The `switch` command may have been interrupted before its last step.
            Right::New => drop(self.tell_all(&Question::Open { attempt }, PATIENCE)),
            Right::Unknown => {}
        }
        right
    }

    fn release(&self, attempt: i64, decided: bool) -> Right {
        let answers = self.ask_all::<Vow>(&Question::Release { attempt, decided }, RELEASE_PATIENCE);
        self.right(answers.into_iter().map(|(server, vow)| (server, vow.ok())))
    }
}

/// Returns true if a Falconer server is serving clients at any of these addresses.
pub fn is_served(addresses: &[String]) -> bool {
    any_server(addresses, |status| status.serving)
}

/// Returns true if `holds` is true for any Falconer server. ZooKeeper servers are excluded because they report no id.
fn any_server(addresses: &[String], holds: impl Fn(&ServerStatus) -> bool) -> bool {
    let found = survey(addresses, &Manner { patience: PATIENCE, tls: None });
    found.servers.iter().filter_map(|seen| seen.status.as_ref()).any(|status| status.id > 0 && holds(status))
}

pub fn status_command(addresses: &[String]) -> String {
    format!("`falconer status --server {}`", addresses.join(","))
}

fn in_words(error: io::Error) -> String {
    match error.kind() {
        ErrorKind::ConnectionRefused => "connection refused".into(),
        ErrorKind::TimedOut | ErrorKind::WouldBlock => "timed out".into(),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset => "connection closed (the server may have already taken over)".into(),
        _ => error.to_string(),
    }
}
