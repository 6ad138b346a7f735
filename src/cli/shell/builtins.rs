//! Commands that exist only in the shell, because they act on its session or history.

use super::error::ShellError;
use super::{ShellFlow, ShellState, has_password};
use crate::error::CliError;
use crate::path;
use clap::{Subcommand, ValueEnum};
use falconer_client::address::split_chroot;
use falconer_wire::request::Request;
use std::io::Write;
use std::sync::atomic::Ordering;

#[derive(Subcommand, Debug)]
pub(super) enum ShellBuiltin {
    /// Close the session and connect again. Other servers do not get the credentials of `addauth`.
    Connect {
        /// HOST:PORT,... Default: the current servers.
        server: Option<String>,
    },
    /// Close the session, which deletes its ephemeral nodes.
    Close,
    /// Add credentials to the session, for example: addauth digest user:password.
    #[command(alias = "addAuth")]
    Addauth { scheme: String, credentials: String },
    /// Set a persistent watch on a node, for the rest of the session.
    #[command(alias = "addWatch")]
    Addwatch {
        #[arg(value_parser = path::node_to_read)]
        path: String,
        #[arg(
            short,
            long,
            value_enum,
            ignore_case = true,
            default_value = "persistent-recursive"
        )]
        mode: AddWatchModeArg,
    },
    /// Remove all watches from a node.
    #[command(alias = "removeWatches")]
    Removewatches {
        #[arg(value_parser = path::node_to_read)]
        path: String,
    },
    /// Show or set whether watch events are printed.
    #[command(alias = "printWatches")]
    Printwatches { value: Option<OnOff> },
    /// List the command history.
    History,
    /// Run a command from the history again.
    Redo { number: usize },
    /// Print the version of this program.
    Version,
    /// Close the session and exit.
    #[command(alias = "exit")]
    Quit,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OnOff {
    On,
    Off,
}

/// Mode of addWatch. The discriminants are the protocol's values.
#[derive(ValueEnum, Clone, Copy, Debug)]
pub(super) enum AddWatchModeArg {
    /// Watch the node and its list of children.
    #[value(alias = "PERSISTENT")]
    Persistent,
    /// Watch the node and all its descendants.
    #[value(alias = "PERSISTENT_RECURSIVE")]
    PersistentRecursive,
}

/// The removeWatches type that matches every watch.
const ANY: i32 = 3;

impl ShellState {
    pub(super) fn execute_builtin(
        &mut self,
        command: ShellBuiltin,
    ) -> Result<ShellFlow, ShellError> {
        match command {
            ShellBuiltin::Connect { server } => {
                self.close();
                self.is_closed = false;
                let server = server.unwrap_or_else(|| self.access.server.clone());
                // The passwords of `addauth` are meant for the servers that got them.
                if self.is_zkcli || split_chroot(&server).0 != split_chroot(&self.access.server).0 {
                    self.access = self.given_access.clone();
                }
                self.access.server = server;
                self.connect()?;
            }
            ShellBuiltin::Close => self.close(),
            ShellBuiltin::Addauth {
                scheme,
                credentials,
            } => {
                let auth = format!("{scheme}:{credentials}");
                let done = self.with_session(|session| session.authenticate(&auth));
                // A new session would run the rest of the script without these credentials.
                self.is_closed |= done.is_err();
                done?;
                // Also use the credentials for later sessions.
                self.access.add_auth(&auth);
            }
            ShellBuiltin::Addwatch { path, mode } => self.with_session(|session| {
                session
                    .call(
                        &Request::AddWatch {
                            path: session.full_path(&path).into(),
                            mode: mode as i32,
                        },
                        &path,
                    )
                    .map(drop)
            })?,
            ShellBuiltin::Removewatches { path } => self.with_session(|session| {
                session
                    .call(
                        &Request::RemoveWatches {
                            path: session.full_path(&path).into(),
                            kind: ANY,
                        },
                        &path,
                    )
                    .map(drop)
            })?,
            ShellBuiltin::Printwatches { value: Some(value) } => self
                .print_watches
                .store(value == OnOff::On, Ordering::Relaxed),
            ShellBuiltin::Printwatches { value: None } => {
                writeln!(
                    self.out,
                    "printwatches is {}",
                    if self.print_watches.load(Ordering::Relaxed) {
                        "on"
                    } else {
                        "off"
                    }
                )?;
            }
            ShellBuiltin::History => {
                for (number, line) in self.history.numbered() {
                    writeln!(
                        self.out,
                        "{number} - {}",
                        if has_password(line) {
                            "addauth (credentials hidden)"
                        } else {
                            line
                        }
                    )?;
                }
            }
            ShellBuiltin::Redo { number } => {
                // Remove this `redo` from the history, so that it cannot repeat itself forever.
                self.history.remove_last();
                let line = self.history.get(number).cloned();
                return self.execute(&line.ok_or_else(|| {
                    CliError::Usage(format!("the history has no line {number}"))
                })?);
            }
            ShellBuiltin::Version => writeln!(self.out, "{}", env!("CARGO_PKG_VERSION"))?,
            ShellBuiltin::Quit => return Ok(ShellFlow::Quit),
        }
        self.out.flush()?;
        Ok(ShellFlow::Continue)
    }

    fn with_session(
        &mut self,
        act: impl FnOnce(&mut crate::connection::ClientConnection) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        self.connect()?;
        act(self.open.borrow_mut().as_mut().expect("it was just opened"))
    }

    fn close(&mut self) {
        if let Some(connection) = self.open.take() {
            connection.close();
        }
        self.is_closed = true;
    }
}
