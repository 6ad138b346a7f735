//! Combines a client command with the options that all client commands share: the server and the
//! output format.

use crate::commands::{ClientCommand, RunCommand};
use crate::connection::{ClientConnection, ConnectOptions};
use crate::error::CliError;
use crate::output::CommandOutput;
pub(crate) use crate::output::OutputFormat;
use clap::{ArgMatches, Args, Command, Error, FromArgMatches, Subcommand};
use falconer_wire::code::Code;
use falconer_wire::request::Request;
use std::io::Write;
use std::time::Duration;

/// A client command and the shared options `O`.
#[derive(Debug)]
pub struct CommandWithOptions<O> {
    pub command: ClientCommand,
    pub options: O,
}

pub(crate) type Client = CommandWithOptions<ClientOptions>;

#[derive(Args, Clone, Debug)]
pub struct ClientOptions {
    #[command(flatten)]
    format: OutputFormat,
    #[command(flatten)]
    connect: ConnectOptions,
}

impl Client {
    /// Opens a session, runs the command and closes the session.
    pub(crate) fn run(&self) -> Result<(), CliError> {
        if let ClientCommand::Cp(cp) = &self.command
            && cp.names_both_servers()
        {
            return cp.run_between(
                &self.options.connect.access()?,
                self.options.connect.timeout_s(),
            );
        }
        let mut out = CommandOutput::new(self.options.format.json, false);
        if let ClientCommand::LogLevel(level) = &self.command {
            let connect = &self.options.connect;
            let timeout = Duration::from_secs(connect.timeout_s().into());
            return level.change(connect.server(), &connect.access()?, timeout, &mut out);
        }

        let mut connection = self.options.connect.open()?;
        let done = self.command.run(&mut connection, &mut out);
        let done = explain(done, &mut connection).and(out.flush().map_err(CliError::from));
        connection.close();
        done
    }
}

/// Reports a missing node as a missing chroot if the chroot itself does not exist.
pub(crate) fn explain(
    done: Result<(), CliError>,
    connection: &mut ClientConnection,
) -> Result<(), CliError> {
    let root = connection.chroot().to_owned();
    match done {
        Err(error) if error.is(Code::NO_NODE) && !root.is_empty() => {
            match connection.call(
                &Request::Exists {
                    path: root.as_str().into(),
                    watch: false,
                },
                &root,
            ) {
                Err(missing) if missing.is(Code::NO_NODE) => Err(CliError::NoChroot(root)),
                _ => Err(error),
            }
        }
        done => done,
    }
}

impl<O: Args> FromArgMatches for CommandWithOptions<O> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<CommandWithOptions<O>, Error> {
        let command = ClientCommand::from_arg_matches(matches)?;
        let (_, options) = matches.subcommand().expect("a subcommand was parsed");
        Ok(CommandWithOptions {
            command,
            options: O::from_arg_matches(options)?,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = CommandWithOptions::from_arg_matches(matches)?;
        Ok(())
    }
}

impl<O: Args> Subcommand for CommandWithOptions<O> {
    fn augment_subcommands(program: Command) -> Command {
        let commands = ClientCommand::augment_subcommands(Command::new("client"));
        commands
            .get_subcommands()
            .fold(program, |program, command| {
                // `augment_args` would replace the command's description with that of the options.
                let about = command.get_about().cloned().unwrap_or_default();
                program.subcommand(O::augment_args(command.clone()).about(about))
            })
    }

    fn augment_subcommands_for_update(program: Command) -> Command {
        CommandWithOptions::<O>::augment_subcommands(program)
    }

    fn has_subcommand(name: &str) -> bool {
        ClientCommand::has_subcommand(name)
    }
}
