//! Streams backups over HTTP. Each download has its own thread that produces chunks as the
//! client consumes them, so it needs a few hundred KiB of memory and does not involve the shards.
//!
//! An error after the response has started aborts the connection, so that a partial backup never
//! looks complete. A client that stops reading times out. Every download that has content is
//! audited.
//!
//! A full backup pins an old version of the tree. If that version is recalled, the rest of the
//! backup is spilled to disk.

mod spill;
mod threads;

use super::Outcome;
use super::guard::Call;
use super::link::InternalClient;
use crate::control::{PipelineMessage, ServerShared};
use crate::data_dir::{Directory, FileDisk};
use axum::response::Response;
use falconer_admin::node_history::NodeHistory;
use falconer_admin::web::{self, AdminDownload, HttpResponse};
use falconer_client::SessionTicket;
use falconer_core::pipeline::BackupSource;
use falconer_log::disk::Disk;
use falconer_log::reader::{self, LogReadError};
use falconer_log::snapshot;
use falconer_tree::{TreeView, path};
use falconer_wire::batch::LogPosition;
use falconer_wire::limits::{LOG_READ_BYTES, SEGMENT_BYTES};
use falconer_wire::request::Request;
use falconer_wire::zxid::Zxid;
use falconer_zookeeper::write_snapshot;
use hyper::body::{Body, Bytes, Frame};
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use spill::SpillFile;
use std::io::{self, Write};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use threads::{ThreadPriority, spawn};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{sleep, timeout};

/// Maximum number of concurrent downloads.
const DOWNLOADS_MAX: usize = 4;
/// Maximum number of chunks buffered per download.
const CHUNKS_MAX: usize = 2;
const CHUNK_BYTES: usize = 256 << 10;
/// Approximate size of a node in a snapshot, without its path and data.
const SNAPSHOT_BYTES_PER_NODE: u64 = 80;
const SOURCE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time allowed for a quorum to confirm a sync.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);
const SYNC_SESSION_MS: u32 = 10_000;
/// Time allowed for this server's log to reach its tree. The client may then try another server.
const LOG_TIMEOUT: Duration = Duration::from_secs(2);
const LOG_CHECK_EVERY: Duration = Duration::from_millis(10);
/// How long a client may stall before its download is abandoned.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a download that waits for its client checks whether its view is recalled.
const RECALL_CHECK_EVERY: Duration = Duration::from_millis(20);

/// An error that aborts a response.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct DownloadError(String);

type DownloadChunk = Result<Bytes, DownloadError>;

/// A response body that is streamed as it is produced.
struct DownloadBody {
    first: Option<DownloadChunk>,
    more: mpsc::Receiver<DownloadChunk>,
    _permit: OwnedSemaphorePermit,
}

impl Body for DownloadBody {
    type Data = Bytes;
    type Error = DownloadError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, DownloadError>>> {
        if let Some(chunk) = self.first.take() {
            return Poll::Ready(Some(chunk.map(Frame::data)));
        }
        self.more
            .poll_recv(context)
            .map(|chunk| chunk.map(|chunk| chunk.map(Frame::data)))
    }
}

/// Starts downloads and limits their number.
pub(super) struct Downloads {
    server: Arc<ServerShared>,
    disk: Arc<FileDisk>,
    permits: Arc<Semaphore>,
    /// Reused, because opening and closing a session would add two transactions to every poll. It
    /// expires when the polls end.
    sync_session: Mutex<Option<InternalClient>>,
}

/// The producing end of a streamed response.
struct ChunkSender {
    to: mpsc::Sender<DownloadChunk>,
    runtime: Handle,
}

impl ChunkSender {
    /// Sends a chunk. Returns false if the client has disconnected or stalled.
    fn send_bytes(&self, bytes: Vec<u8>) -> bool {
        self.runtime
            .block_on(self.to.send_timeout(Ok(bytes.into()), STALL_TIMEOUT))
            .is_ok()
    }
}

/// Sends what is encoded from a view. Until the view is recalled, the client sets the pace.
struct ViewSender<'a> {
    sender: &'a ChunkSender,
    view: Weak<TreeView>,
    spill_dir: Arc<Directory>,
    spill: Option<SpillFile>,
}

impl ViewSender<'_> {
    fn send(&mut self, chunk: Vec<u8>) -> io::Result<()> {
        let ChunkSender { to, runtime } = self.sender;
        if self.view.upgrade().is_some_and(|view| view.is_revoked()) {
            return Err(io::Error::other(
                "writes have replaced more of the tree than fits in memory beside the backup",
            ));
        }
        let stalled_at = Instant::now() + STALL_TIMEOUT;
        while !to.is_closed() && Instant::now() < stalled_at {
            if let Some(spill) = &mut self.spill {
                spill.push(&chunk)?;
                // The client must not time out while a large tree is spilled.
                if let Ok(permit) = to.try_reserve()
                    && let Some(next) = spill.pop()?
                {
                    permit.send(Ok(next.into()));
                }
                return Ok(());
            } else if let Some(view) = self.view.upgrade().filter(|view| view.is_recalled()) {
                tracing::info!(
                    zxid = %view.applied(),
                    "spilling the rest of a backup to disk, to free the memory that it pins"
                );
                // The next snapshot and the log must still fit.
                self.spill = Some(SpillFile::create(
                    self.spill_dir.clone(),
                    estimate_snapshot_bytes(&view) + 2 * SEGMENT_BYTES as u64,
                )?);
            } else if let Ok(Ok(permit)) =
                runtime.block_on(async { timeout(RECALL_CHECK_EVERY, to.reserve()).await })
            {
                permit.send(Ok(chunk.into()));
                return Ok(());
            }
        }
        Err(io::ErrorKind::BrokenPipe.into())
    }

    /// Sends the spilled part. Call once the view is dropped.
    fn finish(self) -> io::Result<()> {
        let Some(mut spill) = self.spill else {
            return Ok(());
        };
        while let Some(chunk) = spill.pop()? {
            if !self.sender.send_bytes(chunk) {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
        }
        Ok(())
    }
}

impl Write for ViewSender<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.send(bytes.to_vec()).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Downloads {
    pub(super) fn new(server: Arc<ServerShared>, disk: Arc<FileDisk>) -> Downloads {
        Downloads {
            server,
            disk,
            permits: Arc::new(Semaphore::new(DOWNLOADS_MAX)),
            sync_session: Mutex::new(None),
        }
    }

    /// Waits until this server has applied every transaction that was committed before the call.
    async fn sync(&self, call: &Call) -> Outcome<()> {
        // Only the members of an ensemble have a membership. A standalone server is always up to
        // date.
        if call.state.view().await?.members().is_none() {
            return Ok(());
        }
        let request = Request::Sync {
            path: path::ROOT.into(),
        };
        let sync = async {
            let mut shared = self.sync_session.lock().await;
            // The session is taken out, so that a timeout discards it with its pending request.
            if let Some(mut session) = shared.take()
                && session
                    .call(&request)
                    .await
                    .is_ok_and(|response| response.record.is_ok())
            {
                return Some(shared.replace(session));
            }
            let mut session =
                InternalClient::open(call, SessionTicket::default(), SYNC_SESSION_MS).ok()?;
            session.call(&request).await.ok()?.record.ok()?;
            Some(shared.replace(session))
        };
        let confirmed = timeout(SYNC_TIMEOUT, sync).await.ok().flatten();
        confirmed.map(drop).ok_or_else(|| {
            HttpResponse::text(
                503,
                "no quorum has confirmed that this server is up to date\n",
            )
        })
    }

    /// Returns the tree and the log as of now, and the permit to read them.
    async fn begin(&self) -> Outcome<(BackupSource, OwnedSemaphorePermit)> {
        let source = self.backup_source().await?;
        let busy = |_| {
            HttpResponse::text(
                429,
                format!("{DOWNLOADS_MAX} backups are already in progress; try again later\n"),
            )
        };
        Ok((
            source,
            self.permits.clone().try_acquire_owned().map_err(busy)?,
        ))
    }

    /// Like [`Self::begin`], for a reader of the log. A server applies what a quorum has logged, so
    /// its own log can end before its tree, and a download would silently lack committed writes.
    async fn begin_with_log(&self) -> Outcome<(BackupSource, OwnedSemaphorePermit)> {
        let (mut source, permit) = self.begin().await?;
        let position = source.position;
        let deadline = Instant::now() + LOG_TIMEOUT;
        while !source.log.durable().covers(position) {
            if Instant::now() >= deadline {
                let why = format!(
                    "this server's disk has not logged the writes up to zxid {} yet\n",
                    position.zxid()
                );
                return Err(HttpResponse::text(503, why));
            }
            sleep(LOG_CHECK_EVERY).await;
            source = self.backup_source().await?;
        }
        // Under load the tree stays ahead, so the download ends where the tree was at first.
        Ok((BackupSource { position, ..source }, permit))
    }

    async fn backup_source(&self) -> Outcome<BackupSource> {
        let (to, source) = oneshot::channel();
        self.server.post_pipeline(PipelineMessage::BackupSource(to));
        // The pipeline does not handle control messages while it loads the data.
        match timeout(SOURCE_TIMEOUT, source).await {
            Ok(Ok(Some(source))) => Ok(source),
            _ => Err(HttpResponse::text(
                503,
                "this server cannot provide a backup at the moment\n",
            )),
        }
    }

    fn priority_for(&self, view: &TreeView) -> ThreadPriority {
        ThreadPriority::for_view(estimate_snapshot_bytes(view), self.server.plan.tree_bytes)
    }

    /// Returns the size of the snapshot in ZooKeeper's format. A header announces it, so the
    /// snapshot is serialized twice. The format has no digest that would reveal a corrupt tree
    /// later, so the tree is verified here.
    async fn size(&self, source: &BackupSource) -> Result<u64, HttpResponse> {
        let view = source.view.clone();
        let (to, size) = oneshot::channel();
        spawn(self.priority_for(&view), move || {
            let count = |()| {
                let mut counted = ByteCounter(0);
                write_snapshot(&view, &mut counted).expect("counting does not fail");
                counted.0
            };
            // The client may have disconnected.
            let _ = to.send(view.scrub().map(count));
        })?;
        let size = size
            .await
            .map_err(|error| HttpResponse::text(500, format!("{error}\n")))?;
        size.map_err(|damage| {
            HttpResponse::text(
                500,
                format!("this server's tree is corrupt: {damage}; use another server\n"),
            )
        })
    }
}

pub(super) async fn download(call: Call, what: AdminDownload) -> Outcome<Response> {
    let downloads = &call.state.downloads;
    // A server that has just been cut off still serves, and cannot tell that it lacks writes.
    let must_be_current = match what {
        AdminDownload::Snapshot => call.parameter("stale") != "true",
        AdminDownload::ZooKeeper => true,
        AdminDownload::Past | AdminDownload::Changes { .. } => false,
    };
    if must_be_current {
        downloads.sync(&call).await?;
    }
    let (source, permit) = match what {
        AdminDownload::Changes { .. } => downloads.begin_with_log().await?,
        _ => downloads.begin().await?,
    };
    let zxid = source.position.zxid().to_string();
    let size = if what == AdminDownload::ZooKeeper {
        Some(downloads.size(&source).await?)
    } else {
        None
    };
    let (to, mut more) = mpsc::channel(CHUNKS_MAX);
    let sender = ChunkSender {
        to,
        runtime: Handle::current(),
    };
    let disk = downloads.disk.clone();
    let priority = match what {
        AdminDownload::Snapshot | AdminDownload::ZooKeeper => downloads.priority_for(&source.view),
        // These read files, and drop the view at once.
        AdminDownload::Past | AdminDownload::Changes { .. } => ThreadPriority::Lowest,
    };
    spawn(priority, move || produce(what, source, &disk, &sender))?;
    // An error before the first chunk can still be reported with a status code.
    let first = match more.recv().await {
        Some(Err(DownloadError(why))) => {
            return Err(HttpResponse::text(
                if why == GONE { 410 } else { 500 },
                why + "\n",
            ));
        }
        first => first,
    };
    if first.is_some() {
        call.audit("backup", &[("zxid", &zxid)], true);
    }
    let mut response = Response::new(axum::body::Body::new(DownloadBody {
        first,
        more,
        _permit: permit,
    }));
    let headers = response.headers_mut();
    headers.insert(
        CONTENT_TYPE,
        HeaderValue::from_static("application/octet-stream"),
    );
    if let Some(size) = size {
        headers.insert(
            HeaderName::from_static("last_zxid"),
            zxid.parse().expect("valid header value"),
        );
        headers.insert(HeaderName::from_static("snapshot_size"), size.into());
    }
    Ok(response)
}

pub(super) async fn changes(call: Call) -> Outcome<Response> {
    if call.parameter("sync") == "true" {
        call.state.downloads.sync(&call).await?;
        if call.parameter("after").is_empty() {
            return Ok(Response::default());
        }
    }
    let after = web::log_position(call.query()).ok_or_else(web::not_found)?;
    download(call, AdminDownload::Changes { after }).await
}

/// Returns the changes of one node that this server's log still contains.
pub(super) async fn node_history(call: Call) -> Outcome {
    let path = call.parameter("path");
    if !path::validate(&path) {
        return Err(HttpResponse::refusal(
            400,
            &format!("{path} is not a valid path."),
        ));
    }
    let (
        BackupSource {
            log,
            log_base,
            position: end,
            ..
        },
        permit,
    ) = call.state.downloads.begin_with_log().await?;
    let disk = call.state.downloads.disk.clone();
    let (to, scanned) = oneshot::channel();
    spawn(ThreadPriority::Lowest, move || {
        let _permit = permit;
        let mut history = NodeHistory::new(path);
        let mut after = log_base;
        while after.zxid < end.zxid() && !to.is_closed() {
            let batches = match reader::read(&*disk, &log, after, LOG_READ_BYTES) {
                Ok(batches) => batches,
                Err(error) => return drop(to.send(Err(error))),
            };
            // A follower's log can extend past the last known commit.
            let committed = batches
                .iter()
                .filter(|batch| batch.position().zxid <= end.zxid());
            for txn in committed.flat_map(|batch| batch.txns()) {
                history.scan(txn);
            }
            after = batches.last().map_or(end.0, |batch| batch.position());
        }
        // The client may have disconnected.
        let _ = to.send(Ok(history));
    })?;
    let history = scanned
        .await
        .map_err(|error| HttpResponse::refusal(500, &error.to_string()))?;
    let history = history.map_err(|error| {
        HttpResponse::refusal(503, &format!("Cannot read the log: {error}. Try again."))
    })?;
    call.audit("history", &[], true);
    Ok(HttpResponse::json(serde_json::json!(history).to_string()))
}

struct ByteCounter(u64);

impl Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

const GONE: &str = "the log no longer contains this position; start with a new full backup";

fn estimate_snapshot_bytes(view: &TreeView) -> u64 {
    view.data_bytes() + view.node_count() as u64 * SNAPSHOT_BYTES_PER_NODE
}

/// Produces a download. Runs on the download's thread.
fn produce(what: AdminDownload, source: BackupSource, disk: &FileDisk, sender: &ChunkSender) {
    let result = match what {
        AdminDownload::Snapshot | AdminDownload::ZooKeeper => send_tree(what, source, disk, sender)
            .map_err(|error| {
                if error.kind() != io::ErrorKind::BrokenPipe {
                    tracing::warn!(%error, "aborting a backup");
                }
                error.to_string()
            }),
        AdminDownload::Past => send_oldest_snapshot(source, disk, sender),
        AdminDownload::Changes { after } => source
            .into_batches(disk, after, |chunk| sender.send_bytes(chunk))
            .map_err(|error| {
                if error == LogReadError::Gone {
                    GONE.to_owned()
                } else {
                    error.to_string()
                }
            }),
    };
    if let Err(why) = result {
        // Without a timeout: a client that resumes later must not see a regular end. Fails only if
        // the connection is closed.
        let _ = sender.to.blocking_send(Err(DownloadError(why)));
    }
}

/// Sends the whole tree, in Falconer's format or in ZooKeeper's.
fn send_tree(
    what: AdminDownload,
    source: BackupSource,
    disk: &FileDisk,
    sender: &ChunkSender,
) -> io::Result<()> {
    let mut sender = ViewSender {
        sender,
        view: Arc::downgrade(&source.view),
        spill_dir: disk.data_dir(),
        spill: None,
    };
    if what == AdminDownload::ZooKeeper {
        write_snapshot(&source.view, &mut sender)?;
        drop(source);
    } else {
        let mut result = Ok(());
        source.snapshot(|chunk| {
            result = sender.send(chunk);
            result.is_ok()
        });
        result?;
    }
    sender.finish()
}

/// Sends the oldest snapshot file from which the log is complete. Sends nothing if the log starts
/// at the empty tree.
fn send_oldest_snapshot(
    source: BackupSource,
    disk: &FileDisk,
    sender: &ChunkSender,
) -> Result<(), String> {
    drop(source.view);
    if source.log_base == LogPosition::default() {
        return Ok(());
    }
    let is_usable = |zxid: &Zxid| {
        *zxid >= source.log_base.zxid && source.snapshot_zxid.is_some_and(|newest| *zxid <= newest)
    };
    let names = disk.list().map_err(|errno| errno.to_string())?;
    let zxid = names
        .iter()
        .filter_map(|name| snapshot::zxid_of(name))
        .filter(is_usable)
        .min()
        .ok_or("there is no snapshot on disk")?;
    let name = snapshot::file_name(zxid);
    let read = || {
        let file = disk.open(&name)?.ok_or(falconer_log::disk::Errno::EIO)?;
        let mut offset = 0;
        let bytes = disk.len(&file)?;
        while offset < bytes {
            let mut chunk = vec![0; CHUNK_BYTES.min((bytes - offset) as usize)];
            disk.read_at(&file, offset, &mut chunk)?;
            offset += chunk.len() as u64;
            if !sender.send_bytes(chunk) {
                break;
            }
        }
        Ok::<_, falconer_log::disk::Errno>(())
    };
    read().map_err(|errno| format!("cannot read {name}: {errno}"))
}
