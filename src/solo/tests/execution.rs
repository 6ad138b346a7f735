//! Tests of the leader's tree, which has each write before that write is committed.

use super::replacement::{become_super, guarded};
use super::*;
use falconer_tree::{ApplyOptions, ApplyOutput};
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::jute::write_string;
use falconer_wire::limits::BATCH_BYTES_POOLED;
use falconer_wire::request::AclList;

const ALL_PERMISSIONS: u8 = 31;

/// Encodes an ACL that grants everything to the identities of the client that sends it.
fn creator_acl() -> Vec<u8> {
    let mut acl = vec![0, 0, 0, 1, 0, 0, 0, ALL_PERMISSIONS];
    write_string(&mut acl, "auth");
    write_string(&mut acl, "");
    acl
}

fn set_to<'a>(path: &'a str, data: &'a [u8]) -> Request<'a> {
    Request::SetData {
        path: path.into(),
        data: Some(data),
        version: -1,
    }
}

fn set_acl<'a>(path: &'a str, acl: AclList<'a>) -> Request<'a> {
    Request::SetAcl {
        path: path.into(),
        acl,
        version: -1,
    }
}

fn log_in(server: &mut SoloServer, client: SoloClient, credentials: &[u8]) {
    let request = Request::Auth {
        scheme: "digest".into(),
        credentials: Some(credentials),
    };
    assert_eq!(server.err(client, &request), Code::OK);
}

/// Sends the requests together, and returns their result codes.
fn pipeline(server: &mut SoloServer, client: SoloClient, requests: &[Request<'_>]) -> Vec<Code> {
    for (xid, request) in (1..).zip(requests) {
        server.send(client, xid, request);
    }
    server.settle();
    let replies = server.frames(client);
    replies.iter().map(|(header, _)| header.err).collect()
}

/// A follower or a restart gets its tree from the log alone.
fn assert_log_yields_tree(server: &SoloServer) {
    let mut state = TreeState::new(false);
    for txn in server.batches().iter().flat_map(|batch| batch.txns()) {
        state.apply(txn, &mut ApplyOutput::default(), ApplyOptions::default());
    }
    let executed = server.pipeline.tree().view();
    assert_eq!(
        (state.applied(), state.node_count(), state.compute_digest()),
        (
            executed.applied(),
            executed.node_count(),
            executed.compute_digest()
        )
    );
}

#[test]
fn no_reader_sees_a_write_before_it_is_committed() {
    let mut server = SoloServer::new();
    let writer = server.session(0);
    let reader = server.session(1);
    assert_eq!(server.err(writer, &create("/old")), Code::OK);
    assert_eq!(server.err(reader, &get("/old", true)), Code::OK);
    let committed = server.pipeline.tree().view().applied();

    server.send(writer, 1, &create("/new"));
    server.send(writer, 2, &delete("/old"));
    server.prepare();
    assert!(server.pipeline.tree().is_ahead());

    // The housekeeping of an idle pipeline publishes views too.
    for _ in 0..20 {
        server.pass(100);
        server.prepare();
        server.apply(0);
        server.apply(1);
    }
    server.send(reader, 3, &get("/old", false));
    server.send(reader, 4, &get("/new", false));
    server.act();
    let replies = server.frames(reader);
    let codes: Vec<_> = replies.iter().map(|(header, _)| header.err).collect();
    assert_eq!(codes, [Code::OK, Code::NO_NODE], "and no watch event");

    let backup = server.pipeline.backup_source().unwrap();
    assert_eq!(backup.view.applied(), committed);
    assert_eq!(backup.position.0.zxid, committed);
    assert!(backup.view.find("/old").is_some() && backup.view.find("/new").is_none());

    server.settle();
    assert_eq!(server.frames(reader).len(), 1, "the watch event");
    assert_eq!(server.err(reader, &get("/new", false)), Code::OK);
}

#[test]
fn an_administrative_request_is_judged_by_the_acl_that_precedes_it() {
    let mut server = guarded();
    let operator = server.session(0);
    let client = server.session(0);
    log_in(&mut server, operator, b"admin:secret");
    log_in(&mut server, client, b"admin:secret");
    become_super(&mut server, operator);
    let replace = Request::Extension(ExtensionRequest::Replace);
    assert_eq!(server.err(client, &replace), Code::NO_AUTH);

    // Nothing was uploaded, so a restore that is permitted fails with BadArguments.
    let creator = creator_acl();
    let grant = AclList::from_encoded(&creator).unwrap();
    for (acl, expected) in [(grant, Code::BAD_ARGUMENTS), (OPEN_ACL, Code::NO_AUTH)] {
        server.send(operator, 1, &set_acl("/", acl));
        assert_eq!(server.err(client, &replace), expected);
        assert_eq!(server.frames(operator)[0].0.err, Code::OK);
    }
}

#[test]
fn a_multi_that_outgrows_its_batch_takes_effect_once() {
    let mut server = SoloServer::new();
    let client = server.session(0);
    for n in 0..6u8 {
        let credentials = [&[b'a' + n], &[b'u'; 9000][..], b":p"].concat();
        log_in(&mut server, client, &credentials);
    }
    assert_eq!(server.err(client, &create("/q")), Code::OK);

    // Each ACL has 20 bytes in the request, and 54 kB in the transaction.
    let creator = creator_acl();
    let item = || {
        Request::Create(CreateRequest {
            path: "/q/n-".into(),
            data: None,
            acl: AclList::from_encoded(&creator).unwrap(),
            mode: CreateMode::PersistentSequential,
        })
    };
    let ops = MultiOps::encode_ops(&[item(), item(), set("/q", 1), item(), item()]);
    let multi = Request::Multi(MultiOps::from_encoded(&ops).unwrap());
    let filler = vec![7; BATCH_BYTES_POOLED / 2];
    let batches_before = server.batches().len();
    let codes = pipeline(&mut server, client, &[set_to("/q", &filler), multi]);
    assert_eq!(codes, [Code::OK; 2]);
    assert_eq!(server.batches().len(), batches_before + 2);

    let view = server.pipeline.tree().view();
    let parent = view.find("/q").unwrap().stat();
    assert_eq!((parent.version, parent.cversion), (2, 4));
    assert!((0..4).all(|n| view.find(&format!("/q/n-{n:010}")).is_some()));
    assert_log_yields_tree(&server);
}

#[test]
fn writes_around_a_very_large_one_keep_their_order() {
    let mut setup = ScenarioSetup::default();
    setup.shard_config.bounds.frame_bytes_max = 8 << 20;
    let mut server = SoloServer::with(setup);
    let client = server.session(0);
    let large = vec![9; 3 << 20];
    let requests = [
        create("/a"),
        set_to("/a", &large),
        set_to("/missing", &large),
        create("/a/b"),
        set("/a/b", 0),
    ];
    let mut codes = pipeline(&mut server, client, &requests);

    // A pause follows each large step.
    for _ in 0..10 {
        server.wait(100);
        codes.extend(server.frames(client).iter().map(|(header, _)| header.err));
    }
    assert_eq!(
        codes,
        [Code::OK, Code::OK, Code::NO_NODE, Code::OK, Code::OK]
    );
    let (_, body) = server.call(client, &get("/a", false));
    assert!(JuteReader::new(&body).buffer() == Ok(Some(&large[..])));
    assert_log_yields_tree(&server);
}

#[test]
fn a_very_large_multi_takes_effect_once_or_not_at_all() {
    let mut setup = ScenarioSetup::default();
    setup.shard_config.bounds.frame_bytes_max = 8 << 20;
    let mut server = SoloServer::with(setup);
    let client = server.session(0);
    let [first, second, third] = [1, 2, 3].map(|byte| vec![byte; 3 << 20]);
    let kept = MultiOps::encode_ops(&[
        create_as("/a/s-", CreateMode::PersistentSequential),
        set_to("/a", &first),
        set_to("/a", &second),
    ]);
    let failing = MultiOps::encode_ops(&[set_to("/a", &third), set_to("/missing", &third)]);
    let multi = |ops| Request::Multi(MultiOps::from_encoded(ops).unwrap());
    let requests = [create("/a"), multi(&kept), multi(&failing)];
    let mut responses = pipeline(&mut server, client, &requests).len();

    // A pause follows each large step.
    for _ in 0..20 {
        server.wait(100);
        responses += server.frames(client).len();
    }
    assert_eq!(responses, requests.len());
    assert_eq!(server.err(client, &get("/a/s-0000000000", false)), Code::OK);
    let (_, body) = server.call(client, &get("/a", false));
    let mut record = JuteReader::new(&body);
    assert!(record.buffer() == Ok(Some(&second[..])));
    assert_eq!(Stat::decode(&mut record).unwrap().version, 2);
    assert_log_yields_tree(&server);
}

#[test]
fn a_failed_multi_leaves_the_tree_as_the_log_describes_it() {
    let mut server = SoloServer::new();
    let client = server.session(0);
    let other = server.session(1);
    let undone = MultiOps::encode_ops(&[
        delete("/p/x"),
        create_as("/p/x", CreateMode::Ephemeral),
        create_as("/p/s-", CreateMode::PersistentSequential),
        set("/p", 0),
        set("/p", 0),
    ]);
    let requests = [
        create("/p"),
        create("/p/x"),
        Request::Multi(MultiOps::from_encoded(&undone).unwrap()),
        create_as("/p/s-", CreateMode::PersistentSequential),
        set("/p", 0),
        Request::CloseSession,
    ];
    assert_eq!(pipeline(&mut server, client, &requests), [Code::OK; 6]);
    assert_eq!(server.err(other, &get("/p/x", false)), Code::OK);
    assert_eq!(server.err(other, &get("/p/s-0000000001", false)), Code::OK);
    assert_log_yields_tree(&server);
}
