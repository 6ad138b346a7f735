//! Control client for the new servers, as listed in one server's configuration. Queries their
//! status, sends them the steps of a switch, and ends attempts. No step of a switch waits for a
//! server that the outcome does not depend on.
//!
//! An attempt is reported as aborted only if no new server can ever start serving because of it.

use super::channel::{ControlChannel, ControlKey, ControlRole};
use super::old::host_and_port;
use super::status::{ShadowStatus, SurveyedShadow};
use super::{CONTROL_TIMEOUT, ControlRequest, StepResponse, TakeoverFailure, load, server_name};
use crate::Exit;
use clap::Args;
use falconer_admin::status::ServerStatus;
use falconer_config::{ConfigSources, EnsembleConfig, Settings};
use falconer_runtime::survey::{SurveyOptions, connect, survey};
use falconer_wire::members::{Member, Members};
use falconer_wire::zxid::Zxid;
use falconer_zookeeper::{CutoverState, ServingEnsemble};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

/// Timeout for a release request, which may have to wait for a server to make its commitment
/// durable.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments that identify the new servers.
#[derive(Args, Debug)]
pub(super) struct NewEnsembleArgs {
    /// Configuration file of any new server; it must list all of them.
    config: PathBuf,
}

impl NewEnsembleArgs {
    pub(super) fn load(&self) -> Result<NewEnsemble, TakeoverFailure> {
        let (loaded, ensemble) = load(&ConfigSources {
            file: Some(self.config.clone()),
            ..ConfigSources::default()
        })?;
        NewEnsemble::of(&loaded.config, &ensemble)
    }
}

/// Membership and control key of the new ensemble.
pub(super) struct NewEnsemble {
    pub members: Members,
    pub key: ControlKey,
}

/// The responses to a request that was sent to all servers in parallel.
pub(super) struct Responses<T> {
    /// By server id.
    pub received: BTreeMap<u16, Result<T, String>>,
    pending: Receiver<(u16, Result<T, String>)>,
}

impl<T> Responses<T> {
    /// Receives until the responses are `enough`, or every request has ended. Returns whether they
    /// are enough.
    pub(super) fn wait_until(&mut self, enough: impl Fn(&Responses<T>) -> bool) -> bool {
        while !enough(self) {
            let Ok((id, response)) = self.pending.recv() else {
                return false;
            };
            self.received.insert(id, response);
        }
        true
    }

    /// Receives the remaining responses for at most `grace`.
    pub(super) fn wait_for_rest(&mut self, grace: Duration) {
        let deadline = Instant::now() + grace;
        while let Ok((id, response)) = self
            .pending
            .recv_timeout(deadline.saturating_duration_since(Instant::now()))
        {
            self.received.insert(id, response);
        }
    }

    pub(super) fn success(&self, server: &Member) -> Option<&T> {
        self.received.get(&server.id)?.as_ref().ok()
    }
}

impl Responses<Option<u128>> {
    /// Describes the failures so far.
    pub(super) fn failures(&self, new: &NewEnsemble) -> Vec<String> {
        let failure = |server: &Member| {
            Some(format!(
                "new {}: {}",
                server_name(server),
                self.received.get(&server.id)?.as_ref().err()?
            ))
        };
        new.members.servers().iter().filter_map(failure).collect()
    }
}

impl NewEnsemble {
    pub(super) fn of(
        config: &Settings,
        ensemble: &EnsembleConfig,
    ) -> Result<NewEnsemble, TakeoverFailure> {
        let key = ControlKey::of(config).map_err(|text| (Exit::Usage, text))?;
        let own = ensemble.own().id;
        let port = config.client.port;
        Ok(NewEnsemble {
            members: ensemble.members().with_client_port(own, port),
            key,
        })
    }

    // ---- Control requests

    /// Sends the request from one thread per server. A thread that the caller stops waiting for
    /// ends by itself.
    fn broadcast<R, T>(
        &self,
        request: ControlRequest,
        timeout: Duration,
        outcome: fn(R) -> Result<T, String>,
    ) -> Responses<T>
    where
        R: DeserializeOwned + 'static,
        T: Send + 'static,
    {
        let (sender, pending) = mpsc::channel();
        for server in self.members.servers() {
            let server = server.clone();
            let key = self.key.clone();
            let sender = sender.clone();
            thread::spawn(move || {
                let response = call(&server, &key, request, timeout)
                    .map_err(describe_error)
                    .and_then(outcome);
                drop(sender.send((server.id, response)));
            });
        }
        Responses {
            received: BTreeMap::new(),
            pending,
        }
    }

    /// Returns every server's response, in the order of the membership.
    pub(super) fn query_all<T: DeserializeOwned + Send + 'static>(
        &self,
        request: ControlRequest,
        timeout: Duration,
    ) -> Vec<(&Member, Result<T, String>)> {
        let mut responses = self.broadcast(request, timeout, Ok);
        responses.wait_until(|_| false);
        self.members
            .servers()
            .iter()
            .zip(responses.received.into_values())
            .collect()
    }

    pub(super) fn survey(&self) -> Vec<SurveyedShadow<'_>> {
        let responses = self.query_all::<ShadowStatus>(ControlRequest::Status, CONTROL_TIMEOUT);
        responses
            .into_iter()
            .map(|(member, status)| SurveyedShadow { member, status })
            .collect()
    }

    pub(super) fn send_step(
        &self,
        request: ControlRequest,
        timeout: Duration,
    ) -> Responses<Option<u128>> {
        self.broadcast(request, timeout, |response: StepResponse| response)
    }

    /// Waits until a majority has succeeded with the same result, and returns it. Returns `None` as
    /// soon as a majority has failed.
    pub(super) fn wait_for_majority(
        &self,
        responses: &mut Responses<Option<u128>>,
    ) -> Option<Option<u128>> {
        let agreed =
            |so_far: &Responses<Option<u128>>| {
                so_far.received.values().flatten().copied().find(|result| {
                    self.is_majority(|server| so_far.success(server) == Some(result))
                })
            };
        let is_possible = |so_far: &Responses<_>| {
            self.is_majority(|server| so_far.received.get(&server.id).is_none_or(Result::is_ok))
        };
        responses.wait_until(|so_far| agreed(so_far).is_some() || !is_possible(so_far));
        agreed(responses)
    }

    fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members
            .servers()
            .iter()
            .filter(|server| !server.observer)
    }

    fn is_majority(&self, holds: impl Fn(&Member) -> bool) -> bool {
        self.voters().filter(|server| holds(server)).count() > self.voters().count() / 2
    }

    // ---- Outcome of a switch

    /// Returns the known client addresses of the new servers.
    pub(super) fn client_addresses(&self, found: &[SurveyedShadow<'_>]) -> Vec<String> {
        let port = |found: &SurveyedShadow<'_>| {
            found
                .status
                .as_ref()
                .map_or(found.member.client_port, |status| Some(status.client_port))
        };
        found
            .iter()
            .filter_map(|found| Some(host_and_port(&found.member.host, port(found)?)))
            .collect()
    }

    /// Returns the status of the new servers that run `falconer serve` or have left the shadow
    /// mode.
    pub(super) fn started_servers(&self, found: &[SurveyedShadow<'_>]) -> Vec<ServerStatus> {
        if found.iter().all(|found| found.status.is_ok()) {
            Vec::new()
        } else {
            falconer_servers(&self.client_addresses(found))
        }
    }

    /// Returns a message for the user if the switch has already completed. A running server does
    /// not prove that, because an operator can start one at any time.
    pub(super) fn done(&self, found: &[SurveyedShadow<'_>]) -> Option<String> {
        let started = self.started_servers(found);
        // The new servers may be electing a leader. Only a seal or a leader gives a server data.
        let has_data = |server: &Member| {
            started
                .iter()
                .any(|status| status.id == server.id && status.zxid > Zxid::ZERO)
        };
        let is_sealed =
            |server: &Member| matches!(cutover_of(found, server), Some(CutoverState::Sealed(_)));
        let is_done = started.iter().any(|status| status.serving)
            || (!started.is_empty()
                && self.is_majority(|server| has_data(server) || is_sealed(server)));
        is_done.then(|| {
            let command = status_command(&self.client_addresses(found));
            format!("the switch is complete and the new servers are serving clients. Check them with {command}")
        })
    }

    /// Determines from the voters' cutover states which ensemble may serve.
    pub(super) fn serving_ensemble(&self, found: &[SurveyedShadow<'_>]) -> ServingEnsemble {
        self.decide(|server| cutover_of(found, server))
    }

    fn decide(&self, state: impl Fn(&Member) -> Option<CutoverState>) -> ServingEnsemble {
        ServingEnsemble::of(
            self.voters().count(),
            &self.voters().filter_map(state).collect::<Vec<_>>(),
        )
    }

    /// Aborts an attempt, unless a majority has already committed. The new servers then complete it
    /// by themselves.
    pub(super) fn end(&self, attempt: i64) -> ServingEnsemble {
        let outcome = self.release(attempt, false);
        if outcome == ServingEnsemble::Old {
            // A minority may have committed before the others were released.
            self.release(attempt, true);
        }
        outcome
    }

    fn release(&self, attempt: i64, decided: bool) -> ServingEnsemble {
        let mut responses = self.broadcast::<CutoverState, _>(
            ControlRequest::Release { attempt, decided },
            RELEASE_TIMEOUT,
            Ok,
        );
        let outcome = |so_far: &Responses<CutoverState>| {
            self.decide(|server| so_far.success(server).copied())
        };
        responses.wait_until(|so_far| outcome(so_far) != ServingEnsemble::Unknown);
        if decided {
            responses.wait_for_rest(CONTROL_TIMEOUT);
        }
        outcome(&responses)
    }
}

fn cutover_of(found: &[SurveyedShadow<'_>], server: &Member) -> Option<CutoverState> {
    Some(
        found
            .iter()
            .find(|found| found.member == server)?
            .status
            .as_ref()
            .ok()?
            .cutover,
    )
}

fn call<T: DeserializeOwned>(
    server: &Member,
    key: &ControlKey,
    request: ControlRequest,
    timeout: Duration,
) -> io::Result<T> {
    let stream = connect(
        &host_and_port(&server.host, server.peer_port),
        CONTROL_TIMEOUT,
    )?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(CONTROL_TIMEOUT))?;
    let mut channel = ControlChannel::open(stream, key, ControlRole::Client)?;
    channel.send(&request)?;
    channel.receive()
}

/// Returns true if a Falconer server is serving clients at any of these addresses.
pub(super) fn is_served(addresses: &[String]) -> bool {
    falconer_servers(addresses)
        .iter()
        .any(|status| status.serving)
}

/// Returns the status of the Falconer servers at these addresses. ZooKeeper servers report neither
/// an id nor a clock.
fn falconer_servers(addresses: &[String]) -> Vec<ServerStatus> {
    let found = survey(
        addresses,
        &SurveyOptions {
            patience: CONTROL_TIMEOUT,
            tls: None,
        },
    );
    found
        .servers
        .into_iter()
        .filter_map(|seen| seen.status)
        .filter(|status| status.id > 0 || status.now_ms > 0)
        .collect()
}

pub(super) fn status_command(addresses: &[String]) -> String {
    let quoted: Vec<String> = addresses.iter().map(falconer_wire::shell::quote).collect();
    format!("`falconer status --server {}`", quoted.join(","))
}

fn describe_error(error: io::Error) -> String {
    match error.kind() {
        ErrorKind::ConnectionRefused => "connection refused".into(),
        ErrorKind::TimedOut | ErrorKind::WouldBlock => "timed out".into(),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset => {
            "connection closed (the server may have already taken over)".into()
        }
        ErrorKind::InvalidData => "it runs a different release than this command".into(),
        _ => error.to_string(),
    }
}
