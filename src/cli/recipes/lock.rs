//! `lock` and `elect`: run a command under mutual exclusion.

use super::announcement::announce;
use super::contender::LockContender;
use super::{ChildProgram, HoldCommand, own_name, retry_on_disconnect};
use crate::connection::{ClientConnection, ConnectOptions};
use crate::error::CliError;
use crate::path;
use crate::subtree::default_acl::DefaultAcl;
use clap::Args;
use std::time::{Duration, Instant};

/// Run a command while holding a lock.
///
/// Waits for the lock, runs the command and exits with its exit code. If the lock is about to be
/// lost, the command is stopped before another client can acquire it, and the exit code is 75. The
/// command receives FALCONER_TOKEN, a fencing token that increases with each holder. The lock
/// excludes Curator's InterProcessMutex and kazoo's Lock on the same path.
#[derive(Args, Debug)]
pub struct Lock {
    /// Path of the lock node; created if missing.
    #[arg(value_parser = path::node)]
    path: String,
    /// Give up with exit code 75 if the lock is not acquired within this time.
    #[arg(long, value_name = "SECONDS")]
    wait: Option<u64>,
    #[command(flatten)]
    program: ChildProgram<true>,
    #[command(flatten)]
    acl: DefaultAcl,
    #[command(flatten)]
    connect: ConnectOptions,
}

impl HoldCommand for Lock {
    fn to(&self) -> &ConnectOptions {
        &self.connect
    }

    fn hold(&self, connection: &mut ClientConnection) -> Result<u8, CliError> {
        let contender = LockContender::join(
            connection,
            &self.path,
            "lock",
            own_name().as_bytes(),
            self.acl.list(),
        )?;
        let deadline = self
            .wait
            .and_then(|seconds| Instant::now().checked_add(Duration::from_secs(seconds)));
        if !contender.wait(connection, deadline)? {
            return Err(CliError::LockTimeout(self.path.clone()));
        }
        run(&self.program, &contender, connection)
    }
}

/// Run a command while elected leader.
///
/// Works like `lock`, and also writes the leader's name and epoch to the election node, unless
/// that holds other data. The epoch increases with each leader.
#[derive(Args, Debug)]
pub struct Elect {
    /// Path of the election node; created if missing.
    #[arg(value_parser = path::node)]
    path: String,
    /// Name to publish as the leader. Default: HOSTNAME:PID.
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    program: ChildProgram<true>,
    #[command(flatten)]
    acl: DefaultAcl,
    #[command(flatten)]
    connect: ConnectOptions,
}

impl HoldCommand for Elect {
    fn to(&self) -> &ConnectOptions {
        &self.connect
    }

    fn hold(&self, connection: &mut ClientConnection) -> Result<u8, CliError> {
        let name = self.name.clone().unwrap_or_else(own_name);
        let contender = LockContender::join(
            connection,
            &self.path,
            "latch",
            name.as_bytes(),
            self.acl.list(),
        )?;
        contender.wait(connection, None)?;
        let announcement = format!("{name} {}", contender.token);
        retry_on_disconnect(connection, |connection| {
            announce(connection, &self.path, &contender.nodes[0], &announcement)
        })?;
        run(&self.program, &contender, connection)
    }
}

fn run(
    program: &ChildProgram<true>,
    contender: &LockContender,
    connection: &mut ClientConnection,
) -> Result<u8, CliError> {
    let exit = program.run_while(
        &contender.nodes,
        connection,
        &[
            ("FALCONER_TOKEN", &contender.token.to_string()),
            ("FALCONER_NODE", &contender.nodes[0]),
        ],
        None,
    )?;
    Ok(exit.code)
}
