//! The command line: argument definitions and dispatch. The client commands work with any server
//! that speaks the ZooKeeper protocol, so no other client needs to be installed. Results go to
//! standard output and diagnostics to standard error. Session logic that library users need belongs
//! in `client`, not here.

// Output goes through `CommandOutput` and `stderr_line!`, which escape control characters.
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod backup;
mod client;
mod commands;
mod connection;
mod digest;
pub mod doctor;
mod ensemble;
mod error;
mod export;
mod help;
mod import;
mod mirror;
mod output;
mod recipes;
mod recover;
mod serve;
mod shell;
mod status;
mod storage;
mod subtree;
mod takeover;
mod terminal;
mod tls;
mod top;
mod watch;

pub use backup::{BackupCommand, run as backup};
pub use client::Client;
pub use connection::{ConsumerError, FeedConsumer, FeedOptions};
pub use digest::{Digest, run as digest};
pub use doctor::{Doctor, run as doctor};
pub use ensemble::{Ensemble, run as ensemble};
pub use export::{Export, run as export};
pub use falconer_client::blocking::error::Exit;
pub use help::manual::{Completions, Man, completions, man};
pub use import::{Import, run as import};
pub use login::SaslClientExchange;
pub use mirror::{Mirror, run as mirror};
pub use output::print;
pub use recipes::{Elect, Lock, MemberArgs, QueueArgs, WatchArgs, run as hold};
pub use recover::{Recover, run as recover};
pub use serve::{Serve, ServeFlags};
pub use shell::{Shell, run as shell};
pub use status::{StatusCommand, run as status};
pub use takeover::{Takeover, run as takeover};
pub use tls::certs::{Certs, run as certs};
pub use tls::check::{TlsCommand, run as tls};
pub use tls_options::TlsOptions;
pub use top::{TopArguments, run as top};

pub use {duration::parse_duration, falconer_host::table::markdown_table, login::start_sasl};

use clap::error::{ContextKind, ContextValue};
use clap::{FromArgMatches, Parser, Subcommand};
use commands::with_two_dashes;
use error::CliError;
use falconer_client::blocking::{access, login, tls_options};
use falconer_client::path;
use falconer_host::duration;
use falconer_runtime::logging::stderr_line;
use help::overview::definition;
use std::process::ExitCode;

/// A ZooKeeper-compatible coordination server and its client.
#[derive(Parser, Debug)]
#[command(
    name = "falconer",
    version = falconer_host::version::of_this_program(),
    args_conflicts_with_subcommands = true
)]
pub struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    settings: ServeFlags,
}

impl Arguments {
    /// Parses the command line. Exits the process on a usage error or after printing help. Does not
    /// return in the supervisor process that `lock` and similar commands start.
    fn read() -> Arguments {
        recipes::supervise_if_requested();
        let words: Vec<_> = with_two_dashes(std::env::args_os()).collect();
        let matches = definition()
            .try_get_matches_from(&words)
            .unwrap_or_else(|error| {
                // Parse again without environment variables, so that the error mentions only what
                // the user typed.
                let plain = error
                    .use_stderr()
                    .then(|| {
                        without_environment(definition())
                            .try_get_matches_from(&words)
                            .err()
                    })
                    .flatten();
                without_secrets(plain.unwrap_or(error)).exit()
            });
        Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
    }

    /// Returns the command to run. The default is `serve`.
    fn into_command(self) -> Command {
        self.command.unwrap_or(Command::Serve(Serve {
            config: None,
            settings: self.settings,
        }))
    }
}

/// Hides a rejected value of an option that takes a password.
fn without_secrets(mut error: clap::Error) -> clap::Error {
    let option = error
        .get(ContextKind::InvalidArg)
        .map(ToString::to_string)
        .unwrap_or_default();
    if ["PASSWORD", "CREDENTIALS"]
        .iter()
        .any(|value_name| option.contains(value_name))
    {
        error.insert(
            ContextKind::InvalidValue,
            ContextValue::String("***".into()),
        );
    }
    error
}

fn without_environment(program: clap::Command) -> clap::Command {
    program
        .mut_args(|argument| argument.env(None::<&'static str>))
        .mut_subcommands(without_environment)
}

/// The subcommands.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Run a server.
    Serve(Serve),
    /// Run a local ensemble for development and testing.
    Ensemble(Ensemble),
    Status(StatusCommand),
    Top(TopArguments),
    Certs(Certs),
    Tls(TlsCommand),
    /// Import the data of a stopped ZooKeeper.
    Import(Import),
    /// Export the data as a ZooKeeper snapshot.
    Export(Export),
    Takeover(Takeover),
    Mirror(Mirror),
    #[command(flatten)]
    Backup(BackupCommand),
    /// Diagnose the data directory of a server that does not start.
    Recover(Recover),
    /// Check whether this machine is suitable for a server.
    Doctor(Doctor),
    #[command(flatten)]
    Client(Client),
    Shell(Shell),
    Watch(WatchArgs),
    Lock(Lock),
    Elect(Elect),
    Member(MemberArgs),
    Queue(QueueArgs),
    Completions(Completions),
    Man(Man),
    Digest(Digest),
}

/// Parses the command line of this process and runs its command. `commit` identifies the build.
pub fn main(commit: &'static str) -> ExitCode {
    falconer_host::version::set_commit(commit);
    match Arguments::read().into_command() {
        Command::Backup(command) => backup(&command).into(),
        Command::Certs(arguments) => certs(&arguments).into(),
        Command::Client(command) => run_client(&command).into(),
        Command::Completions(arguments) => completions(&arguments).into(),
        Command::Digest(arguments) => digest(&arguments).into(),
        Command::Doctor(arguments) => doctor(&arguments).into(),
        Command::Elect(arguments) => hold(&arguments),
        Command::Ensemble(arguments) => ensemble(&arguments).into(),
        Command::Export(arguments) => export(&arguments).into(),
        Command::Import(arguments) => import(&arguments).into(),
        Command::Lock(arguments) => hold(&arguments),
        Command::Man(arguments) => man(&arguments).into(),
        Command::Member(arguments) => hold(&arguments),
        Command::Mirror(arguments) => mirror(&arguments).into(),
        Command::Queue(arguments) => hold(&arguments),
        Command::Recover(arguments) => recover(&arguments).into(),
        Command::Serve(arguments) => serve::run(&arguments),
        Command::Shell(arguments) => shell(&arguments).into(),
        Command::Status(arguments) => status(&arguments).into(),
        Command::Takeover(arguments) => takeover(&arguments).into(),
        Command::Tls(arguments) => tls(&arguments).into(),
        Command::Top(arguments) => top(&arguments).into(),
        Command::Watch(arguments) => hold(&arguments),
    }
}

/// Runs a client command and returns its exit code.
fn run_client(client: &Client) -> Exit {
    match client.run() {
        Ok(()) => Exit::Clean,
        Err(error) if error.is_closed_pipe() => Exit::Clean,
        Err(CliError::Nothing) => Exit::Failed,
        Err(error) => {
            stderr_line!("{error}");
            error.exit()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Arguments, clap::Error> {
        Arguments::try_parse_from(line.split(' ').filter(|word| !word.is_empty()))
    }

    #[test]
    fn the_default_command_is_serve() {
        for (alone, spelled_out) in [
            ("falconer", "falconer serve"),
            (
                "falconer --client-port 7 --check",
                "falconer serve --client-port 7 --check",
            ),
        ] {
            let (Command::Serve(one), Command::Serve(other)) = (
                parse(alone).unwrap().into_command(),
                parse(spelled_out).unwrap().into_command(),
            ) else {
                panic!("both command lines must parse as serve")
            };
            assert_eq!(one, other);
        }
        assert!(parse("falconer --check ls /").is_err());
    }

    #[test]
    fn client_commands() {
        for good in [
            "falconer ls /",
            "falconer ls -s / /a --server a:1,b:2/chroot",
            "falconer ls -R /",
            "falconer ls",
            "falconer get -s /a/ --auth digest:u:p --json",
            "falconer create /a",
            "falconer create /a x -s --ttl 1000",
            "falconer create /a --stdin -c",
            "falconer create -p /a/b x world:anyone:r",
            "falconer deleteall /a",
            "falconer set /a x --version 3 -s",
            "falconer delete /a /b --version -1",
            "falconer delete -r /a",
            "falconer stat /a --timeout 1",
            "falconer getAcl /a",
            "falconer setAcl -R /a world:anyone:r --yes",
            "falconer getAllChildrenNumber /a",
            "falconer getEphemerals",
            "falconer reconfig --remove 1 --add 2=a:1:2;3 -v 1f",
            "falconer queue take /a --json -- cat",
        ] {
            assert!(parse(good).is_ok(), "{good}: {}", parse(good).unwrap_err());
        }
        for bad in [
            "falconer ls a",
            "falconer ls -s -R /",
            "falconer ls /a//b",
            "falconer frob",
            "falconer set /a x --stdin",
            "falconer create /a -c -s",
            "falconer delete -r /a --version 3",
            "falconer reconfig",
            "falconer reconfig --remove 1 --members server.2=a:1:2;3",
            "falconer serve --client-port 70000",
            "falconer ls / --timeout 0",
        ] {
            assert_eq!(
                parse(bad).unwrap_err().exit_code(),
                Exit::Usage as i32,
                "{bad}"
            );
        }
    }
}
