//! `falconer takeover`: migrates from a running ZooKeeper ensemble to Falconer. Each new server follows the old ensemble (`link`), proxies
//! clients to it (`relay`) and serves control requests (`channel`, `standing`). The other subcommands send those requests to all new
//! servers (`new`). The old ensemble's data and configuration are never changed.

mod channel;
mod link;
mod new;
mod old;
mod process;
mod relay;
mod report;
mod shadow;
mod standing;
mod switch;

use crate::Exit;
use crate::output::print;
use clap::{Args, Subcommand};
use falconer_core::zookeeper::{ServingEnsemble, TakeoverMarker};
use falconer_runtime::config::{self, Config, ConfigSources, EnsembleConfig};
use falconer_runtime::logging::tell_line;
use falconer_wire::members::Member;
use new::{NewEnsembleArgs, is_served, status_command};
use serde::{Deserialize, Serialize};
use standing::{obstacles, page};
use std::collections::BTreeSet;
use std::path::Path;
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

/// A control request to a shadow server. Unless noted otherwise, the response is `Result<(), String>`.
#[derive(Clone, Copy, Serialize, Deserialize, Debug)]
enum ControlRequest {
    /// Return the server's [`standing::Standing`].
    Standing,
    /// Join this switch attempt.
    Begin { attempt: i64 },
    /// Send this marker request to the old leader.
    Mark { mark: TakeoverMarker, attempt: i64 },
    /// Write the state at this attempt's barrier to disk.
    Write { attempt: i64 },
    /// Durably commit to serving. Once a majority has done so, the switch cannot be undone.
    Seal { attempt: i64 },
    /// Start serving; a majority has committed.
    Open { attempt: i64 },
    /// Leave the attempt and follow the old ensemble again, if still possible. Returns the resulting [`falconer_core::zookeeper::CutoverState`]. `decided`
    /// means that the attempt is known to have failed, so even a committed server may leave it.
    Release { attempt: i64, decided: bool },
}

type TakeoverFailure = (Exit, String);

fn failed(error: impl ToString) -> TakeoverFailure {
    (Exit::Failed, error.to_string())
}

/// Runs a `takeover` subcommand. `status` and `check` exit with 0 only if they find no problems.
pub fn run(takeover: &Takeover) -> Exit {
    let done = match &takeover.step {
        TakeoverCommand::Shadow(shadow) => shadow.run(),
        TakeoverCommand::Status(new) => new.status(),
        TakeoverCommand::Check(new) => new.check(),
        TakeoverCommand::Switch(switch) => switch.run(),
        TakeoverCommand::Abort(new) => new.abort(),
    };
    done.unwrap_or_else(|(exit, text)| {
        tell_line!("{text}");
        exit
    })
}

/// Loads a new server's configuration and its ensemble section.
fn load(file: &Path) -> Result<(Config, EnsembleConfig), TakeoverFailure> {
    let sources = ConfigSources { file: Some(file.to_path_buf()), ..ConfigSources::default() };
    let config = config::load(&sources).map_err(|error| (Exit::Usage, error.to_string()))?.config;
    let ensemble = config.ensemble.clone().ok_or_else(|| {
        let what = "no servers are listed (server.N); for a single server, list it and set standaloneEnabled=false";
        (Exit::Usage, format!("{}: {what}", file.display()))
    })?;
    Ok((config, ensemble))
}

impl NewEnsembleArgs {
    fn status(&self) -> Result<Exit, TakeoverFailure> {
        let new = self.load()?;
        let found = new.survey();
        let (text, wrong) = match new.done(&found) {
            Some(done) => (done + "\n", standing::left_behind(&found)),
            None => (page(&found), obstacles(&found)),
        };
        print(text + &wrong.iter().map(|what| format!("\n! {what}\n")).collect::<String>(), Exit::Clean);
        Ok(if wrong.is_empty() { Exit::Clean } else { Exit::Failed })
    }

    fn check(&self) -> Result<Exit, TakeoverFailure> {
        let new = self.load()?;
        match switch::plan(&new.survey(), &new) {
            Ok(plan) => {
                print(plan.to_string(), Exit::Clean);
                Ok(if plan.is_beyond_doubt() { Exit::Clean } else { Exit::Failed })
            }
            Err(wrong) => Err(failed(wrong.join("\nfalconer: "))),
        }
    }

    fn abort(&self) -> Result<Exit, TakeoverFailure> {
        let new = self.load()?;
        let found = new.survey();
        let vows = || found.iter().map(|found| (found.member, found.standing.as_ref().ok().map(|standing| standing.vow)));
        let attempts: BTreeSet<i64> = vows().filter_map(|(_, vow)| vow?.attempt()).collect();
        let mut right = new.right(vows());
        for attempt in attempts {
            right = new.end(attempt);
        }
        if right != ServingEnsemble::Old {
            return Err(failed(cannot_roll_back_message(right, &new.client_addresses(&found))));
        }
        print("the new servers are following the old ensemble again; restart any old servers that were stopped\n", Exit::Clean);
        Ok(Exit::Clean)
    }
}

/// Explains why the old servers must not be restarted. `addresses` are the new servers' client addresses.
fn cannot_roll_back_message(right: ServingEnsemble, addresses: &[String]) -> String {
    let look = status_command(addresses);
    if right == ServingEnsemble::New || is_served(addresses) {
        return format!(
            "too late to roll back: the new servers are serving clients or are about to. DO NOT START THE OLD SERVERS: they \
             will not have the new writes. Check the new servers with {look}"
        );
    }
    format!(
        "the new servers may still start serving: too few of them respond, or another switch is in progress. DO NOT \
         START THE OLD SERVERS until `falconer takeover abort` succeeds or all new servers are permanently stopped. \
         Check the new servers with {look}"
    )
}

/// Formats a server's id and peer address for messages.
fn server_name(server: &Member) -> String {
    format!("server {} ({}:{})", server.id, server.host, server.peer_port)
}
