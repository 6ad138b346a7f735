//! Keeps systemd informed of the server's state.
//!
//! Boot, restarts, reloads and package upgrades all wait for `READY=1`, so it must not depend on
//! other hosts. The main thread sends it when the server is ready. This thread sends it if the
//! server has loaded its data and is still not ready after [`QUORUM_WAIT`].

use crate::control::{FourLetterRequest, FourLetterRequester, ServerShared};
use crate::os::readiness;
use falconer_admin::ServerStats;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

/// Long enough to rejoin a healthy ensemble, so that units ordered after this one usually find it
/// ready.
const QUORUM_WAIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Starts the thread, if a service manager listens.
pub(crate) fn start(server: Arc<ServerShared>) -> io::Result<()> {
    if readiness::has_listener() {
        thread::Builder::new()
            .name("notify".into())
            .spawn(move || report(&server))?;
    }
    Ok(())
}

fn report(server: &ServerShared) {
    while server.admin_thread.get().is_none() {
        if let Some(progress) = server.progress.describe() {
            readiness::notify(&format!("STATUS=Not ready: {progress}"));
        }
        thread::sleep(POLL_INTERVAL);
    }
    let mut last_status = String::new();
    let mut loaded_at = None;
    let mut has_started = false;
    loop {
        let stats = (!server.is_ready()).then(|| query_stats(server));
        let reason = stats.as_ref().and_then(ServerStats::not_ready_reason);
        let status = reason.map_or_else(
            || "STATUS=Ready".into(),
            |reason| format!("STATUS=Not ready: {}", reason.replace('\n', " ")),
        );
        if status != last_status {
            readiness::notify(&status);
            last_status = status;
        }
        match stats {
            None => has_started = true,
            Some(stats) if has_started || stats.loading.is_some() => {}
            Some(_) if loaded_at.get_or_insert_with(Instant::now).elapsed() < QUORUM_WAIT => {}
            Some(_) => {
                readiness::notify("READY=1");
                has_started = true;
            }
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn query_stats(server: &ServerShared) -> ServerStats {
    let (asker, stats) = tokio::sync::oneshot::channel();
    let request = FourLetterRequest {
        asker: FourLetterRequester::Http(asker),
        word: *b"srvr",
        argument: Box::default(),
    };
    server
        .admin_thread
        .get()
        .and_then(|thread| thread.send(request).ok())
        .expect("the admin thread runs until the process exits");
    *stats
        .blocking_recv()
        .expect("every stats request gets a response")
}
