//! The core for servers of a ZooKeeper that follow this one: a plain thread that reads the commit ring beside the shards and has no ring
//! of its own. Each link has two more threads, one that reads and one that writes. There is none of this unless the settings name a port.
//! Refuses to decide: `pipeline::learners` does.

mod election;
mod links;

use super::core::{CoreReport, Mail, PipelineMail};
use super::core_thread::{AbortOnPanic, Progress, tick_ms};
use super::links::{About, Complaints, Kind};
use super::listener::{ListenError, Listener};
use super::shard::ShardEnds;
use super::start::{Milestone, StartError};
use crate::config::{self, Config};
use crate::pipeline::learners::{Effect, Learners, LearnersConfig};
use crate::pipeline::message::ConnId;
use crate::server::{Now, Order};
use crate::tree::View;
use links::{Line, Mailbox, News, Piece};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// What did not fit into the ring to the pipeline is tried again after this.
const RETRY_MS: u64 = 1;
const BACKLOG: u32 = 16;
/// Packets of servers that wait for their turn; beyond them nothing is read.
const NEWS_MAX: usize = 256;
/// When no connection can be taken, for want of descriptors or threads.
const PAUSE: Duration = Duration::from_millis(20);

/// The two ports, bound and closed.
pub struct Doors {
    quorum: Listener,
    election: Listener,
    allowed: Vec<IpAddr>,
    complaints: Mutex<Complaints>,
    shut: AtomicBool,
}

impl Doors {
    /// None: no server of a ZooKeeper is expected.
    pub fn bind(config: &config::Learners) -> Result<Option<Doors>, ListenError> {
        if !config.are_expected() {
            return Ok(None);
        }
        let bind = |port| Listener::bind(SocketAddr::new(config.address, port));
        let (quorum, election) = (bind(config.quorum_port)?, bind(config.election_port)?);
        Ok(Some(Doors { quorum, election, allowed: config.allowed.clone(), complaints: Mutex::default(), shut: AtomicBool::new(false) }))
    }

    /// Whether a server there may follow.
    fn admit(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let may_enter = address.is_loopback() || self.allowed.contains(&address);
        let mut complaints = self.complaints.lock().expect("no panic under this lock");
        if !may_enter && complaints.is_due(About::Visitor(address), Kind::Untrusted, Instant::now()) {
            tracing::warn!("{address} wants to follow as a server of a ZooKeeper, and learners.allowed (learnersAllowed) does not name it");
        }
        may_enter
    }

    /// Hands on whoever comes to this door from where servers may follow, until both are shut.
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

/// What the thread starts from.
pub struct Seed {
    pub ends: ShardEnds,
    pub doors: Doors,
    pub first_view: mpsc::Receiver<Arc<View>>,
    pub boot: u32,
    pub config: Arc<Config>,
    pub progress: Arc<Progress>,
    pub milestones: mpsc::Sender<Milestone>,
}

/// See the module heading.
struct Host {
    ends: ShardEnds,
    brain: Learners,
    lines: BTreeMap<ConnId, Line>,
    mailbox: Mailbox,
    news: mpsc::Receiver<News>,
    tick_ms: u64,
    next_tick_ms: u64,
    /// The pipeline waits for the answers that servers still wait for.
    parting: bool,
    leaving: bool,
    doors: Arc<Doors>,
    /// The number of this server.
    own: u16,
}

/// Starts the thread.
pub fn spawn(seed: Seed) -> Result<JoinHandle<()>, StartError> {
    let run = move || {
        let _abort = AbortOnPanic;
        let Seed { ends, doors, first_view, boot, config, progress, milestones } = seed;
        // The core that could not load the State says why.
        let Ok(view) = first_view.recv() else { return };
        progress.has_loaded(ends.server.now().ms);
        // The starting thread waits for this, unless another core has failed.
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
        tracing::info!("servers of a ZooKeeper can follow, by {} and {}", doors.quorum.address(), doors.election.address());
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
        // Their threads say what is left to say, and end.
        self.lines.into_values().for_each(Line::finish);
    }

    fn turn(&mut self) -> Now {
        let now = self.ends.server.now();
        self.ends.server.cores[self.ends.core].turned(now);
        self.brain.begin_turn(now.ms);
        self.read_mail();
        // Whoever has led until now has handed out before everything that it committed.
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
                    // Nobody waits any more if the asker gave up.
                    let _ = to.send(CoreReport { core: self.ends.core, zxid: self.brain.view().applied(), ..CoreReport::default() });
                }
                Mail::Order(Order::Evict) => server.post_pipeline(PipelineMail::Evicted),
                Mail::Order(Order::Swap(view)) => {
                    self.brain.replace(view);
                    server.post_pipeline(PipelineMail::Swapped);
                }
                // These are about clients of shards.
                _ => {}
            }
        }
    }

    fn sleep(&mut self, now: Now) {
        let core = &self.ends.server.cores[self.ends.core];
        let idle_ms = if self.brain.submits().is_empty() { self.next_tick_ms.saturating_sub(now.ms) } else { RETRY_MS };
        core.sleep.announce();
        if !self.ends.commits.has_news() && !self.ends.downs.has_news() && !self.leaving {
            core.bell.wait(Duration::from_millis(idle_ms)).expect("an eventfd can be read");
        }
        core.sleep.awake();
    }
}
