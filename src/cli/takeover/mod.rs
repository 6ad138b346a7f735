//! `falconer takeover`: migrates from a running ZooKeeper ensemble to Falconer. Each new server
//! follows the old ensemble (`link`), proxies clients to it (`relay`) and serves control requests
//! (`control`). The other subcommands send those requests to all new servers (`new`). The old
//! ensemble's data and configuration are never changed.

mod channel;
mod control;
mod curator;
mod link;
mod new;
mod old;
mod plan;
mod process;
mod relay;
mod report;
mod scan;
mod settings;
mod shadow;
mod status;
mod store;
mod switch;

use crate::Exit;
use crate::output::print;
use crate::terminal::LineWidth;
use clap::{Args, Subcommand};
use falconer_config::{ConfigSources, EnsembleConfig, LoadedSettings};
use falconer_host::escape::Escaped;
use falconer_runtime::logging::stderr_line;
use falconer_wire::members::Member;
use falconer_zookeeper::{ServingEnsemble, TakeoverMarker};
use new::{NewEnsembleArgs, is_served, status_command};
use serde::{Deserialize, Serialize};
use status::{RESTART_ADVICE, obstacles, still_shadowing, table};
use std::collections::BTreeSet;
use std::time::Duration;

/// Timeout for each step of a control request.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(1);

/// Migrate from a running ZooKeeper ensemble.
#[derive(Args, Debug)]
pub struct Takeover {
    #[command(subcommand)]
    step: TakeoverCommand,
}

#[derive(Subcommand, Debug)]
enum TakeoverCommand {
    Shadow(shadow::ShadowArgs),
    /// Show the replication status of the new servers and any problems.
    Status(NewEnsembleArgs),
    /// List everything that prevents a switch.
    Check(NewEnsembleArgs),
    Switch(switch::SwitchArgs),
    /// Abort an interrupted switch; the new servers resume following the old ensemble.
    Abort(NewEnsembleArgs),
}

/// A control request to a shadow server. Unless noted otherwise, the response is a
/// [`StepResponse`].
#[derive(Clone, Copy, Serialize, Deserialize, Debug)]
enum ControlRequest {
    /// Return the server's [`status::ShadowStatus`]. Every release knows this name, so that a
    /// mismatch of releases is reported as such.
    #[serde(rename = "Standing")]
    Status,
    /// Return a [`status::ShadowInspection`].
    Inspect,
    /// Join this switch attempt.
    Begin { attempt: i64 },
    /// Write the tree to disk while the old ensemble still serves, and log the transactions after
    /// it.
    Checkpoint { attempt: i64 },
    /// Send this marker request to the old leader, and wait for it to come back.
    Mark { mark: TakeoverMarker, attempt: i64 },
    /// Write the remaining transactions up to this attempt's barrier.
    Write { attempt: i64 },
    /// Durably commit to serving the history with this chain hash. Once a majority has done so, the
    /// switch cannot be undone.
    Seal { attempt: i64, chain: u128 },
    /// Start the server, and respond once it serves; a majority has committed.
    Open { attempt: i64, chain: u128 },
    /// Leave the attempt and follow the old ensemble again, if still possible. Returns the
    /// resulting [`falconer_zookeeper::CutoverState`]. `decided` means that the attempt is
    /// known to have failed, so even a committed server may leave it.
    Release { attempt: i64, decided: bool },
}

/// The outcome of a step. `Checkpoint` and `Write` return the chain hash of what they wrote.
type StepResponse = Result<Option<u128>, String>;

type TakeoverFailure = (Exit, String);

fn failed(error: impl ToString) -> TakeoverFailure {
    (Exit::Failed, error.to_string())
}

/// Runs a `takeover` subcommand. `status` and `check` exit with 0 only if they find no problems.
pub(crate) fn run(takeover: &Takeover) -> Exit {
    let done = match &takeover.step {
        TakeoverCommand::Shadow(shadow) => shadow.run(),
        TakeoverCommand::Status(new) => new.status(),
        TakeoverCommand::Check(new) => new.check(),
        TakeoverCommand::Switch(switch) => switch.run(),
        TakeoverCommand::Abort(new) => new.abort(),
    };
    done.unwrap_or_else(|(exit, text)| {
        stderr_line!("{text}");
        exit
    })
}

/// Loads a new server's configuration and its ensemble section.
fn load(sources: &ConfigSources) -> Result<(LoadedSettings, EnsembleConfig), TakeoverFailure> {
    let loaded = falconer_config::load_with(sources, &Default::default())
        .map_err(|error| (Exit::Usage, error.to_string()))?;
    let ensemble = loaded.config.ensemble.clone().ok_or_else(|| {
        let what = "no servers are listed (server.N); for a single server, list it and set \
                    standaloneEnabled=false";
        (
            Exit::Usage,
            format!(
                "{}: {what}",
                sources.file.clone().unwrap_or_default().display()
            ),
        )
    })?;
    Ok((loaded, ensemble))
}

impl NewEnsembleArgs {
    fn status(&self) -> Result<Exit, TakeoverFailure> {
        let new = self.load()?;
        let found = new.survey();
        let (text, problems) = match new.done(&found) {
            Some(done) => (done + "\n", still_shadowing(&found)),
            None => (table(&found), obstacles(&found)),
        };
        let width = LineWidth::of_stdout();
        print(
            text + &problems
                .iter()
                .map(|problem| format!("\n! {}\n", width.wrap(&Escaped(problem).to_string(), 2)))
                .collect::<String>(),
            Exit::Clean,
        );
        Ok(if problems.is_empty() {
            Exit::Clean
        } else {
            Exit::Failed
        })
    }

    fn check(&self) -> Result<Exit, TakeoverFailure> {
        let plan = plan::plan(&self.load()?).map_err(|problems| failed(problems.join("\n")))?;
        for note in &plan.findings.notes {
            stderr_line!("note: {note}");
        }
        print(plan.to_string(), Exit::Clean);
        Ok(if plan.findings.warnings.is_empty() {
            Exit::Clean
        } else {
            Exit::Failed
        })
    }

    fn abort(&self) -> Result<Exit, TakeoverFailure> {
        let new = self.load()?;
        let found = new.survey();
        // A started server cannot be released, and only its directory shows whether it has served.
        if !new.started_servers(&found).is_empty() {
            let outcome = if new.done(&found).is_some() {
                ServingEnsemble::New
            } else {
                ServingEnsemble::Unknown
            };
            return Err(failed(cannot_roll_back_message(
                outcome,
                &new.client_addresses(&found),
            )));
        }
        let attempts: BTreeSet<i64> = found
            .iter()
            .filter_map(|found| found.status.as_ref().ok()?.cutover.attempt())
            .collect();
        let mut outcome = new.serving_ensemble(&found);
        for attempt in attempts {
            outcome = new.end(attempt);
        }
        if outcome != ServingEnsemble::Old {
            return Err(failed(cannot_roll_back_message(
                outcome,
                &new.client_addresses(&found),
            )));
        }
        print(
            "the new servers are following the old ensemble again; restart any old servers that \
             were stopped\n",
            Exit::Clean,
        );
        Ok(Exit::Clean)
    }
}

/// Explains why the old servers must not be restarted. `addresses` are the new servers' client
/// addresses.
fn cannot_roll_back_message(outcome: ServingEnsemble, addresses: &[String]) -> String {
    if outcome == ServingEnsemble::New || is_served(addresses) {
        return format!(
            "too late to roll back: the new servers are serving clients or are about to. DO NOT \
             START THE OLD SERVERS: they will not have the new writes. Check the new servers with \
             {}",
            status_command(addresses)
        );
    }
    format!(
        "the new servers may still start serving: too few of them respond, or another switch is \
         in progress. DO NOT START THE OLD SERVERS until `falconer takeover abort` succeeds. \
         `falconer takeover status` lists the new servers that do not respond. {RESTART_ADVICE}"
    )
}

/// Formats a server's id and peer address for messages.
fn server_name(server: &Member) -> String {
    format!(
        "server {} ({}:{})",
        server.id, server.host, server.peer_port
    )
}
