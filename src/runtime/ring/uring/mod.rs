//! The io_uring backend of the ring.
//!
//! It owns every buffer that the kernel may access, from submission to completion, so that callers
//! need no `unsafe`. An operation's `user_data` holds its kind and its token or slot.

mod provided;
mod registered;
mod vectored;

use super::{
    EVENTS_MAX, IoEvent, ReceivedBuffer, SocketToken, WRITES_MAX, WriteCompletion, WriteTarget,
};
use crate::os::sys::{self, Waker};
use falconer_log::LogWriteBuffer;
use io_uring::types::{CancelBuilder, Fd, Fixed, Napi, SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue};
use provided::ProvidedBuffers;
use registered::RegisteredSockets;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;
use vectored::VectoredOps;

/// Size of the submission queue. A full queue is submitted early.
const SQ_ENTRIES: u32 = 512;
/// Size of the completion queue. The kernel buffers any overflow.
const CQ_ENTRIES: u32 = 4096;
/// The buffer group of the provided receive buffers.
const RECEIVE_GROUP: u16 = 0;

const RECEIVE: u64 = 1;
const SEND: u64 = 2;
const ACCEPT: u64 = 3;
const WRITE: u64 = 4;
const WAKER: u64 = 5;
const WOKEN: u64 = 6;
const UNWATCHED: u64 = 7;
const LINK_SEND: u64 = 8;
const LINK_RECEIVE: u64 = 9;

struct UringSend {
    buffer: Vec<u8>,
    socket: RawFd,
    token: SocketToken,
    sent: usize,
}

struct UringWrite {
    op: u64,
    target: WriteTarget,
    is_on_worker: bool,
    /// Keeps the bytes alive for the kernel.
    frame: LogWriteBuffer,
    _vectors: Vec<libc::iovec>,
}

/// A ring backed by io_uring. It must be created, used and dropped on one thread.
pub struct Uring {
    uring: IoUring,
    provided: ProvidedBuffers,
    registered: RegisteredSockets,
    /// By socket slot: at most one send in flight for each.
    sends: Vec<Option<UringSend>>,
    sends_in_flight: usize,
    writes: [Option<UringWrite>; WRITES_MAX],
    written: Vec<WriteCompletion>,
    /// Writes that the kernel cancelled because it could not start a worker. They are resubmitted
    /// without one.
    writes_without_worker: Vec<UringWrite>,
    /// Slots whose send was partial and must be resubmitted.
    short_sends: Vec<u32>,
    vectored: VectoredOps,
    waker: Arc<Waker>,
    waker_count: Box<u64>,
    waker_armed: bool,
    /// False after the kernel has failed to start a worker.
    may_use_workers: bool,
}

impl Uring {
    /// Creates a ring for the calling thread that is woken by `waker` and has `buffers` receive
    /// buffers of `buffer_bytes` each.
    pub fn new(waker: Arc<Waker>, buffers: u16, buffer_bytes: u32) -> io::Result<Uring> {
        let uring = Uring::builder().build(SQ_ENTRIES)?;
        let provided = ProvidedBuffers::register(&uring, RECEIVE_GROUP, buffers, buffer_bytes)?;
        let mut ring = Uring {
            uring,
            provided,
            registered: RegisteredSockets::default(),
            sends: Vec::new(),
            sends_in_flight: 0,
            writes: [const { None }; WRITES_MAX],
            writes_without_worker: Vec::new(),
            written: Vec::new(),
            short_sends: Vec::new(),
            vectored: VectoredOps::default(),
            waker,
            waker_count: Box::new(0),
            waker_armed: false,
            may_use_workers: true,
        };
        ring.arm_waker();
        Ok(ring)
    }

    /// Returns the io_uring configuration, which the startup probe also uses.
    pub fn builder() -> io_uring::Builder {
        let mut builder = IoUring::builder();
        builder
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_taskrun_flag()
            .setup_cqsize(CQ_ENTRIES)
            .dontfork();
        builder
    }

    /// Returns whether this process can lock `bytes` more. All processes of a user share the limit,
    /// and the kernel does not report how much of it they hold.
    pub(crate) fn can_lock(bytes: u64) -> bool {
        // The kernel counts a buffer each time that it is registered, so a small one is enough.
        const BUFFER_BYTES: usize = 64 << 10;
        // On the heap it could lie in a huge page, which would count in full.
        let buffer = [0; BUFFER_BYTES];
        let buffers = vec![vectored::vector(&buffer); bytes as usize / BUFFER_BYTES];

        let locked = IoUring::new(1).and_then(|uring| {
            // SAFETY: the buffer outlives its registration, and no operation uses it.
            unsafe { uring.submitter().register_buffers(&buffers) }?;
            // Closing the ring would release the memory only later.
            uring.submitter().unregister_buffers()
        });
        !locked.is_err_and(|error| error.kind() == io::ErrorKind::OutOfMemory)
    }

    /// Returns the descriptor through which other rings wake this one.
    pub(crate) fn fd(&self) -> RawFd {
        self.uring.as_raw_fd()
    }

    // ---- operations

    /// Queues an operation. The caller must keep the memory that it references alive until it
    /// completes.
    fn push(&mut self, entry: &squeue::Entry) {
        // SAFETY: buffers named by entries are owned by `self` and released only at their
        // completion, see each caller.
        while unsafe { self.uring.submission().push(entry) }.is_err() {
            self.enter(None).expect("cannot submit to io_uring");
        }
    }

    pub fn accept(&mut self, listener: RawFd) {
        let entry = opcode::AcceptMulti::new(Fd(listener))
            .flags(libc::SOCK_CLOEXEC)
            .build();
        self.push(&entry.user_data(ACCEPT << 60 | listener as u64));
    }

    pub(crate) fn cancel_accept(&mut self, listener: RawFd) {
        self.cancel(ACCEPT << 60 | listener as u64);
    }

    pub fn receive(&mut self, socket: RawFd, token: SocketToken) {
        let entry = opcode::RecvMulti::new(Fd(socket), RECEIVE_GROUP).build();
        self.push(&entry.user_data(token.data(RECEIVE)));
    }

    pub(crate) fn cancel_receive(&mut self, token: SocketToken) {
        self.cancel(token.data(RECEIVE));
    }

    fn cancel(&mut self, data: u64) {
        let entry = opcode::AsyncCancel::new(data)
            .build()
            .flags(squeue::Flags::SKIP_SUCCESS);
        self.push(&entry.user_data(UNWATCHED << 60));
    }

    pub fn send(&mut self, socket: RawFd, token: SocketToken, buffer: Vec<u8>) {
        let slot = token.slot as usize;
        if slot >= self.sends.len() {
            self.sends.resize_with(slot + 1, || None);
        }
        assert!(self.sends[slot].is_none(), "one send at a time per socket");
        self.sends[slot] = Some(UringSend {
            buffer,
            socket,
            token,
            sent: 0,
        });
        self.sends_in_flight += 1;
        self.push_send(slot);
    }

    fn push_send(&mut self, slot: usize) {
        let sending = self.sends[slot].as_ref().expect("a send in flight");
        let rest = &sending.buffer[sending.sent..];
        // The buffer is kept in `sends` until the completion; a Vec's bytes don't move with it.
        let send = if self.registered.contains(sending.token) {
            opcode::Send::new(Fixed(sending.token.slot), rest.as_ptr(), rest.len() as u32)
        } else {
            opcode::Send::new(Fd(sending.socket), rest.as_ptr(), rest.len() as u32)
        };
        self.push(
            &send
                .flags(libc::MSG_NOSIGNAL | libc::MSG_WAITALL)
                .build()
                .user_data(sending.token.data(SEND)),
        );
    }

    pub(super) fn register_socket(&mut self, socket: RawFd, token: SocketToken) {
        self.registered.insert(&self.uring, socket, token);
    }

    pub(super) fn unregister_socket(&mut self, token: SocketToken) {
        self.registered.remove(&self.uring, token);
    }

    pub fn write(&mut self, op: u64, target: WriteTarget, frame: LogWriteBuffer) {
        self.push_write(op, target, frame, false);
    }

    pub(super) fn write_on_worker(&mut self, op: u64, target: WriteTarget, frame: LogWriteBuffer) {
        self.push_write(op, target, frame, self.may_use_workers);
    }

    pub(super) fn set_worker_cpus(&mut self, cpus: &[usize]) -> io::Result<()> {
        self.uring
            .submitter()
            .register_iowq_aff(&sys::cpu_set(cpus))
    }

    fn push_write(
        &mut self,
        op: u64,
        target: WriteTarget,
        frame: LogWriteBuffer,
        is_on_worker: bool,
    ) {
        let slot = self
            .writes
            .iter()
            .position(Option::is_none)
            .expect("at most WRITES_MAX log writes in flight");
        let vectors: Vec<libc::iovec> = frame.parts().into_iter().map(vectored::vector).collect();
        // The frame and the vectors are kept in `writes` until the completion, in separate
        // allocations that do not move.
        let entry = opcode::Writev::new(Fd(target.file), vectors.as_ptr(), vectors.len() as u32)
            .offset(target.offset)
            .rw_flags(if target.dsync { libc::RWF_DSYNC } else { 0 })
            .build()
            .flags(if is_on_worker {
                squeue::Flags::ASYNC
            } else {
                squeue::Flags::empty()
            })
            .user_data(WRITE << 60 | slot as u64);
        self.writes[slot] = Some(UringWrite {
            op,
            target,
            is_on_worker,
            frame,
            _vectors: vectors,
        });
        self.push(&entry);
    }

    pub(crate) fn wake(&mut self, other: RawFd) {
        let entry = opcode::MsgRingData::new(Fd(other), 0, WOKEN << 60, None)
            .build()
            .flags(squeue::Flags::SKIP_SUCCESS);
        self.push(&entry.user_data(UNWATCHED << 60));
    }

    fn arm_waker(&mut self) {
        if std::mem::replace(&mut self.waker_armed, true) {
            return;
        }
        let into: *mut u64 = &mut *self.waker_count;
        // The counter is boxed and lives as long as the ring.
        let entry = opcode::Read::new(Fd(self.waker.fd()), into.cast(), 8).build();
        self.push(&entry.user_data(WAKER << 60));
    }

    // ---- buffers

    pub fn bytes(&self, data: &ReceivedBuffer) -> &[u8] {
        self.provided.bytes(data)
    }

    pub(crate) fn bytes_mut(&mut self, data: &mut ReceivedBuffer) -> &mut [u8] {
        self.provided.bytes_mut(data)
    }

    pub(crate) fn recycle(&mut self, data: ReceivedBuffer) {
        self.provided.recycle(data);
    }

    // ---- waiting and completions

    pub(super) fn enable_napi(&self, busy_poll_us: u32) -> io::Result<()> {
        self.uring
            .submitter()
            .register_napi(&mut Napi::new().set_busy_poll_timeout(busy_poll_us))
    }

    pub(super) fn has_completions(&mut self) -> bool {
        !self.uring.completion().is_empty()
    }

    pub(crate) fn enter(&mut self, wait: Option<Duration>) -> io::Result<()> {
        self.enter_for(1, wait)
    }

    pub(super) fn enter_for(
        &mut self,
        completions: usize,
        wait: Option<Duration>,
    ) -> io::Result<()> {
        self.provided.publish();
        let result = match wait {
            None => {
                let queue = self.uring.submission();
                if queue.is_empty() && !queue.taskrun() && !queue.cq_overflow() {
                    return Ok(());
                }
                drop(queue);
                self.uring.submit()
            }
            Some(wait) => {
                let timeout = Timespec::from(wait);
                let flags = self.wait_flags();
                self.uring.submitter().submit_with_args_and_flags(
                    completions,
                    &SubmitArgs::new().timespec(&timeout),
                    flags,
                )
            }
        };
        match result {
            Err(error)
                if !matches!(
                    error.raw_os_error(),
                    Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN)
                ) =>
            {
                Err(error)
            }
            _ => Ok(()),
        }
    }

    /// The kernel counts a wait as I/O wait while any operation is pending, which a receive always
    /// is. Only a wait for the log is one, and the CPU frequency governor should see it as such.
    fn wait_flags(&self) -> EnterFlags {
        let is_writing = self.writes.iter().any(Option::is_some);
        if !is_writing && self.uring.params().is_feature_no_iowait() {
            EnterFlags::NO_IOWAIT
        } else {
            EnterFlags::empty()
        }
    }

    /// Collects completions. The kernel may have deferred more task work than one enter delivers,
    /// so this re-enters without waiting while the task-run flag is set. It stops when an enter
    /// delivers nothing: the flag can be stale if another thread set it just after this one ran the
    /// work.
    pub fn reap(&mut self, events: &mut Vec<IoEvent>) -> io::Result<()> {
        self.collect(events);
        while events.len() < EVENTS_MAX && self.uring.submission().taskrun() {
            self.enter(None)?;
            if self.collect(events) == 0 {
                break;
            }
        }
        Ok(())
    }

    /// Drains the completion queue and returns the number of completions.
    fn collect(&mut self, events: &mut Vec<IoEvent>) -> usize {
        let mut count = 0;
        while events.len() < EVENTS_MAX {
            let Some(entry) = self.uring.completion().next() else {
                break;
            };
            count += 1;
            if let Some(event) = self.translate(&entry) {
                events.push(event);
            }
        }
        for slot in std::mem::take(&mut self.short_sends) {
            self.push_send(slot as usize);
        }
        while let Some(UringWrite {
            op, target, frame, ..
        }) = self.writes_without_worker.pop()
        {
            if std::mem::take(&mut self.may_use_workers) {
                tracing::warn!(
                    "cannot start an io_uring worker; check the limit on threads. The sequencer \
                     now submits all log writes itself"
                );
            }
            self.write(op, target, frame);
        }
        self.continue_link_sends();
        self.arm_waker();
        count
    }

    pub(crate) fn next_written(&mut self) -> Option<WriteCompletion> {
        self.written.pop()
    }

    fn translate(&mut self, entry: &cqueue::Entry) -> Option<IoEvent> {
        let data = entry.user_data();
        let result = entry.result();
        match data >> 60 {
            RECEIVE => Some(self.on_received(SocketToken::of(data), entry)),
            SEND => self.on_sent(data as u32, result),
            LINK_SEND => self.on_link_sent(data as u32 as usize, result),
            LINK_RECEIVE => Some(self.on_link_received(data as u32 as usize, result)),
            ACCEPT if result < 0 => Some(IoEvent::AcceptEnded {
                listener: data as u32 as RawFd,
                errno: -result,
            }),
            ACCEPT => {
                // SAFETY: the kernel has just created this descriptor for this accept, so it has no
                // other owner.
                let socket = unsafe { OwnedFd::from_raw_fd(result) };
                Some(IoEvent::Accepted {
                    listener: data as u32 as RawFd,
                    socket,
                    more: cqueue::more(entry.flags()),
                })
            }
            WRITE => {
                self.on_written(data as u32 as usize, result);
                None
            }
            WAKER => {
                self.waker_armed = false;
                Some(IoEvent::Bell)
            }
            WOKEN | UNWATCHED => None,
            kind => unreachable!("completion of unknown kind {kind}"),
        }
    }

    fn on_received(&mut self, token: SocketToken, entry: &cqueue::Entry) -> IoEvent {
        let result = entry.result();
        let more = cqueue::more(entry.flags());
        match cqueue::buffer_select(entry.flags()) {
            Some(buffer) if result > 0 => IoEvent::Received {
                token,
                data: self.provided.filled(buffer, result as u32),
                more,
            },
            used => {
                // The end of the stream may come with an empty buffer.
                if let Some(buffer) = used {
                    let empty = self.provided.filled(buffer, 0);
                    self.provided.recycle(empty);
                }
                if result == -libc::ENOBUFS {
                    self.provided.ran_out();
                }
                assert!(!more, "a receive without data must be final");
                IoEvent::ReceiveEnded {
                    token,
                    errno: -result.min(0),
                }
            }
        }
    }

    fn on_sent(&mut self, slot: u32, result: i32) -> Option<IoEvent> {
        let place = &mut self.sends[slot as usize];
        let sending = place.as_mut().expect("a send in flight");
        sending.sent += result.max(0) as usize;
        if result > 0 && sending.sent < sending.buffer.len() {
            self.short_sends.push(slot);
            return None;
        }
        let UringSend { buffer, token, .. } = place.take().expect("a send in flight");
        self.sends_in_flight -= 1;
        Some(IoEvent::Sent {
            token,
            errno: -result.min(0),
            buffer,
        })
    }

    fn on_written(&mut self, slot: usize, result: i32) {
        let write = self.writes[slot].take().expect("a write in flight");
        if write.is_on_worker && result == -libc::ECANCELED {
            self.writes_without_worker.push(write);
        } else {
            self.written.push(WriteCompletion::new(
                write.op,
                &write.frame,
                usize::try_from(result).map_err(|_| -result),
            ));
        }
    }

    fn holds_kernel_buffers(&self) -> bool {
        self.sends_in_flight > 0
            || !self.vectored.is_idle()
            || self.writes.iter().any(Option::is_some)
            || self.waker_armed
    }
}

impl Uring {
    /// Drops partial sends that were not resubmitted. The kernel does not hold their buffers.
    fn drop_short_sends(&mut self) {
        for slot in std::mem::take(&mut self.short_sends) {
            self.sends[slot as usize] = None;
            self.sends_in_flight -= 1;
        }
        self.vectored.drop_short_sends();
    }

    /// Leaks the memory that the kernel may still access.
    fn leak_buffers(&mut self) {
        std::mem::forget(std::mem::take(&mut self.sends));
        std::mem::forget(std::mem::replace(
            &mut self.writes,
            [const { None }; WRITES_MAX],
        ));
        std::mem::forget(std::mem::take(&mut self.waker_count));
        self.vectored.leak();
        self.provided.leak();
    }
}

impl Drop for Uring {
    /// Cancels all operations and waits for their completions, because the kernel must be done with
    /// a buffer before it is freed.
    fn drop(&mut self) {
        let mut events = Vec::new();
        let second = Duration::from_secs(1);
        let flushed = self.enter(None);
        let cancelled = self
            .uring
            .submitter()
            .register_sync_cancel(Some(Timespec::from(second)), CancelBuilder::any().all());
        let nothing_left = matches!(
            cancelled.as_ref().map_err(io::Error::raw_os_error),
            Ok(()) | Err(Some(libc::ENOENT))
        );
        let mut settled = flushed.is_ok() && nothing_left;
        for _ in 0..100 {
            loop {
                let Some(entry) = self.uring.completion().next() else {
                    break;
                };
                events.extend(self.translate(&entry));
            }
            events.clear();
            self.drop_short_sends();
            if !settled || !self.holds_kernel_buffers() {
                break;
            }
            settled = self.enter(Some(second / 10)).is_ok();
        }
        if !settled || self.holds_kernel_buffers() {
            self.leak_buffers();
        }
    }
}

#[cfg(test)]
impl Uring {
    pub(crate) fn lent(&self) -> u16 {
        self.provided.lent()
    }
}
