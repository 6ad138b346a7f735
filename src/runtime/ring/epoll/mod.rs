//! The epoll backend of the ring.
//!
//! A socket is registered edge-triggered at its first operation. Each operation is attempted when
//! requested and again on readiness. Completions queue until they are reaped, and the ring does not
//! sleep while any are queued. A thread performs the log writes. The kernel accesses buffers only
//! during a call. Callers must not close a descriptor that has an operation in flight.

mod writer;

use super::{
    EVENTS_MAX, IoEvent, ReceivedBuffer, SendBuffer, SocketToken, WriteCompletion, WriteTarget,
};
use crate::os::sys::Waker;
use falconer_log::LogWriteBuffer;
use falconer_wire::aligned::AlignedBuf;
use falconer_zab::peer::ReceiveBuffers;
use rustix::buffer::spare_capacity;
use rustix::event::{PollFd, PollFlags, Timespec, epoll, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{RecvAncillaryBuffer, RecvFlags, SendAncillaryBuffer, SendFlags, SocketFlags};
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;
use writer::LogWriterThread;

/// Kinds of epoll event. The first two also index [`Epoll::sockets`].
const CLIENT: u64 = 0;
const LINK: u64 = 1;
const LISTENER: u64 = 2;
const WAKER: u64 = 3;
/// Maximum number of connections accepted per event. The rest wait for the next iteration.
const ACCEPTS_MAX: usize = 64;

/// Borrows a caller's descriptor.
fn borrow<'a>(fd: RawFd) -> BorrowedFd<'a> {
    // SAFETY: callers keep a descriptor open until its last operation has completed, and it is not
    // used after that.
    unsafe { BorrowedFd::borrow_raw(fd) }
}

enum EpollReceive {
    /// A multishot receive into the ring's buffers.
    Stream,
    /// A single receive into the caller's buffers.
    Room(ReceiveBuffers),
}

enum EpollSendData {
    Buffer(Vec<u8>),
    Pieces(Vec<SendBuffer>),
}

struct EpollSend {
    output: EpollSendData,
    sent: usize,
    bytes: usize,
}

impl EpollSend {
    /// Sends as much as the kernel accepts. Returns true if everything has been sent.
    fn send_more(&mut self, socket: RawFd) -> Result<bool, Errno> {
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        self.sent += match &self.output {
            EpollSendData::Buffer(buffer) => {
                rustix::net::send(borrow(socket), &buffer[self.sent..], flags)?
            }
            EpollSendData::Pieces(pieces) => {
                let mut rest: SmallVec<IoSlice<'_>, 8> = pieces
                    .iter()
                    .map(|piece| IoSlice::new(piece.bytes()))
                    .collect();
                let mut rest = &mut rest[..];
                IoSlice::advance_slices(&mut rest, self.sent);
                rustix::net::sendmsg(
                    borrow(socket),
                    rest,
                    &mut SendAncillaryBuffer::default(),
                    flags,
                )?
            }
        };
        Ok(self.sent == self.bytes)
    }

    fn ended(self, token: SocketToken, errno: i32) -> IoEvent {
        match self.output {
            EpollSendData::Buffer(buffer) => IoEvent::Sent {
                token,
                errno,
                buffer,
            },
            EpollSendData::Pieces(_) => IoEvent::LinkSent { token, errno },
        }
    }
}

struct EpollSocket {
    fd: RawFd,
    token: SocketToken,
    /// False once the socket is drained, until the next readiness event.
    readable: bool,
    /// False once the send buffer is full, until the next readiness event.
    writable: bool,
    /// The peer has closed or the socket has failed, so no further readiness event will come.
    hung_up: bool,
    /// True while the socket is in the read queue.
    in_read_queue: bool,
    receiving: Option<EpollReceive>,
    sending: Option<EpollSend>,
}

/// A ring that emulates completions on top of epoll.
pub struct Epoll {
    epoll: OwnedFd,
    waker: Arc<Waker>,
    /// Client sockets and peer link sockets, by slot. A closed socket's entry stays until the slot
    /// is reused.
    sockets: [Vec<EpollSocket>; 2],
    /// Read queue: sockets that have a pending receive and may be readable. Each appears at most
    /// once.
    read_queue: VecDeque<u64>,
    ended: VecDeque<IoEvent>,
    /// True if the last `enter` skipped `epoll_wait` because work was pending.
    skipped: bool,
    ready_events: Vec<epoll::Event>,
    /// The receive buffers, contiguous. `free` lists the unused ones, which are reused in LIFO
    /// order.
    memory: AlignedBuf,
    buffer_bytes: usize,
    free: Vec<u16>,
    writer: LogWriterThread,
}

impl Epoll {
    pub fn new(waker: Arc<Waker>, buffers: u16, buffer_bytes: u32) -> io::Result<Epoll> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        // Every write to the eventfd triggers an edge, even if the previous one was not read.
        epoll::add(
            &epoll,
            borrow(waker.fd()),
            epoll::EventData::new_u64(WAKER << 60),
            epoll::EventFlags::IN | epoll::EventFlags::ET,
        )?;
        Ok(Epoll {
            epoll,
            writer: LogWriterThread::new(waker.clone()),
            waker,
            sockets: [Vec::new(), Vec::new()],
            read_queue: VecDeque::new(),
            ended: VecDeque::new(),
            skipped: false,
            ready_events: Vec::with_capacity(EVENTS_MAX),
            memory: AlignedBuf::with_capacity(usize::from(buffers) * buffer_bytes as usize),
            buffer_bytes: buffer_bytes as usize,
            free: (0..buffers).collect(),
        })
    }

    pub(crate) fn fd(&self) -> RawFd {
        self.waker.fd()
    }

    pub(crate) fn wake(&mut self, other: RawFd) {
        let written = rustix::io::write(borrow(other), &1u64.to_ne_bytes());
        assert_eq!(written, Ok(8), "cannot write to the eventfd");
    }

    // ---- accepting

    pub fn accept(&mut self, listener: RawFd) {
        let fd = borrow(listener);
        // Several cores accept on this listener. One is woken, but another may take the connection
        // first.
        let flags = epoll::EventFlags::IN | epoll::EventFlags::EXCLUSIVE;
        let data = epoll::EventData::new_u64(LISTENER << 60 | listener as u64);
        let armed = rustix::io::ioctl_fionbio(fd, true)
            .and_then(|()| epoll::add(&self.epoll, fd, data, flags));
        if let Err(errno) = armed {
            self.ended.push_back(IoEvent::AcceptEnded {
                listener,
                errno: errno.raw_os_error(),
            });
        }
    }

    pub(crate) fn cancel_accept(&mut self, listener: RawFd) {
        self.end_accept(listener, libc::ECANCELED);
    }

    fn end_accept(&mut self, listener: RawFd, errno: i32) {
        // This fails only if accepting has already ended, which was reported then.
        if epoll::delete(&self.epoll, borrow(listener)).is_ok() {
            self.ended
                .push_back(IoEvent::AcceptEnded { listener, errno });
        }
    }

    fn accept_some(&mut self, listener: RawFd) {
        for _ in 0..ACCEPTS_MAX {
            match rustix::net::accept_with(borrow(listener), SocketFlags::CLOEXEC) {
                Ok(socket) => self.ended.push_back(IoEvent::Accepted {
                    listener,
                    socket,
                    more: true,
                }),
                Err(Errno::AGAIN) => return,
                Err(Errno::INTR) => {}
                Err(errno) => return self.end_accept(listener, errno.raw_os_error()),
            }
        }
    }

    // ---- sockets

    /// Returns the socket of an operation, registering it with epoll on first use.
    fn watch(
        &mut self,
        kind: u64,
        fd: RawFd,
        token: SocketToken,
    ) -> Result<&mut EpollSocket, Errno> {
        let sockets = &mut self.sockets[kind as usize];
        let slot = token.slot as usize;
        let token = SocketToken::of(token.data(kind));
        if sockets.get(slot).is_none_or(|socket| socket.token != token) {
            let flags = epoll::EventFlags::IN
                | epoll::EventFlags::OUT
                | epoll::EventFlags::RDHUP
                | epoll::EventFlags::ET;
            epoll::add(
                &self.epoll,
                borrow(fd),
                epoll::EventData::new_u64(token.data(kind)),
                flags,
            )?;
            let new = |fd, token| EpollSocket {
                fd,
                token,
                readable: true,
                writable: true,
                hung_up: false,
                in_read_queue: false,
                receiving: None,
                sending: None,
            };
            // Slots are allocated lowest first, but their first operations may come in any order.
            while sockets.len() <= slot {
                sockets.push(new(
                    -1,
                    SocketToken {
                        slot: u32::MAX,
                        generation: 0,
                    },
                ));
            }
            sockets[slot] = new(fd, token);
        }
        Ok(&mut sockets[slot])
    }

    pub fn receive(&mut self, socket: RawFd, token: SocketToken) {
        self.start_receiving(CLIENT, socket, token, EpollReceive::Stream);
    }

    pub(crate) fn link_receive(&mut self, socket: RawFd, token: SocketToken, room: ReceiveBuffers) {
        self.start_receiving(LINK, socket, token, EpollReceive::Room(room));
    }

    fn start_receiving(
        &mut self,
        kind: u64,
        fd: RawFd,
        token: SocketToken,
        receiving: EpollReceive,
    ) {
        match self.watch(kind, fd, token) {
            Ok(socket) => {
                assert!(
                    socket.receiving.is_none(),
                    "one receive at a time per socket"
                );
                socket.receiving = Some(receiving);
                self.enqueue_read(token.data(kind));
            }
            Err(errno) => self
                .ended
                .push_back(receiving.ended(token, 0, errno.raw_os_error())),
        }
    }

    pub(crate) fn cancel_receive(&mut self, token: SocketToken) {
        let token = SocketToken::of(token.data(CLIENT));
        let socket = self.sockets[CLIENT as usize]
            .get_mut(token.slot as usize)
            .filter(|socket| socket.token == token);
        if socket.is_some_and(|socket| socket.receiving.take().is_some()) {
            self.ended.push_back(IoEvent::ReceiveEnded {
                token,
                errno: libc::ECANCELED,
            });
        }
    }

    /// Adds the socket to the read queue if it has a pending receive and may be readable.
    fn enqueue_read(&mut self, data: u64) {
        let socket = &mut self.sockets[(data >> 60) as usize][data as u32 as usize];
        if socket.readable
            && socket.receiving.is_some()
            && !std::mem::replace(&mut socket.in_read_queue, true)
        {
            self.read_queue.push_back(data);
        }
    }

    pub fn send(&mut self, socket: RawFd, token: SocketToken, buffer: Vec<u8>) {
        let bytes = buffer.len();
        self.start_sending(
            CLIENT,
            socket,
            token,
            EpollSend {
                output: EpollSendData::Buffer(buffer),
                sent: 0,
                bytes,
            },
        );
    }

    pub(crate) fn link_send(&mut self, socket: RawFd, token: SocketToken, pieces: Vec<SendBuffer>) {
        let bytes = pieces.iter().map(|piece| piece.bytes().len()).sum();
        self.start_sending(
            LINK,
            socket,
            token,
            EpollSend {
                output: EpollSendData::Pieces(pieces),
                sent: 0,
                bytes,
            },
        );
    }

    fn start_sending(&mut self, kind: u64, fd: RawFd, token: SocketToken, sending: EpollSend) {
        match self.watch(kind, fd, token) {
            Ok(socket) => {
                assert!(socket.sending.is_none(), "one send at a time per socket");
                socket.sending = Some(sending);
                if let Some(ended) = socket.continue_send() {
                    self.ended.push_back(ended);
                }
            }
            Err(errno) => self
                .ended
                .push_back(sending.ended(token, errno.raw_os_error())),
        }
    }

    // ---- log writes

    pub fn write(&mut self, op: u64, target: WriteTarget, frame: LogWriteBuffer) {
        self.writer.write(op, target, frame);
    }

    pub(crate) fn next_written(&mut self) -> Option<WriteCompletion> {
        self.writer.next_written()
    }

    // ---- buffers

    pub fn bytes(&self, data: &ReceivedBuffer) -> &[u8] {
        &self.memory[usize::from(data.buffer) * self.buffer_bytes..][..data.len as usize]
    }

    pub(crate) fn bytes_mut(&mut self, data: &mut ReceivedBuffer) -> &mut [u8] {
        &mut self.memory[usize::from(data.buffer) * self.buffer_bytes..][..data.len as usize]
    }

    pub(crate) fn recycle(&mut self, data: ReceivedBuffer) {
        self.free.push(data.buffer);
    }

    // ---- waiting and completions

    /// Polls for readiness. While work is pending it does not block, and it skips every other
    /// `epoll_wait`.
    pub(crate) fn enter(&mut self, wait: Option<Duration>) -> io::Result<()> {
        let idle = !self.has_completions();
        self.skipped = !idle && !self.skipped;
        if self.skipped {
            return Ok(());
        }
        let wait = wait.filter(|_| idle).unwrap_or_default();
        let mut wait = Timespec {
            tv_sec: wait.as_secs() as i64,
            tv_nsec: i64::from(wait.subsec_nanos()),
        };

        // `epoll_wait` rounds up to a millisecond, which can be several times the commit window.
        if wait.tv_nsec % 1_000_000 != 0 {
            let wait = std::mem::take(&mut wait);
            match poll(&mut [PollFd::new(&self.epoll, PollFlags::IN)], Some(&wait)) {
                Ok(_) | Err(Errno::INTR) => {}
                Err(errno) => return Err(errno.into()),
            }
        }

        match epoll::wait(
            &self.epoll,
            spare_capacity(&mut self.ready_events),
            Some(&wait),
        ) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        let mut ready = std::mem::take(&mut self.ready_events);
        for event in ready.drain(..) {
            self.on_readiness(event.data.u64(), event.flags);
        }
        self.ready_events = ready;
        Ok(())
    }

    pub(super) fn has_completions(&self) -> bool {
        !self.ended.is_empty() || !self.read_queue.is_empty()
    }

    /// Handles one readiness event.
    fn on_readiness(&mut self, data: u64, flags: epoll::EventFlags) {
        match data >> 60 {
            WAKER => return self.ended.push_back(IoEvent::Bell),
            LISTENER => return self.accept_some(data as u32 as RawFd),
            _ => {}
        }
        let socket = &mut self.sockets[(data >> 60) as usize][data as u32 as usize];
        if socket.token != SocketToken::of(data) {
            // A stale event of a closed connection whose descriptor is still open elsewhere.
            return;
        }
        socket.hung_up |= flags
            .intersects(epoll::EventFlags::RDHUP | epoll::EventFlags::HUP | epoll::EventFlags::ERR);
        socket.readable |= socket.hung_up || flags.contains(epoll::EventFlags::IN);
        socket.writable |= flags
            .intersects(epoll::EventFlags::OUT | epoll::EventFlags::HUP | epoll::EventFlags::ERR);
        // Most events find no send, and the call would cost more than this test.
        if socket.sending.is_some()
            && let Some(ended) = socket.continue_send()
        {
            self.ended.push_back(ended);
        }
        self.enqueue_read(data);
    }

    /// Collects the queued completions, then reads once from each socket in the read queue.
    pub fn reap(&mut self, events: &mut Vec<IoEvent>) -> io::Result<()> {
        while events.len() < EVENTS_MAX
            && let Some(event) = self.ended.pop_front()
        {
            events.push(event);
        }

        let room = EVENTS_MAX.saturating_sub(events.len());
        for _ in 0..self.read_queue.len().min(room) {
            let Some(buffer) = self.free.pop() else { break };
            let data = self.read_queue.pop_front().expect("counted");
            let socket = &mut self.sockets[(data >> 60) as usize][data as u32 as usize];
            socket.in_read_queue = false;
            let memory =
                &mut self.memory[usize::from(buffer) * self.buffer_bytes..][..self.buffer_bytes];
            let event = socket.read(buffer, memory);
            if !matches!(event, Some(IoEvent::Received { .. })) {
                self.free.push(buffer);
            }
            if let Some(event) = event {
                events.push(event);
            }
            self.enqueue_read(data);
        }
        Ok(())
    }
}

impl EpollReceive {
    fn ended(self, token: SocketToken, bytes: usize, errno: i32) -> IoEvent {
        match self {
            EpollReceive::Stream => IoEvent::ReceiveEnded { token, errno },
            EpollReceive::Room(room) => IoEvent::LinkReceived {
                token,
                room,
                bytes,
                errno,
            },
        }
    }
}

impl EpollSocket {
    /// Continues the pending send, if there is one and the socket is writable.
    fn continue_send(&mut self) -> Option<IoEvent> {
        let sending = self.sending.as_mut().filter(|_| self.writable)?;
        let errno = match retry_on_intr(|| sending.send_more(self.fd)) {
            Ok(true) => 0,
            Ok(false) | Err(Errno::AGAIN) => {
                self.writable = false;
                return None;
            }
            Err(errno) => errno.raw_os_error(),
        };
        self.sending
            .take()
            .map(|sending| sending.ended(self.token, errno))
    }

    /// Performs the pending receive, if any: into `memory`, which is ring buffer `buffer`, or into
    /// the caller's buffers.
    fn read(&mut self, buffer: u16, memory: &mut [u8]) -> Option<IoEvent> {
        let (result, room) = match self.receiving.as_mut()? {
            EpollReceive::Stream => {
                let room = memory.len();
                (
                    retry_on_intr(|| {
                        rustix::net::recv(borrow(self.fd), &mut *memory, RecvFlags::DONTWAIT)
                            .map(|(bytes, _)| bytes)
                    }),
                    room,
                )
            }
            EpollReceive::Room(room) => {
                let mut parts = room.parts_mut().map(IoSliceMut::new);
                let bytes = parts.iter().map(|part| part.len()).sum();
                let mut none = RecvAncillaryBuffer::default();
                let receive = || {
                    rustix::net::recvmsg(
                        borrow(self.fd),
                        &mut parts,
                        &mut none,
                        RecvFlags::DONTWAIT,
                    )
                };
                (retry_on_intr(receive).map(|message| message.bytes), bytes)
            }
        };
        // A short read has drained the socket, so wait for the next edge. After a hang-up there is
        // none: read on until end of stream.
        self.readable = self.hung_up || result == Ok(room);
        match (result, &self.receiving) {
            (Err(Errno::AGAIN), _) => {
                self.readable = false;
                None
            }
            (Ok(bytes), Some(EpollReceive::Stream)) if bytes > 0 => Some(IoEvent::Received {
                token: self.token,
                data: ReceivedBuffer {
                    buffer,
                    len: bytes as u32,
                },
                more: true,
            }),
            (result, _) => {
                let errno = result.err().map_or(0, Errno::raw_os_error);
                self.receiving
                    .take()
                    .map(|receiving| receiving.ended(self.token, result.unwrap_or(0), errno))
            }
        }
    }
}

#[cfg(test)]
impl Epoll {
    pub(crate) fn lent(&self) -> u16 {
        (self.memory.len() / self.buffer_bytes - self.free.len()) as u16
    }
}
