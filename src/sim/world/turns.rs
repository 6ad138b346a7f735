//! Schedules the loop iterations of the servers' threads: after an event, or when a timer expires.

use super::*;

/// How long a thread sleeps at most on a busy host. See [`RunPlan::sleeps`].
const BUSY_SLEEP_MS: u64 = 50;

impl World {
    pub(super) fn shard_turn(&mut self, server: u16, incarnation: u64, shard: usize) {
        if self.is_superseded(server, |process| process.shards[shard].turn_us) {
            return;
        }
        let event = SimEvent::ShardTurn {
            server,
            incarnation,
            shard,
        };
        self.with_process(server, incarnation, event, |world, process| {
            let host = &mut process.shards[shard];
            let Some(due_us) = host.turn_us.take_if(|due| *due <= world.now_us) else {
                return;
            };
            // After a pause, the clock of the last iteration is too old for the lease.
            let is_timer = !std::mem::take(&mut host.is_woken) && due_us == world.now_us;
            let mut wakes_pipeline = false;
            if is_timer && world.plan.sleeps {
                wakes_pipeline = process.check_sleep(shard, |state| world.agree(server, state));
            }

            let now_ms = world.clock_ms(server);
            wakes_pipeline |= process.shard_turn(shard, now_ms, |state| world.agree(server, state));
            let astray = process.shards[shard].shard.report().answers_astray;
            assert_eq!(
                astray, 0,
                "E2: shard {shard} of server {server} receives unexpected responses"
            );

            if world.plan.sleeps {
                world.let_shard_sleep(process, server, shard);
            } else {
                world.schedule_shard(process, server, shard, BUSY_SLEEP_MS * 1000);
            }
            if wakes_pipeline {
                world.wake_pipeline(process, server, 5);
            }
        });
    }

    pub(super) fn pipeline_turn(&mut self, server: u16, incarnation: u64) {
        if self.is_superseded(server, |process| process.turn_us) {
            return;
        }
        let event = SimEvent::PipelineTurn {
            server,
            incarnation,
        };
        self.with_process(server, incarnation, event, |world, process| {
            let Some(due_us) = process.turn_us.take_if(|due| *due <= world.now_us) else {
                return;
            };
            let is_timer = !std::mem::take(&mut process.is_woken);
            if let Some(then) = process
                .slept_at
                .take()
                .filter(|_| is_timer && due_us == world.now_us)
            {
                process.check_pipeline_sleep(then);
            }

            let now = world.clock(server);
            process.pipeline_turn(now, |state| world.agree(server, state));
            world.check_waits(server, process.pipeline.sequencer());
            if !world.plan.sleeps {
                return world.schedule_on_busy_host(process, server, now);
            }

            // A check after each timer would double the cost of an idle server.
            let is_checked = !is_timer && !process.pipeline.has_more() && !world.polls_resources();
            process.slept_at = is_checked.then_some(now);
            world.let_pipeline_sleep(process, server, now);
            // That shard has run too.
            world.let_shard_sleep(process, server, 0);
        });
    }

    /// Whether a pipeline may wait for disk space or memory, which become free without an event.
    fn polls_resources(&self) -> bool {
        self.plan.may_refuse_writes() || self.plan.tree_room_bytes.is_some()
    }

    /// Whether a turn has taken place early, so that the event of its timer can be skipped cheaply.
    fn is_superseded(&self, server: u16, turn_us: impl Fn(&SimProcess) -> Option<u64>) -> bool {
        let due_us = self.machines[&server].process.as_ref().and_then(turn_us);
        self.plan.sleeps && due_us.is_none_or(|due_us| due_us > self.now_us)
    }

    /// Schedules the turns that follow one of the pipeline if threads do not sleep as they ask.
    fn schedule_on_busy_host(&mut self, process: &mut SimProcess, server: u16, now: ClockReading) {
        let waits = process.pipeline.next_shard_message().is_some() || process.links.has_pending();
        let most_ms = if waits { 1 } else { BUSY_SLEEP_MS };
        let next_ms = process
            .pipeline
            .deadline_ms(now, most_ms)
            .clamp(now.ms + 1, now.ms + most_ms);
        self.wake_pipeline(process, server, (next_ms - now.ms) * 1000);
        for shard in 0..process.shards.len() {
            if process.has_pending(shard) {
                let delay_us = self.wake_up_us();
                self.wake_shard(process, server, shard, delay_us);
            }
        }
    }

    fn let_pipeline_sleep(&mut self, process: &mut SimProcess, server: u16, now: ClockReading) {
        match process.pipeline_idle_ms(now) {
            0 => {
                let delay_us = self.wake_up_us();
                self.wake_pipeline(process, server, delay_us);
            }
            idle_ms => self.schedule_pipeline(process, server, idle_ms * 1000),
        }
    }

    fn let_shard_sleep(&mut self, process: &mut SimProcess, server: u16, shard: usize) {
        match process.shards[shard].idle_ms() {
            Some(idle_ms) => self.schedule_shard(process, server, shard, idle_ms * 1000),
            None => {
                process.woken.insert(shard);
            }
        }
    }

    /// Schedules the shards that the threads of a server have woken.
    pub(super) fn deliver_wake_ups(&mut self, process: &mut SimProcess, server: u16) {
        let woken = std::mem::take(&mut process.woken);
        if self.plan.sleeps {
            for shard in woken {
                let delay_us = self.wake_up_us();
                self.wake_shard(process, server, shard, delay_us);
            }
        }
    }

    /// Wakes a shard that was told of a socket outside its turn, as the event would on a server.
    pub(super) fn on_socket_event(&mut self, server: u16, shard: usize) {
        if let Some(mut process) = self.machine(server).process.take() {
            process.woken.insert(shard);
            self.deliver_wake_ups(&mut process, server);
            self.machine(server).process = Some(process);
        }
    }

    /// Draws the time that a thread takes to wake up.
    fn wake_up_us(&mut self) -> u64 {
        3 + self.rng.below(40) as u64
    }

    /// Schedules a pipeline loop iteration within `delay_us`, unless one is due earlier.
    pub(super) fn wake_pipeline(&mut self, process: &mut SimProcess, server: u16, delay_us: u64) {
        process.is_woken = true;
        self.schedule_pipeline(process, server, delay_us);
    }

    fn schedule_pipeline(&mut self, process: &mut SimProcess, server: u16, delay_us: u64) {
        let at_us = self.now_us + delay_us;
        if process.turn_us.is_none_or(|due| due > at_us) {
            process.turn_us = Some(at_us);
            self.at(
                at_us,
                SimEvent::PipelineTurn {
                    server,
                    incarnation: process.incarnation,
                },
            );
        }
    }

    /// Likewise for a shard that has an event.
    pub(super) fn wake_shard(
        &mut self,
        process: &mut SimProcess,
        server: u16,
        shard: usize,
        delay_us: u64,
    ) {
        process.shards[shard].is_woken = true;
        self.schedule_shard(process, server, shard, delay_us);
    }

    fn schedule_shard(
        &mut self,
        process: &mut SimProcess,
        server: u16,
        shard: usize,
        delay_us: u64,
    ) {
        let at_us = self.now_us + delay_us;
        if process.shards[shard].turn_us.is_none_or(|due| due > at_us) {
            process.shards[shard].turn_us = Some(at_us);
            let incarnation = process.incarnation;
            self.at(
                at_us,
                SimEvent::ShardTurn {
                    server,
                    incarnation,
                    shard,
                },
            );
        }
    }
}
