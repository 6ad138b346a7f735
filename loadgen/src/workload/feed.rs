//! Falconer's change feed. Writers set their keys, and every consumer follows the whole root.
//! `feed_check` verifies the changes.
//!
//! The load starts once every consumer has a position. A consumer resumes from its position on each
//! new connection, and closes only after it has passed the last acknowledged write of all workers.

use super::feed_check::{CHILD, FeedChecker, KeyHistory, Undelivered, WriteHistory};
use super::{ConnectionHandle, KeyEntry, Ledger, Workload};
use crate::acl::default_acl;
use crate::content::{Content, NodePaths};
use crate::meter::Meter;
use crate::operation::{OpTiming, Reply};
use crate::spec::WorkloadSpec;
use crate::stats::{Op, Violation, ViolationKind};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::feed::{FeedError, FeedMessage, FeedParams, FeedRequest, FeedStart};
use falconer_wire::jute::JuteReader;
use falconer_wire::request::{CreateRequest, MultiOps, Request, opcode};
use falconer_wire::response::Response;
use std::ops::Range;
use std::sync::atomic::{AtomicI64, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

/// The request that a response belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FeedSent {
    Write { key: u32, label: i32 },
    Start,
}

/// The state that all workers share.
pub(crate) struct FeedShared {
    history: WriteHistory,
    consumers: u32,
    /// Consumers read their feeds only after the last write.
    catches_up: bool,
    /// Writers that have not finished.
    writers: AtomicU32,
    last_acked_zxid: AtomicI64,
}

impl FeedShared {
    pub(crate) fn new(paths: NodePaths, spec: &WorkloadSpec) -> Arc<FeedShared> {
        let keys = (0..spec.keys)
            .map(|_| Mutex::new(KeyHistory::default()))
            .collect();
        Arc::new(FeedShared {
            history: WriteHistory {
                paths,
                content: Content::new(spec.size.clone()),
                multi_percent: spec.multi_percent,
                keys,
            },
            consumers: spec.consumers,
            catches_up: spec.catch_up,
            writers: AtomicU32::new(spec.connections),
            last_acked_zxid: AtomicI64::new(0),
        })
    }

    fn is_writing(&self) -> bool {
        self.writers.load(Ordering::SeqCst) > 0
    }
}

#[derive(Clone, Copy, Default)]
struct Writer {
    writes: u32,
    is_done: bool,
}

struct Consumer {
    checker: FeedChecker,
    /// Where the next feed starts. `Now` until the position is known.
    start: FeedStart,
    /// When the consumer began to catch up.
    catching_up_ns: Option<u64>,
    /// The consumer has verified its last change, or its feed has failed.
    is_done: bool,
}

/// The feed workload of one worker. Its connections are the writers, followed by the consumers.
pub(crate) struct Feed {
    shared: Arc<FeedShared>,
    keys: Range<u32>,
    writers: Vec<Writer>,
    consumers: Vec<Consumer>,
    path: String,
    data: Vec<u8>,
}

type Handle<'a> = ConnectionHandle<'a, FeedSent>;

impl Feed {
    pub(crate) fn new(
        shared: Arc<FeedShared>,
        keys: Range<u32>,
        writers: usize,
        consumers: usize,
    ) -> Feed {
        let checker = || FeedChecker::new(shared.history.keys.len());
        let consumers = (0..consumers).map(|_| Consumer {
            checker: checker(),
            start: FeedStart::Now,
            catching_up_ns: None,
            is_done: false,
        });
        let consumers = consumers.collect();
        Feed {
            shared,
            keys,
            writers: vec![Writer::default(); writers],
            consumers,
            path: String::new(),
            data: Vec::new(),
        }
    }

    fn consumer(&mut self, index: usize) -> Option<&mut Consumer> {
        self.consumers
            .get_mut(index.checked_sub(self.writers.len())?)
    }

    /// Starts or resumes the feed of a consumer.
    fn start_feed(&self, handle: &mut Handle<'_>) {
        let consumer = &self.consumers[handle.index - self.writers.len()];
        // The first marker uses up this credit, so a consumer that will catch up later gets only
        // its position.
        let is_waiting = self.shared.catches_up && consumer.catching_up_ns.is_none();
        let params = FeedParams {
            path: &self.shared.history.paths.root,
            recursive: true,
            start: consumer.start,
            credit_bytes: if is_waiting { 1 } else { 0 },
            progress_ms: 0,
        };
        let timing = OpTiming::at(handle.now_ns);
        handle.session.send_feed(
            &FeedRequest::Start(params),
            Some((FeedSent::Start, timing)),
            handle.now_ns,
        );
    }

    fn fail_consumer(&mut self, handle: &mut Handle<'_>, violation: Violation) {
        handle.meter.violation(violation);
        if let Some(consumer) = self.consumer(handle.index) {
            consumer.is_done = true;
        }
    }

    fn on_written(&self, key: u32, label: i32, body: &[u8]) -> Result<(), Violation> {
        let history = &self.shared.history;
        let op = if history.is_multi(key) {
            opcode::MULTI
        } else {
            opcode::SET_DATA
        };
        let stat = match Response::decode(op, &mut JuteReader::new(body)) {
            Ok(Response::Stat(stat)) => stat,
            Ok(Response::Multi(results)) => match results.first().map(|first| &first.result) {
                Some(Ok(Response::Stat(stat))) => *stat,
                _ => {
                    return Err(Violation::new(
                        ViolationKind::Code,
                        format!("key {key}: the multi failed"),
                    ));
                }
            },
            _ => {
                return Err(Violation::malformed(format!("key {key}")));
            }
        };
        self.shared
            .last_acked_zxid
            .fetch_max(stat.mzxid, Ordering::SeqCst);
        let (last_label, last_version) =
            std::mem::replace(&mut history.key(key).acked, (label, stat.version));
        // The writes in between were lost with their connection, and may have been applied.
        if (last_version + 1..=last_version + label - last_label).contains(&stat.version) {
            Ok(())
        } else {
            let text = format!(
                "key {key}: set produced version {} after {last_version}: a write was lost or duplicated",
                stat.version
            );
            Err(Violation::new(ViolationKind::Version, text))
        }
    }
}

impl Workload for Feed {
    type Sent = FeedSent;

    fn opened(&mut self, handle: &mut Handle<'_>) {
        let catches_up = self.shared.catches_up;
        let Some(consumer) = self
            .consumer(handle.index)
            .filter(|consumer| !consumer.is_done)
        else {
            return;
        };
        if !catches_up || consumer.catching_up_ns.is_some() || consumer.start == FeedStart::Now {
            self.start_feed(handle);
        }
    }

    fn is_ready(&self) -> bool {
        self.consumers
            .iter()
            .all(|consumer| consumer.start != FeedStart::Now || consumer.is_done)
    }

    /// Writes the connection's next key. Key n of the worker belongs to writer n modulo the number
    /// of writers.
    fn issue(&mut self, handle: &mut Handle<'_>, timing: OpTiming) -> bool {
        let index = handle.index as u32;
        let writers = self.writers.len() as u32;
        let writer = &mut self.writers[handle.index];
        writer.writes = writer.writes.wrapping_add(1);
        let key = self.keys.start
            + index
            + writers * (writer.writes % (self.keys.len() as u32 - index).div_ceil(writers));
        let history = &self.shared.history;
        let mut known = history.key(key);
        known.sent += 1;
        let label = known.sent;
        if !self.shared.catches_up {
            known.undelivered.push_back(Undelivered {
                label,
                timing,
                consumers: self.shared.consumers,
            });
        }
        drop(known);
        history.paths.key(&mut self.path, key);
        history.content.write(key, label, &mut self.data);
        let set = Request::SetData {
            path: self.path.as_str().into(),
            data: Some(&self.data),
            version: -1,
        };
        let sent = FeedSent::Write { key, label };
        if history.is_multi(key) {
            let child = format!("{}{CHILD}", self.path);
            let create = CreateRequest {
                path: child.as_str().into(),
                data: Some(&self.data),
                acl: default_acl(),
                mode: CreateMode::Persistent,
            };
            let raw = MultiOps::encode_ops(&[
                set,
                Request::Create(create),
                Request::Delete {
                    path: child.as_str().into(),
                    version: -1,
                },
            ]);
            handle.send(
                &Request::Multi(MultiOps::from_encoded(&raw).expect("just encoded")),
                sent,
                timing,
            );
        } else {
            handle.send(&set, sent, timing);
        }
        true
    }

    fn reply(&mut self, handle: &mut Handle<'_>, reply: &Reply<'_, FeedSent>) {
        match (reply.context, reply.err) {
            (FeedSent::Write { key, label }, Code::OK) => {
                let op = if self.shared.history.is_multi(key) {
                    Op::Multi
                } else {
                    Op::Set
                };
                handle.ended(op, reply.timing, self.on_written(key, label, reply.body));
            }
            (FeedSent::Write { key, .. }, code) => {
                let violation = handle.bad_code(&format!("write of key {key}"), code);
                handle.failed(violation);
            }
            (FeedSent::Start, Code::OK) => {}
            (FeedSent::Start, code) => {
                let violation = handle.bad_code("cannot start a change feed", code);
                self.fail_consumer(handle, violation);
            }
        }
    }

    fn feed(&mut self, handle: &mut Handle<'_>, message: &FeedMessage<'_>) {
        let consumer = handle
            .index
            .checked_sub(self.writers.len())
            .map(|at| &mut self.consumers[at]);
        match (message, consumer) {
            (FeedMessage::Changes { position, groups }, Some(consumer)) => {
                for group in groups {
                    handle.meter.tally.events += group.changes.len() as u64;
                    match consumer.checker.check(&self.shared.history, group) {
                        Ok(Some(timing)) => {
                            handle
                                .meter
                                .done(Op::Notify, handle.server, timing, handle.now_ns)
                        }
                        Ok(None) => {}
                        Err(violation) => handle.meter.violation(violation),
                    }
                }
                if position.zxid < consumer.checker.zxid {
                    let text = format!(
                        "feed: position {} arrived after zxid {}",
                        position.zxid, consumer.checker.zxid
                    );
                    handle
                        .meter
                        .violation(Violation::new(ViolationKind::EventOrder, text));
                }
                consumer.checker.zxid = position.zxid;
                consumer.start = FeedStart::Position(*position);
            }
            (FeedMessage::Error(FeedError::Unavailable), Some(_)) if handle.session.is_open() => {
                self.start_feed(handle)
            }
            (FeedMessage::Error(FeedError::Unavailable), Some(_)) => {}
            (FeedMessage::Error(error), _) => self.fail_consumer(
                handle,
                Violation::new(ViolationKind::LostEvent, format!("feed: {error}")),
            ),
            _ => self.fail_consumer(
                handle,
                Violation::new(
                    ViolationKind::DuplicateEvent,
                    "feed: a message that was not requested",
                ),
            ),
        }
    }

    fn lost(&mut self, _index: usize, sent: FeedSent) {
        if let FeedSent::Write { key, .. } = sent {
            self.shared.history.key(key).lost += 1;
        }
    }

    fn drain_checks(&mut self, handle: &mut Handle<'_>) -> bool {
        if let Some(writer) = self.writers.get_mut(handle.index) {
            if !std::mem::replace(&mut writer.is_done, true) {
                self.shared.writers.fetch_sub(1, Ordering::SeqCst);
            }
            return true;
        }
        let consumer = &mut self.consumers[handle.index - self.writers.len()];
        if consumer.is_done || self.shared.is_writing() {
            return consumer.is_done;
        }
        if self.shared.catches_up && consumer.catching_up_ns.is_none() {
            consumer.catching_up_ns = Some(handle.now_ns);
            self.start_feed(handle);
            return false;
        }
        if i64::from(consumer.checker.zxid) < self.shared.last_acked_zxid.load(Ordering::SeqCst) {
            return false;
        }
        consumer.is_done = true;
        if let Some(since_ns) = consumer.catching_up_ns {
            handle.meter.tally.catch_up_ns =
                handle.meter.tally.catch_up_ns.max(handle.now_ns - since_ns);
        }
        if let Err(violation) = consumer.checker.check_complete(&self.shared.history) {
            handle.meter.violation(violation);
        }
        true
    }

    fn finish(&mut self, meter: &mut Meter) {
        let behind = self
            .consumers
            .iter()
            .filter(|consumer| !consumer.is_done)
            .count();
        let text = format!(
            "feed: {behind} consumers did not reach the last write within --reply-timeout-ms"
        );
        if behind > 0 {
            meter.violation(Violation::new(ViolationKind::LostEvent, text));
        }
    }

    /// A version that a feed has shown must exist, or the server has delivered an uncommitted
    /// change.
    fn ledger(self) -> Ledger {
        let entry = |key| {
            let known = self.shared.history.key(key);
            let (label, version) = known.acked;
            KeyEntry {
                key,
                version_min: version.max(known.delivered),
                version_max: version + known.sent - label,
                label: known.sent,
            }
        };
        Ledger {
            keys: self.keys.clone().map(entry).collect(),
            ..Ledger::default()
        }
    }
}
