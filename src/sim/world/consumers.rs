//! Connects simulated consumers to random servers. A consumer reads each frame as soon as a shard
//! sends it.
//!
//! The first consumer is a watcher. It uses an extra shard, the only one with watch replay, because
//! other clients do not expect repeats.

use super::*;
use crate::checker::ConnKey;
use crate::consumer::{ConsumerContext, SimConsumer};
use falconer_wire::jute::JuteReader;

pub(super) struct ConsumerSlot {
    pub consumer: SimConsumer,
    link: Option<ConsumerLink>,
}

struct ConsumerLink {
    /// The server, its incarnation, the shard and the connection.
    place: (u16, u64, usize, ConnId),
    /// The server's number of failed replays when the connection was accepted.
    replays_failed: u64,
    partial_frame: Vec<u8>,
}

impl World {
    pub(super) fn add_consumers(&mut self) {
        for consumer in 0..self.plan.consumers {
            self.checker.expect_consumers();
            let rng = SimRng::new(self.rng.roll());
            self.consumers.push(ConsumerSlot {
                consumer: SimConsumer::new(consumer == 0, &self.checker, rng),
                link: None,
            });
            self.at(1000, SimEvent::ConsumerTurn { consumer });
        }
    }

    pub(super) fn consumer_turn(&mut self, index: usize) {
        let now_ms = self.now_ms();
        let mut next_us = 2000 + self.rng.below(8000) as u64;
        let slot = &mut self.consumers[index];
        slot.consumer.behaves = self.faults_over;
        slot.consumer.act(&self.checker, now_ms);
        match slot.link.as_ref().map(|link| link.place) {
            None => self.dial_consumer(index),
            Some((server, incarnation, shard, conn)) => {
                let bytes = std::mem::take(&mut slot.consumer.outgoing);
                let mut is_gone = slot.consumer.is_gone;
                match self
                    .machines
                    .get_mut(&server)
                    .and_then(|machine| machine.process.take_if(|p| p.incarnation == incarnation))
                {
                    Some(mut process) => {
                        if is_gone {
                            process.shards[shard].close(conn);
                            process.woken.insert(shard);
                            self.deliver_wake_ups(&mut process, server);
                        } else if !bytes.is_empty() {
                            process.shards[shard].inbox.push_back((conn, bytes));
                            self.wake_shard(&mut process, server, shard, 100);
                        }
                        self.machines.get_mut(&server).expect("a machine").process = Some(process);
                    }
                    None => is_gone = true,
                }
                if is_gone {
                    self.consumers[index].link = None;
                    next_us += if self.faults_over {
                        0
                    } else {
                        self.rng.below(300_000) as u64
                    };
                }
            }
        }
        self.after(next_us, SimEvent::ConsumerTurn { consumer: index });
    }

    fn dial_consumer(&mut self, index: usize) {
        let server = 1 + self.rng.below(usize::from(self.plan.servers())) as u16;
        let now_ms = self.now_ms();
        let slot = &mut self.consumers[index];
        let shard = if slot.consumer.is_watcher() {
            self.plan.shards
        } else {
            self.rng.below(self.plan.shards + 1)
        };
        let machine = self.machines.get_mut(&server).expect("a machine");
        // A standalone server listens only once it serves.
        let listens = |process: &&mut SimProcess| {
            machine.list.is_some() || process.pipeline.sequencer().serves()
        };
        let Some(process) = machine
            .process
            .as_mut()
            .filter(listens)
            .filter(|_| machine.paused_until_us <= self.now_us)
        else {
            return;
        };
        let peer = "127.0.0.1:1000".parse().expect("an address");
        let entropy = u128::from(self.rng.roll()).to_be_bytes();
        let Some(conn) =
            process.shards[shard]
                .shard
                .accept(peer, ConnectionCounts::default(), entropy)
        else {
            return;
        };
        let place = (server, process.incarnation, shard, conn);
        let replays_failed = process.feed.stats().replays_failed;
        slot.link = Some(ConsumerLink {
            place,
            replays_failed,
            partial_frame: Vec::new(),
        });
        slot.consumer.connect(now_ms);
        self.checker.consumer_connected(ConnKey {
            server,
            boot: machine.run,
            shard: shard as u16,
            conn: conn.0,
        });
    }

    /// Passes a shard's output to the consumer at `place`, if there is one.
    pub(super) fn consumer_receives(
        &mut self,
        place: (u16, u64, usize, ConnId),
        bytes: &[u8],
        close: bool,
    ) {
        let now_ms = self.now_ms();
        let is_there =
            |slot: &&mut ConsumerSlot| slot.link.as_ref().is_some_and(|link| link.place == place);
        let Some(ConsumerSlot {
            consumer,
            link: Some(link),
        }) = self.consumers.iter_mut().find(is_there)
        else {
            return;
        };
        let Some(process) = self.machines[&place.0]
            .process
            .as_ref()
            .filter(|process| process.incarnation == place.1)
        else {
            return;
        };
        let applied = process.shards[place.2].shard.state().applied();
        let context = ConsumerContext {
            now_ms,
            applied,
            replays_failed: process.feed.stats().replays_failed - link.replays_failed,
        };
        link.partial_frame.extend_from_slice(bytes);
        let mut frames = JuteReader::new(&link.partial_frame);
        let mut rest = frames.rest();
        while let Ok(Some(frame)) = frames.buffer() {
            consumer.receive(frame, &self.checker, context);
            rest = frames.rest();
        }
        link.partial_frame = rest.to_vec();
        consumer.is_gone |= close;
    }

    /// Asserts that every consumer has caught up with `zxid`, and counts what they have received.
    pub(super) fn check_consumers(&mut self, zxid: Zxid) {
        for ConsumerSlot { consumer, .. } in &self.consumers {
            consumer.assert_caught_up(&self.checker, zxid);
            self.report.consumed += consumer.received;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumers_receive_exactly_the_committed_history() {
        let plans = (0..)
            .map(RunPlan::of_seed)
            .filter(|plan| plan.consumers > 0);
        let reports: Vec<_> = plans.take(4).map(run_plan).collect();
        assert!(
            reports.iter().map(|report| report.consumed).sum::<u64>() > 100,
            "{reports:?}"
        );
    }
}
