//! One core's way to the kernel: sockets, log writes, wake-ups and the wait. Its users hand over buffers and get events; a buffer
//! belongs to the ring from the start of an operation to its end. Two hosts do the same work:
//!
//! ```text
//! uring   one io_uring: what the server is made for
//! epoll   epoll, and a thread for log writes: where io_uring cannot be had
//! ```
//! Which one it is stands in each ring, and each operation looks: a branch that always goes the same way.
//! Refuses to know what the bytes mean, to close sockets, and to retry: every end of an operation is an [`Event`].

mod epoll;
mod uring;

use super::sys::Bell;
use crate::log::Frame;
use crate::peer::Room;
use crate::wire::batch::Batch;
use epoll::Epoll;
use std::io;
use std::os::fd::{OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;
pub use uring::Uring;

/// Events handled in one turn, at most.
pub const EVENTS_MAX: usize = 512;
/// Receive buffers of a core that serves clients, and the size of each: what one turn can take in. That is copied before
/// its price is known, into new pages perhaps, so it is no more than a turn has time for.
pub const RECEIVE_BUFFERS: u16 = 256;
pub const RECEIVE_BUFFER_BYTES: u32 = 4 << 10;
/// Log writes in flight, at most.
pub const WRITES_MAX: usize = 4;
/// Pieces in one send on a link, at most: the kernel takes 1024.
pub const PIECES_MAX: usize = 1024;

/// What the rings of a server are made of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Host {
    Uring,
    Epoll,
}

/// A socket of this ring: the user's slot and how often the slot was used before, so that late completions are recognised.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Token {
    pub slot: u32,
    /// Only the low 28 bits travel.
    pub generation: u32,
}

/// Tokens travel with the kind of an operation, or of a socket: `kind u4 | generation u28 | slot u32`.
impl Token {
    fn data(self, kind: u64) -> u64 {
        kind << 60 | u64::from(self.generation & 0x0fff_ffff) << 32 | u64::from(self.slot)
    }

    fn of(data: u64) -> Token {
        Token { slot: data as u32, generation: (data >> 32) as u32 & 0x0fff_ffff }
    }
}

/// Where a log write goes.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    pub file: RawFd,
    pub offset: u64,
    /// The file was not opened with O_DSYNC: ask for it with this write.
    pub dsync: bool,
}

/// A buffer with received bytes. Not to be dropped but given back.
#[derive(Debug)]
pub struct Filled {
    buffer: u16,
    len: u32,
}

/// Memory to be sent on a link. It stays where it is while it is owned here, and nobody changes it.
pub enum Piece {
    Own(Vec<u8>),
    Shared(Arc<Vec<u8>>),
    Batch(Arc<Batch>),
}

impl Piece {
    pub fn bytes(&self) -> &[u8] {
        match self {
            Piece::Own(bytes) => bytes,
            Piece::Shared(bytes) => bytes,
            Piece::Batch(batch) => batch.bytes(),
        }
    }
}

/// Something that happened, in the order of the kernel.
#[derive(Debug)]
pub enum Event {
    /// A client connected. `more`: accepting is still armed.
    Accepted { listener: RawFd, socket: OwnedFd, more: bool },
    /// Accepting stopped with this errno; it has to be armed again.
    AcceptEnded { listener: RawFd, errno: i32 },
    /// Bytes arrived. `more`: the receive is still armed.
    Received { token: Token, data: Filled, more: bool },
    /// The receive ended: 0 for the end of the stream, or an errno (ENOBUFS, ECANCELED, or the connection is broken).
    ReceiveEnded { token: Token, errno: i32 },
    /// A send ended; its buffer comes back. Errno 0: everything is with the kernel.
    Sent { token: Token, errno: i32, buffer: Vec<u8> },
    /// A send on a link between servers ended. Errno 0: everything is with the kernel.
    LinkSent { token: Token, errno: i32 },
    /// A receive on a link ended: so many bytes of the room are filled. None and errno 0: the end of the stream.
    LinkReceived { token: Token, room: Room, bytes: usize, errno: i32 },
    /// Another thread rang the bell.
    Bell,
}

/// The end of a log write. Errno 0: all of it is on the medium.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Written {
    pub op: u64,
    pub errno: i32,
}

impl Written {
    /// `written`: bytes, or an errno. A short write is an error like any other: nothing below the log knows how to go on after one.
    fn new(op: u64, frame: &Frame, written: Result<usize, i32>) -> Written {
        let errno = match written {
            Ok(all) if all == frame.bytes().len() => 0,
            Ok(_) => libc::EIO,
            Err(errno) => errno,
        };
        Written { op, errno }
    }
}

/// See the module heading. Made, used and dropped on one thread.
#[expect(clippy::large_enum_variant, reason = "there is one for each core")]
pub enum Ring {
    Uring(Uring),
    Epoll(Epoll),
}

macro_rules! on {
    ($ring:expr, $host:ident => $operation:expr) => {
        match $ring {
            Ring::Uring($host) => $operation,
            Ring::Epoll($host) => $operation,
        }
    };
}

impl Ring {
    /// A ring for the calling thread, listening to `bell`, with `buffers` receive buffers of `buffer_bytes` each.
    pub fn new(host: Host, bell: Arc<Bell>, buffers: u16, buffer_bytes: u32) -> io::Result<Ring> {
        Ok(match host {
            Host::Uring => Ring::Uring(Uring::new(bell, buffers, buffer_bytes)?),
            Host::Epoll => Ring::Epoll(Epoll::new(bell, buffers, buffer_bytes)?),
        })
    }

    /// What other rings of the same host wake this one by.
    pub fn fd(&self) -> RawFd {
        on!(self, host => host.fd())
    }

    // ---- operations

    /// Accepts connections on `listener` until [`Event::AcceptEnded`].
    pub fn accept(&mut self, listener: RawFd) {
        on!(self, host => host.accept(listener));
    }

    /// Stops accepting there; [`Event::AcceptEnded`] follows.
    pub fn cancel_accept(&mut self, listener: RawFd) {
        on!(self, host => host.cancel_accept(listener));
    }

    /// Receives until [`Event::ReceiveEnded`] or a [`Event::Received`] without `more`.
    pub fn receive(&mut self, socket: RawFd, token: Token) {
        on!(self, host => host.receive(socket, token));
    }

    /// Stops receiving; the end of the receive follows as an event, if it was armed.
    pub fn cancel_receive(&mut self, token: Token) {
        on!(self, host => host.cancel_receive(token));
    }

    /// Sends all of `buffer`; one [`Event::Sent`] follows. At most one send in flight per slot.
    pub fn send(&mut self, socket: RawFd, token: Token, buffer: Vec<u8>) {
        on!(self, host => host.send(socket, token, buffer));
    }

    /// Sends all pieces, in order; one [`Event::LinkSent`] follows. At most [`PIECES_MAX`], and one send in flight per socket.
    pub fn link_send(&mut self, socket: RawFd, token: Token, pieces: Vec<Piece>) {
        assert!(pieces.len() <= PIECES_MAX, "the kernel takes no more pieces");
        on!(self, host => host.link_send(socket, token, pieces));
    }

    /// Receives into `room`, as much as there is; one [`Event::LinkReceived`] follows. One receive in flight per socket.
    pub fn link_receive(&mut self, socket: RawFd, token: Token, room: Room) {
        on!(self, host => host.link_receive(socket, token, room));
    }

    /// Writes `frame` to the log; `op` comes back in [`Ring::next_written`]. At most [`WRITES_MAX`] in flight.
    pub fn write(&mut self, op: u64, target: Target, frame: Frame) {
        on!(self, host => host.write(op, target, frame));
    }

    /// Wakes another core's ring out of its wait, or makes its next wait return at once.
    pub fn wake(&mut self, other: RawFd) {
        on!(self, host => host.wake(other));
    }

    // ---- buffers

    /// The bytes of a receive.
    pub fn bytes(&self, data: &Filled) -> &[u8] {
        on!(self, host => host.bytes(data))
    }

    /// The same, to be changed.
    pub fn bytes_mut(&mut self, data: &mut Filled) -> &mut [u8] {
        on!(self, host => host.bytes_mut(data))
    }

    /// Takes a receive buffer back. Due in the turn it came.
    pub fn give_back(&mut self, data: Filled) {
        on!(self, host => host.give_back(data));
    }

    // ---- the wait and what it brings

    /// Starts what is queued. With `wait`, sleeps until something has completed or the time is over.
    pub fn enter(&mut self, wait: Option<Duration>) -> io::Result<()> {
        on!(self, host => host.enter(wait))
    }

    /// Collects what has completed, up to [`EVENTS_MAX`].
    pub fn reap(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        on!(self, host => host.reap(events))
    }

    /// The next finished log write. Separate from the other events because it comes first in a turn.
    pub fn next_written(&mut self) -> Option<Written> {
        on!(self, host => host.next_written())
    }
}

#[cfg(test)]
pub(super) mod tests;
