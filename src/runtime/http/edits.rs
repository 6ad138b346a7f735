//! Applies the tree changes that operators request over HTTP, each through its own [`Link`].

use super::link::Link;
use super::tree::user;
use crate::admin::changes::Change;
use crate::admin::web::Answer;
use crate::control::Server;
use falconer_wire::record::Id;
use falconer_wire::request::Request;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for a change. Without a leader, it would never complete.
const PATIENCE: Duration = Duration::from_secs(10);
/// Timeout of the session that is opened for one change.
const SESSION_MS: u32 = 10_000;

/// Applies the change and returns the HTTP response.
pub async fn make(server: &Server, change: &Change, peer: SocketAddr, ids: Vec<Id>) -> Answer {
    tracing::info!(user = %user(&ids), address = %peer.ip(), change = %change.told(), "change requested over HTTP");
    match timeout(PATIENCE, ask(server, change, peer, ids)).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(error)) => Answer::refusal(503, &format!("This server cannot apply the change: {error}")),
        Err(_) => Answer::refusal(504, "The request timed out. Check whether the change was applied before you retry."),
    }
}

async fn ask(server: &Server, change: &Change, peer: SocketAddr, ids: Vec<Id>) -> io::Result<Answer> {
    let mut link = Link::open(server, peer, ids, SESSION_MS)?;
    let reply = link.call(&change.request()).await?;
    link.call(&Request::CloseSession).await?;
    Ok(change.answer(reply.record.as_deref().map_err(|code| *code)))
}
