//! Restores a running ensemble from an uploaded snapshot, in ZooKeeper's format or as Falconer's
//! snapshot records.
//!
//! The upload is staged in the tree as it arrives ([`falconer_tree::replacement`]), so it
//! needs its own size in memory there. A ZooKeeper snapshot is parsed completely first. Only after
//! the whole upload has arrived does one request replace the tree.

use super::guard::{Call, discard};
use super::link::{InternalClient, InternalResponse};
use crate::os::memory;
use axum::body::{Body, Bytes};
use falconer_admin::commands;
use falconer_admin::web::HttpResponse;
use falconer_client::SessionTicket;
use falconer_tree::PERMS_ALL;
use falconer_tree::replacement::PARTS;
use falconer_wire::acl_text::EncodedAcl;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::request::{CreateRequest, OPEN_ACL, Request};
use falconer_wire::zxid::Zxid;
use falconer_zookeeper as zookeeper;
use falconer_zookeeper::Compression;
use http_body_util::BodyExt;
use std::borrow::Cow;
use std::io::{self, Read};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

/// Capacity, in chunks, of the queues for the upload and for the records converted from it.
const CHUNKS_MAX: usize = 4;
/// Size of one staged node, well below the default request size limit.
const PART_BYTES: usize = 256 << 10;
/// Requested session timeout. It must outlast a slow upload; the server lowers it to its maximum.
const SESSION_MS: u32 = 600_000;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

const RESTORE_OFFLINE: &str =
    "Nothing was changed. Restoring into a new data directory needs memory for only one tree";
/// Bytes of a ZooKeeper snapshot that are parsed between two checks of the memory in use.
const MEMORY_CHECK_BYTES: usize = 1 << 20;

/// An HTTP status and an error message.
type RestoreError = (u16, String);

/// Restores the uploaded snapshot and responds like ZooKeeper's AdminServer.
pub(super) async fn restore(call: Call) -> HttpResponse {
    tracing::warn!(
        user = %call.user(),
        address = %call.peer.ip(),
        "restore requested: an uploaded snapshot will replace all data"
    );
    match stage_and_replace(&call).await {
        Ok(zxid) => HttpResponse::json(commands::restored(zxid)),
        Err((status, why)) => {
            tracing::warn!(error = %why, "restore failed");
            HttpResponse {
                status,
                ..HttpResponse::json(commands::failed("restore", &why))
            }
        }
    }
}

/// Stages the upload and replaces the tree. Returns the zxid of the replacing transaction.
async fn stage_and_replace(call: &Call) -> Result<Zxid, RestoreError> {
    let (to_reader, chunks) = mpsc::channel(CHUNKS_MAX);
    let (to_link, records) = mpsc::channel(CHUNKS_MAX);
    tokio::spawn(receive(
        call.take_body(),
        call.state.idle_timeout(),
        to_reader,
    ));
    let memory_bytes = call.state.server.plan.memory_bytes;
    let reader = spawn_blocking(move || {
        read(
            UploadReader {
                from: chunks,
                chunk: Bytes::new(),
            },
            &to_link,
            memory_bytes,
        )
    });
    let mut link =
        InternalClient::open(call, SessionTicket::default(), SESSION_MS).map_err(unavailable)?;
    let result = replace_with(&mut link, records, reader).await;
    if result.is_err() {
        // Frees the staged parts, which may have filled the tree. If the session cannot be closed,
        // it expires.
        let _ = link.call(&Request::CloseSession).await;
    }
    result
}

/// Stages the `records` and, if their `reader` succeeds, replaces the tree.
async fn replace_with(
    link: &mut InternalClient,
    mut records: mpsc::Receiver<Vec<u8>>,
    reader: JoinHandle<Result<(), String>>,
) -> Result<Zxid, RestoreError> {
    create_staging_parent(link).await?;
    loop {
        match timeout(KEEPALIVE_INTERVAL, records.recv()).await {
            Ok(None) => break,
            Ok(Some(chunk)) => stage_chunk(link, &chunk).await?,
            Err(_) => drop(
                link.call(&Request::Exists {
                    path: PARTS.into(),
                    watch: false,
                })
                .await
                .map_err(unavailable)?,
            ),
        }
    }
    reader
        .await
        .map_err(|error| (500, error.to_string()))?
        .map_err(|why| (400, why))?;
    let InternalResponse { zxid, record } = link
        .call(&Request::Extension(ExtensionRequest::Replace))
        .await
        .map_err(unavailable)?;
    match record {
        Ok(_) => Ok(zxid),
        Err(Code::BAD_ARGUMENTS) => Err((
            400,
            "the snapshot is incomplete or invalid; see the server log".into(),
        )),
        Err(refused) => Err(refusal(refused)),
    }
}

fn unavailable(error: io::Error) -> RestoreError {
    (
        503,
        format!("this server cannot restore the snapshot: {error}"),
    )
}

fn refusal(refused: Code) -> RestoreError {
    match refused {
        Code::NO_AUTH => (
            403,
            "permission denied by the ACL of /, /zookeeper or /zookeeper/restore".into(),
        ),
        Code::SYSTEM_ERROR => (
            507,
            format!(
                "the servers lack the memory or disk space for the snapshot. {RESTORE_OFFLINE}"
            ),
        ),
        Code::UNIMPLEMENTED => (
            500,
            "Unimplemented: for this snapshot, all servers must be up and run this release".into(),
        ),
        refused => (500, refused.name().into()),
    }
}

/// Forwards the request body in chunks. An interrupted or stalled upload is forwarded as an error.
async fn receive(mut body: Body, idle: Duration, to: mpsc::Sender<io::Result<Bytes>>) {
    loop {
        let chunk = match timeout(idle, body.frame()).await {
            Ok(None) => return,
            Ok(Some(frame)) => frame
                .map(|frame| frame.into_data().unwrap_or_default())
                .map_err(io::Error::other),
            Err(_) => Err(io::Error::other(
                "the upload stalled for longer than admin.idle_timeout_ms",
            )),
        };
        if let Err(error) = chunk {
            return drop(to.send(Err(error)).await);
        }
        if to.send(chunk).await.is_err() {
            return discard(body).await;
        }
    }
}

/// Creates the parent of the staged nodes. It is a container, so it is deleted once it is empty.
async fn create_staging_parent(link: &mut InternalClient) -> Result<(), RestoreError> {
    let container = CreateRequest {
        path: PARTS.into(),
        data: Some(b""),
        acl: OPEN_ACL,
        mode: CreateMode::Container,
    };
    match link
        .call(&Request::CreateContainer(container))
        .await
        .map_err(unavailable)?
        .record
    {
        Ok(_) | Err(Code::NODE_EXISTS) => Ok(()),
        Err(refused) => Err(refusal(refused)),
    }
}

/// Stages a chunk. The nodes get an ACL that matches no client, because they contain data that
/// other ACLs protect.
async fn stage_chunk(link: &mut InternalClient, chunk: &[u8]) -> Result<(), RestoreError> {
    let unreadable = EncodedAcl::write(&[(PERMS_ALL as u32, "ip", "255.255.255.255")]);
    for part in chunk.chunks(PART_BYTES) {
        let path = Cow::Owned(format!("{PARTS}/"));
        let create = CreateRequest {
            path,
            data: Some(part),
            acl: unreadable.list(),
            mode: CreateMode::EphemeralSequential,
        };
        link.call(&Request::Create(create))
            .await
            .map_err(unavailable)?
            .record
            .map_err(refusal)?;
    }
    Ok(())
}

/// Adapts the upload to [`Read`] for a blocking thread.
struct UploadReader {
    from: mpsc::Receiver<io::Result<Bytes>>,
    chunk: Bytes,
}

impl Read for UploadReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            match self.from.blocking_recv() {
                None => return Ok(0),
                Some(chunk) => self.chunk = chunk?,
            }
        }
        let len = into.len().min(self.chunk.len());
        into[..len].copy_from_slice(&self.chunk.split_to(len));
        Ok(len)
    }
}

/// Ends the input of a parser that keeps everything in memory, before the process runs out of it.
struct MemoryGuard<R> {
    source: R,
    used_bytes_max: u64,
    unchecked_bytes: usize,
}

impl<R> MemoryGuard<R> {
    /// Allows a third of the memory that is free: the parsed tree is converted, and then staged in
    /// the server's own.
    fn new(source: R, memory_bytes: u64) -> MemoryGuard<R> {
        let used_bytes = memory::used_bytes();
        MemoryGuard {
            source,
            used_bytes_max: used_bytes + memory_bytes.saturating_sub(used_bytes) / 3,
            unchecked_bytes: 0,
        }
    }
}

impl<R: Read> Read for MemoryGuard<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.unchecked_bytes >= MEMORY_CHECK_BYTES {
            if memory::used_bytes() > self.used_bytes_max {
                return Err(io::Error::other(format!(
                    "this server lacks the memory to read the snapshot. {RESTORE_OFFLINE}"
                )));
            }
            self.unchecked_bytes = 0;
        }
        self.source
            .read(into)
            .inspect(|bytes| self.unchecked_bytes += bytes)
    }
}

/// Returns the first bytes of `source`, and a reader of all of it.
fn peek(mut source: impl Read) -> Result<([u8; 4], impl Read), String> {
    let mut start = [0; 4];
    source
        .read_exact(&mut start)
        .map_err(|_| "the request body must be a snapshot".to_owned())?;
    Ok((start, io::Cursor::new(start).chain(source)))
}

/// Converts the upload to snapshot records. It is a backup file, a ZooKeeper snapshot, or already
/// consists of records.
fn read(source: impl Read, to: &mpsc::Sender<Vec<u8>>, memory_bytes: u64) -> Result<(), String> {
    // Either kind of snapshot may be compressed.
    let (start, source) = peek(source)?;
    let compression = Compression::of_snapshot(&start).unwrap_or(Compression::None);
    let (start, mut source) = peek(compression.open(source))?;
    // If the receiver is gone, it has already reported the error.
    let give = |chunk: &[u8]| to.blocking_send(chunk.to_vec()).map_err(|_| ());
    if start == *b"FSNP" {
        return falconer_log::snapshot::stream::read(source, |chunk| {
            give(chunk).unwrap_or_default()
        })
        .map(drop)
        .map_err(|error| error.to_string());
    }
    if compression != Compression::None || Compression::of_snapshot(&start).is_some() {
        let history = zookeeper::read_snapshot(MemoryGuard::new(source, memory_bytes))
            .map_err(|damage| damage.to_string())
            .and_then(|snapshot| {
                zookeeper::alone(snapshot).map_err(|failure| failure.to_string())
            })?;
        // Only `give` can fail.
        let _ = zookeeper::ZkTreeRecords {
            tree: &history.tree,
            zxid: Zxid::MAX,
        }
        .write(give);
        return Ok(());
    }
    let mut chunk = Vec::with_capacity(PART_BYTES);
    loop {
        chunk.clear();
        let read = source
            .by_ref()
            .take(PART_BYTES as u64)
            .read_to_end(&mut chunk)
            .map_err(|error| error.to_string())?;
        if read == 0 || give(&chunk).is_err() {
            return Ok(());
        }
    }
}
