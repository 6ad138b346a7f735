//! Wait queue for locks and elections. Each contender creates ephemeral sequential nodes and
//! watches only its predecessor; the lowest number wins. Every child whose name ends in a sequence
//! number takes part.
//!
//! Curator orders contenders by the text after `lock-` or `latch-`, and kazoo ignores names without
//! `__lock__` before the number. No name satisfies both, so a contender creates one node for each,
//! in one transaction. Curator sorts the second name after all numbers.

use super::retry_on_disconnect;
use crate::connection::{ClientConnection, SessionEvent};
use crate::error::CliError;
use crate::path;
use crate::subtree::parents::create_parents_with;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::{AclList, CreateRequest, Request};
use signal_hook::consts::SIGCHLD;
use std::time::Instant;

const KAZOO_INFIX: &str = "__lock__";

/// This client's nodes in the queue.
pub(super) struct LockContender {
    parent: String,
    /// In the order of their sequence numbers; never empty.
    pub nodes: Vec<String>,
    /// Fencing token: the zxid that created the nodes. It increases with each holder.
    pub token: i64,
}

impl LockContender {
    /// Joins the queue under `parent`, creating `parent` if needed. `kind` is `lock` or `latch`, as
    /// in Curator's recipes.
    pub(super) fn join(
        connection: &mut ClientConnection,
        parent: &str,
        kind: &str,
        data: &[u8],
        acl: AclList<'_>,
    ) -> Result<LockContender, CliError> {
        let mut id = [0; 16];
        getrandom::fill(&mut id).map_err(|error| CliError::Failed(error.to_string()))?;
        let id = format!("_c_{:032x}", u128::from_ne_bytes(id));
        let prefixes = [format!("{id}-{kind}-"), format!("{id}{KAZOO_INFIX}")]
            .map(|name| connection.full_path(&path::child(parent, &name)));
        let creates = prefixes.each_ref().map(|path| {
            Request::Create(CreateRequest {
                path: path.into(),
                data: Some(data),
                acl,
                mode: CreateMode::EphemeralSequential,
            })
        });
        let mut was_sent = false;
        retry_on_disconnect(connection, |connection| {
            loop {
                // The random id identifies the nodes, even if the reply to the transaction was
                // lost.
                let nodes = if was_sent {
                    queue(connection, parent)?
                } else {
                    Vec::new()
                };
                let nodes: Vec<String> = nodes
                    .into_iter()
                    .filter(|node| path::name(node).starts_with(&id))
                    .collect();
                if let Some(first) = nodes.first() {
                    let stat = connection
                        .call(
                            &Request::Exists {
                                path: connection.full_path(first).into(),
                                watch: false,
                            },
                            first,
                        )?
                        .reply()
                        .stat()?;
                    return Ok(LockContender {
                        parent: parent.into(),
                        nodes,
                        token: stat.czxid,
                    });
                }
                was_sent = true;
                match connection.transaction(&creates)? {
                    None => {}
                    // Curator makes the parent a container, which can be deleted at any time while
                    // it is empty.
                    Some((_, Code::NO_NODE)) => {
                        drop(create_parents_with(connection, &prefixes[0], acl)?)
                    }
                    Some((_, code)) => {
                        return Err(CliError::Refused {
                            code,
                            path: parent.into(),
                        });
                    }
                }
            }
        })
    }

    /// Waits until this contender is first in the queue. Returns false if `deadline` passes first.
    pub(super) fn wait(
        &self,
        connection: &mut ClientConnection,
        deadline: Option<Instant>,
    ) -> Result<bool, CliError> {
        loop {
            let queue =
                retry_on_disconnect(connection, |connection| queue(connection, &self.parent))?;
            let position = queue
                .iter()
                .position(|node| *node == self.nodes[0])
                .ok_or(CliError::Lost)?;
            let Some(before) = queue[..position].last() else {
                return Ok(true);
            };
            let watched = retry_on_disconnect(connection, |connection| {
                connection.call(
                    &Request::Exists {
                        path: connection.full_path(before).into(),
                        watch: true,
                    },
                    before,
                )
            });
            match watched {
                Err(error) if error.is(Code::NO_NODE) => continue,
                watched => drop(watched?),
            }
            if !wait_for_watch(connection, deadline)? {
                return Ok(false);
            }
        }
    }
}

/// Returns the paths of all contenders' nodes, in the order of their sequence numbers.
fn queue(connection: &mut ClientConnection, parent: &str) -> Result<Vec<String>, CliError> {
    let mut names = match children(connection, parent, false) {
        Err(error) if error.is(Code::NO_NODE) => Vec::new(),
        names => names?,
    };
    names.retain(|name| number(name).is_some());
    names.sort_by_key(|name| number(name));
    Ok(names.iter().map(|name| path::child(parent, name)).collect())
}

/// Waits until a watch fires or is lost in a reconnect. Returns false if `deadline` passes first.
pub(super) fn wait_for_watch(
    connection: &mut ClientConnection,
    deadline: Option<Instant>,
) -> Result<bool, CliError> {
    loop {
        match connection.next_event(deadline) {
            None => return Ok(false),
            Some(SessionEvent::Watch { .. } | SessionEvent::Resumed) => return Ok(true),
            Some(SessionEvent::Expired) => return Err(CliError::Expired),
            Some(SessionEvent::Signal(number)) if number != SIGCHLD => {
                return Err(CliError::Signal(number));
            }
            Some(SessionEvent::Broken | SessionEvent::Signal(_)) => {}
        }
    }
}

/// Returns the names of a node's children, unsorted.
pub(super) fn children(
    connection: &mut ClientConnection,
    path: &str,
    watch: bool,
) -> Result<Vec<String>, CliError> {
    let reply = connection.call(
        &Request::GetChildren {
            path: connection.full_path(path).into(),
            watch,
        },
        path,
    )?;
    Ok(reply
        .reply()
        .children()?
        .into_iter()
        .map(Into::into)
        .collect())
}

/// Parses the ten-digit sequence number at the end of a name. Returns `None` if there is none.
fn number(name: &str) -> Option<u32> {
    name.get(name.len().checked_sub(10)?..)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::number;

    #[test]
    fn the_sequence_number_ends_the_name() {
        assert_eq!(number("_c_0f-lock-0000000007"), Some(7));
        assert_eq!(number("0f__lock__0000000012"), Some(12));
        assert_eq!(
            (number("config"), number("ä23456789"), number("")),
            (None, None, None)
        );
    }
}
