//! `setquota`, `listquota` and `delquota`. A quota consists of two nodes under `/zookeeper/quota`,
//! which the client creates and the server reads.

use super::{ClientConnection, CommandOutput, RunCommand};
use crate::error::CliError;
use crate::path;
use crate::subtree::parents::create_shared_parents;
use crate::subtree::walk::{QUOTA_ROOT, SYSTEM};
use clap::Args;
use falconer_runtime::logging::stderr_line;
use falconer_tree::QuotaValues;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::{CreateRequest, Request};
use serde::Serialize;
use std::io::Write;
use std::time::Duration;

/// Longest wait for a server's status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
const LIMITS: &str = "zookeeper_limits";
const STATS: &str = "zookeeper_stats";
const UNLIMITED: QuotaValues = QuotaValues {
    count: -1,
    bytes: -1,
    count_hard: -1,
    bytes_hard: -1,
};

/// Set a quota on the node count and data size of a subtree.
#[derive(Args, Debug)]
#[group(id = "limits", required = true, multiple = true, args = ["nodes", "bytes", "nodes_hard", "bytes_hard"])]
pub struct SetQuota {
    /// Root of the subtree.
    #[arg(value_parser = path::node)]
    path: String,
    /// Soft limit on the node count; the server logs a warning above it.
    #[arg(short, value_name = "N")]
    nodes: Option<i64>,
    /// Soft limit on the data size in bytes; the server logs a warning above it.
    #[arg(short, value_name = "N")]
    bytes: Option<i64>,
    /// Hard limit on the node count; the server rejects writes above it.
    #[arg(short = 'N', value_name = "N")]
    nodes_hard: Option<i64>,
    /// Hard limit on the data size in bytes; the server rejects writes above it.
    #[arg(short = 'B', value_name = "N")]
    bytes_hard: Option<i64>,
    /// Set a hard limit even if a server says that it does not enforce quotas.
    #[arg(long, env = "FALCONER_FORCE_QUOTA", hide_env_values = true)]
    force: bool,
}

impl RunCommand for SetQuota {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        // The servers look for a quota from the first name of a path on.
        if connection.full_path(&self.path) == path::ROOT {
            return Err(CliError::Usage(
                "no server applies a quota on /: set one on each of its children".into(),
            ));
        }
        if path::below(SYSTEM, &connection.full_path(&self.path)).is_some() {
            return Err(CliError::Usage(format!(
                "a quota in {SYSTEM} would block other quotas"
            )));
        }
        let sets_hard_limit = [self.nodes_hard, self.bytes_hard]
            .into_iter()
            .flatten()
            .any(|limit| limit >= 0);
        // ZooKeeper's zkCli does not ask.
        if sets_hard_limit && !self.force && !out.zkcli {
            ensure_enforced(connection)?;
        }
        ensure_not_nested(connection, &self.path)?;
        connection.call(
            &Request::Exists {
                path: connection.full_path(&self.path).into(),
                watch: false,
            },
            &self.path,
        )?;
        let now = read(connection, &self.path, LIMITS)?;
        let old = now.unwrap_or(UNLIMITED);
        let limits = QuotaValues {
            count: self.nodes.unwrap_or(old.count),
            bytes: self.bytes.unwrap_or(old.bytes),
            count_hard: self.nodes_hard.unwrap_or(old.count_hard),
            bytes_hard: self.bytes_hard.unwrap_or(old.bytes_hard),
        };
        write(connection, &self.path, now.is_some(), limits)
    }
}

/// Show the quota and current usage of a subtree.
#[derive(Args, Debug)]
pub struct ListQuota {
    /// Root of the subtree.
    #[arg(value_parser = path::node_to_read)]
    path: String,
}

#[derive(Serialize)]
struct QuotaJson<'a> {
    path: &'a str,
    nodes: i64,
    nodes_max: Option<i64>,
    nodes_hard_max: Option<i64>,
    bytes: i64,
    bytes_max: Option<i64>,
    bytes_hard_max: Option<i64>,
}

impl RunCommand for ListQuota {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let Some(limits) = read(connection, &self.path, LIMITS)? else {
            return report_no_quota(&self.path, out);
        };
        let used = read(connection, &self.path, STATS)?.unwrap_or(limits);
        let limit = |value| (value >= 0).then_some(value);
        if out.json {
            return out.record(&QuotaJson {
                path: &self.path,
                nodes: used.count,
                nodes_max: limit(limits.count),
                nodes_hard_max: limit(limits.count_hard),
                bytes: used.bytes,
                bytes_max: limit(limits.bytes),
                bytes_hard_max: limit(limits.bytes_hard),
            });
        }
        let text = |value| limit(value).map_or("none".to_owned(), |value| value.to_string());
        writeln!(out, "{:>12} {:>12} {:>12}", "USED", "LIMIT", "HARD LIMIT")?;
        writeln!(
            out,
            "{:>12} {:>12} {:>12} nodes",
            used.count,
            text(limits.count),
            text(limits.count_hard)
        )?;
        Ok(writeln!(
            out,
            "{:>12} {:>12} {:>12} bytes",
            used.bytes,
            text(limits.bytes),
            text(limits.bytes_hard)
        )?)
    }
}

/// Remove a quota, or some of its limits.
#[derive(Args, Debug)]
pub struct DelQuota {
    /// Root of the subtree.
    #[arg(value_parser = path::node)]
    path: String,
    /// Remove only the soft limit on the node count.
    #[arg(short)]
    nodes: bool,
    /// Remove only the soft limit on the data size.
    #[arg(short)]
    bytes: bool,
    /// Remove only the hard limit on the node count.
    #[arg(short = 'N')]
    nodes_hard: bool,
    /// Remove only the hard limit on the data size.
    #[arg(short = 'B')]
    bytes_hard: bool,
}

impl RunCommand for DelQuota {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let Some(old) = read(connection, &self.path, LIMITS)? else {
            return report_no_quota(&self.path, out);
        };
        let all = !(self.nodes || self.bytes || self.nodes_hard || self.bytes_hard);
        let left = |gone, value| if gone || all { -1 } else { value };
        let limits = QuotaValues {
            count: left(self.nodes, old.count),
            bytes: left(self.bytes, old.bytes),
            count_hard: left(self.nodes_hard, old.count_hard),
            bytes_hard: left(self.bytes_hard, old.bytes_hard),
        };
        if limits != UNLIMITED {
            return write(connection, &self.path, true, limits);
        }
        for name in [LIMITS, STATS] {
            let path = quota_path(connection, &self.path, name);
            connection.call(
                &Request::Delete {
                    path: path.as_str().into(),
                    version: -1,
                },
                &path,
            )?;
        }
        Ok(())
    }
}

/// Fails, except as zkCli, whose scripts may delete a quota twice.
fn report_no_quota(path: &str, out: &CommandOutput) -> Result<(), CliError> {
    let message = format!("no quota is set on {path}");
    if !out.zkcli {
        return Err(CliError::Failed(message));
    }
    stderr_line!("{message}");
    Ok(())
}

/// Returns the path of the quota node `name` for `path`. Quota paths include the chroot.
fn quota_path(connection: &ClientConnection, path: &str, name: &str) -> String {
    path::child(
        &format!(
            "{QUOTA_ROOT}{}",
            connection.full_path(path).trim_end_matches('/')
        ),
        name,
    )
}

fn read(
    connection: &mut ClientConnection,
    path: &str,
    name: &str,
) -> Result<Option<QuotaValues>, CliError> {
    let node = quota_path(connection, path, name);
    match connection.call(
        &Request::GetData {
            path: node.as_str().into(),
            watch: false,
        },
        &node,
    ) {
        Ok(reply) => {
            let (data, _) = reply.reply().data_and_stat()?;
            let values = QuotaValues::parse(data.unwrap_or_default());
            values
                .map(Some)
                .ok_or_else(|| CliError::Failed(format!("{node} does not contain a valid quota")))
        }
        Err(error) if error.is(Code::NO_NODE) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Writes the limits. Without hard limits, uses the format that older servers also read.
fn write(
    connection: &mut ClientConnection,
    path: &str,
    exists: bool,
    limits: QuotaValues,
) -> Result<(), CliError> {
    let mut text = limits.to_string();
    if limits.count_hard >= 0 || limits.bytes_hard >= 0 {
        text += &format!(
            "=;byteHardLimit={};countHardLimit={}",
            limits.bytes_hard, limits.count_hard
        );
    }
    let limits_node = quota_path(connection, path, LIMITS);
    if exists {
        let request = Request::SetData {
            path: limits_node.as_str().into(),
            data: Some(text.as_bytes()),
            version: -1,
        };
        return connection.call(&request, &limits_node).map(drop);
    }
    let acl = create_shared_parents(connection, &limits_node)?;
    // The server computes the current usage when the stats node is created.
    for (name, text) in [(LIMITS, text.as_str()), (STATS, "count=0,bytes=0")] {
        let node = quota_path(connection, path, name);
        let create = CreateRequest {
            path: node.as_str().into(),
            data: Some(text.as_bytes()),
            acl: acl.list(),
            mode: CreateMode::Persistent,
        };
        match connection.call(&Request::Create(create), &node) {
            Err(error) if !error.is(Code::NODE_EXISTS) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Fails if a server says that it ignores quotas. The leader checks them, and any server may lead
/// later. ZooKeeper says nothing.
fn ensure_enforced(connection: &ClientConnection) -> Result<(), CliError> {
    let servers = connection.survey(STATUS_TIMEOUT).servers;
    let ignoring = servers.iter().find(|server| {
        let enforces = server
            .status
            .as_ref()
            .and_then(|status| status.enforces_quotas);
        enforces == Some(false)
    });
    match ignoring {
        Some(server) => Err(CliError::Failed(format!(
            "{} would ignore a hard limit: set enforceQuota=true (features.enforce_quota) on \
             every server, or pass --force to store the limit anyway",
            server.address
        ))),
        None => Ok(()),
    }
}

/// Fails if an ancestor or descendant has a quota. Only the innermost of nested quotas applies,
/// which is rarely intended.
fn ensure_not_nested(connection: &mut ClientConnection, path: &str) -> Result<(), CliError> {
    let own = quota_path(connection, path, "");
    let own = own.trim_end_matches('/');
    for (at, _) in own
        .match_indices('/')
        .filter(|(at, _)| *at > QUOTA_ROOT.len())
    {
        let limits = path::child(&own[..at], LIMITS);
        match connection.call(
            &Request::Exists {
                path: limits.as_str().into(),
                watch: false,
            },
            &limits,
        ) {
            Err(error) if error.is(Code::NO_NODE) => {}
            reply => return reply.and(Err(nested(path, &own[QUOTA_ROOT.len()..at]))),
        }
    }
    match inner_quota(connection, own)? {
        Some(inner) => Err(nested(path, &inner[QUOTA_ROOT.len()..])),
        None => Ok(()),
    }
}

fn nested(path: &str, other: &str) -> CliError {
    CliError::Failed(format!(
        "cannot set a quota on {path}: {other} already has one, and only the innermost of nested quotas applies"
    ))
}

/// Finds a quota strictly below `top`, a node under `/zookeeper/quota`.
fn inner_quota(connection: &mut ClientConnection, top: &str) -> Result<Option<String>, CliError> {
    let mut left = vec![top.to_owned()];
    while let Some(node) = left.pop() {
        let reply = match connection.call(
            &Request::GetChildren {
                path: node.as_str().into(),
                watch: false,
            },
            &node,
        ) {
            Err(error) if error.is(Code::NO_NODE) => continue,
            reply => reply?,
        };
        for name in reply.reply().children()? {
            match name.as_ref() {
                LIMITS if node != top => return Ok(Some(node)),
                LIMITS | STATS => {}
                name => left.push(path::child(&node, name)),
            }
        }
    }
    Ok(None)
}
