//! Threads for blocking work: one per lane of `server::work`, and one per shard for long reads.
//!
//! Results are posted to the requesting core. A fatal disk error ends the process.

use crate::control::{CoreMessage, PipelineMessage, ServerShared};
use crate::lifecycle::AbortOnPanic;
use crate::lifecycle::die;
use crate::os::files::FileDisk;
use crate::os::sys;
use falconer_core::pipeline::work::{BackgroundTask, LaneWorker, TaskLane};
use falconer_core::shard::LongRead;
use std::sync::{Arc, mpsc};
use std::thread;

/// Sends tasks to the lane threads, which exit when this is dropped.
pub struct BackgroundThreads {
    /// Indexed by lane.
    threads: [mpsc::Sender<BackgroundTask>; TaskLane::ALL.len()],
}

impl BackgroundThreads {
    /// Starts the threads.
    pub fn start(disk: &Arc<FileDisk>, server: &Arc<ServerShared>) -> std::io::Result<BackgroundThreads> {
        let [journal, snapshots, peers, tree] = TaskLane::ALL.map(|lane| spawn(lane, disk.clone(), server.clone()));
        Ok(BackgroundThreads { threads: [journal?, snapshots?, peers?, tree?] })
    }

    pub fn send(&self, task: BackgroundTask) {
        self.threads[task.lane() as usize].send(task).expect("the background threads outlive the cores");
    }
}

/// Starts the thread that serves one shard's long reads. It exits when the sender is dropped.
pub fn long_reads(server: Arc<ServerShared>, core: usize) -> std::io::Result<mpsc::Sender<LongRead>> {
    let (sender, reads) = mpsc::channel::<LongRead>();
    thread::Builder::new().name(format!("reads-{core}")).spawn(move || {
        let _abort = AbortOnPanic;
        sys::give_way();
        reads.iter().for_each(|read| server.cores[core].post(CoreMessage::LongReply(read.answer())));
    })?;
    Ok(sender)
}

fn spawn(lane: TaskLane, disk: Arc<FileDisk>, server: Arc<ServerShared>) -> std::io::Result<mpsc::Sender<BackgroundTask>> {
    let (sender, tasks) = mpsc::channel();
    thread::Builder::new().name(lane.name().into()).spawn(move || {
        let mut worker = LaneWorker::new(disk);
        for task in tasks {
            server.post_pipeline(PipelineMessage::Done(worker.run(task).unwrap_or_else(|unreliable| die(&unreliable))));
            sys::release_own_pages();
        }
    })?;
    Ok(sender)
}
