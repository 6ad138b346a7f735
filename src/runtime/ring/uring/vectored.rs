//! Vectored sends and receives on peer links, so that a batch is sent from and received into the
//! buffer used for its log write.
//!
//! The ring owns every buffer from submission to completion. Operations are not ordered: the caller
//! must keep at most one send and one receive in flight per socket.

use super::{LINK_RECEIVE, LINK_SEND, Uring};
use crate::ring::{IoEvent, SendBuffer, SocketToken};
use falconer_zab::peer::ReceiveBuffers;
use io_uring::opcode;
use io_uring::types::Fd;
use slab::Slab;
use std::os::fd::RawFd;

struct VectoredSend {
    token: SocketToken,
    socket: RawFd,
    pieces: Vec<SendBuffer>,
    sent: usize,
    bytes: usize,
    /// The kernel reads `vectors` and `header`, so both stay in this box until the completion.
    vectors: Vec<libc::iovec>,
    header: libc::msghdr,
}

struct VectoredReceive {
    token: SocketToken,
    room: ReceiveBuffers,
    vectors: [libc::iovec; 3],
}

/// The vectored operations in flight.
#[derive(Default)]
pub(super) struct VectoredOps {
    sends: Slab<Box<VectoredSend>>,
    receives: Slab<Box<VectoredReceive>>,
    /// Partial sends that must be resubmitted.
    short: Vec<usize>,
}

/// For bytes that the kernel only reads.
pub(super) fn vector(bytes: &[u8]) -> libc::iovec {
    libc::iovec {
        iov_base: bytes.as_ptr().cast_mut().cast(),
        iov_len: bytes.len(),
    }
}

impl VectoredSend {
    /// Points the iovecs at the unsent bytes.
    fn update_iovecs(&mut self) {
        let mut skip = self.sent;
        self.vectors.clear();
        for piece in &self.pieces {
            let bytes = piece.bytes();
            let skipped = skip.min(bytes.len());
            skip -= skipped;
            if skipped < bytes.len() {
                self.vectors.push(vector(&bytes[skipped..]));
            }
        }
        self.header.msg_iov = self.vectors.as_mut_ptr();
        self.header.msg_iovlen = self.vectors.len() as _;
    }
}

impl VectoredOps {
    pub(super) fn is_idle(&self) -> bool {
        self.sends.is_empty() && self.receives.is_empty()
    }

    /// Drops partial sends that were not resubmitted. The kernel does not hold their buffers.
    pub(super) fn drop_short_sends(&mut self) {
        for index in std::mem::take(&mut self.short) {
            self.sends.remove(index);
        }
    }

    /// Leaks the memory that the kernel may still access.
    pub(super) fn leak(&mut self) {
        std::mem::forget(std::mem::take(self));
    }
}

impl Uring {
    pub(crate) fn link_send(&mut self, socket: RawFd, token: SocketToken, pieces: Vec<SendBuffer>) {
        let bytes = pieces.iter().map(|piece| piece.bytes().len()).sum();
        // SAFETY: `msghdr` consists of integers and pointers, so all zeros is valid.
        let header = unsafe { std::mem::zeroed() };
        let sending = Box::new(VectoredSend {
            token,
            socket,
            pieces,
            sent: 0,
            bytes,
            vectors: Vec::new(),
            header,
        });
        let index = self.vectored.sends.insert(sending);
        self.push_link_send(index);
    }

    fn push_link_send(&mut self, index: usize) {
        let sending = &mut self.vectored.sends[index];
        sending.update_iovecs();
        // Header, vectors and pieces are kept in a box until the completion, and none of them moves
        // with it.
        let entry = opcode::SendMsg::new(Fd(sending.socket), &raw const sending.header)
            .flags((libc::MSG_NOSIGNAL | libc::MSG_WAITALL) as u32)
            .build()
            .user_data(LINK_SEND << 60 | index as u64);
        self.push(&entry);
    }

    pub(crate) fn link_receive(
        &mut self,
        socket: RawFd,
        token: SocketToken,
        mut room: ReceiveBuffers,
    ) {
        let vectors = room.parts_mut().map(|part| libc::iovec {
            iov_base: part.as_mut_ptr().cast(),
            iov_len: part.len(),
        });
        let index = self.vectored.receives.insert(Box::new(VectoredReceive {
            token,
            room,
            vectors,
        }));
        let vectors = &self.vectored.receives[index].vectors;
        // The room and the vectors are kept in a box until the completion; the room's memory does
        // not move with it.
        let entry = opcode::Readv::new(Fd(socket), vectors.as_ptr(), vectors.len() as u32).build();
        self.push(&entry.user_data(LINK_RECEIVE << 60 | index as u64));
    }

    pub(super) fn on_link_sent(&mut self, index: usize, result: i32) -> Option<IoEvent> {
        let sending = &mut self.vectored.sends[index];
        sending.sent += result.max(0) as usize;
        if result > 0 && sending.sent < sending.bytes {
            self.vectored.short.push(index);
            return None;
        }
        let sending = self.vectored.sends.remove(index);
        Some(IoEvent::LinkSent {
            token: sending.token,
            errno: -result.min(0),
        })
    }

    pub(super) fn on_link_received(&mut self, index: usize, result: i32) -> IoEvent {
        let VectoredReceive { token, room, .. } = *self.vectored.receives.remove(index);
        IoEvent::LinkReceived {
            token,
            room,
            bytes: result.max(0) as usize,
            errno: -result.min(0),
        }
    }

    /// Resubmits partial sends.
    pub(super) fn continue_link_sends(&mut self) {
        for index in std::mem::take(&mut self.vectored.short) {
            self.push_link_send(index);
        }
    }
}
