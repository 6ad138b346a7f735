//! Performs log writes sequentially on a thread, for the epoll backend.
//!
//! A write is reported complete once its bytes are on stable storage and its frame is released.
//! Dropping the writer finishes the queued writes and joins the thread.

use super::{WriteCompletion, WriteTarget, borrow};
use crate::os::sys::{self, Waker};
use falconer_log::LogWriteBuffer;
use rustix::io::{ReadWriteFlags, retry_on_intr};
use std::io::{self, IoSlice};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

type LogWriteJob = (u64, WriteTarget, LogWriteBuffer);

/// Handle to the log writer thread. The thread starts with the first write, because only the
/// pipeline core writes.
pub(super) struct LogWriterThread {
    thread: Option<(mpsc::Sender<LogWriteJob>, JoinHandle<()>)>,
    completions: mpsc::Sender<WriteCompletion>,
    written: mpsc::Receiver<WriteCompletion>,
    waker: Arc<Waker>,
}

impl LogWriterThread {
    /// `waker` is signalled after each write.
    pub(super) fn new(waker: Arc<Waker>) -> LogWriterThread {
        let (ends, written) = mpsc::channel();
        LogWriterThread {
            thread: None,
            completions: ends,
            written,
            waker,
        }
    }

    pub(super) fn write(&mut self, op: u64, target: WriteTarget, frame: LogWriteBuffer) {
        if self.thread.is_none() {
            match self.start() {
                Ok(thread) => self.thread = Some(thread),
                Err(error) => {
                    tracing::error!(%error, "cannot start the log writer thread");
                    let errno = error.raw_os_error().unwrap_or(libc::EAGAIN);
                    self.completions
                        .send(WriteCompletion { op, errno })
                        .expect("`self` holds the receiver");
                    return self.waker.ring();
                }
            }
        }
        let (jobs, _) = self.thread.as_ref().expect("started above");
        jobs.send((op, target, frame))
            .expect("the thread outlives its job sender");
    }

    pub(super) fn next_written(&mut self) -> Option<WriteCompletion> {
        self.written.try_recv().ok()
    }

    fn start(&self) -> io::Result<(mpsc::Sender<LogWriteJob>, JoinHandle<()>)> {
        let (jobs, waiting) = mpsc::channel::<LogWriteJob>();
        let ends = self.completions.clone();
        let waker = self.waker.clone();
        let run = move || {
            // Undo the inherited pinning, so that this thread does not compete with the pipeline
            // core.
            if let Err(error) = sys::stay_on(&sys::background_cpus()) {
                tracing::warn!(%error, "cannot unpin the log writer thread");
            }
            for (op, target, frame) in waiting {
                let written = write(target, &frame);
                let written = WriteCompletion::new(op, &frame, written);
                drop(frame);
                // The ring may be gone.
                let _ = ends.send(written);
                waker.ring();
            }
        };
        Ok((
            jobs,
            std::thread::Builder::new().name("log".into()).spawn(run)?,
        ))
    }
}

fn write(target: WriteTarget, frame: &LogWriteBuffer) -> Result<usize, i32> {
    let flags = if target.dsync {
        ReadWriteFlags::DSYNC
    } else {
        ReadWriteFlags::empty()
    };
    let bytes: Vec<IoSlice<'_>> = frame.parts().into_iter().map(IoSlice::new).collect();
    let file = borrow(target.file);
    let written = match retry_on_intr(|| rustix::io::pwritev2(file, &bytes, target.offset, flags)) {
        // Emulators and sandboxes may lack this call or its flag.
        Err(rustix::io::Errno::NOSYS | rustix::io::Errno::OPNOTSUPP) => {
            retry_on_intr(|| rustix::io::pwritev(file, &bytes, target.offset))
                .and_then(|count| retry_on_intr(|| rustix::fs::fdatasync(file)).map(|()| count))
        }
        written => written,
    };
    written.map_err(|errno| errno.raw_os_error())
}

impl Drop for LogWriterThread {
    fn drop(&mut self) {
        if let Some((jobs, thread)) = self.thread.take() {
            drop(jobs);
            // A panic in the thread has already been printed.
            let _ = thread.join();
        }
    }
}
