//! Code shared by the recipes: argument parsing, opening and closing a session, and retrying after
//! a connection loss. Session expiry is always returned to the caller, because each recipe handles
//! it differently.

#![allow(dead_code)] // Each recipe uses only some of these items.

use std::future::Future;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use zookeeper_client as zk;

/// The session timeout. It is short because other clients wait this long for a crashed client's
/// ephemeral nodes to be deleted.
pub(crate) const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates a persistent node with an open ACL.
pub(crate) const PERSISTENT: zk::CreateOptions<'static> =
    zk::CreateMode::Persistent.with_acls(zk::Acls::anyone_all());

/// Creates an ephemeral node with an open ACL.
pub(crate) const EPHEMERAL: zk::CreateOptions<'static> =
    zk::CreateMode::Ephemeral.with_acls(zk::Acls::anyone_all());

/// Returns the server address and the remaining arguments. The first argument is the address unless
/// it starts with a slash.
pub(crate) fn arguments() -> (String, Vec<String>) {
    let mut rest: Vec<String> = std::env::args().skip(1).collect();
    let named = rest.first().is_some_and(|first| !first.starts_with('/'));
    let address = if named {
        rest.remove(0)
    } else {
        "127.0.0.1:2181".to_string()
    };
    (address, rest)
}

/// Opens a session. Retries for one session timeout, then fails with `Timeout`.
pub(crate) async fn connect(address: &str) -> Result<zk::Client, zk::Error> {
    zk::Client::connector()
        .with_session_timeout(SESSION_TIMEOUT)
        .connect(address)
        .await
}

/// Closes the session, so that its ephemeral nodes are deleted immediately instead of at expiry.
pub(crate) async fn close(client: zk::Client) {
    let mut states = client.state_watcher();
    drop(client);
    let closed = async {
        while !states.state().is_terminated() && !states.changed().await.is_terminated() {}
    };
    // An unreachable server must not block the exit. The session then expires instead.
    let _ = timeout(Duration::from_secs(2), closed).await;
}

/// Retries a request until it gets a response. After `ConnectionLoss` the request may or may not
/// have been applied, so it must be idempotent or able to detect that an earlier attempt succeeded.
pub(crate) async fn persist<T, F>(mut attempt: impl FnMut() -> F) -> Result<T, zk::Error>
where
    F: Future<Output = Result<T, zk::Error>>,
{
    loop {
        match attempt().await {
            // The client library reports a connection reset as `Custom`.
            Err(zk::Error::ConnectionLoss | zk::Error::Custom(_)) => {
                sleep(Duration::from_millis(100)).await
            }
            answer => return answer,
        }
    }
}

/// Returns when the session has expired or may have expired. The client takes up to two thirds of
/// the session timeout to detect a silent server, so this waits at most the remaining third for it
/// to reconnect.
pub(crate) async fn lost(client: &zk::Client) {
    let grace = client.session_timeout() / 3;
    let mut states = client.state_watcher();
    let mut state = states.state();
    while !state.is_terminated() {
        state = match state {
            zk::SessionState::Disconnected => match timeout(grace, states.changed()).await {
                Ok(next) => next,
                Err(_) => return,
            },
            _ => states.changed().await,
        };
    }
}
