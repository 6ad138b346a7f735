//! The core that serves ZooKeeper learners (ZooKeeper servers that follow this one). It exists only if their ports are configured.
//!
//! It is a plain thread without an I/O ring that reads the commit ring like a shard and drives `pipeline::learners`. Each link has a reader
//! thread and a writer thread.

mod election;
mod links;

use crate::config::{self, Config};
use crate::control::{CoreReport, Mail, PipelineMail};
use crate::lifecycle::AbortOnPanic;
use crate::lifecycle::{Milestone, StartError};
use crate::links::{About, Complaints, Kind};
use crate::os::listener::{ListenError, Listener};
use crate::progress::Progress;
use crate::settings::tick_ms;
use crate::shard::ShardEnds;
use falconer_core::conn_id::ConnId;
use falconer_core::pipeline::{Now, Order};
use falconer_core::tree::View;
use falconer_core::zk_learners::{Effect, Learners, LearnersConfig};
use links::{Line, Mailbox, News, Piece};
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
const NEWS_MAX: usize = 256;
/// Pause after a failed accept, such as when descriptors run out.
const PAUSE: Duration = Duration::from_millis(20);

/// The quorum and election listeners for learners.
pub struct Doors {
    quorum: Listener,
    election: Listener,
    allowed: Vec<IpAddr>,
    complaints: Mutex<Complaints>,
    shut: AtomicBool,
}

impl Doors {
    /// Binds both ports without listening. Returns `None` if they are not configured.
    pub fn bind(config: &config::Learners) -> Result<Option<Doors>, ListenError> {
        if !config.are_expected() {
            return Ok(None);
        }
        let bind = |port| Listener::bind(SocketAddr::new(config.address, port));
        let (quorum, election) = (bind(config.quorum_port)?, bind(config.election_port)?);
        Ok(Some(Doors { quorum, election, allowed: config.allowed.clone(), complaints: Mutex::default(), shut: AtomicBool::new(false) }))
    }

    /// Returns true if a learner at `address` may connect.
    fn admit(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let may_enter = address.is_loopback() || self.allowed.contains(&address);
        let mut complaints = self.complaints.lock().expect("lock poisoned");
        if !may_enter && complaints.is_due(About::Visitor(address), Kind::Untrusted, Instant::now()) {
            tracing::warn!(%address, "rejected a ZooKeeper learner: its address is not in learners.allowed (learnersAllowed)");
        }
        may_enter
    }

    /// Passes connections from allowed addresses to `take`, until the listeners are shut down.
    fn let_in(&self, door: &Listener, take: impl Fn(TcpStream, SocketAddr)) {
        while !self.are_shut() {
            match door.accept() {
                Ok((stream, from)) if self.admit(from.ip()) => take(stream, from),
                Ok(_) => {}
                Err(_) => thread::sleep(PAUSE),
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
pub struct Seed {
    pub ends: ShardEnds,
    pub doors: Doors,
    pub first_view: mpsc::Receiver<Arc<View>>,
    pub boot: u32,
    pub config: Arc<Config>,
    pub progress: Arc<Progress>,
    pub milestones: mpsc::Sender<Milestone>,
}

/// I/O driver of the `Learners` state machine.
struct Host {
    ends: ShardEnds,
    brain: Learners,
    lines: BTreeMap<ConnId, Line>,
    mailbox: Mailbox,
    news: mpsc::Receiver<News>,
    tick_ms: u64,
    next_tick_ms: u64,
    /// True during shutdown, while the pipeline waits for the learners to get their outstanding responses.
    parting: bool,
    leaving: bool,
    doors: Arc<Doors>,
    /// This server's id.
    own: u16,
}

/// Starts the thread.
pub fn spawn(seed: Seed) -> Result<JoinHandle<()>, StartError> {
    let run = move || {
        let _abort = AbortOnPanic;
        let Seed { ends, doors, first_view, boot, config, progress, milestones } = seed;
        // The core that failed to load the `State` reports the error.
        let Ok(view) = first_view.recv() else { return };
        progress.has_loaded(ends.server.now().ms);
        // The main thread receives this unless another core has already failed.
        let _ = milestones.send(Milestone::Loaded);
        match Host::new(ends, doors, view, boot, &config) {
            Ok(host) => host.run(),
            Err(error) => drop(milestones.send(Milestone::Failed(error))),
        }
    };
    thread::Builder::new().name("learners".into()).spawn(run).map_err(|error| StartError::Thread(error.to_string()))
}

impl Host {
    fn new(ends: ShardEnds, doors: Doors, view: Arc<View>, boot: u32, config: &Config) -> Result<Host, StartError> {
        let tick_time_ms = u64::from(config.session.tick_time_ms);
        let brain = LearnersConfig {
            server: config.server.id,
            shard: ends.core as u16,
            boot,
            ping_ms: tick_time_ms / 2,
            greeting_ms: config.ticks_ms(config.replication.init_limit_ticks),
            silence_ms: config.ticks_ms(config.replication.sync_limit_ticks),
        };
        let (doors, (to, news)) = (Arc::new(doors), mpsc::sync_channel(NEWS_MAX));
        doors.quorum.listen(BACKLOG)?;
        doors.election.listen(BACKLOG)?;
        let mailbox = Mailbox { server: ends.server.clone(), core: ends.core, to };
        links::listen(doors.clone(), mailbox.clone())?;
        election::listen(doors.clone(), ends.server.clone(), config.server.id)?;
        tracing::info!(address = %doors.quorum.address(), election_address = %doors.election.address(), "listening for ZooKeeper learners");
        let tick_ms = tick_ms(config);
        let brain = Learners::new(brain, view);
        Ok(Host {
            ends,
            brain,
            lines: BTreeMap::new(),
            mailbox,
            news,
            tick_ms,
            next_tick_ms: 0,
            parting: false,
            leaving: false,
            doors,
            own: config.server.id,
        })
    }

    fn run(mut self) {
        while !self.leaving {
            let now = self.turn();
            self.sleep(now);
        }
        self.turn();
        // Let the writer threads send what is queued and exit.
        self.lines.into_values().for_each(Line::finish);
    }

    fn turn(&mut self) -> Now {
        let now = self.ends.server.now();
        self.ends.server.cores[self.ends.core].turned(now);
        self.brain.begin_turn(now.ms);
        self.read_mail();
        // Read the leader before the ring: everything committed before a leader change is published before the change is visible.
        let leader = self.ends.server.leader();
        let Host { ends, brain, .. } = self;
        let published = ends.commits.published();
        ends.downs.drain(|message| brain.down(message));
        ends.commits.drain(published, |committed| brain.apply(committed));
        brain.lead(leader.filter(|leader| leader.server == self.own).map(|leader| leader.epoch));
        self.read_news();
        if now.ms >= self.next_tick_ms {
            self.next_tick_ms = now.ms + self.tick_ms;
            self.brain.tick();
        }
        self.push_up();
        self.act();
        if self.parting && self.brain.has_answered() {
            self.parting = false;
            self.ends.server.post_pipeline(PipelineMail::Answered);
        }
        now
    }

    fn read_news(&mut self) {
        while self.brain.submits().is_empty()
            && let Ok(news) = self.news.try_recv()
        {
            match news {
                News::Came { stream, from } => {
                    let link = self.brain.accept(from.to_string());
                    match Line::start(stream, link, self.mailbox.clone()) {
                        Ok(line) => drop(self.lines.insert(link, line)),
                        Err(error) => self.brain.closed(link, &error.to_string()),
                    }
                }
                News::Said { link, said } => self.brain.take(link, said),
                News::Gone { link, why } => {
                    self.brain.closed(link, &why);
                    self.lines.remove(&link);
                }
            }
            self.push_up();
        }
    }

    fn push_up(&mut self) {
        let records = self.brain.submits();
        let pipeline = self.ends.server.pipeline_core();
        if !records.is_empty() && self.ends.up.push_all(records) > 0 && pipeline.sleep.claim() {
            pipeline.bell.ring();
        }
    }

    fn act(&mut self) {
        for effect in self.brain.take_effects() {
            let (link, piece) = match effect {
                Effect::Say { link, bytes } => (link, Piece::Bytes(bytes)),
                Effect::SendTree { link, view } => (link, Piece::Tree(view)),
                Effect::Close { link } => {
                    self.lines.remove(&link);
                    continue;
                }
            };
            if let Some(line) = self.lines.get(&link) {
                line.say(piece);
            }
        }
        let watching = !self.brain.is_empty();
        self.ends.server.cores[self.ends.core].watching.store(watching, Ordering::Relaxed);
    }

    fn read_mail(&mut self) {
        let server = self.ends.server.clone();
        for mail in server.cores[self.ends.core].take_mail() {
            match mail {
                Mail::Exit => self.leaving = true,
                Mail::Order(Order::Leave) => {
                    self.doors.shut();
                    self.brain.leave();
                    self.parting = true;
                }
                Mail::Report { to, .. } => {
                    // The requester may have timed out.
                    let _ = to.send(CoreReport { core: self.ends.core, zxid: self.brain.view().applied(), ..CoreReport::default() });
                }
                Mail::Order(Order::Evict) => server.post_pipeline(PipelineMail::Evicted),
                Mail::Order(Order::Swap(view)) => {
                    self.brain.replace(view);
                    server.post_pipeline(PipelineMail::Swapped);
                }
                // The remaining messages concern the clients of shards.
                _ => {}
            }
        }
    }

    fn sleep(&mut self, now: Now) {
        let core = &self.ends.server.cores[self.ends.core];
        let idle_ms = if self.brain.submits().is_empty() { self.next_tick_ms.saturating_sub(now.ms) } else { RETRY_MS };
        core.sleep.announce();
        if !self.ends.commits.has_news() && !self.ends.downs.has_news() && !self.leaving {
            core.bell.wait(Duration::from_millis(idle_ms)).expect("cannot read the eventfd");
        }
        core.sleep.awake();
    }
}
