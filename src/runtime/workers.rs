//! Threads that help the apply stage with one batch at a time.
//!
//! A task takes about as long as waking a thread. A helper therefore polls briefly before it sleeps, and the caller runs any task that its
//! helper has not started.

use crate::lifecycle::AbortOnPanic;
use falconer_core::parallel::Workers;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

/// Longer than the gap between two tasks of a saturated apply stage.
const POLL_TIME: Duration = Duration::from_micros(200);
/// With fewer changes, merging the results costs more than a thread saves.
const TASK_CHANGES_MIN: usize = 24;

type Task<'t> = &'t (dyn Fn(usize) + Sync);

/// The task of one helper. The thread that runs it holds the lock meanwhile.
#[derive(Default)]
#[repr(align(128))]
struct TaskSlot {
    task: Mutex<Option<Task<'static>>>,
    /// Lets the helper poll without taking the lock.
    is_offered: AtomicBool,
}

impl TaskSlot {
    /// Runs the task, or waits for the thread that has started it.
    fn finish(&self, index: usize) {
        self.is_offered.store(false, Ordering::Relaxed);
        let mut slot = poll(|| self.task.try_lock().ok()).unwrap_or_else(|| self.task.lock().expect("a panic aborts the process"));
        if let Some(task) = slot.take() {
            task(index);
        }
    }

    fn serve(self: Arc<Self>, index: usize) {
        let _abort = AbortOnPanic;
        while Arc::strong_count(&self) > 1 {
            match poll(|| self.is_offered.load(Ordering::Relaxed).then_some(())) {
                Some(()) => self.finish(index),
                None => thread::park(),
            }
        }
    }
}

fn poll<T>(mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            None if start.elapsed() < POLL_TIME => thread::yield_now(),
            result => return result,
        }
    }
}

/// Helper threads, which exit when this is dropped.
pub struct WorkerPool {
    helpers: Mutex<Vec<(Arc<TaskSlot>, Thread)>>,
    count: usize,
}

impl WorkerPool {
    /// Starts a thread for each name. It first calls the function that comes with the name.
    pub fn start(threads: impl IntoIterator<Item = (String, impl FnOnce() + Send + 'static)>) -> std::io::Result<WorkerPool> {
        let mut helpers = Vec::new();
        for (index, (name, prepare)) in (1..).zip(threads) {
            let slot = Arc::<TaskSlot>::default();
            let served = slot.clone();
            let thread = thread::Builder::new().name(name).spawn(move || {
                prepare();
                served.serve(index);
            })?;
            helpers.push((slot, thread.thread().clone()));
        }
        Ok(WorkerPool { count: 1 + helpers.len(), helpers: Mutex::new(helpers) })
    }
}

impl Workers for WorkerPool {
    fn count(&self) -> usize {
        self.count
    }

    fn task_changes_min(&self) -> usize {
        TASK_CHANGES_MIN
    }

    fn run(&self, count: usize, task: Task<'_>) {
        let (_abort, helpers) = (AbortOnPanic, self.helpers.lock().expect("a panic aborts the process"));
        // SAFETY: a helper uses the task only while it holds the lock of its slot. This function cannot unwind, and returns only after it
        // has locked and emptied every slot that it has filled.
        let task = unsafe { std::mem::transmute::<Task<'_>, Task<'static>>(task) };
        for (slot, thread) in &helpers[..count - 1] {
            *slot.task.lock().expect("a panic aborts the process") = Some(task);
            slot.is_offered.store(true, Ordering::Relaxed);
            thread.unpark();
        }
        task(0);
        (1..count).rev().for_each(|index| helpers[index - 1].0.finish(index));
    }
}

impl Drop for WorkerPool {
    fn drop(&mut self) {
        for (slot, thread) in self.helpers.get_mut().expect("a panic aborts the process").drain(..) {
            drop(slot);
            thread.unpark();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;

    #[test]
    fn every_task_runs_once_before_the_call_returns() {
        let pool = WorkerPool::start((0..2).map(|_| (String::new(), || ()))).unwrap();
        for round in 0..300 {
            let (count, done) = (1 + round % 3, Mutex::new(Vec::new()));
            // Some rounds need the helpers, and find them asleep.
            let together = Barrier::new(if round % 10 == 0 { count } else { 1 });
            thread::sleep(POLL_TIME * u32::from(round % 20 == 0) * 5);
            pool.run(count, &|index| {
                together.wait();
                done.lock().unwrap().push(index);
            });
            done.lock().unwrap().sort_unstable();
            assert!(done.into_inner().unwrap().into_iter().eq(0..count));
        }
    }
}
