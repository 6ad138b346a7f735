//! Checks the real replication state machine exhaustively, within bounds.
//! tests/model/README.md describes the method.
//!
//! ```text
//! falconer-model small|large|NAME...   explores these bounds, and fails at the first violation
//! falconer-model mutants               checks that each known bug is found
//! falconer-model --mutant BUG NAME...  explores with one known bug
//! ```
//! `NAME:delays=2,faults=1` overrides the budget of a bound.

mod bounds;
mod history;
mod logs;
mod messages;
mod search;
mod server;
mod servers;
mod world;

use bounds::{Bounds, MUTANTS};
use search::{Action, Search, State};
use server::Input;
use stateright::{Checker, Model};
use std::process::ExitCode;
use std::time::Instant;

/// Explores `bounds`. Returns the steps to a violation, if there is one.
fn explore(bounds: Bounds, mutant: Option<&'static str>) -> Option<String> {
    let started = Instant::now();
    let checker = Search::new(bounds, mutant).checker().spawn_bfs().join();
    let search = checker.model();
    let path = checker.discoveries().into_values().next();
    let violation = path
        .as_ref()
        .and_then(|path| search.violation(path.last_state()));
    println!(
        "{bounds}{}: {} states, {} server states, {:.1} s: {}",
        mutant.map_or(String::new(), |name| format!(" with {name}")),
        checker.unique_state_count(),
        search.servers().count(),
        started.elapsed().as_secs_f64(),
        violation.unwrap_or("no violation")
    );
    Some(
        path?
            .into_vec()
            .iter()
            .map(|(state, action)| describe(search, state, *action))
            .collect(),
    )
}

/// Returns a line for one step of a path, or the servers' states at its end.
fn describe(search: &Search, state: &State, action: Option<Action>) -> String {
    let mut servers = search.servers();
    match action {
        Some(Action::Deliver(queue)) => match state.world.peek(queue) {
            (id, Input::Receive(peer, message)) => format!(
                "    {peer} to {id}: {:?}\n",
                servers.shared.messages.get(message)
            ),
            (id, input) => format!("    {id}: {input:?}\n"),
        },
        Some(action) => format!("{action:?}\n"),
        None => {
            let mut recovered = state.world.clone();
            recovered.recover(&mut servers);
            format!(
                "At the end:\n{}After running on without faults:\n{}",
                state.world.describe(&servers),
                recovered.describe(&servers)
            )
        }
    }
}

fn main() -> ExitCode {
    let arguments: Vec<&'static str> = std::env::args()
        .skip(1)
        .map(|argument| &*argument.leak())
        .collect();
    let (mutant, names) = match arguments[..] {
        ["--mutant", mutant, ref names @ ..] => (Some(mutant), names),
        ref names => (None, names),
    };
    // A server's panic is reported as a violation, with the steps that lead to it.
    std::panic::set_hook(Box::new(|panic| {
        if let Some(at) = panic.location() {
            eprintln!("panic at {at}");
        }
    }));
    if names == ["mutants"] {
        let survives = |(mutant, name): &&(&'static str, &str)| {
            Bounds::named(name)
                .into_iter()
                .flatten()
                .all(|b| explore(b, Some(mutant)).is_none())
        };
        let survivors: Vec<_> = MUTANTS.iter().filter(survives).collect();
        println!(
            "{} of {} known bugs found; survivors: {survivors:?}",
            MUTANTS.len() - survivors.len(),
            MUTANTS.len()
        );
        return ExitCode::from(u8::from(!survivors.is_empty()));
    }
    let Some(selected) = names
        .iter()
        .map(|name| Bounds::named(name))
        .collect::<Option<Vec<_>>>()
        .filter(|all| !all.is_empty())
    else {
        eprintln!(
            "usage: falconer-model [--mutant BUG] small|large|mutants|{}...",
            Bounds::names().join("|")
        );
        return ExitCode::from(2);
    };
    match selected
        .into_iter()
        .flatten()
        .find_map(|bounds| explore(bounds, mutant))
    {
        Some(steps) => {
            print!("{steps}");
            ExitCode::FAILURE
        }
        None => ExitCode::SUCCESS,
    }
}
