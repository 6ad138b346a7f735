//! Bookkeeping nodes that a mirror keeps in the target ensemble. They prevent overlapping mirrors
//! and cycles, and tell a restarted mirror which nodes are copies.
//!
//! ```text
//! /falconer-mirrors/running/%2Fapp    ephemeral: the mirror that writes to /app
//!                  /copies/%2Fapp     the source of /app. Set in every transaction, so newer nodes were written by other clients
//! ```

use super::endpoint::MirrorRateLimiter;
use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::path::{below, child};
use crate::recipes::own_name;
use crate::subtree::continuity::NodeStamp;
use crate::subtree::parents::create_shared_parents;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::{CreateRequest, Request};
use falconer_wire::zxid::Zxid;
use serde::{Deserialize, Serialize};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Root of the bookkeeping nodes. Like `/zookeeper`, it is never mirrored.
pub(super) const MIRRORS: &str = "/falconer-mirrors";
const RUNNING: &str = "/falconer-mirrors/running";
const COPIES: &str = "/falconer-mirrors/copies";
/// Extra time beyond the session timeout to wait for a dead mirror's session to expire.
const EXPIRY_SLACK: Duration = Duration::from_secs(5);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Records the source of a mirrored subtree.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct MirrorOrigin {
    /// The source as given on the command line.
    pub source: String,
    /// Lower bound on the source's zxid when this record was written.
    pub source_zxid: Zxid,
    /// Releases before 0.5.0 do not record it.
    pub source_root: Option<SeenNode>,
}

/// A node as the source had it at `zxid` or later. Another ensemble at the same address may reach a
/// higher zxid, but it does not have this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct SeenNode {
    pub stamp: NodeStamp,
    pub zxid: i64,
}

/// Escapes a subtree's path for use as a node name.
fn name(top: &str) -> String {
    top.replace('%', "%25").replace('/', "%2F")
}

fn top(name: &str) -> String {
    name.replace("%2F", "/").replace("%25", "%")
}

/// Locks `top` against other mirrors for the lifetime of the session. Waits long enough for a dead
/// mirror's session to expire. `top` includes the chroot.
pub(super) fn lock(
    connection: &mut ClientConnection,
    top: &str,
    limiter: &MirrorRateLimiter,
) -> Result<(), CliError> {
    let node = child(RUNNING, &name(top));
    let acl = create_shared_parents(connection, &node)?;
    let name = own_name();
    let until = Instant::now() + connection.session_timeout() + EXPIRY_SLACK;
    loop {
        let create = CreateRequest {
            path: node.as_str().into(),
            data: Some(name.as_bytes()),
            acl: acl.list(),
            mode: CreateMode::Ephemeral,
        };
        match connection.call(&Request::Create(create), &node) {
            Err(error) if error.is(Code::NODE_EXISTS) => {}
            done => return done.map(drop),
        }
        match connection.call(
            &Request::GetData {
                path: node.as_str().into(),
                watch: false,
            },
            &node,
        ) {
            Err(error) if error.is(Code::NO_NODE) => continue,
            answer => {
                let answer = answer?;
                let (holder, stat) = answer.reply().data_and_stat()?;
                if stat.ephemeral_owner == connection.session_id() {
                    return Ok(());
                }
                if Instant::now() >= until {
                    let holder = String::from_utf8_lossy(holder.unwrap_or_default()).into_owned();
                    return Err(CliError::Failed(format!(
                        "another mirror is writing to {top}: {holder}"
                    )));
                }
            }
        }
        limiter.check()?;
        sleep(LOCK_RETRY_INTERVAL);
    }
}

/// Returns the targets of running mirrors in this ensemble that overlap the subtree `own`.
pub(super) fn written(
    connection: &mut ClientConnection,
    own: &str,
) -> Result<Vec<String>, CliError> {
    let names = match connection.call(
        &Request::GetChildren {
            path: RUNNING.into(),
            watch: false,
        },
        RUNNING,
    ) {
        Err(error) if error.is(Code::NO_NODE) => return Ok(Vec::new()),
        answer => answer?
            .reply()
            .children()?
            .iter()
            .map(|name| top(name))
            .collect::<Vec<_>>(),
    };
    Ok(names
        .into_iter()
        .filter(|other| below(own, other).is_some() || below(other, own).is_some())
        .collect())
}

/// Returns the source record of `top` and the zxid that last wrote it.
pub(super) fn read(
    connection: &mut ClientConnection,
    top: &str,
) -> Result<Option<(MirrorOrigin, i64)>, CliError> {
    let node = node(top);
    match connection.call(
        &Request::GetData {
            path: node.as_str().into(),
            watch: false,
        },
        &node,
    ) {
        Err(error) if error.is(Code::NO_NODE) => Ok(None),
        answer => {
            let answer = answer?;
            let (data, stat) = answer.reply().data_and_stat()?;
            let copied = serde_json::from_slice(data.unwrap_or_default())
                .map_err(|error| CliError::Damaged(format!("{node}: {error}")))?;
            Ok(Some((copied, stat.mzxid)))
        }
    }
}

/// Creates or replaces the source record of `top`.
pub(super) fn write(
    connection: &mut ClientConnection,
    top: &str,
    copied: &[u8],
) -> Result<(), CliError> {
    let node = node(top);
    let acl = create_shared_parents(connection, &node)?;
    let create = CreateRequest {
        path: node.as_str().into(),
        data: Some(copied),
        acl: acl.list(),
        mode: CreateMode::Persistent,
    };
    match connection.call(&Request::Create(create), &node) {
        Err(error) if error.is(Code::NODE_EXISTS) => connection
            .call(
                &Request::SetData {
                    path: node.as_str().into(),
                    data: Some(copied),
                    version: -1,
                },
                &node,
            )
            .map(drop),
        done => done.map(drop),
    }
}

/// Returns the path of the source record of `top`.
pub(super) fn node(top: &str) -> String {
    child(COPIES, &name(top))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_round_trip_through_node_names() {
        for path in ["/", "/app", "/a/b%2Fc", "/%25", "/a%/b"] {
            assert!(!name(path).contains('/'), "{path}");
            assert_eq!(top(&name(path)), path);
        }
    }
}
