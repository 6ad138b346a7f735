//! Control client for the new servers, as listed in one server's configuration. Queries their status, sends them the steps of a switch, and
//! ends attempts.
//!
//! An attempt is reported as aborted only if no new server can ever start serving because of it.

use super::channel::{ControlChannel, ControlKey, ControlRole};
use super::standing::{ShadowStatus, SurveyedShadow};
use super::{CONTROL_TIMEOUT, ControlRequest, TakeoverFailure, load};
use crate::Exit;
use clap::Args;
use falconer_core::zookeeper::{CutoverState, ServingEnsemble};
use falconer_runtime::admin::status::ServerStatus;
use falconer_runtime::config::{Config, EnsembleConfig};
use falconer_runtime::survey::{SurveyOptions, survey};
use falconer_wire::members::{Member, Members};
use serde::de::DeserializeOwned;
use std::io::{self, ErrorKind};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

/// Timeout for a release request, which may have to wait for a server to make its commitment durable.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments that identify the new servers.
#[derive(Args, Debug)]
pub struct NewEnsembleArgs {
    /// Configuration file of any new server; it must list all of them.
    config: PathBuf,
}

impl NewEnsembleArgs {
    pub fn load(&self) -> Result<NewEnsemble, TakeoverFailure> {
        let (config, ensemble) = load(&self.config)?;
        NewEnsemble::of(&config, &ensemble)
    }
}

/// Membership and control key of the new ensemble.
pub struct NewEnsemble {
    pub members: Members,
    pub key: ControlKey,
}

impl NewEnsemble {
    pub fn of(config: &Config, ensemble: &EnsembleConfig) -> Result<NewEnsemble, TakeoverFailure> {
        let key = ControlKey::of(config).map_err(|text| (Exit::Usage, text))?;
        let (own, port) = (ensemble.own().id, config.client.port);
        Ok(NewEnsemble { members: ensemble.members().with_client_port(own, port), key })
    }

    // ---- Control requests

    fn send_request<T: DeserializeOwned>(&self, member: &Member, question: &ControlRequest, patience: Duration) -> io::Result<T> {
        let address = (member.host.as_str(), member.peer_port).to_socket_addrs()?.next().ok_or(ErrorKind::NotFound)?;
        let stream = TcpStream::connect_timeout(&address, CONTROL_TIMEOUT)?;
        stream.set_read_timeout(Some(patience))?;
        stream.set_write_timeout(Some(CONTROL_TIMEOUT))?;
        let mut channel = ControlChannel::open(stream, &self.key, ControlRole::Asking)?;
        channel.send(question)?;
        channel.receive()
    }

    /// Sends the request to all servers in parallel.
    fn send_request_to_all<T: DeserializeOwned + Send>(
        &self,
        question: &ControlRequest,
        patience: Duration,
    ) -> Vec<(&Member, Result<T, String>)> {
        thread::scope(|scope| {
            let ask = |member| scope.spawn(move || (member, self.send_request(member, question, patience).map_err(describe_error)));
            let asked: Vec<_> = self.members.servers().iter().map(ask).collect();
            asked.into_iter().map(|thread| thread.join().expect("the request thread does not panic")).collect()
        })
    }

    pub fn survey(&self) -> Vec<SurveyedShadow<'_>> {
        let asked = self.send_request_to_all::<ShadowStatus>(&ControlRequest::Standing, CONTROL_TIMEOUT);
        asked.into_iter().map(|(member, standing)| SurveyedShadow { member, standing }).collect()
    }

    /// Sends a request whose response is success or an error message.
    pub fn tell(&self, member: &Member, question: &ControlRequest) -> Result<(), String> {
        self.send_request::<Result<(), String>>(member, question, CONTROL_TIMEOUT).map_err(describe_error)?
    }

    pub fn tell_all(&self, question: &ControlRequest, patience: Duration) -> Vec<(&Member, Result<(), String>)> {
        let told = self.send_request_to_all::<Result<(), String>>(question, patience);
        told.into_iter().map(|(member, answer)| (member, answer.and_then(|done| done))).collect()
    }

    /// Returns true if `holds` is true for a majority of the voters.
    pub fn is_most(&self, holds: impl Fn(&Member) -> bool) -> bool {
        let voters = || self.members.servers().iter().filter(|server| !server.observer);
        voters().filter(|server| holds(server)).count() > voters().count() / 2
    }

    // ---- Outcome of a switch

    /// Returns the known client addresses of the new servers.
    pub fn client_addresses(&self, found: &[SurveyedShadow<'_>]) -> Vec<String> {
        let port =
            |found: &SurveyedShadow<'_>| found.standing.as_ref().map_or(found.member.client_port, |standing| Some(standing.client_port));
        found.iter().filter_map(|found| Some(format!("{}:{}", found.member.host, port(found)?))).collect()
    }

    /// Returns a message for the user if the switch has already completed.
    pub fn done(&self, found: &[SurveyedShadow<'_>]) -> Option<String> {
        let addresses = self.client_addresses(found);
        // Any role counts, since the new servers may be electing a leader.
        let is_done = found.iter().any(|found| found.standing.is_err()) && any_server(&addresses, |_| true);
        is_done.then(|| {
            format!("the switch is complete and the new servers are serving clients. Check them with {}", status_command(&addresses))
        })
    }

    /// Determines from the voters' cutover states which ensemble may serve.
    pub fn right<'m>(&self, vows: impl IntoIterator<Item = (&'m Member, Option<CutoverState>)>) -> ServingEnsemble {
        let voters = self.members.servers().iter().filter(|server| !server.observer).count();
        let vows: Vec<CutoverState> = vows.into_iter().filter(|(server, _)| !server.observer).filter_map(|(_, vow)| vow).collect();
        ServingEnsemble::of(voters, &vows)
    }

    /// Aborts an attempt, or completes it if a majority has already committed.
    pub fn end(&self, attempt: i64) -> ServingEnsemble {
        let right = self.release(attempt, false);
        match right {
            // A minority may have committed before the others were released.
            ServingEnsemble::Old => drop(self.release(attempt, true)),
            // The `switch` command may have been interrupted before its last step.
            ServingEnsemble::New => drop(self.tell_all(&ControlRequest::Open { attempt }, CONTROL_TIMEOUT)),
            ServingEnsemble::Unknown => {}
        }
        right
    }

    fn release(&self, attempt: i64, decided: bool) -> ServingEnsemble {
        let answers = self.send_request_to_all::<CutoverState>(&ControlRequest::Release { attempt, decided }, RELEASE_TIMEOUT);
        self.right(answers.into_iter().map(|(server, vow)| (server, vow.ok())))
    }
}

/// Returns true if a Falconer server is serving clients at any of these addresses.
pub fn is_served(addresses: &[String]) -> bool {
    any_server(addresses, |status| status.serving)
}

/// Returns true if `holds` is true for any Falconer server. ZooKeeper servers are excluded because they report no id.
fn any_server(addresses: &[String], holds: impl Fn(&ServerStatus) -> bool) -> bool {
    let found = survey(addresses, &SurveyOptions { patience: CONTROL_TIMEOUT, tls: None });
    found.servers.iter().filter_map(|seen| seen.status.as_ref()).any(|status| status.id > 0 && holds(status))
}

pub fn status_command(addresses: &[String]) -> String {
    format!("`falconer status --server {}`", addresses.join(","))
}

fn describe_error(error: io::Error) -> String {
    match error.kind() {
        ErrorKind::ConnectionRefused => "connection refused".into(),
        ErrorKind::TimedOut | ErrorKind::WouldBlock => "timed out".into(),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset => "connection closed (the server may have already taken over)".into(),
        _ => error.to_string(),
    }
}
