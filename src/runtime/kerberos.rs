//! Processes Kerberos tokens on a low-priority thread, so that logins do not delay established
//! clients.
//!
//! An exchange moves with its tokens: this thread owns it while processing one, and the
//! connection's core owns it in between, so it is dropped with its connection.

use crate::control::{CoreMessage, KerberosResult, ServerShared};
use crate::os::sys;
use falconer_auth::gssapi::{GssAcceptor, GssCredential};
use falconer_auth::kerberos::{KerberosExchange, KerberosStep};
use falconer_config::SaslSection;
use falconer_core::conn_id::ConnId;
use rustix::fs::MemfdFlags;
use std::collections::HashMap;
use std::os::fd::IntoRawFd;
use std::sync::{Arc, mpsc};
use std::{env, io, thread};

/// Reason why Kerberos is configured but cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum KerberosError {
    #[error("cannot set up SASL with Kerberos: {0}")]
    Keys(String),
    #[error("cannot start a thread: {0}")]
    Thread(#[from] io::Error),
}

/// A client's token, to be processed.
pub(crate) struct KerberosRequest {
    core: usize,
    conn: ConnId,
    /// `None` for the first token.
    exchange: Option<Box<KerberosExchange<GssAcceptor>>>,
    bytes: Vec<u8>,
}

/// Starts the thread if a keytab is configured.
pub(crate) fn start(
    server: &Arc<ServerShared>,
    sasl: &SaslSection,
) -> Result<Option<mpsc::Sender<KerberosRequest>>, KerberosError> {
    let Some(service) = &sasl.kerberos else {
        return Ok(None);
    };
    let replay_cache = (!has_default_replay_cache())
        .then(create_replay_cache)
        .transpose()?;
    let keys = GssCredential::open(
        &service.keytab,
        service.principal.as_deref(),
        replay_cache.as_deref(),
    )
    .map_err(KerberosError::Keys)?;
    let naming = sasl.naming().map_err(KerberosError::Keys)?;
    let keys = Arc::new(keys);
    let server = server.clone();
    let (sender, tokens) = mpsc::channel::<KerberosRequest>();
    thread::Builder::new()
        .name("kerberos".into())
        .spawn(move || {
            sys::lower_priority();
            for KerberosRequest {
                core,
                conn,
                exchange,
                bytes,
            } in tokens
            {
                let mut exchange = exchange.unwrap_or_else(|| {
                    Box::new(KerberosExchange::new(GssAcceptor::new(keys.clone())))
                });
                let step = match exchange.step(&bytes) {
                    KerberosStep::Known(principal) => naming
                        .id(&principal, &keys.default_realm)
                        .map_or_else(KerberosStep::Refused, KerberosStep::Known),
                    step => step,
                };
                server.cores[core].post(CoreMessage::Kerberos(KerberosResult {
                    conn,
                    step,
                    exchange,
                }));
            }
        })?;
    Ok(Some(sender))
}

/// Returns whether the operator has named a replay cache, or the library can create its own.
fn has_default_replay_cache() -> bool {
    let is_named = ["KRB5RCACHENAME", "KRB5RCACHETYPE"]
        .map(env::var_os)
        .iter()
        .any(Option::is_some);
    let dir = ["KRB5RCACHEDIR", "TMPDIR"]
        .into_iter()
        .find_map(env::var_os);
    is_named || tempfile::tempfile_in(dir.unwrap_or("/var/tmp".into())).is_ok()
}

/// Creates a file in memory that lasts as long as the process, and returns its path.
fn create_replay_cache() -> Result<String, KerberosError> {
    let file = rustix::fs::memfd_create("replay-cache", MemfdFlags::CLOEXEC)
        .map_err(|error| KerberosError::Keys(format!("cannot create a replay cache: {error}")))?;
    Ok(format!("/proc/self/fd/{}", file.into_raw_fd()))
}

/// One core's exchanges that are waiting for the client's next token.
#[derive(Default)]
pub(crate) struct KerberosExchanges(HashMap<ConnId, Box<KerberosExchange<GssAcceptor>>>);

impl KerberosExchanges {
    /// Sends a token to the Kerberos thread.
    pub(crate) fn ask(
        &mut self,
        to: &mpsc::Sender<KerberosRequest>,
        core: usize,
        conn: ConnId,
        bytes: Vec<u8>,
    ) {
        // The thread outlives every core.
        let _ = to.send(KerberosRequest {
            core,
            conn,
            exchange: self.0.remove(&conn),
            bytes,
        });
    }

    /// Stores the exchange until the client's next token.
    pub(crate) fn keep(&mut self, conn: ConnId, exchange: Box<KerberosExchange<GssAcceptor>>) {
        self.0.insert(conn, exchange);
    }

    /// Drops the exchange of a closed connection.
    pub(crate) fn remove(&mut self, conn: ConnId) {
        self.0.remove(&conn);
    }
}
