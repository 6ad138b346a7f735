//! What the threads of one server share: how to reach each core, how many clients there are, whether clients are served.
//! A core is reached by its ring if the caller has one too, else by its bell; rare messages go through its mailbox.
//! Refuses to carry requests and transactions: those have rings of their own.

use super::audit::AuditLog;
use super::certificates::CertificateState;
use super::kerberos;
use super::links::{Link, Links};
use super::listener::Admission;
use super::mesh::Sleep;
use super::ring::Ring;
use super::shields::Port;
use super::sys::Bell;
use crate::admin::{ConnectionStats, Lists, Log, Replication};
use crate::pipeline::message::ConnId;
use crate::pipeline::node::Waits;
use crate::pipeline::rates::Rates;
use crate::pipeline::replica::{CreditPool, LongReply, ShardFigures, SomeWatch, WatchPage, Watcher};
use crate::pipeline::sampler::{Sample, SlowRequest};
use crate::server::work::Done;
use crate::server::{BackupSource, Now, Order};
use crate::timing::Times;
use crate::tls::Acceptor;
use crate::tree::View;
use crate::watch::WatchPlace;
use crate::wire::record::Id;
use crate::wire::zxid::Zxid;
use crate::zookeeper::election::Leader;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::time::{Instant, SystemTime, UNIX_EPOCH};
use tokio::sync::oneshot;

/// Rare messages to a core.
pub enum Mail {
    /// Make new TLS sessions with these certificates.
    Certificates(Acceptor),
    /// Accept clients on this listener.
    Serve(RawFd, Port),
    /// A connection that another core accepted.
    Adopt(OwnedFd, Port),
    /// The text for a four-letter word.
    Answer(ConnId, String),
    LongReply(LongReply),
    /// What came of a client's token.
    Kerberos(kerberos::Answer),
    /// Say how you are, with the details that one four-letter word needs.
    Report {
        to: mpsc::Sender<CoreReport>,
        word: [u8; 4],
    },
    /// A connection from within this process, for somebody at `peer` who has shown to be these.
    Admit {
        socket: OwnedFd,
        peer: SocketAddr,
        ids: Vec<Id>,
    },
    /// Answer this read for an operator who has shown to be these.
    Look {
        frame: Vec<u8>,
        ids: Vec<Id>,
        to: oneshot::Sender<Vec<u8>>,
    },
    /// Say who hears of this node, up to so many, and how many there are.
    Watchers {
        path: String,
        most: usize,
        to: mpsc::Sender<(Vec<Watcher>, usize)>,
    },
    /// List some data watches with their sessions, and say where the next ones begin.
    DataWatches {
        from: WatchPlace,
        to: mpsc::Sender<WatchPage>,
    },
    /// Close so many of a hundred client connections, and say how many these were.
    Shed {
        percentage: usize,
        to: oneshot::Sender<usize>,
    },
    /// Give the tree as it is now.
    View(oneshot::Sender<Arc<View>>),
    /// Of the pipeline, for every core.
    Order(Order),
    /// What clients may ask for per second, from now on.
    Rates(Arc<Rates>),
    /// For the pipeline.
    Pipeline(PipelineMail),
    /// Leave the loop.
    Exit,
}

/// Rare messages to the core that runs the pipeline.
pub enum PipelineMail {
    /// Every core has its view of the tree: the log may be written.
    Begin,
    /// Links come about from now on.
    Links(Links),
    /// One has. It may come before the message above.
    Link(Link),
    /// A background thread has done what it was given.
    Done(Done),
    /// A core has closed its client connections.
    Evicted,
    /// The server is told to stop.
    Stop,
    /// A core's clients have every answer, after [`Order::Leave`].
    Answered,
    /// A core has taken its view of the new tree.
    Swapped,
    /// Say what there is to back up.
    BackupSource(oneshot::Sender<Option<BackupSource>>),
}

/// What one core knows about itself, for http.
#[derive(Clone, Default)]
pub struct CoreReport {
    pub core: usize,
    pub figures: ShardFigures,
    pub zxid: Zxid,
    pub nodes: u64,
    pub ephemerals: u64,
    pub skipped_changes: u64,
    pub data_bytes: u64,
    pub sessions: u64,
    pub local_sessions: u64,
    pub watches: u64,
    pub watch_bytes: u64,
    pub data_watches: u64,
    pub watched_paths: u64,
    pub watching_connections: u64,
    pub connections: Vec<ConnectionStats>,
    /// As far as this core knows them.
    pub lists: Lists,
    /// For lists that take long: whoever needs them walks this.
    pub view: Option<Arc<View>>,
    /// The list of servers that an ensemble has.
    pub members: Option<String>,
    /// Of a member of an ensemble, from the pipeline's core.
    pub replication: Option<Replication>,
    /// How long answers took, by number of the operation, and writes, by number of the stage.
    pub times: Vec<Times>,
    pub stages: Vec<Times>,
    /// From the pipeline's core, like the next two: what nodes and sessions take in memory, and what waits there.
    pub log: Log,
    pub tree_bytes: u64,
    pub waits: Option<Waits>,
    pub quota_refusals: BTreeMap<String, u64>,
    /// Where the servers are with which there is a link.
    pub linked: Vec<IpAddr>,
    /// Since they were last taken.
    pub samples: Vec<Sample>,
    pub slowest: Vec<SlowRequest>,
    /// For [`crate::admin::fourletter::TOP`].
    pub some_watches: Vec<SomeWatch>,
}

/// The word with which samples are taken away. No client can say it.
pub const TAKE: [u8; 4] = *b"\0tak";

/// How others reach one core's loop.
pub struct Core {
    pub sleep: Sleep,
    pub bell: Arc<Bell>,
    /// Whether anybody watches anything there.
    pub watching: AtomicBool,
    /// When the loop last came round; 0 before it runs.
    turned_ms: AtomicU64,
    ring: OnceLock<RawFd>,
    mail: Mutex<Vec<Mail>>,
}

impl Core {
    pub fn new() -> io::Result<Core> {
        Ok(Core {
            sleep: Sleep::default(),
            bell: Arc::new(Bell::new()?),
            watching: AtomicBool::new(false),
            turned_ms: AtomicU64::new(0),
            ring: OnceLock::new(),
            mail: Mutex::default(),
        })
    }

    /// The core's thread has made its ring.
    pub fn set_ring(&self, ring: RawFd) {
        self.ring.set(ring).expect("a core has one ring");
    }

    /// The loop has come round.
    pub fn turned(&self, now: Now) {
        self.turned_ms.store(now.ms, Ordering::Relaxed);
    }

    /// Wakes the core, if it sleeps, with the caller's ring. To be called after something was published for it.
    pub fn wake(&self, with: &mut Ring) {
        if self.sleep.claim() {
            match self.ring.get() {
                Some(ring) => with.wake(*ring),
                None => self.bell.ring(),
            }
        }
    }

    /// Leaves a message and makes sure that it is read soon.
    pub fn post(&self, mail: Mail) {
        self.mail.lock().expect("no panic under this lock").push(mail);
        self.bell.ring();
    }

    /// Everything that was posted, in order.
    pub fn take_mail(&self) -> Vec<Mail> {
        std::mem::take(&mut *self.mail.lock().expect("no panic under this lock"))
    }
}

/// One server's threads.
pub struct Server {
    pub cores: Vec<Core>,
    /// Which core runs the pipeline: the first, or one behind those that serve clients.
    pub pipeline: usize,
    /// How many of the cores, from the first, serve clients.
    pub shards: usize,
    pub admission: Admission,
    pub certificates: CertificateState,
    /// None: nobody has asked for one.
    pub audit: Option<AuditLog>,
    /// There is a leader, and its epoch is committed here: clients are served.
    pub serving: AtomicBool,
    /// Whether the last core is for servers of a ZooKeeper that follow.
    pub expects_learners: bool,
    /// Who leads, as far as this server has its epoch. Kept only for these.
    leader: Mutex<Option<Leader>>,
    /// Requests in progress on all shards; kept only while there is a limit.
    pub outstanding: AtomicU64,
    pub credit_pool: Arc<CreditPool>,
    rates: Mutex<Arc<Rates>>,
    started: Instant,
    /// Set when the admin port is open.
    pub(crate) admin_address: OnceLock<SocketAddr>,
}

impl Server {
    /// `shards` cores for clients, one more for the pipeline if it is `dedicated`, and behind them one for `learners`, if any are expected.
    pub fn new(shards: usize, dedicated: bool, learners: bool, audit: Option<AuditLog>) -> io::Result<Server> {
        let count = shards + usize::from(dedicated) + usize::from(learners);
        Ok(Server {
            cores: (0..count).map(|_| Core::new()).collect::<io::Result<_>>()?,
            pipeline: if dedicated { shards } else { 0 },
            shards,
            admission: Admission::new(shards),
            certificates: CertificateState::default(),
            audit,
            serving: AtomicBool::new(false),
            expects_learners: learners,
            leader: Mutex::default(),
            outstanding: AtomicU64::new(0),
            credit_pool: Arc::default(),
            rates: Mutex::default(),
            started: Instant::now(),
            admin_address: OnceLock::new(),
        })
    }

    pub fn now(&self) -> Now {
        // A wall clock before 1970 is a machine without a clock: 0 is as good as anything.
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let us = self.started.elapsed().as_micros() as u64;
        Now { ms: us / 1000, us, wall_ms: wall.as_millis() as i64 }
    }

    /// The core that runs the pipeline.
    pub fn pipeline_core(&self) -> &Core {
        &self.cores[self.pipeline]
    }

    /// How long the core that has not come round for longest has not. A core that loads its data does not count.
    pub fn silent_ms(&self) -> u64 {
        let now_ms = self.now().ms;
        let turned = self.cores.iter().map(|core| core.turned_ms.load(Ordering::Relaxed)).filter(|ms| *ms > 0);
        turned.map(|ms| now_ms.saturating_sub(ms)).max().unwrap_or(0)
    }

    pub fn is_serving(&self) -> bool {
        self.serving.load(Ordering::Acquire)
    }

    /// Who leads, if anybody does. What was committed until this became known is published.
    pub fn leader(&self) -> Option<Leader> {
        *self.leader.lock().expect("no panic under this lock")
    }

    pub fn set_leader(&self, leader: Option<Leader>) {
        *self.leader.lock().expect("no panic under this lock") = leader;
    }

    /// Posts to the core that runs the pipeline.
    pub fn post_pipeline(&self, mail: PipelineMail) {
        self.cores[self.pipeline].post(Mail::Pipeline(mail));
    }

    /// What clients may ask for per second.
    pub fn rates(&self) -> Arc<Rates> {
        self.rates.lock().expect("no panic under this lock").clone()
    }

    /// From now on these hold, for all threads together.
    pub fn set_rates(&self, rates: Rates) {
        let rates = Arc::new(rates);
        *self.rates.lock().expect("no panic under this lock") = rates.clone();
        self.post_all(|| Mail::Rates(rates.clone()));
    }

    /// Posts to every core.
    pub fn post_all(&self, mail: impl Fn() -> Mail) {
        self.cores.iter().for_each(|core| core.post(mail()));
    }
}
