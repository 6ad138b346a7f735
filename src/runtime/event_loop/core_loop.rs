//! One core's event loop. Each iteration runs in this order, so that a read sees every write
//! acknowledged before it arrived:
//!
//! ```text
//! reap completions -> publish finished log writes -> apply published batches -> execute received requests
//!   -> order requests, start the next log write -> send responses -> poll -> announce sleep, check again -> submit and wait
//! ```
//!
//! The loop never awaits. It owns its thread until it exits, and blocks in its I/O ring when idle.

use crate::control::{CoreMessage, ServerShared, Uptime};
use crate::event_loop::pipeline::PipelineDriver;
use crate::event_loop::shard::ShardDriver;
use crate::event_loop::wake_window::WakeWindow;
use crate::os::allocator;
use crate::ring::{EVENTS_MAX, IoEvent, IoRing};
use crate::thread_load::PollTime;
use falconer_config::TuningSection;
use falconer_config::thread_names::thread_name;
use falconer_core::pipeline::ClockReading;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Upper bound on a sleep, so that a lost wake-up causes a delay and not a hang.
const SLEEP_MS_MAX: u64 = 500;

/// Interval for releasing this thread's empty pages. The allocator does so unprompted only while
/// the thread allocates.
const RELEASE_EVERY_MS: u64 = 1000;

/// Completions that are handled while the state for a later one is loaded.
const PREFETCH_DISTANCE: usize = 2;

/// The event loop of one core: a shard, and on one core also the pipeline.
pub(crate) struct CoreLoop {
    server: Arc<ServerShared>,
    core: usize,
    ring: IoRing,
    shard: ShardDriver,
    pipeline: Option<PipelineDriver>,
    events: Vec<IoEvent>,
    poll_for: Duration,
    poll_time: Arc<PollTime>,
    wake_window: WakeWindow,
    exiting: bool,
    next_release_ms: u64,
}

impl CoreLoop {
    /// `pipeline` is `Some` on exactly one core. Call this on the loop's thread.
    pub(crate) fn new(
        server: Arc<ServerShared>,
        core: usize,
        ring: IoRing,
        shard: ShardDriver,
        pipeline: Option<PipelineDriver>,
        tuning: &TuningSection,
    ) -> CoreLoop {
        CoreLoop {
            poll_time: server.threads.register(&thread_name(core, server.shards)),
            server,
            core,
            ring,
            shard,
            pipeline,
            events: Vec::with_capacity(EVENTS_MAX),
            poll_for: Duration::from_micros(tuning.poll_us.into()),
            wake_window: WakeWindow::from_micros(tuning.wake_window_us),
            exiting: false,
            next_release_ms: 0,
        }
    }

    /// Runs until [`CoreMessage::Exit`], then submits pending sends to the kernel.
    pub(crate) fn run(mut self) {
        while !self.exiting {
            let now = self.run_iteration();
            if now.ms >= self.next_release_ms {
                self.next_release_ms = now.ms + RELEASE_EVERY_MS;
                allocator::release_own_pages();
            }
            self.sleep(now);
        }
        self.run_iteration();
        self.submit();
    }

    fn run_iteration(&mut self) -> Uptime {
        let CoreLoop {
            ring,
            shard,
            pipeline,
            events,
            ..
        } = self;
        ring.reap(events).expect("cannot reap I/O completions");
        if self.wake_window.is_enabled() {
            let sent = events
                .iter()
                .filter(|event| matches!(event, IoEvent::Sent { .. }))
                .count();
            self.wake_window.record(
                sent,
                events
                    .iter()
                    .filter(|event| matches!(event, IoEvent::Received { .. }))
                    .count(),
            );
        }
        let now = self.server.uptime();
        let core = &self.server.cores[self.core];
        core.on_iteration(now.ms);
        // Taken first, so that a message sees every batch that was published before it.
        let messages = core.has_messages().then(|| core.take_messages());
        if let Some(pipeline) = pipeline {
            pipeline.complete_writes(ring, now);
        }
        shard.apply(now);
        if let Some(messages) = messages {
            self.handle_messages(messages, now.with_wall_clock());
        }
        self.handle_events();
        let CoreLoop {
            ring,
            shard,
            pipeline,
            ..
        } = self;
        shard.advance_handshakes(ring);
        shard.tick(ring, now);
        shard.submit(ring);
        if let Some(pipeline) = pipeline {
            if !self.poll_for.is_zero() && shard.has_responses() {
                // A polling thread has time for an extra system call, so that responses do not wait
                // for the pipeline.
                shard.perform_actions(ring, now);
                ring.enter(None).expect("cannot submit to the I/O ring");
            }
            pipeline.order(ring, now);
            pipeline.settle();
        }
        shard.perform_actions(ring, now);
        if shard.has_responses() {
            shard.on_responses_sent(self.server.uptime());
        }
        if let Some(audit) = &self.server.audit {
            audit.write(shard.take_audit_lines(), now.with_wall_clock().wall_ms);
        }
        now
    }

    fn handle_events(&mut self) {
        let mut remaining = self.events.drain(..);
        while let Some(event) = remaining.next() {
            if let Some(later) = remaining.as_slice().get(PREFETCH_DISTANCE) {
                self.shard.prefetch(later);
            }
            match event {
                IoEvent::Bell => {}
                IoEvent::LinkReceived { .. } | IoEvent::LinkSent { .. } => {
                    self.pipeline
                        .as_mut()
                        .expect("only the pipeline core has peer links")
                        .link_event(event);
                }
                _ => self.shard.handle(&mut self.ring, event),
            }
        }
    }

    #[inline(never)]
    fn handle_messages(&mut self, messages: Vec<CoreMessage>, now: ClockReading) {
        for message in messages {
            match (message, &mut self.pipeline) {
                (CoreMessage::Exit, _) => self.exiting = true,
                (CoreMessage::Pipeline(message), pipeline) => {
                    let pipeline = pipeline
                        .as_mut()
                        .expect("only the pipeline core receives pipeline messages");
                    pipeline.on_message(&mut self.ring, message, now);
                }
                (CoreMessage::Report { to, word }, pipeline) => {
                    let mut report = self.shard.report(word, now);
                    if let Some(pipeline) = pipeline {
                        pipeline.add_to_report(&mut report, now);
                        if word == *b"dump" {
                            report.lists.session_expiries = pipeline.session_expiries(now);
                        }
                    }
                    // The requester may have timed out.
                    let _ = to.send(report);
                }
                (message, _) => self.shard.on_message(&mut self.ring, message),
            }
        }
    }

    /// Waits for work. A thread that publishes for this core after the announcement wakes it.
    fn sleep(&mut self, now: Uptime) {
        let pipeline_ms = self
            .pipeline
            .as_ref()
            .map_or(u64::MAX, |pipeline| pipeline.idle_ms(now));
        let idle = Duration::from_millis(self.shard.idle_ms().min(pipeline_ms).min(SLEEP_MS_MAX));
        let idle = self
            .pipeline
            .as_ref()
            .and_then(|pipeline| pipeline.commit_window_left(now))
            .map_or(idle, |left| left.min(idle));
        if idle.is_zero() {
            return self.submit();
        }
        let polled = self.poll_for.min(idle);
        if !polled.is_zero() && (self.poll(polled) || polled == idle) {
            return;
        }
        self.server.cores[self.core].sleep.announce();
        if self.has_pending() {
            self.submit();
        } else {
            let (completions, wait) = self.wake_window.plan(idle - polled);
            self.ring
                .wait_for(completions, wait)
                .expect("cannot submit to the I/O ring");
        }
        self.server.cores[self.core].sleep.awake();
    }

    /// Spins until there is work or `limit` has passed, and returns whether there is work. Other
    /// threads need not wake this one meanwhile.
    fn poll(&mut self, limit: Duration) -> bool {
        let end = Instant::now() + limit;
        // The first submit sends this iteration's responses, and the last one receives requests.
        // Both are work.
        let mut idle: Option<(Instant, Instant)> = None;
        loop {
            self.submit();
            let has_work = self.ring.has_completions() || self.has_pending();
            if !has_work {
                let now = Instant::now();
                idle = Some((idle.map_or(now, |(since, _)| since), now));
            }
            if has_work || idle.is_some_and(|(_, now)| now >= end) {
                if let Some((since, until)) = idle {
                    self.poll_time.add(until - since);
                }
                return has_work;
            }
            std::hint::spin_loop();
        }
    }

    fn has_pending(&self) -> bool {
        self.shard.has_pending()
            || self.server.cores[self.core].has_messages()
            || self
                .pipeline
                .as_ref()
                .is_some_and(PipelineDriver::has_pending)
    }

    fn submit(&mut self) {
        self.ring
            .enter(None)
            .expect("cannot submit to the I/O ring");
    }
}
