//! The plain threads for work that blocks, one for each lane of `server::work`. What is done is posted to the pipeline's core.
//! Refuses to decide what is due, and to go on with a disk that cannot be relied on.

use super::core::{PipelineMail, Server};
use super::files::FileDisk;
use super::pipeline::die;
use crate::server::work::{Lane, Task, Worker};
use std::sync::{Arc, mpsc};
use std::thread;

/// Sends tasks to the threads. They end when this is gone.
pub struct Background {
    /// In the order of the lanes.
    threads: [mpsc::Sender<Task>; Lane::ALL.len()],
}

impl Background {
    /// Starts the threads.
    pub fn start(disk: &Arc<FileDisk>, server: &Arc<Server>) -> std::io::Result<Background> {
        let [journal, snapshots, peers, tree] = Lane::ALL.map(|lane| spawn(lane, disk.clone(), server.clone()));
        Ok(Background { threads: [journal?, snapshots?, peers?, tree?] })
    }

    pub fn send(&self, task: Task) {
        self.threads[task.lane() as usize].send(task).expect("the background threads end after the cores");
    }
}

fn spawn(lane: Lane, disk: Arc<FileDisk>, server: Arc<Server>) -> std::io::Result<mpsc::Sender<Task>> {
    let (sender, tasks) = mpsc::channel();
    thread::Builder::new().name(lane.name().into()).spawn(move || {
        let mut worker = Worker::new(disk);
        for task in tasks {
            server.post_pipeline(PipelineMail::Done(worker.run(task).unwrap_or_else(|unreliable| die(&unreliable))));
        }
    })?;
    Ok(sender)
}
