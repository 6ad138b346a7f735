//! Tests of requests ordered by a remote leader: three sequencers without shards, with instant
//! links and disks. Elections are tested in `zab` and the simulator.

use super::*;
use crate::InlineTree;
use falconer_core::acl::identities::Identities;
use falconer_core::conn_id::ConnId;
use falconer_core::handoff::message::{
    FromSequencer, LocalSessionInfo, SequencerResponse, SessionParams, SubmitRequest, ToSequencer,
    op,
};
use falconer_core::sequencer::SequencerMessage;
use falconer_core::sequencer::{Sequencer, SequencerEffect};
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::extension::opcode::LEAD;
use falconer_wire::limits::LARGE_STEP_NODES;
use falconer_wire::link_version;
use falconer_wire::record::AuthId;
use falconer_wire::request::AclList;
use falconer_wire::zxid::Zxid;
use falconer_zab::message::EncodedPeerMessage;
use falconer_zab::quorum::Ensemble;
use falconer_zab::{RoleStatus, ZabCompletion, ZabConfig, ZabEffect, ZabStartState};
use std::collections::BTreeMap;
use std::sync::Arc;

struct TestMember {
    sequencer: Sequencer,
    state: InlineTree,
    generation: u32,
    answers: Vec<(ConnId, SequencerResponse)>,
}

struct TestEnsemble {
    members: BTreeMap<u16, TestMember>,
    now_ms: u64,
    /// Partitioned from all other servers.
    cut: u16,
    /// The server whose log takes no batch.
    hung: u16,
    /// See `Journal::assured_bytes`.
    assured_bytes: usize,
}

/// A client connection on some server's shard, and its number of requests.
struct TestClient {
    server: u16,
    shard: u16,
    conn: ConnId,
    requests: u32,
}

fn requester(server: u16, shard: u16) -> TestClient {
    TestClient {
        server,
        shard,
        conn: ConnId::new(u32::from(shard), 1),
        requests: 0,
    }
}

fn encoded(name: &str) -> Vec<u8> {
    let scheme = if name == "super" { name } else { "digest" };
    Identities::new(vec![AuthId {
        scheme: scheme.into(),
        id: name.into(),
    }])
    .encoded()
    .to_vec()
}

impl TestEnsemble {
    /// Starts the ensemble with server 3 as the leader.
    fn new() -> TestEnsemble {
        TestEnsemble::with(LocalSessionConfig::default())
    }

    fn with(local: LocalSessionConfig) -> TestEnsemble {
        let member = |id: u16| {
            let zab = ZabConfig::new(id, Ensemble::majority(1..=3, []));
            let mut config = SequencerConfig {
                zab,
                local,
                ..SequencerConfig::alone(id, 2)
            };
            config.prepare.auth.digest_enabled = true;
            let sequencer = Sequencer::new(config, ZabStartState::fresh(7), Arc::default(), 0);
            (
                id,
                TestMember {
                    sequencer,
                    state: InlineTree::new(TreeState::new(false), 1, id),
                    generation: 0,
                    answers: Vec::new(),
                },
            )
        };
        let mut ensemble = TestEnsemble {
            members: (1..=3).map(member).collect(),
            now_ms: 0,
            cut: 0,
            hung: 0,
            assured_bytes: usize::MAX,
        };
        for (id, member) in &mut ensemble.members {
            for peer in (1..=3).filter(|peer| peer != id) {
                member.sequencer.peer_up(peer, link_version::CURRENT, 0);
            }
        }
        ensemble.wait_for_leader(3);
        ensemble
    }

    /// Only this server can win, because the others stay silent until it asks for their votes.
    fn wait_for_leader(&mut self, leader: u16) {
        for _ in 0..1000 {
            self.now_ms += 10;
            let leads = matches!(
                self.members[&leader].sequencer.zab().role_status(),
                RoleStatus::Leading { .. }
            );
            for id in (1..=3).filter(|id| leads || *id == leader) {
                let member = self.members.get_mut(&id).unwrap();
                member
                    .state
                    .tick(&mut member.sequencer, self.now_ms, 1_000_000);
            }
            self.settle();
            if self
                .members
                .iter()
                .all(|(id, member)| *id == self.cut || member.sequencer.serves())
            {
                return assert!(matches!(
                    self.members[&leader].sequencer.zab().role_status(),
                    RoleStatus::Leading { .. }
                ));
            }
        }
        panic!("server {leader} was not elected");
    }

    fn settle(&mut self) {
        for _ in 0..100 {
            for id in 1..=3 {
                self.turn(id);
            }
        }
    }

    fn turn(&mut self, id: u16) {
        let now_ms = self.now_ms;
        let TestMember {
            sequencer, state, ..
        } = self.members.get_mut(&id).unwrap();
        state.report_to(sequencer, now_ms, 1_000_000);
        state.execute(sequencer, id != self.hung);
        while id != self.hung
            && let Some(batch) = sequencer.next_batch()
        {
            let batch = Arc::new(batch);
            sequencer.on_appended(batch.clone(), now_ms);
            sequencer.on_durable(batch.position(), now_ms);
        }
        sequencer.commit_ahead_of_log(self.assured_bytes, now_ms);
        sequencer.flush(now_ms);
        if id == self.hung {
            sequencer.assert_invariants();
        }
        while let Some(effect) = self.members.get_mut(&id).unwrap().sequencer.next_effect() {
            self.effect(id, effect);
        }
    }

    fn effect(&mut self, id: u16, effect: SequencerEffect) {
        let TestMember {
            sequencer,
            state,
            generation,
            answers,
        } = self.members.get_mut(&id).unwrap();
        match effect {
            SequencerEffect::Publish(batch) => drop(state.commit(batch)),
            SequencerEffect::ToShard {
                message: FromSequencer::LeaderGeneration { number, .. },
                ..
            } => *generation = number,
            SequencerEffect::ToShard {
                message: FromSequencer::Response { conn, what, .. },
                ..
            } => answers.push((conn, what)),
            SequencerEffect::ToShard {
                message:
                    FromSequencer::Left { .. }
                    | FromSequencer::Quorum { .. }
                    | FromSequencer::LargeRequests,
                ..
            } => {}
            SequencerEffect::Replication(ZabEffect::Promise(promise)) => {
                sequencer.complete(ZabCompletion::Promised(promise), self.now_ms)
            }
            SequencerEffect::Replication(ZabEffect::Send { peer, message })
                if ![id, peer].contains(&self.cut) =>
            {
                let TestMember {
                    sequencer, state, ..
                } = self.members.get_mut(&peer).unwrap();
                sequencer
                    .peer_frame(
                        id,
                        &message.to_frame()[4..],
                        None,
                        state.view(),
                        self.now_ms,
                        1_000_000,
                    )
                    .expect("a message");
            }
            SequencerEffect::Replication(
                ZabEffect::Send { .. } | ZabEffect::StoreWatermarks(_),
            )
            | SequencerEffect::Members(_) => {}
            SequencerEffect::Replication(_) => {
                unreachable!("no server lags or has a divergent log")
            }
        }
    }

    /// `identity`: the identities that the connection sends with this request.
    fn submit(
        &mut self,
        requester: &mut TestClient,
        session: i64,
        op: i32,
        identity: Option<&str>,
        body: &[u8],
    ) {
        let ids = identity.map(encoded);
        let member = self.members.get_mut(&requester.server).unwrap();
        let sequence = requester.requests;
        let generation = member.generation;
        let submit = SubmitRequest {
            conn: requester.conn,
            sequence,
            generation,
            opcode: op,
            session,
            local: None,
            ids: ids.as_deref(),
            body,
            buffer: None,
        };
        requester.requests += 1;
        member.sequencer.on_shard_message(
            requester.shard,
            &ToSequencer::Submit(submit),
            member.state.view(),
            self.now_ms,
            1_000_000,
        );
        self.settle();
    }

    fn write(
        &mut self,
        requester: &mut TestClient,
        session: i64,
        identity: Option<&str>,
        request: &Request<'_>,
    ) {
        let mut body = Vec::new();
        request.encode(&mut body);
        self.submit(requester, session, request.opcode(), identity, &body);
    }

    /// Attaches the session to the connection.
    fn attach(&mut self, requester: &mut TestClient, session: i64) {
        self.submit(
            requester,
            session,
            op::ATTACH_SESSION,
            None,
            &[&5000i32.to_be_bytes()[..], &[7; 16]].concat(),
        );
        let owner = self.members[&requester.server]
            .state
            .view()
            .session(session)
            .unwrap()
            .owner;
        assert_eq!(
            (owner.server, owner.shard, owner.conn),
            (requester.server, requester.shard, requester.conn.0)
        );
    }

    fn create_session(&mut self, requester: &mut TestClient) -> i64 {
        self.submit(
            requester,
            0,
            op::CREATE_SESSION,
            None,
            &[&5000i32.to_be_bytes()[..], &[7; 16]].concat(),
        );
        let sessions = self.members[&requester.server]
            .state
            .view()
            .sessions()
            .map(|(id, _)| id);
        sessions.max().expect("the session was just created")
    }

    /// Returns the node's data version on this server.
    fn version(&self, server: u16, path: &str) -> i32 {
        self.members[&server]
            .state
            .view()
            .find(path)
            .expect("it was created")
            .version()
    }

    fn wait(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.now_ms += 10;
            for member in self.members.values_mut() {
                member
                    .state
                    .tick(&mut member.sequencer, self.now_ms, 1_000_000);
            }
            self.settle();
        }
    }

    /// Removes the leader and elects `next`.
    fn lose_leader(&mut self, next: u16) {
        self.cut = 3;
        for id in 1..=2 {
            self.members
                .get_mut(&id)
                .unwrap()
                .sequencer
                .peer_down(3, self.now_ms);
        }
        self.wait_for_leader(next);
    }
}

/// Builds a create for a node that only clients with its creator's identities can access.
fn create_own(path: &str) -> Request<'_> {
    let acl = AclList::from_encoded(b"\0\0\0\x01\0\0\0\x1f\0\0\0\x04auth\0\0\0\0").unwrap();
    Request::Create(CreateRequest {
        path: path.into(),
        data: None,
        acl,
        mode: CreateMode::Persistent,
    })
}

/// The next leader gets the identities of the session's owner, whichever connection sent last. If
/// it is the same server, it has them.
#[test]
fn a_moved_session_uses_the_identities_of_its_new_connection() {
    for (here, next) in [(1, 2), (2, 2)] {
        let mut ensemble = TestEnsemble::new();
        let mut old = requester(here, 1);
        let mut new = requester(here, 0);
        let session = ensemble.create_session(&mut old);
        ensemble.attach(&mut new, session);
        ensemble.write(&mut new, session, Some("bob"), &create_own("/mine"));
        // The old connection's shard is read later in the iteration, and does not know yet that the
        // session has moved.
        ensemble.write(&mut old, session, Some("eve"), &set("/mine", -1));
        assert_eq!(
            (
                ensemble.version(here, "/mine"),
                &ensemble.members[&here].answers[..]
            ),
            (0, &[(old.conn, SequencerResponse::Drop)][..])
        );
        ensemble.lose_leader(next);
        ensemble.write(&mut new, session, None, &set("/mine", -1));
        assert_eq!(ensemble.version(here, "/mine"), 1, "server {next} leads");
    }
}

/// A follower that becomes leader must not use stale identities of a client that moved to another
/// server.
#[test]
fn a_new_leader_does_not_use_stale_identities() {
    let mut ensemble = TestEnsemble::new();
    let mut old = requester(2, 0);
    let mut new = requester(1, 0);
    let session = ensemble.create_session(&mut old);
    ensemble.write(&mut old, session, Some("eve"), &create_own("/mine"));
    ensemble.attach(&mut new, session);
    ensemble.lose_leader(2);
    // The client's own server has evicted its identities, because too many clients had long ones.
    ensemble.write(&mut new, session, None, &set("/mine", -1));
    // Later requests must not be executed without it, whatever identities the client has added
    // since.
    ensemble.write(&mut new, session, Some("eve"), &set("/mine", -1));
    assert_eq!(
        (
            ensemble.version(1, "/mine"),
            &ensemble.members[&1].answers[..]
        ),
        (0, &[(new.conn, SequencerResponse::Drop); 2][..])
    );
}

/// A follower keeps its clients' identities, because their sessions have not ended.
#[test]
fn a_malformed_replacement_changes_nothing() {
    let mut ensemble = TestEnsemble::new();
    let mut client = requester(1, 0);
    let session = ensemble.create_session(&mut client);
    ensemble.write(&mut client, session, Some("eve"), &create_own("/mine"));
    ensemble.write(
        &mut client,
        session,
        None,
        &Request::Extension(ExtensionRequest::Replace),
    );
    ensemble.lose_leader(2);
    ensemble.write(&mut client, session, None, &set("/mine", -1));
    assert_eq!(ensemble.version(1, "/mine"), 1);
}

/// A server can claim that a session is local after the leader has upgraded and closed it.
#[test]
fn a_late_request_does_not_recreate_a_session() {
    let mut ensemble = TestEnsemble::with(LocalSessionConfig {
        enabled: true,
        upgrading: true,
        sessions_max: 0,
    });
    let mut client = requester(1, 0);
    let terms = SessionParams {
        timeout_ms: 5000,
        password: [7; 16],
    };
    ensemble.submit(&mut client, 0, op::CREATE_SESSION, None, &terms.encode());
    let SequencerResponse::Attached { session, .. } = ensemble.members[&1].answers[0].1 else {
        panic!("{:?}", ensemble.members[&1].answers)
    };
    let sessions = |ensemble: &TestEnsemble| {
        [1, 2, 3].map(|id| ensemble.members[&id].state.view().session_count())
    };
    assert_eq!(sessions(&ensemble), [0; 3]);
    ensemble.write(
        &mut client,
        session,
        Some("bob"),
        &create_as("/e", CreateMode::Ephemeral),
    );
    assert_eq!(
        (
            sessions(&ensemble),
            ensemble.members[&1].sequencer.status().local_sessions
        ),
        ([1; 3], 0)
    );
    ensemble.write(&mut client, session, None, &Request::CloseSession);
    assert_eq!(sessions(&ensemble), [0; 3]);
    let mut body = Vec::new();
    let ids = encoded("bob");
    let late = create_as("/late", CreateMode::Ephemeral);
    late.encode(&mut body);
    let say = |ensemble: &mut TestEnsemble, as_of: Zxid| {
        let local = Some(LocalSessionInfo { terms, as_of });
        let submit = SubmitRequest {
            conn: client.conn,
            sequence: 9,
            generation: 0,
            opcode: late.opcode(),
            session,
            local,
            ids: Some(&ids),
            body: &body,
            buffer: None,
        };
        let TestMember {
            sequencer, state, ..
        } = ensemble.members.get_mut(&3).unwrap();
        let forward = SequencerMessage::Forward {
            epoch: sequencer.zab().status().epoch,
            boot: 1,
            shard: 0,
            submit: &submit.record(),
        };
        sequencer
            .peer_frame(
                1,
                &EncodedPeerMessage::new(&forward).to_frame()[4..],
                None,
                state.view(),
                ensemble.now_ms,
                1_000_000,
            )
            .expect("a message");
        ensemble.settle();
        sessions(ensemble)
    };
    assert_eq!(say(&mut ensemble, Zxid::ZERO), [0; 3]);
    assert_eq!(
        say(&mut ensemble, Zxid::MAX),
        [1; 3],
        "the server has seen the upgrade, so its claim is accepted"
    );
}

/// Otherwise two operators who want different leaders could keep the ensemble in a loop of
/// leadership transfers.
#[test]
fn a_transfer_request_deposes_at_most_one_leader() {
    let mut ensemble = TestEnsemble::new();
    let mut client = requester(1, 0);
    let session = ensemble.create_session(&mut client);
    let leads = |ensemble: &TestEnsemble, id: u16| {
        matches!(
            ensemble.members[&id].sequencer.zab().role_status(),
            RoleStatus::Leading { .. }
        )
    };
    let request_kind = |id: i32| id.to_be_bytes();
    ensemble.wait(500);
    ensemble.submit(&mut client, session, LEAD, Some("super"), &request_kind(2));
    ensemble.wait(500);
    assert!(leads(&ensemble, 2));
    assert_eq!(
        ensemble.members[&1].answers,
        [(client.conn, SequencerResponse::Synced)]
    );
    // The request as resubmitted after the leader that received it is gone.
    ensemble.submit(&mut client, session, op::LEADS, None, &request_kind(2));
    ensemble.submit(&mut client, session, op::LEADS, None, &request_kind(3));
    ensemble.wait(500);
    assert!(leads(&ensemble, 2));
    let refused = SequencerResponse::Refused {
        code: Code::RECONFIG_IN_PROGRESS,
    };
    assert_eq!(
        ensemble.members[&1].answers[1..],
        [
            (client.conn, SequencerResponse::Synced),
            (client.conn, refused)
        ]
    );
    ensemble.submit(&mut client, session, LEAD, None, &request_kind(3));
    ensemble.wait(500);
    assert!(leads(&ensemble, 3));
}

/// The client of a local session can reach another server before the session's upgrade is
/// committed.
#[test]
fn a_local_session_moves_during_its_upgrade() {
    let mut ensemble = TestEnsemble::with(LocalSessionConfig {
        enabled: true,
        upgrading: true,
        sessions_max: 0,
    });
    let mut old = requester(3, 0);
    let new = requester(1, 0);
    let terms = SessionParams {
        timeout_ms: 5000,
        password: [7; 16],
    }
    .encode();
    ensemble.submit(&mut old, 0, op::CREATE_SESSION, None, &terms);
    let SequencerResponse::Attached { session, .. } = ensemble.members[&3].answers[0].1 else {
        panic!("{:?}", ensemble.members[&3].answers)
    };
    let mut body = Vec::new();
    let ids = encoded("bob");
    let ephemeral = create_as("/e", CreateMode::Ephemeral);
    ephemeral.encode(&mut body);
    let TestMember {
        sequencer,
        state,
        generation,
        ..
    } = ensemble.members.get_mut(&3).unwrap();
    let submit = SubmitRequest {
        conn: old.conn,
        sequence: 1,
        generation: *generation,
        opcode: 0,
        session,
        local: None,
        ids: None,
        body: &terms,
        buffer: None,
    };
    let create = SubmitRequest {
        opcode: ephemeral.opcode(),
        ids: Some(&ids),
        body: &body,
        ..submit
    };
    sequencer.on_shard_message(
        0,
        &ToSequencer::Submit(create),
        state.view(),
        ensemble.now_ms,
        1_000_000,
    );
    let attach = SubmitRequest {
        conn: new.conn,
        opcode: op::ATTACH_SESSION,
        ..submit
    }
    .record();
    let forward = SequencerMessage::Forward {
        epoch: sequencer.zab().status().epoch,
        boot: 1,
        shard: 0,
        submit: &attach,
    };
    sequencer
        .peer_frame(
            1,
            &EncodedPeerMessage::new(&forward).to_frame()[4..],
            None,
            state.view(),
            ensemble.now_ms,
            1_000_000,
        )
        .expect("a message");
    ensemble.settle();
    assert_eq!(
        ensemble.members[&3]
            .state
            .view()
            .session(session)
            .map(|session| session.owner.server),
        Some(1)
    );
}

/// Each server's client has a large subtree, and all delete theirs at once. Only the first is
/// deleted so far.
fn three_large_removals() -> (TestEnsemble, Vec<(TestClient, i64)>) {
    let mut ensemble = TestEnsemble::new();
    let mut clients = Vec::new();
    for server in 1..=3 {
        let mut client = requester(server, 0);
        let child = format!("/{server}/");
        let session = ensemble.create_session(&mut client);
        ensemble.write(&mut client, session, Some("bob"), &create(&child[..2]));
        let ops = MultiOps::encode_ops(&vec![
            create_as(&child, CreateMode::PersistentSequential);
            LARGE_STEP_NODES as usize
        ]);
        ensemble.write(
            &mut client,
            session,
            None,
            &Request::Multi(MultiOps::from_encoded(&ops).unwrap()),
        );
        ensemble.wait(10);
        clients.push((client, session));
    }
    for (client, session) in &mut clients {
        let removal = ExtensionRequest::RemoveRecursive {
            path: format!("/{}", client.server).into(),
            nodes_max: u32::MAX,
        };
        ensemble.write(client, *session, None, &Request::Extension(removal));
    }
    assert_eq!(subtrees_left(&ensemble), [false, true, true]);
    (ensemble, clients)
}

fn subtrees_left(ensemble: &TestEnsemble) -> [bool; 3] {
    ["/1", "/2", "/3"].map(|path| ensemble.members[&1].state.view().find(path).is_some())
}

#[test]
fn large_transactions_are_paced_and_other_sessions_overtake_them() {
    let (mut ensemble, mut clients) = three_large_removals();
    for (client, session) in &mut clients {
        ensemble.write(client, *session, None, &set("/", -1));
    }
    assert_eq!(
        (subtrees_left(&ensemble), ensemble.version(1, "/")),
        ([false, true, true], 1)
    );
    ensemble.wait(10);
    assert_eq!(
        (subtrees_left(&ensemble), ensemble.version(1, "/")),
        ([false, false, true], 2)
    );
    ensemble.wait(10);
    assert_eq!(
        (subtrees_left(&ensemble), ensemble.version(1, "/")),
        ([false; 3], 3)
    );
}

#[test]
fn a_deferred_request_goes_to_the_next_leader() {
    let (mut ensemble, _) = three_large_removals();
    ensemble.lose_leader(2);
    assert_eq!(subtrees_left(&ensemble), [false, false, true]);
}

/// Returns an ensemble in which the log of follower 1 hangs, and a function that writes through it.
fn with_hung_log() -> (TestEnsemble, impl FnMut(&mut TestEnsemble)) {
    let mut ensemble = TestEnsemble::new();
    let mut client = requester(1, 0);
    let session = ensemble.create_session(&mut client);
    ensemble.write(&mut client, session, Some("bob"), &create("/a"));
    ensemble.hung = 1;

    let write = move |ensemble: &mut TestEnsemble| {
        ensemble.write(&mut client, session, None, &set("/a", -1));
        ensemble.wait(100);
    };
    (ensemble, write)
}

#[test]
fn a_follower_whose_log_hangs_applies_commits_but_acknowledges_none() {
    let (mut ensemble, mut write) = with_hung_log();
    let unacknowledged_txns = |ensemble: &TestEnsemble| {
        ensemble.members[&3].sequencer.zab().status().learners[0].behind_txns
    };
    write(&mut ensemble);
    write(&mut ensemble);
    assert_eq!(ensemble.version(1, "/a"), 2);
    assert_eq!(unacknowledged_txns(&ensemble), 2);

    // Its clients move before the leader drops it.
    ensemble.wait(4000);
    assert!(!ensemble.members[&1].sequencer.takes_clients());

    ensemble.hung = 0;
    ensemble.wait(100);
    assert_eq!(unacknowledged_txns(&ensemble), 0);
    assert!(ensemble.members[&1].sequencer.takes_clients());
}

#[test]
fn a_follower_whose_log_hangs_applies_nothing_that_needs_its_acknowledgement() {
    let (mut ensemble, mut write) = with_hung_log();
    ensemble.cut = 2;
    write(&mut ensemble);
    assert_eq!([1, 3].map(|id| ensemble.version(id, "/a")), [0, 0]);

    ensemble.hung = 0;
    ensemble.settle();
    assert_eq!([1, 3].map(|id| ensemble.version(id, "/a")), [1, 1]);
}

#[test]
fn a_follower_applies_no_more_than_its_log_is_sure_to_take() {
    let (mut ensemble, mut write) = with_hung_log();
    ensemble.assured_bytes = 2 * falconer_wire::limits::BLOCK_BYTES;
    for _ in 0..4 {
        write(&mut ensemble);
    }
    assert_eq!([1, 3].map(|id| ensemble.version(id, "/a")), [2, 4]);

    ensemble.hung = 0;
    ensemble.settle();
    assert_eq!(ensemble.version(1, "/a"), 4);
}
