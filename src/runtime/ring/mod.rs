//! One core's asynchronous I/O interface: sockets, log writes, wake-ups and waiting. Callers submit
//! buffers and receive events; the ring owns a buffer until its operation completes. There are two
//! equivalent backends:
//!
//! ```text
//! uring   one io_uring; the preferred backend
//! epoll   epoll plus a thread for log writes; used where io_uring is unavailable
//! ```
//!
//! Each operation dispatches on the backend, which is a perfectly predicted branch. The ring does
//! not close sockets or retry failed operations: it reports the outcome as an [`IoEvent`].

mod epoll;
mod uring;

use crate::os::sys::Waker;
use epoll::Epoll;
use falconer_log::LogWriteBuffer;
use falconer_wire::batch::Batch;
use falconer_zab::peer::ReceiveBuffers;
use std::io;
use std::os::fd::{OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;
pub use uring::Uring;

/// Maximum number of events handled in one loop iteration.
pub(crate) const EVENTS_MAX: usize = 512;
/// Number of receive buffers per core. Together they bound the input of one iteration. Input is
/// copied, possibly into fresh pages, before its cost is known, so the total must be small enough
/// to copy within one iteration.
pub const RECEIVE_BUFFERS: u16 = 256;
pub const RECEIVE_BUFFER_BYTES: u32 = 4 << 10;
/// Maximum number of log writes in flight.
pub const WRITES_MAX: usize = 4;
/// Maximum number of buffers in one send on a peer link: the kernel's limit.
pub(crate) const PIECES_MAX: usize = 1024;

/// The I/O backend.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoBackend {
    Uring,
    Epoll,
}

impl IoBackend {
    pub(crate) fn name(self) -> &'static str {
        match self {
            IoBackend::Uring => "io_uring",
            IoBackend::Epoll => "epoll",
        }
    }
}

/// Identifies a socket by the caller's slot and the slot's generation, so that stale completions
/// are recognised.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SocketToken {
    pub slot: u32,
    /// Only the low 28 bits are passed through the kernel.
    pub generation: u32,
}

/// A token is packed with the kind of operation or socket: `kind u4 | generation u28 | slot u32`.
impl SocketToken {
    fn data(self, kind: u64) -> u64 {
        kind << 60 | u64::from(self.generation & 0x0fff_ffff) << 32 | u64::from(self.slot)
    }

    fn of(data: u64) -> SocketToken {
        SocketToken {
            slot: data as u32,
            generation: (data >> 32) as u32 & 0x0fff_ffff,
        }
    }
}

/// Destination of a log write.
#[derive(Clone, Copy, Debug)]
pub struct WriteTarget {
    pub file: RawFd,
    pub offset: u64,
    /// Request O_DSYNC semantics for this write, because the file was opened without the flag.
    pub dsync: bool,
}

/// A buffer of received bytes. It must be returned with [`IoRing::recycle`], not dropped.
#[derive(Debug)]
pub struct ReceivedBuffer {
    buffer: u16,
    len: u32,
}

/// A buffer to send on a peer link. Its bytes do not move or change while this value exists.
pub enum SendBuffer {
    Own(Vec<u8>),
    Shared(Arc<Vec<u8>>),
    Batch(Arc<Batch>),
}

impl SendBuffer {
    pub fn bytes(&self) -> &[u8] {
        match self {
            SendBuffer::Own(bytes) => bytes,
            SendBuffer::Shared(bytes) => bytes,
            SendBuffer::Batch(batch) => batch.bytes(),
        }
    }
}

/// An I/O completion. Events are delivered in the kernel's order.
#[derive(Debug)]
pub enum IoEvent {
    /// A client connected. `more`: accepting is still armed.
    Accepted {
        listener: RawFd,
        socket: OwnedFd,
        more: bool,
    },
    /// Accepting stopped with this errno; it has to be armed again.
    AcceptEnded { listener: RawFd, errno: i32 },
    /// Bytes arrived. `more`: the receive is still armed.
    Received {
        token: SocketToken,
        data: ReceivedBuffer,
        more: bool,
    },
    /// The receive ended: 0 for the end of the stream, or an errno (ENOBUFS, ECANCELED, or the
    /// connection is broken).
    ReceiveEnded { token: SocketToken, errno: i32 },
    /// A send finished and returns its buffer. Errno 0 means that the kernel accepted all bytes.
    Sent {
        token: SocketToken,
        errno: i32,
        buffer: Vec<u8>,
    },
    /// A send on a peer link finished. Errno 0 means that the kernel accepted all bytes.
    LinkSent { token: SocketToken, errno: i32 },
    /// A receive on a peer link filled `bytes` of `room`. Zero bytes with errno 0 means end of
    /// stream.
    LinkReceived {
        token: SocketToken,
        room: ReceiveBuffers,
        bytes: usize,
        errno: i32,
    },
    /// Another thread signalled this ring's eventfd.
    Bell,
}

/// Completion of a log write. Errno 0 means that all of it is on stable storage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriteCompletion {
    pub op: u64,
    pub errno: i32,
}

impl WriteCompletion {
    /// `written` is a byte count or an errno. A write to a file is short if the space runs out
    /// partway, so that is reported as ENOSPC.
    fn new(op: u64, frame: &LogWriteBuffer, written: Result<usize, i32>) -> WriteCompletion {
        let errno = match written {
            Ok(all) if all == frame.byte_count() => 0,
            Ok(_) => libc::ENOSPC,
            Err(errno) => errno,
        };
        WriteCompletion { op, errno }
    }
}

/// One core's I/O ring. It must be created, used and dropped on one thread.
#[expect(clippy::large_enum_variant, reason = "there is one for each core")]
pub enum IoRing {
    Uring(Uring),
    Epoll(Epoll),
}

macro_rules! on {
    ($ring:expr, $host:ident => $operation:expr) => {
        match $ring {
            IoRing::Uring($host) => $operation,
            IoRing::Epoll($host) => $operation,
        }
    };
}

impl IoRing {
    /// Creates a ring for the calling thread that is woken by `waker` and has `buffers` receive
    /// buffers of `buffer_bytes` each.
    pub fn new(
        host: IoBackend,
        waker: Arc<Waker>,
        buffers: u16,
        buffer_bytes: u32,
    ) -> io::Result<IoRing> {
        Ok(match host {
            IoBackend::Uring => IoRing::Uring(Uring::new(waker, buffers, buffer_bytes)?),
            IoBackend::Epoll => IoRing::Epoll(Epoll::new(waker, buffers, buffer_bytes)?),
        })
    }

    /// Returns the descriptor that other rings of the same backend pass to [`IoRing::wake`].
    pub(crate) fn fd(&self) -> RawFd {
        on!(self, host => host.fd())
    }

    // ---- operations

    /// Accepts connections on `listener` until [`IoEvent::AcceptEnded`].
    pub fn accept(&mut self, listener: RawFd) {
        on!(self, host => host.accept(listener));
    }

    /// Stops accepting there; [`IoEvent::AcceptEnded`] follows.
    pub(crate) fn cancel_accept(&mut self, listener: RawFd) {
        on!(self, host => host.cancel_accept(listener));
    }

    /// Receives until [`IoEvent::ReceiveEnded`] or an [`IoEvent::Received`] without `more`.
    pub fn receive(&mut self, socket: RawFd, token: SocketToken) {
        on!(self, host => host.receive(socket, token));
    }

    /// Cancels the receive. If one was armed, [`IoEvent::ReceiveEnded`] follows.
    pub(crate) fn cancel_receive(&mut self, token: SocketToken) {
        on!(self, host => host.cancel_receive(token));
    }

    /// Sends all of `buffer`; one [`IoEvent::Sent`] follows. At most one send in flight per slot.
    pub fn send(&mut self, socket: RawFd, token: SocketToken, buffer: Vec<u8>) {
        on!(self, host => host.send(socket, token, buffer));
    }

    /// Makes later sends on this socket cheaper, if the backend can. The socket then stays open
    /// until [`IoRing::unregister_socket`].
    pub(crate) fn register_socket(&mut self, socket: RawFd, token: SocketToken) {
        if let IoRing::Uring(ring) = self {
            ring.register_socket(socket, token);
        }
    }

    /// Releases the socket if it is registered. It must have no send in flight.
    pub(crate) fn unregister_socket(&mut self, token: SocketToken) {
        if let IoRing::Uring(ring) = self {
            ring.unregister_socket(token);
        }
    }

    /// Sends all pieces, in order; one [`IoEvent::LinkSent`] follows. At most `PIECES_MAX`, and
    /// one send in flight per socket.
    pub fn link_send(&mut self, socket: RawFd, token: SocketToken, pieces: Vec<SendBuffer>) {
        assert!(pieces.len() <= PIECES_MAX, "too many buffers for one send");
        on!(self, host => host.link_send(socket, token, pieces));
    }

    /// Receives the available bytes into `room`; one [`IoEvent::LinkReceived`] follows. At most one
    /// receive in flight per socket.
    pub fn link_receive(&mut self, socket: RawFd, token: SocketToken, room: ReceiveBuffers) {
        on!(self, host => host.link_receive(socket, token, room));
    }

    /// Writes `frame` to the log; `op` comes back in [`IoRing::next_written`]. At most
    /// [`WRITES_MAX`] in flight.
    pub fn write(&mut self, op: u64, target: WriteTarget, frame: LogWriteBuffer) {
        on!(self, host => host.write(op, target, frame));
    }

    /// Sets the CPUs, at least one, on which the kernel's I/O workers for this thread run.
    pub(crate) fn set_worker_cpus(&mut self, cpus: &[usize]) -> io::Result<()> {
        match self {
            IoRing::Uring(ring) => ring.set_worker_cpus(cpus),
            IoRing::Epoll(_) => Ok(()),
        }
    }

    /// Like [`IoRing::write`], but a worker passes the write to the device. That saves this
    /// thread's time, and cannot block it.
    pub(crate) fn write_on_worker(&mut self, op: u64, target: WriteTarget, frame: LogWriteBuffer) {
        match self {
            IoRing::Uring(ring) => ring.write_on_worker(op, target, frame),
            IoRing::Epoll(ring) => ring.write(op, target, frame),
        }
    }

    /// Wakes another core's ring out of its wait, or makes its next wait return at once.
    pub(crate) fn wake(&mut self, other: RawFd) {
        on!(self, host => host.wake(other));
    }

    // ---- buffers

    /// Returns the received bytes.
    pub fn bytes(&self, data: &ReceivedBuffer) -> &[u8] {
        on!(self, host => host.bytes(data))
    }

    /// Returns the received bytes for modification in place.
    pub(crate) fn bytes_mut(&mut self, data: &mut ReceivedBuffer) -> &mut [u8] {
        on!(self, host => host.bytes_mut(data))
    }

    /// Returns a receive buffer to the ring. Must be called in the iteration that received it.
    pub fn recycle(&mut self, data: ReceivedBuffer) {
        on!(self, host => host.recycle(data));
    }

    // ---- waiting and completions

    /// Submits queued operations. With `wait`, blocks until one completes or the timeout expires.
    pub fn enter(&mut self, wait: Option<Duration>) -> io::Result<()> {
        on!(self, host => host.enter(wait))
    }

    /// Like [`IoRing::enter`], but io_uring blocks until `completions` operations have completed.
    pub(crate) fn wait_for(&mut self, completions: usize, wait: Duration) -> io::Result<()> {
        match self {
            IoRing::Uring(ring) => ring.enter_for(completions, Some(wait)),
            IoRing::Epoll(ring) => ring.enter(Some(wait)),
        }
    }

    /// Returns whether the last [`IoRing::enter`] left work for [`IoRing::reap`].
    pub(crate) fn has_completions(&mut self) -> bool {
        on!(self, host => host.has_completions())
    }

    /// Makes the kernel poll the receive queues of this ring's sockets for up to `busy_poll_us`
    /// before a wait sleeps.
    pub(crate) fn enable_napi(&self, busy_poll_us: u32) -> io::Result<()> {
        match self {
            IoRing::Uring(ring) => ring.enable_napi(busy_poll_us),
            IoRing::Epoll(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Collects up to `EVENTS_MAX` completions.
    pub fn reap(&mut self, events: &mut Vec<IoEvent>) -> io::Result<()> {
        on!(self, host => host.reap(events))
    }

    /// Returns the next completed log write. These are separate from other events because an
    /// iteration handles them first.
    pub fn next_written(&mut self) -> Option<WriteCompletion> {
        on!(self, host => host.next_written())
    }
}

#[cfg(test)]
pub(crate) mod tests;
