//! `queue`: a FIFO work queue. Each item is claimed by one consumer at a time and deleted once
//! processed. The node layout follows docs/recipes/queue.md, so applications can share a queue with
//! this command.

use super::backlog::Backlog;
use super::contender::{children, wait_for_watch};
use super::{ChildProgram, HoldCommand, check_running_until, reader, retry_on_disconnect};
use crate::connection::{ClientConnection, ConnectOptions};
use crate::error::CliError;
use crate::path;
use crate::subtree::default_acl::DefaultAcl;
use crate::subtree::parents::create_parents_with;
use clap::{Args, Subcommand};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::{AclList, CreateRequest, Request};
use std::collections::HashSet;
use std::time::Instant;

/// Add items to a work queue, or take and process them.
#[derive(Args, Debug)]
pub struct QueueArgs {
    /// Print one JSON object per line.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    action: QueueAction,
}

#[derive(Subcommand, Debug)]
enum QueueAction {
    Put(QueuePut),
    Take(QueueTake),
}

/// Append items to a queue in one transaction.
#[derive(Args, Debug)]
struct QueuePut {
    /// Path of the queue; created if missing.
    #[arg(value_parser = path::node)]
    path: String,
    /// Items to append.
    #[arg(required = true)]
    items: Vec<String>,
    #[command(flatten)]
    acl: DefaultAcl,
    #[command(flatten)]
    connect: ConnectOptions,
}

/// Take the oldest item, print it or pass it to a command, then delete it.
///
/// The command reads the item on standard input. If the command fails or this machine goes down,
/// the item stays in the queue for another consumer. A command may therefore receive an item that
/// was already partly processed.
///
/// An item that is printed to a pipe is deleted once the reader has read it, and the next one is
/// taken only then.
#[derive(Args, Debug)]
struct QueueTake {
    /// Path of the queue; created if missing.
    #[arg(value_parser = path::node)]
    path: String,
    /// Keep taking items, one at a time.
    #[arg(short, long)]
    follow: bool,
    #[command(flatten)]
    program: ChildProgram<false>,
    #[command(flatten)]
    acl: DefaultAcl,
    #[command(flatten)]
    connect: ConnectOptions,
}

impl HoldCommand for QueueArgs {
    fn to(&self) -> &ConnectOptions {
        match &self.action {
            QueueAction::Put(put) => &put.connect,
            QueueAction::Take(take) => &take.connect,
        }
    }

    fn hold(&self, connection: &mut ClientConnection) -> Result<u8, CliError> {
        match &self.action {
            QueueAction::Put(put) => put.run(connection),
            QueueAction::Take(take) => take.run(connection, self.json),
        }
    }
}

/// Paths of a queue's three child nodes.
struct QueuePaths {
    items: String,
    claims: String,
    producers: String,
}

impl QueuePaths {
    fn prepare(
        path: &str,
        acl: AclList<'_>,
        connection: &mut ClientConnection,
    ) -> Result<QueuePaths, CliError> {
        let below = |name| path::child(path, name);
        let paths = QueuePaths {
            items: below("items"),
            claims: below("claims"),
            producers: below("producers"),
        };
        for part in [&paths.items, &paths.claims, &paths.producers] {
            retry_on_disconnect(connection, |connection| {
                create_parents_with(
                    connection,
                    &connection.full_path(&path::child(part, "x")),
                    acl,
                )
            })?;
        }
        Ok(paths)
    }
}

impl QueuePut {
    fn run(&self, connection: &mut ClientConnection) -> Result<u8, CliError> {
        let acl = self.acl.list();
        let paths = QueuePaths::prepare(&self.path, acl, connection)?;
        // The transaction also bumps the producer node's version, so a retry after a lost reply
        // cannot add the items twice.
        let producer = connection.full_path(&path::child(
            &paths.producers,
            &format!("{:x}", connection.session_id()),
        ));
        let name = connection.full_path(&path::child(&paths.items, "item-"));
        retry_on_disconnect(connection, |connection| {
            match connection.call(
                &create(&producer, b"", acl, CreateMode::Ephemeral),
                &producer,
            ) {
                Err(error) if !error.is(Code::NODE_EXISTS) => Err(error),
                _ => Ok(()),
            }
        })?;
        let mut ops = vec![Request::SetData {
            path: producer.as_str().into(),
            data: None,
            version: 0,
        }];
        ops.extend(self.items.iter().map(|item| {
            create(
                &name,
                item.as_bytes(),
                acl,
                CreateMode::PersistentSequential,
            )
        }));
        match retry_on_disconnect(connection, |connection| connection.transaction(&ops))? {
            None | Some((0, Code::BAD_VERSION)) => Ok(0),
            Some((_, code)) => Err(CliError::Refused {
                code,
                path: self.path.clone(),
            }),
        }
    }
}

fn create<'a>(path: &'a str, data: &'a [u8], acl: AclList<'a>, mode: CreateMode) -> Request<'a> {
    Request::Create(CreateRequest {
        path: path.into(),
        data: Some(data),
        acl,
        mode,
    })
}

impl QueueTake {
    fn run(&self, connection: &mut ClientConnection, is_json: bool) -> Result<u8, CliError> {
        let acl = self.acl.list();
        let paths = QueuePaths::prepare(&self.path, acl, connection)?;
        let mut backlog = Backlog::default();
        loop {
            let claim = paths.claim_next(&mut backlog, acl, connection)?;
            let reply = retry_on_disconnect(connection, |connection| {
                connection.call(
                    &Request::GetData {
                        path: connection.full_path(&claim.item).into(),
                        watch: false,
                    },
                    &claim.item,
                )
            })?;
            let item = reply.reply().data_and_stat()?.0.unwrap_or_default();

            // On failure, the claim is deleted with the session and another consumer gets the item.
            let signal = if self.program.is_given() {
                let exit = self.program.run_while(
                    std::slice::from_ref(&claim.node),
                    connection,
                    &[("FALCONER_ITEM", &claim.item)],
                    Some(item),
                )?;
                if exit.code != 0 {
                    return Ok(exit.code);
                }
                exit.signal
            } else {
                self.print(&claim, item, is_json, connection)?
            };
            claim.finish(connection)?;

            if !self.follow {
                return Ok(0);
            }
            // The item was finished in spite of the signal.
            if let Some(number) = signal {
                return Err(CliError::Signal(number));
            }
        }
    }

    fn print(
        &self,
        claim: &QueueClaim,
        item: &[u8],
        is_json: bool,
        connection: &mut ClientConnection,
    ) -> Result<Option<i32>, CliError> {
        match reader::hand_over(&claim.item, item, is_json, connection) {
            // A closed pipe is the usual end of `--follow`. Otherwise success means one item taken.
            Err(error) if error.is_closed_pipe() && !self.follow => Err(CliError::Failed(format!(
                "the output was closed before {} was read; the item stays in the queue",
                claim.item
            ))),
            done => done,
        }
    }
}

/// An item claimed by this session.
struct QueueClaim {
    item: String,
    /// The ephemeral claim node.
    node: String,
}

impl QueuePaths {
    /// Claims the oldest unclaimed item, waiting for one if necessary.
    fn claim_next(
        &self,
        backlog: &mut Backlog,
        acl: AclList<'_>,
        connection: &mut ClientConnection,
    ) -> Result<QueueClaim, CliError> {
        check_running_until(connection, Instant::now())?;
        if let Some(claim) = self.claim_known(backlog, acl, connection)? {
            return Ok(claim);
        }
        loop {
            // The listings also set the watches, so any later change ends the wait below.
            *backlog = Backlog::of(retry_on_disconnect(connection, |connection| {
                children(connection, &self.items, true)
            })?);
            if let Some(claim) = self.claim_known(backlog, acl, connection)? {
                return Ok(claim);
            }
            wait_for_watch(connection, None)?;
            // The next listing covers the events that have piled up, and a signal may be behind them.
            check_running_until(connection, Instant::now())?;
        }
    }

    /// Claims the oldest unclaimed item of `backlog`, if there is one.
    fn claim_known(
        &self,
        backlog: &mut Backlog,
        acl: AclList<'_>,
        connection: &mut ClientConnection,
    ) -> Result<Option<QueueClaim>, CliError> {
        let mut claims = HashSet::from_iter(retry_on_disconnect(connection, |connection| {
            children(connection, &self.claims, true)
        })?);
        while let Some(name) = retry_on_disconnect(connection, |connection| {
            backlog.oldest_unclaimed(&self.items, &claims, connection)
        })? {
            let claim = QueueClaim {
                item: path::child(&self.items, &name),
                node: path::child(&self.claims, &name),
            };
            if retry_on_disconnect(connection, |connection| claim.try_acquire(acl, connection))? {
                return Ok(Some(claim));
            }
            claims.insert(name);
        }
        Ok(None)
    }
}

impl QueueClaim {
    /// Tries to claim the item. Returns false if another consumer has claimed or finished it.
    fn try_acquire(
        &self,
        acl: AclList<'_>,
        connection: &mut ClientConnection,
    ) -> Result<bool, CliError> {
        let item = connection.full_path(&self.item);
        let node = connection.full_path(&self.node);
        let check = Request::Check {
            path: item.into(),
            version: 0,
        };
        match connection.transaction(&[check, create(&node, b"", acl, CreateMode::Ephemeral)])? {
            None => Ok(true),
            Some((0, Code::NO_NODE)) => Ok(false),
            Some((1, Code::NODE_EXISTS)) => {
                // This session owns the claim if an earlier attempt succeeded and lost its reply.
                match connection.call(
                    &Request::Exists {
                        path: node.as_str().into(),
                        watch: false,
                    },
                    &self.node,
                ) {
                    Err(error) if error.is(Code::NO_NODE) => Ok(false),
                    reply => Ok(reply?.reply().stat()?.ephemeral_owner == connection.session_id()),
                }
            }
            Some((_, code)) => Err(CliError::Refused {
                code,
                path: self.item.clone(),
            }),
        }
    }

    /// Removes the item and the claim.
    fn finish(&self, connection: &mut ClientConnection) -> Result<(), CliError> {
        let delete = |path: String| Request::Delete {
            path: path.into(),
            version: 0,
        };
        let ops = [
            delete(connection.full_path(&self.node)),
            delete(connection.full_path(&self.item)),
        ];
        match retry_on_disconnect(connection, |connection| connection.transaction(&ops))? {
            // Only this session deletes its claim, so a missing claim means that an earlier attempt
            // succeeded and lost its reply.
            None | Some((0, Code::NO_NODE)) => Ok(()),
            Some((_, code)) => Err(CliError::Refused {
                code,
                path: self.item.clone(),
            }),
        }
    }
}
