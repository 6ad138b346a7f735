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
mod doctor;
mod ensemble;
mod error;
mod exit;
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

use backup::BackupCommand;
use clap::error::{ContextKind, ContextValue};
use clap::{FromArgMatches, Parser, Subcommand};
use client::Client;
use commands::with_two_dashes;
use digest::Digest;
use doctor::Doctor;
use ensemble::Ensemble;
use error::CliError;
use exit::Exit;
use export::Export;
use falconer_client::blocking::{access, tls_options};
use falconer_client::path;
use falconer_host::duration;
use falconer_runtime::logging::stderr_line;
use help::manual::{Completions, Man, completions, man};
use help::overview::definition;
use import::Import;
use mirror::Mirror;
use recipes::{Elect, Lock, MemberArgs, QueueArgs, WatchArgs};
use recover::Recover;
use serve::{Serve, ServeFlags};
use shell::Shell;
use status::StatusCommand;
use std::process::ExitCode;
use takeover::Takeover;
use tls::certs::Certs;
use tls::check::TlsCommand;
use top::TopArguments;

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
        Command::Backup(command) => backup::run(&command).into(),
        Command::Certs(arguments) => tls::certs::run(&arguments).into(),
        Command::Client(command) => run_client(&command).into(),
        Command::Completions(arguments) => completions(&arguments).into(),
        Command::Digest(arguments) => digest::run(&arguments).into(),
        Command::Doctor(arguments) => doctor::run(&arguments).into(),
        Command::Elect(arguments) => recipes::run(&arguments),
        Command::Ensemble(arguments) => ensemble::run(&arguments).into(),
        Command::Export(arguments) => export::run(&arguments).into(),
        Command::Import(arguments) => import::run(&arguments).into(),
        Command::Lock(arguments) => recipes::run(&arguments),
        Command::Man(arguments) => man(&arguments).into(),
        Command::Member(arguments) => recipes::run(&arguments),
        Command::Mirror(arguments) => mirror::run(&arguments).into(),
        Command::Queue(arguments) => recipes::run(&arguments),
        Command::Recover(arguments) => recover::run(&arguments).into(),
        Command::Serve(arguments) => serve::run(&arguments),
        Command::Shell(arguments) => shell::run(&arguments).into(),
        Command::Status(arguments) => status::run(&arguments).into(),
        Command::Takeover(arguments) => takeover::run(&arguments).into(),
        Command::Tls(arguments) => tls::check::run(&arguments).into(),
        Command::Top(arguments) => top::run(&arguments).into(),
        Command::Watch(arguments) => recipes::run(&arguments),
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
