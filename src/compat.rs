//! The public paths of the releases, mapped to the workspace crates. Each module names the items
//! that release 0.2.0 exported, and adds an alias for every item of 0.1.0 that was renamed or
//! moved. No glob appears here, so that a new `pub` item is not exported by accident.

pub mod logging {
    pub use falconer_runtime::compat::start_logging as start;
    pub use falconer_runtime::logging::{
        Escaped, announce, announce_fatal, change, escape_message, needs_escape, print_line,
        stderr_line,
    };
    pub use falconer_runtime::logging::{
        announce as say, announce_fatal as say_why, print_line as tell,
    };
}
pub use falconer_wire::limits;
pub use falconer_wire::mark;
pub use falconer_wire::marks;
pub use falconer_wire::mutant;

pub mod members {
    pub use falconer_wire::members::{
        IDS, IDS_OF_FIRST_RELEASE, Member, MemberAddress, Members, MembershipError, NO_SERVER,
        bracketed, decode_optional_id, encode_optional_id, is_wildcard,
    };
    #[doc(hidden)]
    pub use falconer_wire::members::{MemberAddress as Place, MembershipError as BadMembers};
}

pub mod timing {
    pub use falconer_core::timing::{
        Latency, LatencyHistogram, Log, ResponseStats, SizeStats, WriteStage,
    };
    #[doc(hidden)]
    pub use falconer_core::timing::{
        LatencyHistogram as Times, ResponseStats as Answers, SizeStats as Sizes,
        WriteStage as Stage,
    };
}

pub mod wire {
    pub use falconer_wire::{
        aligned, code, create_mode, feed, limits, mark, marks, members, mutant, operation,
        prefetch, raw_batch, response, text, txn, version, zxid,
    };
    pub mod acl_text {
        #[doc(hidden)]
        pub use falconer_wire::acl_text::EncodedAcl as Encoded;
        pub use falconer_wire::acl_text::{EncodedAcl, encoded, entry_text, text};
    }
    pub mod archived {
        #[doc(hidden)]
        pub use falconer_wire::archived::ArchiveScratch as Scratch;
        pub use falconer_wire::archived::{ArchiveScratch, check, write};
    }
    pub mod batch {
        pub use falconer_wire::batch::{
            BODY_START, Batch, BatchBuilder, BatchError, BatchFull, BatchHeader, FORMAT,
            HEADER_BYTES, LOCAL_HEADER_BYTES, LogPosition, MAGIC,
        };
        #[doc(hidden)]
        pub use falconer_wire::batch::{
            BatchError as BadBatch, BatchFull as Full, BatchHeader as Header,
            LogPosition as Position,
        };
    }
    pub mod extension {
        #[doc(hidden)]
        pub use falconer_wire::extension::{
            ChildFilter as Filter, ChildrenPageRequest as Page, ExtensionRequest as Extension,
        };
        pub use falconer_wire::extension::{
            ChildFilter, ChildrenPageRequest, ExtensionRequest, opcode,
        };
    }
    pub mod jute {
        #[doc(hidden)]
        pub use falconer_wire::jute::JuteReader as Reader;
        pub use falconer_wire::jute::{
            JuteReader, Malformed, write_bool, write_buffer, write_i32, write_i64, write_string,
        };
    }
    pub mod record {
        #[doc(hidden)]
        pub use falconer_wire::record::AuthId as Id;
        pub use falconer_wire::record::{
            Acl, AuthId, ConnectRequest, ConnectResponse, STATE_SYNC_CONNECTED, Stat, event, xid,
        };
    }
    pub mod request {
        pub use falconer_wire::request::{
            AclList, CreateRequest, MultiOps, OPEN_ACL, ReconfigRequest, Request,
            RequestDecodeError, SetWatches, SetWatchesCursor, StringList, WatchList, extension,
            leading_path, opcode,
        };
        #[doc(hidden)]
        pub use falconer_wire::request::{
            CreateRequest as Create, ReconfigRequest as Reconfig,
            RequestDecodeError as DecodeError, SetWatchesCursor as WatchCursor,
        };
    }
}

pub mod tree {
    pub use falconer_core::tree::{
        AclId, ApplyOptions, ApplyOutput, BitFlip, ChangeKind, LogReplayer, NodeChange, NodeRef,
        OpResult, PERMS_ALL, PREFETCHED_TOGETHER, PrefaultTask, Quota, QuotaValues, SearchResult,
        SessionRecord, TreeDamage, TreeState, TreeView, path, replacement, set_huge_pages,
        set_prefaulter,
    };
    #[doc(hidden)]
    pub use falconer_core::tree::{
        ApplyOptions as Want, ApplyOutput as Applied, NodeChange as Changed, QuotaValues as Track,
        SearchResult as Found, SessionRecord as Session, TreeState as State, TreeView as View,
    };
    pub mod owner {
        #[doc(hidden)]
        pub use falconer_core::tree::owner::NodeOwner as Owner;
        pub use falconer_core::tree::owner::{CONTAINER, NodeOwner, TTL_MS_MAX};
    }
    pub mod snapshot {
        pub use falconer_core::tree::snapshot::{
            LoadJob, NodeRecord, SnapshotEncoder, SnapshotLoadError, SnapshotLoader, VERSION,
            encode_acl, encode_end, encode_head, encode_session,
        };
        #[doc(hidden)]
        pub use falconer_core::tree::snapshot::{
            SnapshotEncoder as Walk, SnapshotLoadError as BadSnapshot, SnapshotLoader as Loader,
        };
    }
}

pub mod watch {
    pub use falconer_core::watch::{
        DataWatches, PendingWatchEvent, WatchAudience, WatchKind, WatchScope, WatchSearch,
        WatchTableCursor, WatcherType, Watches, watch_bytes,
    };
    #[doc(hidden)]
    pub use falconer_core::watch::{
        PendingWatchEvent as Event, WatchAudience as Audience, WatchScope as Interest,
        WatchSearch as Search, WatchTableCursor as WatchPlace,
    };
}

pub mod log {
    pub use falconer_core::log::{
        AckWatermark, DiskFailure, EpochPromise, Journal, JournalEffect, LogConfig, LogJob,
        LogWriteBuffer, LogWriteId, disk, incoming, initial, is_data_file, outgoing, repair, space,
    };
    #[doc(hidden)]
    pub use falconer_core::log::{
        AckWatermark as Seen, DiskFailure as Failure, EpochPromise as Promise,
        JournalEffect as Effect, LogJob as Job, LogWriteBuffer as Frame, LogWriteId as OpId,
    };
    pub mod feed {
        #[doc(hidden)]
        pub use falconer_core::log::feed::{LogReadError as FeedError, LogReaderMap as ReaderMap};
        pub use falconer_core::log::feed::{LogReadError, LogReaderMap, read};
    }
    pub mod inspect {
        #[doc(hidden)]
        pub use falconer_core::log::inspect::SegmentItem as Item;
        pub use falconer_core::log::inspect::{SegmentItem, segment};
    }
    pub mod journal {
        pub use falconer_core::log::journal::{
            DiskFailure, Journal, JournalEffect, LogWriteBuffer, LogWriteId,
        };
        #[doc(hidden)]
        pub use falconer_core::log::journal::{
            DiskFailure as Failure, JournalEffect as Effect, LogWriteBuffer as Frame,
            LogWriteId as OpId,
        };
    }
    pub mod loss {
        #[doc(hidden)]
        pub use falconer_core::log::loss::DataLoss as Loss;
        pub use falconer_core::log::loss::{DataLoss, describe_loss};
    }
    pub mod mend {
        #[doc(hidden)]
        pub use falconer_core::log::mend::{CorruptRange as Hole, MissingBatch as Missing};
        pub use falconer_core::log::mend::{CorruptRange, MissingBatch, fill, find, inspect, open};
    }
    pub mod recovery {
        #[doc(hidden)]
        pub use falconer_core::log::recovery::{
            FormatOptions as Format, LogCorruption as Corruption, RecoveredLog as Recovered,
        };
        pub use falconer_core::log::recovery::{
            FormatOptions, LogCorruption, RecoveredLog, RecoveryError, SLOTS_AT_FORMAT,
            SnapshotVerdict, format, format_with_snapshot, inspect, named_snapshot, open, open_as,
            prepare, sync_and_inspect, unformat,
        };
    }
    pub mod segment {
        #[doc(hidden)]
        pub use falconer_core::log::segment::LogLocation as Place;
        pub use falconer_core::log::segment::{
            FIRST_FRAME, LocalHeader, LogLocation, SEGMENT_BYTES_MIN, SEGMENT_BYTES_SERVING_MIN,
            SLOTS_MAX, SegmentHeader, file_name, prepare, prepare_slice, slot_of,
        };
    }
    pub mod snapshot {
        pub use falconer_core::log::snapshot::{
            CHUNK_BYTES_MAX, SnapshotFile, SnapshotFileEncoder, SnapshotFileError, SnapshotPointer,
            describe, file_name, read, stream, zxid_of,
        };
        #[doc(hidden)]
        pub use falconer_core::log::snapshot::{
            SnapshotFileEncoder as Encoder, SnapshotFileError as BadSnapshot,
        };
    }
    pub mod superblock {
        pub use falconer_core::log::superblock::{
            AckWatermark, COPIES, EpochPromise, FILE_NAME, FILES, SEEN_MAX, Superblock,
            SuperblockError,
        };
        #[doc(hidden)]
        pub use falconer_core::log::superblock::{
            AckWatermark as Seen, EpochPromise as Promise, SuperblockError as BadSuperblock,
        };
    }
}

pub mod peer {
    pub use falconer_core::peer::{
        FrameMac, FrameReceiver, HANDSHAKE_BYTES_MAX, HandshakeOutcome, HandshakeRefusal,
        MAC_BYTES, PING, PeerAddress, PeerFrame, PeerFrameError, PeerHandshake, PeerHello,
        PeerSecretKey, Reassembly, ReceiveBuffers, RemoteRefusal, ReplicationView, Roster,
        SendQueue, SessionKeys, TlsBinding, frame_around,
    };
    #[doc(hidden)]
    pub use falconer_core::peer::{
        FrameMac as Seal, FrameReceiver as Receiver, HandshakeOutcome as Established,
        HandshakeRefusal as Refusal, PeerFrame as Frame, PeerFrameError as BadFrame,
        PeerHandshake as Handshake, PeerHello as Introduction, PeerSecretKey as Secret,
        ReceiveBuffers as Room, RemoteRefusal as Told, TlsBinding as Within,
    };
}

pub mod tls {
    pub use falconer_auth::tls::{
        BadCertificate, Certificate, CertificateSummary, ClientAuth, HandshakeProbe, KeyStore,
        KeyStoreError, PeerTlsConfig, PeerTlsSession, TlsAcceptor, TlsConfigError, TlsPolicy,
        TlsSession, TlsSessionError, check_chain, client_config, is_ca, is_for, is_not_tls,
        meaning, name, read_revocations, read_store,
    };
    #[doc(hidden)]
    pub use falconer_auth::tls::{
        CertificateSummary as Shown, ClientAuth as Clients, HandshakeProbe as Onlooker,
        KeyStore as Store, KeyStoreError as BadStore, PeerTlsConfig as LinkTls,
        PeerTlsSession as Channel, TlsAcceptor as Acceptor, TlsConfigError as BadTls,
        TlsPolicy as Policy, TlsSession as Session, TlsSessionError as Failed,
    };
    pub mod der {
        #[doc(hidden)]
        pub use falconer_auth::tls::der::{DerReader as Reader, DerValue as Value};
        pub use falconer_auth::tls::der::{DerReader, DerValue, tag};
    }
}

pub mod zab {
    pub use falconer_core::zab::{
        HistoryConflict, LearnerStats, RoleChange, RoleStatus, TransferOutcome, Zab, ZabConfig,
        ZabEffect, ZabStartState, positions, quorum, voters, watermarks,
    };
    #[doc(hidden)]
    pub use falconer_core::zab::{
        LearnerStats as LearnerFigures, RoleChange as Change, RoleStatus as Standing,
        TransferOutcome as HandOver, ZabEffect as Effect, ZabStartState as Start,
    };
    pub mod electorate {
        #[doc(hidden)]
        pub use falconer_core::zab::voters::VersionedMembership as List;
        pub use falconer_core::zab::voters::{VersionedMembership, members_in};
    }
    pub mod message {
        #[doc(hidden)]
        pub use falconer_core::zab::message::{
            EncodedPeerMessage as Outgoing, EpochKind as Term, ForwardResponseCode as AnswerCode,
            PeerDecodeError as BadMessage, PeerMessage as Message, SyncMode as Sync,
        };
        pub use falconer_core::zab::message::{
            EncodedPeerMessage, EpochKind, ForwardResponseCode, PeerDecodeError, PeerMessage,
            SyncMode, frame_len,
        };
    }
    pub mod plan {
        #[doc(hidden)]
        pub use falconer_core::zab::plan::SyncPlan as Plan;
        pub use falconer_core::zab::plan::{SyncPlan, plan};
    }
    pub mod witness {
        #[doc(hidden)]
        pub use falconer_core::zab::watermarks::AckWatermark as Seen;
        pub use falconer_core::zab::watermarks::AckWatermark;
    }
}

pub mod zookeeper {
    pub use falconer_core::zk_password::password;
    pub use falconer_zookeeper::{
        Compression, CutoverPlan, CutoverState, CutoverStep, DigestStatus, FileAcl, FileNode,
        FileOp, ImportWarning, ServingEnsemble, TakeoverBarrier, TakeoverMarker, TreeSummary,
        VERSION_DIR, ZkDataFiles, ZkFileOpener, ZkFollower, ZkHistory, ZkInput, ZkLeaderPacket,
        ZkLinkError, ZkLinkPhase, ZkLoadError, ZkReadError, ZkReadErrorKind, ZkTakeoverError,
        ZkTree, ZkTreeLease, ZkTreeRecords, ZkTxn, ZkTxnLogReader, alone, answer, entry, last_zxid,
        load, read_snapshot, read_streamed, refusal, snapshot_name, write_snapshot, write_streamed,
    };
    #[doc(hidden)]
    pub use falconer_zookeeper::{
        CutoverPlan as Switch, CutoverState as Vow, CutoverStep as Step, DigestStatus as Checked,
        ImportWarning as Doubt, ServingEnsemble as Right, TakeoverBarrier as Barrier,
        TakeoverMarker as Mark, TreeSummary as Contents, ZkDataFiles as Files,
        ZkFileOpener as Open, ZkFollower as Follower, ZkHistory as History, ZkInput as Input,
        ZkLeaderPacket as Packet, ZkLinkError as Broken, ZkLinkPhase as Phase,
        ZkLoadError as Failure, ZkReadError as Damage, ZkReadErrorKind as Fault,
        ZkTakeoverError as TakeOver, ZkTree as Tree, ZkTreeRecords as Records, ZkTxn as Txn,
        ZkTxnLogReader as TxnLog,
    };
    pub mod election {
        #[doc(hidden)]
        pub use falconer_zookeeper::election::{
            ElectionGreeting as Greeting, ReportedLeader as Leader,
        };
        pub use falconer_zookeeper::election::{
            ElectionGreeting, ReportedLeader, notification, read_notification,
        };
    }
    pub mod packet {
        #[doc(hidden)]
        pub use falconer_zookeeper::packet::{ZkLeaderPacket as Packet, ZkLearnerPacket as Said};
        pub use falconer_zookeeper::packet::{
            ZkLeaderPacket, ZkLearnerPacket, ack, ack_epoch, committed, follower_info, leader_info,
            new_leader, ping, pong, request, revalidated, snap, synced, up_to_date,
        };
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
        pub use falconer_core::acl::{
            AclError, AuthConfig, acl_bytes, authenticate, claims_super, digest_id, fix_acl,
            identities, is_open, is_owner, perm, permits, redacted, schemes, stored_bytes,
        };
    }
    pub mod bounds {
        #[doc(hidden)]
        pub use falconer_core::shard::bounds::ShardLimits as Bounds;
        pub use falconer_core::shard::bounds::ShardLimits;
    }
    pub mod committed {
        pub use falconer_core::handoff::committed::{
            BatchTimes, CommittedBatch, CommittedChange, TxnOutcome,
        };
        #[doc(hidden)]
        pub use falconer_core::handoff::committed::{
            CommittedBatch as Committed, CommittedChange as Change, TxnOutcome as Step,
        };
    }
    pub mod conn {
        pub use falconer_core::shard::conn::{
            ClientConn, ConnPhase, ConnStats, ConnectParams, FourLetterArgLen, InputFrame,
            KerberosTokenState, QueuedRequest, SaslState, SubmittedRequest,
        };
        #[doc(hidden)]
        pub use falconer_core::shard::conn::{
            ClientConn as Conn, ConnPhase as Phase, ConnStats as ConnFigures,
            ConnectParams as Connect, FourLetterArgLen as WordArgument, InputFrame as Frame,
            KerberosTokenState as Token, QueuedRequest as Pending, SaslState as Login,
            SubmittedRequest as Submitted,
        };
    }
    pub mod deadlines {
        pub use falconer_core::sequencer::deadlines::{SessionDeadlines, SessionHolder};
        #[doc(hidden)]
        pub use falconer_core::sequencer::deadlines::{
            SessionDeadlines as Deadlines, SessionHolder as Holder,
        };
    }
    pub mod digest {
        #[doc(hidden)]
        pub use falconer_auth::digest::DigestAlgorithm as Algorithm;
        pub use falconer_auth::digest::{DEFAULT, DigestAlgorithm, same_secret};
    }
    pub mod guesses {
        #[doc(hidden)]
        pub use falconer_core::shard::guesses::LoginThrottle as Guesses;
        pub use falconer_core::shard::guesses::LoginThrottle;
    }
    pub mod identities {
        #[doc(hidden)]
        pub use falconer_core::acl::identities::AclResultCache as Verdicts;
        pub use falconer_core::acl::identities::{AclResultCache, Identities};
    }
    pub mod kerberos {
        pub use falconer_auth::kerberos::{
            FIRST_BYTE, GssMechanism, KerberosExchange, KerberosStep, NO_PROTECTION,
        };
        #[doc(hidden)]
        pub use falconer_auth::kerberos::{
            GssMechanism as Mechanism, KerberosExchange as Exchange, KerberosStep as Step,
        };
    }
    pub mod learners {
        pub use falconer_zookeeper::learners::{ZkLearnerEffect, ZkLearners, ZkLearnersConfig};
        #[doc(hidden)]
        pub use falconer_zookeeper::learners::{
            ZkLearnerEffect as Effect, ZkLearners as Learners, ZkLearnersConfig as LearnersConfig,
        };
    }
    pub mod message {
        #[doc(hidden)]
        pub use falconer_core::conn_id::ConnId;
        #[doc(hidden)]
        pub use falconer_core::handoff::message::{
            FromSequencer as Down, LocalSessionInfo as Local, SequencerResponse as Answer,
            SessionParams as Terms, SubmitRequest as Submit, ToSequencer as Up,
        };
        pub use falconer_core::handoff::message::{
            FromSequencer, LocalSessionInfo, SequencerResponse, SessionParams, SubmitRequest,
            ToSequencer, goes_up, is_sequenced, next_record, op,
        };
    }
    pub mod meter {
        #[doc(hidden)]
        pub use falconer_core::shard::meter::LatencyMeter as Meter;
        pub use falconer_core::shard::meter::{COUNTS, LatencyMeter};
    }
    pub mod node {
        pub use falconer_core::sequencer::{
            ListAnnouncement, LocalSessionConfig, MembersConfig, MemoryLimits, PendingListChange,
            ReapConfig, Sequencer, SequencerConfig, SequencerEffect, SequencerQueueLimits,
            SequencerQueueStats, SequencerStats, ValidationJob, ValidationResult, deadlines,
        };
        #[doc(hidden)]
        pub use falconer_core::sequencer::{
            LocalSessionConfig as LocalConfig, Sequencer as Node, SequencerConfig as NodeConfig,
            SequencerEffect as NodeEffect, SequencerQueueLimits as WaitingConfig,
            SequencerQueueStats as Waits, SequencerStats as NodeFigures, ValidationJob as Check,
            ValidationResult as Checked,
        };
    }
    pub mod prepare {
        pub use falconer_core::prepare::{
            PlannedChange, PrepareConfig, PrepareOutcome, Preparer, RequestContext, overlay, quota,
        };
        #[doc(hidden)]
        pub use falconer_core::prepare::{
            PlannedChange as Planned, PrepareOutcome as Decision, Preparer as Prepare,
            RequestContext as Asker,
        };
    }
    pub mod principals {
        #[doc(hidden)]
        pub use falconer_auth::principals::PrincipalMapper as Naming;
        pub use falconer_auth::principals::{PrincipalMapper, is_id};
    }
    pub mod quota {
        pub use falconer_core::prepare::quota::{FreedQuota, QuotaDelta, QuotaEnforcer};
        #[doc(hidden)]
        pub use falconer_core::prepare::quota::{
            FreedQuota as Freed, QuotaDelta as Growth, QuotaEnforcer as Quotas,
        };
    }
    pub mod rates {
        pub use falconer_core::shard::rates::{RateLimit, RateLimiter, RateScope};
        #[doc(hidden)]
        pub use falconer_core::shard::rates::{
            RateLimit as Rate, RateLimiter as Rates, RateScope as Whose,
        };
    }
    pub mod reads {
        pub use falconer_core::shard::reads::{AfterRead, ChildListCache, ReadContext, WatchLimit};
        #[doc(hidden)]
        pub use falconer_core::shard::reads::{
            AfterRead as After, ChildListCache as Listed, ReadContext as Reads,
            WatchLimit as TooMany,
        };
    }
    pub mod replica {
        #[doc(hidden)]
        pub use falconer_core::compat::ShardStats as ShardFigures;
        pub use falconer_core::compat::{EnsembleAuthCounts, ShardStats};
        pub use falconer_core::shard::{
            ConnectionCounts, CreditPool, LongRead, LongReply, NodeWatcher, Shard, ShardAction,
            ShardConfig, WatchPage, WatchSample, bounds, conn, guesses, login_throttle, meter,
            rates, reads, sampler,
        };
        #[doc(hidden)]
        pub use falconer_core::shard::{
            ConnectionCounts as Census, NodeWatcher as Watcher, Shard as Replica,
            ShardAction as Action, ShardConfig as ReplicaConfig, WatchSample as SomeWatch,
        };
    }
    pub mod sampler {
        #[doc(hidden)]
        pub use falconer_core::shard::sampler::{
            RequestSample as Sample, RequestSampler as Sampler,
        };
        pub use falconer_core::shard::sampler::{
            RequestSample, RequestSampler, SlowRequest, path_of, shortened,
        };
    }
    pub mod sasl {
        #[doc(hidden)]
        pub use falconer_auth::sasl::{DigestChallenge as Challenge, SaslUsers as Users};
        pub use falconer_auth::sasl::{DigestChallenge, SaslUsers, respond, user_of};
    }
    pub mod schemes {
        #[doc(hidden)]
        pub use falconer_core::acl::schemes::AuthSchemes as Schemes;
        pub use falconer_core::acl::schemes::{AuthSchemes, OPERATOR};
    }
}

pub mod server {
    pub use falconer_core::pipeline::{
        ANSWERS_MS, AppliedTree, ApplyStageConfig, BackupSource, BatchTimeline, ClockReading,
        CoreControl, LoadError, PeerEvent, Pipeline, PipelineConfig, PipelineEffect,
        PipelineInputs, ShardMessage, load_snapshot, load_state, new_data_dir, replay, survivor,
    };
    #[doc(hidden)]
    pub use falconer_core::pipeline::{
        AppliedTree as Tree, BatchTimeline as Timeline, ClockReading as Now, CoreControl as Order,
        PeerEvent as PeerNews, PipelineEffect as Effect, PipelineInputs as Arrivals,
        ShardMessage as Tiding,
    };
    pub mod solo {
        pub use falconer_solo::{SoloClient, SoloConfig, SoloServer};
        #[doc(hidden)]
        pub use falconer_solo::{SoloClient as Client, SoloConfig as Config, SoloServer as Server};
    }
    pub mod work {
        pub use falconer_core::pipeline::work::{
            BackgroundTask, FatalDiskError, LaneWorker, SnapshotSource, TaskLane, TaskResult,
        };
        #[doc(hidden)]
        pub use falconer_core::pipeline::work::{
            BackgroundTask as Task, FatalDiskError as Unreliable, LaneWorker as Worker,
            SnapshotSource as Cut, TaskLane as Lane, TaskResult as Done,
        };
    }
}

pub mod admin {
    #[doc(hidden)]
    pub use falconer_core::timing::Log;
    pub use falconer_runtime::compat::admin::{
        CertificateStatus, ConnectionStats, EnsembleSettings, HostInfo, LastSnapshot, Latency,
        Learner, LimitCounters, Loading, MemoryParts, ReplicationStats, ReportedSettings,
        ResourceStats, ServerMode, ServerStats, SessionStats, StatsListings, TrafficStats, VERSION,
        date, dump, fourletter, integrity, membership,
    };
    #[doc(hidden)]
    pub use falconer_runtime::compat::admin::{
        CertificateStatus as Certificate, HostInfo as Host, LimitCounters as LimitFigures,
        ReplicationStats as Replication, ReportedSettings as Settings, ServerMode as Mode,
        StatsListings as Lists, TrafficStats as Traffic,
    };
    pub mod api {
        #[doc(hidden)]
        pub use falconer_runtime::compat::admin::api::{
            EnsembleHistory as Charts, MergedResponse as Whole, NodeWatchers as Watchers,
            ServerResponses as Told, TreeLookup as Lookup,
        };
        pub use falconer_runtime::compat::admin::api::{
            EnsembleHistory, MergedResponse, NodeWatchers, ServerResponses, TreeLookup,
            WATCHERS_MAX, Watcher, ensemble,
        };
    }
    pub mod changes {
        #[doc(hidden)]
        pub use falconer_runtime::compat::admin::changes::TreeWrite as Change;
        pub use falconer_runtime::compat::admin::changes::TreeWrite;
    }
    pub mod commands {
        #[doc(hidden)]
        pub use falconer_runtime::compat::admin::commands::{
            AdminCommand as Command, RequiredBody as Wanted,
        };
        pub use falconer_runtime::compat::admin::commands::{
            AdminCommand, RequiredBody, failed, index, percentage, restored, shed,
        };
    }
    pub mod findings {
        #[doc(hidden)]
        pub use falconer_runtime::compat::admin::findings::SurveyedServer as Seen;
        pub use falconer_runtime::compat::admin::findings::{
            Finding, Severity, SurveyedServer, findings, health, verdict,
        };
    }
    pub mod history {
        pub use falconer_runtime::compat::admin::history::{
            HistoryPoint, LatencyTotals, LatencyWindow, LatencyWindows, MINUTE_MS, StatsHistory,
            TICK_MS,
        };
        #[doc(hidden)]
        pub use falconer_runtime::compat::admin::history::{
            HistoryPoint as Point, LatencyTotals as Totals, LatencyWindow as Window,
            LatencyWindows as Windows, StatsHistory as History,
        };
    }
    pub mod metrics {
        #[doc(hidden)]
        pub use falconer_runtime::compat::admin::metrics::MetricValue as Value;
        pub use falconer_runtime::compat::admin::metrics::{
            Metric, MetricValue, OWN_PREFIX, all, java_double, plain, prometheus,
        };
    }
    pub mod sessions {
        pub use falconer_runtime::compat::admin::sessions::{ConnectedSession, SessionList};
        #[doc(hidden)]
        pub use falconer_runtime::compat::admin::sessions::{
            ConnectedSession as Connected, SessionList as Sessions,
        };
    }
    pub mod status {
        pub use falconer_runtime::compat::admin::status::{
            AdminListener, DiskUsage, LearnerStatus, ListChangeStatus, MemoryUsage, RecentStats,
            ServerStatus,
        };
        #[doc(hidden)]
        pub use falconer_runtime::compat::admin::status::{
            DiskUsage as Disk, MemoryUsage as Memory, RecentStats as Recent,
        };
    }
    pub mod top {
        pub use falconer_runtime::compat::admin::top::{
            LoadSample, NamespaceTraffic, Slow, StageLatencies, Top, TopEntry, TopTracker,
        };
        #[doc(hidden)]
        pub use falconer_runtime::compat::admin::top::{
            LoadSample as Asked, NamespaceTraffic as Namespace, StageLatencies as Stages,
            TopEntry as Share, TopTracker as Heaviest,
        };
    }
    pub mod web {
        #[doc(hidden)]
        pub use falconer_runtime::compat::admin::web::{
            AdminDownload as Download, ConsoleAsset as Asset, HttpResponse as Answer,
        };
        pub use falconer_runtime::compat::admin::web::{
            AdminDownload, ConsoleAsset, HttpResponse, Page, ensemble,
        };
    }
}

pub mod cli {
    pub use falconer_cli::{
        Arguments, BackupCommand, Certs, Client, Command, Completions, ConsumerError, Digest,
        Doctor, Elect, Ensemble, Exit, Export, FeedConsumer, FeedOptions, Import, Lock, Man,
        MemberArgs, Mirror, QueueArgs, Recover, SaslClientExchange, Serve, ServeFlags, Shell,
        StatusCommand, Takeover, TlsCommand, TlsOptions, TopArguments, WatchArgs, backup, certs,
        completions, digest, doctor, ensemble, export, hold, import, man, markdown_table, mirror,
        parse_duration, print, recover, run, shell, start_sasl, status, takeover, tls, top,
    };
    #[doc(hidden)]
    pub use falconer_cli::{
        MemberArgs as Member, QueueArgs as Queue, SaslClientExchange as Exchange,
        ServeFlags as Settings, StatusCommand as Status, TlsOptions as Tls, WatchArgs as Watch,
    };
}

pub mod client {
    pub use falconer_client::{
        ClientEvent, ClientReply, ClientSession, ClientStream, FeedCursor, FeedEvent, Incoming,
        NodeUpdate, PendingRequest, ProtocolError, REPLY_BYTES_MAX, SaslExchange, SessionError,
        SessionMachine, SessionTicket, parse_feed_start,
    };
    #[doc(hidden)]
    pub use falconer_client::{
        ClientEvent as Event, ClientReply as Reply, ClientSession as Session,
        PendingRequest as Pending, SessionTicket as Ticket,
    };
}

pub mod config {
    pub use falconer_runtime::config::compat::{
        AdminConfig, AuditLogConfig, ClientAuthConfig, ClientListenerConfig, Config,
        ContainerConfig, DataDirConfig, DigestAuth, FeaturesConfig, FeedSettings,
        LearnerPortsConfig, LimitsConfig, LinkSettings, LoadedConfig, LoggingConfig, MetricsConfig,
        ReplicationConfig, SaslConfig, ServerIdConfig, SessionTimingConfig, ThreadsConfig,
        TuningConfig, WatchSettings, load, load_with,
    };
    #[doc(hidden)]
    pub use falconer_runtime::config::compat::{
        AdminConfig as Admin, AuditLogConfig as Audit, ClientAuthConfig as Auth,
        ClientListenerConfig as Client, ContainerConfig as Container, DataDirConfig as Data,
        FeaturesConfig as Features, LearnerPortsConfig as Learners, LimitsConfig as Limits,
        LinkSettings as Links, LoadedConfig as Loaded, LoggingConfig as Log,
        MetricsConfig as Metrics, ReplicationConfig as Replication, SaslConfig as Sasl,
        ServerIdConfig as Server, SessionTimingConfig as Session, ThreadsConfig as Threads,
    };
    pub use falconer_runtime::config::{
        ConfigError, ConfigLocation, ConfigSources, EnsembleConfig, IoRuntime, LinkFiles,
        LoadOptions, LogFormat, Password, PeerSecretConfig, Pinning, PipelinePlacement, SETTINGS,
        SaslLogin, ServerConfig, Setting, SettingFlag, TlsError, TlsFiles, TlsSettings, is_open,
        is_toml, java_properties, mistake, read, settings_table,
    };
    #[doc(hidden)]
    pub use falconer_runtime::config::{
        ConfigLocation as Place, ConfigSources as Sources, IoRuntime as Runtime,
        PeerSecretConfig as Secret, PipelinePlacement as Pipeline, SaslLogin as Login,
        SettingFlag as Flag, TlsSettings as Tls,
    };
    pub mod jaas {
        pub use falconer_runtime::config::jaas::{
            BadJaas, KerberosService, SaslLogin, ServerLogins, client_login, logins,
        };
        #[doc(hidden)]
        pub use falconer_runtime::config::jaas::{
            KerberosService as Service, SaslLogin as Login, ServerLogins as Logins,
        };
    }
}

pub mod runtime {
    pub use falconer_runtime::compat::{admin, serve, serve_and_notify, serve_prepared, survey};
    pub use falconer_runtime::{
        CpuTopology, EPOLL_COST, PreparedData, ProbeError, ResourceLimit, StartError,
        ThreadPlacement, Waker, commit_ring, die_with_parent, hash_seed, locked_memory, open_files,
        os, prepare_process, probe, raise_open_files, resources, restart_with, send_signal,
        stderr_line, use_small_pages,
    };
    pub mod logging {
        pub use falconer_runtime::compat::start_logging as start;
        pub use falconer_runtime::logging::{
            Escaped, announce, announce_fatal, change, escape_message, needs_escape, print_line,
            stderr_line,
        };
    }
    #[doc(hidden)]
    pub use falconer_runtime::{
        CpuTopology as Topology, ResourceLimit as Limit, ThreadPlacement as Placements,
        Waker as Bell,
    };
    pub mod config {
        pub use falconer_runtime::config::compat::{
            AdminConfig, AuditLogConfig, ClientAuthConfig, ClientListenerConfig, Config,
            ContainerConfig, DataDirConfig, DigestAuth, FeaturesConfig, FeedSettings,
            LearnerPortsConfig, LimitsConfig, LinkSettings, LoadedConfig, LoggingConfig,
            MetricsConfig, ReplicationConfig, SaslConfig, ServerIdConfig, SessionTimingConfig,
            ThreadsConfig, TuningConfig, WatchSettings, load, load_with,
        };
        pub use falconer_runtime::config::{
            ConfigError, ConfigLocation, ConfigSources, EnsembleConfig, IoRuntime, LinkFiles,
            LoadOptions, LogFormat, Password, PeerSecretConfig, Pinning, PipelinePlacement,
            SETTINGS, SaslLogin, ServerConfig, Setting, SettingFlag, TlsError, TlsFiles,
            TlsSettings, is_open, is_toml, jaas, java_properties, mistake, read, settings_table,
        };
    }
    pub mod files {
        #[doc(hidden)]
        pub use falconer_runtime::os::files::ReadOnlyDisk as ReadOnly;
        pub use falconer_runtime::os::files::{
            DataFile, FileDisk, FilesError, INITIALIZE, ReadOnlyDisk, outside_quarantine,
        };
    }
    pub mod gssapi {
        pub use falconer_auth::gssapi::{GssAcceptor, GssCredential, GssInitiator};
        #[doc(hidden)]
        pub use falconer_auth::gssapi::{
            GssAcceptor as Acceptor, GssCredential as Keys, GssInitiator as Initiator,
        };
    }
    pub mod links {
        pub use falconer_runtime::links::{
            DurableClusterState, LinkFailureKind, LinkFailureSource, LinkFailureThrottle,
            PeerAddress, PeerConnector, PeerConnectorConfig, PeerConnectorError, PeerCredentials,
            PeerLink, SharedClusterState, SharedPeerCredentials,
        };
        #[doc(hidden)]
        pub use falconer_runtime::links::{
            DurableClusterState as Standing, LinkFailureKind as Kind, LinkFailureSource as About,
            LinkFailureThrottle as Complaints, PeerConnector as Links,
            PeerConnectorConfig as LinksConfig, PeerConnectorError as LinksError,
            PeerCredentials as Credentials, PeerLink as Link, SharedClusterState as Identity,
            SharedPeerCredentials as Current,
        };
    }
    pub mod mesh {
        #[doc(hidden)]
        pub use falconer_runtime::mesh::SleepFlag as Sleep;
        pub use falconer_runtime::mesh::{
            ByteConsumer, ByteProducer, SleepFlag, SlotConsumer, SlotProducer, byte_ring, slot_ring,
        };
    }
    pub mod peers {
        #[doc(hidden)]
        pub use falconer_runtime::peers::PeerLinkDriver as Peers;
        pub use falconer_runtime::peers::PeerLinkDriver;
    }
    pub mod ring {
        pub use falconer_runtime::ring::{
            EVENTS_MAX, IoBackend, IoEvent, IoRing, PIECES_MAX, RECEIVE_BUFFER_BYTES,
            RECEIVE_BUFFERS, ReceivedBuffer, SendBuffer, SocketToken, Uring, WRITES_MAX,
            WriteCompletion, WriteTarget,
        };
        #[doc(hidden)]
        pub use falconer_runtime::ring::{
            IoBackend as Host, IoEvent as Event, IoRing as Ring, ReceivedBuffer as Filled,
            SendBuffer as Piece, SocketToken as Token, WriteCompletion as Written,
            WriteTarget as Target,
        };
    }
}

pub mod sim {
    pub use falconer_sim::{damage, invariants, mutants, recipes, server_list};
    pub mod ask {
        #[doc(hidden)]
        pub use falconer_sim::ask::{ReconfigSpec as Wish, SimNodeData as Data, SimRequest as Ask};
        pub use falconer_sim::ask::{
            ReconfigSpec, SimNodeData, SimRequest, WatchLists, write_multi_header,
        };
    }
    pub mod checker {
        pub use falconer_sim::checker::{
            CheckCounts, CheckedConnId, CheckedFrame, CheckedHandshake, CheckerSettings,
            ClientChecker, ConnKey, SimHandshake,
        };
        #[doc(hidden)]
        pub use falconer_sim::checker::{
            CheckCounts as Judged, CheckedConnId as Link, CheckedFrame as Heard,
            CheckedHandshake as Welcome, CheckerSettings as Settings, ClientChecker as Checker,
            SimHandshake as Hello,
        };
    }
    pub mod client {
        pub use falconer_sim::client::{SimClient, SimClientStats};
        #[doc(hidden)]
        pub use falconer_sim::client::{SimClient as Client, SimClientStats as Tally};
    }
    pub mod disk {
        #[doc(hidden)]
        pub use falconer_core::testing::disk::DiskFault as Fault;
        pub use falconer_core::testing::disk::{DiskFault, POWER_OFF, SimDisk, SimFile};
    }
    pub mod ghost {
        #[doc(hidden)]
        pub use falconer_sim::invariants::InvariantChecker as Ghost;
        pub use falconer_sim::invariants::InvariantChecker;
    }
    pub mod lies {
        #[doc(hidden)]
        pub use falconer_sim::lies::ProtocolFacts as Known;
        pub use falconer_sim::lies::{ProtocolFacts, invent, invent_history};
    }
    pub mod linear {
        #[doc(hidden)]
        pub use falconer_sim::linear::{
            LinearizabilityVerdict as Verdict, RegisterCall as Call, RegisterOp as Op,
            RegisterOpId as Token, RegisterReply as Reply,
        };
        pub use falconer_sim::linear::{
            LinearizabilityVerdict, RegisterCall, RegisterOp, RegisterOpId, RegisterReply,
            Registers, check,
        };
    }
    pub mod links {
        #[doc(hidden)]
        pub use falconer_sim::links::SimPeerLinks as PeerLinks;
        pub use falconer_sim::links::SimPeerLinks;
    }
    pub mod machine {
        pub use falconer_sim::machine::{MachineClock, SimMachine};
        #[doc(hidden)]
        pub use falconer_sim::machine::{MachineClock as Clock, SimMachine as Machine};
    }
    pub mod model {
        pub use falconer_sim::model::{
            AclList, Ids, Model, ModelChange, ModelOutcome, ModelRequestContext, ModelSession,
            WatchTrigger, WatchTriggerKind, access, old_tree, parent,
        };
        #[doc(hidden)]
        pub use falconer_sim::model::{
            ModelChange as Change, ModelOutcome as Outcome, ModelRequestContext as Asker,
            ModelSession as Session, WatchTrigger as Notice, WatchTriggerKind as NoticeKind,
        };
    }
    pub mod net {
        #[doc(hidden)]
        pub use falconer_sim::net::SimNetwork as Net;
        pub use falconer_sim::net::SimNetwork;
    }
    pub mod plan {
        pub use falconer_sim::plan::{FlipSite, SimFault, SimPlan, WorkloadFocus};
        #[doc(hidden)]
        pub use falconer_sim::plan::{SimFault as Fault, SimPlan as Plan, WorkloadFocus as Focus};
    }
    pub mod process {
        #[doc(hidden)]
        pub use falconer_sim::process::{
            PendingLogWrite as Write, ProcessEffect as Out, ProcessSettings as Settings,
            SimProcess as Process, SimShard as Shard, SimThread as Thread, ThreadNotice as Notice,
        };
        pub use falconer_sim::process::{
            PendingLogWrite, ProcessEffect, ProcessSettings, SimProcess, SimShard, SimThread,
            ThreadNotice, waiting_config,
        };
    }
    pub mod random {
        #[doc(hidden)]
        pub use falconer_core::testing::random::SimRng as Dice;
        pub use falconer_core::testing::random::SimRng;
    }
    pub mod regressions {
        #[doc(hidden)]
        pub use falconer_sim::regressions::RegressionFileError as BadRegression;
        pub use falconer_sim::regressions::{DIRECTORY, Regression, RegressionFileError, all};
    }
    pub mod scenario {
        #[doc(hidden)]
        pub use falconer_sim::scenario::Scenario as Story;
        pub use falconer_sim::scenario::{STORIES, Scenario};
    }
    pub mod workload {
        pub use falconer_sim::workload::{RequestClass, RequestMix};
        #[doc(hidden)]
        pub use falconer_sim::workload::{RequestClass as Class, RequestMix as Swarm};
    }
    pub mod world {
        #[doc(hidden)]
        pub use falconer_sim::world::SimReport as Report;
        pub use falconer_sim::world::{SimReport, World, run};
    }
}

pub mod survey {
    #[doc(hidden)]
    pub use falconer_runtime::compat::survey::SurveyOptions as Manner;
    pub use falconer_runtime::compat::survey::{
        Survey, SurveyOptions, ask_others, complete, connect, describe_error, four_letters,
        listed_address, port_of, status, survey,
    };
}
