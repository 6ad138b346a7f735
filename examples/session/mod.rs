//! Code shared by the recipes: argument parsing, opening and closing a session, and retrying after
//! a connection loss. Session expiry is always returned to the caller, because each recipe handles
//! it differently. The environment selects the servers and TLS files: see docs/recipes/secured.md.

#![allow(dead_code)] // Each recipe uses only some of these items.

use falconer_client::{FeedOptions, TlsSettings};
use std::env;
use std::future::Future;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use zookeeper_client as zk;

/// The session timeout. It is short because other clients wait this long for a crashed client's
/// ephemeral nodes to be deleted.
pub(crate) const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) static PERSISTENT: LazyLock<zk::CreateOptions<'static>> =
    LazyLock::new(|| zk::CreateMode::Persistent.with_acls(acls()));

pub(crate) static NUMBERED: LazyLock<zk::CreateOptions<'static>> =
    LazyLock::new(|| zk::CreateMode::PersistentSequential.with_acls(acls()));

pub(crate) static EPHEMERAL: LazyLock<zk::CreateOptions<'static>> =
    LazyLock::new(|| zk::CreateMode::Ephemeral.with_acls(acls()));

fn trust_file() -> Option<PathBuf> {
    env::var_os("FALCONER_TLS_CA").map(PathBuf::from)
}

/// Returns the PEM file with this client's certificate and key.
fn certificate_file() -> Option<PathBuf> {
    env::var_os("FALCONER_TLS_CERT").map(PathBuf::from)
}

/// ACLs are not inherited, so a client with a certificate must protect each node that it creates.
fn acls() -> zk::Acls<'static> {
    match certificate_file() {
        Some(_) => zk::Acls::creator_all(),
        None => zk::Acls::anyone_all(),
    }
}

pub(crate) fn lock_options() -> Result<zk::LockOptions<'static>, zk::Error> {
    zk::LockOptions::new(acls()).with_ancestor_options(PERSISTENT.clone())
}

pub(crate) fn feed_options(address: &str, path: &str) -> FeedOptions {
    let options = FeedOptions::new(address, path);
    match trust_file() {
        None => options,
        trust => options.tls(TlsSettings {
            trust,
            certificate: certificate_file(),
            ..TlsSettings::default()
        }),
    }
}

/// Returns the server address and the remaining arguments. The first argument is the address unless
/// it starts with a slash.
pub(crate) fn arguments() -> (String, Vec<String>) {
    let mut rest: Vec<String> = env::args().skip(1).collect();
    let named = rest.first().is_some_and(|first| !first.starts_with('/'));
    let address = if named {
        rest.remove(0)
    } else {
        env::var("FALCONER_SERVER").unwrap_or_else(|_| "127.0.0.1:2181".into())
    };
    (address, rest)
}

/// Opens a session. Retries for one session timeout, then fails with `Timeout`.
pub(crate) async fn connect(address: &str) -> Result<zk::Client, Box<dyn std::error::Error>> {
    let connector = zk::Client::connector().with_session_timeout(SESSION_TIMEOUT);
    match trust_file() {
        None => Ok(connector.connect(address).await?),
        #[cfg(feature = "example-tls")]
        Some(trust) => Ok(connector
            .with_tls(tls(trust)?)
            .secure_connect(address)
            .await?),
        #[cfg(not(feature = "example-tls"))]
        Some(_) => {
            Err("FALCONER_TLS_CA is set: run this example with --features example-tls".into())
        }
    }
}

#[cfg(feature = "example-tls")]
fn tls(trust: PathBuf) -> Result<zk::TlsOptions, Box<dyn std::error::Error>> {
    // rustls has two providers in this program, so one must be chosen. Only the first call succeeds.
    #[allow(deprecated)] // The server has no post-quantum key exchange either.
    let _ = rustls::crypto::ring::default_provider().install_default();

    let read = |file: PathBuf| {
        std::fs::read_to_string(&file).map_err(|error| format!("{}: {error}", file.display()))
    };
    let options = zk::TlsOptions::new().with_pem_ca(&read(trust)?)?;
    match certificate_file().map(read).transpose()? {
        Some(pem) => Ok(options.with_pem_identity(&pem, &pem)?),
        None => Ok(options),
    }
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
