//! Applies the tree changes that operators request over HTTP, each through its own
//! [`InternalClient`].

use super::guard::Call;
use super::link::{InternalClient, unavailable};
use super::tree::read_permission;
use super::{Outcome, unblock};
use falconer_admin::changes::TreeWrite;
use falconer_admin::web::HttpResponse;
use falconer_client::SessionTicket;
use falconer_tree::path;
use falconer_wire::request::Request;
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for a change. Without a leader, it would never complete.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of the session that is opened for one change.
const SESSION_MS: u32 = 10_000;

pub(super) async fn write(call: Call) -> Outcome {
    let body = call.read_body().await?;
    let change = TreeWrite::of(
        call.head.method.as_str(),
        call.head.uri.path(),
        call.query(),
        &body,
        call.state.operators.auth(),
    )
    .expect("the route is a tree write");
    let change = change.map_err(|why| HttpResponse::refusal(400, &why))?;
    tracing::info!(
        user = %call.user(),
        address = %call.peer.ip(),
        change = %change.description(),
        "change requested over HTTP"
    );
    with_write_timeout(async {
        let mut client = InternalClient::open(&call, SessionTicket::default(), SESSION_MS)
            .map_err(unavailable)?;
        let outcome = apply(&call, &mut client, change).await;
        client.close().await;
        outcome
    })
    .await
}

async fn apply(call: &Call, client: &mut InternalClient, mut change: TreeWrite) -> Outcome {
    if change.depends_on_tree() {
        // A follower may lag, and would then compare with a node that has been replaced.
        let sync = Request::Sync {
            path: path::ROOT.into(),
        };
        if let Err(code) = client.call(&sync).await.map_err(unavailable)?.record {
            return Ok(change.answer(Err(code)));
        }
        let view = call.state.view().await?;
        let may_read = read_permission(call, view.clone());
        let frame_bytes_max = call.state.body_bytes_max;
        change = unblock(move || change.resolve(&view, &may_read, frame_bytes_max)).await??;
    }

    let mut buffer = Vec::new();
    let request = change.request(&mut buffer);
    let response = client.call(&request).await.map_err(unavailable)?;
    Ok(change.answer(response.record.as_deref().map_err(|code| *code)))
}

pub(super) async fn with_write_timeout<T>(write: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    let timed_out = |_| {
        HttpResponse::refusal(
            504,
            "The request timed out. Check whether the change was applied before you retry.",
        )
    };
    timeout(WRITE_TIMEOUT, write).await.map_err(timed_out)?
}
