//! The core that serves ZooKeeper learners (ZooKeeper servers that follow this one). It exists only
//! if their ports are configured.
//!
//! It is a plain thread without an I/O ring that reads the commit ring like a shard and drives
//! `pipeline::learners`. Each link has a reader thread and a writer thread.

mod election;
mod links;

use crate::control::{CoreMessage, CoreReport, PipelineMessage};
use crate::core_config::tick_ms;
use crate::event_loop::shard::ShardChannels;
use crate::lifecycle::{LifecycleEvent, StartError};
use crate::os::abort::AbortOnPanic;
use crate::os::listener::{ListenError, TcpListenSocket};
use crate::peer::links::{LinkFailureKind, LinkFailureSource, LinkFailureThrottle};
use falconer_admin::TreeStats;
use falconer_config::{LearnersSection, Settings};
use falconer_core::conn_id::ConnId;
use falconer_core::pipeline::{ClockReading, CoreControl};
use falconer_tree::TreeView;
use falconer_zookeeper::learners::{ZkLearnerEffect, ZkLearners, ZkLearnersConfig};
use links::{ZkLearnerEvent, ZkLearnerMailbox, ZkLearnerOutput, ZkLearnerSender};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// Retry interval while the ring to the pipeline is full.
const RETRY_MS: u64 = 1;
const BACKLOG: u32 = 16;
/// Maximum number of queued events. Reader threads block beyond it.
const EVENTS_MAX: usize = 256;
/// Pause after a failed accept, such as when descriptors run out.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The quorum and election listeners for learners.
pub(crate) struct ZkLearnerListeners {
    quorum: TcpListenSocket,
    election: TcpListenSocket,
    allowed: Vec<IpAddr>,
    log_throttle: Mutex<LinkFailureThrottle>,
    shut: AtomicBool,
}

impl ZkLearnerListeners {
    /// Binds both ports without listening. Returns `None` if they are not configured.
    pub(crate) fn bind(
        config: &LearnersSection,
    ) -> Result<Option<ZkLearnerListeners>, ListenError> {
        if !config.are_expected() {
            return Ok(None);
        }
        let bind = |port| TcpListenSocket::bind(SocketAddr::new(config.address, port));
        let quorum = bind(config.quorum_port)?;
        let election = bind(config.election_port)?;
        Ok(Some(ZkLearnerListeners {
            quorum,
            election,
            allowed: config.allowed.clone(),
            log_throttle: Mutex::default(),
            shut: AtomicBool::new(false),
        }))
    }

    /// Returns true if a learner at `address` may connect.
    fn admit(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let may_enter = address.is_loopback() || self.allowed.contains(&address);
        let mut complaints = self.log_throttle.lock().expect("lock poisoned");
        if !may_enter
            && complaints.is_due(
                LinkFailureSource::Visitor(address),
                LinkFailureKind::Untrusted,
                Instant::now(),
            )
        {
            tracing::warn!(
                %address,
                "rejected a ZooKeeper learner: its address is not in learners.allowed \
                 (learnersAllowed)"
            );
        }
        may_enter
    }

    /// Passes connections from allowed addresses to `take`, until the listeners are shut down.
    fn accept_loop(&self, listener: &TcpListenSocket, take: impl Fn(TcpStream, SocketAddr)) {
        while !self.are_shut() {
            match listener.accept() {
                Ok((stream, from)) if self.admit(from.ip()) => take(stream, from),
                Ok(_) => {}
                Err(_) => thread::sleep(ACCEPT_RETRY_INTERVAL),
            }
        }
    }

    fn are_shut(&self) -> bool {
        self.shut.load(Ordering::Relaxed)
    }

    fn shut(&self) {
        self.shut.store(true, Ordering::Relaxed);
        self.quorum.interrupt();
        self.election.interrupt();
    }
}

/// Arguments of the learner thread.
pub(crate) struct ZkLearnerThreadArgs {
    pub ends: ShardChannels,
    pub listeners: ZkLearnerListeners,
    pub first_view: mpsc::Receiver<Arc<TreeView>>,
    pub boot: u32,
    pub config: Arc<Settings>,
    pub milestones: mpsc::Sender<LifecycleEvent>,
}

/// I/O driver of the [`ZkLearners`] state machine.
struct ZkLearnerDriver {
    ends: ShardChannels,
    machine: ZkLearners,
    senders: BTreeMap<ConnId, ZkLearnerSender>,
    mailbox: ZkLearnerMailbox,
    events: mpsc::Receiver<ZkLearnerEvent>,
    tick_ms: u64,
    next_tick_ms: u64,
    /// True during shutdown, while the pipeline waits for the learners to get their outstanding
    /// responses.
    draining: bool,
    exiting: bool,
    listeners: Arc<ZkLearnerListeners>,
    /// This server's id.
    server_id: u16,
}

/// Starts the thread.
pub(crate) fn spawn(args: ZkLearnerThreadArgs) -> Result<JoinHandle<()>, StartError> {
    let run = move || {
        let _abort = AbortOnPanic;
        let ZkLearnerThreadArgs {
            ends,
            listeners,
            first_view,
            boot,
            config,
            milestones,
        } = args;
        // The core that failed to load the tree reports the error.
        let Ok(view) = first_view.recv() else { return };
        ends.server.progress.has_loaded(ends.server.now().ms);
        // The main thread receives this unless another core has already failed.
        let _ = milestones.send(LifecycleEvent::Loaded);
        match ZkLearnerDriver::new(ends, listeners, view, boot, &config) {
            Ok(host) => host.run(),
            Err(error) => drop(milestones.send(LifecycleEvent::Failed(error))),
        }
    };
    thread::Builder::new()
        .name("learners".into())
        .spawn(run)
        .map_err(|error| StartError::Thread(error.to_string()))
}

impl ZkLearnerDriver {
    fn new(
        ends: ShardChannels,
        listeners: ZkLearnerListeners,
        view: Arc<TreeView>,
        boot: u32,
        config: &Settings,
    ) -> Result<ZkLearnerDriver, StartError> {
        let tick_time_ms = u64::from(config.session.tick_time_ms);
        let machine_config = ZkLearnersConfig {
            server: config.server.id,
            shard: ends.core as u16,
            boot,
            ping_ms: tick_time_ms / 2,
            greeting_ms: config.ticks_ms(config.replication.init_limit_ticks),
            silence_ms: config.ticks_ms(config.replication.sync_limit_ticks),
        };
        let listeners = Arc::new(listeners);
        let (to, incoming) = mpsc::sync_channel(EVENTS_MAX);
        listeners.quorum.listen(BACKLOG)?;
        listeners.election.listen(BACKLOG)?;
        let mailbox = ZkLearnerMailbox {
            server: ends.server.clone(),
            core: ends.core,
            to,
        };
        links::listen(listeners.clone(), mailbox.clone())?;
        election::listen(listeners.clone(), ends.server.clone(), config.server.id)?;
        tracing::info!(
            address = %listeners.quorum.address(),
            election_address = %listeners.election.address(),
            "listening for ZooKeeper learners"
        );
        let tick_ms = tick_ms(config);
        let machine = ZkLearners::new(machine_config, view);
        Ok(ZkLearnerDriver {
            ends,
            machine,
            senders: BTreeMap::new(),
            mailbox,
            events: incoming,
            tick_ms,
            next_tick_ms: 0,
            draining: false,
            exiting: false,
            listeners,
            server_id: config.server.id,
        })
    }

    fn run(mut self) {
        while !self.exiting {
            let now = self.run_iteration();
            self.sleep(now);
        }
        self.run_iteration();
        // Let the writer threads send what is queued and exit.
        for sender in self.senders.into_values() {
            sender.finish();
        }
    }

    fn run_iteration(&mut self) -> ClockReading {
        let now = self.ends.server.now();
        self.ends.server.cores[self.ends.core].on_iteration(now.ms);
        self.machine.begin_iteration(now.ms);
        self.drain_mailbox();
        // Read the leader before the ring: everything committed before a leader change is published
        // before the change is visible.
        let leader = self.ends.server.leader();
        let ZkLearnerDriver { ends, machine, .. } = self;
        let published = ends.commits.published();
        ends.responses.drain(|message| machine.down(message));
        ends.commits
            .drain(published, |committed| machine.apply(committed));
        machine.lead(
            leader
                .filter(|leader| leader.server == self.server_id)
                .map(|leader| leader.epoch),
        );
        self.drain_events();
        if now.ms >= self.next_tick_ms {
            self.next_tick_ms = now.ms + self.tick_ms;
            self.machine.tick();
        }
        self.send_submits();
        self.apply_effects();
        if self.draining && self.machine.has_answered() {
            self.draining = false;
            self.ends
                .server
                .post_pipeline(PipelineMessage::ShardDrained);
        }
        now
    }

    fn drain_events(&mut self) {
        while self.machine.submits().is_empty()
            && let Ok(incoming) = self.events.try_recv()
        {
            match incoming {
                ZkLearnerEvent::Accepted { stream, from } => {
                    let link = self.machine.accept(from.to_string());
                    match ZkLearnerSender::start(stream, link, self.mailbox.clone()) {
                        Ok(line) => drop(self.senders.insert(link, line)),
                        Err(error) => self.machine.closed(link, &error.to_string()),
                    }
                }
                ZkLearnerEvent::Said { link, said } => self.machine.take(link, said),
                ZkLearnerEvent::Gone { link, why } => {
                    self.machine.closed(link, &why);
                    self.senders.remove(&link);
                }
            }
            self.send_submits();
        }
    }

    fn send_submits(&mut self) {
        let records = self.machine.submits();
        let pipeline = self.ends.server.pipeline_core();
        if !records.is_empty() && self.ends.submits.push_all(records) > 0 && pipeline.sleep.claim()
        {
            pipeline.waker.ring();
        }
    }

    fn apply_effects(&mut self) {
        for effect in self.machine.take_effects() {
            let (link, piece) = match effect {
                ZkLearnerEffect::Say { link, bytes } => (link, ZkLearnerOutput::Bytes(bytes)),
                ZkLearnerEffect::SendTree { link, view } => (link, ZkLearnerOutput::Tree(view)),
                ZkLearnerEffect::Close { link } => {
                    self.senders.remove(&link);
                    continue;
                }
            };
            if let Some(line) = self.senders.get(&link) {
                line.send(piece);
            }
        }
        self.ends.server.cores[self.ends.core]
            .awaits_any_commit
            .store(!self.machine.is_empty(), Ordering::Relaxed);
    }

    fn drain_mailbox(&mut self) {
        let server = self.ends.server.clone();
        for message in server.cores[self.ends.core].take_messages() {
            match message {
                CoreMessage::Exit => self.exiting = true,
                CoreMessage::Order(CoreControl::Leave) => {
                    self.listeners.shut();
                    self.machine.leave();
                    self.draining = true;
                }
                CoreMessage::Report { to, .. } => {
                    // The requester may have timed out.
                    let _ = to.send(CoreReport {
                        core: self.ends.core,
                        tree: TreeStats::of(self.machine.view()),
                        ..CoreReport::default()
                    });
                }
                CoreMessage::Order(CoreControl::Evict) => {
                    server.post_pipeline(PipelineMessage::Evicted)
                }
                CoreMessage::Order(CoreControl::Swap(view)) => {
                    self.machine.replace(view);
                    server.post_pipeline(PipelineMessage::Swapped);
                }
                // The remaining messages concern the clients of shards.
                _ => {}
            }
        }
    }

    fn sleep(&mut self, now: ClockReading) {
        let core = &self.ends.server.cores[self.ends.core];
        let idle_ms = if self.machine.submits().is_empty() {
            self.next_tick_ms.saturating_sub(now.ms)
        } else {
            RETRY_MS
        };
        core.sleep.announce();
        let has_work = self.ends.commits.has_pending()
            || self.ends.responses.has_pending()
            || core.has_messages();
        if !has_work && !self.exiting {
            core.waker
                .wait(Duration::from_millis(idle_ms))
                .expect("cannot read the eventfd");
        }
        core.sleep.awake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_and_allowed_addresses_are_admitted() {
        let bind = || TcpListenSocket::bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let allowed = vec![IpAddr::from([192, 0, 2, 1])];
        let listeners = ZkLearnerListeners {
            quorum: bind(),
            election: bind(),
            allowed,
            log_throttle: Mutex::default(),
            shut: false.into(),
        };
        let admits = |address: &str| listeners.admit(address.parse().unwrap());
        assert!(
            ["127.0.0.1", "::1", "192.0.2.1", "::ffff:192.0.2.1"]
                .into_iter()
                .all(admits)
        );
        assert!(
            !["192.0.2.2", "::ffff:192.0.2.2", "2001:db8::1"]
                .into_iter()
                .any(admits)
        );
    }
}
