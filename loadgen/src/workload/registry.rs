//! Watch fan-out. Every connection watches some keys and writes its own, and each write notifies
//! all watchers. Only one-shot watches are used, because every server supports them.
//!
//! Verifies that each event is expected, arrives once and precedes any response that shows the
//! change, and that none is missing at the end.

use super::{ConnectionHandle, KeyEntry, Ledger, Workload};
use crate::content::{Content, NodePaths, SizeDistribution};
use crate::operation::{OpTiming, Reply};
use crate::stats::{Op, Violation, ViolationKind};
use falconer_wire::code::Code;
use falconer_wire::jute::{JuteReader, Malformed};
use falconer_wire::record::Stat;
use falconer_wire::request::Request;
use falconer_wire::response::WatchEvent;
use std::ops::Range;

/// Number of recent writes per key whose due times are kept.
const REMEMBERED: usize = 256;

/// The request that a response belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RegistryRequest {
    /// Reads and watches the connection's `slot`-th key.
    Watch {
        slot: u32,
    },
    Set {
        offset: u32,
        version: i32,
    },
    /// The final read of the `slot`-th key, without a watch.
    Last {
        slot: u32,
    },
}

/// A watched key, and the version at which its pending watch was set.
#[derive(Clone, Copy)]
struct WatchedKey {
    offset: u32,
    armed_at: Option<i32>,
}

/// The write history of a key.
#[derive(Clone)]
struct RegistryKey {
    sent: i32,
    /// Due time of each version, indexed by version modulo [`REMEMBERED`].
    due_ns: Vec<u64>,
}

/// The registry workload of one worker.
pub(crate) struct Registry {
    paths: NodePaths,
    content: Content,
    first_key: u32,
    keys: Vec<RegistryKey>,
    /// Watched keys, by connection.
    watched: Vec<Vec<WatchedKey>>,
    /// Counter that selects the next key to write.
    next: u32,
    drained: Vec<bool>,
    path: String,
    data: Vec<u8>,
}

impl Registry {
    /// Each connection watches `watches` keys, chosen by its index.
    pub(crate) fn new(
        paths: NodePaths,
        sizes: SizeDistribution,
        keys: Range<u32>,
        connections: usize,
        watches: u32,
    ) -> Registry {
        let count = keys.len() as u32;
        let spread = |connection: u32| {
            let slot = move |slot: u32| WatchedKey {
                offset: (connection * watches + slot) % count,
                armed_at: None,
            };
            (0..watches.min(count)).map(slot).collect()
        };
        Registry {
            paths,
            content: Content::new(sizes),
            first_key: keys.start,
            keys: vec![
                RegistryKey {
                    sent: 0,
                    due_ns: vec![0; REMEMBERED]
                };
                keys.len()
            ],
            watched: (0..connections as u32).map(spread).collect(),
            next: 0,
            drained: vec![false; connections],
            path: String::new(),
            data: Vec::new(),
        }
    }

    fn read(&mut self, handle: &mut ConnectionHandle<'_, RegistryRequest>, slot: u32, watch: bool) {
        let offset = self.watched[handle.index][slot as usize].offset;
        self.paths.key(&mut self.path, self.first_key + offset);
        let timing = OpTiming::at(handle.now_ns);
        let context = if watch {
            RegistryRequest::Watch { slot }
        } else {
            RegistryRequest::Last { slot }
        };
        *handle.running += 1;
        handle.send(
            &Request::GetData {
                path: self.path.as_str().into(),
                watch,
            },
            context,
            timing,
        );
    }

    fn on_read(
        &mut self,
        handle: &mut ConnectionHandle<'_, RegistryRequest>,
        slot: u32,
        watch: bool,
        body: &[u8],
    ) -> Result<(), Violation> {
        let watched = self.watched[handle.index][slot as usize];
        let key = self.first_key + watched.offset;
        let malformed = |_: Malformed| Violation::malformed(format!("key {key}"));
        let mut reader = JuteReader::new(body);
        let data = reader.buffer().map_err(malformed)?.unwrap_or(&[]);
        let stat = Stat::decode(&mut reader).map_err(malformed)?;
        if stat.version > self.keys[watched.offset as usize].sent
            || !self.content.matches(key, stat.version, data)
        {
            let text = format!(
                "key {key}: the data of version {} is not what was written",
                stat.version
            );
            return Err(Violation::new(ViolationKind::Data, text));
        }
        // An event must arrive before any response that shows its change.
        if let Some(armed_at) = watched.armed_at
            && stat.version > armed_at
        {
            let text = format!(
                "key {key}: watched at version {armed_at}, now {}, and no event",
                stat.version
            );
            return Err(Violation::new(ViolationKind::LostEvent, text));
        }
        if watch {
            self.watched[handle.index][slot as usize].armed_at = Some(stat.version);
        }
        Ok(())
    }

    fn on_set(&mut self, offset: u32, version: i32, body: &[u8]) -> Result<(), Violation> {
        let key = self.first_key + offset;
        let malformed = |_: Malformed| Violation::malformed(format!("key {key}"));
        let stat = Stat::decode(&mut JuteReader::new(body)).map_err(malformed)?;
        if stat.version == version {
            Ok(())
        } else {
            Err(Violation::new(
                ViolationKind::Version,
                format!(
                    "key {key}: set produced version {} instead of {version}",
                    stat.version
                ),
            ))
        }
    }
}

impl Workload for Registry {
    type Sent = RegistryRequest;

    fn opened(&mut self, handle: &mut ConnectionHandle<'_, RegistryRequest>) {
        for slot in 0..self.watched[handle.index].len() as u32 {
            self.read(handle, slot, true);
        }
    }

    /// Writes the connection's next key. Key n belongs to connection n modulo the number of
    /// connections.
    fn issue(
        &mut self,
        handle: &mut ConnectionHandle<'_, RegistryRequest>,
        timing: OpTiming,
    ) -> bool {
        let connections = self.watched.len() as u32;
        let count = self.keys.len() as u32;
        let own = (count - handle.index as u32).div_ceil(connections);
        let offset = handle.index as u32 + connections * (self.next % own);
        self.next = self.next.wrapping_add(1);
        let number = self.first_key + offset;
        let key = &mut self.keys[offset as usize];
        key.sent += 1;
        let version = key.sent;
        key.due_ns[version as usize % REMEMBERED] = timing.due_ns;
        self.paths.key(&mut self.path, number);
        self.content.write(number, version, &mut self.data);
        let request = Request::SetData {
            path: self.path.as_str().into(),
            data: Some(&self.data),
            version: -1,
        };
        handle.send(&request, RegistryRequest::Set { offset, version }, timing);
        true
    }

    fn reply(
        &mut self,
        handle: &mut ConnectionHandle<'_, RegistryRequest>,
        reply: &Reply<'_, RegistryRequest>,
    ) {
        let (op, result) = match (reply.context, reply.err) {
            (RegistryRequest::Watch { slot }, Code::OK) => {
                (Op::Get, self.on_read(handle, slot, true, reply.body))
            }
            (RegistryRequest::Last { slot }, Code::OK) => {
                (Op::Get, self.on_read(handle, slot, false, reply.body))
            }
            (RegistryRequest::Set { offset, version }, Code::OK) => {
                (Op::Set, self.on_set(offset, version, reply.body))
            }
            (context, code) => (Op::Set, Err(handle.bad_code(&format!("{context:?}"), code))),
        };
        handle.ended(op, reply.timing, result);
    }

    fn event(
        &mut self,
        handle: &mut ConnectionHandle<'_, RegistryRequest>,
        event: &WatchEvent<'_>,
        _zxid: i64,
    ) {
        let key = event
            .path
            .rsplit_once("/k")
            .and_then(|(_, digits)| digits.parse::<u32>().ok());
        let offset = key.and_then(|key| key.checked_sub(self.first_key));
        let slot = self.watched[handle.index]
            .iter()
            .position(|watched| Some(watched.offset) == offset);
        let armed_at = slot.and_then(|slot| self.watched[handle.index][slot].armed_at.take());
        let (Some(slot), Some(offset), Some(armed_at)) = (slot, offset, armed_at) else {
            let text = format!("unexpected or duplicate event for {}", event.path);
            return handle
                .meter
                .violation(Violation::new(ViolationKind::DuplicateEvent, text));
        };
        // The event is for the first change after the watch was set.
        let key = &self.keys[offset as usize];
        if ((key.sent - armed_at) as usize) < REMEMBERED {
            let due_ns = key.due_ns[(armed_at + 1) as usize % REMEMBERED];
            let timing = OpTiming::at(due_ns);
            handle
                .meter
                .done(Op::Notify, handle.server, timing, handle.now_ns);
        }
        // A closing session sends no more requests.
        if handle.session.is_open() {
            self.read(handle, slot as u32, true);
        }
    }

    fn drain_checks(&mut self, handle: &mut ConnectionHandle<'_, RegistryRequest>) -> bool {
        if std::mem::replace(&mut self.drained[handle.index], true) {
            return true;
        }
        for slot in 0..self.watched[handle.index].len() as u32 {
            self.read(handle, slot, false);
        }
        self.watched[handle.index].is_empty()
    }

    fn ledger(self) -> Ledger {
        let entry = |(at, key): (usize, &RegistryKey)| KeyEntry {
            key: self.first_key + at as u32,
            version_min: key.sent,
            version_max: key.sent,
            label: key.sent,
        };
        Ledger {
            keys: self.keys.iter().enumerate().map(entry).collect(),
            ..Ledger::default()
        }
    }
}
