//! Performs the servers' effects with simulated delays: sends, disk writes and background reads.
//! Reports them to the checkers.

use super::*;
use crate::process::{PendingLogWrite, ThreadNotice};

use falconer_core::pipeline::work::{BackgroundTask, FatalDiskError};
use falconer_core::sequencer::PeerMessage;
use falconer_log::disk::Errno;
use falconer_log::testing::disk::DiskFault;
use falconer_zab::message::EncodedPeerMessage;

use falconer_wire::limits::SNAPSHOT_CHUNK_BYTES;
use falconer_wire::zxid::Zxid;

/// Snapshot chunk sizes: many small chunks, or a single one as on a real server.
const SNAPSHOT_CHUNKS: [usize; 2] = [700, SNAPSHOT_CHUNK_BYTES];

impl World {
    pub(super) fn outs(&mut self, server: u16, incarnation: u64, outs: Vec<ProcessEffect>) {
        if let Some(process) = &self.machines[&server].process {
            self.invariants
                .commits(server, process.pipeline.sequencer().zab().committed());
        }
        for out in outs {
            match out {
                ProcessEffect::Send { peer, message } => {
                    if let Some(batch) = &message.batch {
                        self.invariants.spreads(server, batch);
                        self.interrupt_change(server, batch);
                    }
                    self.send(server, peer, message);
                }
                ProcessEffect::Disconnect { peer, why } => {
                    if !self.faulty_peers.contains(&server) && !self.faulty_peers.contains(&peer) {
                        self.invariants.complains(server, peer, why);
                    }
                    self.break_link(server, peer);
                }
                ProcessEffect::Took(batch) => {
                    self.invariants.reads(server, self.uses(server), &batch);
                    self.invariants.took(server, &batch);
                }
                ProcessEffect::Truncated(to) => self.invariants.truncated(server, to),
                ProcessEffect::Published(batch) => {
                    let before = falconer_zab::voters::members_in(&batch)
                        .map(|_| self.invariants.ensemble().clone());
                    if self.invariants.published(server, &batch) {
                        if let Some(before) = &before {
                            self.check_votes_kept(before);
                        }
                        self.check_beliefs(&batch);
                        self.checker.observe(&batch, self.now_ms());
                    }
                }
                ProcessEffect::Installed(pointer) => {
                    self.invariants.installed(server, pointer.position);
                    self.checker.forgets_local_sessions(server);
                    self.invariants
                        .published_upto(server, pointer.position.zxid);
                    self.interrupt(server);
                }
                ProcessEffect::Client {
                    shard,
                    conn,
                    bytes,
                    close,
                } => {
                    self.shard_sends(server, incarnation, shard, conn, &bytes, close);
                    self.consumer_receives((server, incarnation, shard, conn), &bytes, close);
                }
                ProcessEffect::Quarantine => return self.quarantine(server),
                ProcessEffect::Restart => return self.crash(server, false, 1000),
                ProcessEffect::Died => return self.crash(server, false, 100_000),
            }
        }
    }

    fn send(&mut self, server: u16, peer: u16, encoded: EncodedPeerMessage) {
        let Some(generation) = self.net.generation(server, peer) else {
            return;
        };
        let known = self.machines[&server]
            .process
            .as_ref()
            .and_then(|p| p.links.current(peer));
        if known != Some(generation) {
            return;
        }
        let frame = &encoded.to_frame();
        assert_eq!(
            frame_len(frame),
            Ok(Some(frame.len())),
            "servers send complete frames"
        );
        let message = PeerMessage::decode(&frame[4..], None).expect("servers send valid frames");
        match &message {
            PeerMessage::Zab(message) => {
                self.invariants.sends(server, peer, message);
                self.delay_vote_request(server, peer, message);
                if let Some(process) = &mut self.machine(server).process {
                    process.links.note_watermarks(message);
                }
            }
            PeerMessage::Sequencer(message) => self.on_forward(server, peer, message),
            PeerMessage::Digest(_) => {}
        }
        if self.net.is_slow(server, peer, self.now_us) {
            self.send_slowly(server, peer, generation, encoded);
        } else if let Some(at_us) = self
            .net
            .send(server, peer, frame, self.now_us, &mut self.rng)
        {
            self.at(
                at_us,
                SimEvent::Arrive {
                    from: server,
                    to: peer,
                    generation,
                },
            );
            if matches!(message, PeerMessage::Zab(ZabMessage::Ack { epoch, upto, .. }) if upto.zxid > Zxid::ZERO && upto.zxid.epoch() < epoch)
            {
                self.claim_epoch_between(peer, at_us);
            }
        }
    }

    // ---- disks

    /// Reports changes of a server's durable state to the invariant checker.
    pub(super) fn report_durable_state(&mut self, server: u16, process: &mut SimProcess) {
        let journal = process.pipeline.journal();
        let durable = journal.durable().0;
        let promised = journal.superblock().promise().epoch;
        let (before, promised_before) = std::mem::replace(&mut process.medium, (durable, promised));
        if promised != promised_before {
            self.invariants.promised(server, promised);
        }
        if process
            .outs
            .iter()
            .any(|out| matches!(out, ProcessEffect::Installed(_)))
        {
            return; // reported by its own effect
        }
        if durable.zxid > before.zxid {
            self.invariants.durable(server, durable);
        } else if durable != before {
            // Messages from this loop iteration may predate the truncation, so report it after
            // them.
            process.outs.push(ProcessEffect::Truncated(durable));
        }
    }

    /// Schedules the completion of the pending log write and of each background thread's next task.
    pub(super) fn start_io(&mut self, server: u16) {
        let slow = self.slowness(server);
        let delay_us = (80 + self.rng.below(200) as u64) * slow;
        let machine = self.machines.get_mut(&server).expect("the machine exists");
        let Some(process) = &mut machine.process else {
            return;
        };
        let incarnation = process.incarnation;
        if process.write.is_some() && !std::mem::replace(&mut process.writing, true) {
            self.after(
                delay_us,
                SimEvent::DiskDone {
                    server,
                    incarnation,
                },
            );
        }
        for lane in TaskLane::ALL {
            // Work on the tree needs no disk. Slowing it too is a fault of its own, which liveness
            // checks must not combine with the other.
            let slow = if lane == TaskLane::Tree
                && self.plan.has_sustained_slowness()
                && !self.plan.offloads
            {
                1
            } else {
                slow
            };
            let process = self
                .machines
                .get_mut(&server)
                .and_then(|machine| machine.process.as_mut())
                .expect("the process is running");
            let thread = process.thread(lane);
            if !thread.tasks.is_empty() && !std::mem::replace(&mut thread.busy, true) {
                let takes_us = if lane == TaskLane::Journal {
                    2 * delay_us
                } else {
                    (300 + self.rng.below(2000) as u64) * slow
                };
                if slow > 1 {
                    self.slow_task_end_us = self.slow_task_end_us.max(self.now_us + takes_us);
                }
                self.after(
                    takes_us,
                    SimEvent::TaskDone {
                        server,
                        incarnation,
                        lane,
                    },
                );
            }
        }
    }

    pub(super) fn slowness(&self, server: u16) -> u64 {
        let machine = &self.machines[&server];
        if machine.slow_until_us > self.now_us {
            machine.slow_factor
        } else {
            1
        }
    }

    pub(super) fn disk_done(&mut self, server: u16, incarnation: u64) {
        self.with_process(
            server,
            incarnation,
            SimEvent::DiskDone {
                server,
                incarnation,
            },
            |world, process| {
                let Some(PendingLogWrite {
                    op,
                    slot,
                    offset,
                    frame,
                }) = process.write.take()
                else {
                    return;
                };
                process.writing = false;
                let now = world.clock(server);
                let fails = std::mem::take(
                    &mut world
                        .machines
                        .get_mut(&server)
                        .expect("the machine exists")
                        .fail_next_write,
                );
                let disk = &world.machines[&server].disk;
                let file = disk
                    .open(&file_name(slot))
                    .expect("the disk works")
                    .expect("the slot exists");
                let superblock = process.pipeline.journal().superblock();
                let recorded = newest_record::write(disk, superblock, offset, &frame);
                if fails {
                    disk.strike(disk.ops() + 2, DiskFault::Error(Errno::EIO));
                }
                let write = |disk: &SimDisk| {
                    disk.write_at(&file, offset, frame.bytes())
                        .and_then(|()| disk.sync(&file))
                };
                let result = if fails {
                    write(disk)
                } else {
                    world.with_shortage(server, write)
                };
                let result = result.and(recorded);
                process.pipeline.on_log_written(op, result, now);
                if result.is_err() {
                    // After a failed write, ignore what the server considers durable.
                    process.medium.0 = process.pipeline.journal().durable().0;
                }
                world.wake_pipeline(process, server, 5);
            },
        );
    }

    pub(super) fn task_done(&mut self, server: u16, incarnation: u64, lane: TaskLane) {
        self.with_process(
            server,
            incarnation,
            SimEvent::TaskDone {
                server,
                incarnation,
                lane,
            },
            |world, process| {
                let thread = process.thread(lane);
                let Some(task) = thread.tasks.pop_front() else {
                    return;
                };
                thread.busy = false;
                thread.worker.chunk_bytes = *world.rng.pick(&SNAPSHOT_CHUNKS);
                let roll = world.rng.roll();
                let machine = world.machines.get_mut(&server).expect("the machine exists");
                let fails = lane == TaskLane::Journal && std::mem::take(&mut machine.fail_next_job);
                if fails {
                    machine.disk.strike(
                        machine.disk.ops() + 1 + roll % 3,
                        DiskFault::Error(Errno::EIO),
                    );
                }
                // A repair that runs out of something ends the process, which then starts again.
                let is_exempt = fails || matches!(task, BackgroundTask::WriteRepairBatches { .. });
                match if is_exempt {
                    thread.worker.run(task)
                } else {
                    world.with_shortage(server, |_| thread.worker.run(task))
                } {
                    Ok(done) => process.notices.push_back(ThreadNotice::Done(done)),
                    Err(FatalDiskError::Write(failure)) => process.die(&failure),
                    Err(bad) => world.on_corrupt_read(process, server, &bad),
                }
                world.wake_pipeline(process, server, 5);
            },
        );
    }
}
