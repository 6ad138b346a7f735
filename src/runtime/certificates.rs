//! Loads certificates and the peer secret at startup, and reloads them when their files change. New
//! connections use the new ones.
//!
//! A thread polls the file contents, because a mounted secret is updated by swapping a symbolic
//! link in a parent directory, which a watch on the file misses. If the new files are unusable, the
//! previous ones stay in use, and the log and `mntr` report it.

use crate::control::{CertificateUse, CoreMessage, ServerShared};
use crate::peer::links::{PeerCredentials, SharedPeerCredentials};
use falconer_auth::tls::TlsAcceptor;
use falconer_client::TlsSettings;
use falconer_config::Settings;
use rustls::ClientConfig;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::thread::{self, Thread};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::watch;

/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The TLS configuration of the HTTP thread, replaced on reload.
#[derive(Default)]
pub(crate) struct HttpTls {
    /// `None` without HTTPS.
    https: watch::Sender<Option<TlsAcceptor>>,
    /// For status requests to other servers; `None` for plain text.
    client: Mutex<Option<Arc<ClientConfig>>>,
}

impl HttpTls {
    /// Returns the current configuration and its replacements.
    pub(crate) fn https(&self) -> watch::Receiver<Option<TlsAcceptor>> {
        self.https.subscribe()
    }

    pub(crate) fn asks(&self) -> Option<Arc<ClientConfig>> {
        self.client.lock().expect("lock is not poisoned").clone()
    }
}

/// A failure to set up TLS at startup.
#[derive(Debug, thiserror::Error)]
pub enum CertificatesError {
    #[error("{0}")]
    Files(String),
    #[error("cannot start the certificate reload thread: {0}")]
    Thread(#[from] io::Error),
}

/// A set of files that are reloaded together, with the function that applies them. `F` is their
/// contents.
struct WatchedFiles<F, Read, Use> {
    what: &'static str,
    current: F,
    /// The contents last rejected, so that they are not retried or logged again. `Some(None)` if
    /// the files were unreadable.
    rejected: Option<Option<F>>,
    read: Read,
    apply: Use,
}

impl<F, Read, Use> WatchedFiles<F, Read, Use>
where
    F: Clone + PartialEq,
    Read: Fn() -> Result<F, String>,
    Use: Fn(&F, CredentialLoad) -> Result<(), String>,
{
    fn start(
        what: &'static str,
        read: Read,
        apply: Use,
    ) -> Result<WatchedFiles<F, Read, Use>, String> {
        let current = read()?;
        apply(&current, CredentialLoad::Initial)?;
        Ok(WatchedFiles {
            what,
            current,
            rejected: None,
            read,
            apply,
        })
    }

    /// Reloads the files if they have changed. Returns false if the new contents are unusable.
    fn poll(&mut self) -> bool {
        let found = (self.read)();
        if found.as_ref() == Ok(&self.current) {
            self.rejected = None;
            return true;
        }
        let changed = found.as_ref().ok().cloned();
        if self.rejected.as_ref() == Some(&changed) {
            return false;
        }
        match found.and_then(|files| (self.apply)(&files, CredentialLoad::Reload).map(|()| files)) {
            Ok(files) => {
                tracing::info!(files = self.what, "reloaded credentials");
                self.current = files;
                self.rejected = None;
                true
            }
            Err(error) => {
                tracing::error!(
                    files = self.what,
                    %error,
                    "cannot reload credentials; keeping the previous ones"
                );
                self.rejected = Some(changed);
                false
            }
        }
    }
}

type ReloadPoll = Box<dyn FnMut() -> bool + Send>;

/// Distinguishes the initial load from a reload, which can fall back to the previous files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CredentialLoad {
    Initial,
    Reload,
}

/// Handles a certificate that clients would reject: a warning at startup, and an error on reload,
/// which keeps the previous one.
fn check_fitness(validity_problem: Option<&str>, load: CredentialLoad) -> Result<(), String> {
    match validity_problem {
        Some(why) if load == CredentialLoad::Reload => Err(format!("the new certificate {why}")),
        Some(why) => {
            tracing::warn!(
                error = %format_args!("the certificate {why}"),
                "clients will reject the server's certificate"
            );
            Ok(())
        }
        None => Ok(()),
    }
}

fn now_unix_s() -> i64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs() as i64
}

/// Handles to the reloadable TLS state.
pub(crate) struct Certificates {
    /// The polling thread; unpark it to reload immediately. `None` if there are no files to watch.
    pub watcher: Option<Thread>,
    pub links: Arc<SharedPeerCredentials>,
    pub http: Arc<HttpTls>,
}

/// Loads the certificates for clients, HTTPS and peer links, and starts the polling thread.
pub(crate) fn start(
    server: &Arc<ServerShared>,
    config: &Arc<Settings>,
) -> Result<Certificates, CertificatesError> {
    let current = SharedPeerCredentials::new(PeerCredentials::of_secret(None));
    let http = Arc::new(HttpTls::default());
    let mut polls: Vec<ReloadPoll> = Vec::new();
    if config.client.takes_tls() {
        polls.push(
            for_clients(server.clone(), config.clone(), http.clone())
                .map_err(CertificatesError::Files)?,
        );
    }
    if let Some(tls) = config.https() {
        polls.push(for_https(server.clone(), tls, http.clone()).map_err(CertificatesError::Files)?);
    }
    if config.ensemble.is_some()
        && (config.replication.peer_secret_file.is_some() || config.links.certificate.is_some())
    {
        polls.push(
            for_links(server.clone(), config.clone(), current.clone())
                .map_err(CertificatesError::Files)?,
        );
    }
    if polls.is_empty() {
        return Ok(Certificates {
            watcher: None,
            links: current,
            http,
        });
    }
    let server = server.clone();
    let watcher = thread::Builder::new()
        .name("certificates".into())
        .spawn(move || {
            loop {
                thread::park_timeout(POLL_INTERVAL);
                let good = polls
                    .iter_mut()
                    .filter_map(|poll| poll().then_some(()))
                    .count();
                server
                    .certificates
                    .is_stale
                    .store(good < polls.len(), Ordering::Relaxed);
            }
        })?;
    Ok(Certificates {
        watcher: Some(watcher.thread().clone()),
        links: current,
        http,
    })
}

fn for_clients(
    server: Arc<ServerShared>,
    config: Arc<Settings>,
    http: Arc<HttpTls>,
) -> Result<ReloadPoll, String> {
    let tls = config.tls.tls();
    let outgoing = config.tls.for_status_requests();
    let (own, own_outgoing) = (tls.clone(), outgoing.clone());
    let read = move || -> Result<_, String> {
        let files = own.read().map_err(|error| error.to_string())?;
        // A store that only status requests use must not keep the port closed.
        let outgoing_files = own_outgoing.read().map_err(|error| error.to_string());
        Ok((files, outgoing_files))
    };
    let apply = move |(files, outgoing_files): &(_, Result<_, String>), load| {
        let acceptor: TlsAcceptor = tls.acceptor(files).map_err(|error| error.to_string())?;
        check_fitness(acceptor.validity_problem(now_unix_s()), load)?;
        if acceptor.has_old_lists(now_unix_s()) {
            tracing::warn!(
                "revocation list is out of date; certificates revoked since it was issued are \
                 accepted"
            );
        }
        server
            .certificates
            .set(CertificateUse::Clients, acceptor.terms());
        server.post_all(|| CoreMessage::Certificates(acceptor.clone()));
        if !config.client.plaintext {
            // Without a trust store there is no client configuration, and other servers cannot be
            // queried.
            let client = outgoing.trust.as_ref().and_then(|_| {
                outgoing_files
                    .as_ref()
                    .map_err(String::clone)
                    .and_then(|files| outgoing.client(files).map_err(|error| error.to_string()))
                    .inspect_err(
                        |error| tracing::warn!(%error, "cannot query other servers over TLS"),
                    )
                    .ok()
            });
            *http.client.lock().expect("lock is not poisoned") = client;
        }
        Ok(())
    };
    let mut watched = WatchedFiles::start("client port certificates", read, apply)?;
    Ok(Box::new(move || watched.poll()))
}

fn for_https(
    server: Arc<ServerShared>,
    tls: TlsSettings,
    http: Arc<HttpTls>,
) -> Result<ReloadPoll, String> {
    let own = tls.clone();
    let read = move || own.read().map_err(|error| error.to_string());
    let apply = move |files: &_, load| {
        let acceptor = tls.acceptor(files).map_err(|error| error.to_string())?;
        check_fitness(acceptor.validity_problem(now_unix_s()), load)?;
        server
            .certificates
            .set(CertificateUse::Https, acceptor.terms());
        http.https.send_replace(Some(acceptor));
        Ok(())
    };
    let mut watched = WatchedFiles::start("HTTPS certificates", read, apply)?;
    Ok(Box::new(move || watched.poll()))
}

fn for_links(
    server: Arc<ServerShared>,
    config: Arc<Settings>,
    current: Arc<SharedPeerCredentials>,
) -> Result<ReloadPoll, String> {
    let own = config.clone();
    let read = move || own.read_link_files().map_err(|error| error.to_string());
    let apply = move |files: &_, load| {
        let credentials = PeerCredentials::from_files(&config, files)?;
        check_fitness(
            credentials
                .tls
                .as_ref()
                .and_then(|tls| tls.validity_problem(now_unix_s())),
            load,
        )?;
        let chain = credentials.tls.as_ref().map_or(&[][..], |tls| tls.terms());
        server.certificates.set(CertificateUse::Peers, chain);
        current.set(credentials);
        current.set_fingerprints(files);
        Ok(())
    };
    let mut watched = WatchedFiles::start("peer secret and certificates", read, apply)?;
    Ok(Box::new(move || watched.poll()))
}
