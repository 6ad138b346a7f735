//! The public paths of release 0.1.0, mapped to the workspace crates. Each module re-exports its successor, and adds an alias for
//! every item that was renamed or moved. `tests/public_paths.rs` fails to compile if a released path is missing.

pub mod logging {
    pub use falconer_runtime::logging::*;
    pub use falconer_runtime::logging::{announce as say, announce_fatal as say_why, print_line as tell};
}
pub use falconer_wire::limits;
pub use falconer_wire::mark;
pub use falconer_wire::marks;
pub use falconer_wire::mutant;

pub mod members {
    pub use falconer_wire::members::*;
    #[doc(hidden)]
    pub use falconer_wire::members::{MemberAddress as Place, MembershipError as BadMembers};
}

pub mod timing {
    pub use falconer_core::timing::*;
    #[doc(hidden)]
    pub use falconer_core::timing::{LatencyHistogram as Times, ResponseStats as Answers, SizeStats as Sizes, WriteStage as Stage};
}

pub mod wire {
    pub use falconer_wire::*;
    pub mod acl_text {
        #[doc(hidden)]
        pub use falconer_wire::acl_text::EncodedAcl as Encoded;
        pub use falconer_wire::acl_text::*;
    }
    pub mod archived {
        #[doc(hidden)]
        pub use falconer_wire::archived::ArchiveScratch as Scratch;
        pub use falconer_wire::archived::*;
    }
    pub mod batch {
        pub use falconer_wire::batch::*;
        #[doc(hidden)]
        pub use falconer_wire::batch::{BatchError as BadBatch, BatchFull as Full, BatchHeader as Header, LogPosition as Position};
    }
    pub mod extension {
        pub use falconer_wire::extension::*;
        #[doc(hidden)]
        pub use falconer_wire::extension::{ChildFilter as Filter, ChildrenPageRequest as Page, ExtensionRequest as Extension};
    }
    pub mod jute {
        #[doc(hidden)]
        pub use falconer_wire::jute::JuteReader as Reader;
        pub use falconer_wire::jute::*;
    }
    pub mod record {
        #[doc(hidden)]
        pub use falconer_wire::record::AuthId as Id;
        pub use falconer_wire::record::*;
    }
    pub mod request {
        pub use falconer_wire::request::*;
        #[doc(hidden)]
        pub use falconer_wire::request::{
            CreateRequest as Create, ReconfigRequest as Reconfig, RequestDecodeError as DecodeError, SetWatchesCursor as WatchCursor,
        };
    }
}

pub mod tree {
    pub use falconer_core::tree::*;
    #[doc(hidden)]
    pub use falconer_core::tree::{
        ApplyOptions as Want, ApplyOutput as Applied, NodeChange as Changed, QuotaValues as Track, SearchResult as Found,
        SessionRecord as Session, TreeState as State, TreeView as View,
    };
    pub mod owner {
        #[doc(hidden)]
        pub use falconer_core::tree::owner::NodeOwner as Owner;
        pub use falconer_core::tree::owner::*;
    }
    pub mod snapshot {
        pub use falconer_core::tree::snapshot::*;
        #[doc(hidden)]
        pub use falconer_core::tree::snapshot::{SnapshotEncoder as Walk, SnapshotLoadError as BadSnapshot, SnapshotLoader as Loader};
    }
}

pub mod watch {
    pub use falconer_core::watch::*;
    #[doc(hidden)]
    pub use falconer_core::watch::{
        PendingWatchEvent as Event, WatchAudience as Audience, WatchScope as Interest, WatchSearch as Search,
        WatchTableCursor as WatchPlace,
    };
}

pub mod log {
    pub use falconer_core::log::*;
    #[doc(hidden)]
    pub use falconer_core::log::{
        AckWatermark as Seen, DiskFailure as Failure, EpochPromise as Promise, JournalEffect as Effect, LogJob as Job,
        LogWriteBuffer as Frame, LogWriteId as OpId,
    };
    pub mod feed {
        pub use falconer_core::log::feed::*;
        #[doc(hidden)]
        pub use falconer_core::log::feed::{LogReadError as FeedError, LogReaderMap as ReaderMap};
    }
    pub mod inspect {
        #[doc(hidden)]
        pub use falconer_core::log::inspect::SegmentItem as Item;
        pub use falconer_core::log::inspect::*;
    }
    pub mod journal {
        pub use falconer_core::log::journal::*;
        #[doc(hidden)]
        pub use falconer_core::log::journal::{
            DiskFailure as Failure, JournalEffect as Effect, LogWriteBuffer as Frame, LogWriteId as OpId,
        };
    }
    pub mod loss {
        #[doc(hidden)]
        pub use falconer_core::log::loss::DataLoss as Loss;
        pub use falconer_core::log::loss::*;
    }
    pub mod mend {
        pub use falconer_core::log::mend::*;
        #[doc(hidden)]
        pub use falconer_core::log::mend::{CorruptRange as Hole, MissingBatch as Missing};
    }
    pub mod recovery {
        pub use falconer_core::log::recovery::*;
        #[doc(hidden)]
        pub use falconer_core::log::recovery::{FormatOptions as Format, LogCorruption as Corruption, RecoveredLog as Recovered};
    }
    pub mod segment {
        #[doc(hidden)]
        pub use falconer_core::log::segment::LogLocation as Place;
        pub use falconer_core::log::segment::*;
    }
    pub mod snapshot {
        pub use falconer_core::log::snapshot::*;
        #[doc(hidden)]
        pub use falconer_core::log::snapshot::{SnapshotFileEncoder as Encoder, SnapshotFileError as BadSnapshot};
    }
    pub mod superblock {
        pub use falconer_core::log::superblock::*;
        #[doc(hidden)]
        pub use falconer_core::log::superblock::{AckWatermark as Seen, EpochPromise as Promise, SuperblockError as BadSuperblock};
    }
}

pub mod peer {
    pub use falconer_core::peer::*;
    #[doc(hidden)]
    pub use falconer_core::peer::{
        FrameMac as Seal, FrameReceiver as Receiver, HandshakeOutcome as Established, HandshakeRefusal as Refusal, PeerFrame as Frame,
        PeerFrameError as BadFrame, PeerHandshake as Handshake, PeerHello as Introduction, PeerSecretKey as Secret, ReceiveBuffers as Room,
        RemoteRefusal as Told, TlsBinding as Within,
    };
}

pub mod tls {
    pub use falconer_auth::tls::*;
    #[doc(hidden)]
    pub use falconer_auth::tls::{
        CertificateSummary as Shown, ClientAuth as Clients, HandshakeProbe as Onlooker, KeyStore as Store, KeyStoreError as BadStore,
        PeerTlsConfig as LinkTls, PeerTlsSession as Channel, TlsAcceptor as Acceptor, TlsConfigError as BadTls, TlsPolicy as Policy,
        TlsSession as Session, TlsSessionError as Failed,
    };
    pub mod der {
        pub use falconer_auth::tls::der::*;
        #[doc(hidden)]
        pub use falconer_auth::tls::der::{DerReader as Reader, DerValue as Value};
    }
}

pub mod zab {
    pub use falconer_core::zab::*;
    #[doc(hidden)]
    pub use falconer_core::zab::{
        LearnerStats as LearnerFigures, RoleChange as Change, RoleStatus as Standing, TransferOutcome as HandOver, ZabEffect as Effect,
        ZabStartState as Start,
    };
    pub mod electorate {
        #[doc(hidden)]
        pub use falconer_core::zab::voters::VersionedMembership as List;
        pub use falconer_core::zab::voters::*;
    }
    pub mod message {
        pub use falconer_core::zab::message::*;
        #[doc(hidden)]
        pub use falconer_core::zab::message::{
            EncodedPeerMessage as Outgoing, EpochKind as Term, ForwardResponseCode as AnswerCode, PeerDecodeError as BadMessage,
            PeerMessage as Message, SyncMode as Sync,
        };
    }
    pub mod plan {
        #[doc(hidden)]
        pub use falconer_core::zab::plan::SyncPlan as Plan;
        pub use falconer_core::zab::plan::*;
    }
    pub mod witness {
        #[doc(hidden)]
        pub use falconer_core::zab::watermarks::AckWatermark as Seen;
        pub use falconer_core::zab::watermarks::*;
    }
}

pub mod zookeeper {
    pub use falconer_core::zookeeper::*;
    #[doc(hidden)]
    pub use falconer_core::zookeeper::{
        CutoverPlan as Switch, CutoverState as Vow, CutoverStep as Step, DigestStatus as Checked, ImportWarning as Doubt,
        ServingEnsemble as Right, TakeoverBarrier as Barrier, TakeoverMarker as Mark, TreeSummary as Contents, ZkDataFiles as Files,
        ZkFileOpener as Open, ZkFollower as Follower, ZkHistory as History, ZkInput as Input, ZkLeaderPacket as Packet,
        ZkLinkError as Broken, ZkLinkPhase as Phase, ZkLoadError as Failure, ZkReadError as Damage, ZkReadErrorKind as Fault,
        ZkTakeoverError as TakeOver, ZkTree as Tree, ZkTreeRecords as Records, ZkTxn as Txn, ZkTxnLogReader as TxnLog,
    };
    pub mod election {
        pub use falconer_core::zookeeper::election::*;
        #[doc(hidden)]
        pub use falconer_core::zookeeper::election::{ElectionGreeting as Greeting, ReportedLeader as Leader};
    }
    pub mod packet {
        pub use falconer_core::zookeeper::packet::*;
        #[doc(hidden)]
        pub use falconer_core::zookeeper::packet::{ZkLeaderPacket as Packet, ZkLearnerPacket as Said};
    }
}

pub mod pipeline {
    pub use falconer_core::cost as work;
    pub use falconer_core::prepare::overlay;
    pub mod auth {
        #[doc(hidden)]
        pub use falconer_auth::digest::same_secret;
        #[doc(hidden)]
        pub use falconer_core::acl::AclError as BadAcl;
        pub use falconer_core::acl::*;
    }
    pub mod bounds {
        #[doc(hidden)]
        pub use falconer_core::shard::bounds::ShardLimits as Bounds;
        pub use falconer_core::shard::bounds::*;
    }
    pub mod committed {
        pub use falconer_core::handoff::committed::*;
        #[doc(hidden)]
        pub use falconer_core::handoff::committed::{CommittedBatch as Committed, CommittedChange as Change, TxnOutcome as Step};
    }
    pub mod conn {
        pub use falconer_core::shard::conn::*;
        #[doc(hidden)]
        pub use falconer_core::shard::conn::{
            ClientConn as Conn, ConnPhase as Phase, ConnStats as ConnFigures, ConnectParams as Connect, FourLetterArgLen as WordArgument,
            InputFrame as Frame, KerberosTokenState as Token, QueuedRequest as Pending, SaslState as Login, SubmittedRequest as Submitted,
        };
    }
    pub mod deadlines {
        pub use falconer_core::sequencer::deadlines::*;
        #[doc(hidden)]
        pub use falconer_core::sequencer::deadlines::{SessionDeadlines as Deadlines, SessionHolder as Holder};
    }
    pub mod digest {
        #[doc(hidden)]
        pub use falconer_auth::digest::DigestAlgorithm as Algorithm;
        pub use falconer_auth::digest::*;
    }
    pub mod guesses {
        #[doc(hidden)]
        pub use falconer_core::shard::guesses::LoginThrottle as Guesses;
        pub use falconer_core::shard::guesses::*;
    }
    pub mod identities {
        #[doc(hidden)]
        pub use falconer_core::acl::identities::AclResultCache as Verdicts;
        pub use falconer_core::acl::identities::*;
    }
    pub mod kerberos {
        pub use falconer_auth::kerberos::*;
        #[doc(hidden)]
        pub use falconer_auth::kerberos::{GssMechanism as Mechanism, KerberosExchange as Exchange, KerberosStep as Step};
    }
    pub mod learners {
        pub use falconer_core::zk_learners::*;
        #[doc(hidden)]
        pub use falconer_core::zk_learners::{ZkLearnerEffect as Effect, ZkLearners as Learners, ZkLearnersConfig as LearnersConfig};
    }
    pub mod message {
        #[doc(hidden)]
        pub use falconer_core::conn_id::ConnId;
        pub use falconer_core::handoff::message::*;
        #[doc(hidden)]
        pub use falconer_core::handoff::message::{
            FromSequencer as Down, LocalSessionInfo as Local, SequencerResponse as Answer, SessionParams as Terms, SubmitRequest as Submit,
            ToSequencer as Up,
        };
    }
    pub mod meter {
        #[doc(hidden)]
        pub use falconer_core::shard::meter::LatencyMeter as Meter;
        pub use falconer_core::shard::meter::*;
    }
    pub mod node {
        pub use falconer_core::sequencer::*;
        #[doc(hidden)]
        pub use falconer_core::sequencer::{
            LocalSessionConfig as LocalConfig, Sequencer as Node, SequencerConfig as NodeConfig, SequencerEffect as NodeEffect,
            SequencerQueueLimits as WaitingConfig, SequencerQueueStats as Waits, SequencerStats as NodeFigures, ValidationJob as Check,
            ValidationResult as Checked,
        };
    }
    pub mod prepare {
        pub use falconer_core::prepare::*;
        #[doc(hidden)]
        pub use falconer_core::prepare::{
            PlannedChange as Planned, PrepareOutcome as Decision, Preparer as Prepare, RequestContext as Asker,
        };
    }
    pub mod principals {
        #[doc(hidden)]
        pub use falconer_auth::principals::PrincipalMapper as Naming;
        pub use falconer_auth::principals::*;
    }
    pub mod quota {
        pub use falconer_core::prepare::quota::*;
        #[doc(hidden)]
        pub use falconer_core::prepare::quota::{FreedQuota as Freed, QuotaDelta as Growth, QuotaEnforcer as Quotas};
    }
    pub mod rates {
        pub use falconer_core::shard::rates::*;
        #[doc(hidden)]
        pub use falconer_core::shard::rates::{RateLimit as Rate, RateLimiter as Rates, RateScope as Whose};
    }
    pub mod reads {
        pub use falconer_core::shard::reads::*;
        #[doc(hidden)]
        pub use falconer_core::shard::reads::{AfterRead as After, ChildListCache as Listed, ReadContext as Reads, WatchLimit as TooMany};
    }
    pub mod replica {
        pub use falconer_core::shard::*;
        #[doc(hidden)]
        pub use falconer_core::shard::{
            ConnectionCounts as Census, NodeWatcher as Watcher, Shard as Replica, ShardAction as Action, ShardConfig as ReplicaConfig,
            ShardStats as ShardFigures, WatchSample as SomeWatch,
        };
    }
    pub mod sampler {
        pub use falconer_core::shard::sampler::*;
        #[doc(hidden)]
        pub use falconer_core::shard::sampler::{RequestSample as Sample, RequestSampler as Sampler};
    }
    pub mod sasl {
        pub use falconer_auth::sasl::*;
        #[doc(hidden)]
        pub use falconer_auth::sasl::{DigestChallenge as Challenge, SaslUsers as Users};
    }
    pub mod schemes {
        #[doc(hidden)]
        pub use falconer_core::acl::schemes::AuthSchemes as Schemes;
        pub use falconer_core::acl::schemes::*;
    }
}

pub mod server {
    pub use falconer_core::pipeline::*;
    #[doc(hidden)]
    pub use falconer_core::pipeline::{
        AppliedTree as Tree, BatchTimeline as Timeline, ClockReading as Now, CoreControl as Order, PeerEvent as PeerNews,
        PipelineEffect as Effect, PipelineInputs as Arrivals, ShardMessage as Tiding,
    };
    pub mod solo {
        pub use falconer_core::pipeline::solo::*;
        #[doc(hidden)]
        pub use falconer_core::pipeline::solo::{SoloClient as Client, SoloConfig as Config, SoloServer as Server};
    }
    pub mod work {
        pub use falconer_core::pipeline::work::*;
        #[doc(hidden)]
        pub use falconer_core::pipeline::work::{
            BackgroundTask as Task, FatalDiskError as Unreliable, LaneWorker as Worker, SnapshotSource as Cut, TaskLane as Lane,
            TaskResult as Done,
        };
    }
}

pub mod admin {
    #[doc(hidden)]
    pub use falconer_core::timing::Log;
    pub use falconer_runtime::admin::*;
    #[doc(hidden)]
    pub use falconer_runtime::admin::{
        CertificateStatus as Certificate, HostInfo as Host, LimitCounters as LimitFigures, ReplicationStats as Replication,
        ReportedSettings as Settings, ServerMode as Mode, StatsListings as Lists, TrafficStats as Traffic,
    };
    pub mod api {
        pub use falconer_runtime::admin::api::*;
        #[doc(hidden)]
        pub use falconer_runtime::admin::api::{
            EnsembleHistory as Charts, MergedResponse as Whole, NodeWatchers as Watchers, ServerResponses as Told, TreeLookup as Lookup,
        };
    }
    pub mod changes {
        #[doc(hidden)]
        pub use falconer_runtime::admin::changes::TreeWrite as Change;
        pub use falconer_runtime::admin::changes::*;
    }
    pub mod commands {
        pub use falconer_runtime::admin::commands::*;
        #[doc(hidden)]
        pub use falconer_runtime::admin::commands::{AdminCommand as Command, RequiredBody as Wanted};
    }
    pub mod findings {
        #[doc(hidden)]
        pub use falconer_runtime::admin::findings::SurveyedServer as Seen;
        pub use falconer_runtime::admin::findings::*;
    }
    pub mod history {
        pub use falconer_runtime::admin::history::*;
        #[doc(hidden)]
        pub use falconer_runtime::admin::history::{
            HistoryPoint as Point, LatencyTotals as Totals, LatencyWindow as Window, LatencyWindows as Windows, StatsHistory as History,
        };
    }
    pub mod metrics {
        #[doc(hidden)]
        pub use falconer_runtime::admin::metrics::MetricValue as Value;
        pub use falconer_runtime::admin::metrics::*;
    }
    pub mod sessions {
        pub use falconer_runtime::admin::sessions::*;
        #[doc(hidden)]
        pub use falconer_runtime::admin::sessions::{ConnectedSession as Connected, SessionList as Sessions};
    }
    pub mod status {
        pub use falconer_runtime::admin::status::*;
        #[doc(hidden)]
        pub use falconer_runtime::admin::status::{DiskUsage as Disk, MemoryUsage as Memory, RecentStats as Recent};
    }
    pub mod top {
        pub use falconer_runtime::admin::top::*;
        #[doc(hidden)]
        pub use falconer_runtime::admin::top::{
            LoadSample as Asked, NamespaceTraffic as Namespace, StageLatencies as Stages, TopEntry as Share, TopTracker as Heaviest,
        };
    }
    pub mod web {
        pub use falconer_runtime::admin::web::*;
        #[doc(hidden)]
        pub use falconer_runtime::admin::web::{AdminDownload as Download, ConsoleAsset as Asset, HttpResponse as Answer};
    }
}

pub mod cli {
    pub use falconer_cli::*;
    #[doc(hidden)]
    pub use falconer_cli::{
        MemberArgs as Member, QueueArgs as Queue, SaslClientExchange as Exchange, ServeFlags as Settings, StatusCommand as Status,
        TlsOptions as Tls, WatchArgs as Watch,
    };
}

pub mod client {
    pub use falconer_client::*;
    #[doc(hidden)]
    pub use falconer_client::{
        ClientEvent as Event, ClientReply as Reply, ClientSession as Session, PendingRequest as Pending, SessionTicket as Ticket,
    };
}

pub mod config {
    pub use falconer_runtime::config::*;
    #[doc(hidden)]
    pub use falconer_runtime::config::{
        AdminConfig as Admin, AuditLogConfig as Audit, ClientAuthConfig as Auth, ClientListenerConfig as Client, ConfigLocation as Place,
        ConfigSources as Sources, ContainerConfig as Container, DataDirConfig as Data, FeaturesConfig as Features, IoRuntime as Runtime,
        LearnerPortsConfig as Learners, LimitsConfig as Limits, LinkSettings as Links, LoadedConfig as Loaded, LoggingConfig as Log,
        MetricsConfig as Metrics, PeerSecretConfig as Secret, PipelinePlacement as Pipeline, ReplicationConfig as Replication,
        SaslConfig as Sasl, SaslLogin as Login, ServerIdConfig as Server, SessionTimingConfig as Session, SettingFlag as Flag,
        ThreadsConfig as Threads, TlsSettings as Tls,
    };
    pub mod jaas {
        pub use falconer_runtime::config::jaas::*;
        #[doc(hidden)]
        pub use falconer_runtime::config::jaas::{KerberosService as Service, SaslLogin as Login, ServerLogins as Logins};
    }
}

pub mod runtime {
    pub use falconer_runtime::*;
    #[doc(hidden)]
    pub use falconer_runtime::{CpuTopology as Topology, ResourceLimit as Limit, ThreadPlacement as Placements, Waker as Bell};
    pub mod files {
        #[doc(hidden)]
        pub use falconer_runtime::os::files::ReadOnlyDisk as ReadOnly;
        pub use falconer_runtime::os::files::*;
    }
    pub mod gssapi {
        pub use falconer_auth::gssapi::*;
        #[doc(hidden)]
        pub use falconer_auth::gssapi::{GssAcceptor as Acceptor, GssCredential as Keys, GssInitiator as Initiator};
    }
    pub mod links {
        pub use falconer_runtime::links::*;
        #[doc(hidden)]
        pub use falconer_runtime::links::{
            DurableClusterState as Standing, LinkFailureKind as Kind, LinkFailureSource as About, LinkFailureThrottle as Complaints,
            PeerConnector as Links, PeerConnectorConfig as LinksConfig, PeerConnectorError as LinksError, PeerCredentials as Credentials,
            PeerLink as Link, SharedClusterState as Identity, SharedPeerCredentials as Current,
        };
    }
    pub mod mesh {
        #[doc(hidden)]
        pub use falconer_runtime::mesh::SleepFlag as Sleep;
        pub use falconer_runtime::mesh::*;
    }
    pub mod peers {
        #[doc(hidden)]
        pub use falconer_runtime::peers::PeerLinkDriver as Peers;
        pub use falconer_runtime::peers::*;
    }
    pub mod ring {
        pub use falconer_runtime::ring::*;
        #[doc(hidden)]
        pub use falconer_runtime::ring::{
            IoBackend as Host, IoEvent as Event, IoRing as Ring, ReceivedBuffer as Filled, SendBuffer as Piece, SocketToken as Token,
            WriteCompletion as Written, WriteTarget as Target,
        };
    }
}

pub mod sim {
    pub use falconer_sim::*;
    pub mod ask {
        pub use falconer_sim::ask::*;
        #[doc(hidden)]
        pub use falconer_sim::ask::{ReconfigSpec as Wish, SimNodeData as Data, SimRequest as Ask};
    }
    pub mod checker {
        pub use falconer_sim::checker::*;
        #[doc(hidden)]
        pub use falconer_sim::checker::{
            CheckCounts as Judged, CheckedConnId as Link, CheckedFrame as Heard, CheckedHandshake as Welcome, CheckerSettings as Settings,
            ClientChecker as Checker, SimHandshake as Hello,
        };
    }
    pub mod client {
        pub use falconer_sim::client::*;
        #[doc(hidden)]
        pub use falconer_sim::client::{SimClient as Client, SimClientStats as Tally};
    }
    pub mod disk {
        #[doc(hidden)]
        pub use falconer_core::testing::disk::DiskFault as Fault;
        pub use falconer_core::testing::disk::*;
    }
    pub mod ghost {
        #[doc(hidden)]
        pub use falconer_sim::invariants::InvariantChecker as Ghost;
        pub use falconer_sim::invariants::*;
    }
    pub mod lies {
        #[doc(hidden)]
        pub use falconer_sim::lies::ProtocolFacts as Known;
        pub use falconer_sim::lies::*;
    }
    pub mod linear {
        pub use falconer_sim::linear::*;
        #[doc(hidden)]
        pub use falconer_sim::linear::{
            LinearizabilityVerdict as Verdict, RegisterCall as Call, RegisterOp as Op, RegisterOpId as Token, RegisterReply as Reply,
        };
    }
    pub mod links {
        #[doc(hidden)]
        pub use falconer_sim::links::SimPeerLinks as PeerLinks;
        pub use falconer_sim::links::*;
    }
    pub mod machine {
        pub use falconer_sim::machine::*;
        #[doc(hidden)]
        pub use falconer_sim::machine::{MachineClock as Clock, SimMachine as Machine};
    }
    pub mod model {
        pub use falconer_sim::model::*;
        #[doc(hidden)]
        pub use falconer_sim::model::{
            ModelChange as Change, ModelOutcome as Outcome, ModelRequestContext as Asker, ModelSession as Session, WatchTrigger as Notice,
            WatchTriggerKind as NoticeKind,
        };
    }
    pub mod net {
        #[doc(hidden)]
        pub use falconer_sim::net::SimNetwork as Net;
        pub use falconer_sim::net::*;
    }
    pub mod plan {
        pub use falconer_sim::plan::*;
        #[doc(hidden)]
        pub use falconer_sim::plan::{SimFault as Fault, SimPlan as Plan, WorkloadFocus as Focus};
    }
    pub mod process {
        pub use falconer_sim::process::*;
        #[doc(hidden)]
        pub use falconer_sim::process::{
            PendingLogWrite as Write, ProcessEffect as Out, ProcessSettings as Settings, SimProcess as Process, SimShard as Shard,
            SimThread as Thread, ThreadNotice as Notice,
        };
    }
    pub mod random {
        #[doc(hidden)]
        pub use falconer_core::testing::random::SimRng as Dice;
        pub use falconer_core::testing::random::*;
    }
    pub mod regressions {
        #[doc(hidden)]
        pub use falconer_sim::regressions::RegressionFileError as BadRegression;
        pub use falconer_sim::regressions::*;
    }
    pub mod scenario {
        #[doc(hidden)]
        pub use falconer_sim::scenario::Scenario as Story;
        pub use falconer_sim::scenario::*;
    }
    pub mod workload {
        pub use falconer_sim::workload::*;
        #[doc(hidden)]
        pub use falconer_sim::workload::{RequestClass as Class, RequestMix as Swarm};
    }
    pub mod world {
        #[doc(hidden)]
        pub use falconer_sim::world::SimReport as Report;
        pub use falconer_sim::world::*;
    }
}

pub mod survey {
    #[doc(hidden)]
    pub use falconer_runtime::survey::SurveyOptions as Manner;
    pub use falconer_runtime::survey::*;
}
