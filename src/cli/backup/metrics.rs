//! The Prometheus endpoint of `backup --follow`. It runs on its own thread, so that it responds
//! while the backup is blocked.

use super::moment::now_ms;
use crate::error::CliError;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::CONTENT_TYPE;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::collections::VecDeque;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// Above this number of connections, the oldest is closed. Idle connections can thus neither block
/// a scrape nor use up descriptors.
const CONNECTIONS_MAX: usize = 64;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

pub(super) struct BackupMetrics {
    /// Unix time in milliseconds up to which the backup is complete.
    complete_ms: AtomicI64,
    gaps: AtomicU64,
}

impl BackupMetrics {
    pub(super) fn new(complete_ms: i64) -> Arc<BackupMetrics> {
        Arc::new(BackupMetrics {
            complete_ms: complete_ms.into(),
            gaps: AtomicU64::new(0),
        })
    }

    pub(super) fn set_complete(&self, time_ms: i64) {
        self.complete_ms.store(time_ms, Ordering::Relaxed);
    }

    pub(super) fn count_gap(&self) {
        self.gaps.fetch_add(1, Ordering::Relaxed);
    }

    fn text(&self) -> String {
        let lag_s = (now_ms() - self.complete_ms.load(Ordering::Relaxed)).max(0) as f64 / 1000.0;
        let gaps = self.gaps.load(Ordering::Relaxed);
        format!(
            "# HELP falconer_backup_lag_seconds Time since the backup last held every committed \
             transaction.\n\
             # TYPE falconer_backup_lag_seconds gauge\n\
             falconer_backup_lag_seconds {lag_s}\n\
             # HELP falconer_backup_gaps_total Times that the servers purged transactions before \
             the backup had saved them.\n\
             # TYPE falconer_backup_gaps_total counter\n\
             falconer_backup_gaps_total {gaps}\n"
        )
    }

    /// Serves `/metrics` on `address` until the process ends.
    pub(super) fn serve(self: Arc<Self>, address: &str) -> Result<(), CliError> {
        let listener = TcpListener::bind(address)
            .map_err(|error| CliError::Failed(format!("--metrics-address {address}: {error}")))?;
        listener.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let listener = runtime.block_on(async { tokio::net::TcpListener::from_std(listener) })?;
        std::thread::Builder::new()
            .name("metrics".into())
            .spawn(move || runtime.block_on(self.accept(listener)))?;
        Ok(())
    }

    async fn accept(self: Arc<Self>, listener: tokio::net::TcpListener) {
        let mut connections = VecDeque::<JoinHandle<_>>::new();
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            connections.retain(|connection| !connection.is_finished());
            for oldest in
                connections.drain(..(connections.len() + 1).saturating_sub(CONNECTIONS_MAX))
            {
                oldest.abort();
            }
            let metrics = self.clone();
            let service = service_fn(move |request| {
                let (status, body) = match request.uri().path() {
                    "/metrics" => (StatusCode::OK, metrics.text()),
                    _ => (
                        StatusCode::NOT_FOUND,
                        "the metrics are at /metrics\n".into(),
                    ),
                };
                let response = Response::builder()
                    .status(status)
                    .header(CONTENT_TYPE, "text/plain; version=0.0.4");
                std::future::ready(response.body(Full::new(Bytes::from(body))))
            });
            let connection = http1::Builder::new()
                .keep_alive(false)
                .serve_connection(TokioIo::new(stream), service);
            connections.push_back(tokio::spawn(timeout(CONNECTION_TIMEOUT, connection)));
        }
    }
}
