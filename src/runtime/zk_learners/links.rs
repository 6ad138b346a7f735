//! Connections of ZooKeeper learners: one thread accepts, and each connection has a reader thread
//! and a writer thread.
//!
//! A learner whose send queue exceeds `QUEUE_BYTES_MAX` is disconnected; it reconnects and gets a
//! new snapshot.

use super::ZkLearnerListeners;
use crate::control::ServerShared;
use falconer_core::conn_id::ConnId;
use falconer_tree::TreeView;
use falconer_zookeeper::packet::ZkLearnerPacket;
use falconer_zookeeper::{ZkInput, ZkReadErrorKind, write_streamed};
use std::io::{self, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// Limit of one learner's send queue. A learner reads nothing while it loads its snapshot.
const QUEUE_BYTES_MAX: usize = 256 << 20;
/// Write timeout. It is long because a learner also reads nothing while it saves its snapshot.
const WRITE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a learner may block the transfer of a view that is recalled.
const RECALLED_WRITE_TIMEOUT: Duration = Duration::from_millis(100);
/// Maximum wait at shutdown for a learner's queue to drain.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Event from a connection thread to the learner core.
pub(super) enum ZkLearnerEvent {
    Accepted { stream: TcpStream, from: SocketAddr },
    Said { link: ConnId, said: ZkLearnerPacket },
    Gone { link: ConnId, why: String },
}

/// Delivers events to the learner core and wakes it.
#[derive(Clone)]
pub(super) struct ZkLearnerMailbox {
    pub server: Arc<ServerShared>,
    pub core: usize,
    pub to: mpsc::SyncSender<ZkLearnerEvent>,
}

impl ZkLearnerMailbox {
    fn post(&self, incoming: ZkLearnerEvent) {
        // The send fails only when the process is exiting.
        let _ = self.to.send(incoming);
        self.server.cores[self.core].waker.ring();
    }
}

/// Starts the thread that accepts learners from allowed addresses.
pub(super) fn listen(
    listeners: Arc<ZkLearnerListeners>,
    mailbox: ZkLearnerMailbox,
) -> io::Result<()> {
    let accept = move || {
        listeners.accept_loop(&listeners.quorum, |stream, from| {
            mailbox.post(ZkLearnerEvent::Accepted { stream, from })
        })
    };
    thread::Builder::new()
        .name("learner-door".into())
        .spawn(accept)?;
    Ok(())
}

/// Data queued for a learner.
pub(super) enum ZkLearnerOutput {
    Bytes(Vec<u8>),
    Tree(Arc<TreeView>),
}

/// The sending side of a link. After it is dropped, queued data is still sent and then the
/// connection is closed.
pub(super) struct ZkLearnerSender {
    queue: mpsc::Sender<ZkLearnerOutput>,
    queued_bytes: Arc<AtomicUsize>,
    stream: Arc<TcpStream>,
    /// Disconnects when the writer thread exits.
    sent: mpsc::Receiver<()>,
}

impl ZkLearnerSender {
    /// Starts both threads of `link`.
    pub(super) fn start(
        stream: TcpStream,
        link: ConnId,
        mailbox: ZkLearnerMailbox,
    ) -> io::Result<ZkLearnerSender> {
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(WRITE_TIMEOUT))?;
        let stream = Arc::new(stream);
        let queued_bytes = Arc::new(AtomicUsize::new(0));
        let (queue, pieces) = mpsc::channel();
        let (ends, sent) = mpsc::channel();
        let to = stream.clone();
        let left = queued_bytes.clone();
        let write = move || {
            let _ends: mpsc::Sender<()> = ends;
            // The reader thread reports the failure.
            let _ = send(&to, &pieces, &left);
            let _ = to.shutdown(Shutdown::Both);
        };
        let from = stream.clone();
        let read = move || {
            let why = receive(&from, link, &mailbox);
            mailbox.post(ZkLearnerEvent::Gone { link, why });
        };
        thread::Builder::new()
            .name("learner-out".into())
            .spawn(write)?;
        thread::Builder::new()
            .name("learner-in".into())
            .spawn(read)?;
        Ok(ZkLearnerSender {
            queue,
            queued_bytes,
            stream,
            sent,
        })
    }

    pub(super) fn send(&self, piece: ZkLearnerOutput) {
        let bytes = if let ZkLearnerOutput::Bytes(bytes) = &piece {
            bytes.len()
        } else {
            0
        };
        if self.queued_bytes.fetch_add(bytes, Ordering::Relaxed) > QUEUE_BYTES_MAX {
            tracing::warn!("closing the connection of a ZooKeeper learner: its send queue is full");
            // This fails only if the connection is already closed.
            let _ = self.stream.shutdown(Shutdown::Both);
        }
        // The writer thread has exited if the connection is closed, which the reader thread
        // reports.
        let _ = self.queue.send(piece);
    }

    /// Waits up to `DRAIN_TIMEOUT` for the queue to drain.
    pub(super) fn finish(self) {
        let ZkLearnerSender { queue, sent, .. } = self;
        drop(queue);
        // The channel carries no messages; it only disconnects.
        let _ = sent.recv_timeout(DRAIN_TIMEOUT);
    }
}

fn send(
    mut to: &TcpStream,
    pieces: &mpsc::Receiver<ZkLearnerOutput>,
    queued_bytes: &AtomicUsize,
) -> io::Result<()> {
    for piece in pieces {
        match piece {
            ZkLearnerOutput::Bytes(bytes) => {
                to.write_all(&bytes)?;
                queued_bytes.fetch_sub(bytes.len(), Ordering::Relaxed);
            }
            ZkLearnerOutput::Tree(view) => {
                // A learner takes no part in digest comparisons, so it would keep a corrupt copy.
                view.scrub().map_err(io::Error::other)?;
                to.set_write_timeout(Some(RECALLED_WRITE_TIMEOUT))?;
                write_streamed(&view, ViewWriter { to, view: &view })?;
                to.set_write_timeout(Some(WRITE_TIMEOUT))?;
            }
        }
    }
    Ok(())
}

/// Writes a snapshot to a learner, unless its view pins too much memory. The learner then
/// reconnects and gets a newer one.
struct ViewWriter<'a> {
    to: &'a TcpStream,
    view: &'a TreeView,
}

impl Write for ViewWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let started = Instant::now();
        let mut must_release = self.view.is_revoked();
        while !must_release {
            match self.to.write(bytes) {
                Err(error)
                    if error.kind() == io::ErrorKind::WouldBlock
                        && started.elapsed() < WRITE_TIMEOUT =>
                {
                    must_release = self.view.is_recalled()
                }
                result => return result,
            }
        }
        tracing::warn!(
            "closing the connection of a ZooKeeper learner: its snapshot pins too much memory"
        );
        Err(io::ErrorKind::OutOfMemory.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

/// Forwards packets until the connection ends, and returns the reason.
fn receive(from: &TcpStream, link: ConnId, mailbox: &ZkLearnerMailbox) -> String {
    let mut input = ZkInput::new(from);
    let mut has_copy = false;
    loop {
        match ZkLearnerPacket::read(&mut input) {
            // Only the first ack, for the snapshot, matters: a learner's acks do not count towards
            // a quorum.
            Ok(ZkLearnerPacket::Ack) if std::mem::replace(&mut has_copy, true) => {}
            Ok(said) => mailbox.post(ZkLearnerEvent::Said { link, said }),
            Err(damage) if damage.fault == ZkReadErrorKind::Early => {
                return "connection closed by the learner".into();
            }
            Err(damage) => return damage.to_string(),
        }
    }
}
