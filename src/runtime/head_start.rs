//! A start on two cores. The snapshot that the superblock names is loaded while recovery still looks through the log; then batches are
//! applied while the next ones are read and checked.
//! Refuses to decide whether that snapshot counts.

use super::core_thread::hash_seed;
use super::files::FileDisk;
use super::start::StartError;
use super::sys;
use crate::log::recovery::{Recovered, named_snapshot};
use crate::log::snapshot::SnapshotPointer;
use crate::server::{load_snapshot, replay};
use crate::tree::State;
use crate::wire::aligned::AlignedBuf;
use crate::wire::batch::Batch;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{Builder, JoinHandle};

/// Batches that are read and not applied yet, at most.
const READ_AHEAD: usize = 32;

/// A snapshot that is being loaded.
pub struct HeadStart(JoinHandle<Option<(SnapshotPointer, State)>>);

impl HeadStart {
    /// `read_bytes` grows meanwhile.
    pub fn begin(disk: Arc<FileDisk>, read_bytes: Arc<AtomicU64>) -> io::Result<HeadStart> {
        let load = move || {
            let (pointer, cluster) = named_snapshot(&*disk)?;
            let progress = |bytes| {
                read_bytes.fetch_add(bytes, Ordering::Relaxed);
            };
            // What is wrong with it shows again when it is loaded as any other.
            let state = load_snapshot(&*disk, &pointer, cluster, hash_seed(), progress).ok()?;
            Some((pointer, state))
        };
        Ok(HeadStart(Builder::new().name("loader".into()).spawn(load)?))
    }

    /// What was loaded, if it is this snapshot.
    pub fn finish(self, wanted: Option<SnapshotPointer>) -> Option<State> {
        let (pointer, state) = self.0.join().expect("whoever panics ends the process")?;
        (Some(pointer) == wanted).then_some(state)
    }
}

/// Applies what is committed behind the snapshot that `state` was loaded from. `report` is told the bytes read so far.
pub fn replay_log(disk: &FileDisk, recovered: &Recovered, mut state: State, report: impl Fn(u64) + Send) -> Result<State, StartError> {
    let ((sender, batches), (give_back, spares)) = (mpsc::sync_channel(READ_AHEAD), mpsc::channel());
    let read = move || {
        // Not only on the core of the thread that has started this one. If that fails, the start is slower.
        let _ = sys::stay_on(&sys::allowed_cpus());
        let spare = || spares.try_recv().unwrap_or_else(|_| AlignedBuf::with_capacity(0));
        let hand_on = |batch: &Batch| sender.send(batch.copy(spare())).expect("all batches are taken");
        recovered.replay(disk, recovered.committed, hand_on, |bytes, _total| report(bytes))
    };
    std::thread::scope(|scope| {
        let reader = Builder::new().name("loader".into()).spawn_scoped(scope, read)?;
        for batch in batches {
            replay(&mut state, &batch);
            // After the last batch nobody needs one.
            let _ = give_back.send(batch.into_buffer());
        }
        reader.join().expect("whoever panics ends the process")?;
        Ok(state)
    })
}
