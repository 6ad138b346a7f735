//! Applies the tree changes that operators request over HTTP, each through its own [`InternalClient`].

use super::link::InternalClient;
use super::tree::user;
use crate::admin::changes::TreeWrite;
use crate::admin::web::HttpResponse;
use crate::control::ServerShared;
use falconer_wire::record::AuthId;
use falconer_wire::request::Request;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for a change. Without a leader, it would never complete.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of the session that is opened for one change.
const SESSION_MS: u32 = 10_000;

/// Applies the change and returns the HTTP response.
pub async fn make(server: &ServerShared, change: &TreeWrite, peer: SocketAddr, ids: Vec<AuthId>) -> HttpResponse {
    tracing::info!(user = %user(&ids), address = %peer.ip(), change = %change.told(), "change requested over HTTP");
    match timeout(CHANGE_TIMEOUT, submit(server, change, peer, ids)).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(error)) => HttpResponse::refusal(503, &format!("This server cannot apply the change: {error}")),
        Err(_) => HttpResponse::refusal(504, "The request timed out. Check whether the change was applied before you retry."),
    }
}

async fn submit(server: &ServerShared, change: &TreeWrite, peer: SocketAddr, ids: Vec<AuthId>) -> io::Result<HttpResponse> {
    let mut link = InternalClient::open(server, peer, ids, SESSION_MS)?;
    let reply = link.call(&change.request()).await?;
    link.call(&Request::CloseSession).await?;
    Ok(change.answer(reply.record.as_deref().map_err(|code| *code)))
}
