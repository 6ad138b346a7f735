//! A thread that encrypts and sends large peer messages for a busy pipeline.
//!
//! A leader sends every batch to every follower, so this work grows with the ensemble. The thread
//! never waits for a socket: it hands back what the kernel does not accept at once, and the
//! pipeline's ring sends that.

use super::sealer::SharedSealer;
use crate::os::abort::AbortOnPanic;
use crate::os::sys;
use crate::ring::{SendBuffer, SocketToken};
use falconer_zab::message::EncodedPeerMessage;
use socket2::SockRef;
use std::io::{self, IoSlice};
use std::os::fd::OwnedFd;
use std::sync::{Arc, mpsc};

/// The next send of one link. The link starts no other until it has the [`SendResult`].
pub(super) struct SendJob {
    pub(super) token: SocketToken,
    pub(super) socket: Arc<OwnedFd>,
    pub(super) sealer: SharedSealer,
    pub(super) messages: Vec<EncodedPeerMessage>,
}

/// The outcome of a [`SendJob`].
pub(crate) struct SendResult {
    pub(super) token: SocketToken,
    /// The bytes that the kernel has not accepted.
    pub(super) unsent: Vec<SendBuffer>,
}

/// Passes jobs to the thread, which exits when this is dropped.
pub(crate) struct SendThread {
    jobs: mpsc::Sender<Vec<SendJob>>,
}

impl SendThread {
    /// Starts the thread. It calls `on_done` once for each call of [`SendThread::submit`].
    pub(crate) fn start(
        on_done: impl Fn(Vec<SendResult>) + Send + 'static,
    ) -> io::Result<SendThread> {
        let (jobs, groups) = mpsc::channel::<Vec<SendJob>>();
        let run = move || {
            let _abort = AbortOnPanic;
            // A new thread inherits the CPU of the pipeline.
            if let Err(error) = sys::stay_on(&sys::background_cpus()) {
                tracing::warn!(%error, "cannot set the CPUs of the thread for peer sends");
            }
            for group in groups {
                on_done(group.into_iter().map(SendJob::run).collect());
            }
        };
        std::thread::Builder::new()
            .name("peer-sends".into())
            .spawn(run)?;
        Ok(SendThread { jobs })
    }

    pub(super) fn submit(&self, jobs: Vec<SendJob>) {
        self.jobs
            .send(jobs)
            .expect("the thread runs until its sender is dropped");
    }
}

impl SendJob {
    fn run(self) -> SendResult {
        let pieces = self.sealer.lock().seal(self.messages);
        let slices: Vec<IoSlice<'_>> = pieces
            .iter()
            .map(|piece| IoSlice::new(piece.bytes()))
            .collect();
        // If the link is broken, the ring's attempt reports it.
        let sent = SockRef::from(&*self.socket)
            .send_vectored_with_flags(&slices, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL)
            .unwrap_or(0);
        SendResult {
            token: self.token,
            unsent: without_prefix(pieces, sent),
        }
    }
}

/// Removes the first `bytes` from `pieces`.
fn without_prefix(pieces: Vec<SendBuffer>, mut bytes: usize) -> Vec<SendBuffer> {
    let mut rest = Vec::new();
    for piece in pieces {
        let length = piece.bytes().len();
        if bytes >= length {
            bytes -= length;
        } else if bytes == 0 {
            rest.push(piece);
        } else {
            rest.push(SendBuffer::Own(piece.bytes()[bytes..].to_vec()));
            bytes = 0;
        }
    }
    rest
}
