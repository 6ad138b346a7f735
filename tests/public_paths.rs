//! Every public path of release 0.1.0. This file compiles only while all of them exist.

#![allow(unused_imports)]

mod in_root {
    use falconer::{
        admin, cli, client, config, limits, log, logging, mark, marks, members, mutant, peer,
        pipeline, runtime, server, sim, survey, timing, tls, tree, watch, wire, zab, zookeeper,
    };
}
mod in_limits {
    use falconer::limits::{
        ACL_BYTES_MAX, ACL_ENTRIES_MAX, ARREARS_BYTES_MAX, BATCH_BYTES_POOLED, BATCH_TXNS_MAX,
        BLOCK_BYTES, COMMIT_RING_SLOTS, DISK_LAG_BYTES_MAX, DOWN_RING_SLOTS,
        EPHEMERALS_PER_SESSION_MAX, EVENT_BYTES_MAX, EXPIRED_NODES_PER_TURN, FEED_BYTES,
        FORWARDED_BYTES_MAX, FRAME_BYTES_CEILING, FRAME_BYTES_MAX, GATHERED_BYTES_MAX,
        HANDSHAKE_BYTES_MAX, HANDSHAKE_TIMEOUT_MS, HELD_BYTES_MAX, IDENTITIES_ALL_BYTES_MAX,
        IDENTITIES_BYTES_MAX, INPUT_SLACK_BYTES, KERBEROS_TOKENS_MAX, LARGE_STEP_NODES,
        LENT_WORK_MAX, MULTI_OPS_MAX, MULTI_READ_BYTES_MAX, ORDERED_WORK_MAX, OUTPUT_BYTES_MAX,
        PAGE_BYTES_MAX, PARKED_BYTES_MAX, PEER_FRAME_BYTES_MAX, PEER_HANDSHAKES_MAX,
        PEER_HANDSHAKES_PER_ADDRESS_MAX, PEER_QUEUE_BYTES_MAX, PEER_READ_AHEAD_BYTES,
        PEER_RECORDS_BYTES, PEER_WINDOW_BYTES, PENDING_REQUESTS_MAX, PROPOSED_BYTES_MAX,
        QUEUED_BYTES_MAX, READ_WORK_MAX, REMOVE_NODES_MAX, SASL_TOKEN_BYTES_MAX, SEGMENT_BYTES,
        SESSIONS_MAX, SESSIONS_PER_ADDRESS_MAX, SET_WATCHES_BYTES_MAX, SHARDS_MAX, SMALL_SHARE,
        SNAPSHOT_CHUNK_BYTES, SUBMIT_RING_BYTES, SUBMITS_BYTES_MAX, TURN_WORK_MAX, TXN_BYTES_MAX,
        UNPARSED_BYTES_MAX, URGENT_EVENT_WORK_MAX, WATCH_BYTES_MAX, WATCH_BYTES_PER_CONNECTION_MAX,
        WATCHES_PER_CONNECTION_MAX, WATCHES_PER_SHARD_MAX, WRITE_WORK_MAX,
    };
}
mod in_members {
    use falconer::members::{BadMembers, IDS, Member, Members, Place};
}
mod in_marks {
    use falconer::marks::{PRESENT, activate, hit, is_active, take_hits};
}
mod in_timing {
    use falconer::timing::{Answers, Latency, Sizes, Stage, Times};
}
mod in_wire {
    use falconer::wire::{
        acl_text, aligned, archived, batch, code, create_mode, extension, jute, operation,
        raw_batch, record, request, response, text, txn, version, zxid,
    };
}
mod in_wire_acl_text {
    use falconer::wire::acl_text::{Encoded, encoded, entry_text, text};
}
mod in_wire_aligned {
    use falconer::wire::aligned::AlignedBuf;
}
mod in_wire_archived {
    use falconer::wire::archived::{Scratch, check, write};
}
mod in_wire_batch {
    use falconer::wire::batch::{
        BODY_START, BadBatch, Batch, BatchBuilder, FORMAT, Full, HEADER_BYTES, Header,
        LOCAL_HEADER_BYTES, MAGIC, Position,
    };
}
mod in_wire_code {
    use falconer::wire::code::{ArchivedCode, Code, CodeResolver};
}
mod in_wire_create_mode {
    use falconer::wire::create_mode::CreateMode;
}
mod in_wire_extension {
    use falconer::wire::extension::{Extension, Filter, Page, opcode};
}
mod in_wire_extension_opcode {
    use falconer::wire::extension::opcode::{
        CHECK_NOT_EXISTS, CHECK_STAT, CHILDREN_PAGE, CREATE_IF_NOT_EXISTS, FILTERED_LIST, LEAD,
        LIST_WITH_STATS_AND_DATA, REMOVE_RECURSIVE, REPLACE, TRY_REMOVE, in_multi, in_multi_read,
        is_write,
    };
}
mod in_wire_jute {
    use falconer::wire::jute::{
        Malformed, Reader, write_bool, write_buffer, write_i32, write_i64, write_string,
    };
}
mod in_wire_operation {
    use falconer::wire::operation::Operation;
}
mod in_wire_raw_batch {
    use falconer::wire::raw_batch::RawBatch;
}
mod in_wire_record {
    use falconer::wire::record::{
        Acl, ConnectRequest, ConnectResponse, Id, STATE_SYNC_CONNECTED, Stat, event, xid,
    };
}
mod in_wire_record_xid {
    use falconer::wire::record::xid::{AUTH, NOTIFICATION, PING, SET_WATCHES};
}
mod in_wire_record_event {
    use falconer::wire::record::event::{
        NODE_CHILDREN_CHANGED, NODE_CREATED, NODE_DATA_CHANGED, NODE_DELETED,
    };
}
mod in_wire_request {
    use falconer::wire::request::{
        AclList, Create, DecodeError, MultiOps, OPEN_ACL, Reconfig, Request, SetWatches,
        StringList, WatchCursor, WatchList, leading_path, opcode,
    };
}
mod in_wire_request_opcode {
    use falconer::wire::request::opcode::{
        ADD_WATCH, AUTH, CHECK, CHECK_WATCHES, CLOSE_SESSION, CREATE, CREATE_CONTAINER, CREATE_TTL,
        CREATE2, DELETE, EXISTS, GET_ACL, GET_ALL_CHILDREN_NUMBER, GET_CHILDREN, GET_CHILDREN2,
        GET_DATA, GET_EPHEMERALS, MULTI, MULTI_READ, PING, RECONFIG, REMOVE_WATCHES, SASL, SET_ACL,
        SET_DATA, SET_WATCHES, SET_WATCHES2, SYNC, WHO_AM_I, short_name,
    };
}
mod in_wire_response {
    use falconer::wire::response::{
        OpResponse, ReplyHeader, Response, WatchEvent, begin_reply, connect, end_frame, error_of,
        multi_end, multi_error, multi_header, multi_refused, reply, watch_event,
    };
}
mod in_wire_text {
    use falconer::wire::text::of;
}
mod in_wire_txn {
    use falconer::wire::txn::{
        AclRef, AclRefResolver, ArchivedAclRef, ArchivedChange, ArchivedOp, ArchivedOrigin,
        ArchivedTxn, Change, ChangeResolver, Op, OpResolver, Origin, OriginResolver, Txn,
        TxnResolver,
    };
}
mod in_wire_version {
    use falconer::wire::version::{IDENTITIES_AND_TREES, NEWEST, OLDEST, RELAYS};
}
mod in_wire_zxid {
    use falconer::wire::zxid::{ArchivedZxid, Zxid, ZxidResolver};
}
mod in_tree {
    use falconer::tree::{
        AclId, Applied, ChangeKind, Changed, Found, NodeRef, OpResult, PERMS_ALL,
        PREFETCHED_TOGETHER, Quota, Session, State, Track, View, Want, owner, path, replacement,
        snapshot,
    };
}
mod in_tree_owner {
    use falconer::tree::owner::{CONTAINER, Owner, TTL_MS_MAX};
}
mod in_tree_path {
    use falconer::tree::path::{
        CONFIG, ROOT, hash, is_special, is_within, levels, name, parent, sequential_suffix,
        validate, weight,
    };
}
mod in_tree_replacement {
    use falconer::tree::replacement::PARTS;
}
mod in_tree_snapshot {
    use falconer::tree::snapshot::{
        BadSnapshot, Loader, NodeRecord, VERSION, Walk, encode_acl, encode_end, encode_head,
        encode_session,
    };
}
mod in_watch {
    use falconer::watch::{
        Audience, DataWatches, Event, Interest, Search, WatchKind, WatchPlace, WatcherType,
        Watches, watch_bytes,
    };
}
mod in_log {
    use falconer::log::{
        Effect, Failure, Frame, Job, Journal, LogConfig, OpId, Promise, Seen, disk, feed, incoming,
        inspect, journal, loss, mend, outgoing, recovery, segment, snapshot, space, superblock,
    };
}
mod in_log_disk {
    use falconer::log::disk::{Disk, Errno};
}
mod in_log_feed {
    use falconer::log::feed::{FeedError, ReaderMap, read};
}
mod in_log_incoming {
    use falconer::log::incoming::IncomingSnapshot;
}
mod in_log_inspect {
    use falconer::log::inspect::{Item, segment};
}
mod in_log_journal {
    use falconer::log::journal::{Effect, Failure, Frame, Journal, OpId};
}
mod in_log_loss {
    use falconer::log::loss::{Loss, describe_loss};
}
mod in_log_mend {
    use falconer::log::mend::{Hole, Missing, fill, find, open};
}
mod in_log_outgoing {
    use falconer::log::outgoing::OutgoingSnapshots;
}
mod in_log_recovery {
    use falconer::log::recovery::{
        Corruption, Format, Recovered, RecoveryError, SLOTS_AT_FORMAT, format,
        format_with_snapshot, inspect, named_snapshot, open, open_as, prepare, unformat,
    };
}
mod in_log_segment {
    use falconer::log::segment::{
        FIRST_FRAME, LocalHeader, Place, SEGMENT_BYTES_MIN, SEGMENT_BYTES_SERVING_MIN, SLOTS_MAX,
        SegmentHeader, file_name, prepare, prepare_slice, slot_of,
    };
}
mod in_log_snapshot {
    use falconer::log::snapshot::{
        BadSnapshot, CHUNK_BYTES_MAX, Encoder, SnapshotFile, SnapshotPointer, describe, file_name,
        read, zxid_of,
    };
}
mod in_log_space {
    use falconer::log::space::LogConfig;
}
mod in_log_superblock {
    use falconer::log::superblock::{
        BadSuperblock, COPIES, FILE_NAME, FILES, Promise, SEEN_MAX, Seen, Superblock,
    };
}
mod in_peer {
    use falconer::peer::{
        BadFrame, Established, Frame, HANDSHAKE_BYTES_MAX, Handshake, Introduction, MAC_BYTES,
        PING, Receiver, Refusal, Room, Seal, Secret, SessionKeys, Told, Within, frame_around,
    };
}
mod in_tls {
    use falconer::tls::{
        Acceptor, BadCertificate, BadStore, BadTls, Certificate, Channel, Clients, Failed, LinkTls,
        Onlooker, Policy, Session, Shown, Store, check_chain, client_config, der, is_for,
        is_not_tls, meaning, name, read_store,
    };
}
mod in_tls_der {
    use falconer::tls::der::{Reader, Value, tag};
}
mod in_tls_der_tag {
    use falconer::tls::der::tag::{
        BIT_STRING, BMP_STRING, BOOLEAN, GENERAL_STRING, GENERALIZED_TIME, IA5_STRING, INTEGER,
        OCTET_STRING, OID, PRINTABLE_STRING, SEQUENCE, SET, TELETEX_STRING, UTC_TIME, UTF8_STRING,
        context,
    };
}
mod in_tls_name {
    use falconer::tls::name::{is_name, text};
}
mod in_zab {
    use falconer::zab::{
        Change, Effect, HandOver, LearnerFigures, Standing, Start, Zab, ZabConfig, electorate,
        message, plan, positions, quorum, witness,
    };
}
mod in_zab_electorate {
    use falconer::zab::electorate::{List, members_in};
}
mod in_zab_message {
    use falconer::zab::message::{
        AnswerCode, BadMessage, Message, Outgoing, Sync, Term, frame_len,
    };
}
mod in_zab_plan {
    use falconer::zab::plan::{Plan, plan};
}
mod in_zab_positions {
    use falconer::zab::positions::Positions;
}
mod in_zab_quorum {
    use falconer::zab::quorum::{Ensemble, Voter};
}
mod in_zab_witness {
    use falconer::zab::witness::Seen;
}
mod in_zookeeper {
    use falconer::zookeeper::{
        Barrier, Broken, Checked, Compression, Contents, Damage, Doubt, Failure, Fault, FileAcl,
        FileNode, FileOp, Files, Follower, History, Input, Mark, Open, Packet, Phase, Records,
        Right, Step, Switch, TakeOver, Tree, Txn, TxnLog, VERSION_DIR, Vow, alone, answer,
        election, entry, last_zxid, load, packet, password, read_snapshot, read_streamed, refusal,
        snapshot_name, write_snapshot, write_streamed,
    };
}
mod in_zookeeper_election {
    use falconer::zookeeper::election::{Greeting, Leader, notification, read_notification};
}
mod in_zookeeper_packet {
    use falconer::zookeeper::packet::{
        Packet, Said, ack, ack_epoch, committed, follower_info, leader_info, new_leader, ping,
        pong, request, revalidated, snap, synced, up_to_date,
    };
}
mod in_pipeline {
    use falconer::pipeline::{
        auth, bounds, committed, conn, deadlines, digest, guesses, identities, kerberos, learners,
        message, meter, node, overlay, prepare, principals, quota, rates, reads, replica, sampler,
        sasl, schemes, work,
    };
}
mod in_pipeline_auth {
    use falconer::pipeline::auth::{
        AuthConfig, BadAcl, acl_bytes, authenticate, claims_super, digest_id, fix_acl, is_open,
        is_owner, perm, permits, redacted, same_secret, stored_bytes,
    };
}
mod in_pipeline_auth_perm {
    use falconer::pipeline::auth::perm::{ADMIN, ALL, CREATE, DELETE, READ, WRITE};
}
mod in_pipeline_bounds {
    use falconer::pipeline::bounds::Bounds;
}
mod in_pipeline_committed {
    use falconer::pipeline::committed::{BatchTimes, Change, Committed, Step};
}
mod in_pipeline_conn {
    use falconer::pipeline::conn::{
        Conn, ConnFigures, Connect, Frame, Login, Pending, Phase, Submitted, Token, WordArgument,
    };
}
mod in_pipeline_deadlines {
    use falconer::pipeline::deadlines::{Deadlines, Holder};
}
mod in_pipeline_digest {
    use falconer::pipeline::digest::{Algorithm, DEFAULT};
}
mod in_pipeline_guesses {
    use falconer::pipeline::guesses::Guesses;
}
mod in_pipeline_identities {
    use falconer::pipeline::identities::{Identities, Verdicts};
}
mod in_pipeline_kerberos {
    use falconer::pipeline::kerberos::{Exchange, FIRST_BYTE, Mechanism, NO_PROTECTION, Step};
}
mod in_pipeline_learners {
    use falconer::pipeline::learners::{Effect, Learners, LearnersConfig};
}
mod in_pipeline_message {
    use falconer::pipeline::message::{
        Answer, ConnId, Down, Local, Submit, Terms, Up, goes_up, next_record, op,
    };
}
mod in_pipeline_message_op {
    use falconer::pipeline::message::op::{ATTACH_SESSION, BARRIER, CREATE_SESSION, FORGET, LEADS};
}
mod in_pipeline_meter {
    use falconer::pipeline::meter::{COUNTS, Meter};
}
mod in_pipeline_node {
    use falconer::pipeline::node::{
        Check, Checked, LocalConfig, MembersConfig, Node, NodeConfig, NodeEffect, NodeFigures,
        ReapConfig, WaitingConfig, Waits,
    };
}
mod in_pipeline_overlay {
    use falconer::pipeline::overlay::{AclView, NodeView, Overlay};
}
mod in_pipeline_prepare {
    use falconer::pipeline::prepare::{Asker, Decision, Planned, Prepare, PrepareConfig};
}
mod in_pipeline_principals {
    use falconer::pipeline::principals::{Naming, is_id};
}
mod in_pipeline_quota {
    use falconer::pipeline::quota::{Freed, Growth, Quotas};
}
mod in_pipeline_rates {
    use falconer::pipeline::rates::{Rate, Rates, Whose};
}
mod in_pipeline_reads {
    use falconer::pipeline::reads::{After, Listed, Reads, TooMany};
}
mod in_pipeline_replica {
    use falconer::pipeline::replica::{
        Action, Census, CreditPool, LongRead, LongReply, Replica, ReplicaConfig, ShardFigures,
        SomeWatch, WatchPage, Watcher,
    };
}
mod in_pipeline_sampler {
    use falconer::pipeline::sampler::{Sample, Sampler, SlowRequest, path_of, shortened};
}
mod in_pipeline_sasl {
    use falconer::pipeline::sasl::{Challenge, Users, respond, user_of};
}
mod in_pipeline_schemes {
    use falconer::pipeline::schemes::{OPERATOR, Schemes};
}
mod in_pipeline_work {
    use falconer::pipeline::work::{
        ACL_ENTRY, BYTE_DECODED, BYTE_WRITTEN, CHILD, EVENT, IDENTITIES_BYTE, LEVEL, LOOKUP, NAME,
        NODE, REQUEST, WATCH, WATCH_BYTE, WRITE, held_reply_bytes, may_take, nodes_asked,
        nodes_of_steps, of_write, reply_bytes, weight_owned,
    };
}
mod in_server {
    use falconer::server::{
        ANSWERS_MS, Arrivals, BackupSource, Effect, LoadError, Now, Order, PeerNews, Pipeline,
        PipelineConfig, Tiding, Timeline, Tree, load_snapshot, load_state, replay, solo, work,
    };
}
mod in_server_solo {
    use falconer::server::solo::{Client, Config, Server};
}
mod in_server_work {
    use falconer::server::work::{Cut, Done, Lane, Task, Unreliable, Worker};
}
mod in_admin {
    use falconer::admin::{
        Certificate, ConnectionStats, EnsembleSettings, Host, LastSnapshot, Latency, Learner,
        LimitFigures, Lists, Loading, Log, MemoryParts, Mode, Replication, ServerStats,
        SessionStats, Settings, Traffic, VERSION, api, changes, commands, date, dump, findings,
        fourletter, history, membership, metrics, sessions, status, top, web,
    };
}
mod in_admin_api {
    use falconer::admin::api::{
        Charts, Lookup, Told, WATCHERS_MAX, Watcher, Watchers, Whole, ensemble,
    };
}
mod in_admin_changes {
    use falconer::admin::changes::Change;
}
mod in_admin_commands {
    use falconer::admin::commands::{Command, Wanted, failed, index, percentage, restored, shed};
}
mod in_admin_date {
    use falconer::admin::date::{build_date, date, log_date};
}
mod in_admin_findings {
    use falconer::admin::findings::{Finding, Seen, Severity, findings, health, verdict};
}
mod in_admin_fourletter {
    use falconer::admin::fourletter::{
        HISTORY, OWN, SESSIONS, STATUS, TOP, TRACE_MASK, WATCHERS, Whitelist, answer,
        argument_bytes, path_argument, path_of,
    };
}
mod in_admin_history {
    use falconer::admin::history::{History, MINUTE_MS, Point, TICK_MS, Totals, Window, Windows};
}
mod in_admin_membership {
    use falconer::admin::membership::{ListedServer, servers};
}
mod in_admin_metrics {
    use falconer::admin::metrics::{
        Metric, OWN_PREFIX, Value, all, java_double, plain, prometheus,
    };
}
mod in_admin_sessions {
    use falconer::admin::sessions::{Connected, Sessions};
}
mod in_admin_status {
    use falconer::admin::status::{Disk, LearnerStatus, Memory, Recent, ServerStatus};
}
mod in_admin_top {
    use falconer::admin::top::{Asked, Heaviest, Namespace, Share, Slow, Stages, Top};
}
mod in_admin_web {
    use falconer::admin::web::{Answer, Asset, Download, Page, ensemble};
}
mod in_cli {
    use falconer::cli::{
        Arguments, BackupCommand, Certs, Client, Command, Completions, Doctor, Elect, Ensemble,
        Exchange, Exit, Export, Import, Lock, Man, Member, Mirror, Queue, Recover, Serve, Settings,
        Shell, Status, Takeover, Tls, TlsCommand, TopArguments, Watch, backup, certs, completions,
        doctor, ensemble, export, hold, import, man, mirror, print, recover, run, shell, status,
        takeover, tls, top,
    };
}
mod in_cli_doctor {
    use falconer::cli::doctor::{Doctor, durable_writes, run};
}
mod in_client {
    use falconer::client::{
        Event, Pending, ProtocolError, REPLY_BYTES_MAX, Reply, Session, Ticket,
    };
}
mod in_config {
    use falconer::config::{
        Admin, Audit, Auth, Client, Config, ConfigError, Container, Data, DigestAuth,
        EnsembleConfig, Features, Flag, Learners, Limits, LinkFiles, Links, Loaded, Log, LogFormat,
        Login, Metrics, Password, Pinning, Pipeline, Place, Replication, Runtime, SETTINGS, Sasl,
        Secret, Server, ServerConfig, Session, Setting, Sources, Threads, Tls, TlsError, TlsFiles,
        is_open, is_toml, jaas, java_properties, load, mistake, read, settings_table,
    };
}
mod in_config_jaas {
    use falconer::config::jaas::{BadJaas, Login, Logins, Service, client_login, logins};
}
mod in_logging {
    use falconer::logging::{change, say, say_why, start, tell};
}
mod in_runtime {
    use falconer::runtime::{
        Bell, EPOLL_COST, Limit, Placements, ProbeError, StartError, Topology, commit_ring,
        die_with_parent, files, gssapi, hash_seed, links, locked_memory, mesh, open_files, peers,
        probe, raise_open_files, ring, send_signal, serve, use_small_pages,
    };
}
mod in_runtime_commit_ring {
    use falconer::runtime::commit_ring::{CommitProducer, CommitReader, commit_ring};
}
mod in_runtime_files {
    use falconer::runtime::files::{DataFile, FileDisk, FilesError, INITIALIZE, ReadOnly};
}
mod in_runtime_gssapi {
    use falconer::runtime::gssapi::{Acceptor, Initiator, Keys};
}
mod in_runtime_links {
    use falconer::runtime::links::{
        About, Complaints, Credentials, Current, Identity, Kind, Link, Links, LinksConfig,
        LinksError, PeerAddress, Standing,
    };
}
mod in_runtime_mesh {
    use falconer::runtime::mesh::{
        ByteConsumer, ByteProducer, Sleep, SlotConsumer, SlotProducer, byte_ring, slot_ring,
    };
}
mod in_runtime_peers {
    use falconer::runtime::peers::Peers;
}
mod in_runtime_ring {
    use falconer::runtime::ring::{
        EVENTS_MAX, Event, Filled, Host, PIECES_MAX, Piece, RECEIVE_BUFFER_BYTES, RECEIVE_BUFFERS,
        Ring, Target, Token, Uring, WRITES_MAX, Written,
    };
}
mod in_sim {
    use falconer::sim::{
        ask, checker, client, damage, disk, ghost, lies, linear, links, machine, model, mutants,
        net, plan, process, random, recipes, regressions, scenario, workload, world,
    };
}
mod in_sim_ask {
    use falconer::sim::ask::{Ask, Data, WatchLists, Wish, write_multi_header};
}
mod in_sim_checker {
    use falconer::sim::checker::{Checker, ConnKey, Heard, Hello, Judged, Link, Settings, Welcome};
}
mod in_sim_client {
    use falconer::sim::client::{Client, Tally};
}
mod in_sim_damage {
    use falconer::sim::damage::{lose_log, misdirect, rot, rot_snapshot};
}
mod in_sim_disk {
    use falconer::sim::disk::{Fault, POWER_OFF, SimDisk, SimFile};
}
mod in_sim_ghost {
    use falconer::sim::ghost::Ghost;
}
mod in_sim_lies {
    use falconer::sim::lies::{Known, invent, invent_history};
}
mod in_sim_linear {
    use falconer::sim::linear::{Call, Op, Registers, Reply, Token, Verdict, check};
}
mod in_sim_links {
    use falconer::sim::links::PeerLinks;
}
mod in_sim_machine {
    use falconer::sim::machine::{Clock, Machine};
}
mod in_sim_model {
    use falconer::sim::model::{
        AclList, Asker, Change, Ids, Model, Notice, NoticeKind, Outcome, Session, access, old_tree,
        parent,
    };
}
mod in_sim_model_access {
    use falconer::sim::model::access::{
        ADMIN, CREATE, DELETE, READ, SUPER, WRITE, authenticated, digest_id, is_super, permits,
        shown, stored,
    };
}
mod in_sim_model_old_tree {
    use falconer::sim::model::old_tree::records;
}
mod in_sim_mutants {
    use falconer::sim::mutants::{MUTANTS, NOTICED_BY};
}
mod in_sim_net {
    use falconer::sim::net::Net;
}
mod in_sim_plan {
    use falconer::sim::plan::{Fault, Focus, Plan};
}
mod in_sim_process {
    use falconer::sim::process::{
        Notice, Out, Process, Settings, Shard, Thread, Write, waiting_config,
    };
}
mod in_sim_random {
    use falconer::sim::random::Dice;
}
mod in_sim_recipes {
    use falconer::sim::recipes::{Recipe, Recipes};
}
mod in_sim_regressions {
    use falconer::sim::regressions::{BadRegression, DIRECTORY, Regression, all};
}
mod in_sim_scenario {
    use falconer::sim::scenario::{STORIES, Story};
}
mod in_sim_workload {
    use falconer::sim::workload::{Class, Swarm};
}
mod in_sim_world {
    use falconer::sim::world::{Report, World, run};
}
mod in_survey {
    use falconer::survey::{
        Manner, Survey, ask_others, complete, four_letters, listed_address, survey,
    };
}

// A field cannot have an alias, so it keeps its name.
const _: fn(u16) -> falconer::zab::message::Message<'static> =
    |heir| falconer::zab::message::Message::StepDown { heir };
