//! Applies the tree changes that operators request over HTTP, each through its own
//! [`InternalClient`].

use super::Outcome;
use super::guard::Call;
use super::link::InternalClient;
use falconer_admin::changes::TreeWrite;
use falconer_admin::web::HttpResponse;
use falconer_client::SessionTicket;
use falconer_wire::code::Code;
use falconer_wire::extension::ExtensionRequest;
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
    )
    .expect("the route is a tree write");
    let change = change.map_err(|why| HttpResponse::refusal(400, &why))?;
    // A recursive removal succeeds for a missing node, which this API reports.
    if let Request::Extension(ExtensionRequest::RemoveRecursive { path, .. }) = change.request()
        && call.state.view().await?.find(&path).is_none()
    {
        return Ok(change.answer(Err(Code::NO_NODE)));
    }
    tracing::info!(
        user = %call.user(),
        address = %call.peer.ip(),
        change = %change.told(),
        "change requested over HTTP"
    );
    let response = with_write_timeout(InternalClient::execute(
        &call,
        SessionTicket::default(),
        SESSION_MS,
        &change.request(),
    ))
    .await?;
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
