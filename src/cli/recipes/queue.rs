//! `queue`: a FIFO work queue. Each item is claimed by one consumer at a time and deleted once
//! processed. The node layout follows docs/recipes/queue.md, so applications can share a queue with
//! this command.

use super::contender::{children, wait_for_watch};
use super::{ChildProgram, HoldCommand, retry_on_disconnect};
use crate::connection::{ClientConnection, ConnectOptions};
use crate::error::CliError;
use crate::output::{CommandOutput, NodeDataJson, NodeJson};
use crate::path;
use crate::subtree::default_acl::DefaultAcl;
use crate::subtree::parents::create_parents_with;
use clap::{Args, Subcommand};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::{AclList, CreateRequest, Request};
use std::io::Write;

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
            QueueAction::Take(take) => {
                take.run(connection, &mut CommandOutput::new(self.json, false))
            }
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
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<u8, CliError> {
        let acl = self.acl.list();
        let paths = QueuePaths::prepare(&self.path, acl, connection)?;
        loop {
            let claim = paths.claim_next(acl, connection)?;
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
            let code = if self.program.is_given() {
                self.program.run_while(
                    std::slice::from_ref(&claim.node),
                    connection,
                    &[("FALCONER_ITEM", &claim.item)],
                    Some(item),
                )?
            } else {
                claim.print(item, out)?;
                0
            };
            // On failure, the claim is deleted with the session and another consumer gets the item.
            if code == 0 {
                claim.finish(connection)?;
            }
            if code != 0 || !self.follow {
                return Ok(code);
            }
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
        acl: AclList<'_>,
        connection: &mut ClientConnection,
    ) -> Result<QueueClaim, CliError> {
        loop {
            // Listing also sets the watches, so any later change ends the wait below.
            let mut items = retry_on_disconnect(connection, |connection| {
                children(connection, &self.items, true)
            })?;
            let claims = retry_on_disconnect(connection, |connection| {
                children(connection, &self.claims, true)
            })?;
            items.sort_unstable();
            for item in items.iter().filter(|item| !claims.contains(item)) {
                let claim = QueueClaim {
                    item: path::child(&self.items, item),
                    node: path::child(&self.claims, item),
                };
                if retry_on_disconnect(connection, |connection| claim.try_acquire(acl, connection))?
                {
                    return Ok(claim);
                }
            }
            wait_for_watch(connection, None)?;
        }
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

    fn print(&self, item: &[u8], out: &mut CommandOutput) -> Result<(), CliError> {
        if out.json {
            out.record(&NodeJson {
                path: &self.item,
                data: Some(NodeDataJson::of(Some(item))),
                stat: None,
            })?;
        } else {
            out.data_line(item)?;
        }
        Ok(out.flush()?)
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
