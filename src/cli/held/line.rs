//! Wait queue for locks and elections. Each contender creates an ephemeral sequential node and watches only its predecessor; the lowest
//! number wins. Node names follow Curator's, but any name that ends in a sequence number takes part.

use super::retry_on_disconnect;
use crate::connection::{ClientConnection, SessionEvent};
use crate::error::CliError;
use crate::parents::create_parents;
use crate::path;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::request::{CreateRequest, OPEN_ACL, Request};
use signal_hook::consts::SIGCHLD;
use std::time::Instant;

/// This client's node in the queue.
pub struct LockContender {
    parent: String,
    pub node: String,
    /// Fencing token: the zxid that created the node. It increases with each holder.
    pub token: i64,
}

impl LockContender {
    /// Joins the queue under `parent`, creating `parent` if needed. `kind` precedes the sequence number in the node's name.
    pub fn join(to: &mut ClientConnection, parent: &str, kind: &str, data: &[u8]) -> Result<LockContender, CliError> {
        let mut id = [0; 16];
        getrandom::fill(&mut id).map_err(|error| CliError::Failed(error.to_string()))?;
        let id: String = id.iter().map(|byte| format!("{byte:02x}")).collect();
        let prefix = path::child(parent, &format!("_c_{id}-{kind}-"));
        retry_on_disconnect(to, |to| create_parents(to, &to.full_path(&prefix)))?;
        let mut first = true;
        retry_on_disconnect(to, |to| {
            // An earlier attempt may have succeeded and lost its reply. The random id in the name identifies its node.
            let made =
                if std::mem::take(&mut first) { None } else { children(to, parent, false)?.into_iter().find(|name| name.contains(&id)) };
            let node = match made {
                Some(name) => path::child(parent, &name),
                None => {
                    let path = to.full_path(&prefix);
                    let create =
                        CreateRequest { path: path.into(), data: Some(data), acl: OPEN_ACL, mode: CreateMode::EphemeralSequential };
                    let answer = to.call(&Request::Create(create), parent)?;
                    to.shown_path(&answer.reply().path()?).to_owned()
                }
            };
            let stat = to.call(&Request::Exists { path: to.full_path(&node).into(), watch: false }, &node)?.reply().stat()?;
            Ok(LockContender { parent: parent.into(), node, token: stat.czxid })
        })
    }

    /// Waits until this node is first in the queue. Returns false if `deadline` passes first.
    pub fn wait(&self, to: &mut ClientConnection, deadline: Option<Instant>) -> Result<bool, CliError> {
        loop {
            let mut line: Vec<(u32, String)> = retry_on_disconnect(to, |to| children(to, &self.parent, false))?
                .into_iter()
                .filter_map(|name| Some((number(&name)?, name)))
                .collect();
            line.sort_unstable();
            let own = line.iter().position(|(_, name)| *name == path::name(&self.node)).ok_or(CliError::Lost)?;
            let Some(before) = own.checked_sub(1).map(|before| path::child(&self.parent, &line[before].1)) else { return Ok(true) };
            let watched =
                retry_on_disconnect(to, |to| to.call(&Request::Exists { path: to.full_path(&before).into(), watch: true }, &before));
            match watched {
                Err(error) if error.is(Code::NO_NODE) => continue,
                watched => drop(watched?),
            }
            if !changed(to, deadline)? {
                return Ok(false);
            }
        }
    }
}

/// Waits until a watch fires or is lost in a reconnect. Returns false if `deadline` passes first.
pub fn changed(to: &mut ClientConnection, deadline: Option<Instant>) -> Result<bool, CliError> {
    loop {
        match to.next_event(deadline) {
            None => return Ok(false),
            Some(SessionEvent::Watch { .. } | SessionEvent::Resumed) => return Ok(true),
            Some(SessionEvent::Expired) => return Err(CliError::Expired),
            Some(SessionEvent::Signal(number)) if number != SIGCHLD => return Err(CliError::Signal(number)),
            Some(SessionEvent::Broken | SessionEvent::Signal(_)) => {}
        }
    }
}

/// Returns the names of a node's children, unsorted.
pub fn children(to: &mut ClientConnection, path: &str, watch: bool) -> Result<Vec<String>, CliError> {
    let answer = to.call(&Request::GetChildren { path: to.full_path(path).into(), watch }, path)?;
    Ok(answer.reply().children()?.into_iter().map(Into::into).collect())
}

/// Parses the ten-digit sequence number at the end of a name. Returns `None` if there is none.
fn number(name: &str) -> Option<u32> {
    name.get(name.len().checked_sub(10)?..)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::number;

    #[test]
    fn numbers_stand_at_the_end_of_names() {
        assert_eq!(number("_c_0f-lock-0000000007"), Some(7));
        assert_eq!(number("0f__lock__0000000012"), Some(12));
        assert_eq!((number("config"), number("ä23456789"), number("")), (None, None, None));
    }
}
