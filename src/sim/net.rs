//! The simulated network between servers, at the level of connections. Bytes arrive in order,
//! delayed and possibly in chunks. They wait during a partition and are lost when the connection
//! breaks. While bandwidth is limited, messages pass through the production send queue and arrive
//! packet by packet.

use falconer_wire::random::SimRng;
use falconer_zab::message::{Decode, EncodedPeerMessage, ZabMessage};
use falconer_zab::peer::SendQueue;
use std::collections::{BTreeMap, VecDeque};

/// The unit in which bytes arrive over a slow link.
const PACKET_BYTES: usize = 8 << 10;

/// The bandwidth and the one-way delay of each direction of a link.
#[derive(Clone, Copy)]
pub(crate) struct LinkSpeed {
    pub kbit_per_s: u64,
    pub delay_us: u64,
}

/// One send on a slow link. Times are in µs.
pub(crate) struct Transmission {
    pub arrivals_us: Vec<u64>,
    /// When the link can take the next send.
    pub done_us: u64,
    /// How long the oldest queued heartbeat has waited for this send.
    pub heartbeat_waited_us: u64,
}

/// One direction of a connection.
#[derive(Default)]
struct SimPipe {
    /// Chunks in flight, with their arrival times in µs.
    queue: VecDeque<(u64, Vec<u8>)>,
    last_us: u64,
    /// The messages that wait for bandwidth, once the link has been slow.
    waiting: Option<SendQueue>,
    is_sending: bool,
    /// When the oldest heartbeat in `waiting` was queued.
    heartbeat_us: Option<u64>,
}

fn is_heartbeat(message: &EncodedPeerMessage) -> bool {
    message.batch.is_none()
        && matches!(
            ZabMessage::decode(&message.head[4..]),
            Ok(ZabMessage::Append { .. })
        )
}

/// Connections between servers.
#[derive(Default)]
pub(crate) struct SimNetwork {
    /// The generation of each open connection, keyed by the two server ids in ascending order.
    up: BTreeMap<(u16, u16), u64>,
    pipes: BTreeMap<(u16, u16), SimPipe>,
    /// End time of each one-way partition, in µs.
    cuts: BTreeMap<(u16, u16), u64>,
    /// The speed of all links, and until when it applies.
    slow: Option<(LinkSpeed, u64)>,
    next_generation: u64,
    /// Faults have ended and delays are normal, so timeouts are meaningful.
    pub calm: bool,
}

fn pair(a: u16, b: u16) -> (u16, u16) {
    (a.min(b), a.max(b))
}

impl SimNetwork {
    /// The generation of the connection, if there is one.
    pub(crate) fn generation(&self, a: u16, b: u16) -> Option<u64> {
        self.up.get(&pair(a, b)).copied()
    }

    /// Opens a connection and returns its generation.
    pub(crate) fn connect(&mut self, a: u16, b: u16) -> u64 {
        self.next_generation += 1;
        self.pipes.insert((a, b), SimPipe::default());
        self.pipes.insert((b, a), SimPipe::default());
        self.up.insert(pair(a, b), self.next_generation);
        self.next_generation
    }

    /// Breaks the connection and drops the bytes in flight.
    pub(crate) fn disconnect(&mut self, a: u16, b: u16) -> Option<u64> {
        self.pipes.remove(&(a, b));
        self.pipes.remove(&(b, a));
        self.up.remove(&pair(a, b))
    }

    /// Returns the earliest time at which bytes sent now can get through.
    pub(crate) fn open_us(&self, from: u16, to: u16, now_us: u64) -> u64 {
        self.cuts.get(&(from, to)).copied().unwrap_or(0).max(now_us)
    }

    pub(crate) fn cut(&mut self, from: u16, to: u16, until_us: u64) {
        let until = self.cuts.entry((from, to)).or_default();
        *until = (*until).max(until_us);
    }

    pub(crate) fn heal(&mut self) {
        self.cuts.clear();
    }

    /// Sends bytes and returns their arrival time, or `None` if there is no connection.
    pub(crate) fn send(
        &mut self,
        from: u16,
        to: u16,
        bytes: &[u8],
        now_us: u64,
        rng: &mut SimRng,
    ) -> Option<u64> {
        let open_us = self.open_us(from, to, now_us);
        let pipe = self.pipes.get_mut(&(from, to))?;
        let tail_us = if rng.chance(2) {
            rng.below(30_000) as u64
        } else {
            0
        };
        let delay_us = 50 + rng.below(400) as u64 + if self.calm { 0 } else { tail_us };
        let at_us = (open_us + delay_us).max(pipe.last_us);
        pipe.last_us = at_us;
        let split = if rng.chance(5) {
            rng.below(bytes.len() + 1)
        } else {
            0
        };
        let chunks = [&bytes[..split], &bytes[split..]];
        for chunk in chunks.into_iter().filter(|chunk| !chunk.is_empty()) {
            pipe.queue.push_back((at_us, chunk.to_vec()));
        }
        Some(at_us)
    }

    pub(crate) fn slow_down(&mut self, speed: LinkSpeed, until_us: u64) {
        self.slow = Some((speed, until_us));
    }

    pub(crate) fn speed_up(&mut self) {
        self.slow = None;
    }

    fn speed(&self, now_us: u64) -> Option<LinkSpeed> {
        self.slow
            .filter(|(_, until_us)| now_us < *until_us)
            .map(|(speed, _)| speed)
    }

    /// Returns how long a link is busy with `bytes`.
    pub(crate) fn transfer_us(&self, bytes: usize, now_us: u64) -> u64 {
        self.speed(now_us)
            .map_or(0, |speed| bytes as u64 * 8000 / speed.kbit_per_s)
    }

    /// Whether messages must go through [`SimNetwork::enqueue`].
    pub(crate) fn is_slow(&self, from: u16, to: u16, now_us: u64) -> bool {
        self.speed(now_us).is_some()
            || self
                .pipes
                .get(&(from, to))
                .is_some_and(|pipe| pipe.is_sending)
    }

    /// Queues a message. Returns true if the link is idle, so
    /// that the caller must transmit.
    pub(crate) fn enqueue(
        &mut self,
        from: u16,
        to: u16,
        message: EncodedPeerMessage,
        now_us: u64,
    ) -> bool {
        let Some(pipe) = self.pipes.get_mut(&(from, to)) else {
            return false;
        };
        if is_heartbeat(&message) {
            pipe.heartbeat_us.get_or_insert(now_us);
        }
        pipe.waiting.get_or_insert_default().push(message);
        !pipe.is_sending
    }

    /// Completes the send in flight, if any, and starts the next one if messages are queued.
    pub(crate) fn transmit(&mut self, from: u16, to: u16, now_us: u64) -> Option<Transmission> {
        let mut done_us = self.open_us(from, to, now_us);
        let speed = self.speed(now_us);
        let pipe = self.pipes.get_mut(&(from, to))?;
        let waiting = pipe.waiting.as_mut()?;
        if std::mem::replace(&mut pipe.is_sending, !waiting.is_empty()) {
            waiting.on_send_pending(now_us / 1000);
        }
        if waiting.is_empty() {
            return None;
        }
        let messages = waiting.take(usize::MAX, now_us / 1000);
        let heartbeat_waited_us = pipe.heartbeat_us.map_or(0, |queued_us| now_us - queued_us);
        pipe.heartbeat_us
            .take_if(|_| messages.iter().any(is_heartbeat));
        let mut arrivals_us = Vec::new();
        for packet in messages
            .iter()
            .map(EncodedPeerMessage::to_frame)
            .collect::<Vec<_>>()
            .concat()
            .chunks(PACKET_BYTES)
        {
            done_us += speed.map_or(1, |speed| packet.len() as u64 * 8000 / speed.kbit_per_s);
            pipe.last_us = pipe
                .last_us
                .max(done_us + speed.map_or(50, |speed| speed.delay_us));
            pipe.queue.push_back((pipe.last_us, packet.to_vec()));
            arrivals_us.push(pipe.last_us);
        }
        Some(Transmission {
            arrivals_us,
            done_us,
            heartbeat_waited_us,
        })
    }

    /// Takes the bytes that have arrived by `now_us`.
    pub(crate) fn arrived(&mut self, from: u16, to: u16, now_us: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        let Some(pipe) = self.pipes.get_mut(&(from, to)) else {
            return bytes;
        };
        while let Some((_, chunk)) = pipe.queue.pop_front_if(|(at_us, _)| *at_us <= now_us) {
            bytes.extend_from_slice(&chunk);
        }
        bytes
    }
}
