//! One server: the real `Zab`, a disk, and the part of the sequencer that proposes epochs,
//! admissions and memberships. There is no tree. Checks the invariants that concern one server, and
//! reports the events that `history` needs for the others.

use crate::bounds::{Bounds, SERVERS, Voters};
use crate::logs::{Log, Logs};
use crate::messages::{Message, Messages, OLD_ROUND};
use falconer_log::{AckWatermark, EpochPromise};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::batch::{Batch, BatchBuilder, LogPosition};
use falconer_wire::code::Code;
use falconer_wire::txn::{Op, Origin, Txn};
use falconer_wire::zxid::Zxid;
use falconer_wire::{data_format, link_version};
use falconer_zab::explore::{CURRENT_ROUND, Drawn, ExploredZab, NOW_MS, Timeout};
use falconer_zab::message::{Decode, EncodedPeerMessage, EpochKind, ZabMessage};
use falconer_zab::positions::Positions;
use falconer_zab::{
    RoleChange, RoleStatus, ZabCompletion, ZabConfig, ZabEffect, ZabEvent, ZabOutput, ZabStartState,
};

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Input {
    Receive(u16, Message),
    LinkDown(u16),
    LinkUp(u16),
    /// The oldest batch that is not durable becomes durable.
    LogWritten,
    SuperblockWritten,
    Timeout(Timeout),
    Write,
    Reconfigure(Voters),
    /// The process restarts, and loses all writes that are not durable.
    Restart,
    /// The process restarts with an empty disk.
    Format {
        after_damage: bool,
    },
}

#[derive(Clone, Copy, Debug)]
pub enum Output {
    /// The pre-votes in flight, and their responses, belong to an old round now.
    NewRound,
    Send(u16, Message),
    Disconnect(u16),
    Quarantine,
    Leads(u32, Log),
    VotesAsMember,
    Commits(Log),
    Truncates {
        from: Log,
        to: Log,
    },
}

/// What survives a restart.
#[derive(Clone, Debug)]
pub struct Disk {
    pub id: u128,
    pub promise: EpochPromise,
    pub watermarks: Vec<AckWatermark>,
    /// A truncation becomes durable only with the next batch.
    pub log: Log,
    after_damage: bool,
    /// The last vote that was sent, as epoch and candidate. Only the check of A3 uses it.
    voted: (u32, u16),
}

/// Everything that a server's inputs can refer to.
pub struct Shared {
    pub bounds: Bounds,
    pub logs: Logs,
    pub messages: Messages,
}

#[derive(Clone, Debug)]
pub struct Server {
    pub zab: ExploredZab,
    pub disk: Disk,
    pub appended: Log,
    durable: Log,
    next_promise: Option<EpochPromise>,
    next_watermarks: Option<Vec<AckWatermark>>,
    /// On a leader, a membership record that `MembersSettled` has not followed yet.
    reconfig: Option<Zxid>,
    /// The vote request that this server has accepted.
    ballot: Option<(u32, u16)>,
    /// The latest epoch that this server has followed on any disk, and the number of sync attempts
    /// since.
    attempts: (u32, u64),
    formats: u128,
}

impl Disk {
    pub fn format(server: u16, formats: u128, after_damage: bool) -> Disk {
        let id = u128::from(server) * 100 + formats;
        let promise = EpochPromise {
            epoch: 0,
            to: 0,
            cluster: id,
            member: false,
            version: data_format::FIRST,
        };
        Disk {
            id,
            promise,
            watermarks: Vec::new(),
            log: Log::default(),
            after_damage,
            voted: (0, 0),
        }
    }
}

impl Server {
    /// Recovers from `disk`, as far as its batches record the commit.
    pub fn start(id: u16, disk: Disk, Shared { bounds, logs, .. }: &Shared) -> Server {
        let committed = logs
            .batches(disk.log)
            .map(|batch| batch.header().committed)
            .max()
            .unwrap_or_default();
        let applied = logs.upto(disk.log, committed);
        let (ensemble, ensemble_since) = logs
            .membership(applied)
            .unwrap_or((bounds.voters.ensemble(), Zxid::ZERO));
        let config = ZabConfig {
            ensemble_since,
            rollback_protection: bounds.rollback_protection,
            ..ZabConfig::new(id, ensemble)
        };
        let start = ZabStartState {
            promise: disk.promise,
            positions: Positions::new(
                [LogPosition::default()]
                    .into_iter()
                    .chain(logs.batches(disk.log).map(|batch| batch.position())),
            ),
            committed,
            pending: logs
                .batches(disk.log)
                .filter(|batch| batch.position().zxid > committed)
                .cloned()
                .collect(),
            disk_id: disk.id,
            after_damage: disk.after_damage,
            seen: disk.watermarks.clone(),
            ..ZabStartState::fresh(0)
        };
        Server {
            zab: ExploredZab::new(config, start, logs.admissions(applied)),
            appended: disk.log,
            durable: disk.log,
            disk,
            next_promise: None,
            next_watermarks: None,
            reconfig: None,
            ballot: None,
            attempts: (0, 0),
            formats: 0,
        }
    }

    /// Replaces the disk of this server, which must restart next.
    pub fn with_disk(&self, disk: Disk) -> Server {
        Server {
            disk,
            ..self.clone()
        }
    }

    fn id(&self) -> u16 {
        self.zab.0.server()
    }

    pub fn is_writing_log(&self) -> bool {
        self.durable != self.appended
    }

    pub fn is_writing_superblock(&self) -> bool {
        self.next_promise.is_some() || self.next_watermarks.is_some()
    }

    fn is_established(&self) -> bool {
        matches!(
            self.zab.0.role_status(),
            RoleStatus::Leading {
                established: true,
                ..
            }
        ) && !self.zab.0.wants_renewal()
    }

    /// See `Sequencer::proposes`.
    pub fn proposes(&self) -> bool {
        self.is_established()
            && !self.zab.0.is_transferring()
            && self.reconfig.is_none()
            && self.zab.0.is_voter()
    }

    /// Handles `input` and finishes the loop iteration. Panics at a violation.
    pub fn step(&mut self, input: Input, shared: &mut Shared) -> Vec<Output> {
        self.apply(input, shared);
        let mut outputs = Vec::new();
        let mut sent = Vec::new();
        loop {
            self.zab.0.tick(NOW_MS);
            self.perform_effects(shared, &mut outputs, &mut sent);
            let has_acted = self.act_as_sequencer(shared);
            self.zab.0.flush(NOW_MS);
            if !self.perform_effects(shared, &mut outputs, &mut sent)
                && !has_acted
                && self.zab.0.deadline_ms() > NOW_MS
            {
                break;
            }
        }
        self.zab.assert_invariants();
        let (epoch, count) = self.attempts;
        let attempts = if self.zab.0.epoch() > epoch {
            (self.zab.0.epoch(), 1)
        } else {
            (epoch, count + 1)
        };
        let attempt = u64::from(attempts.0) << 8 | attempts.1;
        let drawn = self.zab.normalize(attempt);
        if drawn.attempt.is_some() {
            self.attempts = attempts;
        }
        // A message is sent before its link is closed.
        let renamed = sent.iter().map(|(peer, message)| {
            Output::Send(*peer, rename(message, drawn, attempt, &mut shared.messages))
        });
        drawn
            .round
            .map(|_| Output::NewRound)
            .into_iter()
            .chain(renamed)
            .chain(outputs)
            .collect()
    }

    fn apply(&mut self, input: Input, shared: &mut Shared) {
        let zab = &mut self.zab.0;
        match input {
            Input::Receive(peer, message) => {
                let message = shared.messages.get(message);
                let before = (zab.role_status(), zab.epoch());
                let call = if let ZabMessage::NewEpoch { epoch, kind, .. } = message {
                    Some((epoch, kind))
                } else {
                    None
                };
                zab.receive(peer, message, NOW_MS);
                if let Some((epoch, kind)) =
                    call.filter(|_| before != (zab.role_status(), zab.epoch()))
                {
                    self.ballot = (kind != EpochKind::Established).then_some((epoch, peer));
                }
            }
            Input::LinkDown(peer) => zab.peer_down(peer, NOW_MS),
            Input::LinkUp(peer) => zab.peer_up(peer, link_version::CURRENT, NOW_MS),
            Input::LogWritten => {
                self.durable =
                    shared.logs.prefixes(self.appended)[shared.logs.prefixes(self.durable).len()];
                self.disk.log = self.durable;
                zab.on_durable(shared.logs.end(self.durable), NOW_MS);
            }
            Input::SuperblockWritten => {
                self.disk.watermarks = self
                    .next_watermarks
                    .take()
                    .unwrap_or_else(|| self.disk.watermarks.clone());
                if let Some(promise) = self.next_promise.take() {
                    assert!(
                        promise.epoch >= self.disk.promise.epoch,
                        "A1: the promised epoch decreases"
                    );
                    self.disk.promise = promise;
                    zab.complete(ZabCompletion::Promised(promise), NOW_MS);
                }
            }
            Input::Timeout(timeout) => self.zab.expire(timeout),
            Input::Write => {
                _ = self.propose(
                    Op::Error {
                        code: Code::SYSTEM_ERROR,
                    },
                    shared,
                )
            }
            Input::Reconfigure(voters) => self.propose_members(voters, shared),
            Input::Restart => {
                *self = Server {
                    attempts: self.attempts,
                    formats: self.formats,
                    ..Server::start(self.id(), self.disk.clone(), shared)
                }
            }
            Input::Format { after_damage } => {
                self.formats += 1;
                self.disk = Disk::format(self.id(), self.formats, after_damage);
                self.apply(Input::Restart, shared);
            }
        }
    }

    /// Takes one step that the sequencer would take by itself. Returns false if there is none.
    fn act_as_sequencer(&mut self, shared: &mut Shared) -> bool {
        let before = (self.appended, self.zab.0.role_status());
        if let Some(batch) = self.zab.0.next_batch() {
            self.append(batch, &mut shared.logs);
        } else if self.zab.0.wants_renewal() {
            self.zab.0.renew(NOW_MS);
        } else if self.is_established()
            && self
                .reconfig
                .take_if(|zxid| *zxid <= self.zab.0.committed())
                .is_some()
        {
            self.propose(Op::MembersSettled, shared);
        } else if self.zab.0.is_transferring()
            && self.reconfig.is_none()
            && self.zab.0.appended().zxid == self.zab.0.committed()
        {
            self.zab.0.complete_transfer(NOW_MS);
        } else if self.proposes() && self.zab.0.members_version() == Zxid::ZERO {
            let voters = if self.zab.0.is_alone() {
                Voters::only(self.id())
            } else {
                shared.bounds.voters
            };
            self.propose_members(voters, shared);
        } else if self.proposes()
            && let Some((server, disk_id)) = self.zab.0.next_admission()
        {
            self.propose(
                Op::Admit {
                    server,
                    disk_id: disk_id.to_le_bytes(),
                },
                shared,
            );
        }
        before != (self.appended, self.zab.0.role_status())
    }

    fn propose_members(&mut self, voters: Voters, shared: &mut Shared) {
        let line = |server| {
            format!(
                "server.{server}=s{server}:1:2{}",
                if voters.has(server) { "" } else { ":observer" }
            )
        };
        self.reconfig = Some(self.propose(
            Op::Members {
                text: &SERVERS.map(line).join("\n"),
            },
            shared,
        ));
    }

    fn propose(&mut self, op: Op<'_>, shared: &mut Shared) -> Zxid {
        let zab = &self.zab.0;
        let zxid = if matches!(op, Op::NewEpoch { .. }) {
            Zxid::begin(zab.epoch())
        } else {
            zab.appended().zxid.next()
        };
        let mut builder = BatchBuilder::default();
        builder
            .push(&Txn {
                zxid,
                time_ms: 0,
                session: 0,
                origin: Origin::default(),
                op,
            })
            .expect("the batch is empty");
        self.append(
            builder.close(
                zab.cluster(),
                zab.committed(),
                zab.appended().chain,
                AlignedBuf::with_capacity(4096),
            ),
            &mut shared.logs,
        );
        zxid
    }

    fn append(&mut self, batch: Batch, logs: &mut Logs) {
        self.appended = logs.add(batch);
        self.zab.0.on_appended(logs.batch(self.appended).clone());
    }

    /// Returns false if there were no effects.
    fn perform_effects(
        &mut self,
        shared: &mut Shared,
        outputs: &mut Vec<Output>,
        sent: &mut Vec<(u16, EncodedPeerMessage)>,
    ) -> bool {
        let mut has_performed = false;
        while let Some(output) = self.zab.0.next_output() {
            has_performed = true;
            let effect = match output {
                ZabOutput::Effect(effect) => effect,
                ZabOutput::Event(event) => {
                    self.on_event(event, shared, outputs);
                    continue;
                }
            };
            match effect {
                ZabEffect::Send { peer, message } => {
                    self.check_message(peer, &message, &shared.logs, outputs);
                    sent.push((peer, message));
                }
                ZabEffect::Disconnect { peer, .. } => outputs.push(Output::Disconnect(peer)),
                ZabEffect::Promise(promise) => self.next_promise = Some(promise),
                ZabEffect::StoreWatermarks(watermarks) => self.next_watermarks = Some(watermarks),
                ZabEffect::Truncate(to) => {
                    let to = shared.logs.with_chain(to.chain);
                    outputs.push(Output::Truncates {
                        from: self.appended,
                        to,
                    });
                    self.appended = to;
                    self.durable = to;
                }
                ZabEffect::ReadBatches { after, token } => {
                    let batches = shared
                        .logs
                        .batches(self.durable)
                        .filter(|batch| batch.position().zxid > after.zxid);
                    let batches = Some(batches.map(|batch| Batch::clone(batch)).collect());
                    self.zab
                        .0
                        .complete(ZabCompletion::BatchesRead { token, batches }, NOW_MS);
                }
                ZabEffect::Quarantine => outputs.push(Output::Quarantine),
                ZabEffect::ReadSnapshot { .. }
                | ZabEffect::WriteSnapshot { .. }
                | ZabEffect::FindRepairBatch { .. }
                | ZabEffect::WriteRepairBatches { .. } => {
                    unreachable!("logs are neither trimmed nor corrupt")
                }
            }
        }
        has_performed
    }

    fn on_event(&mut self, event: ZabEvent, shared: &mut Shared, outputs: &mut Vec<Output>) {
        match event {
            ZabEvent::Commit(batch) => outputs.push(Output::Commits(
                shared.logs.with_chain(batch.position().chain),
            )),
            ZabEvent::RoleChange(RoleChange::Lead { epoch }) => {
                outputs.push(Output::Leads(epoch, self.appended));
                self.reconfig = self.reconfig.or(self
                    .zab
                    .0
                    .is_reconfiguring()
                    .then(|| self.zab.0.members_version()));
                self.propose(Op::NewEpoch { leader: self.id() }, shared);
            }
            ZabEvent::RoleChange(RoleChange::Lost) => self.reconfig = None,
            ZabEvent::RoleChange(RoleChange::Follow { .. }) => {}
        }
    }

    /// Checks that a message reports only durable state (D1 to D3), and that it is no second vote
    /// (A3).
    fn check_message(
        &mut self,
        peer: u16,
        message: &EncodedPeerMessage,
        logs: &Logs,
        outputs: &mut Vec<Output>,
    ) {
        let is_durable =
            |position: LogPosition| logs.has(self.disk.log, logs.with_chain(position.chain));
        let (epoch, candidate) = match ZabMessage::decode(&message.to_frame()[4..])
            .expect("servers send valid messages")
        {
            ZabMessage::Ack { upto, .. } => {
                return assert!(
                    is_durable(upto),
                    "D1: a server acknowledges a batch that is not durable"
                );
            }
            ZabMessage::PreVote { last, .. } => {
                return assert!(
                    is_durable(last),
                    "D3: a candidate claims a batch that is not durable"
                );
            }
            ZabMessage::NewEpoch { epoch, kind, .. } => {
                (epoch, (kind != EpochKind::Established).then_some(self.id()))
            }
            ZabMessage::AckEpoch {
                epoch,
                granted: true,
                member,
                table,
                ..
            } => {
                assert!(
                    table.into_iter().all(is_durable),
                    "D3: a voter claims a batch that is not durable"
                );
                outputs.extend(member.then_some(Output::VotesAsMember));
                (epoch, (self.ballot == Some((epoch, peer))).then_some(peer))
            }
            _ => return,
        };
        assert!(
            self.disk.promise.epoch >= epoch,
            "D2: a server acts on a promise that is not durable"
        );
        if let Some(candidate) = candidate {
            let before = std::mem::replace(&mut self.disk.voted, (epoch, candidate));
            assert!(
                before.0 < epoch || before == (epoch, candidate),
                "A3: a server votes twice in an epoch"
            );
        }
    }
}

/// Renames the numbers in a message as `ExploredZab::normalize` has renamed them in its sender.
fn rename(
    message: &EncodedPeerMessage,
    drawn: Drawn,
    new_attempt: u64,
    messages: &mut Messages,
) -> Message {
    let frame = message.to_frame();
    let mut message = ZabMessage::decode(&frame[4..]).expect("servers send valid messages");
    match &mut message {
        ZabMessage::PreVote { round, .. } => {
            *round = if *round == drawn.round.unwrap_or(CURRENT_ROUND) {
                CURRENT_ROUND
            } else {
                OLD_ROUND
            };
        }
        ZabMessage::AckEpoch { attempt, .. } if drawn.attempt == Some(*attempt) => {
            *attempt = new_attempt
        }
        ZabMessage::Append { round, .. } => *round = (*round).min(1),
        ZabMessage::Ack { round, .. } => *round = 0,
        _ => {}
    }
    messages.add(&message)
}
